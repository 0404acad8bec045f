//! Runs a server repeatedly on one disk, ending each cycle in a randomly chosen way.
//!
//! ```text
//! attach ─► start ─► check ─► load ─► end ─► detach ─► durable contents ─► attach …
//!              └── cut or kill during startup ──┘
//! ```
//! The seed and the cycle number determine the duration of the load, the ending, and which writes a
//! power cut loses. Timing depends on the machine, so a replayed cycle has the same ending but not
//! the same writes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::checker::{CutTimes, Fence, Findings, TAIL_AGE_MAX, check};
use super::fuse::{Disk, Latency};
use super::ledger::{Baseline, Ledger};
use super::load::{Endpoints, Load};
use super::medium::{Cut, Fault, Medium, pick};
use super::mounts::{BootId, Kind, Mounts, hide_mounts};
use crate::rig::process::{Launcher, Process};
use crate::rig::rng::Rng;

/// xfs requires at least 300 MiB.
const DISK_BYTES: u64 = 640 << 20;
/// Timeout for the server to start, stop or exit.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Number of preceding cycles described in a failure message.
const REPORTED_CYCLES: usize = 4;
/// Attempts for `Fault::FlushOnce`, and how long to wait for the server to exit after each.
const FLUSH_TRIES: usize = 20;
const FLUSH_TIME: Duration = Duration::from_secs(5);
/// The revision of an empty store. Source: etcd.
const FIRST_REVISION: i64 = 1;

/// Disk latencies to choose from. Slow flushes let more writes accumulate for a cut to lose.
const LATENCIES: [Latency; 5] = [
    Latency { write_us_max: 0, flush_us_max: 0 },
    Latency { write_us_max: 0, flush_us_max: 0 },
    Latency { write_us_max: 0, flush_us_max: 6000 },
    Latency { write_us_max: 500, flush_us_max: 6000 },
    Latency { write_us_max: 3000, flush_us_max: 20_000 },
];

/// How a cycle ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// Power is cut under load.
    Cut,
    /// The server is killed, and power is cut a moment later.
    KillThenCut,
    /// The server is killed.
    Kill,
    /// The server shuts down cleanly, and power is cut immediately.
    StopThenCut,
    /// Power is cut during startup.
    CutAtStart,
    /// The server is killed during startup.
    KillAtStart,
    /// Flushes or writes fail, and power is cut once the server has exited.
    FaultThenCut,
    /// A flush or write fails until the server exits. It restarts without a power cut.
    FaultOnce,
    /// Writes to new blocks fail with ENOSPC for a while, then power is cut.
    FullThenCut,
}

/// Relative frequency of each ending.
const ENDS: [(End, u64); 9] = [
    (End::Cut, 46),
    (End::KillThenCut, 12),
    (End::Kill, 6),
    (End::StopThenCut, 5),
    (End::CutAtStart, 10),
    (End::KillAtStart, 3),
    (End::FaultThenCut, 7),
    (End::FaultOnce, 7),
    (End::FullThenCut, 4),
];

impl End {
    fn draw(rng: &mut Rng) -> End {
        let mut number = rng.below(ENDS.iter().map(|(_, weight)| weight).sum());
        for (end, weight) in ENDS {
            if number < weight {
                return end;
            }
            number -= weight;
        }
        End::Cut
    }
}

/// A planted bug that the checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Planted {
    /// The disk acknowledges flushes without making the newest WAL writes durable.
    LyingDisk,
    /// The boot id survives a power cut and the new mount is hidden, so in `unsafe-no-fsync` the
    /// server sets no revision fence.
    SameBoot,
}

/// The parameters of a test run.
#[derive(Clone)]
pub struct Plan {
    /// Path of the server binary.
    pub binary: PathBuf,
    /// Directory for mount points and logs.
    pub directory: PathBuf,
    /// The file system to test on.
    pub kind: Kind,
    /// `safe` or `unsafe-no-fsync`.
    pub mode: String,
    /// A bug to plant, to prove that the checker can fail.
    pub planted: Option<Planted>,
    /// `uring` or `epoll`.
    pub engine: String,
    /// Seed of all random choices.
    pub seed: u64,
    /// The first of the server's two ports.
    pub port: u16,
}

/// The result of one cycle.
#[derive(Clone, Debug)]
pub struct Cycle {
    /// How the cycle ended.
    pub end: End,
    /// The effect of the power cut, if there was one.
    pub cut: Option<Cut>,
    /// The result of the check after startup; `None` if the cycle ended during startup.
    pub found: Option<Findings>,
    /// Number of acknowledged calls.
    pub acknowledged: u64,
}

