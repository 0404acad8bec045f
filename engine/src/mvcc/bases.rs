//! How records store their values, and the table of the bases that they share.
//!
//! A base is immutable and never itself a patch. It is freed with the last record that uses it. A
//! base is an *orphan* once no record has it as its own value: only patches keep it then.
//!
//! Invariant B1, checked by [`Bases::check`]: all counts and totals equal those of the records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::arena::Arena;
use super::value::ValueRef;

/// An index into the table. The ids of freed bases are reused.
pub(super) type BaseId = u32;

/// Bytes accounted per base in addition to its value: its entry and allocator overhead.
const BASE_BYTES: u64 = 112;

/// The value of a record.
#[derive(Clone, Debug)]
pub(super) enum Stored {
    Whole(Bytes),
    /// Without a patch, the value is the base itself.
    Shared {
        base: BaseId,
        patch: Option<Arc<[u8]>>,
    },
}

/// Names a base for good, unlike its id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BaseName {
    pub(super) id: BaseId,
    /// Counts up from 1.
    serial: u64,
}

#[derive(Debug, Default)]
struct Base {
    bytes: Bytes,
    serial: u64,
    /// The records that use the base, and those of them that have no patch.
    uses: u32,
    owners: u32,
    /// Those that are the newest record of their key.
    heads: u32,
    /// Whether its size has been counted as history, which happens once.
    is_history: bool,
    /// The epoch in which it last became an orphan.
    orphaned_in: u64,
    /// The base that takes over the patches of a retired one.
    successor: BaseName,
}

/// Sums over the bases and over the records that use one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) bases: u64,
    pub(super) base_bytes: u64,
    pub(super) records: u64,
    /// The size of the values of those records, and of their patches.
    pub(super) value_bytes: u64,
    pub(super) patch_bytes: u64,
}

/// The table of bases.
#[derive(Debug, Default)]
pub(super) struct Bases {
    table: Arena<Base>,
    last_serial: u64,
    /// Orphans of earlier epochs are *retired*: no new patch may use them.
    epoch: u64,
    totals: Totals,
}

impl Default for Stored {
    fn default() -> Stored {
        Stored::Whole(Bytes::new())
    }
}

impl Stored {
    #[inline]
    pub(super) fn base(&self) -> Option<BaseId> {
        match self {
            Stored::Whole(_) => None,
            Stored::Shared { base, .. } => Some(*base),
        }
    }

    /// The bytes that belong to the record alone.
    #[inline]
    pub(super) fn own_bytes(&self) -> &[u8] {
        match self {
            Stored::Whole(bytes) => bytes,
            Stored::Shared { patch, .. } => patch.as_deref().unwrap_or_default(),
        }
    }
}

impl Totals {
    /// What is left of `logical_bytes`, which counts every value in full, in memory.
    #[inline]
    pub(super) fn stored_bytes(&self, logical_bytes: u64) -> u64 {
        let stored = self.patch_bytes + self.base_bytes + BASE_BYTES * self.bases;
        logical_bytes - self.value_bytes + stored
    }
}

impl Bases {
    #[inline]
    pub(super) fn totals(&self) -> &Totals {
        &self.totals
    }

    #[inline]
    pub(super) fn view<'a>(&'a self, stored: &'a Stored) -> ValueRef<'a> {
        match stored {
            Stored::Whole(bytes) => bytes.into(),
            Stored::Shared { base, patch } => {
                ValueRef { bytes: self.bytes(*base), patch: patch.as_ref() }
            }
        }
    }

    #[inline]
    pub(super) fn bytes(&self, id: BaseId) -> &Bytes {
        &self.table.get(id).bytes
    }

    pub(super) fn name(&self, id: BaseId) -> BaseName {
        BaseName { id, serial: self.table.get(id).serial }
    }

    /// Adds a base. The caller must give it to a record before any record is removed.
    pub(super) fn insert(&mut self, bytes: Bytes) -> BaseId {
        self.last_serial += 1;
        self.totals.bases += 1;
        self.totals.base_bytes += bytes.len() as u64;
        let (serial, orphaned_in) = (self.last_serial, self.epoch);
        self.table.insert(Base { bytes, serial, orphaned_in, ..Base::default() })
    }

