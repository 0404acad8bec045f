//! Bad batches at the end of a member's WAL, which its start drops.
//!
//! - Bit rot in the last write of one member must lose no acknowledged write.
//! - After a power cut of all members, a quorum elects a leader by itself, unless a member of it
//!   cannot tell its torn write from such damage. The counters show how often that happens.

use std::time::Duration;

use ringbolt_io::sim::{CrashKind, MachineId};

use super::clients;
use super::options::up_to;
use super::run::Run;
use crate::sim::last_write::{Flip, interrupted_writes};
use crate::sim::store::Mode;

/// The counters of power cuts that hit all members: those in which a disk has lost a part of what
/// it was writing, those after which a member doubts its log, and those that need all voters back.
pub(super) const BLACKOUTS: [&str; 3] =
    ["blackouts-in-a-write", "blackouts-with-doubt", "blackouts-needing-all"];
/// The largest value that is being written when the power fails.
const VALUE_BYTES_MAX: usize = 12 * 1024;
/// The power fails at most this long after a put was sent, when its writes are still in flight.
const CUT_DELAY_MAX: Duration = Duration::from_micros(700);
/// Longer than it takes for the writes of a killed process to land.
const LATE_WRITES_TIME: Duration = Duration::from_millis(100);
/// Election timeouts within which a quorum that needs nobody else has a leader.
const QUORUM_ELECTIONS_MAX: u32 = 20;

/// Marks a member that has just crashed, if that may have torn its last write.
pub(super) fn note_tear(run: &Run, node: usize) {
    let (member, count) =
        (&run.nodes[node].member, interrupted_writes(&run.world, MachineId(node)));
    if member.interrupted_writes.replace(count) != count {
        member.may_doubt.set(true);
    }
}

/// The number of members that have lost entries, or may believe so.
pub(super) fn doubters(run: &Run) -> usize {
    let members = run.current().into_iter().map(|node| &run.nodes[node].member);
    members.filter(|member| member.has_amnesia.get() || member.may_doubt.get()).count()
}

/// Kills a member and flips a bit of its last write, if no other member lacks anything.
pub(super) fn rot(run: &mut Run, node: usize) -> Result<bool, String> {
    let is_only_damage = run.bad_disk.is_none_or(|bad| bad == node) && run.may_damage();
    // The simulated disk damages only synced blocks.
    if !is_only_damage || run.shared.settings.setup.mode != Mode::Safe {
        return Ok(false);
    }
    run.crash(node, CrashKind::Process, 2 * LATE_WRITES_TIME);
    run.nodes[node].member.has_amnesia.set(true);
    run.run_for(LATE_WRITES_TIME)?;
    let (machine, directory) = (MachineId(node), &run.shared.settings.setup.directory);
    let flip = Flip::in_last_write(&run.world, &mut run.rng, machine, directory);
    Ok(flip.map(|flip| flip.apply(&mut run.world, machine)).is_some())
}

/// Cuts the power of all members while they write, and starts only a quorum of them at first.
pub(super) fn blackout(run: &mut Run) -> Result<bool, String> {
    if run.shared.settings.setup.mode != Mode::Safe || run.bad_disk.is_some() {
        return Ok(false);
    }
    run.check_all_serve()?;
    let mut all = run.current();
    // A member that has missed a membership change may not know the others.
    let is_calm = run.nodes.len() == all.len() && run.nodes.iter().all(|it| !it.may_fail);
    let Some(leader) = run.leader().filter(|_| is_calm) else { return Ok(false) };
    let bytes = run.rng.index(VALUE_BYTES_MAX);
    let put = run.unique_put(bytes.max(super::probes::VALUE_BYTES));
    clients::submit(&run.shared, &run.nodes[leader].member, put, drop);
    let delay = up_to(&mut run.rng, CUT_DELAY_MAX);
    run.run_for(delay)?;
    let first = run.rng.index(all.len());
    all.rotate_left(first);
    let (quorum, wait) = (&all[..=all.len() / 2], run.elections(QUORUM_ELECTIONS_MAX));
    for node in &all {
        let down = if quorum.contains(node) { Duration::ZERO } else { 2 * wait };
        run.crash(*node, CrashKind::Power, down);
    }
    let (is_torn, end) = (doubters(run) > 0, run.world.now() + wait);
    let mut has_doubted = false;
    while run.leader().is_none() && run.world.now() < end {
        run.run_for(run.elections(1) / 4)?;
        has_doubted |= quorum.iter().any(|node| run.nodes[*node].member.is_recovering());
    }
    let needs_all = run.leader().is_none();
    if needs_all && !(is_torn && has_doubted) {
        return Err(format!("progress: {quorum:?} elect nobody{}", run.describe()));
    }
    let counted = BLACKOUTS.into_iter().zip([is_torn, has_doubted, needs_all]);
    counted.filter(|(_, holds)| *holds).for_each(|(name, _)| run.shared.count(name));
    run.check_all_serve()?;
    Ok(true)
}
