//! One run: fills the store and frees it again, twice. While the store grows, incidents such as
//! restarts and defragmentations occur.

use std::time::Duration;

use ringbolt_engine::replica::Resource;
use ringbolt_engine::state::{Command, State};
use ringbolt_engine::{Error, MemberId, Reason};
use ringbolt_io::sim::{CrashKind, Rng};
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmRequest, CompactionRequest, LeaseRevokeRequest};

use super::cluster::{Cluster, PATIENCE, PROBE_INTERVAL, PROBE_LEASE, Settings};
use super::ledger::{Ledger, check_size};
use super::shapes::{KINDS, Shape, compactor_txn, delete_below, grant, put, random_bytes, scaled};
use crate::sim::cluster::coverage::{Coverage, Group};
use crate::sim::cluster::log;
use crate::sim::oracle::Verdict;
use crate::sim::run::{Report, guarded};
use crate::sim::store::Mode;

const EPISODES: usize = 2;
/// The keys that the operator deletes are below this prefix.
const DATA_PREFIX: &str = "/d/";
/// A store that has used less than this fraction of its limit has room for the checker's test
/// writes.
const FITS: f64 = 0.95;
/// Below this used fraction, there is clearly enough room, so an alarm for lack of memory must end
/// by itself.
const CLEAR_MARGIN: f64 = 0.7;
/// An alarm that outlasts its cause by this long is considered permanent.
const ALARM_STAYS: Duration = Duration::from_secs(20);
/// The store is full once it has refused this many batches in a row.
const REFUSALS_WHEN_FULL: u32 = 5;
/// The situations in which an alarm must outlast a temporary lowering of the memory limit (a dip).
/// In the first two, an operator raises it.
const STAYING_ALARMS: [&str; 3] = ["raised-before-dip", "raised-during-dip", "restart-during-dip"];

/// The coverage counters that a batch of runs is expected to raise.
#[must_use]
pub fn groups() -> Vec<Group> {
    let fitted = ["defragmentation", "rebase", "restart", "catch-up", "dip"];
    let ways = ["range-delete", "delete-per-prefix", "single-deletes", "revocations"];
    let reached = ["early-disarms", "restarts-when-full", "snapshots", "originals-compacted"];
    vec![
        ("escaped", [&Resource::ALL.map(Resource::as_str)[..], &["alone", "cluster"]].concat()),
        ("shapes", KINDS.to_vec()),
        ("fitted after", fitted.to_vec()),
        ("ways out", ways.to_vec()),
        ("alarms", [&STAYING_ALARMS[..], &["quota-alarm-stayed", "dip-alarm-ended"]].concat()),
        ("reached", reached.to_vec()),
    ]
}

/// Runs one seed. Without a `resource`, the seed draws the one that runs out.
#[must_use]
pub fn simulate(seed: u64, resource: Option<Resource>) -> (Report, Coverage) {
    let mut coverage = Coverage::default();
    let report = guarded(|| {
        let mut run = Run::new(seed, resource);
        let failure = run.run_to_end().err();
        let Cluster { world, settings, shared } = &run.cluster;
        log::flush(world);
        coverage = run.coverage.clone();
        let kinds = Vec::from_iter(run.shapes.iter().map(|shape| shape.kind));
        let (resource, bytes) = (settings.resource.as_str(), settings.limit_bytes);
        let context = format!("at {:?}, {resource} of {bytes} bytes, {kinds:?}", world.now());
        Report {
            failure: failure.map(|it| format!("{it}\n  {context}{}", run.cluster.describe())),
            span: world.now(),
            ops: world.ops(),
            requests: shared.requests.get(),
            trace_hash: world.trace_hash(),
            ..run.report.clone()
        }
    });
    (report, coverage)
}

struct Run {
    cluster: Cluster,
    rng: Rng,
    ledger: Ledger,
    /// The data shapes with which the store is being filled, and how many were drawn in the whole
    /// run.
    shapes: Vec<Shape>,
    shapes_count: i64,
    /// The first violation of the bound on the size (`check_size`). It is reported only at the end,
    /// because it keeps no later step from running.
    size: Verdict,
    coverage: Coverage,
    report: Report,
}

