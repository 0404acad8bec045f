//! One run: forms a cluster, injects faults under load, heals it and checks that it converges. The
//! run is also the supervisor that restarts processes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::Bootstrap;
use ringbolt_io::sim::{CrashKind, MachineId, Rng, SimConfig, World};

use super::clients::{self, WATCHERS_PER_MEMBER};
use super::coverage::Coverage;
use super::disturbances::{Disturbances, Remedy};
use super::episodes::Episodes;
use super::fallout::{self, Progress};
use super::gate;
use super::history::ObservedChanges;
use super::last_write;
use super::log;
use super::member::{Exit, Member, Shared};
use super::membership::{Replacement, initial_member};
use super::mixed::Mixed;
use super::modes;
use super::options::{Fault, Options, Settings, up_to};
use super::probes::VALUE_BYTES;
use crate::sim::oracle::Verdict;
use crate::sim::run::{Report, guarded};
use crate::sim::store::Mode;
use crate::sim::watches::WatchChecker;
use crate::sim::workload::Generator;

/// Election timeouts within which a healed cluster must serve.
const PROGRESS_ELECTIONS_MAX: u32 = 90;
/// During the last this many election timeouts of [`PROGRESS_ELECTIONS_MAX`], the checker sends
/// puts itself. The few requests of a sparse run may all have been writes without permission.
const OWN_PUTS_ELECTIONS: u32 = 5;
/// Election timeouts without requests after which every lease has ended: the request timeout, the
/// longest TTL, its extension by an election, and slack.
const QUIET_ELECTIONS: u32 = 18;
/// How long a healthy disk may take to flush, beyond the flush interval.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// Runs one seed.
#[must_use]
pub fn simulate(options: &Options) -> (Report, Coverage) {
    let mut coverage = Coverage::default();
    let report = guarded(|| {
        let mut run = Run::new(options);
        let failure = run.run_to_end().err();
        log::flush(&run.world);
        coverage = run.shared.coverage.take();
        coverage.add_auth(&run.shared.history.borrow().oracle.auth.coverage);
        run.report(failure)
    });
    (report, coverage)
}

/// A member as its supervisor and the operator see it.
pub(super) struct Node {
    pub(super) member: Rc<Member>,
    /// When the process is started again, if it is down.
    pub(super) start_at: Duration,
    pub(super) has_served: bool,
    /// The disk has failed during this process, which may therefore stop.
    pub(super) may_fail: bool,
    /// Some crash may have lost entries that the member had acknowledged.
    pub(super) may_have_lost: bool,
    /// A file of this member is to be damaged as soon as its process has stopped.
    pub(super) is_damage_due: bool,
    /// Whether the member's removal was requested, and whether it was the leader then.
    pub(super) is_leaving: bool,
    pub(super) led_last: bool,
    /// The operator knows that the removal has succeeded.
    pub(super) is_removed: bool,
    /// The process has learnt of its removal, and is not started again.
    has_left: bool,
    pub(super) progress: Progress,
}

pub(super) struct Run {
    pub(super) world: World,
    pub(super) rng: Rng,
    /// Draws the fsync mode of each process; `None` if all have the same mode.
    pub(super) mode_rng: Option<Rng>,
    /// Draws the feature gates of each process; `None` if they are the same in all.
    pub(super) gate_rng: Option<Rng>,
    pub(super) shared: Rc<Shared>,
    /// Every member that the cluster has had, by machine.
    pub(super) nodes: Vec<Node>,
    pub(super) disturbances: Disturbances,
    pub(super) paused_until: Duration,
    pub(super) replacement: Replacement,
    pub(super) episodes: Episodes,
    /// The only machine whose files are damaged, so that damage stays within a minority.
    pub(super) bad_disk: Option<usize>,
    /// Every initial member has served.
    pub(super) has_formed: bool,
    /// In a run with etcd members: when a member was first seen to have finished the move from
    /// etcd.
    pub(super) finished_at: Option<Duration>,
    /// Since when all members have been able to flush, and the revision at that time.
    flushing: Option<(Duration, i64)>,
    /// The highest commit index that any member has had.
    pub(super) commit_max: u64,
    crashes: u64,
}

