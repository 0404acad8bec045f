//! Checks whether one peer has the same keys as this member, by comparing their `HashKV` hashes.
//!
//! Both etcd and Ringbolt serve the hash at `GET /members/hashkv`. But Ringbolt answers only other
//! Ringbolt members. If its hash were wrong, etcd would raise CORRUPT, and so stop the writes of
//! the healthy members too. This module calls the peer and reads what `Comparer` lists. It changes
//! nothing.
//!
//! Invariants:
//! - MH1 Two hashes are compared only if they cover the same revisions.
//! - MH2 A peer's lower revision counts as a difference only if the peer has applied all entries
//!   that this member had when the round began.
//! - MH3 A hash that a peer has kept from a compaction is requested by its revision. For revision
//!   0, etcd would stall to compute a fresh hash.
//! - MH4 Two hashes count as different only if both were computed before the move from etcd was
//!   finished. Finishing it removes the record of a revision bump from the hash (`Mvcc::bump`).

use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::time::Duration;

use ringbolt_io::Io;
use serde_json::{Value, json};

use super::requests::await_applied;
use super::roster::Roster;
use super::tally::{Opinion, Peer};
use crate::error::Reason;
use crate::limits::{ETCD_HASH_ATTEMPTS_MAX, ETCD_HASH_TIME_MAX};
use crate::mvcc::{HashKv, KeyRange};
use crate::peer::etcd::{HASH_PATH, Request, Response};
use crate::peer::{LocalFuture, Network, Protocol};
use crate::replica::sleep_while;
use crate::replica::turn::View;
use crate::state::State;
use crate::types::{MemberId, Revision};

const FUTURE_REVISION: &str = "mvcc: required revision is a future revision";

pub(super) struct Comparer<'a> {
    pub(super) io: &'a Io,
    pub(super) network: &'a Network,
    pub(super) state: &'a RefCell<State>,
    pub(super) view: &'a Cell<View>,
    pub(super) tick: Duration,
    pub(super) roster: Box<dyn Fn() -> Roster + 'a>,
    /// On a leader, the index up to which a peer has the log.
    pub(super) matched: Box<dyn Fn(MemberId) -> Option<u64> + 'a>,
    /// Waits until all that is committed is applied here; `None` without a leader.
    pub(super) read_index: Box<dyn Fn() -> LocalFuture<'a, Option<()>> + 'a>,
    pub(super) hash_kv: Box<dyn Fn(i64) -> LocalFuture<'a, Result<HashKv, Reason>> + 'a>,
}

enum Answer {
    /// With the peer's current revision.
    Hash(HashKv, i64),
    FutureRevision,
}

/// One round of comparisons, which asks the peers for freshly computed hashes at one revision.
pub(super) struct Round {
    revision: i64,
    /// The term and the leader when the round began.
    leadership: (u64, u64),
    /// The etcd members that know the entry of that revision to be committed.
    informed: Vec<MemberId>,
    own: Option<HashKv>,
}

impl Round {
    /// Whether the peer's revision alone proves that its keys differ from ours (MH2). `own` and
    /// `leadership` were read after the peer had answered.
    fn rules_out(&self, theirs: i64, has_applied: bool, own: i64, leadership: (u64, u64)) -> bool {
        theirs > own || (theirs < self.revision && has_applied && leadership == self.leadership)
    }
}

