//! The open loop of one measurement: it sends writes when they are due, beside the watches, lists,
//! periodic calls and compactions of the apiservers.

use std::io;
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::{RangeResponse, StatusRequest, StatusResponse};

use super::apiservers::{Apiservers, Tag, decode};
use super::compactor::Compactor;
use super::gets::{self, Gets};
use super::lists::Lists;
use super::periodic::Periodic;
use super::requests::Registry;
use super::watches::Watches;
use crate::client::{Code, Status, Target, method};
use crate::driver::{Length, Recorder, Reply, float};
use crate::limits::{DRAIN_TIME_MAX, KUBE_BACKLOG_MAX, KUBE_STATUS_INTERVAL, POLL_TIME_MAX};
use crate::report::model::{Better, Figure, Run};

const OPERATIONS: [&str; 6] =
    ["write", "watch lag", "list", "full list", "periodic call", "compaction"];
/// The index in [`Run::operations`] of the operation that counts all writes.
pub const WRITE: usize = 0;
/// The index of the watch lag: the time from the intended send of a write to each of its events.
pub const WATCH_LAG: usize = 1;
/// The index of the lists of a namespace. This and the later indexes are valid only during the
/// measurement, because the report moves the gets before them.
pub const LIST: usize = 2;
/// The index of the lists of all pods.
pub const FULL_LIST: usize = 3;
/// The index of the other calls that an apiserver makes periodically.
pub const PERIODIC: usize = 4;
/// The index of the compactions, if there are any.
pub const COMPACTION: usize = 5;
/// A trial is given up once this share of all its writes is late: twice what a p99 allows.
const LATE_SHARE_MAX: f64 = 0.02;

/// What surrounds the writes of a measurement.
pub struct Traffic<'a> {
    /// The servers.
    pub target: &'a Target,
    /// The keys that the apiservers read.
    pub registry: Registry,
    /// The number of apiservers.
    pub apiservers: usize,
    /// The duration, the intervals and the latency goal.
    pub timing: Timing,
}

/// The times of a measurement.
#[derive(Clone, Copy)]
pub struct Timing {
    /// The time in which writes are due.
    pub duration: Duration,
    /// The time between two compactions, if there are any.
    pub compaction_interval: Option<Duration>,
    /// The time between two full lists of a resource by one apiserver, or 0 for none.
    pub full_list_interval: Duration,
    /// The gets per second of each kind, if there are any.
    pub get_rate: Option<u32>,
    /// In a search, the write latency that the trial must keep.
    pub p99: Option<Duration>,
}

/// The writes of a measurement, from the model or from a recording. Times count from its start.
pub trait Writes {
    /// Returns the time of the next write, unless there is none or it waits for a response.
    fn next_due(&self) -> Option<Duration>;
    /// Returns the number of writes that are due by `time`.
    fn due_by(&self, time: Duration) -> f64;
    /// Queues the calls that are due.
    fn send(&mut self, apiservers: &mut Apiservers, now: Instant, recorder: &mut Recorder);
    /// Takes a reply, and returns the write that it finishes, if any.
    fn receive(&mut self, reply: Reply<Tag>) -> Option<Finished>;
    /// Drops the writes that are due and were not sent, and returns their number.
    fn abandon(&mut self) -> usize;
}

/// A write with its result.
pub struct Finished {
    /// The time at which the write was meant to be sent.
    pub due: Instant,
    /// A bit for each watched resource that it changes.
    pub resources: u128,
    /// The revision that it has made.
    pub result: Result<i64, Status>,
}

/// The results of [`Traffic::measure`].
pub struct Trial {
    /// The figures. Its error is one that also ends a search.
    pub run: Run,
    /// The kind of that error. The run has only its text.
    error_kind: Option<io::ErrorKind>,
    /// Why the trial was given up, although the server still works.
    pub overload: Option<String>,
    /// Why the client was the bottleneck, if it was.
    pub saturation: Option<String>,
    /// The status with the largest `dbSize`, if the server gave any.
    pub peak: Option<StatusResponse>,
    /// The leases that the periodic calls were granted.
    pub leases: Vec<i64>,
}

impl Trial {
    /// Returns the error that has ended the trial early.
    pub fn error(&self) -> Option<io::Error> {
        Some(io::Error::new(self.error_kind?, self.run.error.clone()?))
    }
}

