//! The request types of a load.

use std::collections::VecDeque;

use bytes::Bytes;
use clap::ValueEnum;
use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, TxnResponse, response_op};

use crate::client::method;
use crate::driver::guard;
use crate::driver::messages::{PREFIX, compare_and_put, put};

/// The type of request that a load sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Puts that cycle through 10 000 keys.
    Put,
    /// Linearizable gets of single keys.
    Get,
    /// Kubernetes-style creates: put if the mod revision is 0, else get.
    Create,
    /// Kubernetes-style updates: put if the mod revision is unchanged, else get.
    Update,
    /// Range requests for all keys of the put workload.
    List,
}

/// The key that one stream of updates writes exclusively.
#[derive(Clone, Copy, Debug)]
pub struct OwnedKey {
    /// The key's number.
    pub slot: u64,
    /// The key's last known mod revision, or 0 if it is unknown.
    pub revision: i64,
}

impl OwnedKey {
    /// Returns the first `count` keys, with unknown revisions.
    pub fn first(count: u64) -> VecDeque<OwnedKey> {
        (0..count).map(|slot| OwnedKey { slot, revision: 0 }).collect()
    }

    /// Takes the key's revision from an update's response. Returns false if the compare failed.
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

/// Number of keys that puts and gets cycle through.
pub const KEYS: u64 = 10_000;

/// Returns a 48-byte key. It is as long as a Kubernetes node lease key but cannot collide with one.
pub fn key(number: u64) -> String {
    format!("{PREFIX}kube-node-leases/node-{number:010}")
}

impl Workload {
    /// Returns true if each successful call makes one revision.
    pub fn is_write(self) -> bool {
        !matches!(self, Workload::Get | Workload::List)
    }

    /// Appends the request with this sequence number to `message`, and returns its method. An
    /// update writes the key `owned`, and `value` makes the value for a key.
    pub fn encode(
        self,
        number: u64,
        owned: OwnedKey,
        value: impl Fn(&str) -> Bytes,
        message: &mut Vec<u8>,
    ) -> &'static str {
        let txn = |key: String, revision| {
            let value = value(&key);
            compare_and_put(key, revision, &value)
        };
        match self {
            Workload::Put => {
                let key = key(number % KEYS);
                guard::reserve_removal(key.as_bytes(), i64::from(number < KEYS));
                let value = value(&key);
                put(key, &value).encode_raw(message);
            }
            Workload::Get => {
                let key = Bytes::from(key(number % KEYS));
                RangeRequest { key, ..RangeRequest::default() }.encode_raw(message);
            }
            Workload::List => {
                let (key, range_end) = (Bytes::from(key(0)), Bytes::from(key(KEYS)));
                RangeRequest { key, range_end, ..RangeRequest::default() }.encode_raw(message);
            }
            Workload::Create => {
                let key = format!("{PREFIX}create/{number}");
                guard::reserve_removal(key.as_bytes(), 1);
                txn(key, 0).encode_raw(message);
            }
            Workload::Update => txn(key(owned.slot), owned.revision).encode_raw(message),
        }
        match self {
            Workload::Put => method::PUT,
            Workload::Get | Workload::List => method::RANGE,
            Workload::Create | Workload::Update => method::TXN,
        }
    }
}
