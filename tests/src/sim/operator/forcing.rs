//! The operator's uses of `--force-new-cluster`, and the checker `force`.
//!
//! The flag must act only once. It is *spent* on a volume once a start with it has opened the store
//! or was refused. It stays spent until a start without it, or until the operator removes the file
//! that records its use.

use std::collections::BTreeSet;
use std::time::Duration;

use ringbolt_engine::MemberId;
use ringbolt_engine::state::Members;
use ringbolt_engine::store::FORCED_FILE;
use ringbolt_io::sim::CrashKind;

use super::options::DEFAULT;
use super::run::Run;
use crate::sim::oracle::Verdict;

/// What the starts on one volume have done with `--force-new-cluster`.
#[derive(Clone, Default)]
pub(super) struct Forcing {
    pub(super) is_spent: bool,
    /// For each keyspace, whether a start was entitled to force a new cluster since it last served.
    pub(super) is_due: [bool; 2],
    /// The last known member list of the keyspace `default`. Empty while a start may have forced a
    /// new cluster.
    listed: Vec<MemberId>,
}

impl Forcing {
    pub(super) fn begin_start(&mut self, has_flag: bool) {
        self.is_spent &= has_flag;
        if has_flag && !self.is_spent {
            (self.is_due, self.listed) = ([true; 2], Vec::new());
        }
    }

    pub(super) fn note(&mut self, members: &Members) {
        self.listed = members.iter().map(|member| member.id).collect();
    }

    /// Checks that a flag which was already used has not forced a new cluster again. The member
    /// `own` has started with `members`, and may be alone only by the operator's `removals`.
    pub(super) fn check(
        &self,
        own: MemberId,
        members: &Members,
        removals: &BTreeSet<MemberId>,
    ) -> Verdict {
        let is_alone = members.iter().all(|member| member.id == own);
        match self.listed.iter().find(|id| members.is_removed(**id) && !removals.contains(id)) {
            Some(id) if is_alone => Err(format!("force: a flag that is spent removes member {id}")),
            _ => Ok(()),
        }
    }
}

impl Run {
    /// Restarts a member with `--force-new-cluster` while the others run, are down or are cut off.
    pub(super) fn force(&mut self) -> Verdict {
        let (victims, is_alone) = self.choose_victims(1)?;
        if !is_alone {
            self.shared.count("forced-beside-running");
        }
        self.episode.is_irreversible = true;
        self.start_forced(victims[0])?;
        if self.rng.coin() {
            self.inject_faults(4)?;
            self.machines[victims[0]].flags.force_new_cluster = false;
        }
        Ok(())
    }

    /// Gives `--force-new-cluster` to a member of a healthy cluster, which refuses it. The flag is
    /// left in place, and the member restarts while its peers may be down. Nothing may be lost.
    pub(super) fn leave_refused_flag(&mut self) -> Verdict {
        self.verify("repair: the cluster does not serve before the flag", self.acknowledged())?;
        let (machine, since) = (self.pick(), self.world.now());
        let forcing = &self.machines[machine].volume.clone().forcing;
        let listed = forcing.borrow().listed.clone();
        self.set_force_flag(machine)?;
        self.demand("force: the flag is not refused beside a quorum", |run| {
            run.machines[machine].exited.as_ref().is_some_and(|(at, _)| *at > since)
        })?;
        forcing.borrow_mut().listed = listed;
        let kind = if self.rng.coin() { CrashKind::Power } else { CrashKind::Process };
        self.crash(machine, kind, Duration::ZERO)?;
        for other in self.roster.clone() {
            if other != machine && self.rng.below(4) > 0 {
                self.crash(other, CrashKind::Process, self.elections(8))?;
            }
        }
        self.inject_faults(4)?;
        self.verify("force: the cluster does not serve with the flag left", self.acknowledged())
    }

    /// Forces a new cluster from the only member that runs. If that start is killed and the next
    /// one ignores the flag, the operator forces again, as the log advises.
    pub(super) fn force_survivor(&mut self, machine: usize) -> Verdict {
        self.start_forced(machine)?;
        if self.rng.coin() {
            return Ok(());
        }
        self.shared.count("forced-start-killed");
        self.heal();
        self.run_for_operations(machine, 150)?;
        self.restart(machine)?;
        let since = self.world.now();
        let replica = |run: &Run| run.shared.process(machine)?.replica(DEFAULT);
        self.run_for(self.elections(8))?;
        let has_exited = self.machines[machine].exited.as_ref().is_some_and(|(at, _)| *at > since);
        let is_forced = !has_exited && replica(self).is_some_and(|it| it.members().len() == 1);
        if is_forced { Ok(()) } else { self.start_forced(machine) }
    }

    fn start_forced(&mut self, machine: usize) -> Verdict {
        for (book, trail) in self.shared.books.iter().zip(&self.machines[machine].volume.trails) {
            book.borrow_mut().lineage.allow_fork(&trail.borrow());
        }
        self.set_force_flag(machine)
    }

    /// Restarts a process with `--force-new-cluster`. If a file records an earlier use of the flag,
    /// removes it first, so that the flag acts again.
    pub(super) fn set_force_flag(&mut self, machine: usize) -> Verdict {
        self.restart(machine)?;
        let volume = self.machines[machine].volume.clone();
        if volume.has(&self.world, FORCED_FILE) {
            self.shared.count("forced-again");
            let path = volume.directory(DEFAULT).join(FORCED_FILE);
            self.run_tool(machine, "rm", async move |io| {
                io.disk().remove(&path).await.map_err(|error| error.to_string())
            })?;
        }
        volume.forcing.borrow_mut().is_spent = false;
        self.machines[machine].flags.force_new_cluster = true;
        Ok(())
    }
}
