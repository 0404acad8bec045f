//! Decides which write is due when, whatever the server does.
//!
//! Each resource is written at an even rate. Times are rounded down to a millisecond, so that a
//! large cluster costs the client a thousand wake-ups per second instead of one per write.

use std::time::Duration;

use super::model::{EVENTS_PER_POD, NODE_INTERVAL_S, NODE_LEASE_INTERVAL_S, Size, UPDATES_PER_POD};
use super::objects::{Object, Resource, Verb};
use crate::driver::whole;

/// A create, the updates and a delete.
const WRITES_PER_POD: u64 = UPDATES_PER_POD + 2;

/// The writes of one measurement, in the order of their intended times.
pub struct Schedule {
    size: Size,
    ids: Ids,
    duration: Duration,
    /// In the order of [`Resource`].
    series: [Series; 4],
}

/// The ids at which each resource's objects begin. Ids are never reused, because kine answers the
/// create of a deleted key with a wrong revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ids {
    /// The first stored node.
    pub node: u64,
    /// The oldest stored pod.
    pub pod: u64,
    /// The next event to be written.
    pub event: u64,
}

/// The writes to one resource.
struct Series {
    resource: Resource,
    per_second: f64,
    taken: u64,
    /// The time of the next write. `None` after the last.
    due: Option<Duration>,
}

impl Schedule {
    /// Returns the schedule for a store that holds the objects of `size`.
    pub fn new(size: Size, ids: Ids, duration: Duration) -> Schedule {
        let nodes = size.nodes as f64;
        let rates = [
            (Resource::Lease, nodes / NODE_LEASE_INTERVAL_S),
            (Resource::Node, nodes / NODE_INTERVAL_S),
            (Resource::Pod, size.pod_churn * WRITES_PER_POD as f64),
            (Resource::Event, size.pod_churn * EVENTS_PER_POD),
        ];
        let series = rates.map(|(resource, per_second)| {
            let mut series = Series { resource, per_second, taken: 0, due: None };
            series.plan_next(duration);
            series
        });
        Schedule { size, ids, duration, series }
    }

    /// Returns the writes per second, of all resources together.
    pub fn per_second(&self) -> f64 {
        self.series.iter().map(|series| series.per_second).sum()
    }

    /// Returns the time of the next write since the start, or `None` after the last.
    pub fn next_due(&self) -> Option<Duration> {
        self.series.iter().filter_map(|series| series.due).min()
    }

    /// Takes the next write and its time, if that is not after `elapsed`.
    pub fn take(&mut self, elapsed: Duration) -> Option<(Duration, Verb, Object)> {
        let due = self.next_due().filter(|due| *due <= elapsed)?;
        let series = self.series.iter_mut().find(|series| series.due == Some(due))?;
        let (resource, index) = (series.resource, series.taken);
        series.taken += 1;
        series.plan_next(self.duration);
        let (verb, id) = match resource {
            Resource::Lease | Resource::Node => {
                (Verb::Update, self.ids.node + index % self.size.nodes)
            }
            Resource::Pod => self.pod_write(index),
            Resource::Event => (Verb::Create, self.ids.event + index),
        };
        Some((due, verb, Object { resource, id }))
    }

    /// Returns the ids after the writes taken so far. A replacement that has begun counts as done.
    pub fn ids(&self) -> Ids {
        let taken = |resource| self.series[resource as usize].taken;
        Ids {
            node: self.ids.node,
            pod: self.ids.pod + taken(Resource::Pod).div_ceil(WRITES_PER_POD),
            event: self.ids.event + taken(Resource::Event),
        }
    }

