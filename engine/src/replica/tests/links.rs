//! Three members whose links are slow, or carry responses that come too late.

use std::future::poll_fn;
use std::time::Duration;

use ringbolt_io::sim::{Bandwidth, MachineId, SimConfig};

use super::cluster::Cluster;
use super::harness::{grant, put, value};
use crate::error::Reason;
use crate::limits::{PEER_SILENCE_MAX, RENEWALS_MAX, RENEWALS_PER_STREAM_MAX};
use crate::peer::frame::Frame;
use crate::replica::{Mode, Renewals};
use crate::types::LeaseId;

const SECOND: Duration = Duration::from_secs(1);

/// A cluster whose members have this round-trip time.
fn far_apart(round_trip_ms: u64) -> Cluster {
    let one_way_ns = round_trip_ms * 500_000;
    let world = SimConfig { net_ns: (one_way_ns, one_way_ns + 1), ..SimConfig::default() };
    let mut cluster = Cluster::stopped_in(Mode::Safe, world);
    (0..3).for_each(|member| cluster.start(member));
    cluster.wait_until_ready();
    cluster
}

/// A cluster that takes large entries, and whose links carry `bytes_per_s` each.
fn narrow(bytes_per_s: u64) -> Cluster {
    let mut cluster = Cluster::stopped(Mode::Memory);
    for member in 0..3 {
        cluster.configs[member].max_request_bytes = 4 << 20;
        cluster.start(member);
        let bandwidth = Some(Bandwidth { bytes_per_s, send_buffer_bytes: 4 << 20 });
        for other in (0..3).filter(|other| *other != member) {
            let (from, to) = (MachineId(member), MachineId(other));
            cluster.world.shape_link(from, to, |link| link.bandwidth = bandwidth);
        }
    }
    cluster.wait_until_ready();
    cluster
}

/// The entry takes two election timeouts on each link, and fits in the send buffer. Heartbeats and
/// lease renewals must still get through.
#[test]
fn a_large_entry_delays_no_heartbeat_and_no_renewal() {
    let mut cluster = narrow(500_000);
    let [leader, follower, _] = cluster.roles();
    cluster.propose(leader, grant(1, 600)).expect("a lease");
    let term = cluster.replica(leader).status().term;
    for member in [leader, follower] {
        let written = cluster.replica(member).submit(put("a", &"x".repeat(1_000_000)), None);
        for _ in 0..10 {
            cluster.world.run_for(SECOND / 5);
            let start = cluster.world.now();
            let ttl = cluster.run(follower, |it| async move { it.lease_renew(LeaseId(1)).await });
            assert_eq!(ttl, Ok(600));
            assert!(cluster.world.now() - start < SECOND / 5, "the renewal has waited");
        }
        let written = cluster.run(member, |_| written.expect("it is admitted"));
        written.expect("a result").expect("the put succeeds");
        cluster.world.run_for(SECOND);
    }
    for member in 0..3 {
        let replica = cluster.replica(member);
        assert_eq!(replica.status().term, term);
    }
}

/// One part of the snapshot takes longer than the follower waits for a silent leader. The transfer
/// must still succeed at the first attempt.
#[test]
fn a_snapshot_with_a_large_value_crosses_a_narrow_link() {
    let mut cluster = narrow(100_000_000);
    let [leader, follower, _] = cluster.roles();
    cluster.kill(follower);
    cluster.propose(leader, put("a", &"x".repeat(1_000_000))).expect("a quorum runs");
    cluster.propose(leader, put("b", "")).expect("a quorum runs");
    let bandwidth = Some(Bandwidth { bytes_per_s: 70_000, send_buffer_bytes: 100_000 });
    let (from, to) = (MachineId(leader), MachineId(follower));
    cluster.world.shape_link(from, to, |link| link.bandwidth = bandwidth);
    cluster.start(follower);
    cluster.wait_until_ready();
    let replica = cluster.replica(follower);
    assert_eq!(value(&replica, "a").map(|value| value.len()), Some(1_000_000));
    assert_eq!(replica.status().snapshots_installed, 1);
    assert!(replica.peers().iter().all(|peer| peer.snapshot_receive_failures == 0));
}

