//! Keeps the stores of a process within its memory limit, by the NOSPACE alarm.
//!
//! Memory is short if the stores together fill the portion of the limit that is meant for them, or
//! if the process as a whole is close to the limit. The first check leaves room to restart. The
//! second covers what the stores' accounting does not see, such as fragmentation. Both leave room
//! to delete every key.
//!
//! The limit decides only what this member proposes. Apply never depends on it, so members may have
//! different limits.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::limits::{
    MEMORY_BUFFER_BYTES_MIN, MEMORY_BUFFER_DIVISOR, MEMORY_KEPT_DIVISOR, MEMORY_KEY_DELETE_BYTES,
    MEMORY_MARGIN_BYTES_MIN, MEMORY_MARGIN_DIVISOR, MEMORY_PROCESS_BYTES, MEMORY_SAMPLE_BYTES,
    MEMORY_TOMBSTONE_BYTES, MEMORY_WASTE_DIVISOR,
};
use crate::state::State;

/// The memory limit of a process. All of its replicas share one, across shards.
#[derive(Debug)]
pub struct MemoryLimit {
    limit_bytes: AtomicU64,
    stores_bytes_max: AtomicU64,
    resident_bytes: fn() -> u64,
    keyspaces_count: u64,
    /// The sums of what the replicas have reported.
    stores_bytes: AtomicU64,
    keys_count: AtomicU64,
    surpluses_bytes: AtomicU64,
    /// The keyspaces that are reading their files, and whose size is not known yet.
    loading_count: AtomicU64,
    /// The last result of `measure`.
    measured_bytes: AtomicU64,
    /// The last result of `keep_freed`.
    keeps_freed: AtomicBool,
}

/// One replica's handle to the limit. It reports the size of that replica's store, and checks its
/// writes.
pub(crate) struct MemoryGuard {
    limit: Arc<MemoryLimit>,
    reported_bytes: Cell<u64>,
    reported_keys: Cell<u64>,
    /// The first size that was reported, which is that of the store as it was loaded.
    loaded_bytes: OnceCell<u64>,
    /// What a restart needs beyond the current state, until the next checkpoint.
    surplus_bytes: Cell<u64>,
    /// Bytes written since the resident memory was last found to be below its limit.
    unsampled_bytes: Cell<u64>,
    /// Bytes that were applied since the last `after_apply`.
    applied_bytes: Cell<u64>,
}

/// Counts a keyspace as loading until it is dropped.
pub(crate) struct Loading<'a>(&'a MemoryLimit);

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        self.0.loading_count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Why memory is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    Stores,
    Process,
}

impl MemoryLimit {
    /// A limit of `limit_bytes`, of which clients may occupy `budget_bytes`. `resident_bytes`
    /// measures the memory of the process that the kernel cannot reclaim.
    #[must_use]
    pub fn new(limit_bytes: u64, budget_bytes: u64, resident_bytes: fn() -> u64) -> MemoryLimit {
        let limit = MemoryLimit {
            limit_bytes: AtomicU64::new(0),
            stores_bytes_max: AtomicU64::new(0),
            resident_bytes,
            keyspaces_count: 1,
            stores_bytes: AtomicU64::new(0),
            keys_count: AtomicU64::new(0),
            measured_bytes: AtomicU64::new(0),
            keeps_freed: AtomicBool::new(false),
            loading_count: AtomicU64::new(0),
            surpluses_bytes: AtomicU64::new(0),
        };
        limit.resize(limit_bytes, budget_bytes);
        limit
    }

    /// Changes the sizes of [`MemoryLimit::new`], from any thread.
    pub fn resize(&self, limit_bytes: u64, budget_bytes: u64) {
        // Clients rarely use all of the budget, so a small limit must not leave the stores nothing.
        let reserved = budget_bytes.saturating_add(MEMORY_PROCESS_BYTES).min(limit_bytes / 2);
        self.limit_bytes.store(limit_bytes, Ordering::Relaxed);
        self.stores_bytes_max.store(limit_bytes - reserved, Ordering::Relaxed);
    }

