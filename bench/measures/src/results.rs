//! Turns the runs of the measures into their report.

use ringbolt_bench::{
    BUSIEST_NOTE, Figure, Kind, Product, Report, Run, UNEQUAL_RATES_NOTE, VALUES_PARAMETER,
    summarize,
};

use crate::table::Measure;

/// Gives the report one run for each server and round, and judges the targets of `measures`.
pub fn complete(report: &mut Report, measures: &[&Measure], values: Kind) {
    let (mut merged, mut failed) = (Vec::new(), Vec::new());
    for run in std::mem::take(&mut report.runs) {
        // As the error of a merged run, it would hide the figures of the other measures.
        if let Some(error) = &run.error {
            report.warnings.push(format!("{} on {}: {error}", run.workload, run.server));
            failed.push(format!("\"{}\"", run.workload));
        }
        for figure in run.figures.iter().filter(|figure| figure.value.is_finite()) {
            let name = full_name(&run.workload, &figure.name);
            add(&mut merged, &run, Figure { name, ..figure.clone() });
        }
    }
    merged.sort_by_key(|run| run.round);
    for run in &mut merged {
        run.parameters.insert(VALUES_PARAMETER.to_owned(), describe(values).to_owned());
    }
    let summary = summarize(&merged);
    for measure in measures {
        let ours = measure.label(Product::Ringbolt);
        for (quantity, target) in measure.targets {
            let name = full_name(measure.name, &quantity.name());
            let row = summary.iter().find(|row| {
                (&row.measure.name, row.measure.unit.as_str()) == (&name, quantity.unit)
            });
            let cell = row.and_then(|row| row.cell(&ours));
            report.targets.push(target.judge(&name, quantity.unit, cell));
        }
    }
    report.runs = merged;
    report.warnings.extend([BUSIEST_NOTE, UNEQUAL_RATES_NOTE].map(str::to_owned));
    failed.dedup();
    if !failed.is_empty() {
        report.error.get_or_insert(format!("could not measure {}", failed.join(", ")));
    }
}

/// A measure's main figure, such as its throughput, has no name of its own.
fn full_name(measure: &str, figure: &str) -> String {
    if figure.is_empty() { measure.to_owned() } else { format!("{measure}: {figure}") }
}

/// Adds a figure to the merged run of its server and round. A measure that takes all its rounds in
/// one run repeats its figures, and each repetition goes to the next round.
fn add(merged: &mut Vec<Run>, from: &Run, figure: Figure) {
    for round in from.round.. {
        let known = merged.iter().position(|it| it.server == from.server && it.round == round);
        let index = known.unwrap_or_else(|| {
            let workload = "fixed measures".to_owned();
            merged.push(Run { workload, round, figures: Vec::new(), ..from.clone() });
            merged.len() - 1
        });
        let figures = &mut merged[index].figures;
        if !figures.iter().any(|it| it.name == figure.name && it.unit == figure.unit) {
            return figures.push(figure);
        }
    }
}

fn describe(values: Kind) -> &'static str {
    match values {
        Kind::Random => "random, except where a measure has similar pods",
        Kind::Similar => "random, except for snapshots and where a measure has similar pods",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measures::{FAILED, P50, RATE};
    use crate::table::select;

    /// Each run is a product, a round, and its figures or else an error.
    fn report(name: &str, runs: Vec<(Product, usize, Vec<Figure>)>) -> Report {
        let measures = select(&[name.to_owned()]).expect("a measure");
        let run = |(product, round, figures): (Product, usize, Vec<Figure>)| Run {
            server: measures[0].label(product),
            baseline: (product == Product::Ringbolt).then(|| measures[0].label(Product::Etcd)),
            workload: measures[0].name.to_owned(),
            version: Some(product.to_string()),
            error: figures.is_empty().then(|| "it broke".to_owned()),
            round,
            figures,
            ..Run::default()
        };
        let mut report = Report { runs: runs.into_iter().map(run).collect(), ..Report::default() };
        complete(&mut report, &measures, Kind::Random);
        report
    }

    #[test]
    fn figures_go_to_one_run_per_server_and_round() {
        let runs = vec![
            (Product::Etcd, 0, Vec::new()),
            (Product::Ringbolt, 0, vec![RATE.of(5.0), P50.of(70.0), RATE.of(6.0)]),
            (Product::Etcd, 1, vec![RATE.of(1.0), P50.of(f64::NAN)]),
        ];
        let report = report("put, 100", runs);
        let text = |run: &Run| {
            let figure = |it: &Figure| format!("{} {} {}", it.name, it.value, it.unit);
            let figures: Vec<String> = run.figures.iter().map(figure).collect();
            format!("{} {}: {}", run.version.as_ref().unwrap(), run.round, figures.join("; "))
        };
        let expected = [
            "Ringbolt 0: put, 100 × 1, TCP 5 calls/s; put, 100 × 1, TCP: p50 70 µs",
            "Ringbolt 1: put, 100 × 1, TCP 6 calls/s",
            "etcd 1: put, 100 × 1, TCP 1 calls/s",
        ];
        assert_eq!(report.runs.iter().map(text).collect::<Vec<_>>(), expected);
        assert_eq!(report.error.as_deref(), Some("could not measure \"put, 100 × 1, TCP\""));
        assert_eq!((&*report.targets[0].result, report.targets[0].is_met), ("6.00 × etcd", true));
    }

    #[test]
    fn failures_in_one_round_miss_the_target() {
        for (last, is_met) in [(0.0, true), (7.0, false)] {
            let ours = [0.0, 0.0, last].map(|count| FAILED.of(count)).to_vec();
            let runs = vec![(Product::Etcd, 0, vec![FAILED.of(3.0)]), (Product::Ringbolt, 0, ours)];
            let target = report("steady rate", runs).targets.pop().expect("a target");
            assert_eq!((&*target.measure, target.is_met), ("steady rate: failed calls", is_met));
        }
    }

    #[test]
    fn a_figure_that_was_not_measured_keeps_its_row_and_misses_its_target() {
        let runs = vec![(Product::Ringbolt, 0, vec![P50.of(f64::NAN)])];
        let target = &report("get, 1 client", runs).targets[0];
        assert_eq!((&*target.measure, target.is_met), ("get, 1 client, Unix: p50", false));
        assert_eq!([&target.result, &target.bound], ["not measured", "at most 0.6 × etcd"]);
    }
}
