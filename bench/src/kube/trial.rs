//! One measurement of a cluster whose objects are stored: the open loop that sends its traffic.

use std::io;
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::{StatusRequest, StatusResponse};

use super::apiservers::{Apiservers, Tag, decode};
use super::cluster::Cluster;
use super::compactor::Compactor;
use super::lists::Lists;
use super::model::Size;
use super::objects::Write;
use super::periodic::Periodic;
use super::schedule::Schedule;
use super::watches::Watches;
use super::writer::Writer;
use crate::client::{Code, Status, method};
use crate::driver::{Length, Recorder, Reply, float};
use crate::limits::{
    DRAIN_TIME_MAX, KUBE_BACKLOG_MAX, KUBE_CALLS_MAX, KUBE_STATUS_INTERVAL, POLL_TIME_MAX,
};
use crate::report::model::{Better, Figure, Run};

const OPERATIONS: [&str; 6] =
    ["write", "watch lag", "list", "full list", "periodic call", "compaction"];
/// The position of all writes in [`Run::operations`].
pub const WRITE: usize = 0;
/// That of the times from the intended send of a write to each of its events.
pub const WATCH_LAG: usize = 1;
/// That of the lists of a namespace.
pub const LIST: usize = 2;
/// That of the lists of all pods.
pub const FULL_LIST: usize = 3;
/// That of the other calls that an apiserver makes by the clock.
pub const PERIODIC: usize = 4;
/// That of the compactions, if there are any.
pub const COMPACTION: usize = 5;
/// A trial is given up once this share of all its writes is late: twice what a p99 allows.
const LATE_SHARE_MAX: f64 = 0.02;

/// What to measure.
#[derive(Clone, Copy)]
pub struct Plan {
    /// The cluster.
    pub size: Size,
    /// The time in which writes are due.
    pub duration: Duration,
    /// The length of the [`warm_up`].
    pub warm_up: Duration,
    /// The time between two compactions, if there are any.
    pub compaction_interval: Option<Duration>,
    /// The time between two full lists of a resource by one apiserver, or 0 for none.
    pub full_list_interval: Duration,
    /// In a search, the write latency that the trial must keep.
    pub p99: Option<Duration>,
}

/// The results of [`measure`].
pub struct Trial {
    /// The figures. Its error is one that also ends a search.
    pub run: Run,
    /// Why the trial was given up, although the server still works.
    pub overload: Option<String>,
    /// Why the client was the bottleneck, if it was.
    pub saturation: Option<String>,
    /// The status with the largest `dbSize`, if the server gave any.
    pub peak: Option<StatusResponse>,
}

/// Sends the plan's traffic unmeasured. It includes a compaction and the full lists, if the plan
/// has any, so that the server has read its whole store once.
pub fn warm_up(cluster: &mut Cluster, plan: Plan) -> io::Result<()> {
    let duration = plan.warm_up;
    if duration.is_zero() {
        return Ok(());
    }
    let compaction_interval = plan.compaction_interval.map(|it| it.min(duration / 2));
    let full_list_interval = plan.full_list_interval.min(duration);
    let short = Plan { duration, compaction_interval, full_list_interval, p99: None, ..plan };
    if let Some(error) = measure(cluster, short)?.run.error {
        return Err(io::Error::other(format!("the warm-up failed: {error}")));
    }
    // The replacement of a pod may be half done.
    cluster.resize(plan.size, None).map(drop)
}

/// Measures. Fails only if the measurement could not begin.
pub fn measure(cluster: &mut Cluster, plan: Plan) -> io::Result<Trial> {
    let (target, revision) = (cluster.target, cluster.revision()?);
    let mut apiservers = Apiservers::open(target, cluster.apiservers)?;
    let writer = &mut cluster.writer;
    let watches = Watches::open(&mut apiservers, &writer.registry, revision, target.timeout)?;
    let operations = &OPERATIONS[..COMPACTION + usize::from(plan.compaction_interval.is_some())];
    let title = format!("{} nodes", plan.size.nodes);
    let recorder = Recorder::begin(target, &title, operations, Length::Time(plan.duration));
    let (start, bytes_before, events_before) =
        (recorder.start(), writer.sent_bytes, cluster.ids.event);
    let compactor = |interval| Compactor::new(&cluster.keys.prefix, interval, start, plan.duration);
    let periodic =
        Periodic::new(&apiservers, &writer.registry, plan.full_list_interval, start, plan.duration);
    let mut state = Loop {
        plan,
        timeout: target.timeout,
        schedule: Schedule::new(plan.size, cluster.ids, plan.duration),
        lists: Lists::new(apiservers.count, start, plan.duration),
        periodic,
        compactor: plan.compaction_interval.map(compactor),
        apiservers,
        writer,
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
    let Loop { schedule, recorder, peak, periodic, .. } = state;
    // The last lease stays that of the events.
    cluster.writer.leases.splice(0..0, periodic.leases);
    cluster.ids = schedule.ids();
    let mut run = recorder.finish();
    if periodic.overtaken > 0 {
        run.warnings.push(format!("a compaction cut {} full lists short", periodic.overtaken));
    }
    let written_mb = float(cluster.writer.sent_bytes - bytes_before) / 1e6;
    let describe = |name, unit, value| Figure::new(name, unit, value, Better::Neither);
    let figures = [
        describe("cluster size", "nodes", float(plan.size.nodes)),
        describe("stored pods", "pods", float(plan.size.pods)),
        describe("stored events at the start", "events", float(events_before)),
        describe("offered load", "writes/s", schedule.per_second()),
        describe("written keys and values", "MB/s", written_mb / run.seconds),
    ];
    let size = peak.as_ref().map(|status| float(status.db_size.unsigned_abs()) / 1e6);
    let size = size.map(|mb| Figure::new("peak dbSize", "MB", mb, Better::Lower));
    run.figures.splice(0..0, figures.into_iter().chain(size));
    run.error = ending.as_ref().err().map(io::Error::to_string);
    Ok(Trial { run, overload: ending.ok().flatten(), saturation, peak })
}

struct Loop<'a> {
    plan: Plan,
    timeout: Duration,
    schedule: Schedule,
    lists: Lists,
    periodic: Periodic,
    compactor: Option<Compactor>,
    apiservers: Apiservers,
    writer: &'a mut Writer,
    watches: Watches,
    recorder: Recorder,
    /// The writes with a result, and those of them that took longer than `plan.p99`.
    finished: u64,
    late: u64,
    status_due: Instant,
    peak: Option<StatusResponse>,
    replies: Vec<Reply<Tag>>,
}

