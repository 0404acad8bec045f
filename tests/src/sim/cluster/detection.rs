//! The episode that tests the failure detector. It must replace a leader whose machine has
//! vanished, but not a leader that is paused, is on a lossy network or has one bad link.
//!
//! In every case the probes must keep their leases, and the oracle checks their reads.

use std::time::Duration;

use ringbolt_engine::replica::Status;
use ringbolt_io::sim::{CrashKind, LinkShape, MachineId};

use super::episodes::UNTIL_HEALED;
use super::options::Fault;
use super::probes::{Bounds, Probes};
use super::run::Run;
use crate::sim::oracle::Verdict;

/// How soon a new leader must have committed an entry, on links of up to 5 ms in each direction.
const REPLACEMENT_TIME_MAX: Duration = Duration::from_millis(450);
/// How long the network drops out. It is long enough for a verdict, and too short for a timeout.
const DROP_OUT_MS: (u64, u64) = (250, 700);
const DROP_OUTS: usize = 3;
/// The length of a pause that the election timeout allows for.
const PAUSE_MS: (u64, u64) = (300, 700);
/// The share of packets that a lossy link loses.
const LOSS_PPM: (u64, u64) = (10_000, 50_000);
/// How long links are lossy or cut.
const BAD_LINK_TIME: Duration = Duration::from_secs(4);
/// The time for the effects of a fault to show, and for a new leader's round trip to be measured.
const CALM_TIME: Duration = Duration::from_secs(1);
const BOUNDS: Bounds = Bounds { write: Duration::from_secs(5), renewal: Duration::from_secs(5) };

/// Each case, with the name of its coverage counter.
type Case = (fn(&mut Run, &mut Probes, usize) -> Verdict, &'static str);
const CASES: [Case; 5] = [
    (vanish, "leader-vanished"),
    (drop_out, "leader-dropped-out"),
    (pause, "leader-paused"),
    (lose_packets, "links-lossy"),
    (cut_one_link, "one-link-cut"),
];
/// Counts the vanished leaders that had to be replaced within [`REPLACEMENT_TIME_MAX`].
const REPLACED_EARLY: &str = "replaced-early";
/// Counts the series of drop-outs that ended with a detector that had backed off.
const BACKED_OFF: &str = "backed-off";

/// The situations that a batch of runs is expected to reach in this episode.
pub(super) fn situations() -> Vec<&'static str> {
    CASES.iter().map(|(_, name)| *name).chain([REPLACED_EARLY, BACKED_OFF]).collect()
}

/// Draws the length of a drop-out of a machine's whole network.
pub(super) fn draw_drop_out(run: &mut Run) -> Duration {
    run.elections(1) * u32::try_from(run.rng.between(DROP_OUT_MS)).expect("a small number") / 1000
}

/// Draws a link that loses a few percent of its packets.
pub(super) fn draw_lossy_link(run: &mut Run) -> LinkShape {
    let loss_ppm = u32::try_from(run.rng.between(LOSS_PPM)).expect("below a million");
    LinkShape { loss_ppm, ..LinkShape::default() }
}

/// Runs one case of the episode.
pub(super) fn episode(run: &mut Run, mut probes: Probes) -> Verdict {
    let (case, name) = CASES[run.rng.index(CASES.len())];
    run.enter(format!("before the case {name}"));
    probes.begin_reading(run.world.now());
    run.probe_for(&probes, BOUNDS, CALM_TIME)?;
    let Some(leader) = run.leader() else { return Ok(()) };
    run.enter(format!("in the case {name}, in which m{leader} led at first"));
    case(run, &mut probes, leader)?;
    run.shared.count(name);
    Ok(())
}

