//! The writes that clients saw acknowledged, and the checks of a member's state against them and
//! against the size that etcd would need.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;
use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::{KeyRange, Kind, Values};
use ringbolt_engine::replica::Replica;
use ringbolt_engine::state::{Command, State};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use ringbolt_proto::mvccpb::KeyValue;

use super::cluster::PROBE_PREFIX;
use crate::sim::oracle::Verdict;
use crate::sim::replica::keys;

/// The file of an empty etcd: five pages.
const BBOLT_EMPTY_BYTES: usize = 5 * 4096;
/// The header of each element of a leaf page.
const BBOLT_ELEMENT_BYTES: usize = 16;
/// In etcd's file, the key of a version is its revision, which takes this many bytes. A tombstone's
/// key has one byte more.
const REVISION_KEY_BYTES: usize = 17;
const LEASE_KEY_BYTES: usize = 8;

/// The keys and leases that the acknowledged commands have left.
#[derive(Default)]
pub(super) struct Ledger {
    keys: BTreeMap<Bytes, (Bytes, i64)>,
    /// For each key, the puts whose outcome is unknown, since the last acknowledged one.
    doubtful: BTreeMap<Bytes, Vec<(Bytes, i64)>>,
    /// Each lease, with the keys that were put with it.
    leases: BTreeMap<i64, Vec<Bytes>>,
}

impl Ledger {
    pub(super) fn acknowledge(&mut self, command: &Command) {
        match command {
            Command::DeleteRange(delete) if delete.range_end.is_empty() => self.remove(&delete.key),
            Command::DeleteRange(delete) => {
                let range = delete.key.clone()..delete.range_end.clone();
                self.keys.retain(|key, _| !range.contains(key));
                self.doubtful.retain(|key, _| !range.contains(key));
            }
            Command::LeaseGrant(grant) => drop(self.leases.entry(grant.id).or_default()),
            // A key never changes its lease, so all keys that were ever put with this lease are
            // deleted.
            Command::LeaseRevoke(revoke) => {
                self.leases.remove(&revoke.id).iter().flatten().for_each(|key| self.remove(key));
            }
            _ => {}
        }
        for put in puts(command) {
            self.doubtful.remove(&put.key);
            self.keys.insert(put.key.clone(), (put.value.clone(), put.lease));
            if put.lease != 0 {
                self.leases.entry(put.lease).or_default().push(put.key.clone());
            }
        }
    }

    /// Notes a command that adds data, and that may or may not take effect.
    pub(super) fn doubt(&mut self, command: &Command) {
        for put in puts(command) {
            self.doubtful.entry(put.key.clone()).or_default().push((put.value.clone(), put.lease));
        }
    }

    fn remove(&mut self, key: &Bytes) {
        self.keys.remove(key);
        self.doubtful.remove(key);
    }

    /// Compares the keys and leases of a member that has caught up with the ledger. Returns the
    /// number compared.
    pub(super) fn check(&self, replica: &Replica) -> Result<usize, String> {
        let found = keys(&replica.state()).into_iter().map(|kv| (kv.key, (kv.value, kv.lease)));
        let found: BTreeMap<_, _> = found.collect();
        let is_right = |key: &Bytes| {
            let is_doubtful = |it| self.doubtful.get(key).is_some_and(|all| all.contains(it));
            found.get(key) == self.keys.get(key)
                || found.get(key).is_some_and(is_doubtful)
                || key.starts_with(PROBE_PREFIX.as_bytes())
        };
        if let Some(key) = self.keys.keys().chain(found.keys()).find(|key| !is_right(key)) {
            let (is_found, is_expected) = (found.contains_key(key), self.keys.contains_key(key));
            return Err(format!("loss: {key:?} differs; found {is_found}, expected {is_expected}"));
        }
        let listed: BTreeSet<_> = replica.lease_list().map(|id| id.0).collect();
        match self.leases.keys().find(|id| !listed.contains(id)) {
            Some(id) => Err(format!("loss: lease {id:x} is not listed")),
            None => Ok(self.keys.len() + self.leases.len()),
        }
    }
}

fn puts(command: &Command) -> Vec<&PutRequest> {
    match command {
        Command::Put(put) => vec![put],
        Command::Txn(txn) => (txn.success.iter())
            .filter_map(|op| match &op.request {
                Some(Request::RequestPut(put)) => Some(put),
                _ => None,
            })
            .collect(),
        _ => Vec::new(),
    }
}

/// Checks that our quota counts no more bytes than etcd would need for the same data, so that
/// whatever fits etcd's quota fits ours. Compacted history must have been removed.
pub(super) fn check_size(replica: &Replica) -> Verdict {
    let reported = replica.status().db_size_bytes;
    let counted = replica.state().quota_usage().map_or(0, |(bytes, _)| bytes);
    let least = etcd_bytes_min(&replica.state()) as u64;
    if counted.max(reported) > least {
        return Err(format!(
            "size: the quota counts {counted} bytes and dbSize is {reported}, but etcd may need \
             only {least}"
        ));
    }
    Ok(())
}

/// The size of etcd's file with the same versions and leases, if all its pages were full.
fn etcd_bytes_min(state: &State) -> usize {
    let version = |kv: &KeyValue| BBOLT_ELEMENT_BYTES + REVISION_KEY_BYTES + kv.encoded_len();
    let compacted = state.mvcc.compacted().max(Revision(1));
    let older = state.mvcc.range(&KeyRange::everything(), compacted, 0, Values::Full);
    let older = older.iter().filter(|kv| kv.mod_revision < compacted.0).map(version);
    let newer = state.mvcc.events(compacted).map(|event| match event.kind {
        Kind::Put => version(&event.kv()),
        Kind::Delete => 1 + version(&KeyValue { key: event.key.clone(), ..KeyValue::default() }),
    });
    // etcd's record of a lease has the same two fields as this request.
    let leases = state.leases.iter().map(|(id, lease)| {
        let record = LeaseGrantRequest { id: id.0, ttl: lease.ttl_s() };
        BBOLT_ELEMENT_BYTES + LEASE_KEY_BYTES + record.encoded_len()
    });
    BBOLT_EMPTY_BYTES + older.chain(newer).chain(leases).sum::<usize>()
}
