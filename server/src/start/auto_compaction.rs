//! Automatic compaction (`--auto-compaction-mode`), with etcd 3.7's two modes and one of ours.
//!
//! - `periodic`: the revision is sampled every tenth of min(period, 1 h). The first compaction runs
//!   one period after the start, and later ones every min(period, 1 h). Each compacts to the
//!   revision that was sampled one period earlier.
//! - `revision`: every five minutes, all but the last N revisions are compacted.
//! - `size`: as soon as the history exceeds N bytes, its older half is compacted. Live keys are no
//!   history, so their size does not matter.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::mvcc::Mvcc;
use ringbolt_engine::replica::Replica;
use ringbolt_engine::state::Command;
use ringbolt_engine::{Error, Reason};
use ringbolt_io::local::Notify;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::etcdserverpb::CompactionRequest;

use crate::config::keyspace::DEFAULT_NAME;
use crate::config::number::GoDuration;
use crate::config::retention::Retention;
use crate::limits::COMPACTION_SAMPLES_MAX;
use crate::log;

const HOUR: Duration = Duration::from_secs(3600);
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
const SAMPLES_PER_INTERVAL: u32 = 10;
/// Lower bound of the time between two checks, however short the retention is.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// The pause after a compaction by size. It limits the log lines, and the entries in the WAL.
const SIZE_PAUSE: Duration = Duration::from_millis(50);
/// How often the size is checked when no write triggers a check. A new leader may find the history
/// too large already.
const SIZE_INTERVAL: Duration = Duration::from_secs(1);

/// Decides when to compact and to which revision. It is pure: time and store are arguments.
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
    /// Retains at most a number of bytes.
    Size {
        /// The size of the history above which it is compacted.
        bytes_max: u64,
    },
}

impl Schedule {
    /// Returns `None` if `retention` disables automatic compaction.
    #[must_use]
    pub fn new(retention: Retention, now: MonoTime) -> Option<Schedule> {
        (retention.amount() > 0).then(|| match retention {
            Retention::Time(period) => {
                let (period, samples) = (period.to_std(), VecDeque::new());
                Schedule::Periodic { period, samples, last: now, wait: period, compacted: 0 }
            }
            Retention::Revisions(kept) => Schedule::Revision { kept, compacted: 0 },
            Retention::Bytes(bytes) => Schedule::Size { bytes_max: bytes.unsigned_abs() },
        })
    }

