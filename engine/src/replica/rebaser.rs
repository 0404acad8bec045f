//! Runs the background passes that reduce the memory that the store's values take.
//!
//! A *rebase* (`mvcc/rebase/`) stores values as patches of better bases. A *relocation* copies
//! values to new allocations, so that the allocator can free sparse pages. Both run in time slices.
//! They run slowly when they become due by themselves, and at full speed for a defragmentation. As
//! in etcd, a defragmentation continues if its client disconnects.
//!
//! This module decides which pass runs, how long the pass rests between slices, and when it gives
//! up for lack of memory. It uses only what is in [`Job`], and changes only how values are stored.
//!
//! Invariants:
//! - RB1 A caller gets the result of a defragmentation that began after its request.
//! - RB2 No slow rebase begins while a caller waits for a defragmentation.
//! - RB3 A defragmentation stops before it makes the store outgrow the memory or the disk.

use std::cell::RefCell;
use std::time::Duration;

use ringbolt_io::local::{Notify, Promise, Receipt};
use ringbolt_io::{Io, MonoTime};

use super::add_waiter;
use super::checkpointer::Checkpointer;
use super::compactor::Compactor;
use super::time_slice::TimeSlice;
use crate::limits::{
    COMPACTION_BLOCKED_POLL_INTERVAL, DEFRAGMENT_FULL_SLACK_DIVISOR,
    DEFRAGMENT_FULLNESS_PERCENT_MAX, DEFRAGMENT_SLACK_DIVISOR, MEMORY_SAMPLE_BYTES,
    REBASE_HURRY_DIVISOR, REBASE_POLL_INTERVAL, REBASE_REST_MIN, REBASE_REST_RATIO,
    REBASE_SAVED_BYTE_NS, REBASE_SLICE_MIN, REBASE_STEPS_PER_SLICE_MAX,
};
use crate::mvcc::rebase::{self, RebaseStatus, Relocation, Seeds};
use crate::state::State;
use crate::store::memory_limit::MemoryGuard;
use crate::wal::Wal;

/// Why a defragmentation has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefragmentStopped {
    /// The defragmentation made the store grow, and the memory or the disk has little room left.
    Growth,
    /// The defragmentation's checkpoint could not be written. The checkpoint is tried again.
    Disk,
}

type Waiters = RefCell<Vec<Promise<Result<(), DefragmentStopped>>>>;

/// The callers of the next defragmentation, and of the one in progress.
#[derive(Default)]
pub(super) struct Rebaser {
    requested: Notify,
    next: Waiters,
    current: Waiters,
}

/// What the passes work on.
pub(super) struct Job<'a> {
    pub(super) rebaser: &'a Rebaser,
    pub(super) io: &'a Io,
    pub(super) state: &'a RefCell<State>,
    pub(super) memory: Option<&'a MemoryGuard>,
    pub(super) wal: &'a dyn Fn() -> Option<Wal>,
    pub(super) compactor: &'a Compactor,
    pub(super) checkpointer: &'a Checkpointer,
    pub(super) snapshots_installed: &'a dyn Fn() -> u64,
}

/// The time and the memory that one pass has used.
struct Pass {
    slice: TimeSlice,
    /// How long the pass still has to sleep for the work that it has done.
    rest: Duration,
    /// By how much the pass has raised the stored size above its lowest value.
    grown_bytes: u64,
    /// By how much it may still raise the stored size before it has to look for room (RB3).
    allowed_bytes: u64,
    /// What it has rewritten since the process was last measured.
    unsampled_bytes: u64,
}

impl Rebaser {
    /// Asks for a defragmentation.
    pub(super) fn request(&self) -> Receipt<Result<(), DefragmentStopped>> {
        self.requested.notify();
        add_waiter(&mut self.next.borrow_mut())
    }

    fn is_awaited(&self) -> bool {
        !self.next.borrow().is_empty() || !self.current.borrow().is_empty()
    }
}

