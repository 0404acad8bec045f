//! A scenario (episode) in which one of two followers is lost while the other is lagging, slow or
//! distant.
//!
//! The leader and the remaining follower are still a quorum. Writes have to wait for that follower,
//! but reads and renewals need only its heartbeats, so they must go on promptly, as in etcd.
//!
//! Before it is lost, the healthy follower acknowledges writes to clients that the leader may not
//! have committed yet. A compare-only transaction or a snapshot at the leader must include these
//! writes, because in etcd the leader always commits first. The exception is a snapshot while the
//! remaining follower's disk hangs: it may lack them if it comes with a warning.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::mvcc::ExportForm;
use ringbolt_engine::replica::{Replica, leader_barrier, snapshot_barrier};
use ringbolt_engine::state::{read, validate};
use ringbolt_io::sim::{CrashKind, Hang, LinkShape, MachineId};
use ringbolt_proto::etcdserverpb::{Compare, TxnRequest};

use super::clients;
use super::disturbances::Remedy;
use super::episodes::UNTIL_HEALED;
use super::member::Process;
use super::options::{Fault, up_to};
use super::probes::{Bounds, KEY, Probes, VALUE_BYTES};
use super::run::Run;
use super::sickness::narrow;
use crate::sim::oracle::Verdict;
use crate::sim::request::Response;
use crate::sim::store::Mode;

/// The longest that reads and lease renewals may be delayed. It allows for the interval between
/// probe requests, a round trip to a distant follower, and either two slow flushes or the send
/// buffers of a low-bandwidth link.
const PROMPT_LAG_MAX: Duration = Duration::from_millis(2500);
/// How long probe requests are sent while only the leader and one follower are left.
const BARE_TIME: Duration = Duration::from_secs(4);
/// A lagging follower has a link of 1 Mbit/s, and a backlog that takes 8 s on that link.
const LAGGING_BYTES_PER_S: u64 = 125_000;
const BACKLOG_VALUES: usize = 25;
const BACKLOG_VALUE_BYTES: usize = 40_000;
/// The added latency of a distant follower, in each direction.
const DISTANT_MS: (u64, u64) = (50, 300);
/// The added latency of the healthy follower's acknowledgements.
const ACKNOWLEDGEMENT_MS: (u64, u64) = (5, 150);
/// The time in which the leader must notice that a follower's disk has stopped.
const NOTICE_TIME: Duration = Duration::from_secs(1);
/// The time limit for a put through the healthy follower.
const PUT_TIME_MAX: Duration = Duration::from_secs(5);

/// What is wrong with the follower that remains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handicap {
    /// The follower's low-bandwidth link is busy with a burst of writes.
    Lagging,
    /// The follower was cut off during a burst of writes, and catches up over a low-bandwidth link.
    Returning,
    SlowDisk,
    HungDisk,
    Distant,
    /// The follower's disk hangs just when the last write arrives. No leader can foresee that, so
    /// reads may stall, but the leader's answers must still be current.
    Stalling,
}

/// Each handicap, with the name of the coverage counter for its episodes.
const HANDICAPS: [(Handicap, &str); 6] = [
    (Handicap::Lagging, "lagging"),
    (Handicap::Returning, "returning"),
    (Handicap::Distant, "distant"),
    (Handicap::SlowDisk, "on-slow-disk"),
    (Handicap::HungDisk, "on-hung-disk"),
    (Handicap::Stalling, "stalling"),
];
/// This many entries at the start of `HANDICAPS` need no disk, and so also work in memory mode.
const DISKLESS_HANDICAPS: usize = 3;

/// What the leader is asked right after a follower has acknowledged a write.
#[derive(Clone, Copy, Debug)]
enum Question {
    Comparison,
    Snapshot,
}

const KILLED: &str = "other-killed";
const STOPPED: &str = "other-stopped";
const CUT_OFF: &str = "other-cut-off";
/// Coverage counters for the cases in which the leader had not yet applied an acknowledged write
/// when it was asked, and its answer still included that write.
const COMPARED: &str = "comparisons-delayed";
const EXPORTED: &str = "snapshots-delayed";

