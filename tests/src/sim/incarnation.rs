//! Incarnations of the simulated process. An incarnation lasts from one start to the next stop or
//! crash; this module injects its faults and chooses how it ends.
//!
//! A fault occurs only in runs that enable it. Each injection site states which reaction is
//! allowed: a store may stop when its WAL fails and refuse to open when its files are corrupt, but
//! nothing else.

use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::{CrashKind, Damage, DiskFaults};

use super::faults::{Fault, FaultSet};
use super::harness::{Harness, Stage};
use super::last_write::Flip;
use super::recovery::Ending;
use super::run::{Run, STAGE_TIMEOUT};
use super::store::{Mode, Store};

/// How an incarnation ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Now,
    Closed,
    AtOperation,
    AtWrite,
    WalFails,
    FlushFails,
    Corrupt(Fault),
    Misdirect,
    RotsLastWrite,
}

/// The unit in which a disk loses data.
const BLOCK_BYTES: u64 = 4096;
/// Maximum time after ENOSPC ends until the store retries its failed writes.
const WRITABLE_AFTER: Duration = Duration::from_secs(10);
/// How long after a misdirected write the WAL's persisted watermark (its record of what is durable)
/// covers that write. Only then is the damage not mistaken for a torn write.
const WATERMARK_AFTER: Duration = Duration::from_secs(4);
/// Longer than it takes for the writes of a killed process to land.
const LATE_WRITES_TIME: Duration = Duration::from_secs(2);

/// A damaged position in a file.
struct DamagedFile {
    path: PathBuf,
    offset: u64,
    /// The file's contents before the damage.
    original: Vec<u8>,
}

impl fmt::Display for DamagedFile {
    /// Formats the block as a corruption error names it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} @ {:#x}", self.path.display(), self.offset / BLOCK_BYTES * BLOCK_BYTES)
    }
}

impl<S: Store> Run<S> {
    /// Runs the process from one start to its stop or crash. Returns false if the run is over
    /// because a store correctly refused a disk that cannot be repaired.
    pub(super) fn run_incarnation(&mut self) -> Result<bool, String> {
        self.drawn = FaultSet::NONE;
        let before = self.world.fault_counts(self.machine);
        let goes_on = self.run_with_drawn_faults()?;
        let after = self.world.fault_counts(self.machine);
        self.coverage.count_disk_faults(self.drawn, &before, &after);
        Ok(goes_on)
    }

    fn run_with_drawn_faults(&mut self) -> Result<bool, String> {
        let kind = self.draw_kind();
        let busy = self.harnesses.iter().any(|harness| harness.load.think_us <= 10_000);
        let span = self.pace.incarnation_span(&mut self.rng, busy);
        self.draw_disk_faults();
        if self.wants(Fault::CrashInRecovery, 6) {
            let ops = self.rng.between((1, 60));
            self.start();
            self.world.crash_after_ops(self.machine, ops, kind);
            self.run_for(span)?;
            self.check_not_refused()?;
            if self.harnesses.iter().any(|harness| harness.stage.get() == Stage::Opening) {
                self.count_if_dead(Fault::CrashInRecovery);
            }
            return self.finish(kind);
        }
        if self.wants(Fault::FailedRead, 8) {
            return self.fail_reads(kind);
        }
        if self.wants(Fault::FailedFlush, 10) {
            return self.fail_flushes(kind, span);
        }
        self.start();
        self.run_to(&[Stage::Serving, Stage::Idle])?;
        self.disturb(span)?;
        self.check_progress_after_faults()?;
        self.leave_stale_pages();
        match self.draw_end() {
            End::Now => self.run_for(span)?,
            End::Closed => self.close()?,
            End::AtOperation => {
                let ops = self.rng.between((1, 400));
                self.world.crash_after_ops(self.machine, ops, kind);
                self.run_for(self.pace.load_timeout())?;
                self.count_if_dead(Fault::CrashAtOperation);
            }
            End::AtWrite => {
                // Usually pick a write of several blocks, which can be torn.
                let bytes_min = if self.rng.below(4) == 0 { 1 } else { 8192 };
                let others = self.rng.below(12);
                self.world.crash_at_write(self.machine, bytes_min, others, kind);
                self.run_for(self.pace.load_timeout())?;
                self.count_if_dead(Fault::CrashAtWrite);
            }
            End::FlushFails => {
                self.set_disk_failing();
                self.world.disk_faults(self.machine, |disk| disk.sync_error_ppm = 300_000);
                // Without a new segment, not even the end of a lease can be logged.
                self.harnesses.iter().for_each(|harness| harness.unwritable(2 * span));
                self.run_for(2 * span)?;
                return self.finish(kind);
            }
            End::WalFails => {
                self.set_disk_failing();
                let after = self.rng.below(100);
                self.world.disk_faults(self.machine, |disk| disk.fail_after = Some(after));
                self.run_for(2 * span)?;
                return self.finish(kind);
            }
            End::Corrupt(fault) => return self.corrupt_at_rest(kind, fault),
            End::Misdirect => return self.misdirect(kind),
            End::RotsLastWrite => return self.rot_last_write(),
        }
        self.check_not_refused()?;
        self.finish(kind)
    }

