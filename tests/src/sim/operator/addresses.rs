//! Processes at other addresses than the recorded ones: copies beside their originals, members that
//! move, and firewalls. Also the checkers `stray` and `quorum`.
//!
//! Each machine has a *twin*, which runs under the same member name at another address. At most one
//! of the two is a member. A *stray* is a copy of a member's data directory that was first started
//! while its original answered. It must never get a peer connection (a *link*).

use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::store::COPY_FILE;

use super::accidents::founding;
use super::options::{DEFAULT, KEYSPACES, twin};
use super::process::{Flags, Process, Shared};
use super::repair::machines_of;
use super::run::Run;
use super::volume::Volume;
use crate::sim::cluster::membership::Step;
use crate::sim::cluster::network::peer_url;
use crate::sim::oracle::Verdict;
use crate::sim::store::Mode;

impl Shared {
    /// If the process on `machine` is a stray (a copy that was started beside its running
    /// original), checks that it has never had a peer connection, in any keyspace.
    pub(super) fn check_stray(&self, machine: usize) -> Verdict {
        let stray = self.process(machine).filter(|it| it.volume.is_stray.get());
        let Some(process) = stray else { return Ok(()) };
        for (keyspace, name) in KEYSPACES.into_iter().enumerate() {
            let peers = process.replica(keyspace).map(|it| it.peers()).unwrap_or_default();
            if let Some(peer) = peers.iter().find(|it| it.is_connected || it.disconnects > 0) {
                return Err(format!(
                    "stray: the copy on m{machine} links to {} in {name}",
                    peer.id
                ));
            }
        }
        Ok(())
    }
}

impl Run {
    /// A restore drill: copies of `count` volumes start in the network of the cluster. They run
    /// until the cluster is repaired.
    pub(super) fn start_copies_beside(&mut self, count: usize) -> Verdict {
        if std::mem::take(&mut self.has_moved) {
            // Discard the copies from before a change of address. Their member lists may name the
            // twin machine as the member, so they would not treat a process there as a copy.
            self.machines.iter_mut().for_each(|machine| machine.copy = None);
        }
        if self.roster.len() > 2 && self.rng.below(3) == 0 {
            let (machine, is_cut_off) = (self.pick(), self.rng.coin());
            return self.displace_copy(machine, is_cut_off);
        }
        let (originals, _) = self.choose_victims(count)?;
        let copies: Vec<_> = originals.iter().map(|it| self.copy_to_twin(*it)).collect();
        self.inject_faults(2)?;
        for copy in copies {
            let (machine, original) = (copy.machine, twin(copy.machine));
            let reaches_itself = self.rng.coin();
            self.start_beside(copy, reaches_itself)?;
            if self.rng.below(3) == 0 {
                self.shared.count("copy-while-original-down");
                self.stop(original, self.elections(8))?;
            }
            self.inject_faults(2)?;
            if self.rng.coin() {
                self.restart(machine)?;
            }
        }
        self.verify("quorum: the cluster does not serve beside copies", self.acknowledged())?;
        if self.rng.coin() { self.force_copy(twin(originals[0])) } else { Ok(()) }
    }

    pub(super) fn copy_to_twin(&mut self, machine: usize) -> Rc<Volume> {
        self.machines[machine].volume.copy_to(&mut self.world, twin(machine))
    }

    /// Starts a copy of a volume on the twin machine, with the flags of its original. It may even
    /// advertise the original's URL. The checker `last copy` does not count its files.
    fn start_stray(&mut self, copy: Rc<Volume>) -> Verdict {
        self.restart(copy.machine)?;
        copy.is_stray.set(true);
        let original = self.machines[twin(copy.machine)].flags.clone();
        let machine = &mut self.machines[copy.machine];
        machine.flags = Flags { advertises_twin: self.rng.coin(), ..original };
        (machine.volume, machine.is_enabled) = (copy, true);
        Ok(())
    }

    /// Starts a copy while its original serves, and demands that it marks its directory as a copy.
    /// With `reaches_itself`, its dials of the original's URL reach itself, so only the peers can
    /// tell it apart. They restart just then, so that both processes race for their connections.
    pub(super) fn start_beside(&mut self, copy: Rc<Volume>, reaches_itself: bool) -> Verdict {
        self.verify("repair: the cluster does not serve before a copy", self.acknowledged())?;
        let (machine, original) = (copy.machine, twin(copy.machine));
        if reaches_itself {
            self.shared.count("clone-reaches-itself");
            self.shared.noise.aliases.borrow_mut().push((machine, peer_url(original)));
            let mut peers = self.roster.clone().into_iter().filter(|it| *it != original);
            peers.try_for_each(|it| self.restart(it))?;
        }
        self.start_stray(copy)?;
        self.demand_marked(machine)
    }

