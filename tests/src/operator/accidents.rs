//! What the operator does wrong, and the membership changes during which it may happen.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::{Bootstrap, Identity};
use ringbolt_engine::state::members::{bootstrap_member_id, cluster_id};
use ringbolt_engine::state::{Command, Member, Members, State, StateConfig};
use ringbolt_engine::store::{NewStore, StorePaths};
use ringbolt_engine::wal::HardState;
use ringbolt_engine::{Revision, Term};
use ringbolt_io::sim::{CrashKind, MachineId};

use super::lineage::Trail;
use super::options::{Accident, DEFAULT, KEYSPACES, MACHINES};
use super::process::Flags;
use super::run::Run;
use super::volume::{Volume, put};
use crate::cluster::faults::damage_file;
use crate::cluster::membership::initial_member;
use crate::cluster::network::peer_url;
use crate::cluster::options::up_to;
use crate::sim::oracle::Verdict;
use crate::sim::store::Mode;

/// The flags that found a cluster of these machines.
pub(super) fn founding(machines: &[usize]) -> Flags {
    Flags::new(Bootstrap::New(machines.iter().copied().map(initial_member).collect()))
}

/// The flags that join a cluster of these machines.
pub(super) fn joining(machines: &[usize]) -> Flags {
    Flags::new(Bootstrap::Existing(machines.iter().copied().map(initial_member).collect()))
}

impl Run {
    /// Founds a cluster of three. A shared configuration may still force a new cluster.
    pub(super) fn found(&mut self) -> Verdict {
        let settings = &self.shared.settings;
        self.roster = if settings.grows_from_one { vec![0] } else { vec![0, 1, 2] };
        let is_forced = self.rng.below(6) == 0 && settings.accidents.contains(&Accident::Force);
        for machine in self.roster.clone() {
            self.deploy(machine, founding(&self.roster))?;
            self.machines[machine].flags.force_new_cluster = is_forced;
        }
        if is_forced {
            self.shared.count("forced-founding");
            self.verify("repair: the forced founding makes no cluster", Default::default())?;
            self.undo()?;
        }
        self.verify("repair: the cluster does not form", Default::default())?;
        self.grow_and_verify(3, Default::default())
    }

    pub(super) fn have_accident(&mut self) -> Verdict {
        let (accidents, size) = (&self.shared.settings.accidents, self.roster.len());
        let accident = accidents[self.rng.index(accidents.len())];
        let is_possible = match accident {
            Accident::WipeTwo => size > 2,
            Accident::OldCopies => size > 1,
            Accident::Restore => self.shared.settings.modes[DEFAULT] != Mode::Memory,
            // The operator changes only a cluster that it believes to be whole.
            Accident::Resize => self.episode.accidents.is_empty(),
            _ => true,
        };
        if !is_possible {
            return Ok(());
        }
        tracing::info!("accident {}", accident.name());
        self.episode.accidents.push(accident);
        self.shared.count(accident.name());
        let some = 1 + self.rng.index(size);
        match accident {
            Accident::WipeOne => self.wipe(1),
            Accident::WipeTwo => self.wipe(2),
            Accident::WipeAll => self.wipe(size),
            Accident::OldCopy => self.start_old_copies(1),
            Accident::OldCopies => self.start_old_copies(some.max(2)),
            Accident::Restore => self.restore_beside_old(some),
            Accident::WrongFlags => self.give_wrong_flags(some),
            Accident::Force => self.force(),
            Accident::Resize => self.resize(),
            Accident::Damage => {
                let machine = self.pick();
                self.damage(machine).map(drop)
            }
        }
    }

    /// Chooses the members that an accident strikes. For a while the others may be down or cut
    /// off, so that the victims are left to themselves. Also returns whether that is so.
    fn choose_victims(&mut self, count: usize) -> Result<(Vec<usize>, bool), String> {
        let mut victims = self.roster.clone();
        let (mut others, away) = (Vec::new(), self.elections(4));
        while victims.len() > count {
            others.push(victims.remove(self.rng.index(victims.len())));
        }
        let (away, fate) = (away + up_to(&mut self.rng, 4 * away), self.rng.below(3));
        match fate {
            0 => others.iter().try_for_each(|it| self.crash(*it, CrashKind::Process, away))?,
            1 => self.isolate(&victims, away),
            _ => {}
        }
        Ok((victims, fate < 2 || others.is_empty()))
    }

    /// Restarts a member on another volume. The one that it had is unmounted or destroyed.
    fn swap(&mut self, volume: Rc<Volume>, destroys: bool) -> Verdict {
        let (machine, old) = (volume.machine, self.machines[volume.machine].volume.clone());
        self.mount(volume)?;
        for (book, trail) in self.shared.books.iter().zip(&old.trails) {
            book.borrow_mut().lineage.allow_fork(&trail.borrow());
        }
        if !destroys {
            self.episode.originals.entry(machine).or_insert(old);
            return Ok(());
        }
        tracing::info!("m{machine}: {} is destroyed", old.path.display());
        self.shared.count("volumes-destroyed");
        self.episode.is_irreversible = true;
        self.audit()?;
        self.volumes.retain(|volume| !Rc::ptr_eq(volume, &old));
        (0..KEYSPACES.len()).for_each(|keyspace| self.expose(keyspace));
        Ok(())
    }

