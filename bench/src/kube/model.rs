//! The traffic model: what a Kubernetes cluster of a given size stores and writes.

use std::time::Duration;

pub use ringbolt_client::kubernetes::*;

use crate::driver::whole;
use crate::values::mix;

/// The most pods of a ReplicaSet. All numbers from 1 on are equally frequent.
pub const REPLICAS_MAX: u64 = 80;
/// The default number of stored pods per node.
pub const PODS_PER_NODE: u64 = 30;
/// The limit of that default: 300 MB, which leaves room for history in a quota of 2 GiB.
pub const PODS_DEFAULT_MAX: u64 = 20_000;
/// The default limit of the events that are stored in advance. It allows for 5 000 nodes.
pub const EVENTS_DEFAULT_MAX: u64 = 300_000;
/// The default number of events that are stored before a search.
pub const EVENTS_IN_SEARCH: u64 = 10_000;
/// The apiserver's `--lease-max-object-count`.
pub const EVENT_LEASE_KEYS_MAX: u64 = 1_000;
/// The apiserver's `--lease-reuse-duration-seconds`, which it adds to the TTL.
pub const EVENT_LEASE_REUSE: Duration = Duration::from_secs(60);
/// The page size of client-go and kubectl.
pub const LIST_PAGE_KEYS: i64 = 500;
/// The page size of the full list against which an apiserver checks its cache.
pub const FULL_LIST_PAGE_KEYS: i64 = 10_000;
/// The time between two renewals of an apiserver's record in `masterleases`, which holds its
/// address.
pub const RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// The TTL of an apiserver's record in `masterleases`.
pub const RECORD_TTL_S: i64 = 15;
/// The size of an apiserver's record in `masterleases`.
pub const RECORD_BYTES: usize = 70;
/// The apiserver's `--etcd-compaction-interval`.
pub const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);

/// The shortest time between two progress requests of one watch cache.
pub const PROGRESS_REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The default rate of the gets of each kind. It is an assumption, and not from a recording.
pub const GETS_PER_SECOND: u32 = 50;

/// The release of Kubernetes whose requests are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Release {
    /// Watches ask for previous values, and there are no gets. Earlier releases send the same.
    #[value(name = "1.37")]
    V1_37,
    /// Watches ask for no previous values, and gets wait for the watch cache.
    #[value(name = "1.38")]
    V1_38,
}

/// The size of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The number of nodes.
    pub nodes: u64,
    /// The number of stored pods.
    pub pods: u64,
    /// The number of events that are stored before the measurement.
    pub events: u64,
    /// The pods that are replaced per second.
    pub pod_churn: f64,
}

impl Size {
    /// Returns the number of namespaces, over which the pods are spread evenly.
    pub fn namespaces(&self) -> u64 {
        self.pods.div_ceil(PODS_PER_NAMESPACE).max(1)
    }
}

/// Returns the ReplicaSet of a pod. Each block of `REPLICAS_MAX + 1` consecutive pods is split into
/// two ReplicaSets at a random point.
pub fn replica_set(pod: u64) -> u64 {
    let (pair, place) = (pod / (REPLICAS_MAX + 1), pod % (REPLICAS_MAX + 1));
    2 * pair + u64::from(place > mix(pair) % REPLICAS_MAX)
}

/// Returns the number of events that are stored once they expire as fast as they are written.
pub fn steady_events(pod_churn: f64) -> u64 {
    whole(pod_churn * EVENTS_PER_POD * EVENT_TTL.as_secs_f64())
}

/// Returns the bytes of values that one more node adds to a store with this much history.
pub fn bytes_per_node(history: Duration) -> f64 {
    let pod = (POD_BYTES.start() + POD_BYTES.end()) as f64 / 2.0;
    let churn = pod * (1 + UPDATES_PER_POD) as f64 + EVENTS_PER_POD * EVENT_BYTES as f64;
    let (lease, node) = (NODE_LEASE_BYTES as f64, NODE_BYTES as f64);
    let per_second =
        lease / NODE_LEASE_INTERVAL_S + node / NODE_INTERVAL_S + churn / NODES_PER_POD_CHURN;
    lease + node + per_second * history.as_secs_f64()
}
