//! The keys that the jobs work on.

use std::io;

use prost::Message;
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    RequestOp, TxnRequest, request_op::Request,
};

use super::bulk;
use crate::client::{Target, method};
use crate::driver::messages::put;
use crate::driver::{float, guard, whole};
use crate::kube::replica_set;
use crate::limits::{BULK_KEYS_PER_TXN, TAIL_FILL_CLIENTS, TAIL_FILL_PASSES_MAX};
use crate::values::{self, Kind};

const POD_BYTES: f64 = 10_000.0;
const SMALL_BYTES: usize = 400;
/// Longer than any run.
const LEASE_TTL_S: i64 = 24 * 3600;

/// A range of numbered keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// The large values.
    Pods,
    /// Small values that share one lease.
    Leased,
    /// Small values without a lease.
    Plain,
}

/// The keys of one run, and the member that the jobs call.
pub struct Store {
    /// The first endpoint.
    pub target: Target,
    /// Ends with a slash.
    pub prefix: String,
    /// What the values have in common.
    pub values: Kind,
    scale: f64,
    lease: i64,
}

impl Store {
    /// Returns a store that is not filled yet.
    pub fn new(target: &Target, prefix: &str, scale: f64, values: Kind) -> Store {
        let mut target = target.only(target.endpoint(0));
        // Only the quiet client's windows are observed, and not the fill or the jobs.
        target.observer = None;
        Store { target, prefix: prefix.to_owned(), values, scale, lease: 0 }
    }

    /// Writes all keys.
    pub fn fill(&mut self) -> io::Result<()> {
        let grant = LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        self.lease = self.call::<LeaseGrantResponse>(method::LEASE_GRANT, &grant)?.id;
        [Group::Pods, Group::Leased, Group::Plain].iter().try_for_each(|it| self.fill_group(*it))
    }

    /// Returns the number of keys of a group.
    pub fn count(&self, group: Group) -> u64 {
        whole(self.scale * if group == Group::Plain { 300_000.0 } else { 150_000.0 })
    }

    /// Scales `count` down if the scale is below 1, but never up. It is for work that does not grow
    /// with the store.
    pub fn at_most(&self, count: u64) -> u64 {
        whole(float(count) * self.scale).clamp(1, count)
    }

    /// Returns a lower bound of the size of this many pods. Similar ones vary a little.
    pub fn pods_bytes_min(&self, count: u64) -> u64 {
        count * self.pod_bytes() as u64 / 100 * 99
    }

    /// Returns a key. The keys of a group are in the order of their numbers.
    pub fn key(&self, group: Group, number: u64) -> String {
        format!("{}{group:?}/{number:010}", self.prefix)
    }

    /// Returns the put of a key's next version.
    pub fn put(&self, group: Group, number: u64) -> PutRequest {
        let (likeness, family, size) = match group {
            Group::Pods => (values::POD, replica_set(number), self.pod_bytes()),
            Group::Leased | Group::Plain => (values::EVENT, 0, SMALL_BYTES),
        };
        let value = match self.values {
            Kind::Random => values::random(size),
            Kind::Similar => likeness.value(family, number, size),
        };
        let lease = if group == Group::Leased { self.lease } else { 0 };
        PutRequest { lease, ..put(self.key(group, number), &value) }
    }

    /// Revokes the lease of [`Group::Leased`].
    pub fn revoke(&self) -> io::Result<LeaseRevokeResponse> {
        self.call(method::LEASE_REVOKE, &LeaseRevokeRequest { id: self.lease })
    }

    /// Makes one call on a connection of its own.
    pub fn call<R: Message + Default>(&self, path: &str, request: &impl Message) -> io::Result<R> {
        self.target.connect(0)?.request(path, request)
    }

    fn pod_bytes(&self) -> usize {
        usize::try_from(whole(POD_BYTES / self.scale.max(1.0))).expect("at most 10 KB")
    }

    /// Repeats the transactions that fail: with a short election timeout, the fill itself can cost
    /// a leader its term.
    fn fill_group(&self, group: Group) -> io::Result<()> {
        let count = self.count(group);
        guard::reserve_removal(self.key(group, 0).as_bytes(), count.cast_signed());
        let mut firsts: Vec<u64> = (0..count).step_by(BULK_KEYS_PER_TXN).collect();
        let mut outcome = bulk::Outcome::default();
        for _ in 0..TAIL_FILL_PASSES_MAX {
            let first = |txn: u64| firsts[usize::try_from(txn).expect("an index")];
            let txn = |txn: u64| {
                let numbers = (first(txn)..count).take(BULK_KEYS_PER_TXN);
                let puts = numbers.map(|number| Request::RequestPut(self.put(group, number)));
                let success = puts.map(|put| RequestOp { request: Some(put) }).collect();
                TxnRequest { success, ..TxnRequest::default() }
            };
            let total = firsts.len() as u64;
            outcome = bulk::send(&self.target, method::TXN, TAIL_FILL_CLIENTS, total, txn)?;
            firsts = outcome.failed.iter().map(|(txn, _)| first(*txn)).collect();
            if firsts.is_empty() {
                break;
            }
        }
        outcome.check(0)
    }
}
