//! Estimates how much a value would vary if its run were repeated.
//!
//! Noise multiplies a rate or a latency, so all of this works on logarithms.

use statrs::distribution::{ContinuousCDF, StudentsT};

use super::document::{Operation, Point, Z_95};
use super::rounds::{RATE, Spread};

/// A difference is within the noise if its [`chance`] is higher than this.
pub const CHANCE_MAX: f64 = 0.05;

/// From these degrees of freedom on, Student's distribution is as good as the normal one.
const FREEDOM_MAX: f64 = 1000.0;
/// A shorter timeline says nothing about the variation.
const INTERVALS_MIN: usize = 4;
/// A percentile is judged only if this many samples are above it.
const TAIL_SAMPLES_MIN: f64 = 10.0;
/// The standard deviation that is assumed for a single value without any other evidence. Two such
/// values can be a factor of 1.5 apart by chance.
const ASSUMED_DEVIATION: f64 = 0.15;
/// The standard deviation that is assumed between runs, beyond what the intervals of one show.
const DRIFT_DEVIATION: f64 = 0.05;
/// The standard deviation of a normal distribution, in median absolute deviations.
const DEVIATION_PER_MAD: f64 = 1.4826;
/// One in this many values is left out at each end of a trimmed mean.
const TRIMMED_ONE_IN: usize = 5;

/// The uncertainty of the logarithm of a value.
#[derive(Clone, Copy)]
pub struct Noise {
    variance: f64,
    freedom: f64,
    /// What the estimate is made from.
    pub source: &'static str,
}

impl Noise {
    /// For a single value that must be judged without evidence of its variation.
    pub const ASSUMED: Noise = Noise {
        variance: ASSUMED_DEVIATION * ASSUMED_DEVIATION,
        freedom: f64::MAX,
        source: "assumed",
    };

    /// Returns the noise of the geometric mean of two or more positive values.
    pub fn of_rounds(values: &[f64]) -> Noise {
        let logs: Vec<f64> = values.iter().map(|value| value.ln()).collect();
        let count = logs.len() as f64;
        Noise { variance: variance(&logs) / count, freedom: count - 1.0, source: "rounds" }
    }

    /// Returns the 95 % confidence interval of the trimmed geometric mean of two or more positive
    /// values, by Tukey and McLaughlin. A stall of the machine can make one round's p99 a hundred
    /// times higher, and would otherwise outweigh all other rounds.
    pub fn trimmed_interval(values: &[f64]) -> Option<(f64, f64)> {
        if values.len() < 2 || !values.iter().all(|value| value.is_finite() && *value > 0.0) {
            return None;
        }
        let mut logs: Vec<f64> = values.iter().map(|value| value.ln()).collect();
        logs.sort_by(f64::total_cmp);
        let cut = logs.len() / TRIMMED_ONE_IN;
        let kept = &logs[cut..logs.len() - cut];
        let (lowest, highest, count) = (kept[0], kept[kept.len() - 1], kept.len() as f64);
        let winsorized: Vec<f64> = logs.iter().map(|log| log.clamp(lowest, highest)).collect();
        let variance = variance(&winsorized) * logs.len() as f64 / count.powi(2);
        let (mean, margin) = (kept.iter().sum::<f64>() / count, margin(variance, count - 1.0));
        Some(((mean - margin).exp(), (mean + margin).exp()))
    }

    /// Returns the noise of a measure in a single run, or the reason why there is no estimate.
    ///
    /// The intervals of a run share the state of the machine and are not independent, so a whole
    /// run is taken to vary as much as one of them does.
    pub fn of_run(operation: &Operation, measure: &str) -> Result<Noise, &'static str> {
        let pick: fn(&Point) -> Option<f64> = match measure {
            RATE => |point| Some(point.per_second),
            "p50" => |point| point.p50_us.map(|us| us as f64),
            // The timeline has no p90, so estimate it as the geometric mean of the p50 and the p99.
            "p90" => |point| Some((point.p50_us? as f64 * point.p99_us? as f64).sqrt()),
            "p99" => |point| point.p99_us.map(|us| us as f64),
            // One stall decides the far tail, and one run cannot tell how often stalls occur.
            _ => return Err("needs rounds"),
        };
        let values = operation.timeline.iter().filter_map(pick).filter(|value| *value > 0.0);
        let logs: Vec<f64> = values.map(f64::ln).collect();
        if logs.len() < INTERVALS_MIN {
            return Ok(Noise::ASSUMED);
        }
        // A few odd intervals decide the p99 of a run, but hardly move its other measures.
        let over_time = if measure == "p99" { variance(&logs) } else { robust_variance(&logs) };
        let sampling = operation.latency_ci95_us.get(measure).map_or(0.0, |ends| {
            let [low, high] = ends.map(|us| (us.max(1) as f64).ln());
            ((high - low) / (2.0 * Z_95)).powi(2)
        });
        let freedom = logs.len() as f64 - 1.0;
        let variance = over_time.max(sampling) + DRIFT_DEVIATION.powi(2);
        Ok(Noise { variance, freedom, source: "intervals" })
    }

    /// Returns the factor by which the ratio of two values is uncertain, at 95 % confidence, by
    /// Welch's t-test.
    pub fn factor(self, other: Noise) -> f64 {
        let variance = self.variance + other.variance;
        let share = |noise: Noise| (noise.variance / variance).powi(2) / noise.freedom;
        let freedom = 1.0 / (share(self) + share(other));
        margin(variance, freedom).exp()
    }
}

