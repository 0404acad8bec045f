//! The summary of a report. Serialized, it is the format of `--json`.

use std::collections::BTreeMap;
use std::io;

use base64::Engine;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer};
use serde::{Deserialize, Serialize};

use super::context::{self, Context};
use super::gate::Gate;
use super::model::{self, Failures, Figure, Interval, Report, Stage, Step, Target};
use super::rounds::{self, Row, Spread};
use super::verdict;

/// Rises when a field is removed or changes its meaning, but not when one is added.
pub const FORMAT_VERSION: u64 = 1;
/// The reported percentiles: their names and quantiles.
pub const PERCENTILES: [(&str, f64); 4] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];
/// The half-width of a 95 % confidence interval, in standard deviations.
pub const Z_95: f64 = 1.96;

/// All results of one command.
#[derive(Serialize, Deserialize)]
pub struct Document {
    format_version: u64,
    /// Where and how they were measured.
    #[serde(flatten)]
    pub context: Context,
    /// The conclusion, in one to three sentences.
    #[serde(skip_deserializing)]
    pub verdict: String,
    /// The rule and the result of `compare --strict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<Gate>,
    #[serde(flatten, skip_deserializing)]
    headline: Headline,
    /// The warnings about the whole report.
    pub report_warnings: Vec<String>,
    /// See [`Report::error`].
    #[serde(default)]
    pub report_error: Option<String>,
    /// The runs, in the order in which they ran.
    pub runs: Vec<Run>,
    /// The medians and ratios over the rounds.
    #[serde(skip_deserializing)]
    pub summary: Vec<Row>,
    /// The raw latencies of the machine.
    #[serde(default)]
    pub probes: Vec<Probe>,
    #[serde(default)]
    pub targets: Vec<Target>,
    /// Results that are text, each after the name of its measure. Only the fixed measures of
    /// release 0.5.0 have any.
    #[serde(default)]
    pub notes: Vec<(String, String)>,
}

/// The first operation of the first run, repeated at the top level for scripts.
#[derive(Default, Serialize)]
struct Headline {
    latency_us: Latency,
    requests: u64,
    requests_per_second: Option<f64>,
    errors: u64,
    errors_by_status: BTreeMap<String, Failures>,
    seconds: f64,
    warnings: Vec<String>,
    error: Option<String>,
}

/// A [`model::Run`] with summarized operations, and without passwords.
#[derive(Serialize, Deserialize)]
pub struct Run {
    pub server: String,
    pub version: Option<String>,
    pub baseline: Option<String>,
    pub workload: String,
    pub parameters: BTreeMap<String, String>,
    /// Counted from 1.
    pub round: usize,
    pub seconds: f64,
    pub warnings: Vec<String>,
    /// `None` in a report of release 0.4.0 or earlier.
    #[serde(default)]
    pub lacked_cpu: Option<bool>,
    pub error: Option<String>,
    pub figures: Vec<Figure>,
    pub steps: Vec<Step>,
    pub stages: Vec<Stage>,
    pub operations: Vec<Operation>,
}

/// The summary of a [`model::Operation`].
#[derive(Serialize, Deserialize)]
pub struct Operation {
    pub name: String,
    /// The successes.
    pub requests: u64,
    /// `None` if no time was measured.
    pub requests_per_second: Option<f64>,
    pub errors: u64,
    pub errors_by_status: BTreeMap<String, Failures>,
    pub latency_us: Latency,
    /// The 95 % confidence interval of each percentile, if the samples were independent.
    pub latency_ci95_us: BTreeMap<String, [u64; 2]>,
    /// HdrHistogram's compressed V2 encoding, in base64.
    #[serde(default, serialize_with = "encode", deserialize_with = "decode")]
    pub histogram: Option<Histogram<u64>>,
    pub timeline: Vec<Point>,
}

/// The statistics of a histogram. All are `None` if it is empty.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Latency {
    pub min: Option<u64>,
    pub mean: Option<f64>,
    pub p50: Option<u64>,
    pub p90: Option<u64>,
    pub p99: Option<u64>,
    #[serde(rename = "p99.9")]
    pub p99_9: Option<u64>,
    pub max: Option<u64>,
}

/// An [`Interval`] whose latencies are `None` if it had no success.
#[derive(Serialize, Deserialize)]
pub struct Point {
    pub end_s: f64,
    pub per_second: f64,
    pub errors: u64,
    pub p50_us: Option<u64>,
    pub p99_us: Option<u64>,
    pub max_us: Option<u64>,
}

