//! The results of the fixed measures, and their tables.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};

use crate::measures::interference::Note;
use crate::measures::slow_lists::met_text;
use crate::measures::targets::{self, Target};
use crate::report::model::{Better, Figure, Probe, Report, Run};

/// The ends of row names that are the unit of a cost.
const COST_UNITS: [&str; 6] = ["µs", "µs/call", "µs/put", "ms", "MB", "MiB"];
/// The end of the name of a row with a throughput.
const RATE_UNIT: &str = "calls/s";

/// Everything that the fixed measures have found so far.
#[derive(Default)]
pub struct Results {
    /// The figures.
    pub rows: Vec<Row>,
    /// The results that are text.
    pub notes: Vec<Note>,
    /// The raw probes.
    pub probes: Vec<Probe>,
}

/// The values of one figure in all rounds.
#[derive(Default)]
pub struct Row {
    /// The figure's name, including its unit.
    pub measure: String,
    /// etcd's value in each round. Empty for Ringbolt-only measures.
    pub etcd: Vec<f64>,
    /// Ringbolt's value in each round.
    pub ours: Vec<f64>,
}

impl Results {
    /// Returns a report with one run per server and round, whose figures are the rows.
    pub fn into_report(self, etcd: &str, ours: &str) -> Report {
        let rounds = self.rows.iter().map(|row| row.etcd.len().max(row.ours.len())).max();
        let mut runs = Vec::new();
        for round in 0..rounds.unwrap_or(0) {
            for (server, is_ours) in [(etcd, false), (ours, true)] {
                runs.push(Run {
                    server: server.to_owned(),
                    baseline: is_ours.then(|| etcd.to_owned()),
                    workload: "fixed measures".to_owned(),
                    round,
                    figures: self
                        .rows
                        .iter()
                        .filter_map(|row| row.figure(is_ours, round))
                        .collect(),
                    ..Run::default()
                });
            }
        }
        runs.retain(|run| !run.figures.is_empty());
        let warnings = self.notes.iter().map(|(name, text)| format!("{name}: {text}")).collect();
        Report { runs, probes: self.probes, warnings }
    }
}

impl Row {
    /// Returns one server's value in a round, if it was measured.
    fn figure(&self, is_ours: bool, round: usize) -> Option<Figure> {
        let values = if is_ours { &self.ours } else { &self.etcd };
        let value = values.get(round).copied().filter(|value| value.is_finite())?;
        let (name, unit) = self.measure.rsplit_once(' ').unwrap_or_default();
        let (name, unit, better) = if unit == RATE_UNIT {
            (name, unit, Better::Higher)
        } else if COST_UNITS.contains(&unit) {
            (name, unit, Better::Lower)
        } else {
            let better = match targets::of(&self.measure) {
                Some(Target::RatioMin(_) | Target::OursMin(_)) => Better::Higher,
                Some(_) => Better::Lower,
                None => Better::Neither,
            };
            (self.measure.as_str(), "", better)
        };
        Some(Figure::new(name.trim_end_matches([':', ',']), unit, value, better))
    }

    /// Returns each round's ratio of Ringbolt to etcd, sorted.
    fn ratios(&self) -> Vec<f64> {
        let mut ratios: Vec<f64> =
            self.etcd.iter().zip(&self.ours).map(|(etcd, ours)| ours / etcd).collect();
        ratios.sort_by(f64::total_cmp);
        ratios
    }

    /// Returns the row's target and whether it is met.
    fn target(&self) -> Option<(Target, bool)> {
        let target = targets::of(&self.measure)?;
        let ours = match target {
            Target::NoneAtAll => self.ours.iter().copied().reduce(f64::max).unwrap_or(f64::NAN),
            _ => median(&self.ours),
        };
        Some((target, target.is_met(ours, median(&self.ratios()))))
    }
}

/// Appends a value to the row called `name`, which is created if needed.
pub fn add(rows: &mut Vec<Row>, name: &str, is_ours: bool, value: f64) {
    let index = rows.iter().position(|row| row.measure == name).unwrap_or_else(|| {
        rows.push(Row { measure: name.to_owned(), ..Row::default() });
        rows.len() - 1
    });
    let row = &mut rows[index];
    if is_ours { row.ours.push(value) } else { row.etcd.push(value) }
}

/// Returns the number of rows that have a target, and the number that miss it.
pub fn count_targets(rows: &[Row]) -> (usize, usize) {
    let results: Vec<bool> = rows.iter().filter_map(|row| Some(row.target()?.1)).collect();
    (results.len(), results.iter().filter(|is_met| !**is_met).count())
}

/// Formats textual results, which have no etcd column.
pub fn notes_table(rows: &[(String, String)]) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["measure", "ringbolt"]);
    for (measure, value) in rows {
        table.add_row([measure, value]);
    }
    table.to_string()
}

/// Returns the median, or NaN if there are no values.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
    f64::midpoint(at(sorted.len().saturating_sub(1) / 2), at(sorted.len() / 2))
}

/// Formats the medians, the median ratio, its range over the rounds, and the target. For
/// Ringbolt-only rows, the range is that of Ringbolt's values.
pub fn table(rows: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["measure", "etcd", "ringbolt", "ratio", "lowest", "highest", "target"]);
    for row in rows {
        let ratios = row.ratios();
        let mut ours = row.ours.clone();
        ours.sort_by(f64::total_cmp);
        let spread = if ratios.is_empty() { &ours } else { &ratios };
        let edge =
            |value: Option<&f64>| value.map_or(String::from("-"), |value| format_number(*value));
        let target = row.target().map_or(String::new(), |(target, is_met)| {
            format!("{}: {}", target.text(), met_text(is_met))
        });
        table.add_row([
            row.measure.clone(),
            format_number(median(&row.etcd)),
            format_number(median(&row.ours)),
            format_number(median(&ratios)),
            edge(spread.first()),
            edge(spread.last()),
            target,
        ]);
    }
    for column in 1..6 {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.to_string()
}

fn format_number(value: f64) -> String {
    if value.is_nan() {
        return "-".to_owned();
    }
    if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_become_the_figures_of_one_run_per_server_and_round() {
        let mut rows = Vec::new();
        for (is_ours, value) in [(false, 1.0), (true, 5.0), (true, 6.0)] {
            add(&mut rows, "put: calls/s", is_ours, value);
        }
        add(&mut rows, "put: p50 µs", false, f64::NAN);
        add(&mut rows, "put: p50 µs", true, 70.0);
        add(&mut rows, "idle: WAL syncs", true, 0.0);
        let report = Results { rows, ..Results::default() }.into_report("etcd", "ours");
        let text = |run: &Run| {
            let figure =
                |it: &Figure| format!("{} {} {} {:?}", it.name, it.value, it.unit, it.better);
            let figures: Vec<String> = run.figures.iter().map(figure).collect();
            format!("{} {}: {}", run.server, run.round, figures.join("; "))
        };
        let expected = [
            "etcd 0: put 1 calls/s Higher",
            "ours 0: put 5 calls/s Higher; put: p50 70 µs Lower; idle: WAL syncs 0  Lower",
            "ours 1: put 6 calls/s Higher",
        ];
        assert_eq!(report.runs.iter().map(text).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn failures_in_one_round_miss_the_target() {
        let mut rows = Vec::new();
        for (failed, missed) in [(0.0, 0), (0.0, 0), (7.0, 1)] {
            add(&mut rows, "big store: failed calls", false, 3.0);
            add(&mut rows, "big store: failed calls", true, failed);
            assert_eq!(count_targets(&rows), (1, missed));
        }
    }
}
