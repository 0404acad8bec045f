//! What happens while an entry is applied in slices, which here takes many election timeouts.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_proto::etcdserverpb::LeaseTimeToLiveRequest;

use super::cluster::Cluster;
use super::harness::{Harness, compact, config, grant, put, put_with_lease, revoke, value};
use crate::mvcc::KeyRange;
use crate::replica::{Mode, Replica};
use crate::types::LeaseId;
use crate::watch::{DirtyQueue, Pull, Spec};

const SECOND: Duration = Duration::from_secs(1);
const SLICE: Duration = Duration::from_millis(20);

/// Grants lease 1 with `keys`, and lease 2 without.
async fn fill(replica: &Replica, keys: u64) {
    let puts = (0..keys).map(|key| put_with_lease(&key.to_string(), 1));
    for command in [grant(1, 600), grant(2, 600)].into_iter().chain(puts) {
        replica.propose(command).await.expect("written");
    }
}

/// Returns a cluster in which the `slow` members have begun to apply the revocation of lease 1.
/// Member 0 leads.
fn revoking(slow: &[usize], keys: u64, unloads: bool) -> Cluster {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for member in 0..3 {
        let config = &mut cluster.configs[member];
        config.slow_slices = slow.contains(&member).then_some(SLICE);
        config.always_unloads = unloads;
        config.wal.as_mut().expect("small segments").catch_up_entries = 0;
        cluster.start(member);
    }
    cluster.wait_until_ready();
    let (leader, first) = (cluster.roles()[0], cluster.replica(0).identity.member_id);
    cluster.run(leader, |replica| async move { replica.move_leader(first).await }).expect("moved");
    cluster.run(0, |replica| async move { fill(&replica, keys).await });
    cluster.replica(0).submit(revoke(1), None).expect("queued");
    cluster.world.run_for(SECOND / 4);
    assert!(slow.iter().all(|member| cluster.replica(*member).state().open_changes() > 0));
    cluster
}

fn assert_revoked_everywhere(cluster: &mut Cluster) {
    cluster.world.run_for(20 * SECOND);
    let [first, second, third] = [0, 1, 2].map(|member| {
        let replica = cluster.replica(member);
        let state = replica.state();
        state.check();
        (state.leases.len(), value(&replica, "0"), state.rolling_hash(), state.mvcc.hash_now())
    });
    assert_eq!((first.0, &first.1, &second, &third), (1, &None, &first, &first));
}

#[test]
fn heartbeats_keep_alives_and_probes_do_not_wait() {
    let mut cluster = revoking(&[0, 1, 2], 250, false);
    let term = cluster.replica(0).term();
    for member in 0..3 {
        cluster.world.run_for(SECOND);
        cluster.run(member, |replica| async move {
            assert_eq!(replica.lease_renew(LeaseId(2)).await, Ok(600));
            assert_eq!(replica.probe_barrier().await, Ok(()));
            assert!(replica.state().is_applying() && value(&replica, "0").is_some());
            assert_eq!(replica.status().disk_stall, Duration::ZERO);
        });
    }
    assert_revoked_everywhere(&mut cluster);
    assert_eq!(cluster.replica(0).term(), term);
}

/// The followers have acknowledged both the revocation and a later grant, while the leader is still
/// applying the revocation. Its answers must reflect both.
#[test]
fn a_leader_that_is_behind_gives_no_stale_answer() {
    for (lease, ttl_s) in [(1, 0), (3, 60)] {
        let mut cluster = revoking(&[0], 50, false);
        cluster.propose(1, grant(3, 60)).expect("granted");
        assert!(cluster.replica(0).state().is_applying());
        let renewed = cluster.run(1, |it| async move { it.lease_renew(LeaseId(lease)).await });
        assert_eq!(renewed, Ok(ttl_s));
    }
    revoking(&[0], 50, false).run(0, |replica| async move {
        replica.read_barrier().await.expect("it leads");
        assert_eq!(value(&replica, "49"), None);
    });
}