/// A data connection carries no status frames, and must not count as silent.
#[test]
fn an_idle_link_stays() {
    let mut cluster = Cluster::new(Mode::Memory);
    cluster.world.run_for(SECOND);
    let disconnects = |cluster: &Cluster| {
        let peers = (0..3).flat_map(|member| cluster.replica(member).peers());
        peers.map(|peer| peer.disconnects).sum::<u64>()
    };
    let before = disconnects(&cluster);
    cluster.world.run_for(3 * PEER_SILENCE_MAX);
    assert_eq!(disconnects(&cluster), before);
}

/// One stream must renew many leases concurrently, since 50 000 leases of 10 s need 15 000 renewals
/// a second. Lease 0 does not exist.
#[test]
fn one_stream_renews_leases_concurrently_and_answers_in_order() {
    const COUNT: i64 = 5000;
    let mut cluster = far_apart(10);
    let [leader, follower, _] = cluster.roles();
    for id in 1..7 {
        cluster.propose(leader, grant(id, id * 100)).expect("a lease");
    }
    for member in [leader, follower] {
        let start = cluster.world.now();
        cluster.run(member, |replica| async move {
            let (mut renewals, mut next) = (Renewals::new(replica), 0);
            for answered in 0..COUNT {
                while next < COUNT && renewals.has_room() {
                    renewals.push(LeaseId(next % 7), next);
                    next += 1;
                }
                let answer = poll_fn(|context| renewals.poll_next(context)).await;
                assert_eq!(answer, (answered, Ok(answered % 7 * 100)));
            }
        });
        let took = cluster.world.now() - start;
        assert!(took < SECOND / 6, "{COUNT} renewals took {took:?}");
    }
}

/// Two round trips take longer than the election timeout, after which a follower asks again.
#[test]
fn a_follower_takes_answers_that_come_after_an_election_timeout() {
    let mut cluster = far_apart(600);
    cluster.world.run_for(5 * SECOND);
    let [leader, follower, _] = cluster.roles();
    cluster.propose(leader, grant(1, 600)).expect("a lease");
    cluster.run(follower, |replica| async move {
        assert_eq!(replica.lease_renew(LeaseId(1)).await, Ok(600));
        assert_eq!(replica.read_barrier().await, Ok(()));
    });
}

/// Streams that are not read hold a bounded number of renewals, and cannot block another stream.
#[test]
fn the_renewals_of_all_streams_are_bounded() {
    let mut cluster = Cluster::new(Mode::Memory);
    cluster.run(0, |replica| async move {
        let fill = || {
            let (mut renewals, mut count) = (Renewals::new(replica.clone()), 0);
            while renewals.has_room() {
                renewals.push(LeaseId(1), ());
                count += 1;
            }
            (renewals, count)
        };
        let full: Vec<_> = (0..RENEWALS_MAX / RENEWALS_PER_STREAM_MAX).map(|_| fill()).collect();
        assert!(full.iter().all(|(_, count)| *count == RENEWALS_PER_STREAM_MAX));
        assert_eq!(fill().1, 1);
        drop(full);
        assert_eq!(fill().1, RENEWALS_PER_STREAM_MAX);
    });
}

/// A leader sends no late response to a follower that has restarted. Even if it did, the response
/// would match none of the new requests.
#[test]
fn responses_to_an_earlier_run_match_no_request() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, _] = cluster.roles();
    let (old_run, old_request) = {
        let old = cluster.replica(follower);
        (old.run, old.last_request.get())
    };
    cluster.kill(follower);
    cluster.start(follower);
    cluster.wait_until_ready();
    cluster.propose(leader, grant(1, 600)).expect("a lease");
    cluster.world.run_for(SECOND);
    let (network, to) =
        (cluster.replica(leader).cluster.network.clone(), cluster.replica(follower).identity);
    let to = to.member_id;
    assert!(!network.reply(to, old_run, &Frame::LeaseResponse(old_request, Some(600))));
    let late = move |response: fn(u64) -> Frame| {
        for request in old_request.saturating_sub(20)..old_request + 20 {
            assert!(network.send(to, &response(request)));
        }
    };
    cluster.run(follower, |replica| async move {
        late(|request| Frame::LeaseResponse(request, Some(600)));
        assert_eq!(replica.lease_renew(LeaseId(2)).await, Ok(0));
        late(|request| Frame::Rejected(request, Reason::NoSpace));
        replica.propose(put("a", "1")).await.expect("the put is not rejected");
    });
}
