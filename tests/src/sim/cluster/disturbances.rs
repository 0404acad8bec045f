//! The lasting faults of the network, disks and clocks, each with the time of its end.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::{DiskFaults, LinkShape, MachineId, Rng, World};

use super::network::Noise;
use super::options::{Fault, up_to};

/// How a fault is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    HealLink(usize, usize),
    RestoreLink(usize, usize),
    EndNoise,
    EndResets,
    MendClock(usize),
    MendDisk(usize),
}

/// The faults that are in effect.
pub(crate) struct Disturbances {
    noise: Rc<Noise>,
    remedies: Vec<(Duration, Remedy)>,
    /// The base latency of each link, to which it returns when a fault ends.
    zones: BTreeMap<(usize, usize), Duration>,
}

/// The length of a fault: from a moment to several election timeouts.
pub(crate) fn draw_span(rng: &mut Rng, election_timeout: Duration) -> Duration {
    let most = [election_timeout / 10, election_timeout * 2, election_timeout * 6];
    let most = most[rng.index(most.len())];
    up_to(rng, most)
}

impl Disturbances {
    pub(crate) fn new(noise: Rc<Noise>) -> Disturbances {
        Disturbances { noise, remedies: Vec::new(), zones: BTreeMap::new() }
    }

    pub(crate) fn end_after(&mut self, world: &World, span: Duration, remedy: Remedy) {
        self.remedies.push((world.now() + span, remedy));
    }

    /// Drops, delays or repeats writes of the peer protocol.
    pub(crate) fn add_noise(&mut self, world: &World, rng: &mut Rng, fault: Fault, span: Duration) {
        let percent = match fault {
            Fault::Loss => &self.noise.loss,
            Fault::Delay => &self.noise.delay,
            _ => &self.noise.duplication,
        };
        percent.set([2, 10, 40][rng.index(3)]);
        self.noise.delay_us_max.set([2_000, 50_000, 1_500_000][rng.index(3)]);
        self.end_after(world, span, Remedy::EndNoise);
    }

    /// Gives each direction of each link between the first `machines` its own latency.
    pub(crate) fn draw_zones(&mut self, world: &mut World, rng: &mut Rng, machines: usize) {
        for from in 0..machines {
            for to in (0..machines).filter(|to| *to != from) {
                let most = Duration::from_millis([1, 10, 40][rng.index(3)]);
                let latency = up_to(rng, most);
                self.zones.insert((from, to), latency);
                world.shape_link(MachineId(from), MachineId(to), |it| it.latency = latency);
            }
        }
    }

    pub(crate) fn cut(&mut self, world: &mut World, from: usize, to: usize, span: Duration) {
        tracing::debug!("cut m{from} -> m{to}");
        // The end of an earlier cut must not end this one.
        self.remedies.retain(|(_, it)| *it != Remedy::HealLink(from, to));
        world.cut_link(MachineId(from), MachineId(to));
        self.end_after(world, span, Remedy::HealLink(from, to));
    }

    /// Cuts every link between `side` and the rest of the first `machines`.
    pub(crate) fn isolate(
        &mut self,
        world: &mut World,
        side: &[usize],
        machines: usize,
        span: Duration,
    ) {
        for other in (0..machines).filter(|other| !side.contains(other)) {
            for node in side {
                self.cut(world, *node, other, span);
                self.cut(world, other, *node, span);
            }
        }
    }

    pub(crate) fn is_pending(&self, remedy: Remedy) -> bool {
        self.remedies.iter().any(|(_, it)| *it == remedy)
    }

    /// Whether the network and the clocks are sound.
    pub(crate) fn affect_only_disks(&self) -> bool {
        self.remedies.iter().all(|(_, it)| matches!(it, Remedy::MendDisk(_)))
    }

    /// The times at which the faults end.
    pub(crate) fn ends(&self) -> impl Iterator<Item = Duration> {
        self.remedies.iter().map(|(at, _)| *at)
    }

    /// Ends the faults that are due to end by `time`.
    pub(crate) fn end_by(&mut self, world: &mut World, time: Duration) {
        for (_, remedy) in self.remedies.extract_if(.., |(at, _)| *at <= time) {
            tracing::debug!("{remedy:?}");
            match remedy {
                Remedy::HealLink(from, to) => world.heal_link(MachineId(from), MachineId(to)),
                Remedy::RestoreLink(from, to) => {
                    let latency = self.zones.get(&(from, to)).copied().unwrap_or_default();
                    world.shape_link(MachineId(from), MachineId(to), |it| {
                        *it = LinkShape { latency, ..LinkShape::default() }
                    });
                }
                Remedy::EndResets => world.set_reset_ppm(0),
                Remedy::MendClock(node) => world.set_clock_drift(MachineId(node), 0),
                Remedy::EndNoise => {
                    let Noise { loss, delay, duplication, .. } = &*self.noise;
                    [loss, delay, duplication].iter().for_each(|it| it.set(0));
                }
                Remedy::MendDisk(node) => {
                    world.disk_faults(MachineId(node), |disk| *disk = DiskFaults::default());
                }
            }
        }
    }
}
