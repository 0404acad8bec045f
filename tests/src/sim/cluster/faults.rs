//! Injects one fault at a time. Faults overlap, and each ends by itself after a random time.
//!
//! A majority may lose data only where the cluster is expected to recover without an operator: not
//! during a membership change, and not in a run that damages files.

use std::path::Path;
use std::time::Duration;

use ringbolt_io::sim::{CrashKind, Damage, MachineId, Rng, World};

use super::detection;
use super::disturbances::draw_span;
use super::last_write;
use super::member::Process;
use super::options::{Fault, up_to};
use super::run::Run;
use crate::sim::oracle::Verdict;

impl Run {
    /// Injects `fault` if the cluster's state allows it.
    pub(super) fn inject(&mut self, fault: Fault) -> Verdict {
        let (node, span) = (self.pick(), self.draw_span());
        tracing::info!("fault {} on m{node} for {span:?}", fault.name());
        let is_injected = match fault {
            Fault::Loss | Fault::Delay | Fault::Duplication => {
                self.disturbances.add_noise(&self.world, &mut self.rng, fault, span);
                true
            }
            Fault::Partition | Fault::OneWay => self.partition(node, fault, span),
            Fault::DropOut => {
                let span = detection::draw_drop_out(self);
                self.isolate(&[node], span);
                true
            }
            Fault::LossyLink => {
                let shape = detection::draw_lossy_link(self);
                self.shape_links(node, span, shape);
                true
            }
            Fault::Reset => {
                let other = self.pick();
                self.world.break_connections(MachineId(node), MachineId(other));
                other != node
            }
            Fault::Pause => {
                self.world.pause(MachineId(node), span);
                self.paused_until = self.paused_until.max(self.world.now() + span);
                true
            }
            Fault::Kill => self.crash_soon(node, CrashKind::Process, span)?,
            Fault::Power => self.crash_soon(node, CrashKind::Power, span)?,
            Fault::CrashAll => self.crash_all(),
            Fault::Amnesia | Fault::LastWrite => self.amnesia(fault)?,
            Fault::Blackout => last_write::blackout(self)?,
            Fault::Stop => self.stop(node, span),
            Fault::Disk => self.disturb_disk(node, span),
            Fault::Damage => {
                // The fault is counted later, when the member has stopped and a file is damaged.
                if let Some(node) = self.bad_disk.filter(|_| self.may_damage()) {
                    self.nodes[node].is_damage_due |= self.stop(node, span);
                }
                false
            }
            Fault::Zones => {
                self.disturbances.draw_zones(&mut self.world, &mut self.rng, self.nodes.len());
                true
            }
            Fault::Transfer => self.transfer(node),
            Fault::Membership => self.begin_replacement(),
            Fault::SlowDisk
            | Fault::HungDisk
            | Fault::FullDisk
            | Fault::SlowLink
            | Fault::NarrowLink
            | Fault::Drift
            | Fault::RandomResets => {
                let is_episode = self.rng.below(3) == 0 && self.episode(fault)?;
                is_episode || self.sicken_among_faults(node, fault, span)
            }
            Fault::AllSlow
            | Fault::AllFull
            | Fault::LargeEntry
            | Fault::BareQuorum
            | Fault::LostMachine => self.episode(fault)?,
        };
        if is_injected {
            self.shared.count(fault.name());
        }
        Ok(())
    }

    fn draw_span(&mut self) -> Duration {
        draw_span(&mut self.rng, self.shared.settings.setup.election_timeout)
    }

    /// Cuts every link between `side` and the other machines.
    pub(super) fn isolate(&mut self, side: &[usize], span: Duration) {
        self.disturbances.isolate(&mut self.world, side, self.nodes.len(), span);
    }

