//! `--limit`: refuses the writes below a prefix that has too much data, history or traffic.
//!
//! A limit decides only what this member proposes. Apply never depends on it, so members may have
//! different limits. A transaction counts with the puts of all its branches.

use std::array::from_fn;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use ringbolt_engine::mvcc::{Mvcc, Tally, has_changed_often};
use ringbolt_engine::state::Command;
use ringbolt_engine::state::quota::frees_space;
use ringbolt_io::{MonoTime, WarningLimiter};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{PutRequest, TxnRequest};
use smallvec::SmallVec;

use super::Keyspace;
use crate::api::metrics::LimitUse;
use crate::codec::grpc::{Code, Status};
use crate::config::prefix_limit::{PrefixLimit, RESOURCES};
use crate::limits::{
    LIMIT_FIRST_KEYS_TIME, LIMIT_FREE_GROWTH_BYTES, LIMIT_HISTORY_GRACE_DIVISOR,
    LIMIT_LOG_INTERVAL, LIMIT_LOOP_WRITES_MIN, LIMIT_REVIEW_INTERVAL,
};
use crate::log;
use crate::process::reload::Reloadable;

/// Indexes into [`RESOURCES`].
const KEYS: usize = 0;
const BYTES: usize = 1;
const HISTORY: usize = 2;
const WRITES: usize = 3;
const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// An amount of each of the resources [`KEYS`], [`BYTES`] and [`HISTORY`], at that index.
type Amounts = [u64; WRITES];

/// The limits of all keyspaces of the process.
pub type LimitSource = Arc<Reloadable<Vec<PrefixLimit>>>;

/// The limits of one keyspace.
#[derive(Default)]
pub(super) struct PrefixLimits {
    /// The reloadable limits, and the reload count of the version from which `entries` were built.
    source: RefCell<Option<(LimitSource, Option<u64>)>>,
    /// One entry for each limit, in the order of the store's usage counters for the prefixes
    /// (`Mvcc::tallies`).
    entries: RefCell<Vec<Rc<Entry>>>,
}

#[derive(Default)]
struct Entry {
    prefix: Bytes,
    maxima: Cell<[Option<u64>; RESOURCES.len()]>,
    /// The keys and bytes that writes which are admitted but not yet complete may still add.
    pending: Cell<Amounts>,
    /// The level of the leaky bucket that limits the write rate, in billionths of a write, and when
    /// it was last updated.
    recent: Cell<(u128, MonoTime)>,
    writes: Cell<u64>,
    refused: Cell<[u64; RESOURCES.len()]>,
    warnings: WarningLimiter,
    is_reviewed: Cell<bool>,
}

/// What one admitted write may add to each limited prefix. It counts as pending until this is
/// dropped.
#[derive(Default)]
pub(super) struct LimitReservation(Vec<(Rc<Entry>, Amounts)>);

impl Drop for LimitReservation {
    fn drop(&mut self) {
        for (entry, added) in &self.0 {
            entry.pending.update(|pending| from_fn(|at| pending[at] - added[at]));
        }
    }
}

impl Keyspace {
    /// Enforces those limits of `source` that name this keyspace, and follows later reloads of
    /// `source`.
    pub fn set_limits(self: &Rc<Self>, source: LimitSource) {
        *self.prefix_limits.source.borrow_mut() = Some((source, None));
        refresh(self);
    }

    /// Warns once about each limit that matches nothing in a store with keys, as one with a
    /// misspelled prefix or the wrong keyspace does. Runs until it is aborted.
    pub async fn review_limits(self: Rc<Self>) {
        let mut due = self.io.now();
        loop {
            refresh(&self);
            if self.replica.state().mvcc.keys_count() == 0 {
                due = self.io.now() + LIMIT_FIRST_KEYS_TIME;
            } else if self.io.now() >= due {
                let (entries, state) = (self.prefix_limits.entries.borrow(), self.replica.state());
                for (entry, tally) in entries.iter().zip(state.mvcc.tallies()) {
                    entry.review(tally, &self.replica.config().cluster.keyspace);
                }
            }
            self.io.sleep(LIMIT_REVIEW_INTERVAL).await;
        }
    }