/// The situations that a batch of runs is expected to reach in this episode.
pub(super) fn situations() -> Vec<&'static str> {
    let others = [KILLED, STOPPED, CUT_OFF, COMPARED, EXPORTED];
    HANDICAPS.iter().map(|(_, name)| *name).chain(others).collect()
}

/// Runs the episode in a cluster of three.
pub(super) fn episode(run: &mut Run, mut probes: Probes, leader: usize) -> Verdict {
    let mut followers = run.current();
    followers.retain(|node| *node != leader);
    let (lost, kept) = (followers.remove(run.rng.index(2)), followers[0]);
    let has_disk = run.shared.settings.setup.mode != Mode::Memory;
    let choices = if has_disk { HANDICAPS.len() } else { DISKLESS_HANDICAPS };
    let (handicap, counter) = HANDICAPS[run.rng.index(choices)];
    // An episode asks only one kind of question, or none, so that one failure does not hide others.
    let question = [Question::Comparison, Question::Snapshot].get(run.rng.index(3)).copied();
    run.enter(format!("while m{leader} leads, m{kept} is {handicap:?} and m{lost} is lost"));
    probes.remove(lost);
    // A follower serves a read only after it has applied the log. Unless it is merely distant, its
    // own handicap delays that, so do not probe through it.
    if handicap != Handicap::Distant {
        probes.remove(kept);
    }
    probes.begin_reading(run.world.now());
    let lag_max = if handicap == Handicap::Stalling { Duration::MAX } else { PROMPT_LAG_MAX };
    let bounds = Bounds { write: Duration::MAX, renewal: lag_max };

    let latency = Duration::from_millis(run.rng.between(ACKNOWLEDGEMENT_MS));
    run.world.shape_link(MachineId(lost), MachineId(leader), |it| it.latency = latency);
    run.disturbances.end_after(&run.world, UNTIL_HEALED, Remedy::RestoreLink(lost, leader));
    let warm_up = impose(run, handicap, kept, leader);
    run.probe_for(&probes, bounds, warm_up)?;
    for _ in 0..run.rng.below(3) {
        let revision = acknowledge_put(run, &probes, bounds, lost)?;
        ask_leader(run, leader, question, handicap, revision);
    }
    if handicap == Handicap::Stalling {
        run.change_disk(kept, UNTIL_HEALED, |disk| disk.hang = Some(Hang::Changes));
    }
    let revision = acknowledge_put(run, &probes, bounds, lost)?;
    lose(run, lost);
    ask_leader(run, leader, question, handicap, revision);
    run.probe_for(&probes, bounds, BARE_TIME)?;
    run.shared.count(counter);
    Ok(())
}

/// Gives `node` its handicap. Returns the time until the other follower is lost.
fn impose(run: &mut Run, handicap: Handicap, node: usize, leader: usize) -> Duration {
    let warm_up = up_to(&mut run.rng, 2 * NOTICE_TIME) * u32::from(run.rng.below(3) > 0);
    match handicap {
        Handicap::Lagging | Handicap::Returning => {
            // Pause the other clients: their compactions would shrink the backlog.
            run.shared.are_clients_paused.set(true);
            run.shape_links(node, UNTIL_HEALED, narrow(LAGGING_BYTES_PER_S));
            for _ in 0..BACKLOG_VALUES {
                let put = run.unique_put(BACKLOG_VALUE_BYTES);
                clients::submit(&run.shared, &run.nodes[leader].member, put, drop);
            }
        }
        Handicap::SlowDisk => run.sicken(node, Fault::SlowDisk, UNTIL_HEALED),
        Handicap::HungDisk => run.sicken(node, Fault::HungDisk, UNTIL_HEALED),
        Handicap::Distant => {
            let latency = Duration::from_millis(run.rng.between(DISTANT_MS));
            run.shape_links(node, UNTIL_HEALED, LinkShape { latency, ..LinkShape::default() });
        }
        Handicap::Stalling => {}
    }
    match handicap {
        Handicap::Returning => {
            run.isolate(&[node], NOTICE_TIME / 2);
            run.world.break_connections(MachineId(node), MachineId(leader));
            warm_up + 2 * NOTICE_TIME
        }
        Handicap::HungDisk => warm_up + NOTICE_TIME,
        _ => warm_up,
    }
}

