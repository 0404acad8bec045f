//! Three members compare their wall clocks.

use std::time::Duration;

use ringbolt_io::sim::{MachineId, SimConfig};

use super::cluster::Cluster;
use crate::replica::Mode;

const SECOND: Duration = Duration::from_secs(1);

/// The drifts that a member sees in its peers, rounded to seconds and sorted.
fn drifts(cluster: &Cluster, member: usize) -> Vec<f64> {
    let peers = cluster.replica(member).peers();
    let mut drifts = Vec::from_iter(peers.iter().map(|peer| peer.clock_drift_s.round()));
    drifts.sort_by(f64::total_cmp);
    drifts
}

#[test]
fn a_wrong_clock_is_seen_from_both_sides_until_it_is_set() {
    let mut cluster = Cluster::new(Mode::Memory);
    cluster.world.jump_wall(MachineId(2), -3_000_000_000);
    cluster.world.run_for(SECOND * 6);
    assert_eq!([0, 1, 2].map(|it| drifts(&cluster, it)), [[-3.0, 0.0], [-3.0, 0.0], [3.0, 3.0]]);
    cluster.world.jump_wall(MachineId(2), 3_000_000_000);
    cluster.world.run_for(SECOND * 2);
    assert_eq!([0, 1, 2].map(|it| drifts(&cluster, it)), [[0.0; 2]; 3]);
}

/// Each response is up to three seconds old when it is read.
#[test]
fn pauses_on_a_slow_link_are_no_drift() {
    let world = SimConfig { net_ns: (100_000_000, 100_000_001), ..SimConfig::default() };
    let mut cluster = Cluster::stopped_in(Mode::Memory, world);
    (0..3).for_each(|member| cluster.start(member));
    cluster.wait_until_ready();
    for _ in 0..10 {
        cluster.world.pause(MachineId(2), SECOND * 3);
        cluster.world.run_for(SECOND * 3);
        for _ in 0..10 {
            cluster.world.run_for(SECOND / 100);
            assert_eq!([0, 1, 2].map(|it| drifts(&cluster, it)), [[0.0; 2]; 3]);
        }
    }
}
