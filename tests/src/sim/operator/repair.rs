//! How the operator puts things right with the commands of the manual, and the checkers `hang`,
//! `stall` and `repair`.
//!
//! The operator first mounts the original volumes and corrects the flags. If the accident has
//! changed nothing else, that must be enough. Otherwise the operator accepts the loss of a keyspace
//! where a member asks for that, picks a cluster that still serves, and replaces the members that
//! are not part of it. If no cluster serves, the operator forces a new one from a member with data,
//! or restores the backup.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::Replica;
use ringbolt_engine::state::{MemberChange, Members};
use ringbolt_engine::store::ACCEPT_LOSS_FILE;
use ringbolt_engine::{Error, MemberId, Reason};
use ringbolt_io::sim::{CrashKind, MachineId};

use super::accidents::{founding, joining};
use super::lineage::Position;
use super::options::{DEFAULT, KEYSPACES, MACHINES, twin};
use super::process::{Flags, Process, Shared, shown};
use super::run::Run;
use crate::sim::cluster::member::Exit;
use crate::sim::cluster::membership::{Step, attempt, find};
use crate::sim::oracle::Verdict;
use crate::sim::store::Mode;

/// After the last fault, a warning may be about that fault for this many election timeouts, so it
/// does not yet count as the reason for a wait.
const SETTLE_ELECTIONS: u32 = 12;
/// How many attempts at a membership change are disturbed by faults, and how many are made in all.
const ATTEMPTS_DISTURBED: usize = 3;
const ATTEMPTS_MAX: usize = 40;

/// For each keyspace, a state whose writes the repaired cluster must have.
type Kept = [Position; 2];
/// A time on the logical clock (`Lineage::tick`) of each keyspace.
type Times = [u64; 2];

impl Shared {
    /// Whether the member on `machine` and the peers that it has links to include a quorum of
    /// voters that have its member list, have no leader and are not recovering. The member itself
    /// must be one of them: one that recovers can have links to both sides of a fork, which rightly
    /// refuse each other.
    fn is_stalled(&self, machine: usize, keyspace: usize) -> bool {
        let replica = |machine: usize| self.process(machine)?.replica(keyspace);
        let awaits_election = |voter: &Rc<Replica>| {
            let status = voter.status();
            !(status.is_learner || status.is_recovering || voter.has_leader())
        };
        let Some(own) = replica(machine).filter(awaits_election) else { return false };
        let (members, peers) = (own.members().clone(), own.peers());
        let waiting = machines_of(&members).into_iter().filter_map(replica).filter(|other| {
            let id = other.identity().member_id;
            let is_linked = peers.iter().any(|it| it.id == id && it.is_connected);
            (is_linked || Rc::ptr_eq(other, &own))
                && other.members().version == members.version
                && awaits_election(other)
        });
        waiting.count() >= members.quorum()
    }

    pub(super) fn times(&self) -> Times {
        self.books.each_ref().map(|book| book.borrow_mut().lineage.tick())
    }
}

impl Run {
    pub(super) fn repair(&mut self) -> Verdict {
        self.check_none_hangs()?;
        let undoes = self.episode.originals.is_empty() || self.rng.below(4) > 0;
        if undoes {
            self.undo()?;
        }
        let kept = if undoes && !self.episode.is_irreversible {
            let kept = self.acknowledged();
            self.verify("repair: the original volumes and flags do not serve", kept)?;
            self.shared.count("undone");
            self.retire_outsiders()?;
            kept
        } else {
            self.keep_one_history()?
        };
        let size = [1, 2, 3, 3, 3, 3, 3, 3][self.rng.index(8)];
        self.grow_and_verify(size, kept)?;
        // A member with data ignores the bootstrap flags, so a template may give all members the
        // same.
        if !self.shared.settings.grows_from_one {
            for machine in &self.roster {
                let machine = &mut self.machines[*machine];
                let Flags { force_new_cluster, .. } = machine.flags;
                machine.usual = founding(&self.roster);
                machine.flags = Flags { force_new_cluster, ..machine.usual.clone() };
            }
        }
        self.audit()
    }

    /// For each keyspace, the last acknowledged state of the history that it had before the
    /// accident.
    pub(super) fn acknowledged(&self) -> Kept {
        std::array::from_fn(|keyspace| {
            let lineage = &self.shared.books[keyspace].borrow().lineage;
            lineage.acknowledged(self.episode.histories[keyspace])
        })
    }