/// Sends a put through `node`, and returns its revision at the moment of the response.
fn acknowledge_put(
    run: &mut Run,
    probes: &Probes,
    bounds: Bounds,
    node: usize,
) -> Result<i64, String> {
    let (put, revision) = (run.unique_put(VALUE_BYTES), Rc::new(Cell::new(None)));
    let result = revision.clone();
    clients::submit(&run.shared, &run.nodes[node].member, put, move |outcome| {
        if let Ok(Response::Put(response)) = outcome {
            result.set(response.header.map(|header| header.revision));
        }
    });
    run.probe_until(probes, bounds, PUT_TIME_MAX, || revision.get().is_some())?;
    revision.get().ok_or_else(|| run.unavailable(&format!("a put through m{node} fails")))
}

/// Ends the process of `node`, or cuts it off.
fn lose(run: &mut Run, node: usize) {
    let how = match run.rng.below(3) {
        0 if run.may_crash(node, CrashKind::Power) => {
            run.isolate(&[node], UNTIL_HEALED);
            run.crash(node, CrashKind::Power, UNTIL_HEALED);
            KILLED
        }
        1 if run.stop(node, UNTIL_HEALED) => STOPPED,
        _ => {
            run.isolate(&[node], UNTIL_HEALED);
            CUT_OFF
        }
    };
    run.shared.count(how);
}

/// Sends `question` to the leader. It may wait or fail, but if it answers while it still leads, the
/// answer must include the revision `acknowledged`.
fn ask_leader(
    run: &Run,
    leader: usize,
    question: Option<Question>,
    handicap: Handicap,
    acknowledged: i64,
) {
    let (shared, member) = (run.shared.clone(), run.nodes[leader].member.clone());
    let (Some(question), Some(Process { io, replica, .. })) = (question, member.serving()) else {
        return;
    };
    let (before, situation) = (replica.status(), run.episodes.situation.clone());
    let is_disk_hung = matches!(handicap, Handicap::HungDisk | Handicap::Stalling);
    io.spawn("question", async move {
        let (shown, counter) = match question {
            Question::Comparison => (compare(&replica).await, COMPARED),
            Question::Snapshot => (export(&replica, is_disk_hung).await, EXPORTED),
        };
        let after = replica.status();
        let Some(shown) = shown.filter(|_| after.is_leader && after.term == before.term) else {
            return;
        };
        if shown < acknowledged {
            let found = format!(
                "freshness: the leader's {question:?} is of revision {shown}, but \
                 {acknowledged} was acknowledged before, {situation}"
            );
            shared.record(&member, Err(found));
        } else if before.revision.0 < acknowledged {
            shared.count(counter);
        }
    });
}

/// Runs a transaction that only compares, as the server would, and returns its revision.
async fn compare(replica: &Replica) -> Option<i64> {
    let compare = vec![Compare { key: KEY.into(), ..Compare::default() }];
    let txn = TxnRequest { compare, ..TxnRequest::default() };
    match validate::is_serializable(&txn) {
        true => leader_barrier(replica).await.ok()?,
        false => replica.read_barrier().await.ok()?,
    }
    Some(read::txn(&replica.state(), &txn).ok()?.header?.revision)
}

/// Begins a snapshot as the server would, and returns its revision. Returns `None` if it fails, or
/// if it may be stale because a disk hangs and the quorum has not confirmed it.
async fn export(replica: &Rc<Replica>, is_disk_hung: bool) -> Option<i64> {
    let is_confirmed = snapshot_barrier(replica).await.ok()?;
    if is_disk_hung && !is_confirmed {
        return None;
    }
    Some(replica.begin_export(ExportForm::Whole, "probe").ok()?.header().revision.0)
}