impl Traffic<'_> {
    /// Measures. Fails only if the measurement could not begin.
    pub fn measure(&self, title: &str, writes: &mut dyn Writes) -> io::Result<Trial> {
        let Traffic { target, ref registry, timing, .. } = *self;
        let Timing { duration, compaction_interval, full_list_interval, .. } = timing;
        let revision = revision(target, registry)?;
        let mut apiservers = Apiservers::open(target, self.apiservers)?;
        let watches = Watches::open(&mut apiservers, registry, revision, target.timeout)?;
        let first_get = COMPACTION + usize::from(compaction_interval.is_some());
        let gets = if timing.get_rate.is_some() { &gets::OPERATIONS[..] } else { &[] };
        let operations = [&OPERATIONS[..first_get], gets].concat();
        let recorder = Recorder::begin(target, title, &operations, Length::Time(duration));
        let start = recorder.start();
        let compactor = |interval| Compactor::new(&registry.prefix, interval, start, duration);
        let mut state = Loop {
            registry,
            timing,
            timeout: target.timeout,
            lists: Lists::new(apiservers.count, start, duration),
            periodic: Periodic::new(&apiservers, registry, full_list_interval, start, duration),
            compactor: compaction_interval.map(compactor),
            gets: Gets::new(&apiservers, timing, target.timeout, start, first_get),
            apiservers,
            writes,
            watches,
            recorder,
            finished: 0,
            late: 0,
            status_due: start,
            peak: None,
            replies: Vec::new(),
        };
        let ending = state.run();
        let saturation = state.recorder.saturation();
        let ending = state.conclude(ending);
        let Loop { recorder, peak, periodic, .. } = state;
        let mut run = recorder.finish();
        // Move the gets forward, because the summary of a comparison has only the first few
        // operations.
        run.operations[LIST..].rotate_right(gets.len());
        if periodic.overtaken > 0 {
            run.warnings.push(format!("a compaction cut {} full lists short", periodic.overtaken));
        }
        let size = peak.as_ref().map(|status| float(status.db_size.unsigned_abs()) / 1e6);
        run.figures
            .splice(0..0, size.map(|mb| Figure::new("peak dbSize", "MB", mb, Better::Lower)));
        run.error = ending.as_ref().err().map(io::Error::to_string);
        Ok(Trial {
            run,
            error_kind: ending.as_ref().err().map(io::Error::kind),
            overload: ending.ok().flatten(),
            saturation,
            peak,
            leases: periodic.leases,
        })
    }
}

/// Returns the store's revision.
pub fn revision(target: &Target, registry: &Registry) -> io::Result<i64> {
    let read = registry.current_revision();
    let response: RangeResponse = target.connect(0)?.request(method::RANGE, &read)?;
    Ok(response.header.map_or(0, |header| header.revision))
}

struct Loop<'a> {
    registry: &'a Registry,
    timing: Timing,
    timeout: Duration,
    lists: Lists,
    periodic: Periodic,
    gets: Gets,
    compactor: Option<Compactor>,
    apiservers: Apiservers,
    writes: &'a mut dyn Writes,
    watches: Watches,
    recorder: Recorder,
    /// `finished` counts the writes with a result, and `late` counts the finished writes that took
    /// longer than `timing.p99`.
    finished: u64,
    late: u64,
    status_due: Instant,
    peak: Option<StatusResponse>,
    replies: Vec<Reply<Tag>>,
}