#[test]
fn a_checkpoint_and_a_crash_leave_the_entry_whole() {
    let mut cluster = revoking(&[1], 100, false);
    let replica = cluster.replica(1);
    replica.checkpointer.force();
    cluster.world.run_for(SECOND);
    assert!(replica.state().is_applying());
    assert_eq!(replica.checkpointer.last_index(), replica.state().applied());
    drop(replica);
    cluster.kill(1);
    cluster.start(1);
    assert_revoked_everywhere(&mut cluster);
}

#[test]
fn a_snapshot_replaces_a_part_of_an_entry() {
    for unloads in [false, true] {
        let mut cluster = revoking(&[1], 1200, unloads);
        cluster.isolate(1, true);
        cluster.world.run_for(10 * SECOND);
        let next = cluster.replica(1).status().last + 1;
        for number in 0.. {
            cluster.propose(0, put("large", &format!("{number:10000}"))).expect("written");
            if number >= 150 && cluster.replica(0).status().wal.oldest_index.0 > next {
                break;
            }
        }
        cluster.isolate(1, false);
        let replica = cluster.replica(1);
        assert!(cluster.world.run_until(60 * SECOND, |_| !replica.state().is_applying()));
        assert!(replica.status().snapshots_installed == 1 || !replica.state().is_loaded());
        assert_revoked_everywhere(&mut cluster);
    }
}

#[test]
fn a_sole_member_reads_the_state_before_the_entry() {
    Harness::new(1).run(|io| async move {
        let mut config = config(Mode::Safe);
        config.slow_slices = Some(SLICE);
        let replica = Replica::open(io.clone(), config).await.expect("opened");
        fill(&replica, 50).await;
        replica.submit(revoke(1), None).expect("queued");
        io.sleep(SECOND / 2).await;
        replica.read_barrier().await.expect("it leads");
        assert!(replica.state().open_changes() > 0 && value(&replica, "0").is_some());
        let request = LeaseTimeToLiveRequest { id: 1, keys: true };
        let (lease, keys) = replica.lease_time_to_live(&request).await.expect("it leads");
        assert_eq!((lease.ttl, keys.len()), (-1, 0), "never only some of its keys");
    });
}

#[test]
fn a_new_leader_renews_a_lease_that_it_has_not_reached() {
    let mut cluster = revoking(&[1], 20, false);
    for id in 3..100 {
        cluster.propose(0, grant(id, 30)).expect("granted");
    }
    let next = cluster.replica(1).identity.member_id;
    cluster.world.run_for(SECOND);
    cluster.run(0, |replica| async move { replica.move_leader(next).await }).expect("moved");
    cluster.run(1, |replica| async move {
        assert_eq!(replica.lease_renew(LeaseId(99)).await, Ok(30));
        assert!(replica.deadlines().expect("it leads").len() < 90);
    });
    cluster.world.run_for(40 * SECOND);
    assert_eq!(cluster.replica(1).state().leases.len(), 1, "all but lease 2 have expired");
}

/// Every publishing step encodes `prev_kv`, also the one in the turn that has applied the
/// compaction.
#[test]
fn a_compaction_in_the_same_turn_changes_no_event() {
    let [alone, compacted] = [false, true].map(|compacts| {
        Harness::new(1).run(move |io| async move {
            let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("opened");
            fill(&replica, 50).await;
            let (hub, queue) = (replica.new_hub(200), Rc::<DirtyQueue>::default());
            let spec = Spec {
                range: KeyRange::everything(),
                prev_kv: true,
                no_put: false,
                no_delete: false,
            };
            hub.borrow_mut().create(&queue, 0, spec, None);
            replica.submit(revoke(1), None).expect("queued");
            if compacts {
                replica.submit(compact(52, false), None).expect("queued");
            }
            io.sleep(SECOND / 4).await;
            let key = queue.next_dirty().expect("it has events");
            let pulled = hub.borrow_mut().pull(key, &replica.state().mvcc, 1 << 20);
            let Pull::Events { batch, .. } = pulled else { panic!("they are in the ring") };
            (batch.count(), batch.size())
        })
    });
    assert_eq!((alone.0, alone), (50, compacted));
}
