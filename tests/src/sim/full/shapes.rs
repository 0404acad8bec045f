//! The *shapes* of the data that fills a store: patterns of writes, such as tiny keys or many
//! leases. A *family* is a series of values that are variants of one original.

use bytes::Bytes;
use ringbolt_engine::state::Command;
use ringbolt_io::sim::Rng;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
};

/// The kinds of shapes, by their names in the coverage report.
pub(super) const KINDS: [&str; 7] =
    ["tiny-keys", "long-keys", "large-values", "families", "versions", "leases", "leased-keys"];
/// The similar values of a family differ in whole fields of this size.
const FIELD_BYTES: usize = 40;
/// The TTL of the leases that fill the store. It is long enough that none expires during a run.
const LEASE_TTL_S: i64 = 86_400;
/// A transaction stays below this size.
const TXN_BYTES_MAX: usize = 32 * 1024;

/// A sequence of writes below one prefix.
#[derive(Debug)]
pub(super) struct Shape {
    pub(super) kind: &'static str,
    prefix: String,
    /// The length to which a key is padded, after its prefix and its number.
    key_bytes: usize,
    value_bytes: usize,
    /// The writes cycle through this many keys. With 0, the shape has only leases.
    keys: usize,
    /// The number of similar values in a family. The first is random, and the others are variants
    /// of it.
    family_size: usize,
    /// The percentage of fields in which a variant differs.
    changed_percent: u64,
    /// A new lease is granted after this many writes, and gets the keys that follow.
    writes_per_lease: Option<usize>,
    puts_per_txn: usize,
    first_lease: i64,
    written: usize,
}

impl Shape {
    /// Draws a shape. Its keys begin with `parent`, and `number` is unique in the run.
    pub(super) fn draw(rng: &mut Rng, parent: &str, number: i64) -> Shape {
        // Families of similar values are drawn most often, because only their stored size can
        // change without a write, when the store changes how they share bytes.
        let kind = KINDS.get(rng.index(KINDS.len() + 2)).copied().unwrap_or("families");
        let mut shape = Shape {
            kind,
            prefix: format!("{parent}{number}/"),
            key_bytes: scaled(rng, 8, 64),
            value_bytes: scaled(rng, 1, 2_000),
            keys: usize::MAX,
            family_size: 1,
            changed_percent: rng.between((5, 22)),
            writes_per_lease: None,
            puts_per_txn: scaled(rng, 1, 128),
            first_lease: number << 32,
            written: 0,
        };
        match kind {
            "tiny-keys" => shape.value_bytes = [0, 0, 8][rng.index(3)],
            "long-keys" => {
                shape.key_bytes = scaled(rng, 200, 4_000);
                shape.value_bytes = [0, 100][rng.index(2)];
            }
            "large-values" => shape.value_bytes = scaled(rng, 4_000, 50_000),
            "families" => {
                shape.value_bytes = scaled(rng, 1_000, 12_000);
                shape.family_size = scaled(rng, 16, 4_000);
            }
            "versions" => {
                shape.keys = scaled(rng, 2, 50);
                shape.family_size = [1, 100][rng.index(2)];
            }
            "leases" => (shape.keys, shape.writes_per_lease) = (0, Some(1)),
            _ => shape.writes_per_lease = Some(scaled(rng, 1, 4_000)),
        }
        shape.puts_per_txn = shape.puts_per_txn.min(TXN_BYTES_MAX / shape.write_bytes()).max(1);
        shape
    }

    /// The next commands, which are about `bytes` large. No key occurs in them twice.
    pub(super) fn next(&mut self, rng: &mut Rng, bytes: usize) -> Vec<Command> {
        let count = (bytes / self.write_bytes()).max(1);
        let count = if self.keys == 0 { count } else { count.min(self.keys) };
        let writes = self.written..self.written + count;
        self.written = writes.end;
        let grants = writes.clone().filter(|at| self.writes_per_lease.is_some_and(|n| at % n == 0));
        let mut commands: Vec<_> = grants.map(|at| grant(self.lease(at), LEASE_TTL_S)).collect();
        if self.keys > 0 {
            let puts: Vec<_> = writes.map(|at| self.put(at, self.value(rng, at))).collect();
            commands.extend(puts.chunks(self.puts_per_txn).map(command_of));
        }
        commands
    }