    /// The time between two checks whether a compaction is due.
    #[must_use]
    pub fn interval(&self) -> Duration {
        match self {
            Schedule::Periodic { period, .. } => (*period).min(HOUR) / SAMPLES_PER_INTERVAL,
            Schedule::Revision { .. } => REVISION_INTERVAL,
            Schedule::Size { .. } => SIZE_INTERVAL,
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
    pub fn due(&self, now: MonoTime, mvcc: &Mvcc) -> Option<i64> {
        match self {
            Schedule::Periodic { samples, last, wait, compacted, .. } => {
                let target = samples.front().copied().filter(|target| target != compacted)?;
                (now.since(*last) >= *wait).then_some(target)
            }
            Schedule::Revision { kept, compacted } => {
                let target = mvcc.revision().0 - kept;
                (target > 0 && target != *compacted).then_some(target)
            }
            Schedule::Size { bytes_max } if mvcc.history_bytes() <= *bytes_max => None,
            Schedule::Size { bytes_max } => mvcc.compaction_keeping(bytes_max / 2).map(|at| at.0),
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
            Schedule::Size { .. } => {}
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Schedule::Periodic { .. } => "periodic",
            Schedule::Revision { .. } => "revision",
            Schedule::Size { .. } => "size",
        }
    }

    fn retention(&self) -> (&'static str, serde_json::Value) {
        match self {
            Schedule::Periodic { period, .. } => {
                ("compact-period", GoDuration::from_std(*period).to_string().into())
            }
            Schedule::Revision { kept, .. } => ("revision-compaction-retention", (*kept).into()),
            Schedule::Size { bytes_max } => ("size-compaction-retention", (*bytes_max).into()),
        }
    }
}

/// Proposes compactions on schedule while this member is the leader. Never returns.
pub async fn run(io: Io, replica: Rc<Replica>, mut schedule: Schedule) {
    let exceeded = match schedule {
        Schedule::Size { bytes_max } => Some(notify_above(&replica, bytes_max)),
        _ => None,
    };
    loop {
        schedule.sample(replica.state().mvcc.revision().0);
        let interval = schedule.interval().max(CHECK_INTERVAL_MIN);
        match &exceeded {
            Some(exceeded) => {
                io.sleep(SIZE_PAUSE).await;
                io.timeout(interval, exceeded.notified()).await;
            }
            None => io.sleep(interval).await,
        }
        if !replica.status().is_leader {
            continue;
        }
        let due = schedule.due(io.now(), &replica.state().mvcc);
        if let Some(target) = due {
            compact(&io, &replica, &mut schedule, target).await;
        }
    }
}

/// A signal for each write that leaves more than `bytes_max` of history.
fn notify_above(replica: &Rc<Replica>, bytes_max: u64) -> Rc<Notify> {
    let exceeded = Rc::new(Notify::default());
    let (signal, weak) = (exceeded.clone(), Rc::downgrade(replica));
    replica.on_publish(move |_, _| {
        if weak.upgrade().is_some_and(|it| it.state().mvcc.history_bytes() > bytes_max) {
            signal.notify();
        }
    });
    exceeded
}

async fn compact(io: &Io, replica: &Replica, schedule: &mut Schedule, target: i64) {
    let kind = schedule.kind();
    let mut fields = vec![("revision", target.into()), schedule.retention()];
    if replica.config().cluster.keyspace != DEFAULT_NAME {
        fields.push(("keyspace", replica.config().cluster.keyspace.as_str().into()));
    }
    log::info(&format!("starting auto {kind} compaction"), fields.clone());
    let began = io.now();
    let request = CompactionRequest { revision: target, physical: false };
    match replica.propose(Command::Compact(request)).await {
        Ok(_) | Err(Error::Refuse(Reason::Compacted)) => {
            fields.push(("took", GoDuration::from_std(io.now().since(began)).to_string().into()));
            log::info(&format!("completed auto {kind} compaction"), fields);
            schedule.finished(io.now(), target);
        }
        Err(error) => {
            fields.push(("error", crate::rpc::error::status(&error).message.into_owned().into()));
            log::warn(&format!("failed auto {kind} compaction"), fields);
        }
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_engine::{LeaseId, Revision};

    use super::*;

    const MINUTE: u64 = 60_000_000_000;

    fn put(mvcc: &mut Mvcc, key: &str, value_bytes: usize) {
        let mut write = mvcc.begin();
        write.put(key.as_bytes(), &vec![0; value_bytes], LeaseId(0));
        write.finish();
    }

    fn periodic_of(period_ns: i64) -> Option<Schedule> {
        Schedule::new(Retention::Time(GoDuration(period_ns)), MonoTime(0))
    }

    /// Runs a schedule with one write per interval. Returns the minute and target revision of each
    /// compaction.
    fn simulate(mut schedule: Schedule, intervals: u64) -> Vec<(u64, i64)> {
        let (mut compactions, mut mvcc) = (Vec::new(), Mvcc::new());
        let mut now = MonoTime(0);
        for _ in 0..intervals {
            schedule.sample(mvcc.revision().0);
            now = now + schedule.interval();
            put(&mut mvcc, "k", 0);
            if let Some(target) = schedule.due(now, &mvcc) {
                compactions.push((now.0 / MINUTE, target));
                schedule.finished(now, target);
            }
        }
        compactions
    }

    /// The first compaction runs after a whole period, and later ones every min(period, 1 h).
    #[test]
    fn periodic() {
        let long = periodic_of(3 * 3_600_000_000_000).expect("on");
        assert_eq!(long.interval(), Duration::from_secs(360));
        let compactions = simulate(long, 52);
        assert_eq!(compactions, [(180, 1), (240, 10), (300, 20)]);
        let short = periodic_of(600_000_000_000).expect("on");
        assert_eq!(short.interval(), Duration::from_secs(60));
        assert_eq!(simulate(short, 30), [(10, 1), (20, 10), (30, 20)]);
        assert!(periodic_of(0).is_none());
    }

    /// Compaction starts when the retention is exceeded, and never repeats a revision.
    #[test]
    fn by_revision() {
        let schedule = || Schedule::new(Retention::Revisions(3), MonoTime(0)).expect("on");
        assert_eq!(simulate(schedule(), 5), [(15, 1), (20, 2), (25, 3)]);
        let (mut schedule, mut mvcc) = (schedule(), Mvcc::new());
        (0..9).for_each(|_| put(&mut mvcc, "k", 0));
        assert_eq!(schedule.due(MonoTime(0), &mvcc), Some(7));
        schedule.finished(MonoTime(0), 7);
        assert_eq!(schedule.due(MonoTime(0), &mvcc), None);
    }

    /// Live keys of ten times the retention cause no compaction. The eleventh overwrite, which
    /// takes the history above the retention, does; the last five revisions are kept.
    #[test]
    fn by_size() {
        const VALUE_BYTES: usize = 99_000;
        let schedule = Schedule::new(Retention::Bytes(1_000_000), MonoTime(0)).expect("on");
        let mut mvcc = Mvcc::new();
        for key in (0..100).chain(0..11) {
            assert_eq!(schedule.due(MonoTime(0), &mvcc), None);
            put(&mut mvcc, &key.to_string(), VALUE_BYTES);
        }
        let target = mvcc.revision().0 - 5;
        assert_eq!(schedule.due(MonoTime(0), &mvcc), Some(target));
        mvcc.compact(Revision(target)).expect("a new revision");
        assert_eq!(schedule.due(MonoTime(0), &mvcc), None);
    }
}