    /// The current limit.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Ordering::Relaxed)
    }

    fn stores_bytes_max(&self) -> u64 {
        self.stores_bytes_max.load(Ordering::Relaxed)
    }

    fn resident_bytes_max(&self) -> u64 {
        MemoryLimit::alarm_bytes(self.limit_bytes())
    }

    /// Returns this memory limit, set up for a process with `count` keyspaces.
    #[must_use]
    pub fn for_keyspaces(self, count: usize) -> MemoryLimit {
        MemoryLimit { keyspaces_count: count.max(1) as u64, ..self }
    }

    /// Whether the process is close to the limit. This reads a file.
    pub fn is_process_full(&self) -> bool {
        (self.resident_bytes)() >= self.resident_bytes_max()
    }

    /// The resident memory at which a process with this limit raises NOSPACE.
    #[must_use]
    pub fn alarm_bytes(limit_bytes: u64) -> u64 {
        let margin = (limit_bytes / MEMORY_MARGIN_DIVISOR).max(MEMORY_MARGIN_BYTES_MIN);
        limit_bytes - margin.min(limit_bytes / 4)
    }

    /// Whether any keyspace of the process is reading its files.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.loading_count.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn begin_loading(&self) -> Loading<'_> {
        self.loading_count.fetch_add(1, Ordering::Relaxed);
        Loading(self)
    }

    /// The resident memory, and the room to delete all keys. This reads a file.
    pub fn measure(&self) -> u64 {
        let bytes = (self.resident_bytes)() + self.tombstones_bytes();
        self.measured_bytes.store(bytes, Ordering::Relaxed);
        bytes
    }

    /// Decides whether the allocator may keep freed memory for reuse. `pays` tells whether that is
    /// worthwhile. It is allowed only far from the limit, where no decision depends on the resident
    /// memory.
    pub fn keep_freed(&self, pays: bool) -> bool {
        let keeps = pays && (self.resident_bytes)() < self.limit_bytes() / MEMORY_KEPT_DIVISOR;
        self.keeps_freed.store(keeps, Ordering::Relaxed);
        keeps
    }

    /// By how much deleting all keys would grow the process.
    fn tombstones_bytes(&self) -> u64 {
        self.keys_count.load(Ordering::Relaxed) * MEMORY_TOMBSTONE_BYTES
    }

    /// How much of the limit is left after the stores and the fixed overhead of the process, by the
    /// stores' own accounting.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        let stores = self.stores_bytes.load(Ordering::Relaxed);
        self.limit_bytes().saturating_sub(stores.saturating_add(MEMORY_PROCESS_BYTES))
    }

    pub(crate) fn keyspaces_count(&self) -> u64 {
        self.keyspaces_count
    }

    /// The gap between the limit and the resident memory at which NOSPACE is raised.
    fn margin_bytes(&self) -> u64 {
        let limit = self.limit_bytes();
        limit - MemoryLimit::alarm_bytes(limit)
    }

    /// How many bytes of entries a starting keyspace may buffer while it cannot apply them yet.
    pub(super) fn scan_buffer_bytes(&self) -> u64 {
        self.margin_bytes() / 2 / self.keyspaces_count
    }

    /// Whether every keyspace could grow by `bytes` before the process is full. This reads a file.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        let room = self.resident_bytes_max().saturating_sub((self.resident_bytes)());
        bytes < room / self.keyspaces_count
    }

    /// The most bytes that any one buffer of a keyspace may hold now. See
    /// [`super::config::ReplicaConfig::buffer_bytes`].
    pub(super) fn buffer_bytes(&self) -> u64 {
        let unused = self.limit_bytes().saturating_sub(self.measured_bytes.load(Ordering::Relaxed));
        let unit = self.free_bytes().min(unused) / MEMORY_BUFFER_DIVISOR;
        (unit / self.keyspaces_count).max(MEMORY_BUFFER_BYTES_MIN)
    }

    /// The limit that stores with this total stored size need, if their values are large.
    #[must_use]
    pub fn needed_bytes(stored_bytes: u64, budget_bytes: u64) -> u64 {
        let others = budget_bytes.saturating_add(MEMORY_PROCESS_BYTES);
        with_waste(stored_bytes).saturating_add(others)
    }

    /// The lowest memory limit under which a store accepts writes. `counted_bytes` is the result of
    /// [`MemoryLimit::counted_bytes`] for that store.
    #[must_use]
    pub fn least_bytes(counted_bytes: u64, budget_bytes: u64) -> u64 {
        let reserved = budget_bytes.saturating_add(MEMORY_PROCESS_BYTES).min(counted_bytes);
        counted_bytes + reserved.max(MEMORY_PROCESS_BYTES) + MEMORY_SAMPLE_BYTES
    }

    /// What a store with this stored size and number of keys counts against the limit.
    #[must_use]
    pub fn counted_bytes(stored_bytes: u64, keys: u64) -> u64 {
        with_waste(stored_bytes) + keys * MEMORY_KEY_DELETE_BYTES
    }

    /// The total stored size at which NOSPACE is raised. It is lower for small values.
    #[must_use]
    pub fn stored_bytes_max(&self) -> u64 {
        self.stores_bytes_max() / (MEMORY_WASTE_DIVISOR + 1) * MEMORY_WASTE_DIVISOR
    }
}

