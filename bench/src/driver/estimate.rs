//! How long a command will take, as far as its plan tells.

use std::iter::Sum;
use std::ops::Add;
use std::time::Duration;

use super::{float, whole};

/// Work that is certain to be shorter than this is not announced.
const ANNOUNCED_S_MIN: f64 = 10.0;
/// A range is shown as a single time if its ends are within this factor.
const NARROW_FACTOR: f64 = 1.3;
/// The lower end of a range is left out if the upper end is more than this many times as high.
const WIDE_FACTOR: f64 = 20.0;
/// The rates of a fast and of a slow server that is filled with many writes in flight.
const FILL_WRITES_PER_S: [f64; 2] = [50_000.0, 3_000.0];

/// The range in which a time is expected, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Estimate {
    least_s: f64,
    /// Infinite if only the server's speed bounds it.
    most_s: f64,
}

impl Estimate {
    /// The time of work that has no bound in the plan, such as a number of requests without a rate.
    pub const UNKNOWN: Estimate = Estimate { least_s: 0.0, most_s: f64::INFINITY };

    /// Work that goes by the clock.
    pub fn exactly(time: Duration) -> Estimate {
        Estimate::between(time, time)
    }

    /// Like [`Estimate::exactly`], in seconds.
    pub fn seconds(count: u64) -> Estimate {
        Estimate::exactly(Duration::from_secs(count))
    }

    /// Work that may end early, such as a search.
    pub fn between(least: Duration, most: Duration) -> Estimate {
        Estimate { least_s: least.as_secs_f64(), most_s: most.as_secs_f64() }
    }

    /// A load that ends after `time` or after `total` requests, whichever comes first.
    pub fn of_requests(time: Option<Duration>, total: Option<u64>, rate: Option<u32>) -> Estimate {
        let limit_s = time.map_or(f64::INFINITY, |time| time.as_secs_f64());
        let seconds = match (total, rate) {
            (Some(total), Some(rate)) => limit_s.min(float(total) / f64::from(rate)),
            (Some(_), None) => return Estimate { least_s: 0.0, most_s: limit_s },
            (None, _) => limit_s,
        };
        Estimate { least_s: seconds, most_s: seconds }
    }

    /// The time to store this many keys.
    pub fn of_fill(writes: u64) -> Estimate {
        let [least_s, most_s] = FILL_WRITES_PER_S.map(|rate| float(writes) / rate);
        Estimate { least_s, most_s }
    }

    /// The time of `count` repetitions.
    pub fn times(self, count: usize) -> Estimate {
        self.repeated(count, count)
    }

    /// The time of `fewest` to `most` repetitions.
    pub fn repeated(self, fewest: usize, most: usize) -> Estimate {
        let most_s = if most == 0 { 0.0 } else { self.most_s * most as f64 };
        Estimate { least_s: self.least_s * fewest as f64, most_s }
    }

    /// Returns how often `period` passes in the shortest expected time.
    pub fn periods(self, period: Duration) -> usize {
        usize::try_from(whole(self.least_s / period.as_secs_f64())).unwrap_or(usize::MAX)
    }

    /// Says on standard error how long `subject` should take, unless it is short.
    pub fn announce(self, subject: &str) {
        if let Some(text) = self.text() {
            eprintln!("{subject} should take {text}.");
        }
    }

    fn text(self) -> Option<String> {
        let Estimate { least_s, most_s } = self;
        if most_s.is_infinite() {
            let text = format!("at least {}, depending on the server's speed", time(least_s));
            return (least_s >= ANNOUNCED_S_MIN).then_some(text);
        }
        let (least, most) = (time(least_s), time(most_s));
        Some(if most_s < ANNOUNCED_S_MIN {
            return None;
        } else if most_s <= NARROW_FACTOR * least_s || least == most {
            format!("about {}", time(least_s.midpoint(most_s)))
        } else if most_s > WIDE_FACTOR * least_s {
            format!("up to about {most}")
        } else {
            format!("between {least} and {most}")
        })
    }
}

impl Add for Estimate {
    type Output = Estimate;

    fn add(self, other: Estimate) -> Estimate {
        Estimate { least_s: self.least_s + other.least_s, most_s: self.most_s + other.most_s }
    }
}

impl Sum for Estimate {
    fn sum<I: Iterator<Item = Estimate>>(parts: I) -> Estimate {
        parts.fold(Estimate::default(), Add::add)
    }
}

/// Rounds to the largest unit of which there are at least two.
fn time(seconds: f64) -> String {
    let units = [(86_400.0, "days"), (3600.0, "hours"), (60.0, "minutes")];
    match units.into_iter().find(|(length_s, _)| seconds >= 2.0 * length_s) {
        Some((length_s, unit)) => format!("{:.0} {unit}", seconds / length_s),
        None if seconds < 1.5 => "a second".to_owned(),
        None => format!("{seconds:.0} seconds"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_says_how_certain_the_time_is() {
        let minute = Estimate::seconds(60);
        for (estimate, text) in [
            (minute + Estimate::of_fill(3000), "about 61 seconds"),
            (minute.repeated(1, 4), "between 60 seconds and 4 minutes"),
            (minute.repeated(0, 180), "up to about 3 hours"),
            (minute + Estimate::UNKNOWN, "at least 60 seconds, depending on the server's speed"),
            (minute.times(5 * 43_834) + Estimate::UNKNOWN.times(0), "about 152 days"),
        ] {
            assert_eq!(estimate.text().as_deref(), Some(text));
        }
        assert_eq!([Estimate::seconds(9), Estimate::UNKNOWN].map(Estimate::text), [None, None]);
    }
}
