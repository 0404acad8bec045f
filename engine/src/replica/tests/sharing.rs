//! Patches in the log, in checkpoints and in snapshots, on three members.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_proto::etcdserverpb::request_op::Request;

use super::cluster::Cluster;
use super::harness::{Harness, compact, config, delete, put, put_revision, value};
use super::memory_limit::{RESIDENT_BYTES, limit};
use crate::mvcc::ExportForm;
use crate::mvcc::rebase;
use crate::mvcc::samples::noise;
use crate::replica::{DefragmentStopped, Mode, ProposalResult, Replica, ReplicaConfig};
use crate::state::tests::script;
use crate::state::{Command, Reply};

const SECOND: Duration = Duration::from_secs(1);

fn cluster_with(shares_values: [bool; 3]) -> Cluster {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for (member, shares_values) in shares_values.into_iter().enumerate() {
        cluster.configs[member].shares_values = shares_values;
        cluster.start(member);
    }
    cluster.wait_until_ready();
    cluster.world.run_for(SECOND);
    cluster
}

/// 8 KB of text that differ only in `change`.
fn object(change: impl std::fmt::Display) -> String {
    let text: String = noise(1, 4000).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}{change}{}", &text[..3000], &text[3000..])
}

fn update(key: &str, revision: i64, value: &str) -> Command {
    let mut txn =
        script::txn(&format!("if mod {key} = {revision}\nthen put {key} -\nelse get {key}"));
    let Some(Request::RequestPut(put)) = &mut txn.success[0].request else { unreachable!() };
    put.value = value.to_owned().into();
    Command::Txn(txn)
}

fn has_succeeded(result: &ProposalResult) -> bool {
    matches!(result, Ok(Reply::Txn(response)) if response.succeeded)
}

fn expect_equal(cluster: &mut Cluster, key: &str, expected: &str) {
    cluster.world.run_for(2 * SECOND);
    let hashes = [0, 1, 2].map(|member| {
        let replica = cluster.replica(member);
        assert_eq!(value(&replica, key).as_deref(), Some(expected), "member {member}");
        let state = replica.state();
        state.check();
        (state.rolling_hash(), state.mvcc.hash_now(), state.size_bytes())
    });
    assert_eq!(hashes, [hashes[0]; 3]);
}

/// Each member proposes in turn. One has sharing off: it logs and stores whole values, and still
/// applies the patches of the others. Then all replay their logs.
#[test]
fn updates_are_logged_as_patches() {
    let mut cluster = cluster_with([true, true, false]);
    let first = put_revision(&cluster.propose(0, put("pod", &object(0)))).0;
    for count in 1..=9 {
        cluster.world.run_for(SECOND / 10);
        let member = usize::try_from(count % 3).expect("small");
        let result = cluster.propose(member, update("pod", first + count - 1, &object(count)));
        assert!(has_succeeded(&result), "{result:?}");
    }
    assert!(!has_succeeded(&cluster.propose(0, update("pod", first, &object("late")))));
    expect_equal(&mut cluster, "pod", &object(9));
    let statuses = [0, 1, 2].map(|member| cluster.replica(member).status());
    assert_eq!(statuses.each_ref().map(|it| it.patched_entries), [6; 3]);
    assert_eq!(statuses.each_ref().map(|it| it.bases_count), [1, 1, 0]);
    (0..3).for_each(|member| cluster.kill(member));
    (0..3).for_each(|member| cluster.start(member));
    cluster.wait_until_ready();
    expect_equal(&mut cluster, "pod", &object(9));
}

/// Two members patch the same version at once. The loser's patch meets the winner's value.
#[test]
fn of_two_patches_of_one_version_one_succeeds() {
    let mut cluster = cluster_with([true; 3]);
    let revision = put_revision(&cluster.propose(0, put("pod", &object(0)))).0;
    cluster.world.run_for(SECOND);
    let [leader, follower, _] = cluster.roles();
    let late = cluster.replica(follower).submit(update("pod", revision, &object("late")), None);
    let early = cluster.replica(leader).submit(update("pod", revision, &object("early")), None);
    let (early, late) = (early.expect("admitted"), late.expect("admitted"));
    assert!(has_succeeded(&cluster.run(leader, |_| early).expect("a result")));
    assert!(!has_succeeded(&cluster.run(follower, |_| late).expect("a result")));
    expect_equal(&mut cluster, "pod", &object("early"));
    assert_eq!(cluster.replica(leader).status().patched_entries, 2);
}