impl Comparer<'_> {
    /// Begins a round at the current revision, once this member has caught up. `None` without a
    /// leader.
    pub(super) async fn begin(&self) -> Option<Round> {
        (self.read_index)().await?;
        let (view, revision) = (self.view.get(), self.state.borrow().mvcc.revision().0);
        let mut informed = (self.roster)().ids(|it| it.protocol == Protocol::Etcd);
        informed.retain(|id| id.0 == view.leader || (self.matched)(*id) >= Some(view.applied));
        // A second read index makes the leader send heartbeats, which tell the `informed` members
        // the commit index.
        (self.read_index)().await?;
        Some(Round { revision, leadership: (view.term, view.leader), informed, own: None })
    }

    /// Compares this member's hash with that of `peer`. `None` if the two cannot be compared now.
    pub(super) async fn compare(&self, round: &mut Round, peer: &Peer) -> Option<Opinion> {
        let (theirs, current, has_applied) = self.fetch(round, peer).await?;
        // After this, no healthy member has applied more than this one.
        (self.read_index)().await?;
        let (view, revision) = (self.view.get(), self.state.borrow().mvcc.revision().0);
        if round.rules_out(current, has_applied, revision, (view.term, view.leader)) {
            return Some(Opinion::Differs(theirs));
        }
        if round.own.and_then(|own| are_equal(own, theirs)).is_none() {
            round.own = (self.hash_kv)(self.fresh(theirs.hash_revision)).await.ok();
        }
        if !self.judge(round.own?, theirs).await? {
            let is_reliable = peer.protocol == Protocol::Native
                || !may_have_leftovers(&self.state.borrow(), theirs);
            return is_reliable.then_some(Opinion::Differs(theirs));
        }
        let is_behind = current < round.revision;
        Some(if is_behind { Opinion::Behind(theirs) } else { Opinion::Equal(theirs) })
    }

    /// Whether two hashes are equal. `None` if they prove nothing (MH1, MH4).
    pub(super) async fn judge(&self, own: HashKv, theirs: HashKv) -> Option<bool> {
        if are_equal(own, theirs)? {
            return Some(true);
        }
        // Catch up before calling it a difference: the peer may have applied the end of the move
        // before this member (MH4).
        (self.read_index)().await?;
        self.state.borrow().is_mixed().then_some(false)
    }

    /// Returns the peer's hash and revision, and whether it had applied all that this member had. A
    /// peer that does not reach the round's revision is finally asked for the hash at its own
    /// revision.
    async fn fetch(&self, round: &Round, peer: &Peer) -> Option<(HashKv, i64, bool)> {
        for attempt in 1..=ETCD_HASH_ATTEMPTS_MAX {
            let has_applied = peer.protocol == Protocol::Native
                || (await_applied(self.network, peer.id).await?
                    && round.informed.contains(&peer.id));
            let revision =
                if attempt < ETCD_HASH_ATTEMPTS_MAX { self.fresh(round.revision) } else { 0 };
            match self.ask(peer, revision).await? {
                Answer::Hash(hash, current) => return Some((hash, current, has_applied)),
                Answer::FutureRevision => self.io.sleep(self.tick).await,
            }
        }
        None
    }

    /// The revision to ask for to get a freshly computed hash: 0 in place of the compacted
    /// revision, for which only one side may return a hash that it has kept.
    fn fresh(&self, revision: i64) -> i64 {
        if revision == self.state.borrow().mvcc.compacted().0 { 0 } else { revision }
    }

    /// The hash that a follower has kept of the second-to-last compaction. That revision is learned
    /// from the hash of the last compaction, which a follower that has restarted since has to
    /// compute.
    pub(super) async fn earlier_kept(&self, follower: &Peer) -> Option<HashKv> {
        let last = Some(self.state.borrow().mvcc.compacted().0).filter(|last| *last > 0)?;
        let earlier = self.kept(follower, last).await?.compact_revision;
        self.kept(follower, Some(earlier).filter(|it| (1..last).contains(it))?).await
    }

    /// The hash that the peer has kept of a compaction. A later compaction must have followed,
    /// because etcd would otherwise compute what it lacks.
    pub(super) async fn kept(&self, peer: &Peer, revision: i64) -> Option<HashKv> {
        assert!(revision > 0, "MH3: {revision}");
        if peer.protocol == Protocol::Etcd {
            await_applied(self.network, peer.id).await?.then_some(())?;
        }
        match self.ask(peer, revision).await? {
            Answer::Hash(hash, _) => Some(hash),
            Answer::FutureRevision => None,
        }
    }

    /// Asks `peer` for its hash at `revision`, and waits for as long as the peer keeps its link.
    async fn ask(&self, peer: &Peer, revision: i64) -> Option<Answer> {
        let request =
            Request::new(&format!("GET {HASH_PATH}"), json!({"revision": revision}).to_string());
        let is_linked = || self.network.active_since(peer.id) == Some(peer.since);
        let gone = sleep_while(self.io, self.tick, is_linked);
        let asked = self.network.ask_etcd(peer.id, request, ETCD_HASH_TIME_MAX);
        let response = ringbolt_io::local::until_cancelled(gone, asked).await?.ok()?;
        if response.body.starts_with(FUTURE_REVISION.as_bytes()) {
            return Some(Answer::FutureRevision);
        }
        let json: Value = serde_json::from_slice(&response.body).ok()?;
        // A field that is zero is left out.
        let number = |value: &Value| value.as_i64().unwrap_or(0);
        let hash = HashKv {
            hash: number(&json["hash"]).try_into().ok()?,
            compact_revision: number(&json["compact_revision"]),
            hash_revision: number(&json["hash_revision"]),
        };
        let current = number(&json["header"]["revision"]).max(hash.hash_revision);
        (response.status == 200 && hash.hash_revision > 0 && is_linked())
            .then_some(Answer::Hash(hash, current))
    }

    /// Answers a Ringbolt peer, once this member has applied all that was committed.
    pub(super) async fn serve(&self, body: &[u8]) -> Option<Response> {
        let revision = serde_json::from_slice::<Value>(body).ok()?["revision"].as_i64()?;
        (self.read_index)().await?;
        let HashKv { hash, compact_revision, hash_revision } = match (self.hash_kv)(revision).await
        {
            Err(Reason::FutureRevision) => return Some(Response::new(400, FUTURE_REVISION)),
            other => other.ok()?,
        };
        let header = json!({"revision": self.state.borrow().mvcc.revision().0});
        let body = json!({"header": header, "hash": hash, "compact_revision": compact_revision,
                      "hash_revision": hash_revision});
        Some(Response::new(200, body.to_string()))
    }
}