impl Loop<'_> {
    /// Runs until all work is done. Returns the cause if it gives up before.
    fn run(&mut self) -> io::Result<Option<String>> {
        let (start, end) = (self.recorder.start(), self.recorder.start() + self.timing.duration);
        loop {
            let now = Instant::now();
            self.recorder.tick(now)?;
            if let Some(cause) = self.overload(now) {
                return Ok(Some(cause));
            }
            self.send(now, end);
            let times = [
                self.writes.next_due().map(|due| start + due),
                self.lists.next_due(),
                self.periodic.next_due(),
                self.gets.next_due(),
                self.compactor.as_ref().and_then(Compactor::next_due),
                Some(end).filter(|end| now < *end),
            ];
            let next = times.into_iter().flatten().min();
            if next.is_none() && self.apiservers.pool.calls() + self.watches.awaited() == 0 {
                return Ok(None);
            }
            self.receive(next.unwrap_or(now + POLL_TIME_MAX))?;
        }
    }

    fn send(&mut self, now: Instant, end: Instant) {
        self.writes.send(&mut self.apiservers, now, &mut self.recorder);
        self.lists.send(&mut self.apiservers, self.registry, now);
        self.periodic.send(&mut self.apiservers, &self.watches, now);
        self.gets.send(&mut self.apiservers, self.registry, &self.watches, now, &mut self.recorder);
        if self.status_due <= now && now < end {
            self.status_due = now + KUBE_STATUS_INTERVAL;
            let connection = self.apiservers.compactor();
            self.apiservers.call(connection, method::STATUS, &StatusRequest {}, Tag::Status);
        }
        if let Some(compactor) = &mut self.compactor {
            compactor.send(&mut self.apiservers, now);
        }
    }

    fn receive(&mut self, until: Instant) -> io::Result<()> {
        let mut replies = std::mem::take(&mut self.replies);
        let result = self.apiservers.pool.poll(until, &mut replies);
        replies.drain(..).for_each(|reply| self.dispatch(reply));
        self.replies = replies;
        result
    }

    fn dispatch(&mut self, reply: Reply<Tag>) {
        let (recorder, now) = (&mut self.recorder, reply.received);
        match (reply.tag, &mut self.compactor) {
            (Tag::Write(_) | Tag::Grant(_) | Tag::Recorded(_), _) => {
                let Some(write) = self.writes.receive(reply) else { return };
                self.finished += 1;
                self.late += u64::from(self.timing.p99.is_some_and(|p99| now > write.due + p99));
                match write.result {
                    Ok(revision) => {
                        recorder.success(WRITE, write.due, now);
                        self.watches.acknowledge(&write, revision, now, recorder);
                    }
                    Err(status) => recorder.failure(WRITE, &status),
                }
            }
            (Tag::Watch, _) => {
                let connection = reply.connection;
                self.watches.receive(reply, recorder);
                self.gets.release(connection, self.watches.reached(connection), now, recorder);
            }
            (Tag::Get(_), _) => self.gets.receive(reply, &self.watches, recorder),
            (Tag::Page, _) => self.lists.receive(reply, &mut self.apiservers, recorder),
            (Tag::Periodic(_), _) => {
                self.periodic.receive(reply, &mut self.apiservers, &self.watches, recorder);
            }
            (Tag::CompactKey | Tag::Compact, Some(compactor)) => {
                compactor.receive(reply, &mut self.apiservers, recorder);
            }
            (Tag::CompactKey | Tag::Compact, None) => {}
            // The user may lack the right to this call. The report then has no size.
            (Tag::Status, _) => {
                let statuses = self.peak.take().into_iter().chain(decode(reply.result));
                self.peak = statuses.max_by_key(|status| status.db_size);
            }
        }
    }

    /// Returns the reason to give up the trial, if the writes or the watches have fallen too far
    /// behind.
    fn overload(&self, now: Instant) -> Option<String> {
        let elapsed = now - self.recorder.start();
        let due_in = |time: Duration| self.writes.due_by(time.min(self.timing.duration));
        let overdue_by =
            |time| (due_in(elapsed.saturating_sub(time)) - float(self.finished)).max(0.0);
        if let Some(p99) = self.timing.p99
            && float(self.late) + overdue_by(p99) > LATE_SHARE_MAX * due_in(Duration::MAX) + 1.0
        {
            return Some(format!("write p99 is above {p99:?}; given up after {elapsed:.1?}"));
        }
        // A server that answers nothing is left to the pool, which reports it as stalled.
        let backlog = overdue_by(Duration::ZERO) + float(self.watches.awaited() as u64);
        if overdue_by(self.timeout + self.timeout / 4) > 1.0 || backlog > float(KUBE_BACKLOG_MAX) {
            let rate = float(self.finished) / elapsed.as_secs_f64();
            let per_second = due_in(elapsed) / elapsed.min(self.timing.duration).as_secs_f64();
            let cause = format!("only {rate:.0} of {per_second:.0} writes per second completed");
            return Some(
                self.recorder.saturation().map_or(cause.clone(), |why| cause + ": " + &why),
            );
        }
        self.watches.failure(now, self.timeout + self.timeout / 4)
    }

    /// Waits for the calls in flight, and counts the work that is left as failed.
    fn conclude(&mut self, ending: io::Result<Option<String>>) -> io::Result<Option<String>> {
        let mut unfinished = self.writes.abandon();
        let time_max = if ending.is_ok() { Duration::MAX } else { DRAIN_TIME_MAX };
        let (begin, mut drained) = (Instant::now(), Ok(()));
        let is_busy = |state: &Self| {
            state.apiservers.pool.calls() > 0
                || state.watches.awaited() > 0 && begin.elapsed() < DRAIN_TIME_MAX
        };
        while drained.is_ok() && is_busy(self) && begin.elapsed() < time_max {
            drained = self.receive(Instant::now() + POLL_TIME_MAX);
        }
        unfinished += self.writes.abandon();
        let status = Status::new(Code::Canceled, "it was not complete when the run ended");
        for tag in self.apiservers.pool.abandon() {
            match tag {
                Tag::Write(_) | Tag::Grant(_) | Tag::Recorded(_) => unfinished += 1,
                Tag::Page => self.recorder.failure(LIST, &status),
                Tag::CompactKey | Tag::Compact => self.recorder.failure(COMPACTION, &status),
                Tag::Periodic(task) => {
                    self.recorder.failure(self.periodic.operation(task), &status)
                }
                Tag::Get(_) | Tag::Watch | Tag::Status => {}
            }
        }
        self.gets.abandon(&status, &mut self.recorder);
        for (operation, count) in [(WRITE, unfinished), (WATCH_LAG, self.watches.awaited())] {
            if count > 0 {
                self.recorder.failures(operation, &status, count as u64);
            }
        }
        ending.and_then(|cause| drained.map(|()| cause))
    }
}
