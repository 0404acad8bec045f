//! One run: founds a cluster, and takes it through episodes of an accident and its repair. The run
//! is also the supervisor that restarts processes, and injects the ordinary faults.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::Bootstrap;
use ringbolt_io::Io;
use ringbolt_io::sim::{CrashKind, MachineId, Rng, SimConfig, World};

use super::lineage::{HistoryId, Position};
use super::options::{Accident, DEFAULT, KEYSPACES, MACHINES, Options, Settings};
use super::process::{Flags, Process, Shared};
use super::volume::Volume;
use crate::sim::cluster::coverage::Coverage;
use crate::sim::cluster::disturbances::{Disturbances, draw_span};
use crate::sim::cluster::log;
use crate::sim::cluster::member::Exit;
use crate::sim::cluster::options::{Fault, up_to};
use crate::sim::oracle::Verdict;
use crate::sim::run::{Report, guarded};
use crate::sim::store::Mode;

/// Election timeouts within which a healed cluster must do what is demanded of it.
const PROGRESS_ELECTIONS_MAX: u32 = 120;

/// Runs one seed.
#[must_use]
pub fn simulate(options: &Options) -> (Report, Coverage) {
    let (mut coverage, _warnings) = (Coverage::default(), log::collect_warnings());
    let report = guarded(|| {
        let mut run = Run::new(options);
        // If the run fails, report a lost write instead if there is one: it is the likely root
        // cause.
        let failure = run.run_to_end().err().map(|found| run.audit().err().unwrap_or(found));
        log::flush(&run.world);
        let forks = run.shared.books.iter().map(|book| book.borrow().lineage.forks).sum();
        (0..forks).for_each(|_: u64| run.shared.count("forks"));
        coverage = run.shared.coverage.take();
        run.report(failure)
    });
    (report, coverage)
}

/// A machine as its supervisor and the operator see it.
pub(super) struct Machine {
    pub(super) volume: Rc<Volume>,
    pub(super) flags: Flags,
    /// The flags that it has when nothing is wrong.
    pub(super) usual: Flags,
    /// The supervisor starts the process whenever it is down.
    pub(super) is_enabled: bool,
    pub(super) start_at: Duration,
    /// An earlier copy of a volume of this machine, which has never been mounted.
    pub(super) copy: Option<Rc<Volume>>,
    /// When a process last exited by itself, and why.
    pub(super) exited: Option<(Duration, Exit)>,
    /// When a process last logged a warning or an error, and its text.
    pub(super) warned: RefCell<(Duration, String)>,
}

/// What has happened since the cluster was last known to be healthy.
#[derive(Default)]
pub(super) struct Episode {
    pub(super) accidents: Vec<Accident>,
    /// The history of each keyspace at the beginning.
    pub(super) histories: [Option<HistoryId>; 2],
    /// The volumes that were unmounted and still exist, by machine.
    pub(super) originals: BTreeMap<usize, Rc<Volume>>,
    /// Mounting the originals with the usual flags may not be enough to repair the cluster.
    pub(super) is_irreversible: bool,
    /// For each keyspace, whether a member has crashed in a way that can lose writes in its mode.
    pub(super) may_have_lost: [bool; 2],
}

pub(super) struct Run {
    pub(super) world: World,
    pub(super) rng: Rng,
    pub(super) shared: Rc<Shared>,
    pub(super) machines: Vec<Machine>,
    /// The machines that the operator believes to be members.
    pub(super) roster: Vec<usize>,
    /// The volumes that have been mounted and still exist.
    pub(super) volumes: Vec<Rc<Volume>>,
    /// The state of `default` in the last backup.
    pub(super) backup: Position,
    pub(super) episode: Episode,
    pub(super) disturbances: Disturbances,
    /// A member has changed its address, and some machine's `copy` may be older than that change.
    pub(super) has_moved: bool,
    crashes: u64,
}