impl Run {
    fn new(seed: u64, resource: Option<Resource>) -> Run {
        let mut rng = Rng::new(seed);
        let settings = Settings::draw(&mut rng, resource);
        tracing::info!("{settings:?}");
        Run {
            cluster: Cluster::new(&mut rng, settings),
            rng,
            ledger: Ledger::default(),
            shapes: Vec::new(),
            shapes_count: 0,
            size: Ok(()),
            coverage: Coverage::default(),
            report: Report::default(),
        }
    }

    fn run_to_end(&mut self) -> Verdict {
        self.cluster.start_all()?;
        self.insist("start: a grant", vec![grant(PROBE_LEASE, 30)])?;
        self.cluster.shared.has_lease.set(true);
        // Write some data that the operator never deletes, and that must survive every cleanup.
        self.draw_shapes("/kept/", 1);
        self.write_batch(self.cluster.settings.limit_bytes / 256)?;
        for _ in 0..EPISODES {
            let count = [1, 1, 2, 3][self.rng.index(4)];
            self.draw_shapes(DATA_PREFIX, count);
            let first_lease = (self.shapes_count - count + 1) << 32;
            for percent in [(10, 60), (55, 85), (85, 94)] {
                let percent = u32::try_from(self.rng.between(percent)).expect("it is small");
                self.incident(f64::from(percent) / 100.0)?;
            }
            self.fill()?;
            self.get_out(first_lease)?;
        }
        let node = self.pick();
        self.restart(node)?;
        self.audit()?;
        self.size.clone()
    }

    fn draw_shapes(&mut self, parent: &str, count: i64) {
        let numbers = self.shapes_count + 1..=self.shapes_count + count;
        self.shapes = numbers.map(|number| Shape::draw(&mut self.rng, parent, number)).collect();
        self.shapes_count += count;
        tracing::info!("{:?}", self.shapes);
    }

    /// Grows the store to the fraction `fullness` of its limit, and then causes an incident that
    /// adds no data, such as a restart. A store that had room before must still accept writes.
    fn incident(&mut self, fullness: f64) -> Verdict {
        let (node, kind) = (self.pick(), self.rng.below(8));
        let is_absent = kind < 2 && self.cluster.settings.members > 1;
        if is_absent {
            self.stop(node)?;
        }
        self.grow(fullness)?;
        if is_absent && self.rng.coin() {
            // A defragmentation writes a checkpoint, which releases the log, so that the absent
            // member may need a snapshot.
            self.defragment()?;
        }
        self.cluster.shared.are_writes_paused.set(true);
        self.cluster.run_for(PROBE_INTERVAL)?;
        let before = if self.has_alarm()? { 1.0 } else { self.cluster.fullness()? };
        let (name, done) = match kind {
            _ if is_absent => ("catch-up", self.cluster.start_all()),
            0 | 2 => ("restart", self.restart(node)),
            1 | 3 | 4 => ("defragmentation", self.defragment()),
            5 => ("rebase", self.cluster.run_for(Duration::from_secs(10))),
            6 => ("dip", self.dip(node, |_| Ok(()))),
            _ => return self.keep_alarm(node),
        };
        done?;
        self.cluster.shared.are_writes_paused.set(false);
        if before < if name == "dip" { CLEAR_MARGIN } else { FITS } {
            let checker = if name == "dip" { "alarm" } else { "fit" };
            self.demand_writes(&format!("{checker}: after a {name} at fullness {before:.2}"))?;
            self.coverage.count(name);
        }
        if is_absent && self.cluster.replica(node).status().snapshots_installed > 0 {
            self.coverage.count("snapshots");
        }
        self.disarm()?;
        self.audit()
    }

    fn grow(&mut self, fullness: f64) -> Verdict {
        tracing::info!("growing to {fullness}");
        let bytes = self.cluster.settings.limit_bytes / 128;
        while self.cluster.fullness()? < fullness && self.write_batch(bytes)? {}
        if self.rng.below(3) > 0 {
            for shape in 0..self.shapes.len() {
                let commands = self.shapes[shape].overwrite_originals(&mut self.rng);
                if self.write(commands)? && self.shapes[shape].kind == "families" {
                    self.coverage.count("originals-compacted");
                }
            }
            self.compact()?;
        }
        Ok(())
    }