    /// Skips ahead so that the next write begins with a new lease grant, because the last grant may
    /// have been refused.
    pub(super) fn change_lease(&mut self) {
        self.written = self.written.next_multiple_of(self.writes_per_lease.unwrap_or(1));
    }

    /// Overwrites the original (the first value) of some families with a variant, so that a
    /// compaction removes the value that the others resemble. Without families, every value is an
    /// original.
    pub(super) fn overwrite_originals(&self, rng: &mut Rng) -> Vec<Command> {
        let originals = (0..self.written.min(self.keys)).step_by(self.family_size);
        let count = 4 * TXN_BYTES_MAX / self.write_bytes();
        let overwrite = |at| Command::Put(self.put(at, self.variant(rng, at)));
        originals.take(count.min(200)).map(overwrite).collect()
    }

    /// Deletes the key of write number `at`, which may never have been written.
    pub(super) fn delete_one(&self, at: usize) -> Command {
        Command::DeleteRange(DeleteRangeRequest { key: self.key(at), ..Default::default() })
    }

    /// Deletes all keys of the shape.
    pub(super) fn delete_all(&self) -> Command {
        delete_below(&self.prefix)
    }

    /// The approximate size of one write in a request.
    fn write_bytes(&self) -> usize {
        32 + if self.keys == 0 { 0 } else { self.key_bytes + self.value_bytes }
    }

    fn key(&self, at: usize) -> Bytes {
        let key = format!("{}{:06}", self.prefix, at % self.keys.max(1));
        format!("{key:x<0$}", self.key_bytes).into()
    }

    fn lease(&self, at: usize) -> i64 {
        let number = |count| i64::try_from(at / count).expect("a run is short");
        self.writes_per_lease.map_or(0, |count| self.first_lease + number(count))
    }

    fn put(&self, at: usize, value: Vec<u8>) -> PutRequest {
        let (key, lease) = (self.key(at), self.lease(at));
        PutRequest { key, value: value.into(), lease, ..PutRequest::default() }
    }

    fn value(&self, rng: &mut Rng, at: usize) -> Vec<u8> {
        if at.is_multiple_of(self.family_size) { self.original(at) } else { self.variant(rng, at) }
    }

    fn original(&self, at: usize) -> Vec<u8> {
        let seed = self.first_lease.unsigned_abs() + (at / self.family_size) as u64;
        random_bytes(&mut Rng::new(seed), self.value_bytes)
    }

    fn variant(&self, rng: &mut Rng, at: usize) -> Vec<u8> {
        let mut value = self.original(at);
        for field in value.chunks_mut(FIELD_BYTES) {
            if rng.below(100) < self.changed_percent {
                field.copy_from_slice(&random_bytes(rng, field.len()));
            }
        }
        value
    }
}

/// A number from `low` to `high`. Each power of two is about as likely as any other.
pub(super) fn scaled(rng: &mut Rng, low: usize, high: usize) -> usize {
    let from = low << rng.below(u64::from((high / low).ilog2()) + 1);
    (from + rng.index(from)).min(high)
}

pub(super) fn random_bytes(rng: &mut Rng, count: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(count + 8);
    while bytes.len() < count {
        bytes.extend_from_slice(&rng.next_u64().to_le_bytes());
    }
    bytes.truncate(count);
    bytes
}

pub(super) fn put(key: String, value: Vec<u8>) -> Command {
    Command::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
}

pub(super) fn grant(id: i64, ttl: i64) -> Command {
    Command::LeaseGrant(LeaseGrantRequest { id, ttl })
}

/// The transaction of Kubernetes' compactor, which is the only put that is accepted while the disk
/// is full.
pub(super) fn compactor_txn() -> Command {
    txn(&[PutRequest { key: "compact_rev_key".into(), value: "1".into(), ..Default::default() }])
}

/// Deletes the keys that begin with `prefix`, which ends with a slash.
pub(super) fn delete_below(prefix: &str) -> Command {
    let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
    let key = prefix.to_owned().into();
    Command::DeleteRange(DeleteRangeRequest { key, range_end, ..Default::default() })
}

fn command_of(puts: &[PutRequest]) -> Command {
    if let [put] = puts { Command::Put(put.clone()) } else { txn(puts) }
}

fn txn(puts: &[PutRequest]) -> Command {
    let op = |put: &PutRequest| RequestOp { request: Some(Request::RequestPut(put.clone())) };
    Command::Txn(TxnRequest { success: puts.iter().map(op).collect(), ..Default::default() })
}
