//! One seeded run: the process is repeatedly started, hit by faults, and stopped or crashed (each
//! time is an *incarnation*). A quiet period and the final checks follow.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

use ringbolt_io::sim::{CrashKind, DiskFaults, MachineId, Rng, SimConfig, World};

use super::auth;
use super::blocks::OverwriteChecker;
use super::faults::{Coverage, Fault, FaultSet};
use super::harness::{CHECKPOINT_BYTES, Harness, Load, Stage};
use super::last_write::interrupted_writes;
use super::pace::Pace;
use super::recovery::Ending;
use super::store::{Mode, Setup, Store};
use super::workload::Mix;

/// The parameters of a run. Unset ones are drawn from the seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// Seed of all random choices.
    pub seed: u64,
    /// Virtual time of crashing and restarting, before the quiet period.
    pub span: Duration,
    /// Modes of the keyspaces; `None` draws them.
    pub modes: Option<Vec<Mode>>,
    /// Kinds of faults; `None` draws them.
    pub faults: Option<FaultSet>,
    /// Request rate and time scale; `None` draws them.
    pub pace: Option<Pace>,
}

impl Options {
    /// The enabled faults, as given or as drawn from the seed.
    #[must_use]
    pub fn faults(&self) -> FaultSet {
        self.faults.unwrap_or_else(|| FaultSet::draw(self.seed))
    }

    /// The modes of the keyspaces, as given or as drawn from the seed.
    #[must_use]
    pub fn modes(&self) -> Vec<Mode> {
        self.modes.clone().unwrap_or_else(|| Drawn::of(self.seed).modes)
    }

    /// The pace, as given or as drawn from the seed.
    #[must_use]
    pub fn pace(&self) -> Pace {
        self.pace.unwrap_or_else(|| Pace::draw(self.seed))
    }
}

/// The result and statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// A hash of all simulated events. Two runs of one seed must agree on it.
    pub trace_hash: u64,
    /// The first failure, formatted as `checker: description`.
    pub failure: Option<String>,
    /// Virtual time elapsed.
    pub span: Duration,
    /// Number of disk and network operations.
    pub ops: u64,
    /// Number of client requests.
    pub requests: u64,
    /// Number of events delivered to watchers.
    pub events: u64,
    /// Number of responses checked.
    pub checks: u64,
    /// Number of kills and power losses.
    pub crashes: u64,
    /// For a crash point: 1 if a complete or partial checkpoint existed at the crash.
    pub checkpoints: u64,
    /// How often each fault occurred.
    pub coverage: Coverage,
}

/// The first choices drawn from a seed.
struct Drawn {
    rng: Rng,
    sector_bytes: usize,
    modes: Vec<Mode>,
}

impl Drawn {
    fn of(seed: u64) -> Drawn {
        let mut rng = Rng::new(seed ^ 0x0072_696e_6762_6f6c);
        let sector_bytes = if rng.coin() { 512 } else { 4096 };
        let all = [Mode::Safe, Mode::Safe, Mode::NoFsync, Mode::Memory];
        let mut modes = vec![Mode::Safe];
        modes.extend((1..KEYSPACES_MAX).map(|_| all[rng.index(all.len())]));
        modes.truncate(1 + rng.index(KEYSPACES_MAX));
        Drawn { rng, sector_bytes, modes }
    }
}

/// A world with one machine and its keyspaces.
pub(super) struct Run<S: Store> {
    pub(super) world: World,
    pub(super) machine: MachineId,
    pub(super) harnesses: Vec<Rc<Harness<S>>>,
    pub(super) rng: Rng,
    pub(super) shards: usize,
    pub(super) crashes: u64,
    pub(super) faults: FaultSet,
    pub(super) pace: Pace,
    pub(super) coverage: Coverage,
    /// The faults drawn in the current incarnation.
    pub(super) drawn: FaultSet,
    /// The process is paused until this time.
    pub(super) paused_until: Duration,
    pub(super) blocks: Rc<RefCell<OverwriteChecker>>,
    /// The value of [`interrupted_writes`] at the last crash.
    interrupted_writes: u64,
}

/// Maximum number of keyspaces in a run.
pub const KEYSPACES_MAX: usize = 3;
const ELECTION: Duration = Duration::from_secs(1);
/// Maximum simulated CPU time of a shard between two clock reads.
const WORK_NS: u64 = 1_000_000;
/// Longer than any open, close or stop of a store, and than any pause of the process.
pub(super) const STAGE_TIMEOUT: Duration = Duration::from_secs(600);
/// Duration of one fault-free progress check, in addition to the clients' think time.
const PROGRESS_SPAN: Duration = Duration::from_secs(2);
/// Attempts at the progress check, since one attempt may happen to include no write.
const PROGRESS_TRIES: u32 = 5;
/// Maximum number of consecutive reads without a response.
const FAILED_READS_MAX: u64 = 8;

