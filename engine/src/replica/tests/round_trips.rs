//! Three members in different zones: what a call costs in simulated time, and what the leader
//! answers while a follower is ahead of it.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::{Bandwidth, Hang, MachineId};
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmType, LeaseTimeToLiveRequest};

use super::cluster::Cluster;
use super::harness::{grant, put, revoke, value};
use crate::replica::{ExportError, Mode, Replica, leader_barrier, snapshot_barrier};
use crate::state::Command;
use crate::types::LeaseId;

const TRIP: Duration = Duration::from_millis(40);

fn set_latency(cluster: &mut Cluster, latency: impl Fn(usize, usize) -> Duration) {
    for (from, to) in (0..9).map(|link| (link / 3, link % 3)) {
        let latency = latency(from, to);
        cluster.world.shape_link(MachineId(from), MachineId(to), |link| link.latency = latency);
    }
    cluster.world.run_for(Duration::from_secs(2));
}

async fn granted_ttl(replica: &Replica, id: i64) -> i64 {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    replica.lease_time_to_live(&request).await.unwrap().0.granted_ttl
}

/// Makes a call after a random pause, and returns its time.
async fn call(replica: Rc<Replica>, name: &str) -> Duration {
    replica.io.sleep(Duration::from_micros(replica.io.random_u64() % 40_000)).await;
    let began = replica.io.now();
    match name {
        "put" => drop(replica.propose(put("key", "value")).await.unwrap()),
        "get" => replica.read_barrier().await.unwrap(),
        "renewal" => assert_eq!(replica.lease_renew(LeaseId(1)).await, Ok(600)),
        _ => assert_eq!(granted_ttl(&replica, 1).await, 600),
    }
    replica.io.now().since(began)
}

fn keep_calling(replica: Rc<Replica>, name: &'static str) {
    replica.io.clone().spawn("neighbour", async move {
        loop {
            call(replica.clone(), name).await;
        }
    });
}

#[test]
fn each_call_takes_one_round_trip_among_other_clients() {
    let mut cluster = Cluster::new(Mode::Safe);
    cluster.propose(0, grant(1, 600)).unwrap();
    for (member, name) in (0..3).flat_map(|member| [(member, "put"), (member, "get")]) {
        keep_calling(cluster.replica(member), name);
    }
    set_latency(&mut cluster, |_, _| TRIP / 2);
    for member in 0..3 {
        for name in ["put", "get", "renewal", "ttl"] {
            let mut times = [(); 5].map(|()| cluster.run(member, |replica| call(replica, name)));
            times.sort();
            assert!((TRIP..TRIP * 6 / 5).contains(&times[2]), "{name} at {member}: {times:?}");
        }
    }
}

#[test]
fn the_leader_knows_of_an_alarm_once_a_follower_has_changed_it() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, _] = cluster.roles();
    set_latency(&mut cluster, |_, _| TRIP / 2);
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        let request =
            AlarmRequest { action: action.into(), member_id: 1, alarm: AlarmType::Nospace.into() };
        cluster.propose(follower, Command::Alarm(request)).unwrap();
        let is_raised = cluster.replica(leader).state().alarms.iter().next().is_some();
        assert_eq!(is_raised, action == AlarmAction::Activate);
    }
    cluster.propose(leader, put("key", "value")).unwrap();
}

#[test]
fn a_slow_disk_at_the_nearer_follower_delays_no_read_at_the_leader() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, near, far] = cluster.roles();
    set_latency(
        &mut cluster,
        |from, to| if [from, to].contains(&far) { TRIP * 4 } else { TRIP / 2 },
    );
    cluster.world.disk_faults(MachineId(near), |disk| disk.flush_us = Some(150_000));
    let times = [(); 8].map(|()| {
        cluster.world.run_for(Duration::from_secs(1));
        let replica = cluster.replica(leader);
        replica.io.clone().spawn("writer", async { _ = call(replica, "put").await });
        cluster.world.run_for(TRIP);
        cluster.run(leader, |replica| call(replica, "get"))
    });
    // The first writes show that the disk is slow.
    assert!(times[3..].iter().all(|time| *time < TRIP * 6 / 5), "{times:?}");
}

