//! The workload: a seeded mix of all requests on few keys, so that clients often conflict.

use bytes::Bytes;
use ringbolt_io::sim::Rng;
use ringbolt_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::request_op::Request as Op;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::oracle::Oracle;
use super::request::Request;
use super::store::WatchSpec;

/// Number of distinct lease ids.
const LEASE_IDS: u64 = 60;
/// Above this many keys, range deletions mostly cover a few keys, so that the keyspace can grow.
const KEYS_FEW: u64 = 100;
/// An update pads its value to this size, which is large enough for the store to keep it as a patch
/// (its differences from another value).
const UPDATED_VALUE_BYTES_MIN: usize = 400;

/// The parameters of a keyspace's workload.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// Maximum size of a value's filler.
    pub value_bytes_max: u64,
    /// Number of distinct keys: few to cause conflicts, or enough for a multi-level index.
    pub keys: u64,
    /// Minimum and maximum lease TTL in seconds.
    pub lease_ttl_s: (u64, u64),
    /// Percentage of drawn compactions that are sent. The rest become puts.
    pub compactions_percent: u64,
    /// Clients also change users and roles, and write as users.
    pub has_auth: bool,
}

impl Mix {
    /// Few keys, short leases, many compactions.
    pub const SMALL: Mix = Mix {
        value_bytes_max: 6_000,
        keys: 14,
        lease_ttl_s: (2, 6),
        compactions_percent: 100,
        has_auth: false,
    };
}

/// Generates the requests of one client.
pub struct Generator {
    rng: Rng,
    name: String,
    count: u64,
    leases: Vec<i64>,
    mix: Mix,
}

impl Generator {
    /// Creates a generator. `name` makes the client's values unique.
    #[must_use]
    pub fn new(rng: Rng, name: String, mix: Mix) -> Generator {
        Generator { rng, name, count: 0, leases: Vec::new(), mix }
    }

