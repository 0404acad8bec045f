//! When a member gives up its files, what becomes of them, and which peers can confirm that they
//! have the data.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringbolt_io::sim::{CrashKind, Damage, MachineId};

use super::cluster::Cluster;
use super::harness::{put, value};
use crate::limits::REACHED_INTERVAL;
use crate::replica::{Bootstrap, Mode};

const SECOND: Duration = Duration::from_secs(1);

impl Cluster {
    /// Member 0 alone, with member 1 added and not started.
    fn growing(mode: Mode, is_learner: bool) -> Cluster {
        let mut cluster = Cluster::stopped(mode);
        let Bootstrap::New(mut initial) = cluster.configs[0].cluster.bootstrap.clone() else {
            unreachable!("the members are founders")
        };
        initial.truncate(2);
        cluster.configs[0].cluster.bootstrap = Bootstrap::New(Vec::new());
        cluster.configs[0].flush_interval = 600 * SECOND;
        cluster.configs[1].cluster.bootstrap = Bootstrap::Existing(initial);
        cluster.start_and_wait(0);
        cluster.fill(0);
        let urls = cluster.configs[1].peer_urls.clone();
        let added = cluster.run(0, |it| async move { it.add_member(urls, is_learner).await });
        added.expect("a sole voter takes a member");
        cluster
    }

    fn start_and_wait(&mut self, member: usize) {
        self.start(member);
        let is_ready =
            self.world.run_until(60 * SECOND, |_| self.replicas.borrow()[member].is_some());
        assert!(is_ready, "member {member} does not get ready: {:?}", self.failures.borrow());
    }

    fn fill(&mut self, member: usize) {
        for key in 0..10 {
            self.propose(member, put(&format!("k{key}"), "precious")).expect("a quorum runs");
        }
    }

    fn names(&self, member: usize, directory: &str) -> Vec<String> {
        self.world.list(MachineId(member), Path::new(directory))
    }

    /// The segment in `directory` that holds `text`, and its offset there.
    fn find(&self, member: usize, directory: &str, text: &str) -> Option<(PathBuf, usize)> {
        self.names(member, directory).iter().find_map(|name| {
            let path = Path::new(directory).join(name);
            let bytes = self.world.read_file(MachineId(member), &path)?;
            Some((path, bytes.windows(text.len()).position(|it| it == text.as_bytes())?))
        })
    }

    fn kill_and_damage(&mut self, member: usize) {
        self.kill(member);
        let (path, offset) = self.find(member, "/data", "precious").expect("it has the writes");
        assert!(self.world.damage(MachineId(member), &path, offset as u64, Damage::FlipBit(3)));
    }

    fn failure_of(&mut self, member: usize) -> String {
        self.world.run_until(60 * SECOND, |_| self.failures.borrow()[member].is_some());
        self.failures.borrow_mut()[member].take().expect("the member stops")
    }
}

/// A power cut may end the repair at any step. The damaged files go once they are replaced.
#[test]
fn a_repair_can_be_interrupted() {
    for ops in (20..200).step_by(9) {
        let mut cluster = Cluster::new(Mode::Safe);
        cluster.fill(2);
        cluster.kill_and_damage(2);
        cluster.start(2);
        cluster.world.crash_after_ops(MachineId(2), ops, CrashKind::Power);
        assert!(cluster.world.run_until(60 * SECOND, |world| !world.is_running(MachineId(2))));
        cluster.replicas.borrow_mut()[2] = None;
        cluster.start_and_wait(2);
        cluster.world.run_for(SECOND);
        assert_eq!(value(&cluster.replica(2), "k0").as_deref(), Some("precious"), "after {ops}");
        assert_eq!(cluster.replica(2).status().set_aside_bytes, 0, "after {ops}");
    }
}

#[test]
fn without_room_for_both_a_repair_stops() {
    let mut cluster = Cluster::new(Mode::Safe);
    cluster.fill(2);
    cluster.kill_and_damage(2);
    let (before, used) = (cluster.names(2, "/data"), cluster.world.used_bytes(MachineId(2)));
    cluster.world.disk_faults(MachineId(2), |disk| disk.capacity_bytes = Some(used + 8192));
    cluster.start(2);
    assert!(cluster.failure_of(2).contains("no room for it beside the old files"));
    assert_eq!(cluster.names(2, "/data"), before);
    cluster.kill(2);
    cluster.world.disk_faults(MachineId(2), |disk| disk.capacity_bytes = None);
    cluster.start_and_wait(2);
    assert_eq!(value(&cluster.replica(2), "k0").as_deref(), Some("precious"));
}

/// The new voter has its member list and no entry, so the damaged files are the only copy. They
/// must stay in place, and no empty store may be served.
#[test]
fn a_blank_voter_vouches_for_nothing() {
    let mut cluster = Cluster::growing(Mode::Safe, false);
    cluster.start(1);
    let has_joined = |world: &ringbolt_io::sim::World| {
        world.list(MachineId(1), Path::new("/data")).contains(&"members".to_owned())
    };
    assert!(cluster.world.run_until(60 * SECOND, has_joined));
    cluster.kill_and_damage(0);
    let before = cluster.names(0, "/data");
    cluster.start(0);
    cluster.world.run_for(30 * SECOND);
    assert_eq!(cluster.names(0, "/data"), before);
    assert!(cluster.replicas.borrow().iter().all(Option::is_none), "an empty store is served");
}