#[test]
fn a_snapshot_holds_each_base_once() {
    let mut cluster = cluster_with([true; 3]);
    let [leader, behind, _] = cluster.roles();
    cluster.kill(behind);
    for number in 0..300 {
        put_revision(&cluster.propose(leader, put(&format!("pod-{number}"), &object(number))));
    }
    cluster.start(behind);
    cluster.wait_until_ready();
    expect_equal(&mut cluster, "pod-299", &object(299));
    let replica = cluster.replica(behind);
    let status = replica.status();
    assert!(status.snapshots_installed > 0);
    assert!(status.stored_bytes < status.db_size_bytes / 20, "{status:?}");
}

/// The member is killed right after the defragmentation. After the restart, no base may hold the
/// deleted key's bytes again.
#[test]
fn a_restart_after_a_defragmentation_brings_back_no_deleted_bytes() {
    const SECRET: &str = "a secret that only the deleted key had";
    let mut cluster = cluster_with([true; 3]);
    let has_secret = |cluster: &Cluster| {
        let replica = cluster.replica(0);
        let mvcc = &replica.state().mvcc;
        let mut cursor = crate::mvcc::ExportCursor::new(mvcc, ExportForm::Patched);
        let chunk = mvcc.export(&mut cursor, usize::MAX).expect("one chunk");
        chunk.windows(SECRET.len()).any(|bytes| bytes == SECRET.as_bytes())
    };
    for command in [put("a", &object(SECRET)), put("b", &object(1)), delete("a")] {
        cluster.propose(0, command).expect("a write");
    }
    let revision = put_revision(&cluster.propose(0, put("c", &object(2)))).0;
    cluster.propose(0, compact(revision, true)).expect("a compaction");
    cluster.replica(0).checkpointer.force();
    cluster.world.run_for(SECOND);
    assert!(has_secret(&cluster));
    cluster.run(0, |replica| async move { replica.defragment_durably().await.expect("no limit") });
    assert!(!has_secret(&cluster));
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_until_ready();
    assert!(!has_secret(&cluster));
    expect_equal(&mut cluster, "b", &object(1));
}

/// The WAL has 2.4 MB of values, and is replayed with sharing off. Logged patches are expanded only
/// until they fill an eighth of the memory, while values that were logged whole may fill all of it.
#[test]
fn a_replay_without_sharing_stays_within_the_memory_limit() {
    const STORED_BYTES_MAX: u64 = 840_000;
    let open = |io, shares_values| {
        let mut config = ReplicaConfig { shares_values, ..config(Mode::Safe) };
        (config.memory_limit, config.wal) = (Some(limit(2 << 20)), None);
        async { Replica::open(io, config).await.expect("it opens") }
    };
    for (is_patched, whole_bytes) in [(true, STORED_BYTES_MAX / 8), (false, STORED_BYTES_MAX)] {
        let mut harness = Harness::new(1);
        harness.run(move |io| async move {
            let replica = open(io, true).await;
            let first = put_revision(&replica.propose(put("pod", &object(0))).await).0;
            for count in 0..300 {
                let command = match is_patched {
                    true => update("pod", first + count, &object(count)),
                    false => put("pod", &object(count)),
                };
                replica.propose(command).await.expect("a write");
            }
        });
        harness.run(move |io| async move {
            let replica = open(io, false).await;
            let stored = replica.status().stored_bytes;
            assert!(stored.abs_diff(whole_bytes) < 50_000, "{stored}");
            assert_eq!(value(&replica, "pod"), Some(object(299)));
            assert_eq!(replica.state().mvcc.whole_below_bytes(), u64::MAX, "new values are whole");
        });
    }
}

