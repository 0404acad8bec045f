//! Lets followers replace a leader whose machine has vanished, long before the election timeout.
//!
//! A silent leader may only be busy or paused, but its kernel then still acknowledges TCP segments.
//! So a follower that has missed a heartbeat sends pings, and asks its own kernel whether anything
//! has come back. If nothing has for several rounds, it *suspects* the leader and tells the other
//! members. Raft hears of this only when a quorum suspects the leader, which then counts as lost,
//! like a process that has died (`loss`).
//!
//! ```text
//! heard ── a heartbeat is late ──► probing ── no segment arrives ──► suspecting
//!   ▲                                 │                                │    │ a quorum suspects
//!   └──────── a segment arrives ──────┴────────────────────────────────┘    ▼
//!                      backing off ◄── the same process answers soon ──── verdict
//! ```
//!
//! Invariants:
//! - FD1 A suspicion has no effect on Raft unless a quorum shares it.
//! - FD2 Silence is counted in rounds of pings, so a pause of this process adds nothing to it.
//! - FD3 Every member that reaches a wrong verdict backs off. Any two quorums share a member, so
//!   the others need not be told.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;
use ringbolt_io::net::Segments;

use super::frame::Frame;
use super::network::{Event, Network};
use crate::limits::{
    DETECTOR_BACKOFF_DOUBLINGS_MAX, DETECTOR_BACKOFF_TIMEOUTS, DETECTOR_INTERVAL_DIVISOR,
    DETECTOR_INTERVAL_MIN, DETECTOR_RETURN_TIMEOUTS, DETECTOR_ROUND_TRIP_DIVISOR, DETECTOR_ROUNDS,
    DETECTOR_SEGMENTS_MIN, DETECTOR_SUSPICION_ROUNDS,
};
use crate::types::MemberId;

/// The failure detector of one keyspace. The replica tells it which leader to watch.
#[derive(Default)]
pub(crate) struct Detector {
    watched: Cell<Option<Watched>>,
    on_watched: Notify,
    /// `None` while the leader is heard.
    silence: Cell<Option<Silence>>,
    /// The term whose leader each peer has suspected last, and when the peer said so.
    suspicions: RefCell<BTreeMap<MemberId, (u64, MonoTime)>>,
    /// The latest verdict, for as long as it can turn out to be wrong.
    verdict: Cell<Option<Verdict>>,
    verdicts_count: Cell<u64>,
    backoff: Cell<Backoff>,
}

/// A leader whose machine is watched.
#[derive(Clone, Copy)]
pub(crate) struct Watched {
    pub(crate) leader: MemberId,
    pub(crate) term: u64,
    pub(crate) pace: Pace,
}

/// How soon and how often a silent leader is pinged.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// The silence after which the first round begins.
    delay: Duration,
    interval: Duration,
}

/// What the rounds of pings have shown so far.
#[derive(Clone, Copy)]
struct Silence {
    /// The kernel's counters at the latest round.
    segments: Segments,
    /// The rounds in a row after which no segment had arrived.
    rounds: u32,
    /// The segments that are known to have left without an answer. The kernel's own count falls
    /// when it merges them into one retransmission.
    unanswered: u64,
}

/// A quorum has suspected the process `run` of `leader`.
#[derive(Clone, Copy)]
struct Verdict {
    leader: MemberId,
    run: u64,
    term: u64,
    at: MonoTime,
    is_wrong: bool,
}

/// The time for which the detector is off after a wrong verdict.
#[derive(Clone, Copy, Default)]
struct Backoff {
    until: MonoTime,
    length: Duration,
}

impl Detector {
    /// Sets the leader to watch. With `None`, only the election timeout applies.
    pub(crate) fn watch(&self, watched: Option<Watched>) {
        let before = self.watched.replace(watched);
        if before.map(|it| it.term) != watched.map(|it| it.term) {
            self.silence.take();
        }
        if watched.is_some() {
            self.on_watched.notify();
        }
    }

    /// How many leaders this process has given up because their machines were silent.
    pub(crate) fn verdicts_count(&self) -> u64 {
        self.verdicts_count.get()
    }

    /// For how much longer the detector is off because of a wrong verdict.
    pub(crate) fn backoff_left(&self, now: MonoTime) -> Duration {
        self.backoff.get().until.since(now)
    }
}