    /// Counts the value of a new record.
    #[inline]
    pub(super) fn hold(&mut self, stored: &Stored) {
        let Stored::Shared { base, patch } = stored else { return };
        self.totals.records += 1;
        self.totals.value_bytes += self.view(stored).len() as u64;
        self.totals.patch_bytes += stored.own_bytes().len() as u64;
        let base = self.table.get_mut(*base);
        base.uses += 1;
        base.owners += u32::from(patch.is_none());
    }

    /// Undoes [`Bases::hold`], and frees the base with its last use.
    #[inline]
    pub(super) fn release(&mut self, stored: &Stored) {
        let Stored::Shared { base: id, patch } = stored else { return };
        self.totals.records -= 1;
        self.totals.value_bytes -= self.view(stored).len() as u64;
        self.totals.patch_bytes -= stored.own_bytes().len() as u64;
        let base = self.table.get_mut(*id);
        base.uses -= 1;
        if patch.is_none() {
            (base.owners, base.orphaned_in) = (base.owners - 1, self.epoch);
        }
        if base.uses == 0 {
            self.totals.bases -= 1;
            self.totals.base_bytes -= self.table.remove(*id).bytes.len() as u64;
        }
    }

    /// Counts a held value as that of a key's newest record.
    #[inline]
    pub(super) fn hold_head(&mut self, stored: &Stored) {
        if let Stored::Shared { base, .. } = stored {
            self.table.get_mut(*base).heads += 1;
        }
    }

    /// Undoes [`Bases::hold_head`]. Returns the size of the base if only history keeps it now.
    #[inline]
    pub(super) fn release_head(&mut self, id: BaseId) -> u64 {
        let base = self.table.get_mut(id);
        base.heads -= 1;
        if base.heads > 0 || std::mem::replace(&mut base.is_history, true) {
            return 0;
        }
        BASE_BYTES + base.bytes.len() as u64
    }

    /// Retires all bases that are orphans now.
    pub(super) fn retire_orphans(&mut self) {
        self.epoch += 1;
    }

    pub(super) fn is_retired(&self, id: BaseId) -> bool {
        let base = self.table.get(id);
        base.owners == 0 && base.orphaned_in < self.epoch
    }

    /// The successor of a retired base, if it has one that may still be used.
    pub(super) fn successor(&self, id: BaseId) -> Option<BaseId> {
        let name = self.table.get(id).successor;
        let is_usable = name.serial > 0 && self.name(name.id) == name && !self.is_retired(name.id);
        is_usable.then_some(name.id)
    }

    pub(super) fn set_successor(&mut self, id: BaseId, successor: BaseId) {
        self.table.get_mut(id).successor = self.name(successor);
    }

    /// Checks B1 against the values of all records, each with whether it is its key's newest.
    pub(super) fn check<'a>(&self, values: impl Iterator<Item = (&'a Stored, bool)>) {
        let (mut counts, mut totals) = (BTreeMap::<BaseId, [u32; 3]>::new(), Totals::default());
        for (stored, is_head) in values {
            let Stored::Shared { base, patch } = stored else { continue };
            let [uses, owners, heads] = counts.entry(*base).or_default();
            (*uses, *owners) = (*uses + 1, *owners + u32::from(patch.is_none()));
            *heads += u32::from(is_head);
            totals.records += 1;
            totals.value_bytes += self.view(stored).len() as u64;
            totals.patch_bytes += stored.own_bytes().len() as u64;
        }
        for (id, counted) in &counts {
            let base = self.table.get(*id);
            assert_eq!([base.uses, base.owners, base.heads], *counted, "B1");
            totals.bases += 1;
            totals.base_bytes += base.bytes.len() as u64;
        }
        assert_eq!((totals, counts.len()), (self.totals, self.table.len()), "B1");
    }
}
