//! Decides whether a follower has enough memory to accept more entries.
//!
//! A committed entry in the log must be applied, and every restart replays it. So an entry that
//! would get the process killed for lack of memory must be kept out of the log. The NOSPACE alarm
//! normally prevents such entries, but it comes too late for a member that is behind. That member
//! may have a lower memory limit than its peers. Or one keyspace replays its inserts before another
//! replays the deletes that made room for them.
//!
//! Such a member has *outgrown* its memory. It stops accepting entries, and asks for a snapshot
//! that fits. That is not possible during a move from etcd, whose leader sends none on request.
//!
//! This module reads the clock, the size of the state and the memory in use, and changes only its
//! own fields.
//!
//! Invariants:
//! - IN1 Only a member that has a memory limit can outgrow its memory.
//! - IN2 A member counts as outgrown only while it is catching up on committed entries, so no
//!   quorum is waiting for it to store them.

use std::cell::Cell;

use ringbolt_consensus::Message;
use ringbolt_io::MonoTime;

use crate::limits::{
    MEMORY_BUFFERS_PER_FOLLOWER, MEMORY_ENTRY_GROWTH_FACTOR, MEMORY_RETURN_TIME,
    RAFT_LOG_MEMORY_MODE_FACTOR, RAFT_LOG_UNAPPLIED_BYTES_MAX,
};
use crate::state::State;
use crate::store::config::{Mode, ReplicaConfig};
use crate::store::memory_limit::MemoryGuard;

#[derive(Default)]
pub(in crate::replica) struct Intake {
    /// Since when this follower has taken no entries, because it has outgrown its memory.
    outgrown_since: Cell<Option<MonoTime>>,
    /// Until this time, the process may still hold the memory of a state that a snapshot has
    /// replaced.
    returning_until: Cell<MonoTime>,
}

/// What a follower knows when entries arrive.
pub(in crate::replica) struct Facts<'a> {
    pub(in crate::replica) config: &'a ReplicaConfig,
    pub(in crate::replica) state: &'a State,
    pub(in crate::replica) memory: Option<&'a MemoryGuard>,
    pub(in crate::replica) clock: &'a dyn Fn() -> MonoTime,
    /// The size of Raft's log in memory.
    pub(in crate::replica) log_bytes: u64,
    /// Whether committed entries are not applied yet.
    pub(in crate::replica) is_applying: bool,
    pub(in crate::replica) is_mixed: bool,
}

impl Intake {
    /// Whether the entries of `append` must wait until this member has freed memory. Freeing it
    /// never depends on a further entry. `ahead` bytes of this turn's entries are not in the log
    /// yet.
    pub(in crate::replica) fn lacks_memory(
        &self,
        own: &Facts<'_>,
        append: &Message,
        ahead: usize,
    ) -> bool {
        let backlog = own.log_bytes.saturating_sub(log_bytes_max(own.config));
        if !own.state.is_loaded()
            || backlog > RAFT_LOG_UNAPPLIED_BYTES_MAX
            || (own.is_applying && backlog > follower_bytes(own.config))
        {
            return true;
        }
        let since = self.outgrown_since.take();
        let memory = own.memory.filter(|_| append.index < append.commit); // IN2
        let Some(memory) = memory else { return false };
        // Wait for a pending history removal. A member that catches up gets the writes that reuse a
        // compaction's space right after that compaction. A removal that waits for a reader is not
        // awaited, because a quorum may need this member.
        let mvcc = &own.state.mvcc;
        let removable = mvcc.removable_bytes();
        if removable > 0 && memory.is_full_with(removable) && !mvcc.removal_is_blocked() {
            return true;
        }
        let logged = if own.is_applying { own.log_bytes } else { 0 };
        let unapplied = (logged + ahead as u64) * MEMORY_ENTRY_GROWTH_FACTOR;
        if memory.must_await_loads(unapplied) {
            return true;
        }
        let is_far_behind = append.index + (append.entries.len() as u64) < append.commit;
        // An etcd leader sends no snapshot on request; see `mixed::alarm`.
        if !own.is_mixed
            && (memory.is_overfull(unapplied) || (is_far_behind && memory.is_process_critical()))
        {
            self.outgrown_since.set(since.or(Some((own.clock)())));
        }
        self.outgrown_since.get().is_some()
    }