    /// The state of each limit, for the metrics.
    #[must_use]
    pub fn limit_uses(self: &Rc<Self>) -> Vec<LimitUse> {
        refresh(self);
        let (entries, state) = (self.prefix_limits.entries.borrow(), self.replica.state());
        let describe = |(entry, tally): (&Rc<Entry>, &Tally)| LimitUse {
            prefix: String::from_utf8_lossy(&entry.prefix).into_owned(),
            maxima: entry.maxima.get(),
            keys: tally.keys,
            bytes: tally.bytes,
            history_bytes: tally.history_bytes(),
            writes: entry.writes.get(),
            refused: entry.refused.get(),
        };
        entries.iter().zip(state.mvcc.tallies()).map(describe).collect()
    }
}

/// Checks a command against the limits.
#[inline]
pub(super) fn admit(
    keyspace: &Rc<Keyspace>,
    command: &Command,
) -> Result<LimitReservation, Status> {
    refresh(keyspace);
    let entries = keyspace.prefix_limits.entries.borrow();
    if entries.is_empty() {
        Ok(LimitReservation::default())
    } else {
        check(keyspace, &entries, command)
    }
}

/// Rebuilds the entries if the limits were reloaded, or if a snapshot has replaced the store, which
/// then lacks its usage counters for the prefixes.
#[inline]
fn refresh(keyspace: &Rc<Keyspace>) {
    let PrefixLimits { source, entries } = &keyspace.prefix_limits;
    let Some((source, known)) = &mut *source.borrow_mut() else { return };
    let generation = Some(source.generation());
    if *known != generation
        || entries.borrow().len() != keyspace.replica.state().mvcc.tallies().len()
    {
        *known = generation;
        replace(keyspace, &source.current());
    }
}

#[cold]
fn replace(keyspace: &Rc<Keyspace>, limits: &[PrefixLimit]) {
    let (name, entries) =
        (&keyspace.replica.config().cluster.keyspace, &keyspace.prefix_limits.entries);
    let old = entries.take();
    let entry = |limit: &PrefixLimit| {
        let prefix = Bytes::from(limit.prefix.clone());
        let known = old.iter().find(|entry| entry.prefix == prefix).cloned();
        let entry = known.unwrap_or_else(|| Rc::new(Entry { prefix, ..Entry::default() }));
        entry.maxima.set(limit.maxima);
        entry
    };
    entries.replace(limits.iter().filter(|limit| limit.keyspace == *name).map(entry).collect());
    keyspace.replica.set_tallies(entries.borrow().iter().map(|entry| entry.prefix.clone()));
    let replica = keyspace.replica.clone();
    super::run(keyspace, "tally", async move { replica.count_tallies().await });
}

fn check(
    keyspace: &Keyspace,
    entries: &[Rc<Entry>],
    command: &Command,
) -> Result<LimitReservation, Status> {
    let mut puts = SmallVec::<&PutRequest, 2>::new();
    match command {
        Command::Put(put) => puts.push(put),
        Command::Txn(txn) if !frees_space(command) => collect_puts(txn, &mut puts),
        _ => {}
    }
    let (mvcc, now) = (&keyspace.replica.state().mvcc, keyspace.io.now());
    let mut claim = LimitReservation::default();
    for (entry, tally) in entries.iter().zip(mvcc.tallies()) {
        let below = || puts.iter().filter(|put| put.key.starts_with(&entry.prefix));
        let sum = |one: Amounts, other: Amounts| from_fn(|at| one[at] + other[at]);
        let Some(added) = below().map(|put| growth(mvcc, put)).reduce(sum) else { continue };
        let used = sum([tally.keys, tally.bytes, tally.history_bytes()], entry.pending.get());
        let is_over = |&at: &usize| match entry.maxima.get()[at] {
            None => false,
            // The history that this write would add is not counted, so that a write of any size
            // passes once a compaction has freed the history.
            Some(most) if at == HISTORY => {
                below().any(|put| is_history_full(mvcc, &put.key, used[at], most))
            }
            Some(most) => added[at] > 0 && used[at] + added[at] > most,
        };
        let is_fast = || entry.is_too_fast(now).then_some(WRITES);
        if let Some(resource) = [KEYS, BYTES, HISTORY].into_iter().find(is_over).or_else(is_fast) {
            return Err(entry.refuse(resource, now));
        }
        entry.pending.update(|pending| sum(pending, added));
        claim.0.push((entry.clone(), added));
    }
    for (entry, _) in &claim.0 {
        entry.writes.update(|count| count + 1);
        entry.recent.update(|(recent, at)| (recent + NANOS_PER_SECOND, at));
    }
    Ok(claim)
}