    /// The client's random source, also used for think times and cancellations.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    pub(super) fn mix(&self) -> Mix {
        self.mix
    }

    /// Draws a request for keys or leases, using the oracle's state to pick relevant revisions and
    /// leases.
    pub(super) fn request(&mut self, oracle: &Oracle) -> Request {
        self.count += 1;
        match self.rng.below(100) {
            0..30 => Request::Put(self.put(oracle)),
            30..39 => Request::Delete(self.delete()),
            39..45 => Request::Txn(self.update(oracle)),
            45..57 => Request::Txn(self.txn(oracle, 1)),
            57..80 => Request::Range(self.range(oracle)),
            80..85 => Request::Grant(self.grant()),
            85..88 => Request::Revoke(LeaseRevokeRequest { id: self.lease(oracle) }),
            88..93 => Request::Renew(self.lease(oracle)),
            93 => Request::TimeToLive(self.lease(oracle)),
            94 => Request::HashKv(self.hash_revision(oracle)),
            _ if self.rng.below(100) < self.mix.compactions_percent => {
                Request::Compact(self.compact(oracle))
            }
            _ => Request::Put(self.put(oracle)),
        }
    }

    fn key(&mut self) -> Bytes {
        let key = self.rng.below(self.mix.keys);
        self.key_of(key)
    }

    fn key_of(&self, number: u64) -> Bytes {
        let half = ["a", "b"][usize::from(number >= self.mix.keys / 2)];
        match self.mix.keys {
            ..=KEYS_FEW => Bytes::from(format!("{half}/{number:02}")),
            _ => Bytes::from(format!("{half}/{number:03}")),
        }
    }

    /// A range of a few adjacent keys.
    fn neighbours(&mut self) -> (Bytes, Bytes) {
        let first = self.rng.below(self.mix.keys);
        let end = first + self.rng.below(6);
        (self.key_of(first), self.key_of(end))
    }

    /// A random range: one key, a prefix, an interval, all keys or no keys.
    pub(super) fn keys(&mut self) -> (Bytes, Bytes) {
        match self.rng.below(10) {
            0..5 => (self.key(), Bytes::new()),
            5 => (Bytes::from_static(b"a/"), Bytes::from_static(b"a0")),
            6 => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
            7 => (self.key(), Bytes::from_static(&[0])),
            _ => (self.key(), self.key()),
        }
    }

    fn value(&mut self) -> Bytes {
        let mut value = format!("{}-{}-", self.name, self.count).into_bytes();
        let long = self.rng.below(8) == 0;
        let filler =
            if long { self.rng.below(self.mix.value_bytes_max) } else { self.rng.below(30) };
        let len = value.len() + usize::try_from(filler).expect("a bounded number");
        // The filler is either the same in all values or random, so that values are similar or not.
        // Neither is uniform, so bytes that end up at a wrong offset are noticed.
        let mut noise = self.rng.next_u64();
        let is_similar = self.rng.coin();
        value.extend((value.len()..len).map(|at| {
            noise = noise.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            let random = usize::from(noise.to_be_bytes()[0]);
            b"!#$%&()*+,-/:;<=>?@[]^_{|}~"[if is_similar { at * 7 + at / 27 } else { random } % 27]
        }));
        Bytes::from(value)
    }

    /// Draws an update as Kubernetes makes it: a transaction that compares the key's revision and
    /// changes a few bytes of its value. The log and the store can hold that as a patch. The
    /// compared revision may be outdated by the time the update is applied.
    fn update(&mut self, oracle: &Oracle) -> TxnRequest {
        let key = self.key();
        let known = oracle.model().get(&key, oracle.model().revision()).cloned();
        let known = known.unwrap_or_default();
        let mut value = format!("{}-{}-", self.name, self.count).into_bytes();
        let kept = known.value.splitn(3, |byte| *byte == b'-').last().unwrap_or_default();
        let (before, after) = kept.split_at(self.rng.index(kept.len() + 1));
        let after = after.get(self.rng.index(12)..).unwrap_or_default();
        value.extend([before, &b"changed"[self.rng.index(7)..], after].concat());
        value.resize(value.len().max(UPDATED_VALUE_BYTES_MIN), b'.');
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::ModRevision(known.mod_revision)),
        };
        let put = PutRequest { key: key.clone(), value: value.into(), ..PutRequest::default() };
        let get = RangeRequest { key, ..RangeRequest::default() };
        let [success, failure] = [Op::RequestPut(put), Op::RequestRange(get)]
            .map(|op| vec![RequestOp { request: Some(op) }]);
        TxnRequest { compare: vec![compare], success, failure }
    }

    fn put(&mut self, oracle: &Oracle) -> PutRequest {
        let mut put = PutRequest {
            key: self.key(),
            value: self.value(),
            prev_kv: self.rng.coin(),
            ..PutRequest::default()
        };
        match self.rng.below(12) {
            0..3 => put.lease = self.lease(oracle),
            3 => {
                put.ignore_value = true;
                put.value = Bytes::new();
            }
            4 => put.ignore_lease = true,
            _ => {}
        }
        put
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = match self.rng.below(4) {
            0 if self.mix.keys > KEYS_FEW && self.rng.below(16) > 0 => self.neighbours(),
            0 => self.keys(),
            _ => (self.key(), Bytes::new()),
        };
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.coin() }
    }

    fn range(&mut self, oracle: &Oracle) -> RangeRequest {
        let (key, range_end) = self.keys();
        let mut range = RangeRequest { key, range_end, ..RangeRequest::default() };
        match self.rng.below(10) {
            0 => range.count_only = true,
            1 => range.keys_only = true,
            2 => range.sort_order = SortOrder::Descend.into(),
            3 => {
                range.sort_order = SortOrder::Ascend.into();
                range.sort_target = SortTarget::Value.into();
            }
            4 => range.min_mod_revision = self.revision(oracle),
            5 => range.max_mod_revision = self.revision(oracle),
            _ => {}
        }
        if self.rng.below(4) == 0 {
            range.limit = i64::try_from(self.rng.below(5)).expect("below five");
        }
        if self.rng.below(4) == 0 {
            range.revision = self.revision(oracle);
        }
        range
    }

    /// A recent revision, or occasionally a future one.
    fn revision(&mut self, oracle: &Oracle) -> i64 {
        let back = i64::try_from(self.rng.below(30)).expect("below thirty");
        (oracle.floor() + 2 - back).max(0)
    }

    fn compact(&mut self, oracle: &Oracle) -> CompactionRequest {
        let back = i64::try_from(self.rng.below(40)).expect("below forty");
        let revision = (oracle.floor() + 1 - back).max(1);
        CompactionRequest { revision, physical: self.rng.below(4) == 0 }
    }

    /// Draws the revision of a `HashKV` request. It is sometimes the compacted revision, whose hash
    /// the store may have saved.
    fn hash_revision(&mut self, oracle: &Oracle) -> i64 {
        match self.rng.below(3) {
            0 => 0,
            1 => oracle.compacted().max(0),
            _ => self.revision(oracle),
        }
    }

    /// Draws a grant. There are few lease ids, so that each is granted repeatedly. An id always has
    /// the same TTL.
    fn grant(&mut self) -> LeaseGrantRequest {
        let number = self.rng.below(LEASE_IDS);
        let (least, most) = self.mix.lease_ttl_s;
        let seconds = |number: u64| i64::try_from(number).expect("a small number");
        let id = seconds(number + 1);
        self.leases.push(id);
        LeaseGrantRequest { id, ttl: seconds(least + number % (most - least + 1)) }
    }

    /// A lease id: the client's own, any client's, or one that does not exist.
    fn lease(&mut self, oracle: &Oracle) -> i64 {
        let known = oracle.lease_ids();
        match self.rng.below(12) {
            0 => 999_999_999_999_999,
            1..6 if !known.is_empty() => known[self.rng.index(known.len())],
            _ => match self.leases.len() {
                0 => 777,
                len => self.leases[len - 1 - self.rng.index(len.min(3))],
            },
        }
    }

    fn txn(&mut self, oracle: &Oracle, depth: u32) -> TxnRequest {
        let compares = self.rng.below(3);
        let compare = (0..compares).map(|_| self.compare(oracle)).collect();
        let mut keys = Vec::new();
        let mut success = self.ops(oracle, depth, &mut keys);
        keys.clear();
        let mut failure = self.ops(oracle, depth, &mut keys);
        if self.rng.below(3) == 0 {
            // Kubernetes writes its events like this: a leased put in a transaction.
            let lease = self.lease(oracle);
            for ops in [&mut success, &mut failure] {
                if let Some(Op::RequestPut(put)) =
                    ops.first_mut().and_then(|op| op.request.as_mut())
                {
                    put.lease = lease;
                }
            }
        }
        TxnRequest { compare, success, failure }
    }

    /// Operations that pass the duplicate-key check: each key is written at most once.
    fn ops(&mut self, oracle: &Oracle, depth: u32, keys: &mut Vec<Bytes>) -> Vec<RequestOp> {
        let mut ops = Vec::new();
        for _ in 0..self.rng.below(4) {
            let op = match self.rng.below(10) {
                0..4 => {
                    let (key, range_end) = self.keys();
                    Op::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() })
                }
                4..8 => {
                    let key = self.key();
                    if keys.contains(&key) {
                        continue;
                    }
                    keys.push(key.clone());
                    let prev_kv = self.rng.coin();
                    let value = self.value();
                    Op::RequestPut(PutRequest { key, value, prev_kv, ..PutRequest::default() })
                }
                8 => {
                    let key = self.key();
                    if keys.contains(&key) {
                        continue;
                    }
                    keys.push(key.clone());
                    let range_end = Bytes::new();
                    Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true })
                }
                _ if depth > 0 => {
                    let compare = vec![self.compare(oracle)];
                    let success = self.ops(oracle, depth - 1, keys);
                    let failure = self.ops(oracle, depth - 1, keys);
                    Op::RequestTxn(TxnRequest { compare, success, failure })
                }
                _ => continue,
            };
            ops.push(RequestOp { request: Some(op) });
        }
        ops
    }

    /// A compare that often succeeds, because its operand comes from the current state.
    fn compare(&mut self, oracle: &Oracle) -> Compare {
        let key = self.key();
        let known = oracle.model().get(&key, oracle.model().revision()).cloned();
        let known = known.unwrap_or_default();
        let result = [
            CompareResult::Equal,
            CompareResult::Equal,
            CompareResult::Equal,
            CompareResult::Greater,
            CompareResult::Less,
            CompareResult::NotEqual,
        ][self.rng.index(6)];
        let (target, union) = match self.rng.below(5) {
            0 => (CompareTarget::Version, TargetUnion::Version(known.version)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(known.create_revision)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(known.mod_revision)),
            3 => (CompareTarget::Value, TargetUnion::Value(known.value)),
            _ => (CompareTarget::Lease, TargetUnion::Lease(known.lease)),
        };
        let range_end =
            if self.rng.below(6) == 0 { Bytes::from_static(b"b") } else { Bytes::new() };
        Compare {
            result: result.into(),
            target: target.into(),
            key,
            range_end,
            target_union: Some(union),
        }
    }

    /// Draws the range and options of a watcher.
    pub fn watch_spec(&mut self) -> WatchSpec {
        let (key, range_end) = match self.rng.below(4) {
            0 => (self.key(), Bytes::new()),
            1 => (Bytes::from_static(b"a/"), Bytes::from_static(b"a0")),
            2 => (Bytes::from_static(b"a/03"), Bytes::from_static(b"b/05")),
            _ => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
        };
        WatchSpec {
            key,
            range_end,
            prev_kv: self.rng.coin(),
            no_put: self.rng.below(8) == 0,
            no_delete: self.rng.below(8) == 0,
            requests_progress: self.rng.coin(),
        }
    }

    /// Draws the start of a new watcher: the present, the past or (rarely) the future.
    pub fn watch_start(&mut self, oracle: &Oracle) -> Option<i64> {
        match self.rng.below(4) {
            0 | 1 => None,
            _ => Some(self.revision(oracle).max(1)),
        }
    }
}