    /// The size of the largest snapshot that fits, if this member has outgrown its memory and
    /// waiting has not helped.
    pub(in crate::replica) fn wanted_snapshot_bytes(
        &self,
        memory: Option<&MemoryGuard>,
        clock: impl Fn() -> MonoTime,
    ) -> Option<u64> {
        self.outgrown_since.get().filter(|since| clock().since(*since) >= MEMORY_RETURN_TIME)?;
        Some(memory.expect("IN1: it has outgrown a limit").room_bytes())
    }

    /// Ends the outgrown state, because this member leads or has installed a snapshot.
    pub(in crate::replica) fn note_caught_up(&self) {
        self.outgrown_since.set(None);
    }

    /// A state that a snapshot has replaced is being freed.
    pub(in crate::replica) fn note_freeing(&self, now: MonoTime) {
        self.returning_until.set(now + MEMORY_RETURN_TIME);
    }

    /// Whether the process may be full only because a replaced state is still being freed.
    pub(in crate::replica) fn is_returning(&self, now: MonoTime) -> bool {
        now < self.returning_until.get()
    }
}

/// The limit on the bytes of entries that are in flight to a follower, and on those that wait there
/// to be applied.
pub(in crate::replica) fn follower_bytes(config: &ReplicaConfig) -> u64 {
    config.buffer_bytes().saturating_mul(MEMORY_BUFFERS_PER_FOLLOWER)
}

/// The limit on the bytes of applied entries that a leader keeps in memory.
pub(in crate::replica) fn log_bytes_max(config: &ReplicaConfig) -> u64 {
    let factor = if config.mode == Mode::Memory { RAFT_LOG_MEMORY_MODE_FACTOR } else { 1 };
    (config.raft_log_bytes_max * factor).min(config.buffer_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::MemoryLimit;
    use crate::replica::tests::harness::config;
    use crate::state::StateConfig;

    /// Only a member that is full and is catching up asks for a snapshot. The entries of the append
    /// follow index 10.
    #[test]
    fn only_a_full_member_that_is_behind_asks_for_a_snapshot() {
        let (config, state) = (config(Mode::Safe), State::new(StateConfig::default()));
        let guard = |resident| MemoryGuard::new(MemoryLimit::new(1 << 30, 0, resident).into());
        let (full, roomy) = (guard(|| 1 << 30), guard(|| 0));
        let own = Facts {
            config: &config,
            state: &state,
            memory: Some(&full),
            clock: &|| MonoTime(0),
            log_bytes: 0,
            is_applying: false,
            is_mixed: false,
        };
        for (case, own, commit, lacks, asks) in [
            ("behind", Facts { ..own }, 20, true, true),
            ("IN1", Facts { memory: None, ..own }, 20, false, false),
            ("IN2", Facts { ..own }, 10, false, false),
            ("room", Facts { memory: Some(&roomy), ..own }, 20, false, false),
            ("mixed", Facts { is_mixed: true, ..own }, 20, false, false),
            ("backlog", Facts { log_bytes: 1 << 40, ..own }, 10, true, false),
        ] {
            let intake = Intake::default();
            let append = Message { index: 10, commit, ..Message::default() };
            assert_eq!(intake.lacks_memory(&own, &append, 0), lacks, "{case}");
            let wanted = |after| intake.wanted_snapshot_bytes(own.memory, || MonoTime(0) + after);
            assert_eq!(wanted(MEMORY_RETURN_TIME / 2), None, "{case}");
            assert_eq!(wanted(MEMORY_RETURN_TIME).is_some(), asks, "{case}");
            intake.note_caught_up();
            assert_eq!(wanted(MEMORY_RETURN_TIME), None, "{case}");
        }
    }
}
