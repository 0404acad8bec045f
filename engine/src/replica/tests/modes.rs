//! What a power cut does to a cluster that has both `safe` and `unsafe-no-fsync` members.

use std::time::Duration;

use ringbolt_io::sim::{CrashKind, MachineId};

use super::cluster::Cluster;
use super::harness::{put, put_revision, value};
use crate::replica::Mode::{self, NoFsync, Safe};
use crate::types::Revision;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 30;
/// One power cut in four keeps all unsynced writes, so each test has several rounds.
const ROUNDS: u32 = 8;

/// A cluster for each round. No member flushes by itself during a test.
fn clusters(modes: [Mode; 3]) -> impl Iterator<Item = Cluster> {
    (0..ROUNDS).map(move |round| {
        let mut cluster = Cluster::stopped(Safe);
        for (member, mode) in modes.into_iter().enumerate() {
            let config = &mut cluster.configs[member];
            (config.mode, config.flush_interval) = (mode, 600 * SECOND);
            cluster.start(member);
        }
        cluster.wait_until_ready();
        // The heartbeats draw random numbers, so each round gets other power cuts.
        cluster.world.run_for(round * SECOND);
        cluster
    })
}

impl Cluster {
    /// Writes through `member`, and returns the last revision.
    fn write_keys(&mut self, member: usize, prefix: &str) -> Revision {
        let write = |key| put(&format!("{prefix}{key}"), &"v".repeat(2000));
        let revisions = (1..=KEYS).map(|key| put_revision(&self.propose(member, write(key))));
        revisions.max().expect("some keys")
    }

    /// Like `write_keys`, while `absent` gets none of the writes. It stays cut off.
    fn write_keys_without(&mut self, absent: usize, member: usize) -> Revision {
        self.isolate(absent, true);
        self.world.run_for(5 * SECOND);
        self.write_keys(member, "late")
    }

    fn cut_power(&mut self, member: usize) {
        self.replicas.borrow_mut()[member] = None;
        self.world.crash(MachineId(member), CrashKind::Power);
        self.isolate(member, false);
    }

    fn restart_all_after_power_cut(&mut self) {
        (0..3).for_each(|member| self.cut_power(member));
        (0..3).for_each(|member| self.start(member));
        self.wait_until_ready();
    }

    /// On how many members the last key with `prefix` exists.
    fn holders(&self, prefix: &str) -> usize {
        let key = format!("{prefix}{KEYS}");
        (0..3).filter(|member| value(&self.replica(*member), &key).is_some()).count()
    }
}

/// Only member 1 has the writes on its disk, so the two others must not elect a leader without it.
#[test]
fn nothing_is_lost_while_every_quorum_has_a_safe_member() {
    for mut cluster in clusters([Safe, Safe, NoFsync]) {
        let last = cluster.write_keys_without(0, 2);
        (0..3).for_each(|member| cluster.cut_power(member));
        [0, 2].into_iter().for_each(|member| cluster.start(member));
        cluster.world.run_for(30 * SECOND);
        assert!(!cluster.is_ready(0) && !cluster.is_ready(2), "they serve without the writes");
        cluster.start(1);
        cluster.wait_until_ready();
        assert_eq!(cluster.holders("late"), 3);
        assert_eq!(put_revision(&cluster.propose(0, put("next", "1"))), last.next(), "a fence");
    }
}

/// The two unsafe members lose writes in a power cut, and restart in either mode. The new mode must
/// not hide what they have lost.
#[test]
fn the_loss_of_an_unsafe_quorum_is_fenced_and_spares_what_the_safe_member_has() {
    for next_mode in [NoFsync, Safe] {
        let mut losses = 0;
        for mut cluster in clusters([Safe, NoFsync, NoFsync]) {
            cluster.write_keys(0, "early");
            let last = cluster.write_keys_without(0, 1);
            cluster.configs[1..].iter_mut().for_each(|config| config.mode = next_mode);
            cluster.restart_all_after_power_cut();
            assert_eq!(cluster.holders("early"), 3, "{next_mode:?}");
            assert!(cluster.replica(0).status().compacted > last.next(), "{next_mode:?}: no fence");
            match cluster.holders("late") {
                0 => losses += 1,
                holders => assert_eq!(holders, 3, "{next_mode:?}: the members differ"),
            }
        }
        assert!(losses > 0, "{next_mode:?}: no power cut has lost a write");
    }
}

/// A killed process leaves its last writes in the page cache. The safe one that follows must sync
/// them, because its own next start assumes that nothing was lost.
#[test]
fn a_start_in_safe_mode_syncs_the_writes_of_the_unsafe_process() {
    for mut cluster in clusters([Safe, NoFsync, NoFsync]) {
        let last = cluster.write_keys_without(0, 1);
        for member in [1, 2] {
            cluster.kill(member);
            cluster.configs[member].mode = Safe;
            cluster.start(member);
        }
        cluster.wait_until_ready();
        cluster.restart_all_after_power_cut();
        assert_eq!(cluster.holders("late"), 3);
        assert_eq!(put_revision(&cluster.propose(0, put("next", "1"))), last.next(), "a fence");
    }
}

/// The leader has counted acknowledgements that both followers have forgotten in a power cut. It
/// must send those entries again.
#[test]
fn a_safe_leader_gives_its_followers_back_what_they_have_lost() {
    for mut cluster in clusters([Safe, NoFsync, NoFsync]) {
        let ([leader, ..], safe) = (cluster.roles(), cluster.replica(0).identity().member_id);
        let moved = cluster.run(leader, |it| async move { it.move_leader(safe).await });
        moved.expect("member 0 leads");
        let last = cluster.write_keys(0, "late");
        for member in [1, 2] {
            cluster.cut_power(member);
            cluster.start(member);
        }
        cluster.wait_until_ready();
        assert_eq!(cluster.holders("late"), 3);
        assert!(put_revision(&cluster.propose(1, put("next", "1"))) > last);
    }
}