    /// Lowers a member's memory limit for some seconds (a *dip*), and runs `act` before restoring
    /// it.
    fn dip(&mut self, node: usize, act: impl FnOnce(&mut Run) -> Verdict) -> Verdict {
        self.cluster.shared.are_writes_paused.set(false);
        self.cluster.resize_memory(node, Some(self.rng.between((105, 140))));
        self.cluster.run_for(Duration::from_secs(self.rng.between((2, 8))))?;
        let had_alarm = self.has_alarm()?;
        act(self)?;
        self.cluster.resize_memory(node, None);
        self.cluster.run_for(ALARM_STAYS)?;
        if had_alarm && !self.has_alarm()? {
            self.coverage.count("dip-alarm-ended");
        }
        Ok(())
    }

    /// Checks that a member's NOSPACE alarm outlasts a temporary lowering of its memory limit if an
    /// operator raised it too, or if the member restarted meanwhile. An alarm may end by itself
    /// only if the running process alone has raised it.
    fn keep_alarm(&mut self, node: usize) -> Verdict {
        let id = self.cluster.replica(node).identity().member_id;
        let is_raised = |run: &mut Run| run.alarms().map(|all| all.iter().any(|it| it.1 == id));
        let raise = |run: &mut Run| run.insist("alarm: raising", vec![State::no_space_alarm(id)]);
        let name = STAYING_ALARMS[self.rng.index(STAYING_ALARMS.len())];
        let mut must_stay = true;
        match name {
            "raised-before-dip" => raise(self).and_then(|()| self.dip(node, |_| Ok(()))),
            "raised-during-dip" => self.dip(node, raise),
            _ => self.dip(node, |run| {
                run.restart(node)?;
                is_raised(run).map(|it| must_stay = it)
            }),
        }?;
        if must_stay {
            if !is_raised(self)? {
                return Err(format!("alarm: the alarm of m{node} has ended after {name}"));
            }
            self.coverage.count(name);
        }
        self.disarm()
    }

    /// Writes until the store is full. The operator may then disarm the alarm without having
    /// deleted anything, and the writes go on.
    fn fill(&mut self) -> Verdict {
        let mut bytes = self.cluster.settings.limit_bytes / scaled(&mut self.rng, 32, 256);
        for round in 0..=self.rng.below(3) {
            tracing::info!("filling");
            if round > 0 {
                if self.rng.coin() {
                    self.compact()?;
                }
                self.disarm()?;
                self.coverage.count("early-disarms");
                bytes /= 4;
            }
            let mut refusals = 0;
            while refusals < REFUSALS_WHEN_FULL {
                refusals = if self.write_batch(bytes >> refusals)? { 0 } else { refusals + 1 };
                self.cluster.run_for(PROBE_INTERVAL * refusals)?;
            }
        }
        let node = self.pick();
        match self.rng.below(6) {
            0 => {
                self.restart(node)?;
                self.coverage.count("restarts-when-full");
            }
            1 => self.dip(node, |_| Ok(()))?,
            2 => self.defragment()?,
            _ => self.cluster.run_for(Duration::from_secs(self.rng.below(20)))?,
        }
        self.audit()
    }

    /// Frees a full store by the manual's steps, and demands that writes resume. The leases from
    /// `first_lease` on belong to the data that is deleted.
    fn get_out(&mut self, first_lease: i64) -> Verdict {
        let Settings { resource, members, limit_bytes, .. } = self.cluster.settings;
        self.delete(first_lease)?;
        self.compact()?;
        if self.rng.coin() {
            self.defragment()?;
        }
        if resource == Resource::Quota {
            self.cluster.run_for(if self.rng.coin() { ALARM_STAYS } else { Duration::ZERO })?;
            if !self.has_alarm()? {
                return Err("alarm: the quota's alarm has ended without an operator".to_owned());
            }
            self.coverage.count("quota-alarm-stayed");
        }
        self.disarm()?;
        if resource != Resource::Quota {
            self.release_tombstones()?;
        }
        self.demand_writes("way out: after deleting, compacting and disarming")?;
        self.audit()?;
        // Only a later compaction removes the last tombstones. After it, there must be room for
        // many writes.
        self.compact()?;
        for number in 0..16 {
            let value = random_bytes(&mut self.rng, (limit_bytes / 256).min(32 * 1024));
            let write = put(format!("{DATA_PREFIX}room/{number}"), value);
            self.insist("way out: a put into the emptied store", vec![write])?;
        }
        self.coverage.count(resource.as_str());
        self.coverage.count(if members == 1 { "alone" } else { "cluster" });
        self.shapes.iter().for_each(|shape| self.coverage.count(shape.kind));
        Ok(())
    }

