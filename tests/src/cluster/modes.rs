//! Runs in which `safe` and `unsafe-no-fsync` members work together, and change their mode at
//! restarts. They check what `docs/manual/durability.md` promises of such a cluster:
//!
//! - A member recovers only after a power cut that hit unsynced writes. `history` then accepts a
//!   loss or a fence only if a quorum has had such a power cut.
//! - Even then, every write survives that a `safe` voter has applied.
//! - During a move from etcd no member loses a write, whatever its flag says. It would not start.

use ringbolt_io::sim::Rng;

use super::options::Options;
use super::run::Run;
use crate::sim::oracle::Verdict;
use crate::sim::store::Mode;

/// Sets this generator apart from the run's own, which has the same seed.
const SEED_SALT: u64 = 0x6673_796e_6321;
/// One in this many restarts changes the member's mode.
const RESTARTS_PER_CHANGE: u64 = 3;

/// The situations that a batch of such runs is expected to reach.
pub(super) const SITUATIONS: [&str; 4] =
    ["to-safe", "to-no-fsync", "to-safe-after-loss", "losses-beside-safe"];

/// The generator of the modes, if the run has both. No other choice draws from it.
pub(super) fn generator(options: &Options) -> Option<Rng> {
    options.has_both_modes.then(|| Rng::new(options.seed ^ SEED_SALT))
}

impl Run {
    /// Chooses the mode of the process that is about to start.
    pub(super) fn choose_mode(&mut self, node: usize) {
        let (member, shared) = (&self.nodes[node].member, &self.shared);
        if let Some(rng) = &mut self.mode_rng {
            if !self.nodes[node].has_served {
                member.mode.set(if rng.coin() { Mode::Safe } else { Mode::NoFsync });
            } else if rng.below(RESTARTS_PER_CHANGE) > 0 {
                // The member keeps its mode.
            } else if member.mode.get() == Mode::Safe {
                member.mode.set(Mode::NoFsync);
                shared.count("to-no-fsync");
            } else {
                member.mode.set(Mode::Safe);
                shared.count("to-safe");
                if member.has_amnesia.get() {
                    shared.count("to-safe-after-loss");
                }
            }
            tracing::info!("m{node} has the mode {:?}", member.mode.get());
        }
        // Until the start has synced the WAL, the unsynced writes of the last process are at risk.
        let must_sync = shared.settings.is_mixed && !shared.mixed.may_have_finished();
        if member.mode.get() != Mode::Safe && !must_sync {
            member.wal_mode.set(member.mode.get());
        }
    }

    /// Tells the history what the safe voters have applied, which no later loss may take.
    pub(super) fn note_safe_writes(&self) {
        if self.mode_rng.is_none() {
            return;
        }
        for node in self.nodes.iter().filter(|node| !node.is_leaving) {
            let is_safe = node.member.wal_mode.get() == Mode::Safe;
            let Some(process) = node.member.serving().filter(|_| is_safe) else { continue };
            let status = process.replica.status();
            // A snapshot is applied before it is durable.
            if !status.is_learner && status.snapshots_installed == 0 {
                self.shared.history.borrow_mut().note_flushed(status.revision.0);
            }
        }
    }

    /// Counts a crash after which a quorum may have lost writes, although a member is safe.
    pub(super) fn count_loss_beside_safe(&self) {
        let is_safe = |node: usize| self.nodes[node].member.wal_mode.get() == Mode::Safe;
        if self.mode_rng.is_some()
            && self.amnesiacs() >= self.amnesiacs_for_loss()
            && self.current().into_iter().any(is_safe)
        {
            self.shared.count("losses-beside-safe");
        }
    }

    /// A member that reports a loss helps to excuse a fence, so its report must have a cause. A
    /// removed member may have been ahead of a fence.
    pub(super) fn check_recoveries(&self) -> Verdict {
        let has_no_cause = |index: &usize| {
            let node = &self.nodes[*index];
            let has_cause = node.may_have_lost || node.is_leaving || self.bad_disk == Some(*index);
            node.member.has_amnesia.get() && !has_cause
        };
        match self.mode_rng.as_ref().and_then(|_| (0..self.nodes.len()).find(has_no_cause)) {
            Some(node) => Err(format!("durability: m{node} recovers, but has synced every write")),
            None => Ok(()),
        }
    }
}