    /// A replacement creates a pod, updates the pods that were created 1, 2, 3 and 4 s before, and
    /// deletes the oldest. The updates are closer together if pods do not live that long.
    fn pod_write(&self, index: u64) -> (Verb, u64) {
        let oldest = self.ids.pod + index / WRITES_PER_POD;
        let newest = oldest + self.size.pods;
        let distance = whole(self.size.pod_churn.ceil()).min(self.size.pods / UPDATES_PER_POD);
        match index % WRITES_PER_POD {
            0 => (Verb::Create, newest),
            update @ 1..=UPDATES_PER_POD => (Verb::Update, newest - update * distance),
            _ => (Verb::Delete, oldest),
        }
    }
}

impl Series {
    /// Each resource has its own phase, so that a small cluster does not write in bursts.
    fn plan_next(&mut self, duration: Duration) {
        let phase = f64::from(self.resource as u8) / 4.0;
        let due_ms = (self.taken as f64 + phase) * 1e3 / self.per_second;
        let due = Duration::from_millis(whole(due_ms));
        self.due = (self.per_second > 0.0 && due < duration).then_some(due);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn writes(size: Size, seconds: u64) -> Vec<(Duration, Verb, Object)> {
        let mut schedule =
            Schedule::new(size, Ids { node: 0, pod: 7, event: 0 }, Duration::from_secs(seconds));
        std::iter::from_fn(|| schedule.take(Duration::MAX)).collect()
    }

    #[test]
    fn five_thousand_nodes_write_at_the_rates_of_the_model() {
        let writes = writes(Size { nodes: 5_000, pods: 1_000, events: 0, pod_churn: 20.0 }, 30);
        assert!(writes.is_sorted_by_key(|write| write.0));
        let count = |resource| writes.iter().filter(|write| write.2.resource == resource).count();
        let resources = [Resource::Lease, Resource::Node, Resource::Pod, Resource::Event];
        assert_eq!(resources.map(count), [15_000, 500, 3_600, 2_400]);
        let lease = Object { resource: Resource::Lease, id: 2_500 };
        let renewals = writes.iter().filter(|write| write.2 == lease).map(|write| write.0);
        assert!(renewals.eq([5, 15, 25].map(Duration::from_secs)));
    }

    #[test]
    fn a_pod_is_created_updated_four_times_and_deleted_however_few_are_stored() {
        use Verb::{Create, Delete, Update};
        for pods in [0, 1, 5, 200] {
            let mut lives = BTreeMap::<u64, Vec<Verb>>::new();
            let writes = writes(Size { nodes: 1, pods, events: 0, pod_churn: 20.0 }, 30);
            for (_, verb, pod) in writes.iter().filter(|write| write.2.resource == Resource::Pod) {
                lives.entry(pod.id).or_default().push(*verb);
            }
            assert!(lives.keys().copied().eq(7..7 + pods + 600));
            for (id, life) in lives.range(7 + pods..7 + 600) {
                assert_eq!(life, &[Create, Update, Update, Update, Update, Delete], "pod {id}");
            }
        }
    }

    #[test]
    fn a_write_is_not_taken_before_its_time_and_keeps_its_time_if_taken_late() {
        let size = Size { nodes: 10, pods: 0, events: 0, pod_churn: 0.0 };
        let mut schedule = Schedule::new(size, Ids::default(), Duration::from_secs(3));
        let mut times = |elapsed_ms| {
            let taken = std::iter::from_fn(|| schedule.take(Duration::from_millis(elapsed_ms)));
            taken.map(|write| write.0.as_millis()).collect::<Vec<_>>()
        };
        assert_eq!(times(999), [0]);
        assert_eq!(times(60_000), [1_000, 2_000]);
        assert_eq!(schedule.next_due(), None);
    }

    #[test]
    fn the_next_schedule_does_not_create_a_pod_again() {
        let size = Size { nodes: 1, pods: 10, events: 0, pod_churn: 1.0 };
        let mut schedule = Schedule::new(size, Ids::default(), Duration::from_secs(9));
        while schedule.take(Duration::from_millis(1_100)).is_some() {}
        assert_eq!(schedule.ids(), Ids { node: 0, pod: 2, event: 4 });
    }
}