impl Loop<'_> {
    /// Runs until all work is done. Returns the cause if it gives up before.
    fn run(&mut self) -> io::Result<Option<String>> {
        let (start, end) = (self.recorder.start(), self.recorder.start() + self.plan.duration);
        loop {
            let now = Instant::now();
            self.recorder.tick(now)?;
            if let Some(cause) = self.overload(now) {
                return Ok(Some(cause));
            }
            self.send(now, end);
            let times = [
                self.schedule.next_due().map(|due| start + due),
                self.lists.next_due(),
                self.periodic.next_due(),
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
        let start = self.recorder.start();
        for _ in 0..KUBE_CALLS_MAX {
            let Some((due, verb, object)) = self.schedule.take(now - start) else { break };
            self.writer.objects.submit(Write { due: start + due, verb, object });
            self.recorder.sent(start + due, now);
        }
        self.writer.send(&mut self.apiservers, KUBE_CALLS_MAX, now);
        self.lists.send(&mut self.apiservers, &self.writer.registry, now);
        self.periodic.send(&mut self.apiservers, &self.watches, now);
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
            (Tag::Write(_) | Tag::Grant(_), _) => {
                let Some((write, result)) = self.writer.receive(reply) else { return };
                self.finished += 1;
                self.late += u64::from(self.plan.p99.is_some_and(|p99| now > write.due + p99));
                match result {
                    Ok(revision) => {
                        recorder.success(WRITE, write.due, now);
                        self.watches.acknowledge(write, revision, now, recorder);
                    }
                    Err(status) => recorder.failure(WRITE, &status),
                }
            }
            (Tag::Watch, _) => self.watches.receive(reply, recorder),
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

    /// Says why it is of no use to go on, if it is not.
    fn overload(&self, now: Instant) -> Option<String> {
        let (elapsed, per_second) = (now - self.recorder.start(), self.schedule.per_second());
        let due_in = |time: Duration| per_second * time.min(self.plan.duration).as_secs_f64();
        let overdue_by =
            |time| (due_in(elapsed.saturating_sub(time)) - float(self.finished)).max(0.0);
        if let Some(p99) = self.plan.p99
            && float(self.late) + overdue_by(p99) > LATE_SHARE_MAX * due_in(Duration::MAX) + 1.0
        {
            return Some(format!("write p99 is above {p99:?}; given up after {elapsed:.1?}"));
        }
        // A server that answers nothing is left to the pool, which reports it as stalled.
        let backlog = overdue_by(Duration::ZERO) + float(self.watches.awaited() as u64);
        if overdue_by(self.timeout + self.timeout / 4) > 1.0 || backlog > float(KUBE_BACKLOG_MAX) {
            let rate = float(self.finished) / elapsed.as_secs_f64();
            let cause = format!("only {rate:.0} of {per_second:.0} writes per second completed");
            return Some(
                self.recorder.saturation().map_or(cause.clone(), |why| cause + ": " + &why),
            );
        }
        self.watches.failure(now, self.timeout + self.timeout / 4)
    }

    /// Waits for the calls in flight, and counts the work that is left as failed.
    fn conclude(&mut self, ending: io::Result<Option<String>>) -> io::Result<Option<String>> {
        let mut unfinished = self.writer.abandon();
        let time_max = if ending.is_ok() { Duration::MAX } else { DRAIN_TIME_MAX };
        let (begin, mut drained) = (Instant::now(), Ok(()));
        let is_busy = |state: &Self| {
            state.apiservers.pool.calls() > 0
                || state.watches.awaited() > 0 && begin.elapsed() < DRAIN_TIME_MAX
        };
        while drained.is_ok() && is_busy(self) && begin.elapsed() < time_max {
            drained = self.receive(Instant::now() + POLL_TIME_MAX);
        }
        unfinished += self.writer.abandon();
        let status = Status::new(Code::Canceled, "it was not complete when the run ended");
        for tag in self.apiservers.pool.abandon() {
            match tag {
                Tag::Write(_) | Tag::Grant(_) => unfinished += 1,
                Tag::Page => self.recorder.failure(LIST, &status),
                Tag::CompactKey | Tag::Compact => self.recorder.failure(COMPACTION, &status),
                Tag::Periodic(task) => {
                    self.recorder.failure(self.periodic.operation(task), &status)
                }
                Tag::Watch | Tag::Status => {}
            }
        }
        for (operation, count) in [(WRITE, unfinished), (WATCH_LAG, self.watches.awaited())] {
            if count > 0 {
                self.recorder.failures(operation, &status, count as u64);
            }
        }
        ending.and_then(|cause| drained.map(|()| cause))
    }
}
