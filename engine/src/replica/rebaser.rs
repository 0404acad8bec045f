//! Runs the store's rebase (`mvcc/rebase/`) in time slices: slowly when one is due, and at once for
//! a defragmentation. As in etcd, a defragmentation goes on if its client leaves.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::local::{Notify, Promise, receipt};

use super::Replica;
use super::time_slice::TimeSlice;
use crate::limits::{
    COMPACTION_BLOCKED_POLL_INTERVAL, MEMORY_PROCESS_BYTES, MEMORY_SAMPLE_BYTES,
    REBASE_HURRY_DIVISOR, REBASE_POLL_INTERVAL, REBASE_REST_MIN, REBASE_REST_RATIO,
    REBASE_SAVED_BYTE_NS, REBASE_SLICE_MIN, REBASE_STEPS_PER_SLICE_MAX,
};
use crate::mvcc::rebase::{self, RebaseStatus, Relocation, Seeds};
use crate::store::memory_limit::MemoryGuard;

/// Why a defragmentation has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefragmentStopped {
    /// It made the store grow near the memory limit.
    Memory,
    /// Its checkpoint could not be written. That is tried again.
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

/// The time and the memory that one pass has used.
struct Pass {
    slice: TimeSlice,
    /// The rest that is owed for its work.
    rest: Duration,
    /// By how much it has raised the stored size above its lowest.
    grown_bytes: u64,
    /// What it has rewritten since the process was last measured.
    unsampled_bytes: u64,
}

impl Replica {
    /// Waits until the compacted history has been removed, also from the bases, and the values have
    /// moved to better bases. A checkpoint follows, for which this does not wait.
    ///
    /// # Errors
    /// Memory is short. Some bases with compacted history are left.
    pub async fn defragment(&self) -> Result<(), DefragmentStopped> {
        let (promise, done) = receipt();
        self.rebaser.next.borrow_mut().retain(Promise::is_awaited);
        self.rebaser.next.borrow_mut().push(promise);
        self.rebaser.requested.notify();
        done.await.expect("the replica keeps the promise")
    }

    /// As [`Replica::defragment`], and waits for the checkpoint if a restart without it could bring
    /// a base back.
    ///
    /// # Errors
    /// Memory is short, or the checkpoint has failed.
    pub async fn defragment_durably(&self) -> Result<(), DefragmentStopped> {
        let has_bases = self.state.borrow().mvcc.bases_count() > 0;
        self.defragment().await?;
        let is_done = !has_bases || self.checkpointer.renewed().await;
        is_done.then_some(()).ok_or(DefragmentStopped::Disk)
    }
}

/// The task that runs all passes.
pub(super) async fn run(replica: Rc<Replica>) {
    let Rebaser { requested, next, current } = &replica.rebaser;
    loop {
        if next.borrow().is_empty() {
            replica.io.timeout(REBASE_POLL_INTERVAL, requested.notified()).await;
        }
        if !next.borrow().is_empty() {
            current.swap(next);
            let result = run_defragmentation(&replica).await;
            current.take().into_iter().for_each(|waiter| waiter.fulfil(result));
        } else if rebase::is_due(&replica.state.borrow().mvcc) && !lacks_room_to_rebase(&replica) {
            run_paced_rebase(&replica).await;
        }
        relocate_if_fragmented(&replica).await;
    }
}

async fn run_defragmentation(replica: &Replica) -> Result<(), DefragmentStopped> {
    replica.history_removed().await;
    // This may make the room that the pass needs.
    relocate(replica).await;
    loop {
        let installed = replica.cluster.counters.get().snapshots_installed;
        rebase::begin_defragment(&mut replica.state.borrow_mut().mvcc);
        let mut pass = new_pass(replica);
        pass.slice.boost();
        while advance_rebase(replica, &mut pass).await? {}
        // A snapshot brings the leader's bases, and a reload brings back this member's.
        if !replica.state.borrow().is_loaded() {
            replica.io.sleep(REBASE_POLL_INTERVAL).await;
        } else if installed == replica.cluster.counters.get().snapshots_installed {
            break;
        }
    }
    // The checkpoint may have bases even if the state has none.
    replica.checkpointer.renew();
    Ok(())
}

/// Gives way to a defragmentation, which covers the same values.
async fn run_paced_rebase(replica: &Replica) {
    let is_hurried = is_nearly_full(replica, replica.state.borrow().stored_bytes());
    let seeds = if is_hurried { Seeds::All } else { Seeds::Current };
    rebase::begin(&mut replica.state.borrow_mut().mvcc, seeds);
    let mut pass = new_pass(replica);
    while replica.rebaser.next.borrow().is_empty()
        && advance_rebase(replica, &mut pass).await == Ok(true)
    {
        if pass.rest >= REBASE_REST_MIN {
            let rest = std::mem::take(&mut pass.rest);
            replica.io.timeout(rest, replica.rebaser.requested.notified()).await;
            // The pass may take minutes, in which the memory could fill.
            relocate_if_fragmented(replica).await;
            pass.slice = new_pass(replica).slice;
        }
    }
}

/// Relocates if the process takes more than the stores' sizes explain.
async fn relocate_if_fragmented(replica: &Replica) {
    let is_fragmented = |memory: &MemoryGuard| {
        let [(stores, _), (resident, _)] = memory.usage();
        resident > stores + MEMORY_PROCESS_BYTES
    };
    let is_due = Relocation::is_due(&replica.state.borrow().mvcc);
    if is_due && replica.memory.as_ref().is_some_and(is_fragmented) {
        relocate(replica).await;
    }
}