/// The WAL has copies of one Secret, 2.4 MB in all, which a release that shared them could hold in
/// a small memory. They are shared again only if they do not fit, and new Secrets never are.
#[test]
fn a_replay_shares_secrets_only_to_fit_the_memory() {
    let open = |io, memory_bytes| {
        let mut config = ReplicaConfig { shares_values: true, ..config(Mode::Safe) };
        (config.memory_limit, config.wal) = (Some(limit(memory_bytes)), None);
        async { Replica::open(io, config).await.expect("it opens") }
    };
    let key = |count: u32| format!("/registry/secrets/{count}/pull");
    for (memory_bytes, fits) in [(8 << 20, true), (2 << 20, false)] {
        let mut harness = Harness::new(1);
        harness.run(move |io| async move {
            let replica = open(io, 1 << 30).await;
            for count in 0..300 {
                replica.propose(put(&key(count), &object(count))).await.expect("a write");
            }
        });
        harness.run(move |io| async move {
            let replica = open(io, memory_bytes).await;
            let status = replica.status();
            assert_eq!(status.bases_count == 0, fits);
            assert!(status.stored_bytes < limit(memory_bytes).stored_bytes_max(), "{status:?}");
            assert_eq!(status.stored_bytes < 200_000, !fits, "{status:?}");
            assert_eq!(value(&replica, &key(7)), Some(object(7)));
            replica.propose(put(&key(300), &object(300))).await.expect("a write");
            assert!(replica.status().stored_bytes > status.stored_bytes + 8000);
        });
    }
}

#[test]
fn a_member_without_sharing_catches_up_within_the_memory_limit() {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for member in 0..3 {
        // A checkpoint could release the entries from which the member is to catch up.
        cluster.configs[member].checkpoint_log_bytes_min = 1 << 20;
        cluster.configs[member].shares_values = true;
        cluster.start(member);
    }
    cluster.wait_until_ready();
    cluster.world.run_for(SECOND);
    let [leader, behind, _] = cluster.roles();
    cluster.kill(behind);
    let first = put_revision(&cluster.propose(leader, put("pod", &object(0)))).0;
    for count in 0..60 {
        cluster.propose(leader, update("pod", first + count, &object(count))).expect("a write");
    }
    cluster.configs[behind].shares_values = false;
    cluster.configs[behind].memory_limit = Some(limit(2 << 20));
    cluster.start(behind);
    cluster.wait_until_ready();
    expect_equal(&mut cluster, "pod", &object(59));
    let status = cluster.replica(behind).status();
    assert_eq!(status.snapshots_installed, 0);
    assert!(status.stored_bytes < status.db_size_bytes / 3, "{status:?}");
}

/// With sharing off, the state has no base, but the checkpoint that it was loaded from has. So a
/// defragmentation must still replace that checkpoint.
#[test]
fn a_defragmentation_without_sharing_replaces_the_checkpoint() {
    let mut cluster = cluster_with([true; 3]);
    for command in [put("a", &object("secret")), put("b", &object(1))] {
        cluster.propose(0, command).expect("a write");
    }
    cluster.replica(0).checkpointer.force();
    cluster.world.run_for(SECOND);
    cluster.kill(0);
    cluster.configs[0].shares_values = false;
    cluster.start(0);
    cluster.wait_until_ready();
    let before = cluster.replica(0).checkpointer.last_index();
    cluster.propose(0, delete("a")).expect("a delete");
    cluster.run(0, |replica| async move { replica.defragment().await.expect("no limit") });
    cluster.world.run_for(SECOND);
    assert!(cluster.replica(0).checkpointer.last_index() > before);
}

/// A member with `groups` of four large values. Each group shares a base whose own version was
/// overwritten and compacted. Each value differs from its base in `own_bytes`, at a place of its
/// own.
async fn with_orphans(io: Io, groups: u64, own_bytes: usize) -> Rc<Replica> {
    let mut config = ReplicaConfig { shares_values: true, ..config(Mode::Memory) };
    (config.memory_limit, config.wal) = (Some(limit(1 << 30)), None);
    config.max_request_bytes = 1 << 20;
    let replica = Replica::open(io, config).await.expect("it opens");
    let mut revision = 0;
    for group in 0..groups {
        let base = text(group, 500_000);
        replica.propose(put(&format!("{group:02}/0"), &base)).await.expect("a write");
        for place in 0..4 {
            let (mut value, at) = (base.clone(), place * 120_000);
            value.replace_range(at..at + own_bytes, &text(100 + place as u64, own_bytes));
            let command = put(&format!("{group:02}/{place}"), &value);
            revision = put_revision(&replica.propose(command).await).0;
        }
    }
    replica.propose(compact(revision, true)).await.expect("a compaction");
    replica
}