impl<S: Store> Run<S> {
    /// Creates an empty machine and a harness per keyspace. `load` overrides the drawn load.
    pub(super) fn new(options: &Options, load: Option<Load>) -> Run<S> {
        super::mock::clear_persisted();
        let (seed, faults, pace) = (options.seed, options.faults(), options.pace());
        let Drawn { mut rng, sector_bytes, modes } = Drawn::of(seed);
        let config = SimConfig { sector_bytes, work_ns: WORK_NS, ..SimConfig::default() };
        let mut world = World::new(seed, config);
        let machine = world.add_machine();
        world.make_dir(machine, "/data".as_ref());
        let modes = options.modes.as_deref().unwrap_or(&modes);
        let mut harnesses = Vec::new();
        for (number, mode) in modes.iter().enumerate() {
            let name = ["default", "events", "third"][number];
            let flush_interval = Duration::from_millis(rng.between((20, 300)));
            let mut load = load.clone().unwrap_or_else(|| draw_load(&mut rng, faults, pace));
            load.mix.has_auth = S::HAS_AUTH && auth::is_used_by(seed);
            let setup = Setup {
                directory: format!("/data/{name}").into(),
                mode: *mode,
                flush_interval,
                election_timeout: ELECTION,
                checkpoint_bytes: load.checkpoint_bytes,
                slow_slices: Setup::slow_slices_of(options.seed),
            };
            harnesses.push(Harness::new(name, setup, load, rng.fork()));
        }
        let shards = if rng.coin() { 1 } else { harnesses.len() };
        let coverage = Coverage::default();
        let blocks = Rc::new(RefCell::new(OverwriteChecker::default()));
        let seen = blocks.clone();
        let see = move |path: &Path, at, bytes: &[u8]| seen.borrow_mut().write(path, at, bytes);
        world.on_write(machine, Rc::new(see));
        let drawn = FaultSet::NONE;
        Run {
            world,
            machine,
            harnesses,
            rng,
            shards,
            crashes: 0,
            faults,
            pace,
            coverage,
            drawn,
            paused_until: Duration::ZERO,
            blocks,
            interrupted_writes: 0,
        }
    }

    /// Starts the process, and opens every keyspace on its shard.
    pub(super) fn start(&mut self) {
        let (harnesses, shards) = (&self.harnesses, self.shards);
        self.world.start_shards(self.machine, shards, |shard, io| {
            for (_, harness) in harnesses.iter().enumerate().filter(|(at, _)| at % shards == shard)
            {
                io.spawn("keyspace", harness.clone().run(io.clone()));
            }
        });
    }