/// The repeated measurements of one raw latency.
#[derive(Serialize, Deserialize)]
pub struct Probe {
    pub name: String,
    pub p50_us: Option<Spread>,
    pub p99_us: Option<Spread>,
    /// Each measurement, in the order in which they ran.
    pub latency_us: Vec<Latency>,
}

impl Document {
    /// Summarizes a report.
    pub fn new(report: &Report, context: Context) -> Document {
        let names = rounds::distinct(report.probes.iter().map(|probe| probe.name.as_str()));
        let document = Document {
            format_version: FORMAT_VERSION,
            context,
            verdict: String::new(),
            gate: report.gate.map(Gate::new),
            headline: Headline::default(),
            report_warnings: messages(&report.warnings),
            report_error: report.error.as_deref().map(context::message),
            runs: report.runs.iter().map(Run::new).collect(),
            summary: Vec::new(),
            probes: names.into_iter().map(|name| Probe::new(name, &report.probes)).collect(),
            targets: report.targets.clone(),
            notes: Vec::new(),
        };
        document.summarized()
    }

    /// Fills in the fields that follow from the runs, and that reading a document skips.
    pub fn summarized(mut self) -> Document {
        self.headline = self.runs.first().map(Headline::new).unwrap_or_default();
        self.headline.warnings.extend(self.report_warnings.iter().cloned());
        self.summary = rounds::summarize(&self.runs);
        self.gate = self.gate.as_ref().map(|gate| Gate::judge(gate.rule, &self));
        self.verdict = verdict::of(&self);
        self
    }

    /// Returns the text of `--json`.
    pub fn to_json(&self) -> io::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }

    /// Returns the run if there is exactly one.
    pub fn only_run(&self) -> Option<&Run> {
        if let [run] = &self.runs[..] { Some(run) } else { None }
    }
}

impl Headline {
    fn new(run: &Run) -> Headline {
        let first = run.operations.first();
        Headline {
            latency_us: first.map(|first| first.latency_us).unwrap_or_default(),
            requests: first.map_or(0, |first| first.requests),
            requests_per_second: first.and_then(|first| first.requests_per_second),
            errors: first.map_or(0, |first| first.errors),
            errors_by_status: first.map(|first| first.errors_by_status.clone()).unwrap_or_default(),
            seconds: run.seconds,
            warnings: run.warnings.clone(),
            error: run.error.clone(),
        }
    }
}

impl Run {
    /// Summarizes a run.
    pub fn new(run: &model::Run) -> Run {
        let parameter =
            |(flag, value): (&String, &String)| (flag.clone(), context::flag_value(flag, value));
        Run {
            server: context::message(&run.server),
            version: run.version.clone(),
            baseline: run.baseline.as_deref().map(context::message),
            workload: run.workload.clone(),
            parameters: run.parameters.iter().map(parameter).collect(),
            round: run.round + 1,
            seconds: run.seconds,
            warnings: messages(&run.warnings),
            lacked_cpu: Some(run.lacked_cpu),
            error: run.error.as_deref().map(context::message),
            // JSON has no number for the result of a division by zero.
            figures: run.figures.iter().filter(|each| each.value.is_finite()).cloned().collect(),
            steps: run.steps.clone(),
            stages: run.stages.iter().filter(|stage| stage.count > 0).cloned().collect(),
            operations: run.operations.iter().map(|it| Operation::new(it, run.seconds)).collect(),
        }
    }

    /// Returns true for a search that has run to its end, and in which no load has passed.
    pub fn has_held_nothing(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.ends_with(model::RAISE_P99))
    }

    /// Returns true if anything else has kept the run from its result.
    pub fn has_ended_early(&self) -> bool {
        self.error.is_some() && !self.has_held_nothing()
    }
}

