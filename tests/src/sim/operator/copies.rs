//! The checker `last copy`: every acknowledged write must be in a running member or in some file,
//! unless its last copy was removed by the operator, by damage, or by a loss that the fsync mode
//! allows.
//!
//! Unmounted volumes count as copies, and so do files that a member has set aside. A keyspace in
//! memory mode promises no copy.
//!
//! Once other copies are gone, a write may be left only in the uncommitted tail of a log, which
//! Raft may replace. Such a write must survive only if a start has loaded it into the state of some
//! volume. The same holds for a write that a quorum lacks after a start from old copies: to the
//! other members, it looks like one that was never committed (`docs/decisions/histories.md`).

use std::collections::BTreeSet;

use ringbolt_io::sim::World;

use super::lineage::WriteId;
use super::options::KEYSPACES;
use super::process::Shared;
use super::run::Run;
use super::volume::Volume;
use crate::sim::oracle::Verdict;
use crate::sim::store::Mode;

/// The acknowledged writes of one keyspace.
#[derive(Default)]
pub(super) struct Ledger {
    /// The writes that had a copy at the last audit, or were acknowledged after it.
    pub(super) writes: BTreeSet<WriteId>,
    /// The writes before this one may have lost copies through no fault of the engine.
    exposed_before: WriteId,
    /// The writes that a quorum has lacked after a start from old copies.
    outvoted: BTreeSet<WriteId>,
}

impl Ledger {
    /// Records the writes that a majority of the `mounted` volumes lacks.
    pub(super) fn note_outvoted(&mut self, world: &World, keyspace: usize, mounted: &[&Volume]) {
        let mut lacked = vec![self.writes.clone(); mounted.len()];
        for (volume, writes) in mounted.iter().zip(&mut lacked) {
            volume.find(world, keyspace, writes);
        }
        let lacking = |write| lacked.iter().filter(|writes| writes.contains(write)).count();
        self.outvoted.extend(self.writes.iter().filter(|it| 2 * lacking(*it) > mounted.len()));
    }

    fn is_exposed(&self, write: WriteId) -> bool {
        write < self.exposed_before || self.outvoted.contains(&write)
    }
}

impl Shared {
    /// Records that the writes so far may have lost copies through no fault of the engine: by the
    /// operator, by damage or by a loss that the fsync mode allows.
    pub(super) fn expose(&self, keyspace: usize) {
        let book = &mut *self.books[keyspace].borrow_mut();
        book.ledger.exposed_before = book.lineage.next_write();
    }
}

impl Run {
    /// Checks that every acknowledged write still has a copy.
    pub(super) fn audit(&self) -> Verdict {
        self.shared.count("audits");
        for (keyspace, name) in KEYSPACES.into_iter().enumerate() {
            let gone = self.write_off(keyspace);
            if gone.is_empty() {
                continue;
            }
            let book = self.shared.books[keyspace].borrow();
            let loaded = |volume: &Volume| volume.trails[keyspace].borrow().loaded.clone();
            let states = self.volumes.iter().flat_map(|volume| loaded(volume));
            let held: BTreeSet<_> =
                states.flat_map(|at| book.lineage.steps(at)).map(|it| it.0).collect();
            let is_owed = |it: &&WriteId| !book.ledger.is_exposed(**it) || held.contains(it);
            let owed: Vec<_> = gone.iter().filter(is_owed).map(|write| write.0).collect();
            if let Some(first) = owed.first() {
                let count = owed.len();
                return Err(format!(
                    "last copy: {count} acknowledged writes of {name} are gone, from {first} on"
                ));
            }
            self.shared.count("lost-by-operator");
        }
        Ok(())
    }

    /// Takes the writes that have no copy out of the ledger, and returns them.
    pub(super) fn write_off(&self, keyspace: usize) -> BTreeSet<WriteId> {
        if self.shared.settings.modes[keyspace] == Mode::Memory {
            return BTreeSet::new();
        }
        let book = &mut *self.shared.books[keyspace].borrow_mut();
        let mut gone = book.ledger.writes.clone();
        for process in self.shared.processes.borrow().iter().flatten() {
            if process.replica(keyspace).is_some() {
                let at = process.volume.trails[keyspace].borrow().current;
                book.lineage.steps(at).for_each(|(write, _)| _ = gone.remove(&write));
            }
        }
        for volume in self.volumes.iter().rev() {
            if !gone.is_empty() {
                volume.find(&self.world, keyspace, &mut gone);
            }
        }
        book.ledger.writes.retain(|write| !gone.contains(write));
        gone
    }
}