/// The leader's machine loses its power, or only its network.
fn vanish(run: &mut Run, probes: &mut Probes, leader: usize) -> Verdict {
    let must_be_early = are_detectors_on(run) && !statuses(run).any(|it| has_backed_off(&it));
    probes.remove(leader);
    run.isolate(&[leader], UNTIL_HEALED);
    if run.rng.coin() && run.may_crash(leader, CrashKind::Power) {
        run.crash(leader, CrashKind::Power, UNTIL_HEALED);
    }
    let vanished = run.world.now();
    if must_be_early {
        run.run_for(REPLACEMENT_TIME_MAX)?;
        if run.leader().is_none_or(|it| it == leader) {
            return Err(run.unavailable("the vanished leader has no successor in time"));
        }
        run.shared.count(REPLACED_EARLY);
    }
    run.probe_until(probes, BOUNDS, UNTIL_HEALED, || probes.are_served_after(vanished)).map(drop)
}

/// The network of each leader drops out briefly. That may cost one election, during which no member
/// may refuse a call for lack of a leader.
fn drop_out(run: &mut Run, probes: &mut Probes, first: usize) -> Verdict {
    let term = run.highest_term();
    let replicas: Vec<_> = run.nodes.iter().filter_map(|node| node.member.serving()).collect();
    let refuses = || {
        replicas.iter().any(|it| !it.replica.has_leader() && !it.replica.status().is_failing_over)
    };
    let mut terms = Vec::new();
    for _ in 0..DROP_OUTS {
        let (leader, span) = (run.leader().unwrap_or(first), draw_drop_out(run));
        run.isolate(&[leader], span);
        if run.probe_until(probes, BOUNDS, span + CALM_TIME, refuses)? {
            return Err(run.unavailable("a member would answer that it has no leader"));
        }
        terms.push(run.highest_term());
    }
    // A split vote takes several terms, so count the drop-outs that have changed the term.
    terms.retain(|it| *it != term);
    terms.dedup();
    if terms.len() > 1 {
        return Err(run.unavailable("the drop-outs have caused several elections"));
    }
    if statuses(run).any(|it| has_backed_off(&it)) {
        run.shared.count(BACKED_OFF);
    }
    Ok(())
}

fn pause(run: &mut Run, probes: &mut Probes, leader: usize) -> Verdict {
    let span = Duration::from_millis(run.rng.between(PAUSE_MS));
    run.world.pause(MachineId(leader), span);
    run.paused_until = run.world.now() + span;
    expect_no_election(run, probes, span)
}

fn lose_packets(run: &mut Run, probes: &mut Probes, _: usize) -> Verdict {
    let shape = draw_lossy_link(run);
    for node in run.current() {
        run.shape_links(node, BAD_LINK_TIME, shape);
    }
    // Retransmissions may outlast the election timeout, so only the detector is judged.
    let verdicts = |run: &Run| statuses(run).map(|it| it.lost_machines).sum::<u64>();
    let before = verdicts(run);
    run.probe_for(probes, Bounds { write: Duration::MAX, ..BOUNDS }, BAD_LINK_TIME)?;
    match verdicts(run) == before {
        true => Ok(()),
        false => Err(run.unavailable("lost packets were taken for a lost machine")),
    }
}

fn cut_one_link(run: &mut Run, probes: &mut Probes, leader: usize) -> Verdict {
    let mut followers = run.current();
    followers.retain(|node| *node != leader);
    let follower = followers[run.rng.index(followers.len())];
    probes.remove(follower);
    for (from, to) in [(leader, follower), (follower, leader)] {
        run.disturbances.cut(&mut run.world, from, to, BAD_LINK_TIME);
    }
    expect_no_election(run, probes, BAD_LINK_TIME)
}

fn expect_no_election(run: &mut Run, probes: &Probes, span: Duration) -> Verdict {
    let term = run.highest_term();
    run.probe_for(probes, BOUNDS, span + CALM_TIME)?;
    if run.highest_term() == term { Ok(()) } else { Err(run.unavailable("an election was held")) }
}

/// Whether every member has the feature gate on, and is near enough to the others to use it.
fn are_detectors_on(run: &Run) -> bool {
    !run.shared.settings.faults.0.contains(&Fault::Zones)
        && run.current().iter().all(|node| run.nodes[*node].member.has_detector.get())
}

fn has_backed_off(status: &Status) -> bool {
    !status.detector_backoff.is_zero()
}

fn statuses(run: &Run) -> impl Iterator<Item = Status> {
    run.nodes.iter().filter_map(|node| Some(node.member.serving()?.replica.status()))
}