impl Operation {
    fn new(operation: &model::Operation, seconds: f64) -> Operation {
        let histogram = &operation.latency_us;
        let requests = histogram.len();
        // The rank of a quantile among n samples has a binomial distribution.
        let interval = |(name, quantile): &(&str, f64)| {
            let margin = Z_95 * (quantile * (1.0 - quantile) / requests as f64).sqrt();
            let at = |quantile: f64| histogram.value_at_quantile(quantile.clamp(0.0, 1.0));
            ((*name).to_owned(), [at(quantile - margin), at(quantile + margin)])
        };
        Operation {
            name: operation.name.clone(),
            requests,
            requests_per_second: (seconds > 0.0).then(|| requests as f64 / seconds),
            errors: operation.errors.values().map(|failures| failures.count).sum(),
            errors_by_status: operation.errors.clone(),
            latency_us: Latency::new(histogram),
            latency_ci95_us: PERCENTILES.iter().filter(|_| requests > 0).map(interval).collect(),
            histogram: Some(histogram.clone()),
            timeline: timeline(&operation.timeline),
        }
    }
}

impl Latency {
    fn new(histogram: &Histogram<u64>) -> Latency {
        if histogram.is_empty() {
            return Latency::default();
        }
        let [p50, p90, p99, p99_9] =
            PERCENTILES.map(|(_, quantile)| Some(histogram.value_at_quantile(quantile)));
        let (min, max) = (Some(histogram.min()), Some(histogram.max()));
        Latency { min, mean: Some(histogram.mean()), p50, p90, p99, p99_9, max }
    }

    /// Returns the percentiles and the maximum, with their names.
    pub fn named(&self) -> [(&'static str, Option<f64>); 5] {
        let Latency { p50, p90, p99, p99_9, max, .. } = *self;
        [("p50", p50), ("p90", p90), ("p99", p99), ("p99.9", p99_9), ("max", max)]
            .map(|(name, us)| (name, us.map(|us| us as f64)))
    }
}

impl Point {
    fn new(interval: &Interval) -> Point {
        let Interval { end_s, per_second, errors, .. } = *interval;
        let [p50_us, p99_us, max_us] = [interval.p50_us, interval.p99_us, interval.max_us]
            .map(|us| (per_second > 0.0).then_some(us));
        Point { end_s, per_second, errors, p50_us, p99_us, max_us }
    }
}

impl Probe {
    fn new(name: &str, probes: &[model::Probe]) -> Probe {
        let named = probes.iter().filter(|probe| probe.name == name);
        let latency_us: Vec<Latency> = named.map(|probe| Latency::new(&probe.latency_us)).collect();
        let spread = |pick: fn(&Latency) -> Option<u64>| {
            Spread::of(latency_us.iter().filter_map(pick).map(|us| us as f64))
        };
        let (p50_us, p99_us) = (spread(|latency| latency.p50), spread(|latency| latency.p99));
        Probe { name: name.to_owned(), p50_us, p99_us, latency_us }
    }
}

/// Converts the intervals of a run to points. The last replies can fall into a very short interval,
/// whose rate and percentiles would be chance. That interval is merged into the one before, which
/// keeps its percentiles if it has any.
fn timeline(intervals: &[Interval]) -> Vec<Point> {
    let mut points: Vec<Point> = intervals.iter().map(Point::new).collect();
    if let [.., first, before, last] = intervals {
        let (before_s, last_s) = (before.end_s - first.end_s, last.end_s - before.end_s);
        if last_s < before_s / 2.0 {
            let successes = before.per_second * before_s + last.per_second * last_s;
            points.truncate(intervals.len() - 2);
            points.push(Point::new(&Interval {
                end_s: last.end_s,
                per_second: successes / (before_s + last_s),
                errors: before.errors + last.errors,
                max_us: before.max_us.max(last.max_us),
                ..*if before.per_second > 0.0 { before } else { last }
            }));
        }
    }
    points
}

fn messages(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| context::message(text)).collect()
}

fn encode<S: serde::Serializer>(
    histogram: &Option<Histogram<u64>>,
    out: S,
) -> Result<S::Ok, S::Error> {
    let Some(histogram) = histogram else { return out.serialize_none() };
    let mut bytes = Vec::new();
    V2DeflateSerializer::new()
        .serialize(histogram, &mut bytes)
        .map_err(serde::ser::Error::custom)?;
    out.serialize_str(&base64::engine::general_purpose::STANDARD.encode(bytes))
}

/// A damaged histogram costs only the charts, so it does not make the report unreadable.
fn decode<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<Histogram<u64>>, D::Error> {
    let text = Option::<String>::deserialize(input)?;
    let bytes = text.and_then(|text| base64::engine::general_purpose::STANDARD.decode(text).ok());
    Ok(bytes.and_then(|bytes| Deserializer::new().deserialize(&mut bytes.as_slice()).ok()))
}
