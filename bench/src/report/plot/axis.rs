//! Axes whose ends and ticks are round values with their unit.

use std::ops::Range;

use plotters::coord::ranged1d::{KeyPointHint, NoDefaultFormatting, Ranged, ValueFormatter};
use plotters::coord::types::RangedCoordf64;

use crate::report::rounds::Spread;
use crate::report::text::MICROSECONDS;

/// A linear axis has at most this many steps.
const STEPS_MAX: f64 = 6.0;
/// A logarithmic axis with more ticks at 1, 2 and 5 has only the powers of ten.
const LOG_TICKS_MAX: usize = 9;

/// One axis of a plot. It reaches from its first tick to its last.
#[derive(Clone)]
pub struct Axis {
    is_logarithmic: bool,
    /// At least two, ascending.
    ticks: Vec<(f64, String)>,
}

impl Axis {
    /// Returns an axis from 0 that holds the values.
    pub fn linear(values: impl IntoIterator<Item = f64>, unit: &str) -> Axis {
        let highest = Spread::of(values).map(|it| it.highest).filter(|highest| *highest > 0.0);
        let highest = highest.unwrap_or(1.0);
        let step = round_values().find(|step| step * STEPS_MAX >= highest).unwrap_or(highest);
        let ticks = (0..).map(|index| f64::from(index) * step);
        Axis::new(false, ticks.take_while(|tick| tick - step < highest).collect(), unit)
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

    fn new(is_logarithmic: bool, ticks: Vec<f64>, unit: &str) -> Axis {
        let ticks = ticks.into_iter().map(|tick| (tick, label(tick, unit))).collect();
        Axis { is_logarithmic, ticks }
    }
}

impl Ranged for Axis {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, pixels: (i32, i32)) -> i32 {
        let Range { start, end } = self.range();
        let scale = |value: f64| if self.is_logarithmic { value.ln() } else { value };
        RangedCoordf64::from(scale(start)..scale(end))
            .map(&scale(value.max(start).min(end)), pixels)
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        let ticks = self.ticks.iter().filter(|_| !hint.weight().allow_light_points());
        ticks.map(|(tick, _)| *tick).collect()
    }

    fn range(&self) -> Range<f64> {
        self.ticks[0].0..self.ticks[self.ticks.len() - 1].0
    }
}

impl ValueFormatter<f64> for Axis {
    fn format_ext(&self, value: &f64) -> String {
        let tick = self.ticks.iter().find(|(tick, _)| tick == value);
        tick.map(|(_, label)| label.clone()).unwrap_or_default()
    }
}

/// Returns 1, 2 and 5 times the powers of ten, ascending.
fn round_values() -> impl Iterator<Item = f64> {
    (-6..=18).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)))
}

/// Latencies carry their unit, which changes along the axis. Any other is in the axis' title.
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
                assert!(axis.ticks.len() >= 2, "{values:?}");
            }
        }
    }
}