    /// Restarts a member on `volume`.
    pub(super) fn mount(&mut self, volume: Rc<Volume>) -> Verdict {
        self.restart(volume.machine)?;
        if !self.volumes.iter().any(|known| Rc::ptr_eq(known, &volume)) {
            self.volumes.push(volume.clone());
        }
        let machine = volume.machine;
        self.machines[machine].volume = volume;
        Ok(())
    }

    pub(super) fn restart(&mut self, machine: usize) -> Verdict {
        let down = up_to(&mut self.rng, Duration::from_millis(500));
        self.crash(machine, CrashKind::Process, down)
    }

    /// Sets up a member on an empty volume.
    pub(super) fn deploy(&mut self, machine: usize, flags: Flags) -> Verdict {
        let volume = Volume::create(&mut self.world, machine);
        self.mount(volume)?;
        let machine = &mut self.machines[machine];
        (machine.usual, machine.flags, machine.is_enabled) = (flags.clone(), flags, true);
        Ok(())
    }

    fn wipe(&mut self, count: usize) -> Verdict {
        let (victims, _) = self.choose_victims(count)?;
        let (destroys, is_wrong) = (self.rng.below(4) == 0, self.rng.below(3) == 0);
        let kind = self.rng.next_u64();
        let spares_default = destroys && !is_wrong && kind.is_multiple_of(2);
        for machine in victims {
            let volume = if spares_default {
                self.shared.count("keyspace-wiped");
                self.machines[machine].volume.copy_keyspaces(&mut self.world, 1)
            } else {
                Volume::create(&mut self.world, machine)
            };
            self.swap(volume, destroys)?;
            if is_wrong {
                self.shared.count("blank-with-wrong-flags");
                self.machines[machine].flags = self.wrong_flags(machine, kind, true);
            }
        }
        Ok(())
    }

    /// Members that get the same `kind` have the same mistake, as from one template.
    fn wrong_flags(&self, machine: usize, kind: u64, is_blank: bool) -> Flags {
        let usual = self.machines[machine].usual.clone();
        match kind % 6 {
            0 => founding(&[machine]),
            1 => founding(&self.roster),
            2 => joining(&self.roster),
            3 => Flags { token: "other", ..founding(&self.roster) },
            4 if is_blank => Flags { force_new_cluster: true, ..founding(&self.roster) },
            _ => {
                self.shared.count("keyspace-omitted");
                Flags { keyspaces: 1, ..usual }
            }
        }
    }

    fn give_wrong_flags(&mut self, count: usize) -> Verdict {
        let kind = self.rng.next_u64();
        for machine in self.choose_victims(count)?.0 {
            self.machines[machine].flags = self.wrong_flags(machine, kind, false);
            self.restart(machine)?;
        }
        Ok(())
    }

    fn start_old_copies(&mut self, count: usize) -> Verdict {
        let destroys = self.rng.coin();
        // The copies may acknowledge writes, and the originals are then old copies too.
        self.episode.is_irreversible = true;
        for machine in self.choose_victims(count)?.0 {
            let Some(copy) = self.machines[machine].copy.take() else { continue };
            for (book, trail) in self.shared.books.iter().zip(&copy.trails) {
                book.borrow_mut().lineage.allow_fork(&trail.borrow());
            }
            self.swap(copy, destroys)?;
        }
        Ok(())
    }

    fn restore_beside_old(&mut self, count: usize) -> Verdict {
        let (victims, is_alone) = self.choose_victims(count)?;
        if !is_alone {
            self.shared.count("restored-beside-old");
        }
        let members = if self.rng.below(4) == 0 { victims.clone() } else { self.roster.clone() };
        let token = if self.rng.below(4) == 0 { "other" } else { "usual" };
        let trail = self.shared.books[DEFAULT].borrow_mut().lineage.restore(self.backup);
        for machine in victims {
            let volume = Volume::create(&mut self.world, machine);
            self.swap(volume, false)?;
            self.machines[machine].flags = Flags { token, ..founding(&members) };
            self.restore(machine, &members, &trail)?;
        }
        Ok(())
    }