    fn demand_marked(&mut self, machine: usize) -> Verdict {
        self.demand(&format!("stray: m{machine} does not find that it is a copy"), |run| {
            run.machines[machine].volume.has(&run.world, COPY_FILE)
        })?;
        self.verify("quorum: the cluster does not serve beside a copy", self.acknowledged())
    }

    /// A copy acts as the member while the original is down or cut off. When the original returns,
    /// the copy must mark itself as a copy, and the cluster must keep serving.
    pub(super) fn displace_copy(&mut self, machine: usize, is_cut_off: bool) -> Verdict {
        self.verify("repair: the cluster does not serve before a copy", self.acknowledged())?;
        self.shared.count("copy-displaced");
        if is_cut_off {
            self.isolate(&[machine], self.elections(1000));
        } else {
            self.shut_down(machine)?;
        }
        let copy = self.copy_to_twin(machine);
        self.start_stray(copy.clone())?;
        copy.is_stray.set(false);
        self.demand_quorum(&[twin(machine)])?;
        self.run_for(self.elections(4))?;
        self.machines[machine].is_enabled = true;
        self.heal();
        self.demand_marked(twin(machine))?;
        self.retire(twin(machine))
    }

    /// Demands that, in each keyspace, each process on `moved` has a peer connection and the
    /// cluster accepts writes. Writes are not demanded if two members have moved and may have lost
    /// data: such a member needs connections to all voters, and those two cannot reach each other.
    fn demand_quorum(&mut self, moved: &[usize]) -> Verdict {
        let times = self.shared.times();
        let serves = |run: &Run, keyspace: usize| {
            let is_linked = |machine: &usize| {
                let replica = run.shared.process(*machine).and_then(|it| it.replica(keyspace));
                replica.is_some_and(|it| it.peers().iter().any(|peer| peer.is_connected))
            };
            let is_sound = moved.len() == 1 || run.shared.settings.modes[keyspace] == Mode::Safe;
            let mut members = run.roster.iter().filter_map(|it| run.shared.process(*it));
            let writes =
                members.any(|it| it.keyspaces[keyspace].written_at.get() > times[keyspace]);
            moved.iter().all(is_linked) && (writes || !is_sound)
        };
        self.demand("quorum: the cluster does not serve with new addresses", |run| {
            (0..KEYSPACES.len()).all(|keyspace| serves(run, keyspace))
        })
    }

    /// Starts a directory that is marked as a copy with `--force-new-cluster`. It must become a
    /// single-member store, whether or not the cluster is reachable.
    fn force_copy(&mut self, machine: usize) -> Verdict {
        self.shared.count("copy-forced");
        self.choose_victims(1)?;
        self.mount(self.machines[machine].volume.clone())?;
        self.set_force_flag(machine)?;
        let is_own_store = |process: &Process, keyspace: usize| {
            process.keyspaces[keyspace].written_at.get() > 0
                && process
                    .serving(keyspace)
                    .is_some_and(|it| machines_of(&it.members()) == [machine])
        };
        self.demand(&format!("stray: the forced copy on m{machine} does not serve"), |run| {
            run.shared
                .process(machine)
                .is_some_and(|it| is_own_store(&it, 0) && is_own_store(&it, 1))
        })
    }

    /// Changes the address of one member or of all, which must lose nothing.
    pub(super) fn change_addresses(&mut self) -> Verdict {
        self.verify("repair: the cluster does not serve before a move", self.acknowledged())?;
        self.has_moved = true;
        let machine = self.pick();
        // Variants 2 to 4 need a third member.
        match self.rng.below(if self.roster.len() > 2 { 5 } else { 2 }) {
            0 => self.move_running(&[machine], "moved-one")?,
            1 => self.move_running(&self.roster.clone(), "moved-all")?,
            2 => self.move_stopped(&[machine], "moved-before-update")?,
            3 if self.shared.settings.modes[DEFAULT] == Mode::Safe => {
                self.move_stopped(&[self.roster[0], self.roster[1]], "two-moved-before-update")?;
            }
            _ => self.adopt_copy(machine)?,
        }
        self.verify("repair: the cluster does not serve after a move", self.acknowledged())
    }