/// Runs cycles on one disk and tracks the state expected on it.
pub struct Cycler {
    plan: Plan,
    mounts: Mounts,
    launcher: Launcher,
    endpoints: Endpoints,
    boot: BootId,
    boots: u64,
    number: u64,
    device: Option<String>,
    ledger: Arc<Ledger>,
    baseline: Baseline,
    checkpoints: BTreeSet<String>,
    fence: Fence,
    /// The endings of the last cycles, for failure messages.
    recent: Vec<String>,
    /// The fault injected in the current cycle.
    fault: Option<Fault>,
    /// The first power cut since the last check.
    times: Option<CutTimes>,
    /// Whether no disk fault was injected in the cycle that ended with the cut in `times`.
    was_healthy: bool,
}

impl Cycler {
    /// Creates a disk with an empty file system. `number` is the number of its first cycle.
    ///
    /// # Errors
    /// FUSE, loop devices or the file system are unavailable.
    pub fn new(plan: &Plan, boot: BootId, number: u64) -> Result<Cycler, String> {
        let mut rng = Rng::new(plan.seed ^ number.wrapping_mul(0x5851_f42d));
        let sector_bytes = pick(&[512, 4096], &mut rng);
        let mut medium = Medium::new(DISK_BYTES, sector_bytes);
        medium.set_lying(plan.planted == Some(Planted::LyingDisk));
        if plan.planted == Some(Planted::SameBoot) {
            hide_mounts()?;
        }
        let disk = Disk::new(medium);
        let directory = plan.directory.join(format!("disk-{number}"));
        let mounts = Mounts::new(disk, plan.kind, sector_bytes, &directory)?;
        mounts.format()?;
        let endpoints = Endpoints {
            address: format!("127.0.0.1:{}", plan.port),
            socket: directory.join("socket"),
        };
        let urls = [
            format!("http://{}", endpoints.address),
            format!("unix://{}", endpoints.socket.display()),
        ];
        let peer_url = format!("http://127.0.0.1:{}", plan.port + 1);
        let (data, log) = (mounts.mounted.join("data"), directory.join("log"));
        let mut launcher = Launcher::single_member(&plan.binary, &data, &urls, &peer_url, log);
        launcher.args.push(format!("--fsync={}", plan.mode));
        launcher.args.push(format!("--io-engine={}", plan.engine));
        launcher.tie_to_thread();
        Ok(Cycler {
            plan: plan.clone(),
            mounts,
            launcher,
            endpoints,
            boot,
            boots: number << 8,
            number,
            device: None,
            ledger: Arc::default(),
            baseline: Baseline { revision: FIRST_REVISION, ..Baseline::default() },
            checkpoints: BTreeSet::new(),
            fence: Fence::MustNot,
            recent: Vec::new(),
            fault: None,
            times: None,
            was_healthy: true,
        })
    }

    /// Runs the next cycle. Its number seeds its random choices.
    ///
    /// # Errors
    /// The server broke a guarantee, or the disk setup failed.
    pub fn run_cycle(&mut self) -> Result<Cycle, String> {
        let mut rng = Rng::new(self.plan.seed.wrapping_add(self.number.wrapping_mul(0x9e37_79b9)));
        self.number += 1;
        let end = End::draw(&mut rng);
        let outcome = self.run_until_end(end, &mut rng);
        let recent = self.recent.split_off(self.recent.len().saturating_sub(REPORTED_CYCLES));
        let with_context = |error: String| {
            format!("a cycle with the ending {end:?}, after {}: {error}", recent.join("; "))
        };
        let cycle = outcome.map_err(with_context)?;
        let cut = cycle.cut.map(|cut| format!(" that lost {:?}", cut.loss)).unwrap_or_default();
        let fault = self.fault.take().map(|fault| format!(" of {fault:?}")).unwrap_or_default();
        self.recent = recent;
        self.recent.push(format!("{end:?}{fault}{cut}"));
        Ok(cycle)
    }

    /// Starts the server once more, checks its data and shuts it down cleanly. Also returns the
    /// number of distinct checkpoints seen.
    ///
    /// # Errors
    /// As [`Cycler::run_cycle`].
    pub fn close(mut self) -> Result<(Findings, usize, BootId), String> {
        self.attach()?;
        let mut server = self.launcher.start()?;
        let found = self.ready(&mut server)?;
        server.stop(TIMEOUT)?;
        self.detach()?;
        Ok((found, self.checkpoints.len(), self.boot))
    }

