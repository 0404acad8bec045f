//! Automatic compaction (`--auto-compaction-mode`), with the schedule of etcd 3.7.
//!
//! - `periodic`: the revision is sampled every tenth of min(period, 1 h). The first compaction runs
//!   one period after the start, and later ones every min(period, 1 h). Each compacts to the
//!   revision that was sampled one period earlier.
//! - `revision`: every five minutes, all but the last N revisions are compacted.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::Replica;
use ringbolt_engine::state::Command;
use ringbolt_engine::{Error, Reason};
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::etcdserverpb::CompactionRequest;

use crate::config::number::GoDuration;
use crate::limits::COMPACTION_SAMPLES_MAX;
use crate::log;

const HOUR: Duration = Duration::from_secs(3600);
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
const SAMPLES_PER_INTERVAL: u32 = 10;
/// Lower bound of the time between two checks, however short the retention is.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Decides when to compact and to which revision. It is pure: time and revision are arguments.
#[derive(Debug)]
pub enum Schedule {
    /// Retains history for a period of time.
    Periodic {
        /// How long history is kept.
        period: Duration,
        /// The sampled revisions, oldest first.
        samples: VecDeque<i64>,
        /// The time of the last compaction, or of the start.
        last: MonoTime,
        /// Time until the next compaction, counted from `last`.
        wait: Duration,
        /// The revision of the last compaction.
        compacted: i64,
    },
    /// Retains a number of revisions.
    Revision {
        /// How many revisions are kept.
        kept: i64,
        /// The revision of the last compaction.
        compacted: i64,
    },
}

impl Schedule {
    /// `retention` is in nanoseconds or revisions, depending on `mode`. Returns `None` if it is 0,
    /// which disables automatic compaction.
    #[must_use]
    pub fn new(mode: &str, retention: i64, now: MonoTime) -> Option<Schedule> {
        if retention <= 0 {
            return None;
        }
        Some(match mode {
            "revision" => Schedule::Revision { kept: retention, compacted: 0 },
            _ => {
                let period = GoDuration(retention).to_std();
                let samples = VecDeque::new();
                Schedule::Periodic { period, samples, last: now, wait: period, compacted: 0 }
            }
        })
    }

    /// The time between two checks whether a compaction is due.
    #[must_use]
    pub fn interval(&self) -> Duration {
        match self {
            Schedule::Periodic { period, .. } => (*period).min(HOUR) / SAMPLES_PER_INTERVAL,
            Schedule::Revision { .. } => REVISION_INTERVAL,
        }
    }

    /// Records the current revision at the beginning of an interval.
    pub fn sample(&mut self, revision: i64) {
        let interval = self.interval();
        if let Schedule::Periodic { period, samples, .. } = self {
            samples.push_back(revision);
            let kept = period.as_nanos() / interval.as_nanos().max(1) + 1;
            let kept =
                usize::try_from(kept).unwrap_or(COMPACTION_SAMPLES_MAX).min(COMPACTION_SAMPLES_MAX);
            while samples.len() > kept {
                samples.pop_front();
            }
        }
    }

    /// The revision to compact to now, if any.
    #[must_use]
    pub fn due(&self, now: MonoTime, revision: i64) -> Option<i64> {
        match self {
            Schedule::Periodic { samples, last, wait, compacted, .. } => {
                let target = samples.front().copied().filter(|target| target != compacted)?;
                (now.since(*last) >= *wait).then_some(target)
            }
            Schedule::Revision { kept, compacted } => {
                let target = revision - kept;
                (target > 0 && target != *compacted).then_some(target)
            }
        }
    }

    /// Records a completed compaction to `revision`.
    pub fn finished(&mut self, now: MonoTime, revision: i64) {
        match self {
            Schedule::Periodic { period, last, wait, compacted, .. } => {
                *last = now;
                *wait = (*period).min(HOUR);
                *compacted = revision;
            }
            Schedule::Revision { compacted, .. } => *compacted = revision,
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Schedule::Periodic { .. } => "periodic",
            Schedule::Revision { .. } => "revision",
        }
    }

    fn retention(&self) -> (&'static str, serde_json::Value) {
        match self {
            Schedule::Periodic { period, .. } => {
                ("compact-period", GoDuration::from_std(*period).to_string().into())
            }
            Schedule::Revision { kept, .. } => ("revision-compaction-retention", (*kept).into()),
        }
    }
}

/// Proposes compactions on schedule while this member is the leader. Never returns.
pub async fn run(io: Io, replica: Rc<Replica>, mut schedule: Schedule) {
    let revision = || replica.state().mvcc.revision().0;
    loop {
        schedule.sample(revision());
        io.sleep(schedule.interval().max(CHECK_INTERVAL_MIN)).await;
        if !replica.status().is_leader {
            continue;
        }
        let Some(target) = schedule.due(io.now(), revision()) else { continue };
        let kind = schedule.kind();
        let fields = || vec![("revision", target.into()), schedule.retention()];
        log::info(&format!("starting auto {kind} compaction"), fields());
        let began = io.now();
        let request = CompactionRequest { revision: target, physical: false };
        let outcome = replica.propose(Command::Compact(request)).await;
        let took = ("took", GoDuration::from_std(io.now().since(began)).to_string().into());
        match outcome {
            Ok(_) | Err(Error::Refuse(Reason::Compacted)) => {
                let fields = [fields(), vec![took]].concat();
                log::info(&format!("completed auto {kind} compaction"), fields);
                schedule.finished(io.now(), target);
            }
            Err(error) => {
                let text = crate::error::status(&error).message.into_owned();
                let fields = [fields(), vec![("error", text.into())]].concat();
                log::warn(&format!("failed auto {kind} compaction"), fields);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000_000_000;

    /// Runs a schedule with one write per interval. Returns the minute and target revision of each
    /// compaction.
    fn simulate(mut schedule: Schedule, intervals: u64) -> Vec<(u64, i64)> {
        let mut compactions = Vec::new();
        let mut revision = 1;
        let mut now = MonoTime(0);
        for _ in 0..intervals {
            schedule.sample(revision);
            now = now + schedule.interval();
            revision += 1;
            if let Some(target) = schedule.due(now, revision) {
                compactions.push((now.0 / MINUTE, target));
                schedule.finished(now, target);
            }
        }
        compactions
    }

    /// The first compaction runs after a whole period, and later ones every min(period, 1 h).
    #[test]
    fn periodic() {
        let long = Schedule::new("periodic", 3 * 3_600_000_000_000, MonoTime(0)).expect("on");
        assert_eq!(long.interval(), Duration::from_secs(360));
        let compactions = simulate(long, 52);
        assert_eq!(compactions, [(180, 1), (240, 10), (300, 20)]);
        let short = Schedule::new("periodic", 600_000_000_000, MonoTime(0)).expect("on");
        assert_eq!(short.interval(), Duration::from_secs(60));
        assert_eq!(simulate(short, 30), [(10, 1), (20, 10), (30, 20)]);
    }

    /// Compaction starts when the retention is exceeded, and never repeats a revision.
    #[test]
    fn by_revision() {
        let schedule = Schedule::new("revision", 3, MonoTime(0)).expect("on");
        assert_eq!(simulate(schedule, 5), [(15, 1), (20, 2), (25, 3)]);
        let mut schedule = Schedule::new("revision", 3, MonoTime(0)).expect("on");
        assert_eq!(schedule.due(MonoTime(0), 10), Some(7));
        schedule.finished(MonoTime(0), 7);
        assert_eq!(schedule.due(MonoTime(0), 10), None);
        assert!(Schedule::new("periodic", 0, MonoTime(0)).is_none());
    }
}
