//! Axes whose ends and ticks are round values with their unit.

use super::canvas::{Anchor, Canvas, Font, LINE};
use crate::report::rounds::Spread;
use crate::report::text::MICROSECONDS;

/// A linear axis has at most this many steps.
const STEPS_MAX: f64 = 6.0;
/// A logarithmic axis with more ticks at 1, 2 and 5 has only the powers of ten.
const LOG_TICKS_MAX: usize = 9;

/// One axis of a plot. It reaches from its first tick to its last.
pub struct Axis {
    is_logarithmic: bool,
    /// At least two, ascending.
    ticks: Vec<(f64, String)>,
}

impl Axis {
    /// Returns an axis from 0 that holds the values.
    pub fn linear(values: impl IntoIterator<Item = f64>, unit: &str) -> Axis {
        let highest = highest(values);
        let step = round_values().find(|step| step * STEPS_MAX >= highest).unwrap_or(highest);
        let ticks = (0..).map(|index| f64::from(index) * step);
        Axis::new(false, ticks.take_while(|tick| tick - step < highest).collect(), unit)
    }

    /// Returns an axis from 0 that ends at the highest value, and has no tick in between.
    pub fn up_to(values: impl IntoIterator<Item = f64>) -> Axis {
        Axis::new(false, vec![0.0, highest(values)], "")
    }

    /// Returns a logarithmic axis that holds the positive values.
    pub fn logarithmic(values: impl IntoIterator<Item = f64>, unit: &str) -> Axis {
        let spread = Spread::of(values.into_iter().filter(|value| *value > 0.0));
        let (lowest, highest) = spread.map_or((1.0, 1.0), |it| (it.lowest, it.highest));
        let ticks = |stride: usize| {
            let all: Vec<f64> = round_values().step_by(stride).collect();
            let first = all.partition_point(|tick| *tick <= lowest).clamp(1, all.len() - 1) - 1;
            let last = all.partition_point(|tick| *tick < highest).clamp(first + 1, all.len() - 1);
            all[first..=last].to_vec()
        };
        let fine = ticks(1);
        Axis::new(true, if fine.len() <= LOG_TICKS_MAX { fine } else { ticks(3) }, unit)
    }

    /// Returns an axis of percentiles on which each further nine is as long as the first. Its
    /// values are 1 ÷ (1 - quantile), up to `samples`.
    pub fn nines(samples: f64) -> Axis {
        let mut ticks = vec![(1.0, "0".to_owned()), (2.0, "50".to_owned())];
        for nines in (1..).take_while(|nines| *nines == 1 || 10_f64.powi(nines - 1) < samples) {
            let decimals = usize::try_from(nines - 2).unwrap_or(0);
            let percentile = 100.0 - 10_f64.powi(2 - nines);
            ticks.push((10_f64.powi(nines), format!("{percentile:.decimals$}")));
        }
        Axis { is_logarithmic: true, ticks }
    }

    /// Returns the value and the label of each tick.
    pub fn ticks(&self) -> &[(f64, String)] {
        &self.ticks
    }

    /// Returns the position of a value, from 0 at the first tick to 1 at the last.
    pub fn share(&self, value: f64) -> f64 {
        let (start, end) = (self.ticks[0].0, self.ticks[self.ticks.len() - 1].0);
        let scale = |value: f64| if self.is_logarithmic { value.ln() } else { value };
        (scale(value.max(start).min(end)) - scale(start)) / (scale(end) - scale(start))
    }

    /// Draws the axis horizontally, with those of its labels that do not touch each other.
    pub fn draw_below(&self, canvas: &mut Canvas, left: f64, width: f64) {
        canvas.rule(&[(left, canvas.y), (left + width, canvas.y)], 0.5);
        let mut free = 0.0;
        for (tick, label) in &self.ticks {
            let half = Font::Muted.width(label) / 2.0;
            let middle = (left + self.share(*tick) * width).min(canvas.right() + 8.0 - half);
            if middle - half >= free {
                canvas.text((middle, canvas.y + 14.0), Anchor::Middle, Font::Muted, label);
                free = middle + half + 4.0;
            }
        }
        canvas.y += LINE + 4.0;
    }

    fn new(is_logarithmic: bool, ticks: Vec<f64>, unit: &str) -> Axis {
        let ticks = ticks.into_iter().map(|tick| (tick, label(tick, unit))).collect();
        Axis { is_logarithmic, ticks }
    }
}

/// Returns the highest value, or 1 if none is positive.
fn highest(values: impl IntoIterator<Item = f64>) -> f64 {
    Spread::of(values).map(|it| it.highest).filter(|highest| *highest > 0.0).unwrap_or(1.0)
}

/// Returns 1, 2 and 5 times the powers of ten, ascending.
fn round_values() -> impl Iterator<Item = f64> {
    (-6..=18).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)))
}

/// Latencies carry their unit, which changes along the axis. Any other unit is in the chart's text.
fn label(tick: f64, unit: &str) -> String {
    let suffixes = if unit == MICROSECONDS { [" s", " ms", " µs"] } else { ["M", "k", ""] };
    let (value, suffix) = match tick {
        1e6.. => (tick / 1e6, suffixes[0]),
        1e3.. => (tick / 1e3, suffixes[1]),
        0.0 => (0.0, ""),
        _ => (tick, suffixes[2]),
    };
    format!("{}{suffix}", (value * 1e6).round() / 1e6)
}

#[cfg(test)]
mod tests {
    use super::Axis;

    fn labels(axis: &Axis) -> String {
        axis.ticks.iter().map(|(_, label)| label.as_str()).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn ticks_are_round_and_enclose_the_values() {
        assert_eq!(labels(&Axis::linear([2300.0], "")), "0, 500, 1k, 1.5k, 2k, 2.5k");
        assert_eq!(labels(&Axis::logarithmic([350.0, 1200.0], "µs")), "200 µs, 500 µs, 1 ms, 2 ms");
        assert_eq!(labels(&Axis::logarithmic([2e3, 2e6], "µs")), "1 ms, 10 ms, 100 ms, 1 s, 10 s");
        assert_eq!(labels(&Axis::nines(4000.0)), "0, 50, 90, 99, 99.9, 99.99");
    }

    #[test]
    fn an_axis_has_a_length_whatever_the_values() {
        for values in [&[][..], &[0.0], &[1.0], &[-1.0], &[f64::NAN], &[1e-300], &[f64::MAX]] {
            for axis in [Axis::linear(values.to_vec(), ""), Axis::logarithmic(values.to_vec(), "")]
            {
                assert_eq!(
                    [-1.0, f64::INFINITY].map(|it| axis.share(it)),
                    [0.0, 1.0],
                    "{values:?}"
                );
            }
        }
    }
}