    /// Does what `snapshot restore` does, on the empty volume of a member that is down.
    pub(super) fn restore(&mut self, machine: usize, members: &[usize], trail: &Trail) -> Verdict {
        let (volume, token) = (&self.machines[machine].volume, self.machines[machine].flags.token);
        let id = |machine: usize| bootstrap_member_id(&[peer_url(machine)], token);
        let ids: Vec<_> = members.iter().copied().map(id).collect();
        let identity = Identity { cluster_id: cluster_id(&ids), member_id: id(machine) };
        let mut state = self.state_of(trail);
        state.restart_with(Members::of(members.iter().map(|it| Member {
            name: initial_member(*it).name,
            ..Member::new(id(*it), vec![peer_url(*it)])
        })));
        let store = NewStore { identity, state, hard_state: HardState::default(), entries: vec![] };
        *volume.trails[DEFAULT].borrow_mut() = trail.clone();
        let paths = StorePaths { directory: volume.directory(DEFAULT), wal: None };
        let result = Rc::new(RefCell::new(None));
        self.world.start(MachineId(machine), |io| {
            let (inner, result) = (io.clone(), result.clone());
            io.spawn("restore", async move {
                let written = store.write(&inner, &paths, |_| ()).await;
                *result.borrow_mut() = Some(written);
            });
        });
        self.run_until(self.elections(20), |_| result.borrow().is_some())?;
        let written = result.take().unwrap_or(Err("it does not end".to_owned()));
        written.map_err(|error| format!("repair: a restore fails: {error}"))?;
        self.restart(machine)
    }

    /// Builds a state with the writes of `trail`, each at its revision.
    fn state_of(&self, trail: &Trail) -> State {
        let lineage = &self.shared.books[DEFAULT].borrow().lineage;
        let steps: Vec<_> = lineage.steps(trail.current).collect();
        let mut state = State::new(StateConfig::default());
        for (write, revision) in steps.into_iter().rev() {
            let before = Revision(revision - 1);
            let fence = Command::Fence { revision: before, compacted: before };
            let fence = Some(fence).filter(|_| before > state.mvcc.revision());
            for command in fence.into_iter().chain([put(write)]) {
                state.apply(state.applied().next(), Term(1), &command).expect("it is valid");
            }
        }
        while state.mvcc.compact_slice(usize::MAX / 2) {}
        state
    }

    fn force(&mut self) -> Verdict {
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

    pub(super) fn start_forced(&mut self, machine: usize) -> Verdict {
        for (book, trail) in self.shared.books.iter().zip(&self.machines[machine].volume.trails) {
            book.borrow_mut().lineage.allow_fork(&trail.borrow());
        }
        self.machines[machine].flags.force_new_cluster = true;
        self.restart(machine)
    }

    /// Stops a member and damages one of its files. Returns whether that was possible.
    fn damage(&mut self, machine: usize) -> Result<bool, String> {
        let keyspace = self.rng.index(KEYSPACES.len());
        let mode = self.shared.settings.modes[keyspace];
        if !self.stop(machine, self.elections(1))? || mode == Mode::Memory {
            return Ok(false);
        }
        self.audit()?;
        let volume = self.machines[machine].volume.clone();
        if !damage_file(&mut self.world, &mut self.rng, machine, &volume.directory(keyspace)) {
            return Ok(false);
        }
        volume.damaged.set(Some(keyspace));
        self.expose(keyspace);
        self.write_off(keyspace);
        // A repair needs intact peers.
        let is_only_loss = mode == Mode::Safe && self.episode.accidents == [Accident::Damage];
        self.episode.is_irreversible |= !is_only_loss || self.roster.len() == 1;
        Ok(true)
    }

    /// Removes and adds members under faults. A removed member is killed at once.
    fn resize(&mut self) -> Verdict {
        for _ in 0..self.rng.index(self.roster.len()) {
            let machine = self.pick();
            if !self.remove_member(machine, true)? {
                return Ok(());
            }
        }
        for _ in 0..self.rng.index(MACHINES - self.roster.len() + 1) {
            let (sponsor, is_learner) = (self.pick(), self.rng.coin());
            let Some(joiner) = self.add_member(is_learner, true)? else { return Ok(()) };
            if self.rng.coin() {
                return self.disturb_join(joiner, sponsor);
            }
            if !self.finish_join(joiner, true)? {
                return Ok(());
            }
        }
        Ok(())
    }

    fn disturb_join(&mut self, joiner: usize, sponsor: usize) -> Verdict {
        self.episode.is_irreversible = true;
        let kind = self.rng.below(4);
        if kind == 0 {
            self.shared.count("joiner-without-keyspace");
            self.machines[joiner].flags.keyspaces = 1;
            return Ok(());
        }
        self.run_for_operations(joiner, 250)?;
        match kind {
            1 => {
                self.shared.count("joiner-emptied");
                let volume = Volume::create(&mut self.world, joiner);
                self.swap(volume, true)
            }
            2 => {
                self.shared.count("sponsor-restarted");
                self.restart(sponsor)
            }
            _ => {
                // The joiner gets no further while the sponsor stops.
                self.isolate(&[joiner], self.elections(1));
                if self.damage(sponsor)? {
                    self.shared.count("sponsor-damaged");
                }
                Ok(())
            }
        }
    }
}
