//! The faults of a *sick* member, one that stays alive: a slow, hung or full disk, slow or
//! low-bandwidth links, a clock that drifts, and connections that are reset at random.

use std::time::Duration;

use ringbolt_io::sim::{Bandwidth, CrashKind, DiskFaults, Hang, LinkShape, MachineId};

use super::disturbances::Remedy;
use super::options::Fault;
use super::run::Run;

/// The time of a flush on a slow disk.
pub(super) const FLUSH_US: (u64, u64) = (100_000, 800_000);
/// The added latency of a slow link, in each direction.
const LATENCY_MS: (u64, u64) = (10, 300);
/// The bandwidth of a link with the fault `NarrowLink`: 1 to 10 Mbit/s.
const BYTES_PER_S: (u64, u64) = (125_000, 1_250_000);
/// A send buffer holds what its link transmits in 1/N of a second.
const SEND_BUFFERS_PER_S: u64 = 4;
/// How much faster or slower a clock runs at most.
const DRIFT_PPM_MAX: u32 = 100_000;

impl Run {
    /// Gives a running member a disk, link or clock fault, while other faults go on. Returns false
    /// if that is not allowed now.
    pub(super) fn sicken_among_faults(
        &mut self,
        node: usize,
        fault: Fault,
        span: Duration,
    ) -> bool {
        let may_fail = match fault {
            Fault::FullDisk => true,
            // A start may fail, because a hung write of the previous process still holds the file
            // lock.
            Fault::HungDisk => !self.nodes[node].member.is_ready.get(),
            _ => false,
        };
        if may_fail && !self.may_crash(node, CrashKind::Process) {
            return false;
        }
        self.nodes[node].may_fail |= may_fail;
        self.sicken(node, fault, span);
        true
    }

    /// Gives a member the disk, link or clock fault `fault` for `span`.
    pub(super) fn sicken(&mut self, node: usize, fault: Fault, span: Duration) {
        match fault {
            Fault::SlowDisk => {
                let flush_us = self.rng.between(FLUSH_US);
                self.change_disk(node, span, |disk| disk.flush_us = Some(flush_us));
            }
            Fault::HungDisk => {
                let hang = if self.rng.coin() { Hang::Changes } else { Hang::Everything };
                self.change_disk(node, span, |disk| disk.hang = Some(hang));
            }
            Fault::FullDisk => {
                // A capacity of 0 stands for another program that takes all space that the member
                // frees.
                let capacity = [0, self.world.used_bytes(MachineId(node))][self.rng.index(2)];
                self.change_disk(node, span, |disk| disk.capacity_bytes = Some(capacity));
            }
            Fault::SlowLink => {
                let latency = Duration::from_millis(self.rng.between(LATENCY_MS));
                self.shape_links(node, span, LinkShape { latency, ..LinkShape::default() });
            }
            Fault::NarrowLink => {
                let shape = narrow(self.rng.between(BYTES_PER_S));
                self.shape_links(node, span, shape);
            }
            Fault::Drift => {
                let ppm = i64::from([DRIFT_PPM_MAX / 200, DRIFT_PPM_MAX][self.rng.index(2)]);
                let ppm = if self.rng.coin() { ppm } else { -ppm };
                tracing::debug!("m{node} drifts by {ppm} ppm");
                self.world.set_clock_drift(MachineId(node), ppm);
                self.shared.history.borrow_mut().oracle.allow_fast_clock(ppm);
                self.disturbances.end_after(&self.world, span, Remedy::MendClock(node));
            }
            Fault::RandomResets => {
                self.world.set_reset_ppm([500, 5_000][self.rng.index(2)]);
                self.disturbances.end_after(&self.world, span, Remedy::EndResets);
            }
            _ => unreachable!("{fault:?} makes no member sick"),
        }
    }

    /// Changes the faults of a member's disk, and ends all of them after `span`.
    pub(super) fn change_disk(
        &mut self,
        node: usize,
        span: Duration,
        change: impl FnOnce(&mut DiskFaults),
    ) {
        self.world.disk_faults(MachineId(node), |disk| {
            change(disk);
            let DiskFaults { flush_us, hang, capacity_bytes, .. } = disk;
            tracing::debug!(?flush_us, ?hang, ?capacity_bytes, "the disk of m{node}");
        });
        self.shared.history.borrow_mut().oracle.set_disk_faulty();
        self.disturbances.end_after(&self.world, span, Remedy::MendDisk(node));
    }

    /// Gives all links of a member this shape for `span`, in both directions.
    pub(super) fn shape_links(&mut self, node: usize, span: Duration, shape: LinkShape) {
        tracing::debug!("the links of m{node}: {shape:?}");
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            for (from, to) in [(node, other), (other, node)] {
                self.world.shape_link(MachineId(from), MachineId(to), |link| *link = shape);
                self.disturbances.end_after(&self.world, span, Remedy::RestoreLink(from, to));
            }
        }
    }
}

/// A link of this bandwidth.
pub(super) fn narrow(bytes_per_s: u64) -> LinkShape {
    let send_buffer_bytes =
        usize::try_from(bytes_per_s / SEND_BUFFERS_PER_S).expect("a small buffer");
    let bandwidth = Some(Bandwidth { bytes_per_s, send_buffer_bytes });
    LinkShape { bandwidth, ..LinkShape::default() }
}