    fn finish(&mut self, kind: CrashKind) -> Result<bool, String> {
        // A store that has closed or refused has nothing to lose, so its crash does not count.
        let busy = [Stage::Opening, Stage::Serving, Stage::Idle];
        if self.harnesses.iter().any(|harness| busy.contains(&harness.stage.get())) {
            self.coverage.count(if kind == CrashKind::Power { Fault::Power } else { Fault::Kill });
        }
        self.end(kind);
        // In-flight writes may still land after the crash.
        let late_us = if self.faults.has(Fault::LateWrites) { (0, 1_500_000) } else { (0, 50_000) };
        self.world.disk_faults(self.machine, |disk| *disk = DiskFaults { late_us, ..disk.clone() });
        let pause = Duration::from_millis(self.rng.between((0, 20)));
        self.world.run_for(pause);
        Ok(true)
    }

    /// Returns true with probability 1/`once_in` if the fault is enabled, and records it as drawn.
    fn wants(&mut self, fault: Fault, once_in: u64) -> bool {
        let now = self.faults.has(fault) && self.rng.below(once_in) == 0;
        if now {
            self.drawn.insert(fault);
        }
        now
    }

    /// Counts a crash fault if it actually killed the process.
    fn count_if_dead(&mut self, fault: Fault) {
        if !self.world.is_running(self.machine) {
            self.coverage.count(fault);
        }
    }

    fn draw_kind(&mut self) -> CrashKind {
        match (self.faults.has(Fault::Kill), self.faults.has(Fault::Power)) {
            (true, true) if self.rng.coin() => CrashKind::Power,
            (false, true) => CrashKind::Power,
            _ => CrashKind::Process,
        }
    }

    fn draw_end(&mut self) -> End {
        if self.wants(Fault::Misdirected, 20) {
            return End::Misdirect;
        }
        for (fault, end) in [
            (Fault::CrashAtOperation, End::AtOperation),
            (Fault::CrashAtWrite, End::AtWrite),
            (Fault::FailedWrite, End::WalFails),
            (Fault::FailedFlush, End::FlushFails),
            (Fault::RottenBit, End::Corrupt(Fault::RottenBit)),
            (Fault::ZeroedBlock, End::Corrupt(Fault::ZeroedBlock)),
            (Fault::LatentSector, End::Corrupt(Fault::LatentSector)),
            (Fault::LastWrite, End::RotsLastWrite),
        ] {
            if self.wants(fault, 6) {
                return end;
            }
        }
        if self.rng.below(5) == 0 { End::Closed } else { End::Now }
    }

    /// Allows `NoSpace` errors for the rest of this incarnation.
    fn set_disk_faulty(&self) {
        self.harnesses.iter().for_each(|harness| harness.set_disk_faulty());
    }

    /// Like `set_disk_faulty`, but also allows `CannotCreateFile` errors.
    fn set_disk_failing(&self) {
        self.set_disk_faulty();
        for harness in &self.harnesses {
            harness.oracle.borrow_mut().is_disk_failing = true;
        }
    }

    /// Draws the disk faults that last for the whole incarnation.
    fn draw_disk_faults(&mut self) {
        let slow = self.wants(Fault::Slow, 4);
        // These two faults take effect only after the next start, so count them as drawn in every
        // incarnation.
        for fault in [Fault::LateWrites, Fault::StalePages] {
            if self.faults.has(fault) {
                self.drawn.insert(fault);
            }
        }
        let late_us = if self.faults.has(Fault::LateWrites) { (0, 1_500_000) } else { (0, 50_000) };
        let slow_ppm = if slow { 20_000 } else { 0 };
        if slow {
            self.set_disk_faulty();
        }
        self.world.disk_faults(self.machine, |disk| {
            *disk =
                DiskFaults { slow_ppm, slow_us: (1_000, 60_000), late_us, ..DiskFaults::default() };
        });
    }