impl Job<'_> {
    /// The task that runs all passes.
    pub(super) async fn run(&self) {
        let Rebaser { requested, next, current } = self.rebaser;
        loop {
            if next.borrow().is_empty() {
                self.io.timeout(REBASE_POLL_INTERVAL, requested.notified()).await;
            }
            if !next.borrow().is_empty() {
                assert!(current.borrow().is_empty(), "RB1: the last callers have their result");
                current.swap(next);
                let result = self.run_defragmentation().await;
                current.take().into_iter().for_each(|waiter| waiter.fulfil(result));
            } else if rebase::is_due(&self.state.borrow().mvcc) && !self.lacks_room_to_rebase() {
                self.run_paced_rebase().await;
            }
            self.relocate_if_fragmented().await;
        }
    }

    async fn run_defragmentation(&self) -> Result<(), DefragmentStopped> {
        self.compactor.idle().await;
        // Relocate first, which may free the memory that the pass needs.
        let is_useful = Relocation::is_useful(&self.state.borrow().mvcc);
        if is_useful || self.memory.is_some_and(MemoryGuard::is_fragmented) {
            self.relocate().await;
        }
        loop {
            let installed = (self.snapshots_installed)();
            rebase::begin_defragment(&mut self.state.borrow_mut().mvcc);
            let mut pass = Pass { allowed_bytes: self.slack_bytes(), ..Pass::new(self.io.now()) };
            pass.slice.boost();
            while self.advance_rebase(&mut pass).await? {}
            // Repeat the pass if the state was replaced meanwhile: a snapshot brings the leader's
            // bases, and a reload brings back this member's old ones.
            if !self.state.borrow().is_loaded() {
                self.io.sleep(REBASE_POLL_INTERVAL).await;
            } else if installed == (self.snapshots_installed)() {
                break;
            }
        }
        // Always write a new checkpoint, because the old one may have bases even if the state has
        // none.
        self.checkpointer.renew();
        Ok(())
    }

    /// Runs a slow rebase in the background. It ends early for a defragmentation, which covers the
    /// same values.
    async fn run_paced_rebase(&self) {
        assert!(!self.rebaser.is_awaited(), "RB2: a defragmentation comes first");
        let is_hurried = self.is_nearly_full(self.state.borrow().stored_bytes());
        let seeds = if is_hurried { Seeds::All } else { Seeds::Current };
        rebase::begin(&mut self.state.borrow_mut().mvcc, seeds);
        let mut pass = Pass::new(self.io.now());
        while !self.rebaser.is_awaited() && self.advance_rebase(&mut pass).await == Ok(true) {
            if let Some(rest) = pass.take_rest() {
                self.io.timeout(rest, self.rebaser.requested.notified()).await;
                // Do not leave this until the end: the pass may take minutes, in which the memory
                // could fill.
                self.relocate_if_fragmented().await;
                pass.slice = Pass::new(self.io.now()).slice;
            }
        }
    }

    /// Relocates if the process takes more than the stores' sizes explain.
    async fn relocate_if_fragmented(&self) {
        let is_due = Relocation::is_due(&self.state.borrow().mvcc);
        if is_due && self.memory.is_some_and(MemoryGuard::is_fragmented) {
            self.relocate().await;
        }
    }

    /// Copies the values to new allocations, so that sparse pages can be freed. It sleeps between
    /// slices as a rebase does, unless a defragmentation waits or half of the memory is used.
    async fn relocate(&self) {
        let io = self.io;
        let mut relocation = Relocation::begin(&mut self.state.borrow_mut().mvcc);
        let mut pass = Pass::new(self.io.now());
        loop {
            let start = io.now();
            let step = relocation.step(&mut self.state.borrow_mut().mvcc);
            let Some(copied_bytes) = step else { return };
            pass.rest += io.now().since(start) * REBASE_REST_RATIO;
            let must_sample = pass.must_sample_after(copied_bytes as u64);
            if must_sample && self.memory.is_some_and(MemoryGuard::is_process_critical) {
                // Give the allocator time to purge the emptied pages, which are resident until
                // then.
                io.sleep(REBASE_REST_MIN).await;
            }
            if self.rebaser.is_awaited() {
                pass.slice.boost();
            } else if let Some(rest) = pass.take_rest()
                && !self.memory.is_some_and(is_half_full)
            {
                io.sleep(rest.min(REBASE_POLL_INTERVAL)).await;
                pass = Pass::new(io.now());
            }
            if pass.slice.is_over(io.now()) {
                io.yield_background().await;
                pass.slice.begin(io.now());
            }
        }
    }

    /// Runs one time slice and yields. Returns false once the pass has ended.
    async fn advance_rebase(&self, pass: &mut Pass) -> Result<bool, DefragmentStopped> {
        let status = self.rebase_slice(pass);
        if let Some(memory) = self.memory {
            // This only reports the new size: without an applied write there is no shortage.
            let _ = memory.after_apply(&mut self.state.borrow_mut());
        }
        let status = status?;
        if pass.allowed_bytes == 0 && rebase::is_retiring(&self.state.borrow().mvcc) {
            let room = self.room_bytes(DEFRAGMENT_FULLNESS_PERCENT_MAX);
            // Clients write meanwhile, so the room is measured again and again.
            pass.allowed_bytes = room.min(MEMORY_SAMPLE_BYTES);
            if room == 0 {
                rebase::abandon(&mut self.state.borrow_mut().mvcc);
                return Err(DefragmentStopped::Growth);
            }
        }
        match status {
            RebaseStatus::More => self.io.yield_background().await,
            RebaseStatus::Blocked => {
                let stored_bytes = self.state.borrow().stored_bytes();
                if self.rebaser.is_awaited() || self.is_nearly_full(stored_bytes) {
                    self.checkpointer.hurry();
                }
                self.io.sleep(COMPACTION_BLOCKED_POLL_INTERVAL).await;
            }
            RebaseStatus::Done => return Ok(false),
        }
        Ok(true)
    }

    fn rebase_slice(&self, pass: &mut Pass) -> Result<RebaseStatus, DefragmentStopped> {
        let mvcc = &mut self.state.borrow_mut().mvcc;
        let (start, stored, rewritten) =
            (self.io.now(), mvcc.stored_bytes(), rebase::rewritten_bytes(mvcc));
        pass.slice.begin(start);
        pass.slice.extend_to(start + REBASE_SLICE_MIN);
        let status = loop {
            let status = rebase::step(mvcc);
            let is_large = rebase::rewritten_bytes(mvcc) - rewritten >= MEMORY_SAMPLE_BYTES;
            let has_grown = mvcc.stored_bytes() > stored + pass.allowed_bytes;
            let must_look = is_large || has_grown;
            if pass.slice.is_over(self.io.now()) || must_look || status != RebaseStatus::More {
                break status;
            }
        };
        pass.allowed_bytes = (pass.allowed_bytes + stored).saturating_sub(mvcc.stored_bytes());
        let earned = stored.saturating_sub(mvcc.stored_bytes()) * REBASE_SAVED_BYTE_NS;
        if !self.is_nearly_full(stored) {
            pass.rest += self.io.now().since(start) * REBASE_REST_RATIO;
        }
        pass.rest = pass.rest.saturating_sub(Duration::from_nanos(earned));
        pass.grown_bytes = (pass.grown_bytes + mvcc.stored_bytes()).saturating_sub(stored);
        if pass.must_sample_after(rebase::rewritten_bytes(mvcc) - rewritten) {
            // A defragmentation goes on dropping deleted bytes even if the process is full, as long
            // as the store does not grow.
            let is_retiring = rebase::is_retiring(mvcc);
            let may_grow = !is_retiring || pass.grown_bytes >= MEMORY_SAMPLE_BYTES;
            if may_grow && self.lacks_room_to_rebase() {
                rebase::abandon(mvcc);
                return if is_retiring {
                    Err(DefragmentStopped::Growth)
                } else {
                    Ok(RebaseStatus::Done)
                };
            }
        }
        Ok(status)
    }

    /// By how much a defragmentation may raise the stored size however full the member is, because
    /// some bases exist twice for a while.
    fn slack_bytes(&self) -> u64 {
        let (state, room) = (self.state.borrow(), self.room_bytes(100));
        let slack = (room / DEFRAGMENT_SLACK_DIVISOR).max(1);
        if state.alarms.no_space() || room == 0 {
            // A store that refuses writes already has nothing to lose.
            slack.max(state.stored_bytes() / DEFRAGMENT_FULL_SLACK_DIVISOR)
        } else if room < 2 * rebase::mean_base_bytes(&state.mvcc) {
            // Allow no growth, because the first step alone could fill the remaining room.
            0
        } else {
            slack
        }
    }

    /// By how much the stored size can grow until `percent` of the memory or the disk is used.
    fn room_bytes(&self, percent: u64) -> u64 {
        let left = |(used, most): (u64, u64)| (most / 100 * percent).saturating_sub(used);
        // A stored byte takes up to 1.25 bytes of memory, and is in two checkpoints.
        let memory = self.memory.map(|memory| left(memory.usage()[0]) / 5 * 4);
        let disk = (self.wal)().map(|wal| {
            let usage = wal.disk_usage(self.state.borrow().checkpoint_bytes());
            // The usage is an estimate, and the WAL may refuse writes a little earlier.
            usage
                .into_iter()
                .map(|usage| left(usage) / 9 * 4)
                .fold(wal.growth_left_bytes(), u64::min)
        });
        memory.into_iter().chain(disk).min().unwrap_or(u64::MAX)
    }

    fn is_nearly_full(&self, stored_bytes: u64) -> bool {
        let margin = stored_bytes / REBASE_HURRY_DIVISOR;
        self.memory.is_some_and(|memory| memory.is_full_with(margin))
    }

    /// Smaller patches need new pages before the allocator can return the old ones.
    fn lacks_room_to_rebase(&self) -> bool {
        self.memory.is_some_and(MemoryGuard::is_process_full)
    }
}