    /// Saves the durable contents of the disk as an image file.
    ///
    /// # Errors
    /// An I/O error.
    pub fn save(&self, path: &Path) -> std::io::Result<()> {
        use std::os::unix::fs::FileExt;
        let file = std::fs::File::create(path)?;
        let medium = self.mounts.disk.medium();
        file.set_len(medium.size())?;
        medium.durable().try_for_each(|(offset, data)| file.write_all_at(data, offset))
    }

    fn run_until_end(&mut self, end: End, rng: &mut Rng) -> Result<Cycle, String> {
        self.attach()?;
        self.mounts.disk.set_latency(pick(&LATENCIES, rng), rng.next_u64());
        let mut server = self.launcher.start()?;
        if matches!(end, End::CutAtStart | End::KillAtStart) {
            sleep(Duration::from_micros(rng.below(120_000)));
            let before = self.fence;
            let cut = (end == End::CutAtStart).then(|| self.cut(false, rng));
            // The cut may have come before the server recorded its start on disk, so the next start
            // may or may not jump the revision.
            let either = cut.is_some() && before != Fence::Must && self.plan.mode != "safe";
            if either {
                self.fence = Fence::May;
            }
            server.kill(TIMEOUT)?;
            self.power_on(cut)?;
            return Ok(Cycle { end, cut, found: None, acknowledged: 0 });
        }
        let found = self.ready(&mut server)?;
        let cycle = format!("{}", self.number);
        let load = Load::start(&self.endpoints, &self.ledger, &cycle, rng.next_u64());
        let long = rng.below(16) == 0;
        sleep(Duration::from_millis(if long { 1500 } else { 20 + rng.below(250) }));
        let ended = self.end(end, &mut server, rng);
        // The server is already dead unless `end` failed. Kill it so that the clients exit.
        let killed = server.kill(TIMEOUT);
        let acknowledged = load.stop(&self.ledger);
        let cut = ended?;
        killed?;
        self.power_on(cut)?;
        match self.ledger.failure() {
            Some(failure) => Err(failure),
            None => Ok(Cycle { end, cut, found: Some(found), acknowledged }),
        }
    }

    /// Ends a cycle while the server is under load.
    fn end(
        &mut self,
        end: End,
        server: &mut Process,
        rng: &mut Rng,
    ) -> Result<Option<Cut>, String> {
        match end {
            End::Cut | End::CutAtStart | End::KillAtStart => {
                if let Some(status) = server.ended() {
                    return Err(format!("the server ended ({status}):\n{}", server.tail()));
                }
                let cut = self.cut(false, rng);
                // Let the server run briefly on the failed disk.
                sleep(Duration::from_millis(rng.below(20)));
                server.kill(TIMEOUT)?;
                Ok(Some(cut))
            }
            End::KillThenCut => {
                server.kill(TIMEOUT)?;
                sleep(Duration::from_micros(rng.below(3000)));
                Ok(Some(self.cut(false, rng)))
            }
            End::Kill => server.kill(TIMEOUT).map(|()| None),
            End::StopThenCut => {
                server.stop(TIMEOUT)?;
                Ok(Some(self.cut(true, rng)))
            }
            End::FaultThenCut => {
                self.fault(pick(&[Fault::Flushes, Fault::Writes], rng), server, rng)?;
                Ok(Some(self.cut(false, rng)))
            }
            End::FaultOnce => {
                let faults = [Fault::FlushOnce, Fault::FlushesForget, Fault::WalWriteOnce];
                self.fault(pick(&faults, rng), server, rng)?;
                // There is no reboot, but the file system may have shut down too, so remount it.
                // Unless the mode is `safe`, that can lose writes, so the next start must jump the
                // revision.
                if self.plan.mode != "safe" {
                    (self.fence, self.was_healthy) = (Fence::Must, false);
                } else {
                    self.fence = Fence::MayWithoutLoss;
                }
                self.mounts.disk.medium().heal();
                self.detach().map(|()| None)
            }
            End::FullThenCut => {
                self.fault = Some(Fault::Full);
                self.mounts.disk.medium().set_fault(Fault::Full, rng.below(100));
                sleep(Duration::from_millis(300 + rng.below(1200)));
                Ok(Some(self.cut(false, rng)))
            }
        }
    }

