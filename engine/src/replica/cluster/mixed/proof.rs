//! Compares this member's keys with those of etcd's members, by the hash of `HashKV`.
//!
//! On a difference this member stops. It raises no alarm, and does not answer etcd's own check:
//! either would stop the writes of a cluster whose etcd members are well.

use std::rc::Rc;

use serde_json::{Value, json};

use crate::limits::{ETCD_HASH_INTERVAL, ETCD_HASH_PAUSE_FACTOR, ETCD_HASH_TIME_MAX};
use crate::mvcc::HashKv;
use crate::peer::etcd::Request;
use crate::replica::Replica;
use crate::store::mixed::replace_member;
use crate::types::{MemberId, Revision};

/// The result of one comparison with all etcd members that answer.
enum Verdict {
    /// One of them has this member's hash.
    Equal(Revision),
    /// All of them have another, such as this one.
    Different(MemberId, HashKv, u64),
    /// None is reachable, or at the same revisions.
    Unknown,
}

impl Replica {
    /// The task that compares, until the move is finished.
    pub(super) async fn compare_with_etcd(self: Rc<Self>) {
        let (mixed, mut is_suspect) = (&self.cluster.mixed, false);
        while self.is_mixed() {
            let start = self.io.now();
            let verdict = self.compare_once().await;
            let mut pause = self.io.now().since(start) * ETCD_HASH_PAUSE_FACTOR;
            match verdict {
                Verdict::Equal(revision) => {
                    if mixed.equal_revision.replace(revision) == Revision(0) {
                        tracing::info!(%revision, "this member's hash equals etcd's");
                    }
                    self.cluster.record.change_mixed(|mixed| mixed.has_differed = false);
                    (pause, is_suspect) = (pause.max(ETCD_HASH_INTERVAL), false);
                }
                // etcd's hash is not taken at one instant, so a compaction can disturb it once.
                Verdict::Different(..) if !is_suspect => (pause, is_suspect) = (pause / 50, true),
                Verdict::Different(peer, own, theirs) => {
                    return self.on_difference(peer, own, theirs);
                }
                Verdict::Unknown => pause = (pause / 10).min(ETCD_HASH_INTERVAL),
            }
            self.io.sleep(pause.max(2 * self.config.heartbeat_interval)).await;
        }
    }

    async fn compare_once(&self) -> Verdict {
        let mut peers = self.etcd_members();
        peers.retain(|id| self.cluster.network.active_since(*id).is_some());
        // At a current revision, which etcd has not compacted yet.
        if peers.is_empty() || self.read_index().await.is_err() {
            return Verdict::Unknown;
        }
        let Ok(own) = self.hash_kv(0).await else { return Verdict::Unknown };
        let mut verdict = Verdict::Unknown;
        for peer in peers {
            match self.etcd_hash(peer, &own).await {
                Some(hash) if hash == u64::from(own.hash) => {
                    return Verdict::Equal(Revision(own.hash_revision));
                }
                Some(hash) => verdict = Verdict::Different(peer, own, hash),
                None => {}
            }
        }
        verdict
    }

    /// The hash of `peer` over the same revisions as `own`.
    async fn etcd_hash(&self, peer: MemberId, own: &HashKv) -> Option<u64> {
        let body = json!({"revision": own.hash_revision}).to_string();
        let request = Request::new("GET /members/hashkv", body);
        let response =
            self.cluster.network.ask_etcd(peer, request, ETCD_HASH_TIME_MAX).await.ok()?;
        let theirs: Value = serde_json::from_slice(&response.body).ok()?;
        let number = |name: &str| theirs[name].as_i64().unwrap_or(0);
        let is_comparable = response.status == 200
            && number("hash_revision") == own.hash_revision
            && number("compact_revision") == own.compact_revision;
        is_comparable.then(|| number("hash").cast_unsigned())
    }

    fn on_difference(&self, peer: MemberId, own: HashKv, theirs: u64) {
        let cause = format!(
            "this member's data differs from etcd's: at revision {} its hash is {}, and that of \
             member {peer} is {theirs}; no alarm was raised. Keep this directory for a report",
            own.hash_revision, own.hash
        );
        self.cluster.record.differ(replace_member(&cause, self.identity.member_id));
    }

    /// Whether this member has differed from etcd before, and can be compared again before it
    /// serves. If etcd was the wrong one and is stopped, the member serves without.
    pub(in crate::replica) fn awaits_proof(&self) -> bool {
        let is_up = |id: &MemberId| self.cluster.network.active_since(*id).is_some();
        self.cluster.record.get().mixed.has_differed && self.etcd_members().iter().any(is_up)
    }
}
