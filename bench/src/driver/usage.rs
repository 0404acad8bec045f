//! How busy the client's own thread is, to tell a slow server from a slow client.

use std::time::Duration;

use hdrhistogram::Histogram;
use procfs::FromRead;
use procfs::process::Schedstat;
use rustix::time::{ClockId, clock_gettime};

use super::float;
use crate::report::model::{Better, CLIENT_LATE, CLIENT_SATURATED, Figure, Run};

/// Above this share of one core, the thread delays its own requests and responses.
const CPU_SHARE_MAX: f64 = 0.85;
/// The thread also counts as the bottleneck if it runs or waits for a core for more than this share
/// of the time.
const RUNNABLE_SHARE_MAX: f64 = 0.95;
/// A shorter run is too short to judge.
const SECONDS_MIN: f64 = 0.5;
/// The client warns that it sent requests late if the p99 of its delay is at least this, and also
/// at least half of the p99 latency.
const LATENESS_US_MIN: u64 = 1000;

/// The times of the calling thread so far.
#[derive(Clone, Copy)]
pub struct Usage {
    cpu: Duration,
    /// The time on a run queue. 0 if the kernel does not record it.
    waiting: Duration,
}

impl Usage {
    /// Reads the times.
    pub fn now() -> Usage {
        let cpu = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let times = Schedstat::from_file("/proc/thread-self/schedstat");
        Usage { cpu, waiting: Duration::from_nanos(times.map_or(0, |it| it.run_delay)) }
    }

    /// Returns the times since `earlier`.
    pub fn since(self, earlier: Usage) -> Usage {
        let waiting = self.waiting.saturating_sub(earlier.waiting);
        Usage { cpu: self.cpu.saturating_sub(earlier.cpu), waiting }
    }

    /// Says why the client was the bottleneck during `seconds`, if it was.
    pub fn saturation(self, seconds: f64) -> Option<String> {
        if seconds < SECONDS_MIN {
            return None;
        }
        let [cpu, waiting] = [self.cpu, self.waiting].map(|time| time.as_secs_f64() / seconds);
        let percent = cpu * 100.0;
        if cpu > CPU_SHARE_MAX {
            return Some(format!(
                "{CLIENT_SATURATED}: its thread used {percent:.0} % of a core; run \
                 several clients at once"
            ));
        }
        (cpu + waiting > RUNNABLE_SHARE_MAX).then(|| {
            format!(
                "{CLIENT_SATURATED}: it ran {percent:.0} % of the time, and waited for \
                 a core during the rest; give it a core of its own"
            )
        })
    }

    /// Adds the client's figures and warnings to a run. `lateness_us` has the time by which the
    /// client sent each request later than it could have.
    pub fn describe(self, lateness_us: &Histogram<u64>, run: &mut Run) {
        let Some(latency_us) = run.operations.first().map(|first| &first.latency_us) else {
            return;
        };
        let mut add = |name, us| run.figures.push(Figure::new(name, "µs", us, Better::Neither));
        if !latency_us.is_empty() {
            add("client CPU per operation", self.cpu.as_secs_f64() * 1e6 / float(latency_us.len()));
        }
        let late_us = lateness_us.value_at_quantile(0.99);
        if !lateness_us.is_empty() {
            add("client's send delay, p50", float(lateness_us.value_at_quantile(0.5)));
            add("client's send delay, p99", float(late_us));
        }
        if let Some(warning) = self.saturation(run.seconds) {
            run.warnings.push(warning);
        } else if late_us >= LATENESS_US_MIN && 2 * late_us >= latency_us.value_at_quantile(0.99) {
            run.warnings.push(format!(
                "{CLIENT_LATE} {:.1} ms late or more, which counts as latency; give it a core of \
                 its own",
                float(late_us) / 1e3
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_without_idle_time_is_the_bottleneck() {
        let of = |cpu, waiting| {
            let [cpu, waiting] = [cpu, waiting].map(Duration::from_millis);
            Usage { cpu, waiting }.saturation(1.0).unwrap_or_default()
        };
        assert_eq!(of(400, 300), "");
        assert!(of(900, 0).contains("90 % of a core"));
        assert!(of(400, 590).contains("waited for a core"));
    }
}