    /// Updates the URLs first, and moves the volumes once `member list` shows them everywhere.
    pub(super) fn move_running(&mut self, machines: &[usize], variant: &'static str) -> Verdict {
        self.shared.count(variant);
        machines.iter().try_for_each(|machine| self.update_url(*machine))?;
        self.demand("repair: a member does not list the new URLs", |run| {
            run.roster.iter().all(|member| {
                let replica = run.shared.process(*member).and_then(|it| it.serving(DEFAULT));
                let listed = replica.map(|it| machines_of(&it.members())).unwrap_or_default();
                machines.iter().all(|machine| listed.contains(&twin(*machine)))
            })
        })?;
        self.move_volumes(machines)
    }

    pub(super) fn move_volumes(&mut self, machines: &[usize]) -> Verdict {
        machines.iter().try_for_each(|machine| self.shut_down(*machine))?;
        for machine in machines {
            let volume = self.copy_to_twin(*machine);
            self.start_stray(volume)?;
            self.hand_to_twin(*machine);
        }
        Ok(())
    }

    /// Moves the volumes first. The cluster must serve before the URLs are updated.
    pub(super) fn move_stopped(&mut self, machines: &[usize], variant: &'static str) -> Verdict {
        self.shared.count(variant);
        self.move_volumes(machines)?;
        if self.rng.coin() {
            self.shared.count("old-address-silent");
            self.isolate(machines, self.elections(1000));
        }
        self.demand_quorum(&Vec::from_iter(machines.iter().copied().map(twin)))?;
        machines.iter().try_for_each(|machine| self.update_url(*machine))
    }

    /// Replaces a member with a copy of it that has run beside it, and so lacks its last entries.
    pub(super) fn adopt_copy(&mut self, machine: usize) -> Verdict {
        self.shared.count("copy-adopted");
        let copy = self.copy_to_twin(machine);
        self.start_beside(copy, false)?;
        self.shut_down(machine)?;
        self.shared.check_stray(twin(machine))?;
        self.hand_to_twin(machine);
        self.update_url(machine)
    }

    fn update_url(&mut self, from: usize) -> Verdict {
        self.change(Step::Update { from, to: twin(from) }, false).map(drop)
    }

    fn shut_down(&mut self, machine: usize) -> Verdict {
        self.machines[machine].is_enabled = false;
        self.stop(machine, Duration::ZERO).map(drop)
    }

    /// From now on the twin of a stopped machine is the member. The old volume is destroyed.
    fn hand_to_twin(&mut self, old: usize) {
        self.roster.retain(|machine| *machine != old);
        self.roster.push(twin(old));
        self.volumes.retain(|volume| !Rc::ptr_eq(volume, &self.machines[old].volume));
        let new = &mut self.machines[twin(old)];
        new.volume.is_stray.set(false);
        new.usual = founding(&self.roster);
        self.volumes.push(new.volume.clone());
    }

    /// Restarts a member behind a firewall that lets connections open in one direction only, or
    /// blocks the member's own URL. It must still get connected to all its peers.
    pub(super) fn raise_firewall(&mut self) -> Verdict {
        self.verify("repair: the cluster does not serve before a firewall", self.acknowledged())?;
        let (machine, all) = (self.pick(), self.roster.iter().copied());
        let (variant, rules): (_, Vec<_>) = match self.rng.below(3) {
            0 => ("no-dial-out", all.map(|to| (machine, to)).collect()),
            1 => ("no-dial-in", all.filter(|it| *it != machine).map(|it| (it, machine)).collect()),
            _ => ("no-dial-to-self", all.map(|it| (it, it)).collect()),
        };
        tracing::info!("firewall {variant} at m{machine}");
        self.shared.count(variant);
        let rules = rules.into_iter().map(|(from, to)| (from, peer_url(to)));
        self.shared.noise.firewall.replace(rules.collect());
        let restarted = if self.rng.coin() { vec![machine] } else { self.roster.clone() };
        restarted.into_iter().try_for_each(|it| self.restart(it))?;
        self.demand(&format!("repair: m{machine} lacks a link with {variant}"), |run| {
            (0..KEYSPACES.len()).all(|keyspace| {
                let replica = run.shared.process(machine).and_then(|it| it.replica(keyspace));
                replica.is_some_and(|it| it.peers().iter().all(|peer| peer.is_connected))
            })
        })?;
        self.inject_faults(4)?;
        self.shared.noise.firewall.take();
        Ok(())
    }
}
