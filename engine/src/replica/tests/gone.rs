//! The data or WAL directory is deleted or moved under a running member. The member must stop
//! acknowledging, stay alive with a state that can be saved, and leave the path alone. It resumes
//! if the same files come back.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::{DiskFaults, Hang, MachineId, World};

use super::cluster::Cluster;
use super::harness::{grant, put, value};
use crate::error::{Error, Reason};
use crate::mvcc::ExportForm;
use crate::replica::{Bootstrap, Mode, Replica, WalDirectory};
use crate::types::LeaseId;

const SECOND: Duration = Duration::from_secs(1);
const GONE: Error = Error::Retry(Reason::DirectoryGone);
const FIRST: MachineId = MachineId(0);

type Files = Vec<(PathBuf, Vec<u8>)>;

/// A cluster of only its first member, with the key `a`.
fn single(mode: Mode, has_wal_directory: bool) -> Cluster {
    let mut cluster = Cluster::stopped(mode);
    let config = &mut cluster.configs[0];
    let Bootstrap::New(members) = &mut config.cluster.bootstrap else { unreachable!() };
    members.truncate(1);
    config.wal_directory =
        has_wal_directory.then(|| WalDirectory { path: "/wal".into(), shares_file_system: true });
    cluster.start(0);
    cluster.world.run_for(10 * SECOND);
    cluster.propose(0, put("a", "1")).expect("it serves");
    cluster
}

fn delete(cluster: &mut Cluster, member: usize) {
    cluster.world.delete_tree(MachineId(member), Path::new("/data"));
}

fn files(world: &World, directory: &str) -> Files {
    let paths = world.list(FIRST, Path::new(directory)).into_iter();
    let paths = paths.map(|name| Path::new(directory).join(name));
    paths.map(|path| (path.clone(), world.read_file(FIRST, &path).expect("a file"))).collect()
}

/// Writes until a put fails. The values make the member create segments and checkpoints.
async fn write_until_refused(replica: Rc<Replica>) -> Error {
    for round in 0.. {
        let command = put(&format!("k{}", round % 20), &"v".repeat(8000));
        if let Err(error) = replica.propose(command).await {
            return error;
        }
    }
    unreachable!("the loop has no end")
}

/// Asserts that the member refuses at once, has not failed, and exports its state.
fn assert_out_of_service(cluster: &mut Cluster, member: usize) {
    cluster.run(member, |replica| async move {
        let start = replica.io.now();
        assert_eq!(replica.propose(put("a", "2")).await.err(), Some(GONE));
        assert_eq!(replica.probe_barrier().await, Err(GONE));
        assert_eq!(replica.lease_renew(LeaseId(1)).await, Err(GONE));
        assert!(replica.io.now().since(start) < SECOND / 100);
    });
    let exported = cluster.run(member, |replica| async move {
        let mut export = replica.begin_export(ExportForm::Whole, "test").expect("it begins");
        export.next_chunk(4096).await.expect("it goes on")
    });
    assert!(exported.is_some());
    let (replica, failure) = (cluster.replica(member), cluster.failures.borrow()[member].clone());
    assert_eq!((value(&replica, "a").as_deref(), failure), (Some("1"), None), "GO2");
    assert!(!replica.has_leader() && !replica.status().is_disk_full);
}

#[test]
fn an_idle_member_notices_that_either_directory_is_deleted_or_moved() {
    for (has_wal_directory, path) in [(false, "/data"), (true, "/data"), (true, "/wal")] {
        for (mode, is_moved) in [(Mode::Safe, false), (Mode::Safe, true), (Mode::NoFsync, false)] {
            let mut cluster = single(mode, has_wal_directory);
            cluster.propose(0, grant(1, 5)).expect("a lease that expires later");
            match is_moved {
                true => cluster.world.move_tree(FIRST, Path::new(path), Path::new("/old")),
                false => cluster.world.delete_tree(FIRST, Path::new(path)),
            }
            cluster.world.run_for(2 * SECOND);
            assert!(cluster.replica(0).status().is_directory_gone, "{path}, {mode:?}, {is_moved}");
            cluster.world.run_for(100 * SECOND);
            assert_out_of_service(&mut cluster, 0);
        }
    }
}