    /// The last compaction has kept the tombstones of its own revision, which may still fill the
    /// memory or the disk. The manual then has the operator make a revision and compact again.
    fn release_tombstones(&mut self) -> Verdict {
        self.cluster.run_for(Duration::from_secs(5))?;
        let write = put("/test/first".to_owned(), random_bytes(&mut self.rng, 1_000));
        if self.write(vec![write])? {
            return Ok(());
        }
        self.disarm()?;
        // This write may fail, if a background client has made the new revision first.
        self.write(vec![compactor_txn()])?;
        self.compact()?;
        self.disarm()
    }

    /// Deletes the data that has filled the store. The call that frees most of it may come only
    /// after thousands of single deletes.
    fn delete(&mut self, first_lease: i64) -> Verdict {
        tracing::info!("deleting");
        if self.rng.below(3) == 0 {
            let shape = self.rng.index(self.shapes.len());
            for at in 0..scaled(&mut self.rng, 500, 4_000) {
                let delete = self.shapes[shape].delete_one(at);
                self.insist(&format!("way out: single delete {at}"), vec![delete])?;
            }
            self.coverage.count("single-deletes");
        }
        let node = self.pick();
        self.cluster.catch_up(node)?;
        let leases = self.cluster.replica(node).lease_list().filter(|id| id.0 >= first_lease);
        let revocations = leases.map(|id| Command::LeaseRevoke(LeaseRevokeRequest { id: id.0 }));
        let revocations = Vec::from_iter(revocations);
        for some in revocations.chunks(scaled(&mut self.rng, 16, 512)) {
            self.insist("way out: a revocation", some.to_vec())?;
        }
        if !revocations.is_empty() {
            self.coverage.count("revocations");
        }
        if self.rng.below(3) == 0 {
            self.insist("way out: a delete", self.shapes.iter().map(Shape::delete_all).collect())?;
            self.coverage.count("delete-per-prefix");
            return Ok(());
        }
        self.coverage.count("range-delete");
        self.insist("way out: the range delete", vec![delete_below(DATA_PREFIX)])
    }

    /// Compacts at the current revision, and waits until one member has freed the old versions, as
    /// `--physical` does.
    fn compact(&mut self) -> Verdict {
        let node = self.pick();
        self.cluster.catch_up(node)?;
        let revision = self.cluster.replica(node).status().revision.0;
        tracing::info!("compacting at {revision}");
        let request = CompactionRequest { revision, physical: true };
        self.insist("way out: a compaction", vec![Command::Compact(request)])?;
        self.cluster.catch_up(node)
    }

    /// A defragmentation may give up for lack of room, but it must end.
    fn defragment(&mut self) -> Verdict {
        for node in self.cluster.serving() {
            let what = "hang: a defragmentation";
            let result = self.cluster.call(node, what, async |_, it| it.defragment_durably().await);
            tracing::info!("m{node} has defragmented: {result:?}");
            result.map(drop)?;
        }
        Ok(())
    }

    fn disarm(&mut self) -> Verdict {
        let action = AlarmAction::Deactivate.into();
        let disarm = |(alarm, MemberId(member_id))| {
            Command::Alarm(AlarmRequest { action, member_id, alarm })
        };
        let alarms = self.alarms()?;
        tracing::info!("disarming {alarms:?}");
        self.insist("way out: disarming", alarms.into_iter().map(disarm).collect())
    }

    fn alarms(&mut self) -> Result<Vec<(i32, MemberId)>, String> {
        let node = self.pick();
        self.cluster.catch_up(node)?;
        Ok(self.cluster.replica(node).state().alarms.iter().collect())
    }

    fn has_alarm(&mut self) -> Result<bool, String> {
        Ok(!self.alarms()?.is_empty())
    }

    /// Ends a process in a way that loses no acknowledged write.
    fn stop(&mut self, node: usize) -> Verdict {
        let ways = [None, Some(CrashKind::Process), Some(CrashKind::Power)];
        let count = if self.cluster.settings.setup.mode == Mode::Safe { 3 } else { 2 };
        self.report.crashes += 1;
        self.cluster.stop(node, ways[self.rng.index(count)])
    }