    /// Heals all faults. Every process must then serve in each keyspace, or exit with a reason, or
    /// keep logging a warning. Returns the members that serve.
    fn check_none_hangs(&mut self) -> Result<Vec<usize>, String> {
        self.heal();
        self.run_for(self.elections(SETTLE_ELECTIONS))?;
        let (since, times) = (self.world.now(), self.shared.times());
        let serves = |run: &Run, machine: usize| {
            let Some(process) = run.shared.process(machine) else { return false };
            (0..process.flags.keyspaces).all(|at| process.keyspaces[at].served_at.get() > times[at])
        };
        let has_exited = |run: &Run, machine: usize| {
            run.machines[machine].exited.as_ref().is_some_and(|(at, _)| *at > since)
        };
        self.run_for(self.elections(4))?;
        self.demand("hang: a member neither serves nor gives a reason", |run| {
            let has_warned = |machine: usize| run.machines[machine].warned.borrow().0 > since;
            let mut enabled = (0..MACHINES).filter(|it| run.machines[*it].is_enabled);
            enabled.all(|it| serves(run, it) || has_exited(run, it) || has_warned(it))
        })?;
        // Every member without a leader warns, so a warning does not prove that its wait is
        // justified.
        self.demand("stall: a quorum of intact voters elects no leader", |run| {
            !run.roster
                .iter()
                .any(|it| (0..KEYSPACES.len()).any(|at| run.shared.is_stalled(*it, at)))
        })?;
        let (serving, others): (Vec<_>, _) = self.roster.iter().partition(|it| serves(self, **it));
        for machine in others {
            let exits = has_exited(self, machine);
            self.shared.count(if exits { "exits-with-reason" } else { "waits-with-reason" });
        }
        let trail = |at: &usize| self.machines[*at].volume.trails[DEFAULT].borrow();
        let (lineage, first) = (&self.shared.books[DEFAULT].borrow().lineage, &self.roster[0]);
        if self.roster.iter().any(|other| lineage.are_rivals(&trail(first), &trail(other))) {
            self.shared.count("rival-histories");
        }
        Ok(serving)
    }

    /// Mounts the original volumes, and restarts the members that have wrong flags.
    pub(super) fn undo(&mut self) -> Verdict {
        tracing::info!("repair: the original volumes and flags");
        self.audit()?;
        for volume in std::mem::take(&mut self.episode.originals).into_values() {
            self.mount(volume)?;
        }
        for index in self.roster.clone() {
            let machine = &mut self.machines[index];
            let is_left =
                self.shared.settings.leaves_flags && machine.volume.forcing.borrow().is_spent;
            let force_new_cluster = machine.flags.force_new_cluster && is_left;
            let flags = Flags { force_new_cluster, ..machine.usual.clone() };
            if std::mem::replace(&mut machine.flags, flags.clone()) != flags {
                self.restart(index)?;
            }
        }
        Ok(())
    }

    /// Repairs irreversible damage by keeping one cluster and dropping all others. Returns the
    /// states whose writes that cluster must keep.
    fn keep_one_history(&mut self) -> Result<Kept, String> {
        self.retire_outsiders()?;
        // Correct only the flags, and leave the mounted volumes as they are.
        self.episode.originals.clear();
        self.undo()?;
        let since = self.world.now();
        let mut serving = self.check_none_hangs()?;
        if self.accept_losses(since) {
            serving = self.check_none_hangs()?;
        }
        self.shared.is_quiet.set(true);
        self.run_for(self.elections(2))?;
        self.shared.is_quiet.set(false);
        self.episode.may_have_lost = [false; 2];
        let mut clusters: Vec<_> =
            serving.iter().filter_map(|it| self.cluster_of(*it, &serving)).collect();
        if clusters.is_empty() {
            return self.force_or_rebuild();
        }
        let (good, listed) = clusters.swap_remove(self.rng.index(clusters.len()));
        tracing::info!("repair: keeping {good:?} of {listed:?}");
        let kept = self.states_of(good[0]);
        for machine in std::mem::replace(&mut self.roster, good.clone()) {
            if !good.contains(&machine) {
                self.retire(machine)?;
            }
        }
        for machine in listed.into_iter().filter(|machine| !good.contains(machine)) {
            self.remove_member(machine, false)?;
            self.shared.count("members-replaced");
        }
        good.into_iter().try_for_each(|machine| self.finish_join(machine, false).map(drop))?;
        self.verify("repair: the kept members do not serve", kept).map(|()| kept)
    }

