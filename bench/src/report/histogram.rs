//! A small latency histogram of each server, drawn with characters on one logarithmic axis.

use hdrhistogram::Histogram;

use super::names::Names;
use super::rounds::Series;
use super::text;

/// The characters that draw a bar on a terminal, indexed by the eighths of a line that they fill.
pub const BLOCKS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Replaces [`BLOCKS`] for drawing a bar in plain text.
pub const ASCII: [char; 9] = [' ', '.', '.', '.', ':', ':', ':', '#', '#'];

/// The columns after the bars, for the minimum and the mean.
const NOTE_WIDTH: usize = 29;
const BINS_MAX: usize = 60;
/// The names are cut to this length, since escapes can make them longer than a table's.
const NAME_WIDTH_MAX: usize = 40;
/// With more servers, each histogram is one line high instead of two.
const TALL_SERVERS_MAX: usize = 3;

/// The latencies of one operation.
pub struct Chart {
    pub title: String,
    /// The name of each server, with all its rounds together. No histogram is empty.
    servers: Vec<(String, Histogram<u64>)>,
}

/// Maps latencies to columns.
struct Axis {
    lowest_us: f64,
    highest_us: f64,
    bins: usize,
}

impl Chart {
    /// Returns the chart of a workload's first operation, if it has succeeded anywhere.
    pub fn new(all: &[Series], names: &Names) -> Option<Chart> {
        let operation = all.iter().find_map(|series| series.operation_names().first().copied())?;
        let server = |series: &Series| {
            let histogram = series.histogram(operation).filter(|it| !it.is_empty())?;
            let name = if all.len() > 1 { names.of(series.server) } else { operation.to_owned() };
            Some((text::printable(&name).chars().take(NAME_WIDTH_MAX).collect(), histogram))
        };
        let servers: Vec<_> = all.iter().filter_map(server).collect();
        let scope = if all.iter().any(Series::is_search) { " in the best step" } else { "" };
        let title = format!("Histogram of the {operation} latency{scope}, on a logarithmic axis");
        (!servers.is_empty()).then_some(Chart { title, servers })
    }

    /// Returns the lines of the histograms and of their axis, within so many columns.
    pub fn lines(&self, glyphs: [char; 9], columns: usize) -> Vec<String> {
        let width = self.servers.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
        let histograms = || self.servers.iter().map(|(_, histogram)| histogram);
        let lowest_us = histograms().map(Histogram::min).min().unwrap_or(0).max(1) as f64;
        let highest_us = histograms().map(Histogram::max).max().unwrap_or(0) as f64;
        let axis = Axis {
            lowest_us,
            // A narrower axis might have no round number to label.
            highest_us: highest_us.max(5.0 * lowest_us),
            bins: (columns - NOTE_WIDTH - width - 2).min(BINS_MAX),
        };
        let height = if self.servers.len() <= TALL_SERVERS_MAX { 2 } else { 1 };
        let mut lines = Vec::new();
        for (name, histogram) in &self.servers {
            let eighths = axis.bar_heights(histogram, 8 * height);
            let bars = |line: usize| -> String {
                eighths.iter().map(|it| glyphs[it.saturating_sub(8 * line).min(8)]).collect()
            };
            lines.extend((1..height).rev().map(|line| format!("{:width$}  {}", "", bars(line))));
            let [min, mean] = [histogram.min() as f64, histogram.mean().round()].map(text::latency);
            lines.push(format!("{name:width$}  {}  min {min:>7}  mean {mean:>7}", bars(0)));
        }
        lines.push(format!("{:width$}  {}", "", axis.labels()));
        lines.iter().map(|line| line.trim_end().to_owned()).collect()
    }
}

impl Axis {
    fn column(&self, us: f64) -> usize {
        let share = (us / self.lowest_us).ln() / (self.highest_us / self.lowest_us).ln();
        (1..self.bins).take_while(|bin| *bin as f64 <= share * self.bins as f64).count()
    }

    /// Scales the fullest bin to `top`. Heights are rounded up, so that a single outlier shows.
    fn bar_heights(&self, histogram: &Histogram<u64>, top: usize) -> Vec<usize> {
        let mut counts = vec![0.0; self.bins];
        for value in histogram.iter_recorded() {
            counts[self.column(value.value_iterated_to() as f64)] += value.count_at_value() as f64;
        }
        let fullest = counts.iter().copied().fold(0.0, f64::max);
        let height = |count: &f64| {
            (0..top).take_while(|level| (*level as f64) < count / fullest * top as f64).count()
        };
        counts.iter().map(height).collect()
    }

    /// Marks round latencies, as many as have room.
    fn labels(&self) -> String {
        let columns_per_decade = self.bins as f64 / (self.highest_us / self.lowest_us).log10();
        let steps: &[f64] = match columns_per_decade {
            33.0.. => &[1.0, 2.0, 5.0],
            19.0.. => &[1.0, 3.0],
            _ => &[1.0],
        };
        let ticks = (0..12).flat_map(|power| steps.iter().map(move |it| it * 10_f64.powi(power)));
        let mut line = String::new();
        for us in ticks.filter(|us| (self.lowest_us..=self.highest_us).contains(us)) {
            let (column, used) = (self.column(us), line.chars().count());
            if column >= used {
                let label = text::latency(us).replace(".00 ", " ").replace(".0 ", " ");
                line += &format!("{}|{label} ", " ".repeat(column - used));
            }
        }
        line
    }
}