    fn restart(&mut self, node: usize) -> Verdict {
        self.stop(node)?;
        self.cluster.start_all()
    }

    /// Checks the data and the size of every member.
    fn audit(&mut self) -> Verdict {
        for node in self.cluster.serving() {
            self.cluster.catch_up(node)?;
            let replica = self.cluster.replica(node);
            let checked = self.ledger.check(&replica).map_err(|it| format!("{it} on m{node}"))?;
            self.report.checks += checked as u64;
            if self.cluster.settings.resource == Resource::Quota && self.size.is_ok() {
                self.size = check_size(&replica);
            }
        }
        Ok(())
    }

    /// Demands that every member accepts a write, without the operator's help.
    fn demand_writes(&mut self, when: &str) -> Verdict {
        for node in self.cluster.serving() {
            let write = put(format!("/test/{node}"), random_bytes(&mut self.rng, 1_000));
            self.insist_on(node, &format!("{when}, a put"), vec![write])?;
        }
        Ok(())
    }

    /// Sends the next writes of a randomly chosen workload shape. Returns whether any of the writes
    /// was acknowledged.
    fn write_batch(&mut self, bytes: usize) -> Result<bool, String> {
        let shape = self.rng.index(self.shapes.len());
        let commands = self.shapes[shape].next(&mut self.rng, bytes);
        let is_taken = self.write(commands)?;
        if !is_taken {
            self.shapes[shape].change_lease();
        }
        Ok(is_taken)
    }

    fn write(&mut self, commands: Vec<Command>) -> Result<bool, String> {
        let (node, count) = (self.pick(), commands.len());
        Ok(self.attempt(node, commands)?.len() < count)
    }

    fn insist(&mut self, what: &str, commands: Vec<Command>) -> Verdict {
        let node = self.pick();
        self.insist_on(node, what, commands)
    }

    /// Repeats the commands until all have taken effect.
    fn insist_on(&mut self, node: usize, what: &str, mut commands: Vec<Command>) -> Verdict {
        let end = self.cluster.world.now() + PATIENCE;
        loop {
            let failed = self.attempt(node, commands)?;
            let Some((_, error)) = failed.first() else { return Ok(()) };
            if self.cluster.world.now() >= end {
                return Err(format!("{what} through m{node} still gets {error:?}"));
            }
            commands = failed.into_iter().map(|(command, _)| command).collect();
            self.cluster.run_for(PROBE_INTERVAL)?;
            // A full disk has room for only so many tombstones, and the server's log then advises a
            // compaction, so follow that advice.
            if matches!(commands[0], Command::DeleteRange(_) | Command::LeaseRevoke(_)) {
                self.compact()?;
            }
        }
    }

    /// Sends the commands once, and enters the results in the ledger. Returns those that failed.
    fn attempt(
        &mut self,
        node: usize,
        commands: Vec<Command>,
    ) -> Result<Vec<(Command, Error)>, String> {
        let (results, mut failed) = (self.cluster.send(node, commands.clone())?, Vec::new());
        for (command, result) in commands.into_iter().zip(results) {
            match (&command, result) {
                // `LeaseNotFound` for a revocation and `Compacted` for a compaction mean that an
                // earlier attempt has taken effect.
                (_, Ok(_))
                | (Command::LeaseRevoke(_), Err(Error::Refuse(Reason::LeaseNotFound)))
                | (Command::Compact(_), Err(Error::Refuse(Reason::Compacted))) => {
                    self.ledger.acknowledge(&command);
                }
                (_, Err(error @ Error::Refuse(Reason::NoSpace | Reason::LeaseNotFound))) => {
                    failed.push((command, error));
                }
                (_, Err(error @ (Error::Retry(_) | Error::Refuse(Reason::DeadlineExceeded)))) => {
                    self.ledger.doubt(&command);
                    failed.push((command, error));
                }
                (_, Err(error)) => return Err(format!("error: m{node} returns {error:?}")),
            }
        }
        Ok(failed)
    }

    fn pick(&mut self) -> usize {
        let serving = self.cluster.serving();
        serving[self.rng.index(serving.len())]
    }
}