impl Pace {
    /// The pace for a link with this round trip. `None` if the leader is distant, or if the
    /// election timeout is so short that little could be gained.
    pub(crate) fn new(
        heartbeat: Duration,
        election: Duration,
        round_trip: Duration,
    ) -> Option<Pace> {
        let interval =
            (election / DETECTOR_INTERVAL_DIVISOR).max(DETECTOR_INTERVAL_MIN) + round_trip / 2;
        let pace = Pace { delay: heartbeat + interval, interval };
        let is_near = round_trip <= election / DETECTOR_ROUND_TRIP_DIVISOR;
        (is_near && pace.patience() <= election / 2).then_some(pace)
    }

    /// The silence after which the leader is suspected.
    fn patience(self) -> Duration {
        self.delay + self.interval * DETECTOR_ROUNDS
    }
}

impl Silence {
    /// The state after one more round, at whose end the kernel has counted `segments`.
    fn after(before: Option<Silence>, segments: Segments) -> Silence {
        let Some(before) = before.filter(|it| it.segments.received == segments.received) else {
            return Silence { segments, rounds: 0, unanswered: segments.unacknowledged };
        };
        let sent = segments.unacknowledged.saturating_sub(before.segments.unacknowledged);
        Silence { segments, rounds: before.rounds + 1, unanswered: before.unanswered + sent }
    }

    /// Pings that never left prove nothing. A closed receive window holds them back, and so does
    /// the small congestion window of a lossy link.
    fn is_suspicious(self) -> bool {
        self.rounds >= DETECTOR_ROUNDS && self.unanswered >= DETECTOR_SEGMENTS_MIN
    }
}

impl Backoff {
    /// The backoff after a wrong verdict at `now`. It doubles while the network stays unreliable,
    /// so that regular drop-outs do not cost an election after each backoff.
    fn next(self, now: MonoTime, election: Duration) -> Backoff {
        let shortest = election * DETECTOR_BACKOFF_TIMEOUTS;
        let longest = shortest * (1 << DETECTOR_BACKOFF_DOUBLINGS_MAX);
        let is_repeated = now.since(self.until) < longest;
        let length =
            if is_repeated { (2 * self.length).clamp(shortest, longest) } else { shortest };
        Backoff { until: now + length, length }
    }
}

/// The task that pings a silent leader.
pub(crate) async fn watch_leader(network: Rc<Network>) {
    loop {
        match run_round(&network) {
            Some(pause) => network.io.sleep(pause).await,
            None => network.detector.on_watched.notified().await,
        }
    }
}

/// Pings the leader if it is silent. Returns the time until the next round, or `None` if no machine
/// can be watched now.
fn run_round(network: &Network) -> Option<Duration> {
    let detector = &network.detector;
    let before = detector.silence.take();
    let Watched { leader, term, pace } = detector.watched.get()?;
    let now = network.io.now();
    let link = network.link(leader).filter(|_| detector.backoff_left(now).is_zero())?;
    let quiet = now.since(link.last_heard());
    if quiet < pace.delay {
        return Some(pace.delay - quiet);
    }
    let silence = Silence::after(before, link.segments()?);
    detector.silence.set(Some(silence));
    let sent_bytes = link.ping_both();
    network.count(leader, |status| status.sent_bytes += sent_bytes as u64);
    if silence.is_suspicious() {
        for peer in network.connected().into_iter().filter(|peer| *peer != leader) {
            network.send(peer, &Frame::Suspicion(term));
        }
        judge(network, now);
    }
    Some(pace.interval)
}

/// Reports the leader as lost if this member and enough others suspect it (FD1).
fn judge(network: &Network, now: MonoTime) {
    let detector = &network.detector;
    let Some(Watched { leader, term, pace }) = detector.watched.get() else { return };
    let Some(link) = network.link(leader) else { return };
    // The leader may have been heard since the latest round.
    let quiet = now.since(link.last_heard());
    if quiet < pace.delay || !detector.silence.get().is_some_and(Silence::is_suspicious) {
        return;
    }
    let suspicions = detector.suspicions.borrow();
    let agrees = |id: MemberId| {
        suspicions.get(&id).is_some_and(|(of, at)| {
            *of == term && now.since(*at) <= pace.interval * DETECTOR_SUSPICION_ROUNDS
        })
    };
    let has_quorum = network.local.borrow().as_ref().is_some_and(|local| {
        let suspects = |id| id == local.identity.member_id || agrees(id);
        local.members.voters().filter(|it| suspects(it.id)).count() >= local.members.quorum()
    });
    if !has_quorum {
        return;
    }
    tracing::warn!(
        "leader-id" = %leader,
        term,
        keyspace = *network.keyspace.borrow(),
        silence = ?quiet,
        "the leader's machine has stopped answering a quorum, so the election begins early"
    );
    detector.verdict.set(Some(Verdict { leader, run: link.run, term, at: now, is_wrong: false }));
    detector.verdicts_count.update(|count| count + 1);
    detector.watch(None);
    network.push(leader, Event::Lost, 0);
}