    /// Injects a fault, on which the server must exit by itself. A single failed flush may be the
    /// file system's own, which it reports to no process (ext4 at a journal commit). The server
    /// then rightly continues, and the fault is injected again.
    fn fault(&mut self, fault: Fault, server: &mut Process, rng: &mut Rng) -> Result<(), String> {
        self.fault = Some(fault);
        let tries = if fault == Fault::FlushOnce { FLUSH_TRIES } else { 1 };
        let time = if fault == Fault::FlushOnce { FLUSH_TIME } else { TIMEOUT };
        for left in (0..tries).rev() {
            self.mounts.disk.medium().set_fault(fault, rng.below(60));
            // Only the first attempt must fire. A server that is slow to exit after an earlier
            // attempt never hits the later one.
            self.until_fault(fault, server).or_else(|error| match left + 1 == tries {
                true => Err(error),
                false => Ok(()),
            })?;
            let status = match server.end(time) {
                Err(_) if left > 0 => continue,
                ended => ended.map_err(|error| format!("after {fault:?} {error}"))?,
            };
            return match status.contains("signal") {
                true => Err(format!("{fault:?} ended it by {status}:\n{}", server.tail())),
                false => Ok(()),
            };
        }
        Ok(())
    }

    fn until_fault(&self, fault: Fault, server: &mut Process) -> Result<(), String> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let ended = server.ended().is_some();
            if self.mounts.disk.medium().fault_fired() {
                return Ok(());
            }
            if ended || Instant::now() > until {
                return Err(format!("{fault:?} never fired:\n{}", server.tail()));
            }
            sleep(Duration::from_millis(1));
        }
    }

    /// Waits until the server is ready, then checks its data.
    fn ready(&mut self, server: &mut Process) -> Result<Findings, String> {
        server.ready(TIMEOUT).map_err(|error| match error.contains("--accept-loss") {
            true => format!("D2: the WAL lacks data below its watermark: {error}"),
            false => error,
        })?;
        let times = self.times.unwrap_or(CutTimes { flushed: None, cut: Instant::now() });
        let checked = check(&self.endpoints, &self.ledger, &self.baseline, self.fence, times);
        let (now, found) = checked.map_err(|error| format!("{error}\n{}", server.tail()))?;
        check_lost_age(found.lost_age, self.was_healthy)?;
        let names = self.mounts.names()?;
        self.checkpoints.extend(names.into_iter().filter(|name| name.ends_with(".checkpoint")));
        self.baseline = now;
        self.times = None;
        self.fence = Fence::MustNot;
        Ok(found)
    }

    /// Cuts the power. `stopped` means that the server had shut down cleanly.
    fn cut(&mut self, stopped: bool, rng: &mut Rng) -> Cut {
        let at = Instant::now();
        let cut = self.mounts.disk.medium().cut(rng);
        if self.times.is_none() {
            self.times = Some(CutTimes { flushed: cut.flushed, cut: at });
            self.was_healthy = self.fault.is_none();
        }
        if !stopped {
            self.fence = if self.plan.mode == "safe" { Fence::MayWithoutLoss } else { Fence::Must };
        }
        cut
    }

    /// Clears any fault. After a cut, also unmounts the disk and resets it to its durable contents.
    fn power_on(&mut self, cut: Option<Cut>) -> Result<(), String> {
        if cut.is_some() {
            self.detach()?;
            self.mounts.disk.medium().restart();
            self.boots += u64::from(self.plan.planted != Some(Planted::SameBoot));
            self.boot.set(self.boots)?;
        }
        self.mounts.disk.medium().heal();
        Ok(())
    }

    fn attach(&mut self) -> Result<(), String> {
        if self.device.is_none() {
            self.device = Some(self.mounts.attach()?);
        }
        Ok(())
    }

    fn detach(&mut self) -> Result<(), String> {
        match self.device.take() {
            Some(device) => self.mounts.detach(&device),
            None => Ok(()),
        }
    }
}

/// D3: lost writes must be no older than `TAIL_AGE_MAX`, unless the disk failed before the cut.
fn check_lost_age(lost_age: Duration, was_healthy: bool) -> Result<(), String> {
    if lost_age > TAIL_AGE_MAX && was_healthy {
        return Err(format!("D3: {} ms old at the power cut, and lost", lost_age.as_millis()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without the age limit, a server that never flushes in the background would pass.
    #[test]
    fn lost_writes_must_be_recent() {
        check_lost_age(TAIL_AGE_MAX, true).expect("a flush may be late");
        check_lost_age(2 * TAIL_AGE_MAX, true).expect_err("it should have been flushed");
        check_lost_age(2 * TAIL_AGE_MAX, false).expect("no flush succeeded");
    }
}
