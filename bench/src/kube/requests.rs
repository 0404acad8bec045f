//! The keys and the requests of kube-apiserver. Source: `k8s.io/apiserver/pkg/storage/etcd3`.

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, TxnResponse, WatchCreateRequest,
    request_op, response_op,
};

use super::apiservers::EVENTS;
use super::model::{
    EVENT_BYTES, FULL_LIST_PAGE_KEYS, LIST_PAGE_KEYS, NODE_BYTES, NODE_LEASE_BYTES, POD_BYTES,
    PODS_PER_NAMESPACE, Release, replica_set,
};
use super::objects::{Object, Outcome, Resource, Verb};
use crate::driver::messages::compare_and_put;
use crate::values::{self, Kind};

/// An odd factor that gives consecutive ids distinct names in no order.
const SCRAMBLE: u64 = 0x9e37_79b9_7f4a_7c15;

/// The keys and values below one prefix, which takes the place of `/registry/`.
#[derive(Clone)]
pub struct Registry {
    /// The key prefix that takes the place of `/registry/`. It ends with a slash.
    pub prefix: String,
    /// True if the objects are those of a recording, which may have any watched resource.
    pub is_recorded: bool,
    /// Decides the form of the requests.
    pub release: Release,
    namespaces: u64,
    values: Kind,
}

impl Registry {
    /// Returns the registry below `prefix`, which ends with a slash.
    pub fn new(prefix: &str, namespaces: u64, values: Kind) -> Registry {
        let release = Release::V1_37;
        Registry { prefix: prefix.to_owned(), is_recorded: false, release, namespaces, values }
    }

    /// Returns the registry of a recording with this many pods.
    pub fn recorded(prefix: &str, pods: u32) -> Registry {
        let namespaces = u64::from(pods).div_ceil(PODS_PER_NAMESPACE).max(1);
        Registry { is_recorded: true, ..Registry::new(prefix, namespaces, Kind::Similar) }
    }

    /// Returns a key of the resource on the connection with this index. Keys sort by their `rank`.
    pub fn recorded_key(&self, index: usize, rank: u32) -> String {
        let directory = match index {
            EVENTS => directory(Resource::Event).to_owned(),
            _ if index == Resource::Pod as usize => {
                self.namespace(u64::from(rank) / PODS_PER_NAMESPACE)
            }
            _ => watched_directory(index),
        };
        format!("{}{directory}/{rank:08x}", self.prefix)
    }

    /// Returns the key of an object. The pods of a ReplicaSet are adjacent.
    pub fn key(&self, Object { resource, id }: Object) -> Bytes {
        let (prefix, directory) = (&self.prefix, directory(resource));
        let name = id.wrapping_mul(SCRAMBLE);
        Bytes::from(match resource {
            Resource::Lease => format!("{prefix}{directory}/kube-node-lease/node-{name:016x}"),
            Resource::Node => format!("{prefix}{directory}/node-{name:016x}"),
            Resource::Pod => {
                let set = replica_set(id);
                let namespace = set / 2 % self.namespaces;
                let (set, name) = (set.wrapping_mul(SCRAMBLE) % (1 << 40), name % (1 << 20));
                format!("{prefix}{directory}/namespace-{namespace}/pod-{set:010x}-{name:05x}")
            }
            Resource::Event => {
                format!("{prefix}{directory}/namespace-{}/pod-{name:016x}", id % self.namespaces)
            }
        })
    }

    /// Returns the prefix of all keys of a resource.
    pub fn prefix_of(&self, resource: Resource) -> String {
        format!("{}{}/", self.prefix, directory(resource))
    }

    /// Returns the next version of an object.
    pub fn value(&self, Object { resource, id }: Object) -> Bytes {
        let (likeness, family, size) = match resource {
            Resource::Lease => (values::NODE_LEASE, 0, NODE_LEASE_BYTES),
            Resource::Node => (values::NODE, 0, NODE_BYTES),
            Resource::Pod => {
                let set = replica_set(id);
                (values::POD, set, fastrand::Rng::with_seed(values::mix(set)).usize(POD_BYTES))
            }
            Resource::Event => (values::EVENT, 0, EVENT_BYTES),
        };
        match self.values {
            Kind::Random => values::random(size),
            Kind::Similar => likeness.value(family, id, size),
        }
    }

