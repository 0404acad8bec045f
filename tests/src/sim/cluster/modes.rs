//! Runs in which `safe` and `unsafe-no-fsync` members work together, and change their mode at
//! restarts. They check what `docs/reference/durability.md` promises of such a cluster:
//!
//! - A member has to recover lost entries from its peers only after a power cut that hit unsynced
//!   writes. `history` accepts lost writes, or the revision jump (fence) after them, only if a
//!   quorum has had such a power cut.
//! - Even then, every write survives that a `safe` voter has applied.
//! - During a move from etcd no member loses a write, whatever its fsync flag says. A member that
//!   had lost one would refuse to start.

use ringbolt_io::sim::Rng;

use super::options::Options;
use super::run::Run;
use crate::sim::oracle::Verdict;
use crate::sim::store::Mode;

/// Mixed into the seed, so that this generator differs from the run's main generator.
const SEED_SALT: u64 = 0x6673_796e_6321;
/// One in this many restarts changes the member's mode.
const RESTARTS_PER_CHANGE: u64 = 3;

/// The situations that a batch of runs with mixed fsync modes is expected to reach.
pub(super) const SITUATIONS: [&str; 4] =
    ["to-safe", "to-no-fsync", "to-safe-after-loss", "losses-beside-safe"];

/// The random generator for the fsync modes, if the run has both. It is separate, so that it does
/// not change the run's other random choices.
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
        // A change to safe mode counts only once the start has synced the WAL. Until then, the
        // unsynced writes of the last process are at risk.
        let must_sync = shared.settings.is_mixed && !shared.mixed.may_have_finished();
        if member.mode.get() != Mode::Safe && !must_sync {
            member.wal_mode.set(member.mode.get());
        }
    }

    /// Tells the history which revisions the voters in safe mode have applied. Those must survive
    /// any later loss.
    pub(super) fn note_safe_writes(&self) {
        if self.mode_rng.is_none() {
            return;
        }
        for node in self.nodes.iter().filter(|node| !node.is_leaving) {
            let is_safe = node.member.wal_mode.get() == Mode::Safe;
            let Some(process) = node.member.serving().filter(|_| is_safe) else { continue };
            let status = process.replica.status();
            // Skip a member that has installed a snapshot, which is applied before it is durable.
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

    /// Checks that a member reports lost entries only if it can have lost some. Such a report helps
    /// to excuse a revision jump (fence), so a false one could hide a bug. A member that is being
    /// removed is exempt, because its log may have been ahead of a fence.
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