fn text(seed: u64, size: usize) -> String {
    noise(seed, size).into_iter().map(|byte| char::from(byte & 127)).collect()
}

/// Without their old bases, these values need larger patches, so the defragmentation must stop
/// while memory is full.
#[test]
fn a_defragmentation_stops_before_the_memory_limit() {
    Harness::new(1).run(|io| async move {
        let replica = with_orphans(io, 12, 120_000).await;
        RESIDENT_BYTES.set(1 << 30);
        assert_eq!(replica.defragment().await, Err(DefragmentStopped::Growth));
        RESIDENT_BYTES.set(0);
        assert_eq!(replica.defragment().await, Ok(()));
        assert_eq!(replica.status().bases_count, 12);
    });
}

/// The process has room, but the stores' portion of the limit has none. Repeated defragmentations
/// must stop early, and writes must still fit.
#[test]
fn a_store_that_fitted_fits_after_any_defragmentation() {
    Harness::new(1).run(|io| async move {
        let replica = with_orphans(io, 12, 120_000).await;
        replica.config.memory_limit.as_ref().expect("a limit").resize(32 << 20, 0);
        for _ in 0..3 {
            assert_eq!(replica.defragment().await, Err(DefragmentStopped::Growth));
            replica.propose(put("a", "b")).await.expect("it still fits");
        }
    });
}

#[test]
fn a_defragmentation_that_needs_no_memory_ends_in_a_full_process_without_its_client() {
    Harness::new(1).run(|io| async move {
        let replica = with_orphans(io.clone(), 6, 1).await;
        RESIDENT_BYTES.set(1 << 30);
        let export = replica.begin_export(ExportForm::Patched, "test").expect("the first");
        assert_eq!(io.timeout(SECOND, replica.defragment()).await, None);
        assert_eq!(rebase::rewritten_bytes(&replica.state().mvcc), 0);
        drop(export);
        io.sleep(SECOND).await;
        RESIDENT_BYTES.set(0);
        assert_eq!(rebase::rewritten_bytes(&replica.state().mvcc) / 500_000, 6);
        assert_eq!(replica.status().bases_count, 6);
    });
}

/// Frequent updates give each key a base of its own, which a compaction makes useless.
#[test]
fn bases_merge_in_the_background() {
    Harness::new(1).run(|io| async move {
        let config = ReplicaConfig { shares_values: true, wal: None, ..config(Mode::Memory) };
        let replica = Replica::open(io.clone(), config).await.expect("it opens");
        let (common, mut revision) = (text(99, 7000), 0);
        for count in 0..400 {
            let value = format!("{common}{}{count:03}", text(count % 20, 1000));
            let command = put(&(count % 20).to_string(), &value);
            revision = put_revision(&replica.propose(command).await).0;
        }
        io.sleep(3 * SECOND).await;
        assert_eq!(replica.status().bases_count, 20);
        replica.propose(compact(revision, true)).await.expect("a compaction");
        io.sleep(3 * SECOND).await;
        assert_eq!(replica.status().bases_count, 1);
        assert!(!rebase::is_due(&replica.state().mvcc));
    });
}

/// The test writes 1.2 MB of values that differ from each other by a third, so only a rebase turns
/// them into patches.
#[test]
fn a_replay_near_the_memory_limit_repeats_the_rebase() {
    let open = |io, limit_bytes| {
        let mut config = ReplicaConfig { shares_values: true, ..config(Mode::Safe) };
        (config.memory_limit, config.wal) = (Some(limit(limit_bytes)), None);
        async { Replica::open(io, config).await.expect("it opens") }
    };
    let mut harness = Harness::new(1);
    harness.run(move |io| async move {
        let replica = open(io, 1 << 30).await;
        for count in 1..=200 {
            let value = text(0, 4000) + &text(count, 2000);
            replica.propose(put(&count.to_string(), &value)).await.expect("a write");
        }
    });
    for (limit_bytes, expected) in [(1 << 30, 1_200_000..1_300_000), (2 << 20, 400_000..600_000)] {
        harness.run(move |io| async move {
            let stored = open(io, limit_bytes).await.status().stored_bytes;
            assert!(expected.contains(&stored), "{stored}");
        });
    }
}
