//! Compares this member's keys with those of one peer, by the hash of `HashKV`.
//!
//! Both kinds of member answer `GET /members/hashkv`. Ringbolt answers only Ringbolt, because etcd
//! would raise CORRUPT on a wrong hash, and stop the writes of members that are well.

use std::ops::ControlFlow;

use serde_json::{Value, json};

use super::calls::await_applied;
use super::tally::{Opinion, Peer};
use crate::error::Reason;
use crate::limits::{ETCD_HASH_ATTEMPTS_MAX, ETCD_HASH_TIME_MAX};
use crate::mvcc::{HashKv, KeyRange};
use crate::peer::Protocol;
use crate::peer::etcd::{HASH_PATH, Request, Response};
use crate::replica::Replica;
use crate::types::{MemberId, Revision};

const FUTURE_REVISION: &str = "mvcc: required revision is a future revision";

enum Answer {
    /// With the peer's current revision.
    Hash(HashKv, i64),
    FutureRevision,
}

/// The fresh hashes at one revision.
pub(super) struct Round<'a> {
    replica: &'a Replica,
    revision: i64,
    /// The term and the leader when the round began.
    leadership: (u64, u64),
    /// The etcd members that know the entry of that revision to be committed.
    informed: Vec<MemberId>,
    own: Option<HashKv>,
}

