//! Three members compare their wall clocks.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ringbolt_io::sim::{MachineId, SimConfig};
use tracing::{Dispatch, Event, Metadata, Subscriber, span};

use super::cluster::Cluster;
use super::keyspaces::Site;
use crate::replica::Mode;

const SECOND: Duration = Duration::from_secs(1);

/// Counts the warnings of a clock drift.
#[derive(Default)]
struct Warnings(AtomicUsize);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.fields().field("clock-drift").is_some()
    }
    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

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

/// Each response is up to three seconds old when it is read, which must not be reported as a drift.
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

#[test]
fn the_drift_of_a_peer_that_has_gone_is_not_reported() {
    let mut cluster = Cluster::new(Mode::Memory);
    cluster.world.jump_wall(MachineId(2), -3_000_000_000);
    cluster.world.run_for(SECOND * 6);
    assert_eq!(drifts(&cluster, 0), [-3.0, 0.0]);
    cluster.kill(2);
    cluster.world.run_for(SECOND);
    assert_eq!(drifts(&cluster, 0), [0.0; 2]);
}

/// Two members warn of the third, and the third warns of both.
#[test]
fn members_with_two_keyspaces_warn_once_for_each_peer() {
    // With a single subscriber, a test on another thread could disable the warning for all.
    let [counted, _other] = [(); 2].map(|()| Dispatch::new(Warnings::default()));
    let _default = tracing::dispatcher::set_default(&counted);
    let mut site = Site::new(3, Mode::Memory);
    site.world.jump_wall(MachineId(2), 5_000_000_000);
    site.world.run_for(SECOND * 10);
    assert_eq!(counted.downcast_ref::<Warnings>().unwrap().0.load(Ordering::Relaxed), 4);
}