/// One follower's disk hangs. The other falls silent, and then a write arrives. The write fails,
/// but the leader must still serve reads.
#[test]
fn the_leader_serves_reads_while_no_follower_can_store() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, hung, silent] = cluster.roles();
    cluster.world.disk_faults(MachineId(hung), |disk| disk.hang = Some(Hang::Changes));
    cluster.propose(leader, put("key", "old")).unwrap();
    cluster.world.run_for(Duration::from_secs(3));
    cluster.isolate(silent, true);
    assert!(cluster.propose(leader, put("key", "new")).is_err());
    cluster.run(leader, |it| async move { it.read_barrier().await }).unwrap();
}

#[test]
fn no_member_is_forced_that_lacks_what_a_lost_follower_has_acknowledged() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, ahead, behind] = cluster.roles();
    set_latency(&mut cluster, |_, _| TRIP / 2);
    cluster.kill(behind);
    let replica = cluster.replica(leader);
    let last = replica.status().last;
    cluster.world.cut_link(MachineId(ahead), MachineId(leader));
    assert!(cluster.propose(leader, put("key", "shown")).is_err());
    assert_eq!(value(&cluster.replica(ahead), "key").as_deref(), Some("shown"));
    assert_eq!(replica.status().commit, last);
    cluster.kill(ahead);
    cluster.configs[behind].cluster.force_new_cluster = true;
    cluster.start(behind);
    cluster.world.run_for(Duration::from_secs(20));
    let failure = cluster.failures.borrow()[behind].clone().expect("the force is refused");
    assert!(failure.contains("it is the one to force"), "{failure}");
}

/// A follower commits writes before the leader does, because its acknowledgements are slow and the
/// other follower's disk has just become slower still. Reads and lease calls at the two other
/// members must still see those writes.
#[test]
fn the_others_show_what_only_a_follower_has_applied() {
    for asked in [0, 2] {
        let mut cluster = Cluster::new(Mode::Safe);
        let roles @ [leader, ahead, slow] = cluster.roles();
        set_latency(&mut cluster, |from, _| if from == ahead { TRIP } else { TRIP / 8 });
        let write = |cluster: &mut Cluster, command| {
            cluster.world.disk_faults(MachineId(slow), |disk| disk.flush_us = None);
            (0..5).for_each(|_| _ = cluster.propose(slow, put("other", "")).unwrap());
            cluster.world.run_for(Duration::from_secs(1));
            cluster.world.disk_faults(MachineId(slow), |disk| disk.flush_us = Some(100_000));
            cluster.propose(ahead, command).unwrap();
            let commit = |member| cluster.replica(member).status().commit;
            assert!(commit(ahead) > commit(leader), "the follower is not ahead");
        };
        for (command, ttl) in [(grant(1, 60), 60), (revoke(1), 0)] {
            write(&mut cluster, command);
            let renew = |it: Rc<Replica>| async move { it.lease_renew(LeaseId(1)).await };
            assert_eq!(cluster.run(roles[asked], renew), Ok(ttl));
        }
        for (command, ttl) in [(grant(2, 60), 60), (revoke(2), 0)] {
            write(&mut cluster, command);
            assert_eq!(
                cluster.run(roles[asked], |it| async move { granted_ttl(&it, 2).await }),
                ttl
            );
        }
        write(&mut cluster, put("key", "new"));
        cluster.run(roles[asked], |it| async move { it.read_barrier().await }).unwrap();
        assert_eq!(value(&cluster.replica(roles[asked]), "key").as_deref(), Some("new"));
    }
}

async fn save(replica: Rc<Replica>) -> Result<bool, ExportError> {
    snapshot_barrier(&replica).await
}

/// Returns how long `leader_barrier` waits. It must not fail.
async fn compare(replica: Rc<Replica>) -> Duration {
    let began = replica.io.now();
    leader_barrier(&replica).await.unwrap();
    replica.io.now().since(began)
}