    /// Cuts off `node`, alone or with another one, or cuts only some of its links.
    fn partition(&mut self, node: usize, fault: Fault, span: Duration) -> bool {
        let (is_partial, is_outbound) = (self.rng.below(3) == 0, self.rng.coin());
        if fault == Fault::Partition && !is_partial {
            let second = if self.rng.coin() { node } else { self.pick() };
            self.isolate(&[node, second], span);
            return true;
        }
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if is_partial && self.rng.coin() {
                continue;
            }
            if fault == Fault::Partition || is_outbound {
                self.disturbances.cut(&mut self.world, node, other, span);
            }
            if fault == Fault::Partition || !is_outbound {
                self.disturbances.cut(&mut self.world, other, node, span);
            }
        }
        true
    }

    /// Whether a crash of this kind can lose acknowledged entries of the member.
    pub(super) fn is_lossy(&self, node: usize, kind: CrashKind) -> bool {
        self.nodes[node].member.wal_mode.get().is_lossy(kind)
    }

    pub(super) fn may_crash(&self, node: usize, kind: CrashKind) -> bool {
        let may_lose_majority = !self.replacement.is_active() && self.bad_disk.is_none();
        // A member with the bad disk always counts as having lost data, because damage can go
        // unnoticed until any later start.
        let is_suspect = |other: &usize| {
            let member = &self.nodes[*other].member;
            member.has_amnesia.get()
                || member.may_doubt.get()
                || *other == node
                || Some(*other) == self.bad_disk
        };
        let suspects = self.current().into_iter().filter(is_suspect).count();
        !self.is_lossy(node, kind) || may_lose_majority || suspects < self.amnesiacs_for_loss()
    }

    /// Crashes a member now, or in the middle of one of its next I/O operations, or while it has
    /// applied only a part of an entry. Returns false if it may not crash.
    fn crash_soon(&mut self, node: usize, kind: CrashKind, down: Duration) -> Result<bool, String> {
        if !self.may_crash(node, kind) {
            return Ok(false);
        }
        if self.shared.settings.crashes_between_slices {
            let member = self.nodes[node].member.clone();
            self.run_until(self.elections(1), |_| member.is_applying())?;
        } else if self.rng.coin() && self.world.is_running(MachineId(node)) {
            let target = self.world.ops_of(MachineId(node)) + self.rng.between((1, 40));
            let limit = self.elections(1);
            self.run_until(limit, |run| run.ops_of(MachineId(node)) >= target)?;
        }
        let may_crash = self.may_crash(node, kind);
        if may_crash {
            self.crash(node, kind, down);
        }
        Ok(may_crash)
    }

    fn crash_all(&mut self) -> bool {
        let kind = if self.rng.coin() { CrashKind::Power } else { CrashKind::Process };
        let is_lossy = self.current().into_iter().any(|node| self.is_lossy(node, kind));
        if is_lossy && (self.replacement.is_active() || self.bad_disk.is_some()) {
            return false;
        }
        for node in self.current() {
            let down = self.draw_span() / 4;
            self.crash(node, kind, down);
        }
        true
    }

    /// Lets the smallest possible quorum commit writes. Then one of its followers loses power, or
    /// its last write rots, and it restarts while the rest of that quorum is cut off. It may have
    /// forgotten the writes, so it must not help a member that missed them to win an election.
    fn amnesia(&mut self, fault: Fault) -> Result<bool, String> {
        let Some(leader) = self.leader() else { return Ok(false) };
        let mut others = self.current();
        others.retain(|node| *node != leader);
        let first = self.rng.index(others.len());
        others.rotate_left(first);
        let behind = others.split_off(others.len().div_ceil(2));
        let lag = up_to(&mut self.rng, self.shared.settings.elections(1));
        self.isolate(&behind, lag);
        self.run_for(lag)?;
        let forgetful = std::mem::replace(&mut others[0], leader);
        if !self.may_crash(forgetful, CrashKind::Power) {
            return Ok(false);
        }
        self.isolate(&others, self.elections(5));
        if fault == Fault::Amnesia {
            self.crash(forgetful, CrashKind::Power, Duration::ZERO);
        } else if !last_write::rot(self, forgetful)? {
            return Ok(false);
        }
        self.run_for(self.elections(3))?;
        Ok(true)
    }

    pub(super) fn stop(&mut self, node: usize, down: Duration) -> bool {
        let is_stopping =
            self.may_crash(node, CrashKind::Process) && self.nodes[node].member.stop(&self.shared);
        if is_stopping {
            self.nodes[node].start_at = self.world.now() + down;
            self.note_loss(node, CrashKind::Process);
        }
        is_stopping
    }

    fn disturb_disk(&mut self, node: usize, span: Duration) -> bool {
        // A failed write ends the process, so this fault is allowed only where a crash is.
        if !self.may_crash(node, CrashKind::Process) {
            return false;
        }
        let capacity = self.world.used_bytes(MachineId(node)) + self.rng.below(400_000);
        let (kind, after) = (self.rng.below(4), self.rng.below(30));
        tracing::debug!("disk fault {kind}");
        self.change_disk(node, span, |disk| match kind {
            0 => (disk.slow_ppm, disk.slow_us) = (200_000, (1_000, 400_000)),
            1 => disk.capacity_bytes = Some(capacity),
            2 => disk.fail_after = Some(after),
            _ => disk.sync_error_ppm = 300_000,
        });
        self.nodes[node].may_fail |= kind > 0;
        true
    }

    pub(super) fn may_damage(&self) -> bool {
        self.has_formed && last_write::doubters(self) == 0 && !self.replacement.is_active()
    }

    /// Damages a file of a cleanly stopped member.
    pub(super) fn damage_file(&mut self, node: usize) {
        let directory = &self.shared.settings.setup.directory;
        if damage_file(&mut self.world, &mut self.rng, node, directory) {
            self.nodes[node].member.has_amnesia.set(true);
            self.shared.count(Fault::Damage.name());
        }
    }

    fn transfer(&mut self, to: usize) -> bool {
        let leader = self.leader().and_then(|leader| self.nodes[leader].member.serving());
        let (Some(Process { io, replica, .. }), Some(target)) =
            (leader, self.nodes[to].member.serving())
        else {
            return false;
        };
        let to = target.replica.identity().member_id;
        io.spawn("operator", async move {
            let outcome = replica.move_leader(to).await;
            tracing::info!("move leader to {to}: {outcome:?}");
        });
        true
    }
}

/// Flips a bit or zeroes a block in a segment or a checkpoint, and returns whether it found one.
/// The member must have stopped cleanly: after a crash, a zeroed block in the last batches would
/// look like a torn write.
pub(crate) fn damage_file(world: &mut World, rng: &mut Rng, node: usize, directory: &Path) -> bool {
    let machine = MachineId(node);
    let mut names = world.list(machine, directory);
    names.retain(|name| name.ends_with(".wal") || name.ends_with(".checkpoint"));
    if names.is_empty() {
        return false;
    }
    let path = directory.join(&names[rng.index(names.len())]);
    let bytes = world.read_file(machine, &path).unwrap_or_default();
    let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return false };
    let offset = rng.index(last + 1) as u64;
    let how = if rng.coin() { Damage::ZeroBlock } else { Damage::FlipBit(3) };
    tracing::info!("m{node}: {how:?} in {} at {offset:#x}", path.display());
    world.damage(machine, &path, offset, how)
}