    /// Runs up to three rounds of transient faults while clients are served.
    fn disturb(&mut self, span: Duration) -> Result<(), String> {
        for _ in 0..self.rng.below(4) {
            self.run_for(span / 2)?;
            self.leave_stale_pages();
            let by = self.pace.jump(&mut self.rng);
            if self.wants(Fault::ClockJump, 4) {
                self.coverage.count(Fault::ClockJump);
                self.world.jump_monotonic(self.machine, by);
                self.harnesses.iter().for_each(|harness| harness.skipped(by));
            }
            if self.wants(Fault::WallJump, 4) {
                let hours = if self.rng.coin() { 3_600_000_000_000 } else { -3_600_000_000_000 };
                self.coverage.count(Fault::WallJump);
                self.world.jump_wall(self.machine, hours);
            }
            if self.wants(Fault::Drift, 4) {
                let ppm = i64::try_from(self.rng.below(601)).expect("small") - 300;
                self.coverage.faults[Fault::Drift as usize] += u64::from(ppm != 0);
                self.world.set_clock_drift(self.machine, ppm);
            }
            if self.wants(Fault::Pause, 4) {
                self.coverage.count(Fault::Pause);
                self.world.pause(self.machine, by);
                self.paused_until = self.paused_until.max(self.world.now() + by);
                self.harnesses.iter().for_each(|harness| harness.skipped(by));
            }
            if self.wants(Fault::ReconnectStorm, 4) {
                self.harnesses.iter().for_each(|harness| harness.storm());
            }
            if self.wants(Fault::FullDisk, 8) {
                self.fill_disk(span)?;
            }
        }
        Ok(())
    }

    /// Makes the page cache stale for some of the files that are written with direct I/O: later
    /// writes fail to invalidate their pages. The next start must still succeed, and lose nothing.
    fn leave_stale_pages(&mut self) {
        if !self.wants(Fault::StalePages, 2) {
            return;
        }
        for harness in self.harnesses.clone() {
            let directory = &harness.setup.directory;
            for name in self.world.list(self.machine, directory) {
                let is_direct = match name.rsplit('.').next() {
                    Some("wal") => harness.setup.mode == Mode::Safe,
                    suffix => matches!(suffix, Some("mark" | "checkpoint" | "reserve")),
                };
                if is_direct && self.rng.coin() {
                    self.world.keep_pages(self.machine, &directory.join(name));
                }
            }
        }
    }

    /// Fills the disk for a while. Writes may be rejected, and service must then resume by itself.
    fn fill_disk(&mut self, span: Duration) -> Result<(), String> {
        let free_bytes = self.rng.below(600_000);
        let capacity = self.world.used_bytes(self.machine) + free_bytes;
        self.world.disk_faults(self.machine, |disk| disk.capacity_bytes = Some(capacity));
        self.set_disk_faulty();
        self.harnesses.iter().for_each(|harness| harness.unwritable(2 * span + WRITABLE_AFTER));
        self.run_for(2 * span)?;
        self.check_not_refused()?;
        self.world.disk_faults(self.machine, |disk| disk.capacity_bytes = None);
        self.run_for(Duration::from_secs(3))?;
        self.check_progress()
    }

    /// In some incarnations, ends the transient faults and checks that service resumes without a
    /// restart.
    fn check_progress_after_faults(&mut self) -> Result<(), String> {
        let transient =
            [Fault::ClockJump, Fault::WallJump, Fault::Drift, Fault::Pause, Fault::ReconnectStorm];
        let is_checked = match self.drawn {
            drawn if drawn.has(Fault::Slow) => self.rng.coin(),
            // Check less often without a slow disk: the check then finds fewer bugs, and takes as
            // long as many incarnations.
            drawn if transient.into_iter().any(|fault| drawn.has(fault)) => self.rng.below(6) == 0,
            _ => false,
        };
        if !is_checked {
            return Ok(());
        }
        self.world.disk_faults(self.machine, |disk| disk.slow_ppm = 0);
        self.check_progress()
    }

    /// Makes some reads fail during startup. The store may refuse to open, but must open later.
    fn fail_reads(&mut self, kind: CrashKind) -> Result<bool, String> {
        self.world.disk_faults(self.machine, |disk| disk.read_error_ppm = 100_000);
        self.start();
        self.run_to(&[Stage::Serving, Stage::Idle, Stage::Refused])?;
        self.world.disk_faults(self.machine, |disk| disk.read_error_ppm = 0);
        self.finish(kind)
    }

