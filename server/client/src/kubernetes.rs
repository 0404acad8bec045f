//! What a Kubernetes cluster stores and sends. The benchmark generates this traffic, and the tuner
//! plans for it.

use std::ops::RangeInclusive;
use std::time::Duration;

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
/// The resources that an apiserver watches, each on its own connection.
pub const WATCHES_PER_APISERVER: usize = 70;
/// The time between two lists of one apiserver.
pub const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between two checks of a cache against a full list.
pub const FULL_LIST_INTERVAL: Duration = Duration::from_secs(300);
/// The apiserver's `--etcd-count-metric-poll-period`.
pub const COUNT_INTERVAL: Duration = Duration::from_secs(60);
/// The period of the readiness probe that kubeadm gives an apiserver.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