impl MemoryGuard {
    pub(crate) fn new(limit: Arc<MemoryLimit>) -> MemoryGuard {
        let (reported_bytes, reported_keys, surplus_bytes, applied_bytes) = Default::default();
        MemoryGuard {
            limit,
            reported_bytes,
            reported_keys,
            loaded_bytes: OnceCell::new(),
            surplus_bytes,
            unsampled_bytes: Cell::new(u64::MAX),
            applied_bytes,
        }
    }

    /// Checks that there is memory for a write of `cost_bytes`, after the pending proposals of
    /// `pending_bytes`.
    pub(crate) fn admit(&self, cost_bytes: u64, pending_bytes: u64) -> Result<(), Shortage> {
        if self.is_full_with(cost_bytes + pending_bytes) {
            return Err(Shortage::Stores);
        }
        self.unsampled_bytes.update(|bytes| bytes.saturating_add(cost_bytes));
        if self.is_exhausted_with(self.limit.tombstones_bytes()) {
            Err(Shortage::Process)
        } else {
            Ok(())
        }
    }

    /// Like `is_process_full` with `extra_bytes` more. To stay cheap, it measures the process only
    /// after enough bytes were written, and returns false until then.
    #[inline]
    pub(crate) fn is_exhausted_with(&self, extra_bytes: u64) -> bool {
        if self.unsampled_bytes.get() < MEMORY_SAMPLE_BYTES {
            return false;
        }
        let is_full =
            (self.limit.resident_bytes)() + extra_bytes >= self.limit.resident_bytes_max();
        if !is_full {
            self.unsampled_bytes.set(0);
        }
        is_full
    }

    /// Counts an applied command, which another member may have admitted.
    pub(crate) fn on_applied(&self, cost_bytes: u64) {
        self.applied_bytes.update(|bytes| bytes + cost_bytes);
    }

    /// Reports the size of the state, and checks for a shortage. It returns one only if the applied
    /// commands added data, so that deletes and restarts do not raise the alarm again.
    pub(crate) fn after_apply(&self, state: &mut State) -> Result<(), Shortage> {
        if !state.is_loaded() {
            // The keys were freed to make room for a snapshot. Keep the old size reported, so that
            // the memory stays reserved for it.
            return Ok(());
        }
        let removable = state.mvcc.removable_bytes();
        let kept = state.stored_bytes().saturating_sub(removable);
        state.peak_bytes = state.peak_bytes.max(kept);
        self.report(kept, state.mvcc.keys_count());
        if removable > 0 && self.is_full_with(removable) {
            state.mvcc.hurry_removal();
        }
        let applied = self.applied_bytes.take();
        self.unsampled_bytes.update(|bytes| bytes.saturating_add(applied));
        if applied > 0 { self.admit(0, 0) } else { Ok(()) }
    }

    /// Whether `state` has shrunk so far that it needs a checkpoint. A restart replays each
    /// keyspace through its peak size since the last checkpoint, and another keyspace may be using
    /// that memory by now.
    pub(crate) fn needs_checkpoint(&self, state: &State) -> bool {
        let (limit, stored) = (&self.limit, state.stored_bytes());
        let surplus = with_waste(state.peak_bytes.saturating_sub(stored));
        update(&limit.surpluses_bytes, &self.surplus_bytes, surplus);
        let peaks = limit.stores_bytes.load(Ordering::Relaxed)
            + limit.surpluses_bytes.load(Ordering::Relaxed);
        // If the checkpoint is cheap, write it even before the peaks exceed the limit, because
        // another keyspace could grow while it is being written.
        surplus > limit.margin_bytes() / limit.keyspaces_count
            && (peaks > limit.stores_bytes_max() || surplus > stored / 2)
    }

    /// See [`MemoryLimit::is_process_full`].
    pub(crate) fn is_process_full(&self) -> bool {
        self.limit.is_process_full()
    }

    /// Whether the process is so close to its limit that half of the margin above the NOSPACE
    /// threshold is used up too. This reads a file.
    pub(crate) fn is_process_critical(&self) -> bool {
        (self.limit.resident_bytes)() + self.limit.margin_bytes() / 2 >= self.limit.limit_bytes()
    }

