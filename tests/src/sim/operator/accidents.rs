//! What the operator does wrong, and the membership changes during which it may happen.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::{Bootstrap, Identity, InitialMember};
use ringbolt_engine::state::members::{bootstrap_member_id, cluster_id};
use ringbolt_engine::state::{Command, Member, Members, State, StateConfig};
use ringbolt_engine::store::{NewStore, StorePaths};
use ringbolt_engine::wal::HardState;
use ringbolt_engine::{Revision, Term};
use ringbolt_io::sim::CrashKind;

use super::lineage::Trail;
use super::options::{Accident, DEFAULT, KEYSPACES, MEMBERS_MAX, name_of};
use super::process::Flags;
use super::run::Run;
use super::volume::{Volume, put};
use crate::sim::cluster::faults::damage_file;
use crate::sim::cluster::network::peer_url;
use crate::sim::cluster::options::up_to;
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

fn initial_member(machine: usize) -> InitialMember {
    InitialMember { name: name_of(machine), peer_urls: vec![peer_url(machine)] }
}

impl Run {
    /// Founds a cluster of three. Sometimes every member starts with `--force-new-cluster`, as if
    /// the flag had been left in a shared configuration.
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
        let is_first = self.episode.accidents.is_empty();
        let is_possible = match accident {
            Accident::WipeTwo => size > 2,
            Accident::OldCopies => size > 1,
            Accident::Restore => self.shared.settings.modes[DEFAULT] != Mode::Memory,
            Accident::WalLost => self.shared.settings.has_wal_directory.contains(&true),
            // A resize or a move must be the first accident of an episode: the operator makes these
            // changes only to a cluster that is believed to be healthy.
            Accident::Resize | Accident::Move => is_first,
            Accident::CopyBeside | Accident::Firewall => is_first && size > 1,
            Accident::FlagLeft => is_first && size > 2,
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
            Accident::WalLost => self.lose_wal(),
            Accident::CopyBeside => self.start_copies_beside(some),
            Accident::Move => self.change_addresses(),
            Accident::Firewall => self.raise_firewall(),
            Accident::FlagLeft => self.leave_refused_flag(),
            Accident::Damage => {
                let machine = self.pick();
                self.damage(machine).map(drop)
            }
        }
    }

    /// Chooses the members that an accident strikes. The other members may be taken down or cut off
    /// for a while. Also returns whether the victims are thus on their own.
    pub(super) fn choose_victims(&mut self, count: usize) -> Result<(Vec<usize>, bool), String> {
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

    /// Restarts a member on another volume. Its previous volume is destroyed if `destroys` is set,
    /// and otherwise kept for the repair.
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
        (0..KEYSPACES.len()).for_each(|keyspace| self.shared.expose(keyspace));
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
                self.machines[machine].volume.without_keyspace(&mut self.world, 1)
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

    /// Returns mistaken flags for a member. Members that get the same `kind` have the same mistake,
    /// as if configured from one template. `is_blank` means that the volume is empty.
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
        // Mounting the originals again may not undo this: the copies may acknowledge new writes,
        // and the originals are then outdated too.
        self.episode.is_irreversible = true;
        for machine in self.choose_victims(count)?.0 {
            let Some(copy) = self.machines[machine].copy.take() else { continue };
            for (book, trail) in self.shared.books.iter().zip(&copy.trails) {
                book.borrow_mut().lineage.allow_fork(&trail.borrow());
            }
            self.swap(copy, destroys)?;
            let mounted: Vec<_> =
                self.roster.iter().map(|it| &*self.machines[*it].volume).collect();
            for (keyspace, book) in self.shared.books.iter().enumerate() {
                book.borrow_mut().ledger.note_outvoted(&self.world, keyspace, &mounted);
            }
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
        state.restart_with(Members::of(
            members.iter().map(|it| Member {
                name: name_of(*it),
                ..Member::new(id(*it), vec![peer_url(*it)])
            }),
        ));
        let store = NewStore { identity, state, hard_state: HardState::default(), entries: vec![] };
        *volume.trails[DEFAULT].borrow_mut() = trail.clone();
        let wal = volume.wal_directory(DEFAULT, &self.shared.settings);
        let paths = StorePaths { directory: volume.directory(DEFAULT), wal };
        self.run_tool(machine, "restore", async move |io| {
            store.write(&io, &paths, |_| ()).await.map(drop)
        })
    }

    /// Builds a state with the writes of `trail`, each at its revision.
    fn state_of(&self, trail: &Trail) -> State {
        let lineage = &self.shared.books[DEFAULT].borrow().lineage;
        let steps: Vec<_> = lineage.steps(trail.current).collect();
        let mut state = State::new(StateConfig::default());
        for (write, revision) in steps.into_iter().rev() {
            let before = Revision(revision - 1);
            let fence = Command::Fence { revision: before, compacted: before };
            let fence = (before > state.mvcc.revision()).then_some(fence);
            for command in fence.into_iter().chain([put(write)]) {
                state.apply(state.applied().next(), Term(1), &command).expect("it is valid");
            }
        }
        while state.mvcc.compact_slice(usize::MAX / 2) {}
        state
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
        let wal = volume.wal_directory(keyspace, &self.shared.settings).filter(|_| self.rng.coin());
        let directory = wal.map_or(volume.directory(keyspace), |wal| wal.path);
        let is_damaged = damage_file(&mut self.world, &mut self.rng, machine, &directory);
        if is_damaged {
            self.note_damage(machine, keyspace);
        }
        Ok(is_damaged)
    }

    /// Replaces the disk of a separate WAL directory with an empty one.
    fn lose_wal(&mut self) -> Verdict {
        let (machine, drawn) = (self.pick(), self.rng.index(KEYSPACES.len()));
        let keyspace =
            if self.shared.settings.has_wal_directory[drawn] { drawn } else { 1 - drawn };
        self.restart(machine)?;
        self.audit()?;
        let old = self.machines[machine].volume.clone();
        self.volumes.retain(|volume| !Rc::ptr_eq(volume, &old));
        let volume = old.without_wal(&mut self.world, keyspace);
        self.mount(volume)?;
        self.note_damage(machine, keyspace);
        Ok(())
    }

    fn note_damage(&mut self, machine: usize, keyspace: usize) {
        self.machines[machine].volume.damaged[keyspace].set(true);
        self.shared.expose(keyspace);
        self.write_off(keyspace);
        // A member can repair itself only from intact peers, so after any other loss the damage may
        // be irreversible.
        let is_only_loss = self.shared.settings.modes[keyspace] == Mode::Safe
            && matches!(self.episode.accidents[..], [Accident::Damage | Accident::WalLost]);
        self.episode.is_irreversible |= !is_only_loss || self.roster.len() == 1;
    }

    /// Removes and adds members while faults occur.
    fn resize(&mut self) -> Verdict {
        for _ in 0..self.rng.index(self.roster.len()) {
            let machine = self.pick();
            if !self.remove_member(machine, true)? {
                return Ok(());
            }
        }
        for _ in 0..self.rng.index(MEMBERS_MAX - self.roster.len() + 1) {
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
                // Cut the joiner off, so that it makes no progress while the sponsor is stopped and
                // damaged.
                self.isolate(&[joiner], self.elections(1));
                if self.damage(sponsor)? {
                    self.shared.count("sponsor-damaged");
                }
                Ok(())
            }
        }
    }
}