/// Appends the puts in both branches of `txn` and of its nested transactions to `puts`. The
/// recursion is bounded, because request validation limits the nesting depth.
fn collect_puts<'a>(txn: &'a TxnRequest, puts: &mut SmallVec<&'a PutRequest, 2>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => puts.push(put),
            Some(Request::RequestTxn(inner)) => collect_puts(inner, puts),
            _ => {}
        }
    }
}

/// The keys, bytes and history that a put adds. Kubernetes deletes an object by first updating it,
/// so an update that grows a value only a little counts as adding no bytes. The history counts the
/// larger of the old and the new value, because the put may in fact replace a similar put that is
/// still in flight.
fn growth(mvcc: &Mvcc, put: &PutRequest) -> Amounts {
    let Some(current) = mvcc.version(&put.key, mvcc.revision()) else {
        return [1, (put.key.len() + put.value.len()) as u64, put.value.len() as u64];
    };
    let grown = put.value.len().saturating_sub(current.value.len());
    let replaced = current.value.len().max(put.value.len()) as u64;
    [0, if grown < LIMIT_FREE_GROWTH_BYTES { 0 } else { grown as u64 }, replaced]
}

/// Whether a history of `bytes` forbids a put of `key`, given the limit `most`. Keys that are not
/// being rewritten in a loop may exceed the limit a little, so that Kubernetes can still update and
/// delete the other objects.
fn is_history_full(mvcc: &Mvcc, key: &[u8], bytes: u64, most: u64) -> bool {
    bytes > most
        && (bytes - most > most / LIMIT_HISTORY_GRACE_DIVISOR
            || has_changed_often(mvcc, key, LIMIT_LOOP_WRITES_MIN))
}

impl Entry {
    fn review(&self, tally: &Tally, keyspace: &str) {
        if !tally.is_counted() || self.is_reviewed.replace(true) {
            return;
        }
        let has_matched = tally.keys > 0 || tally.history_bytes() > 0 || self.writes.get() > 0;
        // A limit of 0 is meant to keep its prefix empty, so it is no mistake if it matches
        // nothing.
        if !has_matched && !self.maxima.get().contains(&Some(0)) {
            let prefix = String::from_utf8_lossy(&self.prefix);
            let text = "a --limit matches no key so far; if it should, correct its prefix, or \
                        name the keys' keyspace with keyspace=NAME";
            log::warn(text, vec![("prefix", prefix.into()), ("keyspace", keyspace.into())]);
        }
    }

    /// Whether another write would exceed the rate limit. The limit is a leaky bucket that holds
    /// the writes of one second.
    fn is_too_fast(&self, now: MonoTime) -> bool {
        let Some(rate) = self.maxima.get()[WRITES].map(u128::from) else {
            self.recent.set((0, now));
            return false;
        };
        let (recent, at) = self.recent.get();
        let size = rate * NANOS_PER_SECOND;
        let recent = recent.min(size).saturating_sub(rate.saturating_mul(now.since(at).as_nanos()));
        self.recent.set((recent, now));
        recent + NANOS_PER_SECOND > size
    }

    #[cold]
    fn refuse(&self, resource: usize, now: MonoTime) -> Status {
        let mut refused = self.refused.get();
        refused[resource] += 1;
        self.refused.set(refused);
        let (name, most) = (RESOURCES[resource], self.maxima.get()[resource].unwrap_or_default());
        let limit =
            format!("{},{name}={most}", String::from_utf8_lossy(&self.prefix).escape_debug());
        if self.warnings.admits("refused", now, LIMIT_LOG_INTERVAL) {
            let fields =
                vec![("limit", limit.as_str().into()), ("refused", refused[resource].into())];
            log::warn("a limit refuses writes; see who writes with: ringbolt-admin top", fields);
        }
        let next = match resource {
            WRITES => "write more slowly",
            HISTORY => "compact the history",
            _ => "delete keys below that prefix",
        };
        let text = format!("ringbolt: the limit {limit} is reached; {next}, or raise the limit");
        Status::new(Code::ResourceExhausted, text)
    }
}