impl<'a> Round<'a> {
    /// `None` without a leader.
    pub(super) async fn begin(replica: &'a Replica) -> Option<Round<'a>> {
        replica.read_index().await.ok()?;
        let (view, revision) = (replica.view.get(), replica.state.borrow().mvcc.revision().0);
        let mut informed = replica.etcd_members();
        informed.retain(|id| {
            id.0 == view.leader || replica.core.borrow().node.matched(id.0) >= Some(view.applied)
        });
        // Its heartbeats carry the commit index.
        replica.read_index().await.ok()?;
        let leadership = (view.term, view.leader);
        Some(Round { replica, revision, leadership, informed, own: None })
    }

    /// `None` if the two cannot be compared now.
    pub(super) async fn compare(&mut self, peer: &Peer) -> Option<Opinion> {
        let replica = self.replica;
        let (theirs, current, has_applied) = self.fetch(peer).await?;
        // After this, no sound member has applied more than this one.
        replica.read_index().await.ok()?;
        let view = replica.view.get();
        let is_current = has_applied && (view.term, view.leader) == self.leadership;
        if current > replica.state.borrow().mvcc.revision().0
            || (current < self.revision && is_current)
        {
            return Some(Opinion::Differs(theirs));
        }
        if self.own_hash(theirs).await? != theirs {
            let is_reliable =
                peer.protocol == Protocol::Native || !may_have_leftovers(replica, theirs);
            return is_reliable.then_some(Opinion::Differs(theirs));
        }
        Some(if current < self.revision { Opinion::Behind(theirs) } else { Opinion::Equal(theirs) })
    }

    /// Returns the peer's hash and revision, and whether it had applied all that this member had.
    /// One that does not reach the round's revision is asked for its own.
    async fn fetch(&self, peer: &Peer) -> Option<(HashKv, i64, bool)> {
        let replica = self.replica;
        for attempt in 1..=ETCD_HASH_ATTEMPTS_MAX {
            let has_applied = peer.protocol == Protocol::Native
                || (await_applied(&replica.cluster.network, peer.id).await?
                    && self.informed.contains(&peer.id));
            let revision =
                if attempt < ETCD_HASH_ATTEMPTS_MAX { self.fresh(self.revision) } else { 0 };
            match ask(replica, peer, revision).await? {
                Answer::Hash(hash, current) => return Some((hash, current, has_applied)),
                Answer::FutureRevision => replica.io.sleep(replica.config.heartbeat_interval).await,
            }
        }
        None
    }

    /// What to ask for, since the compacted revision may give a kept hash on only one side.
    fn fresh(&self, revision: i64) -> i64 {
        if revision == self.replica.state.borrow().mvcc.compacted().0 { 0 } else { revision }
    }

    /// This member's hash of the revisions that `theirs` covers.
    async fn own_hash(&mut self, theirs: HashKv) -> Option<HashKv> {
        if !self.own.is_some_and(|own| covers_same(own, theirs)) {
            self.own = self.replica.hash_kv(self.fresh(theirs.hash_revision)).await.ok();
        }
        self.own.filter(|own| covers_same(*own, theirs))
    }
}

/// Whether the peer has kept the hash `own` of a compaction; `None` if it has kept none. A later
/// compaction must have followed, because etcd would otherwise compute what it lacks.
pub(super) async fn compare_kept(replica: &Replica, peer: &Peer, own: HashKv) -> Option<bool> {
    let theirs = kept(replica, peer, own.hash_revision).await?;
    covers_same(own, theirs).then_some(own == theirs)
}

/// The hash that a follower has kept of the last compaction but one. Only the hash of the last
/// names that revision, and a follower that has restarted since computes it instead.
pub(super) async fn earlier_kept(replica: &Replica, follower: &Peer) -> Option<HashKv> {
    let last = Some(replica.state.borrow().mvcc.compacted().0).filter(|last| *last > 0)?;
    let earlier = kept(replica, follower, last).await?.compact_revision;
    kept(replica, follower, Some(earlier).filter(|it| (1..last).contains(it))?).await
}

async fn kept(replica: &Replica, peer: &Peer, revision: i64) -> Option<HashKv> {
    if peer.protocol == Protocol::Etcd {
        await_applied(&replica.cluster.network, peer.id).await?.then_some(())?;
    }
    match ask(replica, peer, revision).await? {
        Answer::Hash(hash, _) => Some(hash),
        Answer::FutureRevision => None,
    }
}

fn covers_same(one: HashKv, other: HashKv) -> bool {
    (one.compact_revision, one.hash_revision) == (other.compact_revision, other.hash_revision)
}

/// Where no key is live, etcd also hashes the compacted records that it has yet to remove.
fn may_have_leftovers(replica: &Replica, hash: HashKv) -> bool {
    let (state, at, mut is_empty) = (replica.state.borrow(), Revision(hash.hash_revision), true);
    if at >= state.mvcc.compacted() {
        state.mvcc.visit(&KeyRange::everything(), at, &mut |_| {
            is_empty = false;
            ControlFlow::Break(())
        });
    }
    is_empty && hash.compact_revision > 0
}

/// Asks for as long as the peer keeps its link.
async fn ask(replica: &Replica, peer: &Peer, revision: i64) -> Option<Answer> {
    let network = &replica.cluster.network;
    let request =
        Request::new(&format!("GET {HASH_PATH}"), json!({"revision": revision}).to_string());
    let is_linked = || network.active_since(peer.id) == Some(peer.since);
    let gone = async {
        while is_linked() {
            replica.io.sleep(replica.config.heartbeat_interval).await;
        }
    };
    let asked = network.ask_etcd(peer.id, request, ETCD_HASH_TIME_MAX);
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
pub(super) async fn serve(replica: &Replica, body: &[u8]) -> Option<Response> {
    let revision = serde_json::from_slice::<Value>(body).ok()?["revision"].as_i64()?;
    replica.read_index().await.ok()?;
    let HashKv { hash, compact_revision, hash_revision } = match replica.hash_kv(revision).await {
        Err(Reason::FutureRevision) => return Some(Response::new(400, FUTURE_REVISION)),
        other => other.ok()?,
    };
    let header = json!({"revision": replica.state.borrow().mvcc.revision().0});
    let body = json!({"header": header, "hash": hash, "compact_revision": compact_revision,
                      "hash_revision": hash_revision});
    Some(Response::new(200, body.to_string()))
}