impl Run {
    /// Draws the settings, and adds the machines of the initial members.
    pub(super) fn new(options: &Options) -> Run {
        let mut rng = Rng::new(options.seed);
        let settings = Settings::draw(options, &mut rng);
        tracing::info!("{settings:?}");
        let sector_bytes = if rng.coin() { 512 } else { 4096 };
        let net_ns = (20_000, [300_000, 5_000_000][rng.index(2)]);
        let config =
            SimConfig { sector_bytes, net_ns, trace_contents: false, ..Default::default() };
        let mut generator = Generator::new(rng.fork(), String::new(), settings.mix);
        let watches = 0..settings.members * WATCHERS_PER_MEMBER;
        let checkers = watches.clone().map(|_| WatchChecker::new(generator.watch_spec(), None));
        let damages = settings.faults.0.contains(&Fault::Damage) && rng.coin();
        let damages = damages && settings.setup.mode != Mode::Memory;
        let world = World::new(options.seed, config);
        let shared = Rc::new(Shared {
            clock: world.clock(),
            history: RefCell::new(ObservedChanges::new(&settings.setup)),
            settings,
            noise: Rc::default(),
            mixed: Mixed::default(),
            rng: RefCell::new(rng.fork()),
            coverage: RefCell::default(),
            watches: RefCell::new(checkers.collect()),
            idle_watches: RefCell::new(watches.collect()),
            leaders: RefCell::default(),
            requests: Cell::new(0),
            is_quiet: Cell::new(false),
            are_clients_paused: Cell::new(false),
            needs_attention: Cell::new(false),
            failure: RefCell::default(),
        });
        let mut run = Run {
            world,
            bad_disk: damages.then(|| rng.index(options.members)),
            rng,
            mode_rng: modes::generator(options),
            gate_rng: gate::generator(options.seed),
            disturbances: Disturbances::new(shared.noise.clone()),
            shared,
            nodes: Vec::new(),
            paused_until: Duration::ZERO,
            replacement: Replacement::default(),
            episodes: Episodes::default(),
            has_formed: false,
            finished_at: None,
            flushing: None,
            commit_max: 0,
            crashes: 0,
        };
        let members = run.shared.settings.members;
        for _ in 0..members {
            run.add_node(Bootstrap::New((0..members).map(initial_member).collect()));
        }
        run
    }

    fn run_to_end(&mut self) -> Verdict {
        let settings = self.shared.settings.clone();
        if settings.is_mixed {
            self.convert_founders();
        }
        if settings.faults.0.contains(&Fault::Zones) {
            self.disturbances.draw_zones(&mut self.world, &mut self.rng, settings.members);
        }
        // Some runs inject faults into the bootstrap too.
        if self.rng.below(6) > 0 {
            self.demand("the cluster does not form", |run| run.has_formed)?;
        }
        let end = self.world.now() + settings.span;
        while self.world.now() < end + self.episodes.time {
            let gap = up_to(&mut self.rng, settings.gap_max);
            self.run_for(gap)?;
            match self.rng.below(24) {
                0 => self.check_majority_serves()?,
                1 => self.check_all_serve()?,
                2..11 if settings.is_mixed => {
                    self.make_move(self.world.now() + settings.span / 3 > end)?;
                }
                _ if settings.faults.0.is_empty() => {}
                _ => {
                    let fault = settings.faults.0[self.rng.index(settings.faults.0.len())];
                    self.inject(fault)?;
                }
            }
        }
        self.check_all_serve()?;
        if settings.is_mixed {
            self.complete_move()?;
        }
        self.shared.is_quiet.set(true);
        self.run_for(self.elections(QUIET_ELECTIONS))?;
        self.check_converged()
    }