#[test]
fn a_member_notices_that_only_its_segments_are_deleted() {
    let mut cluster = single(Mode::Safe, false);
    for (path, _) in files(&cluster.world, "/data") {
        if path.extension().is_some_and(|it| it == "wal") {
            cluster.world.delete_tree(FIRST, &path);
        }
    }
    assert_eq!(cluster.run(0, write_until_refused), GONE);
    cluster.world.run_for(SECOND);
    assert_out_of_service(&mut cluster, 0);
}

/// GO3: the directory is deleted and at once restored with the same file names, before the periodic
/// check. The member must not touch the restored files. The deletion comes at many points in the
/// life of segments, reserves and checkpoints.
#[test]
fn a_busy_member_leaves_a_directory_alone_that_is_restored_at_once() {
    for step in 0..40 {
        let mut cluster = single(Mode::Safe, step % 2 == 1);
        let replica = cluster.replica(0);
        let writer = write_until_refused(replica.clone());
        replica.io.spawn("writer", async move { assert_eq!(writer.await, GONE) });
        cluster.world.run_for(Duration::from_millis(7) * step);
        let restored = files(&cluster.world, "/data");
        delete(&mut cluster, 0);
        // Wait for any file operation that had already passed the guard's check.
        cluster.world.run_for(Duration::from_millis(1));
        cluster.world.make_dir(FIRST, Path::new("/data"));
        restored.iter().for_each(|(path, bytes)| cluster.world.make_file(FIRST, path, bytes));
        cluster.world.run_for(3 * SECOND);
        assert_out_of_service(&mut cluster, 0);
        cluster.run(0, |replica| async move { replica.close().await });
        assert!(files(&cluster.world, "/data") == restored, "step {step}");
    }
}

/// The shutdown must not set the clean-shutdown flag, and the moved directory must still open.
#[test]
fn a_moved_directory_keeps_every_acknowledged_write() {
    let mut cluster = single(Mode::Safe, false);
    cluster.world.move_tree(FIRST, Path::new("/data"), Path::new("/old"));
    assert_eq!(cluster.run(0, write_until_refused), GONE);
    cluster.world.run_for(SECOND);
    let (revision, before) = (cluster.replica(0).status().revision, files(&cluster.world, "/old"));
    cluster.run(0, |replica| async move { replica.close().await });
    assert!(files(&cluster.world, "/old") == before);
    cluster.kill(0);
    cluster.world.move_tree(FIRST, Path::new("/old"), Path::new("/data"));
    cluster.start(0);
    cluster.world.run_for(20 * SECOND);
    assert!(cluster.replica(0).status().revision >= revision);
    cluster.propose(0, put("a", "2")).expect("it serves again");
}

fn move_all(cluster: &mut Cluster, members: usize, from: &str, to: &str) {
    for member in 0..members {
        cluster.world.move_tree(MachineId(member), Path::new(from), Path::new(to));
    }
}

/// The path goes missing at many points in the life of segments, reserves and checkpoints, and
/// several times in the life of a process. A restart then finds every acknowledged write.
#[test]
fn a_busy_member_resumes_when_its_files_are_back() {
    for (mode, has_wal_directory, path) in [
        (Mode::Safe, false, "/data"),
        (Mode::Safe, true, "/data"),
        (Mode::Safe, true, "/wal"),
        (Mode::NoFsync, false, "/data"),
    ] {
        let mut cluster = single(mode, has_wal_directory);
        let replica = cluster.replica(0);
        for step in 0..10 {
            let writer = write_until_refused(replica.clone());
            replica.io.spawn("writer", async move { assert_eq!(writer.await, GONE) });
            cluster.world.run_for(Duration::from_millis(7) * step);
            move_all(&mut cluster, 1, path, "/old");
            cluster.world.run_for(SECOND * (2 + step));
            assert_out_of_service(&mut cluster, 0);
            move_all(&mut cluster, 1, "/old", path);
            cluster.world.run_for(3 * SECOND);
            cluster.propose(0, put("b", &step.to_string())).expect("it serves again");
        }
        drop(replica);
        cluster.kill(0);
        cluster.start(0);
        cluster.world.run_for(20 * SECOND);
        assert_eq!(value(&cluster.replica(0), "b").as_deref(), Some("9"), "{mode:?}, {path}");
    }
}

