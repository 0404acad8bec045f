//! The traffic model: what a Kubernetes cluster of a given size stores and writes.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::driver::whole;
use crate::values::mix;

/// The size of a node's Lease object.
pub const NODE_LEASE_BYTES: usize = 500;
/// The kubelet's interval for renewing it.
pub const NODE_LEASE_INTERVAL_S: f64 = 10.0;
/// The size of a Node object.
pub const NODE_BYTES: usize = 6_000;
/// The kubelet's interval for reporting an unchanged status.
pub const NODE_INTERVAL_S: f64 = 300.0;
/// The sizes of pods, which are uniformly distributed over the ReplicaSets.
pub const POD_BYTES: RangeInclusive<usize> = 10_000..=20_000;
/// The most pods of a ReplicaSet. All numbers from 1 on are equally frequent.
pub const REPLICAS_MAX: u64 = 80;
/// The default number of stored pods per node.
pub const PODS_PER_NODE: u64 = 30;
/// The limit of that default: 300 MB, which leaves room for history in a quota of 2 GiB.
pub const PODS_DEFAULT_MAX: u64 = 20_000;
/// One pod is replaced per second for this many nodes: 20 at 5 000 nodes.
pub const NODES_PER_POD_CHURN: f64 = 250.0;
/// The updates of a new pod, one second apart: binding and status.
pub const UPDATES_PER_POD: u64 = 4;
/// The pods of a namespace, which is what one list returns.
pub const PODS_PER_NAMESPACE: u64 = 1_000;
/// The Event objects per replaced pod.
pub const EVENTS_PER_POD: f64 = 4.0;
/// The size of an Event object.
pub const EVENT_BYTES: usize = 600;
/// The apiserver's `--event-ttl`.
pub const EVENT_TTL: Duration = Duration::from_secs(3_600);
/// The default limit of the events that are stored in advance. It allows for 5 000 nodes.
pub const EVENTS_DEFAULT_MAX: u64 = 300_000;
/// The default number of events that are stored before a search.
pub const EVENTS_IN_SEARCH: u64 = 10_000;
/// The apiserver's `--lease-max-object-count`.
pub const EVENT_LEASE_KEYS_MAX: u64 = 1_000;
/// The apiserver's `--lease-reuse-duration-seconds`, which it adds to the TTL.
pub const EVENT_LEASE_REUSE: Duration = Duration::from_secs(60);
/// The resources that an apiserver watches, each on its own connection.
pub const WATCHES_PER_APISERVER: usize = 70;
/// The time between two lists of one apiserver.
pub const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// The page size of client-go and kubectl.
pub const LIST_PAGE_KEYS: i64 = 500;
/// The shortest time between two checks of a cache against a full list.
pub const FULL_LIST_INTERVAL: Duration = Duration::from_secs(300);
/// The page size of the full list against which an apiserver checks its cache.
pub const FULL_LIST_PAGE_KEYS: i64 = 10_000;
/// The apiserver's `--etcd-count-metric-poll-period`.
pub const COUNT_INTERVAL: Duration = Duration::from_secs(60);
/// The period of the readiness probe that kubeadm gives an apiserver.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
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
