//! What a Kubernetes cluster stores and writes. `ringbolt-bench kube` sends the same traffic.

use std::ops::RangeInclusive;
use std::time::Duration;

use ringbolt_client::kubernetes::{
    COUNT_INTERVAL, EVENT_BYTES, EVENT_TTL, EVENTS_PER_POD, FULL_LIST_INTERVAL, HEALTH_INTERVAL,
    LIST_INTERVAL, NODE_BYTES, NODE_INTERVAL_S, NODE_LEASE_BYTES, NODE_LEASE_INTERVAL_S,
    NODES_PER_POD_CHURN, POD_BYTES, PODS_PER_NAMESPACE, UPDATES_PER_POD, WATCHES_PER_APISERVER,
};
use serde::Serialize;

/// The typical length of a key below `/registry`.
pub const KEY_BYTES: u64 = 70;
/// The patch sizes of pods and node leases were measured on a real control plane, and those of
/// nodes are estimates. Pods come in ReplicaSets of 1 to 80.
const POD_PATCHES: Patches =
    Patches { stored: 440.0 / 11_000.0, logged: 287.0 / 11_000.0, bases_per_key: 1.0 / 40.5 };
const NODE_LEASE_PATCHES: Patches =
    Patches { stored: 101.0 / 480.0, logged: 34.0 / 480.0, bases_per_key: 0.0 };
const NODE_PATCHES: Patches = Patches { stored: 0.114, logged: 0.015, bases_per_key: 0.0 };

/// The size and activity of a cluster.
#[derive(Clone, Copy, Serialize)]
pub struct Cluster {
    pub nodes: u64,
    pub pods: u64,
    /// The pods that are replaced per second.
    pub pod_churn: f64,
    pub apiservers: u64,
    pub compaction_interval_s: f64,
    /// Whether no value is stored or logged as a patch.
    pub whole_values: bool,
}

/// How well the values of a resource shrink when stored as differences (patches). The sizes are
/// fractions of a whole value.
#[derive(Clone, Copy)]
pub struct Patches {
    /// Against a base, in memory and in checkpoints.
    pub stored: f64,
    /// Against the previous version, in the WAL.
    pub logged: f64,
    /// 0 if all keys share a few bases.
    pub bases_per_key: f64,
}

/// One kind of object in the steady state, in which every put displaces one version.
pub struct Resource {
    pub name: &'static str,
    pub value_bytes: RangeInclusive<usize>,
    /// `None` if the values are whole.
    pub patches: Option<Patches>,
    pub stored: f64,
    pub puts_per_s: f64,
    /// Keys that go per second, by a delete or with their lease.
    pub deletes_per_s: f64,
    /// Whether keys have an etcd lease. They then expire without a request, and are not watched.
    pub has_ttl: bool,
}

impl Cluster {
    /// A cluster whose churn, unless given, follows from its nodes.
    pub fn new(nodes: u64, pods: u64, churn: Option<f64>, interval: Duration) -> Cluster {
        let pod_churn = churn.unwrap_or(nodes as f64 / NODES_PER_POD_CHURN);
        let compaction_interval_s = interval.as_secs_f64();
        Cluster {
            nodes,
            pods,
            pod_churn,
            apiservers: 1,
            compaction_interval_s,
            whole_values: false,
        }
    }

    /// The pods that all apiservers list per second. Each lists a namespace, and more rarely all
    /// pods.
    pub fn listed_pods_per_s(&self) -> f64 {
        let namespace = self.pods.min(PODS_PER_NAMESPACE) as f64 / LIST_INTERVAL.as_secs_f64();
        (namespace + self.pods as f64 / FULL_LIST_INTERVAL.as_secs_f64()) * self.apiservers as f64
    }

    /// The periodic small reads per second of all apiservers: revision queries and health checks.
    pub fn small_gets_per_s(&self) -> f64 {
        let revisions = WATCHES_PER_APISERVER as f64 / COUNT_INTERVAL.as_secs_f64();
        (revisions + 1.0 / HEALTH_INTERVAL.as_secs_f64()) * self.apiservers as f64
    }

    /// Pods, nodes, node leases and events, in that order.
    pub fn resources(&self) -> [Resource; 4] {
        let (nodes, events_per_s) = (self.nodes as f64, self.pod_churn * EVENTS_PER_POD);
        let shared = |patches| (!self.whole_values).then_some(patches);
        let per_node = |name, bytes, interval_s: f64, patches| Resource {
            name,
            value_bytes: bytes..=bytes,
            patches: shared(patches),
            stored: nodes,
            puts_per_s: nodes / interval_s,
            deletes_per_s: 0.0,
            has_ttl: false,
        };
        [
            Resource {
                name: "pods",
                value_bytes: POD_BYTES,
                patches: shared(POD_PATCHES),
                stored: self.pods as f64,
                puts_per_s: self.pod_churn * (1 + UPDATES_PER_POD) as f64,
                deletes_per_s: self.pod_churn,
                has_ttl: false,
            },
            per_node("nodes", NODE_BYTES, NODE_INTERVAL_S, NODE_PATCHES),
            per_node("leases", NODE_LEASE_BYTES, NODE_LEASE_INTERVAL_S, NODE_LEASE_PATCHES),
            Resource {
                name: "events",
                value_bytes: EVENT_BYTES..=EVENT_BYTES,
                // A put stores an event whole. The background pass that turns it into a patch
                // halves it, but only after the peak.
                patches: None,
                stored: events_per_s * EVENT_TTL.as_secs_f64(),
                puts_per_s: events_per_s,
                deletes_per_s: events_per_s,
                has_ttl: true,
            },
        ]
    }
}

impl Resource {
    /// The mean of `cost` over the sizes of the values.
    pub fn mean(&self, cost: impl Fn(u64) -> u64) -> f64 {
        let sizes = self.value_bytes.clone();
        sizes.clone().map(|bytes| cost(bytes as u64)).sum::<u64>() as f64 / sizes.count() as f64
    }

    /// The puts per second that the WAL has as patches. Each deleted key was created whole.
    pub fn patched_per_s(&self) -> f64 {
        if self.patches.is_some() { self.puts_per_s - self.deletes_per_s } else { 0.0 }
    }

    /// The write requests per second.
    pub fn writes_per_s(&self) -> f64 {
        self.puts_per_s + if self.has_ttl { 0.0 } else { self.deletes_per_s }
    }
}