    /// Makes some flushes fail, also during recovery. The store may refuse to open, or stop.
    fn fail_flushes(&mut self, kind: CrashKind, span: Duration) -> Result<bool, String> {
        self.set_disk_failing();
        self.world.disk_faults(self.machine, |disk| disk.sync_error_ppm = 100_000);
        self.start();
        self.run_to(&[Stage::Serving, Stage::Idle, Stage::Refused])?;
        self.harnesses.iter().for_each(|harness| harness.unwritable(span));
        self.run_for(span)?;
        self.finish(kind)
    }

    /// Corrupts one bit or block of one file while the store is closed. The store must refuse to
    /// open or have lost nothing. Once the file is restored, it must open.
    fn corrupt_at_rest(&mut self, kind: CrashKind, fault: Fault) -> Result<bool, String> {
        self.close()?;
        self.finish(kind)?;
        // Evict the page cache. Intact cached pages would hide the damage until a later start.
        self.world.drop_pages(self.machine);
        let harness = self.harnesses[self.rng.index(self.harnesses.len())].clone();
        let Some(damaged_file) = self.damage_file(&harness.setup.directory, fault) else {
            return Ok(true);
        };
        self.start();
        let stages = [Stage::Serving, Stage::Idle, Stage::Refused];
        self.run_to(&stages)
            .map_err(|violation| format!("{violation}\n  after {fault:?} of {damaged_file}"))?;
        for other in self.harnesses.iter().filter(|other| other.name != harness.name) {
            if let Some(why) = &*other.refused.borrow() {
                let (of, damaged) = (&other.name, &harness.name);
                return Err(format!("refusal: {of} for damage of {damaged}: {why}"));
            }
        }
        let refused = harness.refused.borrow().clone();
        self.finish(kind)?;
        let goes_on = match &refused {
            Some(why) if fault == Fault::LatentSector => {
                self.check_accept_loss(&harness, &damaged_file, why)?
            }
            refused => refused.is_none(),
        };
        self.world.disk_faults(self.machine, |disk| disk.unreadable.clear());
        if !goes_on {
            self.world.make_file(self.machine, &damaged_file.path, &damaged_file.original);
        }
        Ok(true)
    }

    /// Kills the process and flips a bit of a keyspace's last write. The store must refuse to open,
    /// or fence if it has lost a revision.
    fn rot_last_write(&mut self) -> Result<bool, String> {
        self.check_not_refused()?;
        self.finish(CrashKind::Process)?;
        self.world.run_for(LATE_WRITES_TIME);
        let harness = self.harnesses[self.rng.index(self.harnesses.len())].clone();
        let (machine, setup) = (self.machine, &harness.setup);
        let flip = Flip::in_last_write(&self.world, &mut self.rng, machine, &setup.directory);
        // The simulated disk damages only synced blocks.
        let Some(flip) = flip.filter(|_| setup.mode == Mode::Safe) else { return Ok(true) };
        flip.apply(&mut self.world, machine);
        self.coverage.count(Fault::LastWrite);
        harness.before.set((Ending::Damaged, self.world.ended_at(machine)));
        self.start();
        self.run_to(&[Stage::Serving, Stage::Idle, Stage::Refused])?;
        let is_refused = harness.refused.borrow().is_some();
        self.finish(CrashKind::Process)?;
        if is_refused {
            flip.apply(&mut self.world, machine);
        }
        Ok(true)
    }

    /// Damages a random position of a random file in `directory`, if there is one.
    fn damage_file(&mut self, directory: &Path, fault: Fault) -> Option<DamagedFile> {
        let names = self.world.list(self.machine, directory);
        if names.is_empty() {
            return None;
        }
        let path = directory.join(&names[self.rng.index(names.len())]);
        let original =
            self.world.read_file(self.machine, &path).filter(|original| !original.is_empty())?;
        let offset = u64::try_from(self.rng.index(original.len())).expect("a file offset");
        let bit = u8::try_from(self.rng.below(8)).expect("below eight");
        let damage = match fault {
            Fault::LatentSector => {
                let position = (path.to_string_lossy().into_owned(), offset);
                self.world.disk_faults(self.machine, |disk| disk.unreadable.push(position));
                return Some(DamagedFile { path, offset, original });
            }
            Fault::ZeroedBlock => Damage::ZeroBlock,
            _ => Damage::FlipBit(bit),
        };
        self.world.damage(self.machine, &path, offset, damage);
        if self.world.read_file(self.machine, &path).unwrap_or_default() != original {
            self.coverage.count(fault);
        }
        Some(DamagedFile { path, offset, original })
    }