#[test]
fn members_rejoin_when_their_files_are_back() {
    for count in 1..=3 {
        let mut cluster = Cluster::new(Mode::Safe);
        cluster.propose(0, put("a", "1")).expect("it serves");
        move_all(&mut cluster, count, "/data", "/old");
        cluster.world.run_for(10 * SECOND);
        (0..count).for_each(|member| assert_out_of_service(&mut cluster, member));
        if count == 1 {
            cluster.propose(1, put("a", "2")).expect("the others serve");
        }
        move_all(&mut cluster, count, "/old", "/data");
        cluster.world.run_for(10 * SECOND);
        for member in 0..3 {
            cluster.propose(member, put("b", "1")).expect("it serves again");
            let expected = if count == 1 { "2" } else { "1" };
            assert_eq!(value(&cluster.replica(member), "a").as_deref(), Some(expected));
        }
    }
}

/// G3: a copy has the same names and bytes, but the member's open files are the originals.
#[test]
fn a_member_does_not_resume_on_a_copy() {
    let mut cluster = single(Mode::Safe, false);
    move_all(&mut cluster, 1, "/data", "/old");
    cluster.world.run_for(3 * SECOND);
    cluster.world.make_dir(FIRST, Path::new("/data"));
    for (path, bytes) in files(&cluster.world, "/old") {
        let name = path.file_name().expect("a name");
        cluster.world.make_file(FIRST, &Path::new("/data").join(name), &bytes);
    }
    cluster.world.run_for(30 * SECOND);
    assert_out_of_service(&mut cluster, 0);
    delete(&mut cluster, 0);
    move_all(&mut cluster, 1, "/old", "/data");
    cluster.world.run_for(3 * SECOND);
    cluster.propose(0, put("a", "2")).expect("it serves on the originals");
}

#[test]
fn a_start_goes_on_when_the_files_are_back() {
    let mut cluster = Cluster::new(Mode::Safe);
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start(0);
    cluster.world.run_for(5 * SECOND);
    move_all(&mut cluster, 1, "/data", "/old");
    cluster.world.run_for(5 * SECOND);
    move_all(&mut cluster, 1, "/old", "/data");
    cluster.world.run_for(5 * SECOND);
    assert!(!cluster.is_ready(0), "it still lacks a quorum");
    cluster.start(1);
    cluster.world.run_for(10 * SECOND);
    cluster.propose(0, put("a", "1")).expect("it serves");
}

/// G1: an error, a hung call, a file system without link counts and one ENOENT prove nothing.
#[test]
fn a_member_acts_only_on_proof() {
    let faults: [fn(&mut DiskFaults); 3] = [
        |faults| faults.stat_error = Some(ErrorKind::PermissionDenied),
        |faults| faults.stat_error = Some(ErrorKind::StaleNetworkFileHandle),
        |faults| faults.hang = Some(Hang::Everything),
    ];
    let mut cluster = single(Mode::Safe, true);
    for fault in faults {
        cluster.world.disk_faults(FIRST, fault);
        cluster.world.run_for(30 * SECOND);
        cluster.world.disk_faults(FIRST, |faults| *faults = DiskFaults::default());
    }
    for _ in 0..20 {
        cluster.world.move_tree(FIRST, Path::new("/wal"), Path::new("/old"));
        cluster.world.run_for(SECOND / 5);
        cluster.world.move_tree(FIRST, Path::new("/old"), Path::new("/wal"));
        cluster.world.run_for(SECOND / 2);
    }
    cluster.propose(0, put("b", "1")).expect("it serves");
    cluster.kill(0);
    cluster.world.disk_faults(FIRST, |faults| faults.no_link_counts = true);
    cluster.start(0);
    cluster.world.run_for(30 * SECOND);
    cluster.propose(0, put("b", "1")).expect("it serves");
    delete(&mut cluster, 0);
    cluster.world.run_for(2 * SECOND);
    assert_out_of_service(&mut cluster, 0);
}

#[test]
fn a_memory_keyspace_is_exempt() {
    let mut cluster = single(Mode::Memory, false);
    delete(&mut cluster, 0);
    cluster.world.run_for(30 * SECOND);
    cluster.propose(0, put("a", "2")).expect("it serves");
}