/// A new member restarts with an empty directory after the leader has counted its acknowledgements.
/// It must still catch up.
#[test]
fn a_joiner_that_restarts_empty_catches_up() {
    for is_learner in [true, false] {
        let mut cluster = Cluster::growing(Mode::Safe, is_learner);
        let leader = cluster.replica(0);
        cluster.start(1);
        assert!(cluster.world.run_until(60 * SECOND, |_| leader.peers()[0].matched > Some(0)));
        cluster.kill(1);
        cluster.configs[1].directory = "/empty".into();
        cluster.start_and_wait(1);
        assert_eq!(value(&cluster.replica(1), "k9").as_deref(), Some("precious"));
    }
}

/// The sole voter loses a write in a power cut, and jumps its revision ahead. Its learner has the
/// only copy of that write, and must keep it in the files that it sets aside.
#[test]
fn what_a_fence_has_given_up_stays_on_the_learner() {
    // A power cut may keep unflushed writes by chance.
    let loses_the_write = |count| {
        let mut cluster = Cluster::growing(Mode::NoFsync, true);
        cluster.start_and_wait(1);
        for key in 30 - count..30 {
            cluster.propose(0, put(&format!("late{key}"), &"unflushed".repeat(200))).unwrap();
        }
        cluster.world.run_for(SECOND);
        cluster.replicas.borrow_mut()[0] = None;
        cluster.world.crash(MachineId(0), CrashKind::Power);
        cluster.start_and_wait(0);
        value(&cluster.replica(0), "late29").is_none().then_some(cluster)
    };
    let mut cluster = (20..30).find_map(loses_the_write).expect("a power cut loses the write");
    assert!(cluster.failure_of(1).contains("the voters have lost entries"));
    cluster.kill(1);
    cluster.start_and_wait(1);
    cluster.world.run_for(30 * SECOND);
    assert_eq!(cluster.replica(1).status().revision, cluster.replica(0).status().revision);
    assert!(cluster.find(1, "/data/set-aside-1", "late29").is_some());
    assert!(cluster.replica(1).status().set_aside_bytes > 0);
}

/// Two members go back to copies from the current term, and the third, which alone has the later
/// writes, is damaged. The files that it sets aside must not be deleted.
#[test]
fn a_replacement_from_old_copies_deletes_nothing() {
    let mut cluster = Cluster::new(Mode::Safe);
    cluster.world.run_for(SECOND);
    for member in 0..2 {
        let machine = MachineId(member);
        cluster.world.make_dir(machine, Path::new("/copy"));
        for name in cluster.names(member, "/data") {
            let bytes = cluster.world.read_file(machine, &Path::new("/data").join(&name)).unwrap();
            cluster.world.make_file(machine, &Path::new("/copy").join(name), &bytes);
        }
        cluster.configs[member].directory = "/copy".into();
    }
    cluster.fill(2);
    cluster.world.run_for(REACHED_INTERVAL + SECOND);
    cluster.kill_and_damage(2);
    (0..2).for_each(|member| cluster.kill(member));
    cluster.start(0);
    (1..3).for_each(|member| cluster.start_and_wait(member));
    cluster.world.run_for(5 * SECOND);
    assert!(cluster.find(2, "/data/set-aside-1", "k9").is_some());
}

/// The peers die in the middle of a repair, and the member is forced into a new cluster with what
/// it has fetched. The files that it has set aside must stay.
#[test]
fn a_later_recovery_keeps_the_files_of_an_abandoned_repair() {
    let mut cluster = Cluster::new(Mode::Safe);
    cluster.fill(2);
    cluster.kill_and_damage(2);
    cluster.world.run_for(5 * SECOND);
    let leader = cluster.replica(cluster.roles()[0]);
    cluster.start(2);
    let is_reset = || leader.peers().iter().any(|peer| peer.matched == Some(0));
    assert!(cluster.world.run_until(60 * SECOND, |_| is_reset()));
    assert!(cluster.world.run_until(60 * SECOND, |_| !is_reset()));
    (0..3).for_each(|member| cluster.kill(member));
    cluster.configs[2].cluster.force_new_cluster = true;
    cluster.start_and_wait(2);
    let replica = cluster.replica(2);
    cluster.run(2, |_| replica.finish_recovery());
    assert!(cluster.find(2, "/data/set-aside-1", "k9").is_some());
}

#[test]
fn a_member_below_the_cluster_version_keeps_its_files_for_that_version() {
    let mut cluster = Cluster::new(Mode::Safe);
    cluster.fill(2);
    cluster.kill(2);
    let version = std::mem::replace(&mut cluster.configs[2].version, "3.6.0".into());
    cluster.start(2);
    assert!(cluster.failure_of(2).ends_with(&format!("{version}; start that version")));
    cluster.kill(2);
    cluster.configs[2].version = version;
    cluster.start_and_wait(2);
    assert_eq!(value(&cluster.replica(2), "k9").as_deref(), Some("precious"));
}
