//! One measurement of a cluster whose objects are stored, with the writes of the model.

use std::io;
use std::time::{Duration, Instant};

use super::apiservers::{Apiservers, Tag};
use super::cluster::Cluster;
use super::model::Size;
use super::objects::{Resource, Write};
use super::schedule::Schedule;
use super::traffic::{Finished, Timing, Traffic, Trial, Writes};
use super::writer::Writer;
use crate::client::Target;
use crate::driver::{Recorder, Reply, float};
use crate::limits::KUBE_CALLS_MAX;
use crate::report::model::{Better, Figure};

/// What to measure.
#[derive(Clone, Copy)]
pub struct Plan {
    /// The cluster.
    pub size: Size,
    /// The length of the [`warm_up`].
    pub warm_up: Duration,
    /// The times of the measurement itself.
    pub timing: Timing,
}

/// Sends the plan's traffic unmeasured. It includes a compaction and the full lists, if the plan
/// has any, so that the server has read its whole store once.
pub fn warm_up(cluster: &mut Cluster, plan: Plan) -> io::Result<()> {
    let duration = plan.warm_up;
    if duration.is_zero() {
        return Ok(());
    }
    let compaction_interval = plan.timing.compaction_interval.map(|it| it.min(duration / 2));
    let full_list_interval = plan.timing.full_list_interval.min(duration);
    let timing =
        Timing { duration, compaction_interval, full_list_interval, p99: None, ..plan.timing };
    let mut unobserved = cluster.target.clone();
    unobserved.observer = None;
    if let Some(error) = send(&unobserved, cluster, Plan { timing, ..plan })?.error() {
        return Err(io::Error::new(error.kind(), format!("the warm-up failed: {error}")));
    }
    // The replacement of a pod may be half done.
    cluster.resize(plan.size, None).map(drop)
}

/// Measures. Fails only if the measurement could not begin.
pub fn measure(cluster: &mut Cluster, plan: Plan) -> io::Result<Trial> {
    send(cluster.target, cluster, plan)
}

fn send(target: &Target, cluster: &mut Cluster, plan: Plan) -> io::Result<Trial> {
    let traffic = Traffic {
        target,
        registry: cluster.writer.registry.clone(),
        apiservers: cluster.apiservers,
        timing: plan.timing,
    };
    let (bytes_before, events_before) = (cluster.writer.sent_bytes, cluster.ids.event);
    let schedule = &mut Schedule::new(plan.size, cluster.ids, plan.timing.duration);
    let writes = &mut Scheduled { schedule, writer: &mut cluster.writer };
    let mut trial = traffic.measure(&format!("{} nodes", plan.size.nodes), writes)?;
    // Insert at the front, because the writer attaches new events to the last lease in the list.
    cluster.writer.leases.splice(0..0, trial.leases.drain(..));
    cluster.ids = schedule.ids();
    let written_mb = float(cluster.writer.sent_bytes - bytes_before) / 1e6;
    let describe = |name, unit, value| Figure::new(name, unit, value, Better::Neither);
    let figures = [
        describe("cluster size", "nodes", float(plan.size.nodes)),
        describe("stored pods", "pods", float(plan.size.pods)),
        describe("stored events at the start", "events", float(events_before)),
        describe("offered load", "writes/s", schedule.per_second()),
        describe("written keys and values", "MB/s", written_mb / trial.run.seconds),
    ];
    trial.run.figures.splice(0..0, figures);
    Ok(trial)
}

struct Scheduled<'a> {
    schedule: &'a mut Schedule,
    writer: &'a mut Writer,
}

impl Writes for Scheduled<'_> {
    fn next_due(&self) -> Option<Duration> {
        self.schedule.next_due()
    }

    fn due_by(&self, time: Duration) -> f64 {
        self.schedule.per_second() * time.as_secs_f64()
    }

    fn send(&mut self, apiservers: &mut Apiservers, now: Instant, recorder: &mut Recorder) {
        let start = recorder.start();
        for _ in 0..KUBE_CALLS_MAX {
            let Some((due, verb, object)) = self.schedule.take(now - start) else { break };
            self.writer.objects.submit(Write { due: start + due, verb, object });
            recorder.sent(start + due, now);
        }
        self.writer.send(apiservers, KUBE_CALLS_MAX, now);
    }

    fn receive(&mut self, reply: Reply<Tag>) -> Option<Finished> {
        let (Write { due, object, .. }, result) = self.writer.receive(reply)?;
        let resources = u128::from(object.resource != Resource::Event) << object.resource as u8;
        Some(Finished { due, resources, result })
    }

    fn abandon(&mut self) -> usize {
        self.writer.abandon()
    }
}
