//! Draws the feature gates `FollowerCommit` and `LostMachineDetection` for each process. So members
//! with and without them work together, and a member can change its settings at a restart.

use ringbolt_io::sim::Rng;

use super::run::Run;

/// Mixed into the seed, so that this generator differs from the run's main generator.
const SEED_SALT: u64 = 0x6761_7465;
/// One in this many runs varies the feature gate. Most runs leave it on, because one member with
/// `FollowerCommit` off disables its fast paths for the whole cluster.
const RUNS_PER_GATED_RUN: u64 = 4;
/// In a run that varies the feature gate, one in this many processes has it turned off.
const STARTS_PER_GATED_START: u64 = 3;

/// The situations that a batch of runs is expected to reach.
pub(super) const SITUATIONS: [&str; 2] = ["gate-turned-off", "gate-turned-on"];

/// The random generator for the feature gate, or `None` if this run leaves the gate on. It is
/// separate, so that it does not change the run's other random choices.
pub(super) fn generator(seed: u64) -> Option<Rng> {
    let mut rng = Rng::new(seed ^ SEED_SALT);
    (rng.below(RUNS_PER_GATED_RUN) == 0).then_some(rng)
}

/// Chooses the gates of the process that is about to start.
pub(super) fn choose(run: &mut Run, node: usize) {
    let Some(rng) = &mut run.gate_rng else { return };
    let is_on = rng.below(STARTS_PER_GATED_START) > 0;
    let has_detector = rng.below(STARTS_PER_GATED_START) > 0 && run.shared.settings.has_detector;
    tracing::info!("m{node} has FollowerCommit={is_on}, LostMachineDetection={has_detector}");
    run.nodes[node].member.has_detector.set(has_detector);
    let was_on = run.nodes[node].member.has_shortcuts.replace(is_on);
    if was_on != is_on && run.nodes[node].has_served {
        run.shared.count(SITUATIONS[usize::from(is_on)]);
    }
}
