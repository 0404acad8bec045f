//! Plots a soak test's memory, disk usage and latency over time.

use ringbolt_bench::{Axis, Line, LineChart, Style, WIDTH, float};

use super::verdict::{Sample, disk_bounds};

const RED: Style = Style(0);
const BLUE: Style = Style(1);

/// Returns the three charts as SVG.
pub fn draw(samples: &[Sample]) -> String {
    let minutes = || samples.iter().map(|sample| sample.at_s / 60.0);
    let line = |name, style, values: Vec<u64>, divisor: f64| {
        let values = values.into_iter().map(|value| float(value) / divisor);
        Line::new(name, style, vec![minutes().zip(values).collect()])
    };
    let measured = |value: fn(&Sample) -> u64, divisor| {
        line("Ringbolt", BLUE, samples.iter().map(value).collect(), divisor)
    };
    let chart = |title: &str, lines: Vec<Line>| LineChart {
        title: title.to_owned(),
        subtitle: String::new(),
        x: Axis::linear(minutes(), ""),
        x_title: "minutes since the start".to_owned(),
        y: Axis::linear(lines.iter().flat_map(Line::points).map(|(_, y)| y), ""),
        lines,
    };
    let bound = line("the most that it may use", RED, disk_bounds(samples), 1e6);
    let charts = [
        chart("Resident memory, MB", vec![measured(|it| it.resident_bytes, 1e6)]),
        chart("Disk usage, MB", vec![measured(|it| it.disk_bytes, 1e6), bound]),
        chart("Put p99 since the put was due, ms", vec![measured(|it| it.put_us.1, 1e3)]),
    ];
    LineChart::draw(&charts, WIDTH)
}