    /// Checks a refusal caused by a permanently unreadable block. The error must name the position
    /// and, for a WAL, suggest `--accept-loss`, which must then work. Returns false if only
    /// restoring the file helps.
    fn check_accept_loss(
        &mut self,
        harness: &Rc<Harness<S>>,
        damaged: &DamagedFile,
        why: &str,
    ) -> Result<bool, String> {
        let is_wal = damaged.path.extension().is_some_and(|end| end == "wal");
        let position =
            if is_wal { damaged.to_string() } else { damaged.path.display().to_string() };
        if !why.contains(&position) || (is_wal && !why.contains("--accept-loss")) {
            return Err(format!(
                "refusal: {position} cannot be read, and {} reports {why}",
                harness.name
            ));
        }
        if !is_wal {
            return Ok(false);
        }
        self.blocks.borrow_mut().forget(&harness.setup.directory);
        self.world.start(self.machine, |io| {
            io.spawn("recover", harness.clone().accept_loss(io.clone()));
        });
        self.world.run_until(STAGE_TIMEOUT, |_| harness.stage.get() != Stage::Opening);
        self.world.crash(self.machine, CrashKind::Process);
        self.blocks.borrow_mut().forget(&harness.setup.directory);
        let outcome = (harness.stage.get(), harness.refused.borrow().clone());
        harness.ended(Ending::Killed, self.world.ended_at(self.machine));
        match outcome {
            (Stage::Closed, _) => {}
            // The repair is rightly refused: the remaining WAL has no checkpoint or prefix to start
            // from.
            (_, Some(why)) if why.contains("restore this directory from a copy") => {
                return Ok(false);
            }
            (stage, why) => {
                return Err(format!(
                    "refusal: loss of {position} is not accepted: {stage:?} {why:?}"
                ));
            }
        }
        self.start();
        self.run_to(&[Stage::Serving, Stage::Idle]).map_err(|violation| {
            format!("{violation}\n  after the loss of {position} was accepted")
        })?;
        self.coverage.accepted += 1;
        self.finish(CrashKind::Process)
    }

    /// Misdirects some writes within their file, which the store cannot notice. On reopening, it
    /// must refuse or have lost nothing.
    fn misdirect(&mut self, kind: CrashKind) -> Result<bool, String> {
        let before = self.world.fault_counts(self.machine).misdirected;
        self.world.drop_pages(self.machine);
        self.world.disk_faults(self.machine, |disk| disk.misdirect_ppm = 50_000);
        let span = Duration::from_millis(self.rng.between((20, 400)));
        self.run_for(span)?;
        self.world.disk_faults(self.machine, |disk| disk.misdirect_ppm = 0);
        self.run_for(WATERMARK_AFTER)?;
        self.check_not_refused()?;
        self.finish(kind)?;
        if self.world.fault_counts(self.machine).misdirected == before {
            return Ok(true);
        }
        self.start();
        self.run_to(&[Stage::Serving, Stage::Idle, Stage::Refused])?;
        let refused = self.harnesses.iter().any(|harness| harness.refused.borrow().is_some());
        self.coverage.refused += u64::from(refused);
        self.finish(kind)?;
        Ok(!refused)
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::{CHECKPOINT_BYTES, Load};
    use super::super::pace::Pace;
    use super::super::replica::ReplicaStore;
    use super::super::run::Options;
    use super::super::store::Mode;
    use super::super::workload::Mix;
    use super::*;

    /// A WAL with a permanently unreadable block can be repaired by accepting the loss, and the
    /// store then passes all checkers.
    #[test]
    fn a_latent_sector_error_is_reported_and_its_loss_accepted() {
        let load = Load {
            clients: 2,
            watchers: 1,
            think_us: 1_000,
            requests: Some(60),
            mix: Mix::SMALL,
            cancels: false,
            slow_readers: false,
            mute_watchers: 0,
            checkpoint_bytes: CHECKPOINT_BYTES,
        };
        let options = Options {
            seed: 1,
            span: Duration::ZERO,
            modes: Some(vec![Mode::Safe, Mode::NoFsync]),
            faults: Some(FaultSet::NONE),
            pace: Some(Pace::Dense),
        };
        let mut run = Run::<ReplicaStore>::new(&options, Some(load));
        for round in 0..120 {
            run.start();
            let reached = run.run_to(&[Stage::Idle]);
            let outcome =
                reached.and_then(|()| run.corrupt_at_rest(CrashKind::Power, Fault::LatentSector));
            let outcome = outcome.and_then(|_| run.failure().map_or(Ok(()), Err));
            assert_eq!(outcome, Ok(()), "round {round}");
        }
        assert!(run.coverage.accepted > 5, "{}", run.coverage);
    }
}
