//! Whether a follower has the memory for more entries.
//!
//! An entry in the log is applied, also at every later start. So one that would get the process
//! killed must not enter it. That happens only to a member that is behind, whose alarm comes too
//! late: its limit is lower, or one keyspace meets its growth before another meets its deletes.
//! Such a member has *outgrown* its memory, and asks for a snapshot that fits.

use ringbolt_consensus::Message;

use super::unload;
use crate::limits::{
    MEMORY_BUFFERS_PER_FOLLOWER, MEMORY_ENTRY_GROWTH_FACTOR, MEMORY_RETURN_TIME,
    RAFT_LOG_UNAPPLIED_BYTES_MAX,
};
use crate::replica::Replica;
use crate::replica::turn::Core;

/// The entries that may be on their way to a follower, and those that may wait there.
pub(super) fn follower_bytes(replica: &Replica) -> u64 {
    replica.config.buffer_bytes().saturating_mul(MEMORY_BUFFERS_PER_FOLLOWER)
}

/// Whether the entries of `append` must wait until this member has freed memory. It never needs a
/// further entry for that. `ahead` bytes of this turn's entries are not in the log yet.
pub(super) fn lacks_memory(replica: &Replica, core: &Core, append: &Message, ahead: usize) -> bool {
    let backlog = core.node.log_bytes().saturating_sub(replica.log_bytes_max());
    let is_applying = core.applied < core.node.hard_state().commit;
    if !replica.state.borrow().is_loaded()
        || backlog > RAFT_LOG_UNAPPLIED_BYTES_MAX
        || (is_applying && backlog > follower_bytes(replica))
    {
        return true;
    }
    let outgrown = &replica.cluster.health.outgrown_since;
    let since = outgrown.take();
    // No quorum waits for entries that are committed.
    let memory = replica.memory.as_ref().filter(|_| append.index < append.commit);
    let Some(memory) = memory else { return false };
    // It meets the writes that took the place of a compaction's history at once. A removal that
    // waits for a reader is not awaited, because a quorum may need this member.
    let mvcc = &replica.state.borrow().mvcc;
    let removable = mvcc.removable_bytes();
    if removable > 0 && memory.is_full_with(removable) && !mvcc.removal_is_blocked() {
        return true;
    }
    let logged = if is_applying { core.node.log_bytes() } else { 0 };
    let unapplied = (logged + ahead as u64) * MEMORY_ENTRY_GROWTH_FACTOR;
    if memory.must_await_loads(unapplied) {
        return true;
    }
    let is_far_behind = append.index + (append.entries.len() as u64) < append.commit;
    // An etcd leader sends no snapshot on request; see `mixed::shortage`.
    if !replica.is_mixed()
        && (memory.is_overfull(unapplied) || (is_far_behind && memory.is_process_critical()))
    {
        outgrown.set(since.or(Some(replica.io.now())));
    }
    outgrown.get().is_some()
}

/// The size of the largest snapshot that this member asks for because of its memory, or 0.
pub(super) fn wanted_snapshot_bytes(replica: &Replica) -> u64 {
    if unload::needs_snapshot(replica) {
        return u64::MAX;
    }
    let since = replica.cluster.health.outgrown_since.get();
    let is_stuck = since.is_some_and(|since| replica.io.now().since(since) >= MEMORY_RETURN_TIME);
    let Some(memory) = replica.memory.as_ref().filter(|_| is_stuck) else { return 0 };
    if replica.cluster.network.should_warn("outgrown memory") {
        tracing::warn!(
            keyspace = replica.config.cluster.keyspace,
            "stored-bytes" = replica.state.borrow().stored_bytes(),
            "this member lacks the memory to catch up from the log, and waits for a snapshot that \
             fits; if none comes, give it the memory limit of the others, or delete keys \
             and compact through them"
        );
    }
    memory.room_bytes()
}