    fn report(&self, failure: Option<String>) -> Report {
        let faults = &self.shared.settings.faults;
        let modes: Vec<_> = self.nodes.iter().map(|node| node.member.mode.get()).collect();
        let context = format!("at {:?}, modes {modes:?}, faults {faults}", self.world.now());
        Report {
            failure: failure.map(|failure| format!("{failure}\n  {context}")),
            span: self.world.now(),
            ops: self.world.ops(),
            requests: self.shared.requests.get(),
            events: self.shared.watches.borrow().iter().map(|it| it.events_count).sum(),
            checks: self.shared.history.borrow().oracle.checks(),
            crashes: self.crashes,
            trace_hash: self.world.trace_hash(),
            ..Report::default()
        }
    }

    pub(super) fn elections(&self, count: u32) -> Duration {
        self.shared.settings.elections(count)
    }

    /// Adds a machine, whose member starts shortly.
    pub(super) fn add_node(&mut self, bootstrap: Bootstrap) {
        let machine = self.world.add_machine();
        self.world.make_dir(machine, "/data".as_ref());
        self.nodes.push(Node {
            member: Member::new(machine.0, bootstrap, &self.shared.settings),
            start_at: self.world.now() + up_to(&mut self.rng, Duration::from_millis(300)),
            has_served: false,
            may_fail: false,
            may_have_lost: false,
            is_damage_due: false,
            is_leaving: false,
            led_last: false,
            is_removed: false,
            has_left: false,
            progress: Progress::default(),
        });
    }

    /// The machines whose members are not known to be removed.
    pub(super) fn current(&self) -> Vec<usize> {
        let is_current = |node: &Node| !node.is_removed && !node.has_left;
        (0..self.nodes.len()).filter(|node| is_current(&self.nodes[*node])).collect()
    }

