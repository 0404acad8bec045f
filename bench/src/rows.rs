//! The tables and the plot of the `compare` report.

use std::path::Path;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};
use plotters::prelude::{
    BLUE, ChartBuilder, Color, IntoDrawingArea, IntoFont, RED, Rectangle, SVGBackend, WHITE,
};

use crate::slow_lists::met_text;
use crate::targets::{self, Target};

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

impl Row {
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

/// Writes a bar chart of each row's median ratio of Ringbolt to etcd.
pub fn plot(rows: &[Row], path: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let rows: Vec<&Row> = rows.iter().filter(|row| median(&row.ratios()).is_finite()).collect();
    let height = u32::try_from(rows.len() * 34 + 90)?;
    let area = SVGBackend::new(path, (900, height)).into_drawing_area();
    area.fill(&WHITE)?;
    let count = i32::try_from(rows.len())?;
    let widest = rows.iter().map(|row| median(&row.ratios())).fold(2.0, f64::max);
    let mut chart = ChartBuilder::on(&area)
        .caption("ringbolt ÷ etcd (median of rounds)", ("sans-serif", 18).into_font())
        .margin(12)
        .x_label_area_size(30)
        .y_label_area_size(330)
        .build_cartesian_2d(0.0..widest * 1.05, 0..count)?;
    let label = |row: &i32| {
        let at = usize::try_from(*row).ok();
        at.and_then(|at| rows.get(at)).map_or(String::new(), |row| row.measure.clone())
    };
    chart.configure_mesh().y_labels(rows.len()).y_label_formatter(&label).draw()?;
    for (index, row) in rows.iter().enumerate() {
        let at = i32::try_from(index)?;
        let ratio = median(&row.ratios());
        let colour = if ratio <= 1.0 { BLUE.filled() } else { RED.mix(0.6).filled() };
        chart.draw_series([Rectangle::new([(0.0, at), (ratio, at + 1)], colour)])?;
    }
    area.present()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{add, count_targets};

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
