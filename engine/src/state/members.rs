//! The cluster's member list, and the derivation of member and cluster ids.
//!
//! `MemberList` responds from this list, and at startup Raft's configuration is derived from it.
//! The running Raft node then keeps its own copy, and nothing synchronizes the two:
//! `Command::Membership` changes only this list, and a Raft configuration change only the node.
//! They agree because a cluster currently has one fixed member.

use std::collections::{BTreeMap, BTreeSet};

use ringbolt_proto::etcdserverpb;
use sha1::{Digest, Sha1};

use crate::types::{ClusterId, MemberId};

/// One member of the cluster, with the fields of etcd's `Member` and its Raft id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member id, derived from the peer URLs when the member was added.
    pub id: MemberId,
    /// The member's id in Raft's configuration. It currently always equals `id`. The field lets a
    /// member that has lost its state rejoin under a new Raft id.
    pub raft_id: u64,
    /// The member's name; empty until it has started once.
    pub name: String,
    /// The URLs that other members connect to.
    pub peer_urls: Vec<String>,
    /// The URLs that clients connect to; empty until the member has started once.
    pub client_urls: Vec<String>,
    /// True for a learner, which receives entries but does not vote.
    pub is_learner: bool,
}

/// The current members, and the ids of removed members, which must never be reused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
}

/// The Raft configuration that a member list implies, as Raft ids in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// The voting members.
    pub voters: Vec<u64>,
    /// The non-voting members.
    pub learners: Vec<u64>,
}

impl Members {
    /// Creates a list of these members, with no removed ids.
    #[must_use]
    pub fn of(members: impl IntoIterator<Item = Member>) -> Members {
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        Members { members, removed: BTreeSet::new() }
    }

    /// Adds a member. Returns false, and changes nothing, if a current member has the same id.
    pub fn insert(&mut self, member: Member) -> bool {
        let is_free = !self.members.contains_key(&member.id);
        if is_free {
            self.members.insert(member.id, member);
        }
        is_free
    }

    /// Removes a member and records its id as removed.
    pub fn mark_removed(&mut self, id: MemberId) {
        self.members.remove(&id);
        self.removed.insert(id);
    }

    /// Sets a member's name and client URLs. An unknown id is ignored, because the member may have
    /// been removed while its proposal was in flight.
    pub fn set_attributes(&mut self, id: MemberId, name: &str, client_urls: &[String]) {
        if let Some(member) = self.members.get_mut(&id) {
            name.clone_into(&mut member.name);
            client_urls.clone_into(&mut member.client_urls);
        }
    }

    /// Looks up a current member by id.
    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Iterates over the current members by ascending id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// Iterates over the ids of removed members in ascending order.
    pub fn removed(&self) -> impl ExactSizeIterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    /// The number of current members, including learners.
    #[must_use]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// True if there are no members, as in a store that has not applied its first command.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Derives the Raft configuration from the list.
    #[must_use]
    pub fn conf_state(&self) -> ConfState {
        let mut conf_state = ConfState::default();
        for member in self.members.values() {
            let side =
                if member.is_learner { &mut conf_state.learners } else { &mut conf_state.voters };
            side.push(member.raft_id);
        }
        conf_state.voters.sort_unstable();
        conf_state.learners.sort_unstable();
        conf_state
    }

    /// The members as API messages, by ascending id. Source: etcd `MemberListResponse.members`.
    #[must_use]
    pub fn to_wire(&self) -> Vec<etcdserverpb::Member> {
        let member = |member: &Member| etcdserverpb::Member {
            id: member.id.0,
            name: member.name.clone(),
            peer_ur_ls: member.peer_urls.clone(),
            client_ur_ls: member.client_urls.clone(),
            is_learner: member.is_learner,
        };
        self.members.values().map(member).collect()
    }
}

/// Derives the id of an initial member from the SHA-1 of its sorted peer URLs and the cluster
/// token. Source: etcd's static bootstrap.
#[must_use]
pub fn bootstrap_member_id(peer_urls: &[String], cluster_token: &str) -> MemberId {
    MemberId(hash_urls(peer_urls, cluster_token))
}

/// Derives the id of a member added at runtime from the SHA-1 of its sorted peer URLs and `now_s`,
/// the Unix time in seconds. Source: etcd `MemberAdd`.
#[must_use]
pub fn added_member_id(peer_urls: &[String], now_s: u64) -> MemberId {
    MemberId(hash_urls(peer_urls, &now_s.to_string()))
}

/// Derives the cluster id from the SHA-1 of the initial members' sorted ids, as etcd does.
#[must_use]
pub fn cluster_id(members: &[MemberId]) -> ClusterId {
    let mut ids: Vec<_> = members.to_vec();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.0.to_be_bytes());
    }
    ClusterId(first_eight(hash))
}

fn hash_urls(peer_urls: &[String], suffix: &str) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url.as_bytes());
    }
    hash.update(suffix.as_bytes());
    first_eight(hash)
}

fn first_eight(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    let first = digest.first_chunk::<8>().expect("a digest has twenty bytes");
    u64::from_be_bytes(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|&text| text.to_owned()).collect()
    }

    /// The default configuration yields the same member and cluster ids as a default etcd.
    #[test]
    fn ids_are_etcds() {
        let member = bootstrap_member_id(&urls(&["http://localhost:2380"]), "etcd-cluster");
        assert_eq!(member.to_string(), "8e9e05c52164694d");
        assert_eq!(cluster_id(&[member]).to_string(), "cdf818194e3a8c32");
    }

    /// Ids depend on the token and the time, but not on the order of URLs or members.
    #[test]
    fn ids_do_not_depend_on_order() {
        let first = urls(&["http://a:1", "http://b:1"]);
        let second = urls(&["http://b:1", "http://a:1"]);
        assert_eq!(bootstrap_member_id(&first, "t"), bootstrap_member_id(&second, "t"));
        assert_ne!(bootstrap_member_id(&first, "t"), bootstrap_member_id(&first, "u"));
        assert_eq!(added_member_id(&first, 12), bootstrap_member_id(&second, "12"));
        let (one, two) = (MemberId(1), MemberId(2));
        assert_eq!(cluster_id(&[one, two]), cluster_id(&[two, one]));
    }

    /// The API list and the Raft configuration reflect the same members, and removed ids are kept.
    #[test]
    fn member_list_and_conf_state_agree() {
        let member = |id, raft_id, is_learner| Member {
            id: MemberId(id),
            raft_id,
            is_learner,
            ..Member::default()
        };
        let mut members = Members::of([member(3, 3, false), member(1, 9, false)]);
        assert!(members.insert(member(2, 2, true)));
        assert!(!members.insert(member(2, 2, false)));
        let ids: Vec<_> = members.to_wire().iter().map(|member| member.id).collect();
        assert_eq!(ids, [1, 2, 3]);
        let expected = ConfState { voters: vec![3, 9], learners: vec![2] };
        assert_eq!(members.conf_state(), expected);
        members.set_attributes(MemberId(3), "c", &urls(&["http://c:2379"]));
        members.set_attributes(MemberId(77), "unknown", &[]);
        assert_eq!(members.get(MemberId(3)).map(|member| member.name.as_str()), Some("c"));
        members.mark_removed(MemberId(3));
        assert_eq!(members.get(MemberId(3)), None);
        assert_eq!(members.removed().collect::<Vec<_>>(), [MemberId(3)]);
    }
}
