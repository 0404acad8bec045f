//! What is asked for.

use bytes::Bytes;
use clap::ValueEnum;
use prost::Message;
use ringbolt_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, compare, request_op,
    response_op,
};

use crate::client::header_block;

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Puts on a fixed set of keys.
    Put,
    /// Linearizable gets of single keys.
    Get,
    /// Creates as Kubernetes does: compare the mod revision with 0, put, else get.
    Create,
    /// Updates as Kubernetes does: compare the mod revision with the one known, put, else get.
    Update,
    /// Lists of all keys that puts go round in.
    List,
}

/// What a caller of updates holds: a key of its own, and its mod revision as far as it is known.
#[derive(Clone, Copy, Debug)]
pub struct OwnedKey {
    /// Number of the key.
    pub slot: u64,
    /// Its mod revision; 0 when it was never seen.
    pub revision: i64,
}

impl OwnedKey {
    /// Learns from the answer to an update; false when another revision was there.
    pub fn update_from(&mut self, response: &[u8]) -> bool {
        let Ok(response) = TxnResponse::decode(response) else { return false };
        if response.succeeded {
            self.revision = response.header.map_or(0, |header| header.revision);
            return true;
        }
        let first = response.responses.into_iter().next().and_then(|one| one.response);
        if let Some(response_op::Response::ResponseRange(range)) = first {
            self.revision = range.kvs.first().map_or(0, |kv| kv.mod_revision);
        }
        false
    }
}

/// Keys that puts and gets go round in.
pub const KEYS: u64 = 10_000;
/// Keys of one list.
pub const LIST_KEYS: i64 = 10_000;

/// The 48-byte key of a number: as long as that of a node's lease in Kubernetes, and none of its
/// keys.
pub fn key(number: u64) -> String {
    format!("/ringbolt-bench/kube-node-leases/node-{number:010}")
}

impl Workload {
    /// The method's path as a header block.
    pub fn header_block(self) -> Vec<u8> {
        header_block(match self {
            Workload::Put => "/etcdserverpb.KV/Put",
            Workload::Get | Workload::List => "/etcdserverpb.KV/Range",
            Workload::Create | Workload::Update => "/etcdserverpb.KV/Txn",
        })
    }

    /// The request with this number, encoded. An update is of `held`'s key.
    pub fn request(self, number: u64, owned: OwnedKey, value: &Bytes) -> Vec<u8> {
        match self {
            Workload::Put => put(key(number % KEYS), value).encode_to_vec(),
            Workload::Get => {
                let key = Bytes::from(key(number % KEYS));
                RangeRequest { key, ..RangeRequest::default() }.encode_to_vec()
            }
            Workload::List => {
                let (key, range_end) = (Bytes::from(key(0)), Bytes::from(key(KEYS)));
                RangeRequest { key, range_end, ..RangeRequest::default() }.encode_to_vec()
            }
            Workload::Create => {
                compare_and_put(format!("/ringbolt-bench/create/{number}"), 0, value)
                    .encode_to_vec()
            }
            Workload::Update => {
                compare_and_put(key(owned.slot), owned.revision, value).encode_to_vec()
            }
        }
    }
}

/// A put.
pub fn put(key: String, value: &Bytes) -> PutRequest {
    PutRequest { key: Bytes::from(key), value: value.clone(), ..PutRequest::default() }
}

/// Puts when the key's mod revision is still the one that is known, gets otherwise.
pub fn compare_and_put(key: String, revision: i64, value: &Bytes) -> TxnRequest {
    let compare = Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: Bytes::from(key.clone()),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let range = RangeRequest { key: Bytes::from(key.clone()), ..RangeRequest::default() };
    let op = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest {
        compare: vec![compare],
        success: op(request_op::Request::RequestPut(put(key, value))),
        failure: op(request_op::Request::RequestRange(range)),
    }
}