    /// Accepts the loss of the second keyspace on each member that waits for its missing files, or
    /// has exited because of them after `since`. Returns whether there is such a member.
    fn accept_losses(&mut self, since: Duration) -> bool {
        let mut asking = self.roster.clone();
        asking.retain(|machine| {
            let readiness = self.shared.process(*machine).and_then(|it| it.keyspaces_ready());
            let exit = self.machines[*machine].exited.as_ref().filter(|(at, _)| *at > since);
            matches!(readiness, Some(Err(text)) if text.contains("its files are missing"))
                || matches!(exit, Some((_, Exit::Failed(text))) if text.contains(ACCEPT_LOSS_FILE))
        });
        for machine in asking.iter().copied() {
            tracing::info!("repair: accepting the loss on m{machine}");
            self.shared.count("losses-accepted");
            let directory = self.machines[machine].volume.directory(1);
            self.world.make_dir(MachineId(machine), &directory);
            self.world.make_file(MachineId(machine), &directory.join(ACCEPT_LOSS_FILE), b"");
        }
        !asking.is_empty()
    }

    /// The machines that serve with `machine` in both keyspaces, if they are a quorum of each, and
    /// all machines on its member list. No write may be in flight.
    fn cluster_of(&self, machine: usize, serving: &[usize]) -> Option<(Vec<usize>, Vec<usize>)> {
        let view = |machine: usize| {
            let process = self.shared.process(machine)?;
            let [default, second] = [DEFAULT, 1].map(|keyspace| {
                let status = process.serving(keyspace)?.status();
                Some((status.cluster_id, status.leader?, status.term))
            });
            Some((default?, second?, self.states_of(machine)))
        };
        let (own, process) = (view(machine)?, self.shared.process(machine)?);
        let good: Vec<_> = serving.iter().copied().filter(|it| view(*it) == Some(own)).collect();
        for keyspace in 0..KEYSPACES.len() {
            let members = process.replica(keyspace)?.members().clone();
            let votes = |it: &&usize| find(&members, **it).is_some_and(|one| !one.is_learner);
            if good.iter().filter(votes).count() < members.quorum() {
                return None;
            }
        }
        let listed = machines_of(&process.replica(DEFAULT)?.members());
        Some((good, listed))
    }

    /// Follows the manual's steps after the loss of the quorum: forces a new cluster from one
    /// member, or restores the backup.
    fn force_or_rebuild(&mut self) -> Result<Kept, String> {
        let mut fit = self.roster.clone();
        fit.retain(|machine| {
            let volume = &self.machines[*machine].volume;
            let has_served = volume.trails.iter().all(|trail| trail.borrow().has_served);
            has_served && !volume.damaged.iter().any(Cell::get) && !volume.is_removed.get()
        });
        // The operator may prefer the backup to what the members have.
        if self.rng.below(4) == 0 {
            fit.clear();
        }
        let machine = if fit.is_empty() { self.pick() } else { fit[self.rng.index(fit.len())] };
        for other in std::mem::replace(&mut self.roster, vec![machine]) {
            self.retire(other)?;
        }
        if fit.is_empty() {
            tracing::info!("repair: rebuilding on m{machine}");
            self.deploy(machine, founding(&[machine]))?;
            if self.shared.settings.modes[DEFAULT] != Mode::Memory {
                let trail = self.shared.books[DEFAULT].borrow_mut().lineage.restore(self.backup);
                self.restore(machine, &[machine], &trail)?;
            }
        } else {
            tracing::info!("repair: forcing m{machine}");
            self.machines[machine].is_enabled = true;
            self.force_survivor(machine)?;
        }
        let kept = self.states_of(machine);
        self.verify("repair: the forced or restored member does not serve", kept)?;
        self.shared.count(if fit.is_empty() { "cluster-rebuilt" } else { "cluster-forced" });
        self.undo()?;
        self.verify("repair: the member does not serve without the flag", kept).map(|()| kept)
    }

