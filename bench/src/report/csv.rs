//! The report as CSV: one value per row.

use std::io;

use super::document::{Document, Run};
use super::rounds;
use super::text::{self, MICROSECONDS};
use crate::values::PARAMETER;

const HEADER: [&str; 9] =
    ["server", "workload", "round", "complete", "kind", "name", "measure", "value", "unit"];

/// What a row says about its run.
struct Value {
    /// "operation", "error", "figure", "step", "stage", "parameter" or "probe".
    kind: &'static str,
    /// The operation, the load of the step, the stage or the probe.
    name: String,
    measure: String,
    value: f64,
    unit: String,
}

/// Returns the text of `--csv`.
pub fn render(document: &Document) -> io::Result<String> {
    let mut out = csv::Writer::from_writer(Vec::new());
    out.write_record(HEADER)?;
    for run in &document.runs {
        let (round, is_complete) = (run.round.to_string(), run.error.is_none().to_string());
        let start = [cell(&run.server), cell(&run.workload), round, is_complete];
        for value in values(run) {
            out.write_record(start.iter().chain(&value.cells()))?;
        }
    }
    for probe in &document.probes {
        for (measure, us) in probe.latency_us.iter().flat_map(|latency| latency.named()) {
            let Some(us) = us else { continue };
            let value = Value::new("probe", &probe.name, measure, us, MICROSECONDS);
            out.write_record(<[String; 4]>::default().iter().chain(&value.cells()))?;
        }
    }
    let bytes = out.into_inner().map_err(|error| error.into_error())?;
    String::from_utf8(bytes).map_err(io::Error::other)
}

fn values(run: &Run) -> Vec<Value> {
    let mut out = Vec::new();
    for (measure, value) in rounds::measures(run) {
        let kind = if measure.operation.is_some() { "operation" } else { "figure" };
        let name = measure.operation.unwrap_or_default();
        out.push(Value::new(kind, &name, &measure.name, value, &measure.unit));
    }
    for operation in &run.operations {
        out.push(Value::new("operation", &operation.name, "count", operation.requests as f64, ""));
        for (status, failures) in &operation.errors_by_status {
            out.push(Value::new("error", &operation.name, status, failures.count as f64, ""));
        }
    }
    for step in &run.steps {
        let name = format!("{} {}", step.offered, step.unit);
        out.push(Value::new("step", &name, "held", f64::from(step.missed.is_none()), ""));
        out.push(Value::new("step", &name, rounds::RATE, step.per_second, "/s"));
        if step.per_second > 0.0 {
            out.push(Value::new("step", &name, "p50", step.p50_us as f64, MICROSECONDS));
            out.push(Value::new("step", &name, "p99", step.p99_us as f64, MICROSECONDS));
        }
    }
    for stage in &run.stages {
        out.push(Value::new("stage", &stage.name, "mean", stage.mean_us, MICROSECONDS));
        out.push(Value::new("stage", &stage.name, "p99", stage.p99_us, MICROSECONDS));
    }
    // The value column holds only numbers, so the kind of values goes into the `measure` column.
    let kind = run.parameters.get(PARAMETER);
    out.extend(kind.map(|kind| Value::new("parameter", PARAMETER, kind, 1.0, "")));
    out
}

impl Value {
    fn new(kind: &'static str, name: &str, measure: &str, value: f64, unit: &str) -> Value {
        let unit = text::ascii_symbols(unit);
        Value { kind, name: name.to_owned(), measure: measure.to_owned(), value, unit }
    }

    fn cells(&self) -> [String; 5] {
        let Value { kind, name, measure, value, unit } = self;
        [(*kind).to_owned(), cell(name), cell(measure), value.to_string(), cell(unit)]
    }
}

/// Keeps a spreadsheet from running text as a formula, which it does even inside quotes.
fn cell(text: &str) -> String {
    let text = text::printable(text);
    if text.trim_start().starts_with(['=', '+', '-', '@']) { format!("'{text}") } else { text }
}