/// A follower acknowledges a put and is cut off, just when the other follower's disk hangs.
/// Returns the cluster, its leader and the follower that remains.
fn leader_without_an_acknowledged_put() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, ahead, hung] = cluster.roles();
    set_latency(&mut cluster, |_, _| TRIP / 2);
    assert_eq!(cluster.run(leader, save), Ok(true));
    cluster.world.disk_faults(MachineId(hung), |disk| disk.hang = Some(Hang::Changes));
    cluster.propose(ahead, put("key", "shown")).unwrap();
    cluster.isolate(ahead, true);
    assert_eq!(value(&cluster.replica(leader), "key"), None);
    (cluster, leader, hung)
}

#[test]
fn a_leader_whose_quorum_cannot_store_is_saved_without_confirmation() {
    let (mut cluster, leader, _) = leader_without_an_acknowledged_put();
    assert_eq!(cluster.run(leader, save), Ok(false));
    assert!(cluster.replica(leader).status().is_leader);
}

#[test]
fn a_comparison_waits_only_while_the_member_leads() {
    let (mut cluster, leader, hung) = leader_without_an_acknowledged_put();
    cluster.isolate(hung, true);
    let waited = cluster.run(leader, compare);
    assert!((TRIP..Duration::from_secs(3)).contains(&waited), "{waited:?}");
    assert!(!cluster.replica(leader).status().is_leader);
}

/// The leader's disk hangs, so it cannot apply a committed put, and hands over its role. A snapshot
/// must stop waiting then.
#[test]
fn a_snapshot_waits_only_while_the_member_leads() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, _] = cluster.roles();
    cluster.world.disk_faults(MachineId(leader), |disk| disk.hang = Some(Hang::Changes));
    let replica = cluster.replica(follower);
    replica.io.clone().spawn("writer", async move { _ = replica.propose(put("key", "")).await });
    cluster.world.run_for(TRIP * 5);
    let (replica, began) = (cluster.replica(leader), cluster.world.now());
    assert!(replica.status().applied < replica.status().commit);
    assert_eq!(cluster.run(leader, save), Ok(false));
    assert!(cluster.world.now() < began + Duration::from_secs(3));
}

/// The leader dies while a follower is far behind on a narrow link, so the other follower wins the
/// election and cannot commit for 15 s.
#[test]
fn a_new_leader_that_cannot_commit_yet_refuses_only_snapshots() {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for member in 0..3 {
        cluster.configs[member].raft_log_bytes_max = 8 << 20;
        cluster.configs[member].checkpoint_log_bytes_min = 8 << 20;
        cluster.start(member);
    }
    cluster.wait_until_ready();
    let [old, new, behind] = cluster.roles();
    cluster.kill(behind);
    for key in 0..1000 {
        let io = cluster.replica(old).io.clone();
        let random: String = (0..100).map(|_| io.random_u64().to_string()).collect();
        cluster.propose(old, put(&key.to_string(), &random)).unwrap();
    }
    cluster.world.run_for(Duration::from_secs(1));
    cluster.kill(old);
    let narrow = Some(Bandwidth { bytes_per_s: 125_000, send_buffer_bytes: 12_500 });
    cluster.world.shape_link(MachineId(new), MachineId(behind), |it| it.bandwidth = narrow);
    cluster.start(behind);
    let replica = cluster.replica(new);
    assert!(cluster.world.run_until(Duration::from_secs(20), |_| replica.view.get().is_leader));
    assert_eq!(cluster.run(new, compare), Duration::ZERO);
    assert_eq!(cluster.run(new, save), Err(ExportError::Behind));
}

/// If one member has the round-trip shortcuts turned off, calls at a follower take two round trips.
/// That member leads in one of the three clusters, and follows in the others.
#[test]
fn one_member_without_shortcuts_makes_the_leader_commit_first() {
    for plain in 0..3 {
        let mut cluster = Cluster::stopped(Mode::Safe);
        cluster.configs[plain].cluster.has_shortcuts = false;
        (0..3).for_each(|member| cluster.start(member));
        cluster.wait_until_ready();
        set_latency(&mut cluster, |_, _| TRIP / 2);
        cluster.propose(0, grant(1, 600)).unwrap();
        for follower in &cluster.roles()[1..] {
            for name in ["put", "get", "renewal"] {
                let time = cluster.run(*follower, |replica| call(replica, name));
                assert!((TRIP * 2..TRIP * 9 / 4).contains(&time), "{name} at {follower}: {time:?}");
            }
        }
    }
}