impl Pass {
    fn new(now: MonoTime) -> Pass {
        let slice = TimeSlice::new(now, REBASE_STEPS_PER_SLICE_MAX);
        Pass { slice, rest: Duration::ZERO, grown_bytes: 0, allowed_bytes: 0, unsampled_bytes: 0 }
    }

    /// Takes the sleep time that has built up, once it is long enough to be worth a timer.
    fn take_rest(&mut self) -> Option<Duration> {
        (self.rest >= REBASE_REST_MIN).then(|| std::mem::take(&mut self.rest))
    }

    /// Counts rewritten `bytes`, and returns whether it is time to measure the process.
    fn must_sample_after(&mut self, bytes: u64) -> bool {
        let unsampled = self.unsampled_bytes + bytes;
        self.unsampled_bytes = if unsampled < MEMORY_SAMPLE_BYTES { unsampled } else { 0 };
        unsampled >= MEMORY_SAMPLE_BYTES
    }
}

fn is_half_full(memory: &MemoryGuard) -> bool {
    let [_, (resident, resident_max)] = memory.usage();
    resident >= resident_max / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_steps_add_up_to_a_rest_and_to_a_sample() {
        let (time, bytes) = (REBASE_REST_MIN / 2, MEMORY_SAMPLE_BYTES / 2);
        let mut pass = Pass::new(MonoTime(0));
        for (owed, rewritten, expected) in [
            (time, bytes, (None, false)),
            (time, 0, (Some(2 * time), false)),
            (time, bytes, (None, true)),
            (4 * time, 5 * bytes, (Some(5 * time), true)),
            (time, bytes, (None, false)),
        ] {
            pass.rest += owed;
            assert_eq!((pass.take_rest(), pass.must_sample_after(rewritten)), expected);
        }
    }

    #[test]
    fn a_defragmentation_outlasts_its_callers() {
        let rebaser = Rebaser::default();
        assert!(!rebaser.is_awaited());
        (0..100).for_each(|_| drop(rebaser.request()));
        assert!(rebaser.is_awaited());
        assert!(rebaser.next.borrow().len() < 10);
    }
}
