//! The cluster's member list, and the derivation of member and cluster ids.
//!
//! The list is the only record of the membership: Raft's configuration is derived from it at
//! startup and after every change.

use std::collections::{BTreeMap, BTreeSet};

use ringbolt_proto::etcdserverpb;
use sha1::{Digest, Sha1};

use crate::error::Reason;
use crate::limits::{COUNTER_MAX, MEMBERS_MAX};
use crate::types::{ClusterId, MemberId};

/// The target of the `tracing` events that tell the logger a member's `id` and `name`.
pub const MEMBER_NAMES_TARGET: &str = "member-names";

/// One member of the cluster, with the fields of etcd's `Member` and its Raft id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member id, derived from the peer URLs when the member was added.
    pub id: MemberId,
    /// The member's id in Raft's configuration. It always equals `id`.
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

impl Member {
    /// A voter that has not started yet.
    #[must_use]
    pub fn new(id: MemberId, peer_urls: Vec<String>) -> Member {
        Member { id, raft_id: id.0, peer_urls, ..Member::default() }
    }

    /// The name, or the peer URLs of a member that was added and has not started yet.
    #[must_use]
    pub fn label(&self) -> String {
        if self.name.is_empty() { self.peer_urls.join(",") } else { self.name.clone() }
    }

    /// Whether the member has published its client URLs, which it does once it holds data.
    #[must_use]
    pub fn has_published(&self) -> bool {
        !self.client_urls.is_empty()
    }
}

/// A change to one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of `Member`")]
pub enum MemberChange {
    /// Adds a voter or a learner.
    Add { id: MemberId, peer_urls: Vec<String>, is_learner: bool },
    /// Removes a member for good.
    Remove(MemberId),
    /// Makes a learner a voter.
    Promote(MemberId),
    /// Replaces a member's peer URLs.
    Update { id: MemberId, peer_urls: Vec<String> },
}

/// The current members, and the ids of removed members, which must never be reused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    /// Counts the changes so far, so that members can tell which of two lists is newer.
    pub version: u64,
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
    /// Tells the logger the members' names, so that log lines can show them in place of ids.
    pub fn tell_log(&self) {
        for member in self.iter() {
            tracing::debug!(target: MEMBER_NAMES_TARGET, id = %member.id, name = member.label());
        }
    }

    /// Creates a list of these members, with no removed ids.
    #[must_use]
    pub fn of(members: impl IntoIterator<Item = Member>) -> Members {
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        Members { members, removed: BTreeSet::new(), version: 0 }
    }

    /// Checks that `change` is possible.
    ///
    /// # Errors
    /// The reason to report to the client.
    pub fn check_change(&self, change: &MemberChange) -> Result<(), Reason> {
        let find = |id| self.get(id).ok_or(Reason::MemberNotFound);
        let check_urls = |id: MemberId, urls: &[String]| {
            let mut others = self.iter().filter(|member| member.id != id);
            let is_taken = others.any(|other| other.peer_urls.iter().any(|url| urls.contains(url)));
            if is_taken { Err(Reason::PeerUrlExists) } else { Ok(()) }
        };
        match change {
            MemberChange::Add { id, .. } if id.0 == 0 || self.is_removed(*id) => {
                Err(Reason::MemberNotFound)
            }
            MemberChange::Add { id, .. } if self.get(*id).is_some() => Err(Reason::MemberExists),
            MemberChange::Add { .. } if self.len() >= MEMBERS_MAX => Err(Reason::Unhealthy),
            MemberChange::Add { id, peer_urls, .. } => check_urls(*id, peer_urls),
            MemberChange::Remove(id) if !find(*id)?.is_learner && self.voters().count() == 1 => {
                Err(Reason::NotEnoughStartedMembers)
            }
            MemberChange::Promote(id) if !find(*id)?.is_learner => Err(Reason::MemberNotLearner),
            MemberChange::Remove(_) | MemberChange::Promote(_) => Ok(()),
            MemberChange::Update { id, peer_urls } => find(*id).and(check_urls(*id, peer_urls)),
        }
    }

    /// Makes `change` and increments the version.
    ///
    /// # Errors
    /// As `check_change`. Nothing has changed then.
    pub fn change(&mut self, change: &MemberChange) -> Result<(), Reason> {
        self.check_change(change)?;
        self.version += 1;
        match change.clone() {
            MemberChange::Add { id, peer_urls, is_learner } => {
                self.insert(Member { is_learner, ..Member::new(id, peer_urls) });
            }
            MemberChange::Remove(id) => self.mark_removed(id),
            MemberChange::Promote(id) => {
                self.members.entry(id).and_modify(|member| member.is_learner = false);
            }
            MemberChange::Update { id, peer_urls } => {
                self.members.entry(id).and_modify(|member| member.peer_urls = peer_urls);
            }
        }
        Ok(())
    }

    /// The list in which `id` is the only member and a voter, for `--force-new-cluster`. Its
    /// version is far ahead, so that it also replaces changes which this member has not seen.
    #[must_use]
    pub fn keeping_only(&self, id: MemberId) -> Option<Members> {
        let mut members = self.clone();
        members.members.get_mut(&id)?.is_learner = false;
        self.iter().filter(|other| other.id != id).for_each(|other| members.mark_removed(other.id));
        members.version += 1 << 16;
        Some(members)
    }

    /// Checks a list from a file or a peer: Raft must be able to use it.
    ///
    /// # Errors
    /// A description of the list.
    pub fn validate(&self) -> Result<(), String> {
        let has_valid_ids = self.iter().all(|one| one.id.0 != 0 && one.raft_id == one.id.0);
        let is_in_range = self.len() <= MEMBERS_MAX && self.version <= COUNTER_MAX;
        if has_valid_ids && is_in_range && self.voters().next().is_some() {
            return Ok(());
        }
        let ConfState { voters, learners } = self.conf_state();
        Err(format!("an invalid member list (voters {voters:x?}, learners {learners:x?})"))
    }

    /// Iterates over the members that are not learners.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| !member.is_learner)
    }

    /// The number of voters that form a majority.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether `id` was a member and has been removed.
    #[must_use]
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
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

    /// The peer URLs of a current member; none for any other id.
    #[must_use]
    pub fn peer_urls_of(&self, id: MemberId) -> &[String] {
        self.get(id).map_or(&[], |member| &member.peer_urls)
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