    /// Crashes the process if it still runs, and informs all harnesses.
    pub(super) fn end(&mut self, kind: CrashKind) {
        if self.world.is_running(self.machine) {
            self.world.crash(self.machine, kind);
        }
        self.crashes += 1;
        let ending = match kind {
            CrashKind::Process => Ending::Killed,
            CrashKind::Power => Ending::PowerLost,
        };
        let now = self.world.ended_at(self.machine);
        let count = interrupted_writes(&self.world, self.machine);
        let may_be_torn = std::mem::replace(&mut self.interrupted_writes, count) != count;
        for harness in &self.harnesses {
            if may_be_torn {
                harness.oracle.borrow_mut().allow_fence();
            }
            // A keyspace that was already closed has nothing in flight to lose.
            let closed = harness.stage.get() == Stage::Closed;
            harness.ended(if closed { Ending::Closed } else { ending }, now);
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        let violation = self.harnesses.iter().find_map(|harness| harness.failure());
        violation.or_else(|| {
            self.blocks.borrow().violation().map(|violation| format!("blocks: {violation}"))
        })
    }

    /// Runs until every keyspace is at one of these stages.
    pub(super) fn run_to(&mut self, stages: &[Stage]) -> Result<(), String> {
        let harnesses = self.harnesses.clone();
        let machine = self.machine;
        let mut violation = None;
        let there = self.world.run_until(STAGE_TIMEOUT, |world| {
            violation = harnesses.iter().find_map(|harness| harness.failure_awaiting(stages));
            violation.is_some()
                || !world.is_running(machine)
                || harnesses.iter().all(|harness| stages.contains(&harness.stage.get()))
        });
        match violation {
            Some(violation) => Err(violation),
            None if there => Ok(()),
            None => {
                let stages: Vec<Stage> =
                    harnesses.iter().map(|harness| harness.stage.get()).collect();
                let tasks = self.world.tasks_alive(machine);
                let refused: Vec<_> =
                    harnesses.iter().map(|harness| harness.refused.borrow().clone()).collect();
                Err(format!(
                    "progress: none in {STAGE_TIMEOUT:?}: {stages:?}, {refused:?}, tasks {tasks:?}"
                ))
            }
        }
    }

    /// Fails if any store has refused to open or has stopped.
    pub(super) fn check_not_refused(&self) -> Result<(), String> {
        for harness in &self.harnesses {
            if let Some(why) = &*harness.refused.borrow() {
                return Err(format!("refusal: keyspace {} reports {why}", harness.name));
            }
        }
        Ok(())
    }

    /// Runs for `span`, or until the process dies or a check fails.
    pub(super) fn run_for(&mut self, span: Duration) -> Result<(), String> {
        let harnesses = self.harnesses.clone();
        let machine = self.machine;
        self.world.run_until(span, |world| {
            !world.is_running(machine)
                || harnesses.iter().any(|harness| harness.failure().is_some())
        });
        self.failure().map_or(Ok(()), Err)
    }

    /// Lets clients finish and closes the stores.
    pub(super) fn close(&mut self) -> Result<(), String> {
        self.run_to(&[Stage::Serving, Stage::Idle, Stage::Refused])?;
        self.harnesses.iter().for_each(|harness| harness.stop());
        self.run_to(&[Stage::Closed])
    }

    /// Stops the clients and runs the final checks: every lease expires, every watcher catches up,
    /// and a last restart recovers the same state.
    fn quiesce(&mut self) -> Result<(), String> {
        self.start();
        self.run_to(&[Stage::Serving, Stage::Idle])?;
        self.check_progress()?;
        self.harnesses.iter().for_each(|harness| harness.stop_clients());
        let ttl =
            self.harnesses.iter().map(|harness| harness.load.mix.lease_ttl_s.1).max().unwrap_or(0);
        let thought = Duration::from_micros(self.think_us());
        self.run_for(Duration::from_secs(ttl + 4) + thought + 2 * ELECTION)?;
        self.check_not_refused()?;
        self.harnesses.iter().for_each(|harness| harness.check_quiesced());
        self.close()?;
        self.end(CrashKind::Power);
        self.start();
        self.close()?;
        self.check_not_refused()?;
        self.end(CrashKind::Process);
        self.audit()
    }

    fn counts(&self, of: fn(&Harness<S>) -> u64) -> Vec<u64> {
        self.harnesses.iter().map(|harness| of(harness)).collect()
    }

    /// The longest think time of any client.
    fn think_us(&self) -> u64 {
        self.harnesses.iter().map(|harness| harness.load.think_us).max().unwrap_or(0)
    }

    /// Checks liveness without faults: every keyspace must serve requests and deliver watch events.
    /// Called after a restart, and after a transient fault within an incarnation.
    pub(super) fn check_progress(&mut self) -> Result<(), String> {
        let written = |harness: &Harness<S>| harness.written.get();
        let rejected = |harness: &Harness<S>| harness.rejected.get();
        self.run_for(self.paused_until.saturating_sub(self.world.now()))?;
        let before = self.counts(written);
        let shown: Vec<i64> =
            self.harnesses.iter().map(|harness| harness.published_revision()).collect();
        self.harnesses.iter().for_each(|harness| harness.failed_reads.set(0));
        self.harnesses.iter().for_each(|harness| harness.set_reads_promptly(true));
        let mut violation = None;
        for _ in 0..PROGRESS_TRIES {
            let rejected_before = self.counts(rejected);
            self.run_for(PROGRESS_SPAN + 8 * Duration::from_micros(self.think_us()))?;
            let idle = stuck(&before, &self.counts(written)).map(|at| (at, "writes nothing"));
            let failing_reads = self
                .harnesses
                .iter()
                .position(|harness| harness.failed_reads.get() > FAILED_READS_MAX);
            let mut expected = self.harnesses.iter().zip(&shown);
            let silent = expected.position(|(harness, shown)| !harness.watchers_reached(*shown));
            let found = idle.or(failing_reads.map(|at| (at, "reads nothing")));
            let found = found.or(silent.map(|at| (at, "stalls a watcher")));
            // No fault remains that would excuse a rejection.
            let refuses = (0..).zip(rejected_before.iter().zip(self.counts(rejected)));
            let refuses = refuses.filter(|(_, (before, after))| *before < after);
            violation = found.or(refuses.map(|(at, _)| (at, "rejects requests")).next());
            if violation.is_none() {
                break;
            }
        }
        self.harnesses.iter().for_each(|harness| harness.set_reads_promptly(false));
        violation.map_or(Ok(()), |(at, what)| {
            Err(format!("progress: keyspace {} {what}", self.harnesses[at].name))
        })
    }

    /// Replays the stored data and compares the hash at every index with the one observed there.
    fn audit(&mut self) -> Result<(), String> {
        let harnesses = &self.harnesses;
        self.world.start_shards(self.machine, 1, |_, io| {
            for harness in harnesses {
                io.spawn("audit", harness.clone().audit(io.clone()));
            }
        });
        self.run_to(&[Stage::Closed])?;
        self.failure().map_or(Ok(()), Err)
    }

    fn run_to_end(&mut self, options: &Options) -> Result<(), String> {
        while self.world.now() < self.pace.stretch(options.span) {
            if !self.run_incarnation()? {
                return self.failure().map_or(Ok(()), Err);
            }
        }
        self.world.disk_faults(self.machine, |disk| *disk = DiskFaults::default());
        self.quiesce()?;
        self.failure().map_or(Ok(()), Err)
    }

    pub(super) fn report(&self, outcome: Result<(), String>) -> Report {
        let mut coverage = self.coverage;
        for harness in &self.harnesses {
            coverage.add(&harness.coverage.borrow());
            coverage.auth.add(&harness.oracle.borrow().auth.coverage);
        }
        coverage.disk = self.world.fault_counts(self.machine);
        Report {
            checkpoints: 0,
            trace_hash: self.world.trace_hash(),
            failure: outcome.err(),
            span: self.world.now(),
            ops: self.world.ops(),
            requests: self.harnesses.iter().map(|harness| harness.requests.get()).sum(),
            events: self.harnesses.iter().map(|harness| harness.events_count()).sum(),
            checks: self.harnesses.iter().map(|harness| harness.oracle.borrow().checks()).sum(),
            crashes: self.crashes,
            coverage,
        }
    }
}

/// The index of the first keyspace whose write count has not grown.
fn stuck(before: &[u64], after: &[u64]) -> Option<usize> {
    before.iter().zip(after).position(|(before, after)| before >= after)
}

fn draw_load(rng: &mut Rng, faults: FaultSet, pace: Pace) -> Load {
    Load {
        clients: usize::try_from(pace.clients(rng)).expect("few"),
        watchers: usize::try_from(rng.between((0, 5))).expect("few"),
        think_us: pace.think_us(rng),
        requests: None,
        mix: Mix {
            value_bytes_max: [100, 3_000, 40_000][rng.index(3)],
            keys: [14, 14, 400][rng.index(3)],
            lease_ttl_s: pace.lease_ttl_s(rng),
            compactions_percent: [100, 20, 3][rng.index(3)],
            ..Mix::SMALL
        },
        cancels: faults.has(Fault::CancelledCalls),
        slow_readers: faults.has(Fault::SlowReaders),
        mute_watchers: if faults.has(Fault::MuteWatchers) { 3 } else { 0 },
        checkpoint_bytes: CHECKPOINT_BYTES,
    }
}

/// Runs one seed to its end or to the first failure.
#[must_use]
pub fn simulate<S: Store>(options: &Options) -> Report {
    guarded(|| {
        let mut run = Run::<S>::new(options, None);
        let outcome = run.run_to_end(options);
        run.report(outcome)
    })
}

thread_local! {
    /// Where this thread panicked last.
    static PANICKED_AT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Installs a panic hook that records the panic's location in `PANICKED_AT`.
fn note_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let location = info.location().map(|at| format!("{}:{}", at.file(), at.line()));
            PANICKED_AT.with(|at| at.replace(location.unwrap_or_default()));
            before(info);
        }));
    });
}

/// Turns a panic, whether in the engine or in the simulation, into a failure of the run.
pub(crate) fn guarded(act: impl FnOnce() -> Report) -> Report {
    note_panics();
    catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let location = PANICKED_AT.with(RefCell::take);
        let what = if location.contains("engine/src") { "engine assert" } else { "panic" };
        let failure = Some(format!("{what} at {location}: {}", text.unwrap_or_default()));
        Report { failure, ..Report::default() }
    })
}

#[cfg(test)]
mod tests {
    use super::stuck;

    /// A stuck keyspace is detected even while others make progress.
    #[test]
    fn a_keyspace_that_writes_nothing_after_a_fault() {
        assert_eq!(stuck(&[4, 7, 2], &[5, 7, 9]), Some(1));
        assert_eq!(stuck(&[4, 7, 2], &[5, 8, 9]), None);
    }
}