/// Rests as a rebase does, unless a defragmentation waits or the process has half of its memory.
async fn relocate(replica: &Replica) {
    let (io, Rebaser { next, current, .. }) = (&replica.io, &replica.rebaser);
    let mut relocation = Relocation::begin(&mut replica.state.borrow_mut().mvcc);
    let mut pass = new_pass(replica);
    loop {
        let start = io.now();
        let step = relocation.step(&mut replica.state.borrow_mut().mvcc);
        let Some(copied_bytes) = step else { return };
        pass.rest += io.now().since(start) * REBASE_REST_RATIO;
        pass.unsampled_bytes += copied_bytes as u64;
        if pass.unsampled_bytes >= MEMORY_SAMPLE_BYTES {
            pass.unsampled_bytes = 0;
            if replica.memory.as_ref().is_some_and(MemoryGuard::is_process_critical) {
                // The emptied pages are resident until they are purged.
                io.sleep(REBASE_REST_MIN).await;
            }
        }
        if !next.borrow().is_empty() || !current.borrow().is_empty() {
            pass.slice.boost();
        } else if pass.rest >= REBASE_REST_MIN {
            let rest = std::mem::take(&mut pass.rest).min(REBASE_POLL_INTERVAL);
            if !replica.memory.as_ref().is_some_and(is_half_full) {
                io.sleep(rest).await;
                pass = new_pass(replica);
            }
        }
        if pass.slice.is_over(io.now()) {
            io.yield_background().await;
            pass.slice.begin(io.now());
        }
    }
}

fn is_half_full(memory: &MemoryGuard) -> bool {
    let [_, (resident, resident_max)] = memory.usage();
    resident >= resident_max / 2
}

fn new_pass(replica: &Replica) -> Pass {
    let slice = TimeSlice::new(replica.io.now(), REBASE_STEPS_PER_SLICE_MAX);
    Pass { slice, rest: Duration::ZERO, grown_bytes: 0, unsampled_bytes: 0 }
}

/// Runs one time slice and yields. Returns false once the pass has ended.
async fn advance_rebase(replica: &Replica, pass: &mut Pass) -> Result<bool, DefragmentStopped> {
    let status = rebase_slice(replica, pass);
    if let Some(memory) = &replica.memory {
        // This only reports the new size: without an applied write there is no shortage.
        let _ = memory.after_apply(&mut replica.state.borrow_mut());
    }
    match status? {
        RebaseStatus::More => replica.io.yield_background().await,
        RebaseStatus::Blocked => replica.io.sleep(COMPACTION_BLOCKED_POLL_INTERVAL).await,
        RebaseStatus::Done => return Ok(false),
    }
    Ok(true)
}

fn rebase_slice(replica: &Replica, pass: &mut Pass) -> Result<RebaseStatus, DefragmentStopped> {
    let mvcc = &mut replica.state.borrow_mut().mvcc;
    let (start, stored, rewritten) =
        (replica.io.now(), mvcc.stored_bytes(), rebase::rewritten_bytes(mvcc));
    pass.slice.begin(start);
    pass.slice.extend_to(start + REBASE_SLICE_MIN);
    let status = loop {
        let status = rebase::step(mvcc);
        let is_large = rebase::rewritten_bytes(mvcc) - rewritten >= MEMORY_SAMPLE_BYTES;
        if pass.slice.is_over(replica.io.now()) || is_large || status != RebaseStatus::More {
            break status;
        }
    };
    let earned = stored.saturating_sub(mvcc.stored_bytes()) * REBASE_SAVED_BYTE_NS;
    if !is_nearly_full(replica, stored) {
        pass.rest += replica.io.now().since(start) * REBASE_REST_RATIO;
    }
    pass.rest = pass.rest.saturating_sub(Duration::from_nanos(earned));
    pass.grown_bytes = (pass.grown_bytes + mvcc.stored_bytes()).saturating_sub(stored);
    pass.unsampled_bytes += rebase::rewritten_bytes(mvcc) - rewritten;
    if pass.unsampled_bytes >= MEMORY_SAMPLE_BYTES {
        pass.unsampled_bytes = 0;
        // Deleted bytes are removed even in a full process, unless the store grows.
        let is_retiring = rebase::is_retiring(mvcc);
        let may_grow = !is_retiring || pass.grown_bytes >= MEMORY_SAMPLE_BYTES;
        if may_grow && lacks_room_to_rebase(replica) {
            rebase::abandon(mvcc);
            return if is_retiring {
                Err(DefragmentStopped::Memory)
            } else {
                Ok(RebaseStatus::Done)
            };
        }
    }
    Ok(status)
}

fn is_nearly_full(replica: &Replica, stored_bytes: u64) -> bool {
    let margin = stored_bytes / REBASE_HURRY_DIVISOR;
    replica.memory.as_ref().is_some_and(|memory| memory.is_full_with(margin))
}

/// Smaller patches need new pages before the allocator can return the old ones.
fn lacks_room_to_rebase(replica: &Replica) -> bool {
    replica.memory.as_ref().is_some_and(MemoryGuard::is_process_full)
}