/// Returns the probability that chance alone puts the positive ratios of two or more rounds this
/// far from 1. This paired t-test is not misled by a drift of the machine that affects both sides.
pub fn chance(ratios: &[f64]) -> f64 {
    let Noise { variance, freedom, .. } = Noise::of_rounds(ratios);
    let mean = ratios.iter().map(|ratio| ratio.ln()).sum::<f64>() / ratios.len() as f64;
    // Ratios that are all exactly 1 give 0 / 0, on which `sf` would panic.
    let t = Some(mean.abs() / variance.sqrt()).filter(|t| !t.is_nan());
    student(freedom).zip(t).map_or(1.0, |(student, t)| 2.0 * student.sf(t))
}

/// Returns the fewest samples with which a quantile is judged.
pub fn samples_min(quantile: f64) -> f64 {
    (TAIL_SAMPLES_MIN / (1.0 - quantile)).round()
}

/// Returns half the width of a 95 % confidence interval.
fn margin(variance: f64, freedom: f64) -> f64 {
    // Values that do not vary have no degrees of freedom, and no uncertainty.
    let t = student(freedom).map_or(0.0, |it| it.inverse_cdf(1.0 - CHANCE_MAX / 2.0));
    t * variance.sqrt()
}

fn student(freedom: f64) -> Option<StudentsT> {
    StudentsT::new(0.0, 1.0, freedom.clamp(1.0, FREEDOM_MAX)).ok()
}

fn variance(values: &[f64]) -> f64 {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0)
}

fn robust_variance(values: &[f64]) -> f64 {
    let median = |values: Vec<f64>| Spread::of(values).map_or(0.0, |spread| spread.median);
    let centre = median(values.to_vec());
    (DEVIATION_PER_MAD * median(values.iter().map(|it| (it - centre).abs()).collect())).powi(2)
}

#[cfg(test)]
mod tests {
    use super::Noise;

    #[test]
    fn the_factor_agrees_with_the_table_of_students_t() {
        let steady = Noise::of_rounds(&[5.0; 2]);
        for (freedom, t) in [(1.0, 12.706), (2.0, 4.303), (30.0, 2.042), (f64::MAX, 1.962)] {
            let factor = Noise { variance: 1.0, freedom, source: "" }.factor(steady);
            assert!((factor.ln() - t).abs() < 1e-3, "{freedom}: {}", factor.ln());
        }
        assert_eq!(steady.factor(steady), 1.0);
    }

    #[test]
    fn a_trimmed_interval_does_not_depend_on_the_size_of_an_outlier() {
        // The winsorized logarithms are 1, 1, 2, 3, 3. So the standard error is √5 ÷ 3, with two
        // degrees of freedom.
        for outlier in [4.0, 40.0] {
            let values = [0.0, 1.0, 2.0, 3.0, outlier].map(f64::exp);
            let (low, high) = Noise::trimmed_interval(&values).expect("an interval");
            assert!((low.ln() + 1.207).abs() < 1e-3 && (high.ln() - 5.207).abs() < 1e-3, "{low}");
        }
        assert_eq!([&[2.0][..], &[0.0, 1.0]].map(Noise::trimmed_interval), [None, None]);
    }

    #[test]
    fn the_chance_agrees_with_the_table_of_students_t() {
        // Builds `count` ratios whose logarithms have a mean of `t` standard errors.
        let chance = |t: f64, count: u8| {
            let logs: Vec<f64> = (0..count).map(|it| f64::from(it) / 100.0).collect();
            let error = (super::variance(&logs) / f64::from(count)).sqrt();
            let shift = t * error - f64::from(count - 1) / 200.0;
            super::chance(&logs.iter().map(|it| (it + shift).exp()).collect::<Vec<_>>())
        };
        for (t, count, expected) in [(12.706, 2, 0.05), (9.925, 3, 0.01), (-2.042, 31, 0.05)] {
            assert!((chance(t, count) - expected).abs() < 1e-4, "{t}: {}", chance(t, count));
        }
        assert!(super::chance(&[1.0; 3]) > 0.999 && super::chance(&[2.0; 3]) < 1e-9);
    }
}
