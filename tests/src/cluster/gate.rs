//! Draws the feature gate `FollowerCommit` for each process, so that members with and without the
//! shortcuts work together, and change sides at restarts.

use ringbolt_io::sim::Rng;

use super::run::Run;

/// Sets this generator apart from the run's own, which has the same seed.
const SEED_SALT: u64 = 0x6761_7465;
/// One member without the shortcuts turns them off for all, so most runs keep the default.
const RUNS_PER_GATED_RUN: u64 = 4;
/// In such a run, one in this many processes has the gate turned off.
const STARTS_PER_GATED_START: u64 = 3;

/// The situations that a batch of runs is expected to reach.
pub(super) const SITUATIONS: [&str; 2] = ["gate-turned-off", "gate-turned-on"];

/// The generator of the gate, if the run draws it. No other choice draws from it.
pub(super) fn generator(seed: u64) -> Option<Rng> {
    let mut rng = Rng::new(seed ^ SEED_SALT);
    (rng.below(RUNS_PER_GATED_RUN) == 0).then_some(rng)
}

/// Chooses the gate of the process that is about to start.
pub(super) fn choose(run: &mut Run, node: usize) {
    let Some(rng) = &mut run.gate_rng else { return };
    let is_on = rng.below(STARTS_PER_GATED_START) > 0;
    tracing::info!("m{node} has FollowerCommit={is_on}");
    let was_on = run.nodes[node].member.has_shortcuts.replace(is_on);
    if was_on != is_on && run.nodes[node].has_served {
        run.shared.count(SITUATIONS[usize::from(is_on)]);
    }
}