#[test]
fn a_leader_hands_over_without_an_election_timeout() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, _] = cluster.roles();
    cluster.propose(leader, put("a", "1")).expect("it serves");
    delete(&mut cluster, leader);
    let replica = cluster.replica(leader);
    assert!(cluster.world.run_until(2 * SECOND, |_| replica.status().is_directory_gone));
    cluster.world.run_for(SECOND / 10);
    assert_ne!(cluster.roles()[0], leader);
    cluster.propose(follower, put("b", "1")).expect("the others serve");
    cluster.world.run_for(30 * SECOND);
    assert_out_of_service(&mut cluster, leader);
}

/// GO1: with one more member down, there is no quorum for an entry or for an election.
#[test]
fn a_member_neither_acknowledges_nor_votes() {
    for (gone, down) in [(0, 1), (1, 0), (1, 2)] {
        let mut cluster = Cluster::new(Mode::Safe);
        let roles = cluster.roles();
        let (gone, down, left) = (roles[gone], roles[down], roles[3 - gone - down]);
        cluster.propose(gone, put("a", "1")).expect("it serves");
        delete(&mut cluster, gone);
        let replica = cluster.replica(gone);
        assert!(cluster.world.run_until(2 * SECOND, |_| replica.status().is_directory_gone));
        cluster.kill(down);
        assert!(cluster.propose(left, put("a", "2")).is_err());
        cluster.world.run_for(30 * SECOND);
        assert!(!cluster.replica(left).has_leader());
        assert_out_of_service(&mut cluster, gone);
    }
}

#[test]
fn all_members_at_once_keep_their_state() {
    let mut cluster = Cluster::new(Mode::Safe);
    cluster.propose(0, put("a", "1")).expect("it serves");
    (0..3).for_each(|member| delete(&mut cluster, member));
    cluster.run(0, write_until_refused);
    cluster.world.run_for(100 * SECOND);
    (0..3).for_each(|member| assert_out_of_service(&mut cluster, member));
}

#[test]
fn a_member_that_waits_for_a_quorum_can_be_saved() {
    let mut cluster = Cluster::new(Mode::Safe);
    for key in ["a", "b", "c"] {
        cluster.propose(0, put(key, "1")).expect("it serves");
    }
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start(0);
    cluster.world.run_for(20 * SECOND);
    assert!(!cluster.is_ready(0));
    cluster.expose(0);
    delete(&mut cluster, 0);
    cluster.world.run_for(3 * SECOND);
    assert_out_of_service(&mut cluster, 0);
}

/// Only ENOSPC and EDQUOT mean that the disk is full. Writes resume when the error ends.
#[test]
fn an_error_while_creating_a_file_is_reported_as_what_it_is() {
    for (kind, reason) in [
        (ErrorKind::PermissionDenied, Reason::CannotCreateFile),
        (ErrorKind::FileTooLarge, Reason::CannotCreateFile),
        (ErrorKind::StorageFull, Reason::NoSpace),
        (ErrorKind::QuotaExceeded, Reason::NoSpace),
    ] {
        let mut cluster = single(Mode::Safe, false);
        cluster.world.disk_faults(FIRST, |faults| faults.create_error = Some(kind));
        assert_eq!(cluster.run(0, write_until_refused), reason.into(), "{kind:?}");
        cluster.world.run_for(SECOND);
        assert_eq!(cluster.replica(0).status().is_disk_full, reason == Reason::NoSpace, "{kind:?}");
        cluster.world.disk_faults(FIRST, |faults| faults.create_error = None);
        cluster.world.run_for(20 * SECOND);
        cluster.propose(0, put("a", "2")).expect("it serves again");
    }
}

#[test]
fn followers_that_cannot_create_files_do_not_report_a_full_disk_to_their_leader() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, followers @ ..] = cluster.roles();
    for machine in followers.map(MachineId) {
        let error = Some(ErrorKind::PermissionDenied);
        cluster.world.disk_faults(machine, |faults| faults.create_error = error);
    }
    assert_eq!(cluster.run(leader, write_until_refused), Reason::Timeout.into());
}