impl Run {
    pub(super) fn new(options: &Options) -> Run {
        let mut rng = Rng::new(options.seed);
        let settings = Settings::draw(options, &mut rng);
        tracing::info!("{settings:?}");
        let net_ns = (20_000, [300_000, 5_000_000][rng.index(2)]);
        let config = SimConfig { net_ns, trace_contents: false, ..Default::default() };
        let mut world = World::new(options.seed, config);
        let shared = Rc::new(Shared {
            settings,
            books: Default::default(),
            pairs: RefCell::default(),
            removals: RefCell::default(),
            processes: RefCell::default(),
            noise: Rc::default(),
            coverage: RefCell::default(),
            requests: Cell::new(0),
            is_quiet: Cell::new(false),
            needs_attention: Cell::new(false),
            failure: RefCell::default(),
        });
        let machine = |_| {
            let (id, flags) = (world.add_machine(), Flags::new(Bootstrap::New(Vec::new())));
            Machine {
                volume: Volume::create(&mut world, id.0),
                usual: flags.clone(),
                flags,
                is_enabled: false,
                start_at: Duration::ZERO,
                copy: None,
                exited: None,
                warned: RefCell::default(),
            }
        };
        Run {
            machines: (0..MACHINES).map(machine).collect(),
            world,
            rng,
            disturbances: Disturbances::new(shared.noise.clone()),
            shared,
            roster: Vec::new(),
            volumes: Vec::new(),
            backup: Position::default(),
            episode: Episode::default(),
            has_moved: false,
            crashes: 0,
        }
    }

    fn run_to_end(&mut self) -> Verdict {
        self.found()?;
        for _ in 0..self.shared.settings.episodes {
            let trails = &self.machines[self.roster[0]].volume.trails;
            let histories = trails.each_ref().map(|trail| trail.borrow().history);
            self.episode = Episode { histories, ..Episode::default() };
            self.take_copies()?;
            self.have_accident()?;
            self.inject_faults(8)?;
            if self.rng.below(4) == 0 {
                self.shared.count("second-accidents");
                self.have_accident()?;
                self.inject_faults(8)?;
            }
            self.repair()?;
        }
        Ok(())
    }

    /// Takes a backup and copies of the volumes, at one instant or between faults.
    fn take_copies(&mut self) -> Verdict {
        self.backup = self.machines[self.roster[0]].volume.trails[DEFAULT].borrow().current;
        let is_staggered = self.rng.coin();
        for machine in self.roster.clone() {
            self.inject_faults(u64::from(is_staggered))?;
            let Machine { volume, copy, .. } = &mut self.machines[machine];
            // Sometimes keep the older copy, so that some copies are from before the last repair.
            if copy.is_none() || self.rng.below(4) > 0 {
                *copy = Some(volume.copy_to(&mut self.world, machine));
            }
        }
        self.inject_faults(4)
    }

    fn report(&self, failure: Option<String>) -> Report {
        let accidents: Vec<_> = self.episode.accidents.iter().map(|it| it.name()).collect();
        let (now, modes) = (self.world.now(), self.shared.settings.modes);
        let context = format!("at {now:?}, modes {modes:?}, after {}", accidents.join(","));
        Report {
            failure: failure.map(|failure| format!("{failure}\n  {context}")),
            span: now,
            ops: self.world.ops(),
            requests: self.shared.requests.get(),
            crashes: self.crashes,
            trace_hash: self.world.trace_hash(),
            ..Report::default()
        }
    }

    pub(super) fn elections(&self, count: u32) -> Duration {
        self.shared.settings.elections(count)
    }

    /// A random member.
    pub(super) fn pick(&mut self) -> usize {
        self.roster[self.rng.index(self.roster.len())]
    }