    /// The member that leads in the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let term = |node: usize| {
            let status = self.nodes[node].member.serving()?.replica.status();
            status.is_leader.then_some((status.term, node))
        };
        self.current().into_iter().filter_map(term).max().map(|(_, node)| node)
    }

    /// A random member, with a bias towards the leader.
    pub(super) fn pick(&mut self) -> usize {
        let current = self.current();
        let any = current[self.rng.index(current.len())];
        if self.rng.below(3) == 0 { self.leader().unwrap_or(any) } else { any }
    }

    pub(super) fn amnesiacs(&self) -> usize {
        self.current().iter().filter(|node| self.nodes[**node].member.has_amnesia.get()).count()
    }

    /// If this many members may have lost acknowledged entries, the intact voters may be no quorum,
    /// so that writes can be lost.
    pub(super) fn amnesiacs_for_loss(&self) -> usize {
        (self.shared.settings.members - usize::from(self.replacement.shrinks)).div_ceil(2)
    }

    /// Records that the member's process ends by a crash of this kind, and marks the member if that
    /// can lose acknowledged entries.
    pub(super) fn note_loss(&mut self, node: usize, kind: CrashKind) {
        self.flushing = None;
        self.note_safe_writes();
        if self.is_lossy(node, kind) {
            self.nodes[node].may_have_lost = true;
            self.nodes[node].member.has_amnesia.set(true);
            self.count_loss_beside_safe();
        }
    }

    /// Ends the process, if there is one, and starts the next one after `down`.
    pub(super) fn crash(&mut self, node: usize, kind: CrashKind, down: Duration) {
        tracing::info!("m{node} ends: {kind:?}, down for {down:?}");
        self.note_loss(node, kind);
        self.crashes += 1;
        if self.nodes[node].member.is_applying() {
            self.shared.count("crashes-between-slices");
        }
        self.world.crash(MachineId(node), kind);
        last_write::note_tear(self, node);
        let node = &mut self.nodes[node];
        node.member.is_ready.set(false);
        node.member.process.take();
        node.member.exit.take();
        node.is_damage_due = false;
        node.start_at = self.world.now() + down;
    }

    pub(super) fn run_for(&mut self, span: Duration) -> Verdict {
        self.run_until(span, |_| false)
    }

    /// Runs the world under supervision for `span`, or until `done`.
    pub(super) fn run_until(&mut self, span: Duration, done: impl Fn(&World) -> bool) -> Verdict {
        let (end, shared) = (self.world.now() + span, self.shared.clone());
        while self.world.now() < end && !done(&self.world) {
            self.supervise()?;
            let now = self.world.now();
            let starts = self.nodes.iter().map(|node| node.start_at);
            let due = self.disturbances.ends().chain(starts).filter(|at| *at > now);
            let until = due.fold(end.min(now + self.elections(1) / 4), Duration::min);
            let logs = tracing::enabled!(tracing::Level::INFO);
            self.world.run_until(until - now, |world| {
                if logs {
                    log::flush(world);
                }
                shared.needs_attention.get() || done(world)
            });
        }
        shared.failure.take().map_or(Ok(()), Err)
    }

    /// Ends the faults that are due, handles exits, starts processes and runs the operator.
    fn supervise(&mut self) -> Verdict {
        self.shared.needs_attention.set(false);
        self.shared.failure.take().map_or(Ok(()), Err)?;
        let now = self.world.now();
        self.disturbances.end_by(&mut self.world, now);
        for node in 0..self.nodes.len() {
            let member = self.nodes[node].member.clone();
            self.nodes[node].has_served |= member.is_ready.get();
            member.observe_leadership(&self.shared);
            if let Some(exit) = member.exit.take() {
                self.handle_exit(node, exit)?;
            }
            let is_due = self.nodes[node].start_at <= now && !self.nodes[node].has_left;
            if is_due && !self.world.is_running(MachineId(node)) {
                tracing::info!("m{node} starts");
                self.nodes[node].may_fail = self.has_disk_fault(node);
                self.choose_mode(node);
                gate::choose(self, node);
                let shared = self.shared.clone();
                self.world.start(MachineId(node), |io| {
                    io.spawn("member", member.run(shared, io.clone()));
                });
            }
        }
        self.has_formed |= self.nodes.iter().all(|node| node.has_served);
        if self.shared.settings.is_mixed {
            self.supervise_mixed()?;
        }
        self.continue_replacement();
        self.check_recoveries()?;
        fallout::check(self)?;
        self.track_durability()
    }

    fn has_disk_fault(&self, node: usize) -> bool {
        self.disturbances.is_pending(Remedy::MendDisk(node))
    }

    fn handle_exit(&mut self, node: usize, exit: Exit) -> Verdict {
        tracing::info!("m{node} exits: {exit:?}");
        let Node { may_fail, is_leaving, is_damage_due, start_at, .. } = self.nodes[node];
        // A member that is being removed may fail after a fence (the revision jump after a loss):
        // if it took no part in that election, its log may be ahead of the fence.
        let may_diverge =
            self.shared.history.borrow().fence > 0 && self.nodes.len() > self.current().len();
        match &exit {
            Exit::Stopped => {}
            Exit::Removed if is_leaving => self.nodes[node].has_left = true,
            Exit::Failed(_) if may_fail || (may_diverge && is_leaving) => {}
            Exit::Failed(cause) => return Err(format!("exit: m{node} failed: {cause}")),
            Exit::Removed => return Err(format!("exit: m{node} left, but was never removed")),
        }
        let down = start_at.saturating_sub(self.world.now()).max(self.elections(1) / 20);
        self.crash(node, CrashKind::Process, down);
        if is_damage_due && !may_fail && matches!(exit, Exit::Stopped) {
            self.damage_file(node);
        }
        Ok(())
    }

    /// Tells the history whether acknowledged writes may be lost, and which of them may not.
    fn track_durability(&mut self) -> Verdict {
        let (now, setup) = (self.world.now(), &self.shared.settings.setup);
        let mut history = self.shared.history.borrow_mut();
        let doubters = last_write::doubters(self);
        history.may_fence =
            doubters >= self.amnesiacs_for_loss() || (history.may_fence && doubters > 0);
        match self.amnesiacs() {
            0 => history.all_recovered()?,
            count if count >= self.amnesiacs_for_loss() && setup.mode != Mode::Safe => {
                history.may_lose = true;
                self.shared.leaders.borrow_mut().clear();
            }
            _ => {}
        }
        let flushes = |node: usize| {
            let Node { member, may_fail, .. } = &self.nodes[node];
            member.is_ready.get() && !may_fail && !self.has_disk_fault(node)
        };
        let is_calm = setup.mode == Mode::NoFsync && !history.may_lose && self.paused_until <= now;
        let current = Some((now, history.oracle.model().revision()));
        self.flushing = match self.flushing {
            _ if !is_calm || !self.current().into_iter().all(flushes) => None,
            Some((since, revision)) if now >= since + setup.flush_interval + FLUSH_TIME_MAX => {
                history.note_flushed(revision);
                current
            }
            earlier => earlier.or(current),
        };
        Ok(())
    }

    /// Ends all faults, and starts the processes that are down.
    pub(super) fn heal(&mut self) {
        tracing::info!("healing");
        self.disturbances.end_by(&mut self.world, Duration::MAX);
        self.nodes.iter_mut().for_each(|node| node.start_at = Duration::ZERO);
    }

    /// Runs until `holds`, and fails with `complaint` if that takes too long.
    pub(super) fn demand(&mut self, complaint: &str, holds: impl Fn(&Run) -> bool) -> Verdict {
        let end = self.world.now() + self.elections(PROGRESS_ELECTIONS_MAX);
        while !holds(self) {
            self.wait_before(end, complaint)?;
        }
        Ok(())
    }

    /// Lets a little time pass, or fails with `complaint` if the deadline `end` is reached.
    fn wait_before(&mut self, end: Duration, complaint: &str) -> Verdict {
        if self.world.now() >= end {
            return Err(format!("progress: {complaint}{}", self.describe()));
        }
        self.run_for(self.elections(1) / 4)
    }

    /// Demands that the clients of each of `nodes` get writes acknowledged.
    fn demand_writes(&mut self, complaint: &str, nodes: &[usize]) -> Verdict {
        let start = |node: &usize| (*node, self.nodes[*node].member.written.get());
        let mut waiting: Vec<_> = nodes.iter().map(start).collect();
        let end = self.world.now() + self.elections(PROGRESS_ELECTIONS_MAX);
        loop {
            waiting.retain(|(node, before)| self.nodes[*node].member.written.get() <= before + 1);
            if waiting.is_empty() {
                return Ok(());
            }
            if self.world.now() + self.elections(OWN_PUTS_ELECTIONS) >= end {
                waiting.iter().for_each(|(node, _)| self.put_through(*node));
            }
            self.wait_before(end, complaint)?;
        }
    }

    /// Sends a put that needs no permission, and counts it like a client's.
    fn put_through(&mut self, node: usize) {
        let (put, member) = (self.unique_put(VALUE_BYTES), self.nodes[node].member.clone());
        clients::submit(&self.shared, &self.nodes[node].member, put, move |outcome| {
            if outcome.is_ok() {
                member.written.update(|count| count + 1);
            }
        });
    }

    /// Ends all faults, cuts the smallest possible majority off from the other members, and demands
    /// that it serves on its own.
    fn check_majority_serves(&mut self) -> Verdict {
        if last_write::doubters(self) > 0 || self.replacement.is_active() || !self.has_formed {
            return Ok(());
        }
        if self.shared.mixed.may_block_majority() {
            return Ok(());
        }
        let mut majority = self.current();
        // Leave out members that have a bad disk or may fail. They may yet lose data, and then need
        // more than a bare majority.
        majority.retain(|node| Some(*node) != self.bad_disk && !self.nodes[*node].may_fail);
        let quorum = self.shared.settings.members / 2 + 1;
        // A member that has missed a membership change may not know the others.
        if majority.len() < quorum || self.nodes.len() > self.shared.settings.members {
            return Ok(());
        }
        while majority.len() > quorum {
            majority.remove(self.rng.index(majority.len()));
        }
        self.heal();
        self.isolate(&majority, self.elections(2 * PROGRESS_ELECTIONS_MAX));
        self.demand_writes(&format!("the majority {majority:?} does not serve"), &majority)?;
        self.shared.count("majority-checks");
        self.heal();
        Ok(())
    }

    pub(super) fn check_all_serve(&mut self) -> Verdict {
        self.heal();
        self.demand("the healed cluster does not recover", |run| {
            let is_done = |node: &Node| match node.is_leaving {
                true => node.has_left,
                false => node.member.is_ready.get() && !node.member.has_amnesia.get(),
            };
            !run.replacement.is_active() && run.nodes.iter().all(is_done)
        })?;
        self.demand_writes("the healed cluster does not serve", &self.current())
    }

    /// The final checks, after the clients have been idle for longer than any lease lives.
    fn check_converged(&mut self) -> Verdict {
        let position = |run: &Run, node: usize| {
            let process = run.nodes[node].member.serving()?;
            let state = process.replica.state();
            let hash_kv = state.mvcc.hash_kv(0).ok().map(|hash| hash.hash);
            let sizes = (state.members.len(), state.leases.iter().count());
            Some((sizes, state.applied(), state.rolling_hash().value(), hash_kv))
        };
        let (current, members) = (self.current(), self.shared.settings.members);
        self.demand("the members do not converge", |run| {
            let first = position(run, current[0]);
            first.is_some() && current.iter().all(|node| position(run, *node) == first)
        })?;
        for node in &current {
            let member = &self.nodes[*node].member;
            member.observe(&self.shared);
            member.serving().inspect(|process| process.replica.state().check());
        }
        self.shared.failure.take().map_or(Ok(()), Err)?;
        let oracle = &mut self.shared.history.borrow_mut().oracle;
        match position(self, current[0]).map(|(sizes, ..)| sizes) {
            Some((listed, 0)) if listed == members => {}
            sizes => return Err(format!("end: (members, leases) are {sizes:?}")),
        }
        oracle.settle().map_err(|found| format!("oracle: {found}"))?;
        oracle.check_leases_expired(&[]).map_err(|found| format!("leases: {found}"))?;
        let watches = self.shared.watches.borrow();
        let finished = watches.iter().try_for_each(|checker| checker.finished(oracle.model()));
        finished.map_err(|found| format!("watches: at the end, {found}"))
    }

    /// One line for each member, for a failure message.
    pub(super) fn describe(&self) -> String {
        let line = |node: &Node| {
            let member = &node.member;
            let raft = member.process.borrow().as_ref().map(|process| {
                let it = process.replica.status();
                format!(
                    "{} term {} leader {:?} last {} commit {} applied {} recovering {} learner {}",
                    it.member_id,
                    it.term,
                    it.leader.map(|leader| leader.to_string()),
                    it.last,
                    it.commit,
                    it.applied,
                    it.is_recovering,
                    it.is_learner
                )
            });
            let (name, is_ready, is_leaving) =
                (member.name(), member.is_ready.get(), node.is_leaving);
            let raft = raft.unwrap_or_else(|| "not started".to_owned());
            let program = if self.shared.mixed.is_poser(member.index) { " (etcd)" } else { "" };
            format!("\n  {name}{program}: ready {is_ready} leaving {is_leaving} {raft}")
        };
        let lines: String = self.nodes.iter().filter(|node| !node.has_left).map(line).collect();
        format!("{lines}\n  {:?}", self.replacement)
    }
}

impl Drop for Run {
    /// Breaks the cycle between a member and the hooks of its replica.
    fn drop(&mut self) {
        for node in &self.nodes {
            node.member.process.take();
        }
    }
}