    /// Whether `extra_bytes` more would take the stores clearly beyond their portion of the limit,
    /// and would also make the whole process short of memory. Only the second check reads a file.
    pub(crate) fn is_overfull(&self, extra_bytes: u64) -> bool {
        let limit = &self.limit;
        let stores = limit.stores_bytes.load(Ordering::Relaxed);
        stores + extra_bytes >= limit.stores_bytes_max() + limit.margin_bytes() / 4
            && limit.measure() + extra_bytes >= limit.resident_bytes_max()
    }

    /// Whether this keyspace must stop growing because another one is still loading, and may need
    /// the memory that this one has taken since the start, plus `extra_bytes`. A load cannot wait,
    /// but a catch-up can.
    pub(crate) fn must_await_loads(&self, extra_bytes: u64) -> bool {
        let (limit, reported) = (&self.limit, self.reported_bytes.get());
        let grown = self.loaded_bytes.get().map_or(0, |loaded| reported.saturating_sub(*loaded));
        limit.is_loading() && grown + extra_bytes > limit.margin_bytes() / limit.keyspaces_count
    }

    /// A stored size above which this keyspace cannot fit beside the others.
    pub(crate) fn room_bytes(&self) -> u64 {
        let own = self.reported_bytes.get();
        let others = self.limit.stores_bytes.load(Ordering::Relaxed).saturating_sub(own);
        self.limit.resident_bytes_max().saturating_sub(others).max(own)
    }

    /// Whether the stores would exceed their portion of the limit with `stored_bytes` more.
    pub(crate) fn is_full_with(&self, stored_bytes: u64) -> bool {
        let stores = self.limit.stores_bytes.load(Ordering::Relaxed);
        stores + with_waste(stored_bytes) >= self.limit.stores_bytes_max()
    }

    /// For each [`Shortage`], the bytes in use and those at which it begins. This reads a file.
    pub(crate) fn usage(&self) -> [(u64, u64); 2] {
        let limit = &self.limit;
        [
            (limit.stores_bytes.load(Ordering::Relaxed), limit.stores_bytes_max()),
            (limit.measure(), limit.resident_bytes_max()),
        ]
    }

    /// Whether the process uses more memory than the stores' sizes explain. False while the
    /// allocator deliberately keeps freed memory, because that looks the same.
    pub(crate) fn is_fragmented(&self) -> bool {
        let [(stores, _), (resident, _)] = self.usage();
        resident > stores + MEMORY_PROCESS_BYTES && !self.limit.keeps_freed.load(Ordering::Relaxed)
    }

    /// Logs why the alarm is raised for `keyspace`, and what to do.
    pub(crate) fn warn(&self, shortage: Shortage, keyspace: &str, state: &State) {
        let (cause, advice) = match shortage {
            Shortage::Stores => (
                "the stores have filled the memory limit",
                "delete keys and compact, raise the limit, or remove a large --memory-budget",
            ),
            Shortage::Process => (
                "the process is close to its memory limit",
                "raise the limit, or delete keys, compact and defragment",
            ),
        };
        tracing::warn!(
            keyspace,
            "memory-limit-bytes" = self.limit.limit_bytes(),
            "resident-bytes" = (self.limit.resident_bytes)(),
            "db-size-bytes" = state.db_size_bytes(),
            "stored-bytes" = state.stored_bytes(),
            "history-bytes" = state.mvcc.history_bytes(),
            "{cause}; raising the NOSPACE alarm; {advice}. This process clears the alarm \
             once it has room again. If you restart it first, then run: etcdctl alarm disarm"
        );
    }

    fn report(&self, stored_bytes: u64, keys: u64) {
        let bytes = MemoryLimit::counted_bytes(stored_bytes, keys);
        self.loaded_bytes.get_or_init(|| bytes);
        update(&self.limit.stores_bytes, &self.reported_bytes, bytes);
        update(&self.limit.keys_count, &self.reported_keys, keys);
    }
}

impl Drop for MemoryGuard {
    fn drop(&mut self) {
        self.report(0, 0);
        update(&self.limit.surpluses_bytes, &self.surplus_bytes, 0);
    }
}

/// Updates a sum over all replicas, by replacing the value that one replica last `reported` with
/// `value`.
fn update(sum: &AtomicU64, reported: &Cell<u64>, value: u64) {
    let change = value.wrapping_sub(reported.replace(value));
    if change != 0 {
        sum.fetch_add(change, Ordering::Relaxed);
    }
}

/// Adds the most that the allocator's size classes can waste.
fn with_waste(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / MEMORY_WASTE_DIVISOR)
}