    /// Adds members on empty volumes until there are at least `size`.
    pub(super) fn grow_and_verify(&mut self, size: usize, kept: Kept) -> Verdict {
        while self.roster.len() < size {
            let is_learner = self.rng.below(4) > 0;
            if let Some(machine) = self.add_member(is_learner, false)? {
                self.finish_join(machine, false)?;
            }
        }
        self.verify("repair: the cluster does not serve with its added members", kept)
    }

    /// Demands that both keyspaces list exactly the members in `roster`, that each member accepts
    /// writes in both, and that it has the writes of `kept`.
    pub(super) fn verify(&mut self, complaint: &str, kept: Kept) -> Verdict {
        self.heal();
        self.roster.sort_unstable();
        let times = self.shared.times();
        let is_whole = |run: &Run, process: &Process, keyspace: usize| {
            let Some(replica) = process.serving(keyspace) else { return false };
            let members = &replica.state().members;
            process.keyspaces[keyspace].written_at.get() > times[keyspace]
                && process.keyspaces_ready() == Some(Ok(()))
                && machines_of(members) == run.roster
                && members.iter().all(|member| !member.is_learner && member.has_published())
        };
        self.demand(complaint, |run| {
            let mut processes = run.roster.iter().map(|machine| run.shared.process(*machine));
            processes.all(|it| it.is_some_and(|it| is_whole(run, &it, 0) && is_whole(run, &it, 1)))
        })?;
        for process in self.roster.iter().filter_map(|machine| self.shared.process(*machine)) {
            for (keyspace, kept) in kept.into_iter().enumerate() {
                self.check_kept(&process, keyspace, kept)?;
            }
        }
        Ok(())
    }

    fn check_kept(&self, process: &Process, keyspace: usize, kept: Position) -> Verdict {
        let lineage = &self.shared.books[keyspace].borrow().lineage;
        let state_of = |machine: usize| self.states_of(machine)[keyspace];
        let (machine, name) = (process.volume.machine, KEYSPACES[keyspace]);
        let (at, first) = (state_of(machine), state_of(self.roster[0]));
        let fence = process.replica(keyspace).map_or(0, |replica| shown(&replica.state()).fence);
        let is_excused = self.episode.may_have_lost[keyspace] && fence > lineage.revision(kept);
        let missing = match () {
            () if !lineage.contains(at, first) && !lineage.contains(first, at) => first,
            () if !lineage.contains(at, kept) && !is_excused => kept,
            () => return Ok(()),
        };
        let (at, missing) = (lineage.name(at), lineage.name(missing));
        Err(format!("repair: {name} of m{machine} is at {at}, without {missing}"))
    }

    /// Adds a member on a free machine, and starts it. Returns `None` if `change` gave up.
    pub(super) fn add_member(
        &mut self,
        is_learner: bool,
        has_faults: bool,
    ) -> Result<Option<usize>, String> {
        let is_free = |it: &usize| !self.roster.contains(it) && !self.roster.contains(&twin(*it));
        let machine = (0..MACHINES).find(is_free).expect("one is free");
        let Some(members) = self.change(Step::Add { machine, is_learner }, has_faults)? else {
            return Ok(None);
        };
        self.shared.count("added");
        self.roster.push(machine);
        self.deploy(machine, joining(&machines_of(&members)))?;
        Ok(Some(machine))
    }

    /// Promotes a member if it is a learner, and waits until it is ready. Returns false if `change`
    /// gave up.
    pub(super) fn finish_join(&mut self, machine: usize, has_faults: bool) -> Result<bool, String> {
        if self.change(Step::Promote(machine), has_faults)?.is_none() {
            return Ok(false);
        }
        self.shared.count("promoted");
        self.heal();
        let is_ready =
            |it: Rc<Process>| it.serving(1).is_some() && it.keyspaces_ready() == Some(Ok(()));
        self.demand(&format!("repair: the added m{machine} does not get ready"), |run| {
            run.shared.process(machine).is_some_and(is_ready)
        })?;
        Ok(true)
    }

    /// Removes a member, and kills it at once or leaves it running. Returns false if `change` gave
    /// up.
    pub(super) fn remove_member(
        &mut self,
        machine: usize,
        has_faults: bool,
    ) -> Result<bool, String> {
        if self.change(Step::Remove(machine), has_faults)?.is_none() {
            return Ok(false);
        }
        self.shared.count("removed");
        self.roster.retain(|other| *other != machine);
        if has_faults && self.rng.coin() {
            self.shared.count("removed-left-running");
            return Ok(true);
        }
        self.retire(machine).map(|()| true)
    }