    /// Returns the watch of the resource with this index. Those after [`Resource::WATCHED`] have
    /// objects only in a recording.
    pub fn watch(&self, index: usize, start_revision: i64) -> WatchCreateRequest {
        let (key, range_end) = self.range(&watched_directory(index));
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv: self.release == Release::V1_37,
            progress_notify: true,
            ..WatchCreateRequest::default()
        }
    }

    /// Returns the request for the first page of the `number`th list of pods.
    pub fn first_page(&self, number: u64) -> RangeRequest {
        let directory = self.namespace(number % self.namespaces);
        RangeRequest { limit: LIST_PAGE_KEYS, ..self.list(&directory) }
    }

    /// Returns the request for the first page of all that [`Registry::watch`] covers.
    pub fn full_list(&self, index: usize) -> RangeRequest {
        RangeRequest { limit: FULL_LIST_PAGE_KEYS, ..self.list(&watched_directory(index)) }
    }

    /// Returns the request for the number of a resource's objects.
    pub fn count(&self, resource: Resource) -> RangeRequest {
        RangeRequest { count_only: true, ..self.list(directory(resource)) }
    }

    /// Returns the read with which the apiserver learns the store's revision.
    pub fn current_revision(&self) -> RangeRequest {
        self.get("pods")
    }

    /// Returns the same read, as the watch cache of the resource with this index sends it.
    pub fn cache_revision(&self, index: usize) -> RangeRequest {
        match self.release {
            Release::V1_37 => self.current_revision(),
            Release::V1_38 => self.get(&watched_directory(index)),
        }
    }

    /// Returns the read of one key.
    pub fn get(&self, name: &str) -> RangeRequest {
        let key = format!("{}{name}", self.prefix).into();
        RangeRequest { key, limit: 1, ..RangeRequest::default() }
    }

    /// Returns the read of a whole directory.
    pub fn list(&self, directory: &str) -> RangeRequest {
        let (key, range_end) = self.range(directory);
        RangeRequest { key, range_end, ..RangeRequest::default() }
    }

    fn namespace(&self, number: u64) -> String {
        if self.is_recorded {
            format!("pods/{number:06x}")
        } else {
            format!("pods/namespace-{number}")
        }
    }

    fn range(&self, directory: &str) -> (Bytes, Bytes) {
        let prefix = &self.prefix;
        (format!("{prefix}{directory}/").into(), format!("{prefix}{directory}0").into())
    }
}

fn watched_directory(index: usize) -> String {
    match Resource::WATCHED.get(index) {
        Some(resource) => directory(*resource).to_owned(),
        None => format!("resource-{index}"),
    }
}

/// Returns the name that a resource has in its keys.
pub fn directory(resource: Resource) -> &'static str {
    match resource {
        Resource::Lease => "leases",
        Resource::Node => "minions",
        Resource::Pod => "pods",
        Resource::Event => "events",
    }
}

/// Builds a write that compares the key's mod revision with `revision`. A delete uses only the key
/// of `put`.
pub fn transaction(verb: Verb, put: PutRequest, revision: i64) -> TxnRequest {
    let mut txn = compare_and_put(put.key.clone(), revision, &put.value);
    txn.success[0].request = Some(match verb {
        Verb::Create | Verb::Update => request_op::Request::RequestPut(put),
        Verb::Delete => request_op::Request::RequestDeleteRange(DeleteRangeRequest {
            key: put.key,
            ..DeleteRangeRequest::default()
        }),
    });
    if verb == Verb::Create {
        txn.failure.clear();
    }
    txn
}

/// Reads the response to a [`transaction`].
pub fn outcome(response: &TxnResponse) -> Outcome {
    if response.succeeded {
        return Outcome::Written(response.header.as_ref().map_or(0, |header| header.revision));
    }
    Outcome::Conflict(match response.responses.first().and_then(|one| one.response.as_ref()) {
        Some(response_op::Response::ResponseRange(range)) => {
            range.kvs.first().map_or(0, |kv| kv.mod_revision)
        }
        _ => 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pods_of_a_replica_set_are_adjacent() {
        let registry = Registry::new("/p/", 7, Kind::Similar);
        let pod = |id| (registry.key(Object { resource: Resource::Pod, id }), replica_set(id));
        let mut pods: Vec<_> = (0..81 * 300).map(pod).collect();
        pods.sort();
        assert!(pods.windows(2).all(|pair| pair[0].0 != pair[1].0));
        let sets: Vec<usize> = pods.chunk_by(|one, next| one.1 == next.1).map(<[_]>::len).collect();
        assert_eq!((sets.len(), sets.iter().min(), sets.iter().max()), (600, Some(&1), Some(&80)));
    }
}