/// Whether two hashes are equal. `None` unless they cover the same revisions (MH1).
fn are_equal(one: HashKv, other: HashKv) -> Option<bool> {
    (HashKv { hash: other.hash, ..one } == other).then_some(one == other)
}

/// Whether etcd's hash may include compacted records that it has yet to remove. That happens if no
/// key is live, and the hash then proves no difference.
fn may_have_leftovers(state: &State, hash: HashKv) -> bool {
    let (at, mut is_empty) = (Revision(hash.hash_revision), true);
    if at >= state.mvcc.compacted() {
        state.mvcc.visit(&KeyRange::everything(), at, &mut |_| {
            is_empty = false;
            ControlFlow::Break(())
        });
    }
    is_empty && hash.compact_revision > 0
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::peer::{Dialer, Transport};
    use crate::replica::tests::harness::Harness;
    use crate::state::{Command, StateConfig};
    use crate::types::{RaftIndex, Term};

    struct NoDialer;

    impl Dialer for NoDialer {
        fn dial<'a>(&'a self, _: &'a str) -> LocalFuture<'a, std::io::Result<Rc<dyn Transport>>> {
            unreachable!("no peer is asked")
        }
    }

    /// Hashes from before and after the end of the move are not reported as different (MH4). In
    /// this test, the member applies a committed `Finish` only when it asks for the read index.
    #[test]
    fn the_end_of_the_move_is_no_difference() {
        let bumped = || {
            let mut state = State::new(StateConfig::default());
            state.mvcc.imported_bump = Some(Revision::FIRST);
            state.begin_mixed();
            state
        };
        let finish = |state: &mut State| state.apply(RaftIndex(1), Term(1), &Command::Finish).ok();
        let mut peer = bumped();
        let before = peer.mvcc.hash_now();
        finish(&mut peer).expect("it applies");
        let after = peer.mvcc.hash_now();
        // The two hashes, and whether `Finish` is committed.
        let rows = [
            (before, before, false, Some(true)),
            (before, after, false, Some(false)),
            (before, after, true, None),
            (after, before, true, None),
        ];
        for row @ (own, theirs, is_finished, expected) in rows {
            let found = Harness::new(1).run(|io| async move {
                let state = RefCell::new(bumped());
                let catch_up = || {
                    if is_finished { finish(&mut state.borrow_mut()).map(drop) } else { Some(()) }
                };
                let network = Network::new(io.clone(), Rc::new(NoDialer));
                let comparer = Comparer {
                    io: &io,
                    network: &network,
                    state: &state,
                    view: &Cell::default(),
                    tick: Duration::ZERO,
                    roster: Box::new(|| Roster::of("rr")),
                    matched: Box::new(|_| None),
                    read_index: Box::new(|| Box::pin(std::future::ready(catch_up()))),
                    hash_kv: Box::new(|_| unreachable!("both hashes are given")),
                };
                comparer.judge(own, theirs).await
            });
            assert_eq!(found, expected, "MH4: {row:?}");
        }
    }

    #[test]
    fn a_revision_differs_only_where_no_delay_explains_it() {
        let round = Round { revision: 10, leadership: (3, 1), informed: vec![], own: None };
        // The peer's revision, whether it had applied all, and the term. This member is now at 12.
        let rows = [
            (10, true, 3, false),
            (12, true, 3, false),
            (13, false, 4, true),
            (9, true, 3, true),
            (9, false, 3, false),
            (9, true, 4, false),
        ];
        for row @ (theirs, has_applied, term, differs) in rows {
            assert_eq!(
                round.rules_out(theirs, has_applied, 12, (term, 1)),
                differs,
                "MH2: {row:?}"
            );
        }
    }

    #[test]
    fn hashes_of_other_revisions_prove_nothing() {
        let own = HashKv { hash: 1, compact_revision: 5, hash_revision: 9 };
        let rows =
            [(1, 5, 9, Some(true)), (2, 5, 9, Some(false)), (2, 4, 9, None), (1, 5, 8, None)];
        for (hash, compact_revision, hash_revision, expected) in rows {
            let theirs = HashKv { hash, compact_revision, hash_revision };
            assert_eq!(are_equal(own, theirs), expected, "MH1: {theirs:?}");
        }
    }
}
