//! Logs the events of a cluster in etcd's words, which runbooks and log alerts search for.
//!
//! Only the keyspace `default` logs its elections and members in this way, because the readers of
//! these lines expect one Raft group.

use ringbolt_consensus::Role;
use ringbolt_proto::etcdserverpb::AlarmRequest;
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;

use crate::state::{Member, Members, Reply};
use crate::types::MemberId;
use crate::wal::Identity;

/// A member's term, and the leader that it knows in that term, or 0.
#[derive(Clone, Copy)]
pub(super) struct Lead {
    pub(super) term: u64,
    pub(super) leader: u64,
}

/// Logs a change of the term or the leader. `role` is this member's role after it.
pub(super) fn election(own: MemberId, role: Role, before: Lead, now: Lead) {
    for line in election_lines(own, role, before, now) {
        tracing::info!(target: "raft", "{line}");
    }
}

fn election_lines(own: MemberId, role: Role, before: Lead, now: Lead) -> Vec<String> {
    let (old, new, term) = (MemberId(before.leader), MemberId(now.leader), now.term);
    let mut lines = Vec::new();
    if role == Role::Candidate {
        lines.push(format!("{own} is starting a new election at term {}", before.term));
    }
    let role = match role {
        Role::Follower if term == before.term && old != own => None,
        Role::Follower => Some("follower"),
        Role::PreCandidate => Some("pre-candidate"),
        Role::Candidate => Some("candidate"),
        Role::Leader => Some("leader"),
    };
    lines.extend(role.map(|role| format!("{own} became {role} at term {term}")));
    let change = match (before.leader, now.leader) {
        (0, 0) => return lines,
        (_, 0) => format!("lost leader {old}"),
        _ if before.leader == 0 || old == new => format!("elected leader {new}"),
        _ => format!("changed leader from {old} to {new}"),
    };
    lines.push(format!("raft.node: {own} {change} at term {term}"));
    lines
}

/// Logs each difference between two member lists.
pub(super) fn membership(own: Identity, before: &Members, now: &Members) {
    let (cluster, local) = (own.cluster_id.to_string(), own.member_id.to_string());
    for Member { id, peer_urls, is_learner, .. } in now.iter() {
        let urls = peer_urls.join(",");
        let Some(old) = before.get(*id) else {
            tracing::info!(
                "cluster-id" = cluster, "local-member-id" = local, "added-peer-id" = %id,
                "added-peer-peer-urls" = urls, "added-peer-is-learner" = is_learner,
                "added member"
            );
            continue;
        };
        if old.peer_urls != *peer_urls {
            tracing::info!(
                "cluster-id" = cluster, "local-member-id" = local, "updated-remote-peer-id" = %id,
                "updated-remote-peer-urls" = urls, "updated member"
            );
        }
        if old.is_learner && !is_learner {
            tracing::info!(
                "cluster-id" = cluster, "local-member-id" = local, "promoted-member-id" = %id,
                "promote member"
            );
        }
    }
    for old in before.iter().filter(|old| now.get(old.id).is_none()) {
        tracing::info!(
            "cluster-id" = cluster, "local-member-id" = local, "removed-remote-peer-id" = %old.id,
            "removed-remote-peer-urls" = old.peer_urls.join(","), "removed member"
        );
    }
}

/// Logs the alarm that an applied `request` has raised or cleared.
pub(in crate::replica) fn alarm(keyspace: &str, request: &AlarmRequest, reply: &Reply) {
    let Reply::Alarm(response) = reply else { return };
    let message = match request.action() {
        AlarmAction::Activate => "alarm raised",
        AlarmAction::Deactivate => "alarm disarmed",
        AlarmAction::Get => return,
    };
    for changed in &response.alarms {
        let (alarm, from) = (changed.alarm().as_str_name(), MemberId(changed.member_id));
        tracing::info!(alarm, %from, keyspace, "{message}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_an_election_has_etcds_lines() {
        let lines = |role, (term, leader), now: (u64, u64)| {
            let now = Lead { term: now.0, leader: now.1 };
            election_lines(MemberId(0xa), role, Lead { term, leader }, now).join("; ")
        };
        assert_eq!(lines(Role::Follower, (2, 0xb), (2, 0)), "raft.node: a lost leader b at term 2");
        assert_eq!(
            lines(Role::Candidate, (2, 0), (3, 0)),
            "a is starting a new election at term 2; a became candidate at term 3"
        );
        assert_eq!(
            lines(Role::Leader, (3, 0), (3, 0xa)),
            "a became leader at term 3; raft.node: a elected leader a at term 3"
        );
        assert_eq!(
            lines(Role::Follower, (3, 0xa), (3, 0)),
            "a became follower at term 3; raft.node: a lost leader a at term 3"
        );
        assert_eq!(
            lines(Role::Follower, (3, 0xb), (4, 0xc)),
            "a became follower at term 4; raft.node: a changed leader from b to c at term 4"
        );
    }
}