/// Shows the detector a frame from the process `run` of a peer. Returns whether the replica gets
/// that frame.
pub(super) fn screen(network: &Network, from: MemberId, run: u64, frame: &Frame) -> bool {
    let detector = &network.detector;
    if let Frame::Suspicion(term) = frame {
        let now = network.io.now();
        let mut suspicions = detector.suspicions.borrow_mut();
        suspicions.retain(|peer, _| network.has_link(*peer));
        suspicions.insert(from, (*term, now));
        drop(suspicions);
        judge(network, now);
        return false;
    }
    let Some(verdict) = detector.verdict.get().filter(|it| (it.leader, it.run) == (from, run))
    else {
        return true;
    };
    let (now, election) = (network.io.now(), network.timeouts.get().election);
    let age = now.since(verdict.at);
    // After so long an absence, the election timeout would have deposed the leader too.
    if age > election * DETECTOR_RETURN_TIMEOUTS {
        detector.verdict.take();
        return true;
    }
    if !verdict.is_wrong {
        detector.verdict.set(Some(Verdict { is_wrong: true, ..verdict }));
        back_off(network, from, now);
    }
    // Let the election finish. A voter that followed the old leader again would refuse its vote to
    // a candidate that has already raised the term, and the cluster would have no leader for an
    // election timeout.
    let is_of_lost_term = matches!(frame, Frame::Raft(message) if message.term == verdict.term);
    !(is_of_lost_term && age < election / 2)
}

fn back_off(network: &Network, peer: MemberId, now: MonoTime) {
    let backoff = network.detector.backoff.get().next(now, network.timeouts.get().election);
    network.detector.backoff.set(backoff);
    tracing::warn!(
        "peer-id" = %peer,
        keyspace = *network.keyspace.borrow(),
        backoff = ?backoff.length,
        "the former leader's machine answers again, so it was only cut off or frozen; during the \
         backoff, a silent leader is replaced only after the election timeout"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_patience_grows_with_the_election_timeout_and_the_round_trip() {
        let ms = Duration::from_millis;
        for (heartbeat, election, round_trip, expected) in [
            (100, 1000, 0, Some(280)),
            (100, 1000, 10, Some(325)),
            (100, 1000, 11, None),
            (500, 5000, 0, Some(1400)),
            (500, 5000, 40, Some(1580)),
            (50, 500, 0, Some(230)),
            (20, 200, 0, None),
        ] {
            let pace = Pace::new(ms(heartbeat), ms(election), ms(round_trip));
            assert_eq!(pace.map(Pace::patience), expected.map(ms), "{election}, {round_trip}");
        }
    }

    #[test]
    fn only_pings_that_left_and_got_no_answer_are_suspicious() {
        let rising = [0, 2, 4, 6, 8, 10, 12, 14, 16];
        for (case, answered_round, unacknowledged, expected) in [
            ("no answer", None, rising, true),
            ("one answer", Some(1), rising, false),
            ("a closed window", None, [0, 1, 2, 2, 2, 2, 2, 2, 2], false),
            ("merged for a retransmission", None, [2, 4, 6, 2, 2, 2, 2, 2, 2], true),
        ] {
            let silence =
                (0..).zip(unacknowledged).fold(None, |before, (round, unacknowledged)| {
                    let received = 7 + u64::from(answered_round.is_some_and(|it| round >= it));
                    Some(Silence::after(before, Segments { received, unacknowledged }))
                });
            assert_eq!(silence.is_some_and(Silence::is_suspicious), expected, "{case}");
        }
    }

    #[test]
    fn the_backoff_doubles_until_the_network_has_been_calm_for_long() {
        let mut backoff = Backoff::default();
        let minutes = [1, 1, 60, 1, 1, 1, 1, 1, 400].map(|calm_minutes| {
            backoff = backoff.next(backoff.until + SECOND * 60 * calm_minutes, SECOND);
            backoff.length.as_secs() / 60
        });
        assert_eq!(minutes, [5, 10, 20, 40, 80, 160, 320, 320, 5]);
    }
}