    /// Repeats a membership change until it succeeds, and returns the member list after it. Gives
    /// up and returns `None` if it keeps failing after a crash that may have lost data. A member
    /// that has lost data may then rightly wait for a voter that has not started or is gone (the
    /// amnesia rule).
    pub(super) fn change(
        &mut self,
        step: Step,
        has_faults: bool,
    ) -> Result<Option<Members>, String> {
        let (mut outcome, target) = (None, Rc::new(Cell::new(None)));
        for number in 0..ATTEMPTS_MAX {
            match number {
                _ if !has_faults => {}
                ..ATTEMPTS_DISTURBED => self.inject_faults(1)?,
                ATTEMPTS_DISTURBED => self.heal(),
                _ => {}
            }
            let through = self.pick();
            if let Some(process) = self.shared.process(through)
                && let Some(replica) = process.serving(DEFAULT).filter(|it| !it.is_learner())
            {
                let result = Rc::new(RefCell::new(None));
                let (io, sent, timeout) = (process.io.clone(), result.clone(), self.elections(10));
                let (target, shared) = (target.clone(), self.shared.clone());
                process.io.spawn("operator", async move {
                    let outcome = io.timeout(timeout, call(&shared, &replica, step, &target)).await;
                    *sent.borrow_mut() = outcome;
                });
                drop(process);
                self.run_until(2 * timeout, |_| Rc::strong_count(&result) == 1)?;
                outcome = result.take();
                let error = outcome.as_ref().map(|it| it.as_ref().err());
                tracing::info!("{step:?} through m{through}: {error:?}");
                if let Some(Ok(members)) = outcome {
                    return Ok(Some(members));
                }
            }
            self.run_for(self.elections(2))?;
        }
        if has_faults && self.episode.may_have_lost.contains(&true) {
            self.episode.is_irreversible = true;
            return Ok(None);
        }
        Err(format!("repair: {step:?} does not succeed: {outcome:?}{}", self.describe()))
    }

    /// Kills the copies and the removed members that still run.
    pub(super) fn retire_outsiders(&mut self) -> Verdict {
        for machine in 0..MACHINES {
            if self.machines[machine].is_enabled && !self.roster.contains(&machine) {
                self.retire(machine)?;
            }
        }
        Ok(())
    }

    /// Kills the process of a machine for good.
    pub(super) fn retire(&mut self, machine: usize) -> Verdict {
        self.machines[machine].is_enabled = false;
        self.shared.noise.aliases.borrow_mut().retain(|(from, _)| *from != machine);
        self.crash(machine, CrashKind::Process, Duration::ZERO)
    }

    pub(super) fn states_of(&self, machine: usize) -> Kept {
        self.machines[machine].volume.trails.each_ref().map(|trail| trail.borrow().current)
    }
}

/// Makes one attempt at a membership change. Each of the two keyspaces has its own member list, and
/// that of `default` does not show whether the other has changed too. So a promotion or a removal
/// counts as done only when the call itself says so. `target` keeps the member's id between
/// attempts.
async fn call(
    shared: &Shared,
    replica: &Replica,
    step: Step,
    target: &Cell<Option<MemberId>>,
) -> Result<Members, Error> {
    let (machine, change, repeated): (_, fn(MemberId) -> MemberChange, _) = match step {
        Step::Add { .. } | Step::Update { .. } => return attempt(replica, step).await,
        Step::Promote(machine) => (machine, MemberChange::Promote, Reason::MemberNotLearner),
        Step::Remove(machine) => (machine, MemberChange::Remove, Reason::MemberNotFound),
    };
    replica.read_barrier().await?;
    let listed = find(&replica.members(), machine).map(|member| member.id);
    target.set(listed.or(target.get()));
    let Some(id) = target.get() else { return Ok(replica.members().clone()) };
    shared.removals.borrow_mut().extend(matches!(step, Step::Remove(_)).then_some(id));
    match replica.change_members(change(id)).await {
        Err(Error::Refuse(reason)) if reason == repeated => Ok(replica.members().clone()),
        result => result,
    }
}

/// The machines on a member list, in ascending order.
pub(super) fn machines_of(members: &Members) -> Vec<usize> {
    (0..MACHINES).filter(|machine| find(members, *machine).is_some()).collect()
}
