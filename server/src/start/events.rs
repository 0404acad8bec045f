//! Tells a person what a keyspace waits for while it starts, and later what changes in its cluster.
//!
//! These tasks run only for the human log format. They compare the replica's state at intervals,
//! where etcd's formats have the engine's own lines.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringbolt_engine::replica::Replica;
use ringbolt_engine::state::Member;
use ringbolt_engine::types::MemberId;
use ringbolt_io::Io;

use super::limits::{EVENTS_POLL_INTERVAL, WAIT_REPORT_DELAY, WAIT_REPORT_INTERVAL};
use super::shard::Shard;
use crate::config::keyspace::DEFAULT_NAME;
use crate::log;

/// Says what the keyspace at `index` waits for, until the task is aborted.
pub async fn report_start(shard: Rc<Shard>, index: usize) {
    let (io, keyspace) = (&shard.io, &shard.settings.config.keyspaces[index].name);
    let (started, mut pause) = (io.now(), WAIT_REPORT_DELAY);
    loop {
        io.sleep(std::mem::replace(&mut pause, WAIT_REPORT_INTERVAL)).await;
        let running = shard.running.borrow();
        let wait = match running.iter().find(|it| it.name == *keyspace) {
            Some(running) => wait_of(&running.replica),
            None => "opening the store".to_owned(),
        };
        tell(keyspace, &format!("{wait} ({} s so far)", io.now().since(started).as_secs()));
    }
}

fn wait_of(replica: &Replica) -> String {
    let cluster = Cluster::of(replica);
    let voters = Vec::from_iter(cluster.members.values().filter(|member| !member.is_learner));
    let connected = voters.iter().filter(|voter| voter.is_connected).count();
    match (cluster.leader, voters.len()) {
        (_, 1) if connected == 1 => "preparing the store".to_owned(),
        (Some(_), _) => "catching up with the leader".to_owned(),
        (None, count) if connected > count / 2 => "electing a leader".to_owned(),
        (None, count) => format!("waiting for a quorum: {connected} of {count} members are up"),
    }
}

/// Reports the changes in a keyspace that serves clients, until the task is aborted.
pub async fn report_changes(io: Io, replica: Rc<Replica>) {
    let mut before = Cluster::of(&replica);
    loop {
        io.sleep(EVENTS_POLL_INTERVAL).await;
        let now = Cluster::of(&replica);
        for change in now.changes_since(&before) {
            tell(&replica.config().cluster.keyspace, &change);
        }
        before = now;
    }
}

fn tell(keyspace: &str, event: &str) {
    match keyspace {
        DEFAULT_NAME => log::tell(event),
        name => log::tell(&format!("keyspace {name}: {event}")),
    }
}

/// One member's view of its cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    members: BTreeMap<MemberId, Peer>,
    leader: Option<MemberId>,
    is_disk_full: bool,
}

#[derive(Clone, Debug)]
struct Peer {
    name: String,
    is_learner: bool,
    is_connected: bool,
}

impl Cluster {
    /// Reads the replica's view.
    pub fn of(replica: &Replica) -> Cluster {
        let (status, links) = (replica.status(), replica.peers());
        let peer = |member: &Member| {
            let is_connected = member.id == status.member_id
                || links.iter().any(|link| link.id == member.id && link.is_connected);
            (member.id, Peer { name: member.label(), is_learner: member.is_learner, is_connected })
        };
        let members = replica.members().iter().map(peer).collect();
        Cluster { members, leader: status.leader, is_disk_full: status.is_disk_full }
    }

    /// A sentence on the size of the cluster of the member `own` and on its leader. `None` if the
    /// member is alone.
    #[must_use]
    pub fn description(&self, own: &str) -> Option<String> {
        let leader = self.leader_name().unwrap_or("not known");
        let count = self.members.len();
        (count > 1).then(|| format!("{own} is one of {count} members, and the leader is {leader}"))
    }

    fn leader_name(&self) -> Option<&str> {
        Some(&self.members.get(&self.leader?)?.name)
    }

    /// One sentence for each change since `before`. The engine already warns of a lost peer and of
    /// a full disk, so only the recovery from those is reported here.
    fn changes_since(&self, before: &Cluster) -> Vec<String> {
        let mut changes = Vec::new();
        for (id, Peer { name, is_learner, is_connected }) in &self.members {
            let Some(old) = before.members.get(id) else {
                let role = if *is_learner { " as a learner" } else { "" };
                changes.push(format!("{name} was added to the cluster{role}"));
                continue;
            };
            if *is_connected && !old.is_connected {
                changes.push(format!("{name} is connected"));
            }
            if old.is_learner && !is_learner {
                changes.push(format!("{name} was promoted to a voter"));
            }
        }
        for (_, old) in before.members.iter().filter(|(id, _)| !self.members.contains_key(id)) {
            changes.push(format!("{} was removed from the cluster", old.name));
        }
        if self.leader != before.leader {
            changes.push(match self.leader_name() {
                Some(name) => format!("{name} is the leader"),
                None => "there is no leader, so writes wait or fail".to_owned(),
            });
        }
        if before.is_disk_full && !self.is_disk_full {
            changes.push("the disk has room again".to_owned());
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member is its id, whether it is a learner, and whether it is connected.
    fn cluster(leader: Option<u64>, members: &[(u64, bool, bool)]) -> Cluster {
        let peer = |&(id, is_learner, is_connected): &(u64, bool, bool)| {
            (MemberId(id), Peer { name: format!("m{id}"), is_learner, is_connected })
        };
        let members = members.iter().map(peer).collect();
        Cluster { members, leader: leader.map(MemberId), is_disk_full: false }
    }

    #[test]
    fn each_change_is_told_once() {
        let before = cluster(Some(1), &[(1, false, true), (2, true, false), (3, false, true)]);
        let after = cluster(Some(2), &[(1, false, true), (2, false, true), (4, true, false)]);
        let expected = [
            "m2 is connected",
            "m2 was promoted to a voter",
            "m4 was added to the cluster as a learner",
            "m3 was removed from the cluster",
            "m2 is the leader",
        ];
        assert_eq!(after.changes_since(&before), expected);
        assert!(after.changes_since(&after).is_empty());
        let leaderless = Cluster { leader: None, ..after.clone() };
        assert!(leaderless.changes_since(&after)[0].starts_with("there is no leader"));
    }
}