    /// Injects up to `most` ordinary faults, and lets some time pass after each.
    pub(super) fn inject_faults(&mut self, most: u64) -> Verdict {
        for _ in 0..self.rng.between((most / 2, most)) {
            let faults = &self.shared.settings.faults;
            if !faults.is_empty() && self.rng.below(3) > 0 {
                let fault = faults[self.rng.index(faults.len())];
                self.inject(fault)?;
            }
            let gap = up_to(&mut self.rng, self.shared.settings.elections(4));
            self.run_for(gap)?;
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Verdict {
        let (machine, election_timeout) = (self.pick(), self.elections(1));
        let span = draw_span(&mut self.rng, election_timeout);
        tracing::info!("fault {} on m{machine} for {span:?}", fault.name());
        self.shared.count(fault.name());
        match fault {
            Fault::Partition => self.isolate(&[machine], span),
            Fault::OneWay => {
                let other = self.pick();
                if other != machine {
                    self.disturbances.cut(&mut self.world, machine, other, span);
                }
            }
            Fault::Pause => self.world.pause(MachineId(machine), span),
            Fault::Kill | Fault::Power => {
                self.run_for_operations(machine, 40)?;
                let kind = if fault == Fault::Kill { CrashKind::Process } else { CrashKind::Power };
                self.crash(machine, kind, span)?;
            }
            Fault::CrashAll => {
                let kind = if self.rng.coin() { CrashKind::Power } else { CrashKind::Process };
                for machine in self.roster.clone() {
                    let down = draw_span(&mut self.rng, election_timeout) / 4;
                    self.crash(machine, kind, down)?;
                }
            }
            Fault::Stop => drop(self.stop(machine, span)?),
            _ => self.disturbances.add_noise(&self.world, &mut self.rng, fault, span),
        }
        Ok(())
    }

    pub(super) fn isolate(&mut self, side: &[usize], span: Duration) {
        self.disturbances.isolate(&mut self.world, side, MACHINES, span);
    }

    /// Ends the process, if there is one, and starts the next one no sooner than after `down`.
    pub(super) fn crash(&mut self, machine: usize, kind: CrashKind, down: Duration) -> Verdict {
        tracing::info!("m{machine} ends: {kind:?}, down for {down:?}");
        let is_stray = self.machines[machine].volume.is_stray.get();
        for (keyspace, mode) in self.shared.settings.modes.into_iter().enumerate() {
            self.episode.may_have_lost[keyspace] |= !is_stray && mode.is_lossy(kind);
            if mode == Mode::NoFsync && mode.is_lossy(kind) {
                self.audit()?;
                self.shared.expose(keyspace);
            }
        }
        self.shared.check_stray(machine)?;
        self.crashes += 1;
        self.world.crash(MachineId(machine), kind);
        self.shared.processes.borrow_mut()[machine] = None;
        let start_at = &mut self.machines[machine].start_at;
        *start_at = (self.world.now() + down).max(*start_at);
        Ok(())
    }

    /// Stops a process with SIGTERM, or else kills it. Returns whether all its keyspaces closed.
    pub(super) fn stop(&mut self, machine: usize, down: Duration) -> Result<bool, String> {
        let serves = |it: &Rc<Process>| (0..KEYSPACES.len()).all(|at| it.serving(at).is_some());
        let process = self.shared.process(machine).filter(serves);
        if let Some(process) = &process {
            process.stop(Exit::Stopped);
            self.run_until(self.elections(20), |_| process.exit.borrow().is_some())?;
        }
        let is_clean = process.is_some_and(|it| matches!(*it.exit.borrow(), Some(Exit::Stopped)));
        self.crash(machine, CrashKind::Process, down).map(|()| is_clean)
    }

    /// Runs a program to its end on a machine whose member is down.
    pub(super) fn run_tool(
        &mut self,
        machine: usize,
        name: &'static str,
        tool: impl AsyncFnOnce(Io) -> Verdict + 'static,
    ) -> Verdict {
        let result = Rc::new(RefCell::new(None));
        self.world.start(MachineId(machine), |io| {
            let (inner, result) = (io.clone(), result.clone());
            io.spawn(name, async move { drop(result.replace(Some(tool(inner).await))) });
        });
        self.run_until(self.elections(20), |_| result.borrow().is_some())?;
        let result = result.take().unwrap_or(Err("it does not end".to_owned()));
        result.map_err(|error| format!("repair: {name} fails: {error}"))?;
        self.restart(machine)
    }

    pub(super) fn run_for(&mut self, span: Duration) -> Verdict {
        self.run_until(span, |_| false)
    }

    /// Runs until a machine is in the middle of one of its next `most` operations.
    pub(super) fn run_for_operations(&mut self, machine: usize, most: u64) -> Verdict {
        let target = self.world.ops_of(MachineId(machine)) + self.rng.below(most);
        self.run_until(self.elections(1), |world| world.ops_of(MachineId(machine)) >= target)
    }

    /// Runs the world under supervision for `span`, or until `done`.
    pub(super) fn run_until(&mut self, span: Duration, done: impl Fn(&World) -> bool) -> Verdict {
        let (end, shared) = (self.world.now() + span, self.shared.clone());
        while self.world.now() < end && !done(&self.world) {
            self.supervise()?;
            let (now, machines) = (self.world.now(), &self.machines);
            let due = self.disturbances.ends().chain(machines.iter().map(|it| it.start_at));
            let until = due.filter(|at| *at > now).fold(end, Duration::min);
            self.world.run_until(until - now, |world| {
                if let Some(text) = log::flush(world) {
                    machines[world.last_turn().0].warned.replace((world.now(), text));
                }
                shared.needs_attention.get() || done(world)
            });
        }
        shared.failure.take().map_or(Ok(()), Err)
    }

    /// Ends the faults that are due, handles exits, and starts processes.
    fn supervise(&mut self) -> Verdict {
        self.shared.needs_attention.set(false);
        self.shared.failure.take().map_or(Ok(()), Err)?;
        let now = self.world.now();
        self.disturbances.end_by(&mut self.world, now);
        for index in 0..MACHINES {
            self.shared.check_stray(index)?;
            if let Some(exit) = self.shared.process(index).and_then(|it| it.exit.take()) {
                tracing::info!("m{index} exits: {exit:?}");
                if !matches!(exit, Exit::Stopped) {
                    self.machines[index].exited = Some((now, exit));
                    self.shared.count("starts-after-exit");
                }
                self.crash(index, CrashKind::Process, self.shared.settings.restart_delay)?;
            }
            let Machine { volume, flags, is_enabled, start_at, .. } = &self.machines[index];
            if *is_enabled && *start_at <= now && !self.world.is_running(MachineId(index)) {
                tracing::info!("m{index} starts on {} with {flags:?}", volume.path.display());
                self.world.start(MachineId(index), |io| {
                    Process::start(&self.shared, io, volume.clone(), flags.clone());
                });
            }
        }
        Ok(())
    }

    /// Ends all faults, and starts the processes that are down.
    pub(super) fn heal(&mut self) {
        tracing::info!("healing");
        self.disturbances.end_by(&mut self.world, Duration::MAX);
        self.machines.iter_mut().for_each(|machine| machine.start_at = Duration::ZERO);
    }

    /// Runs until `holds`, and fails with `complaint` if that takes too long.
    pub(super) fn demand(&mut self, complaint: &str, holds: impl Fn(&Run) -> bool) -> Verdict {
        let end = self.world.now() + self.elections(PROGRESS_ELECTIONS_MAX);
        while !holds(self) {
            if self.world.now() >= end {
                return Err(format!("{complaint}{}", self.describe()));
            }
            self.run_for(self.elections(1) / 2)?;
        }
        Ok(())
    }

    /// A few lines for each member, for a failure message.
    pub(super) fn describe(&self) -> String {
        let mut lines = Vec::new();
        for (index, machine) in self.machines.iter().enumerate().filter(|(_, it)| it.is_enabled) {
            lines.push(format!("\n  m{index}: last exit {:?}", machine.exited));
            lines.push(format!(", last warning {:?}", machine.warned.borrow()));
            let Some(process) = self.shared.process(index) else { continue };
            lines.push(format!(", keyspaces {:?}", process.keyspaces_ready()));
            for (keyspace, name) in KEYSPACES.iter().enumerate() {
                let Some(replica) = process.replica(keyspace) else { continue };
                let (it, is_ready) = (replica.status(), process.serving(keyspace).is_some());
                let (leader, members) =
                    (it.leader.map(|id| id.to_string()), replica.members().len());
                lines.push(format!(
                    "\n    {name}: {} of {members}, ready {is_ready} term {} leader {leader:?} \
                     last {} applied {} recovering {} learner {}",
                    it.member_id, it.term, it.last, it.applied, it.is_recovering, it.is_learner
                ));
            }
        }
        lines.concat()
    }
}

impl Drop for Run {
    /// Breaks the cycle between the processes and what they share.
    fn drop(&mut self) {
        self.shared.processes.take();
    }
}
