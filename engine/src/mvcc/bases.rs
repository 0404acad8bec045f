//! How records store their values, and the table of the bases that they share.
//!
//! A *base* is a value against which other values are stored as patches. It is immutable and never
//! itself a patch. It is freed with the last record that uses it. A base is an *orphan* once no
//! record has it as its own value: only patches still need it then.
//!
//! Invariant BA1, checked by [`Bases::check`]: all counts and totals equal those of the records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::arena::Arena;
use super::revision_log::FullRevision;
use super::value::ValueRef;

/// An index into the table. The ids of freed bases are reused.
pub(super) type BaseId = u32;

/// Bytes accounted per base in addition to its value: its entry and allocator overhead.
pub(super) const BASE_BYTES: u64 = 144;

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

/// Identifies a base uniquely, even after its id has been reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BaseName {
    pub(super) id: BaseId,
    /// Counts up from 1.
    serial: u64,
}

#[derive(Debug, Default)]
struct Base {
    bytes: Bytes,
    /// The key whose value this is or was.
    origin: Bytes,
    serial: u64,
    /// The number of records that use the base. `owners` counts those without a patch, whose value
    /// is the base itself.
    uses: u32,
    owners: u32,
    /// How many of the `uses` are the newest record of their key.
    heads: u32,
    /// Whether its size has been added to the size of the history, which happens once, when no
    /// key's newest record uses it any more.
    is_history: bool,
    /// The peak of `uses`, reset whenever `uses` falls to half of the peak. `changed_in` is the
    /// rebase pass in which the base last counted as changed, which makes the next pass look at the
    /// values that use the base.
    uses_max: u32,
    changed_in: u16,
    /// The epoch in which the base last became an orphan.
    orphaned_in: u64,
    successor: Successor,
}

/// The base that takes over the patches of an orphan in a defragmentation.
#[derive(Clone, Copy, Debug, Default)]
enum Successor {
    #[default]
    Unknown,
    /// The version whose patch copies the most from the orphan. The new base will be made from it.
    Heir {
        version: FullRevision,
        copied_bytes: u32,
    },
    Base(BaseName),
}

/// Sums over the bases and over the records that use one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) bases: u64,
    pub(super) base_bytes: u64,
    pub(super) records: u64,
    /// The total size of the values of the records that use a base. `patch_bytes` is the total size
    /// of their patches.
    pub(super) value_bytes: u64,
    pub(super) patch_bytes: u64,
}

/// The table of bases.
#[derive(Debug, Default)]
pub(super) struct Bases {
    table: Arena<Base>,
    last_serial: u64,
    epoch: u64,
    /// Orphans of epochs below this are *retired*: a defragmentation is replacing them.
    retired_below: u64,
    /// The number of the current or last rebase, which may wrap.
    pass: u16,
    /// The stored size of what has changed since that rebase began, which decides when the next is
    /// due. Values that resemble no other do not count.
    changed_bytes: u64,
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
    /// The memory that the store takes, given `logical_bytes`, its size with every value counted in
    /// full.
    #[inline]
    pub(super) fn stored_bytes(&self, logical_bytes: u64) -> u64 {
        let stored = self.patch_bytes + self.base_bytes + BASE_BYTES * self.bases;
        logical_bytes - self.value_bytes + stored
    }
}

impl Bases {
    /// Frees up to `count` bases of a [`super::Discarded`] store. Returns false if none was left.
    pub(super) fn drop_some(&mut self, count: usize) -> bool {
        self.table.drop_last(count)
    }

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

    pub(super) fn origin(&self, id: BaseId) -> &Bytes {
        &self.table.get(id).origin
    }

    pub(super) fn set_origin(&mut self, id: BaseId, origin: Bytes) {
        self.table.get_mut(id).origin = origin;
    }

    /// The value and the origin key of the base in slot `id`, which the caller may only replace by
    /// copies of the same bytes. `None` beyond the last slot.
    pub(super) fn bytes_mut(&mut self, id: BaseId) -> Option<[&mut Bytes; 2]> {
        let base = self.table.has_slot(id).then(|| self.table.get_mut(id))?;
        Some([&mut base.bytes, &mut base.origin])
    }

    pub(super) fn name(&self, id: BaseId) -> BaseName {
        BaseName { id, serial: self.table.get(id).serial }
    }

    /// Adds a base. The caller must give it to a record before any record is removed.
    pub(super) fn insert(&mut self, bytes: Bytes, origin: Bytes) -> BaseId {
        self.last_serial += 1;
        self.totals.bases += 1;
        self.totals.base_bytes += bytes.len() as u64;
        let (serial, changed_in, orphaned_in) = (self.last_serial, self.pass, self.epoch);
        self.table.insert(Base {
            bytes,
            origin,
            serial,
            changed_in,
            orphaned_in,
            ..Base::default()
        })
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
        base.uses_max = base.uses_max.max(base.uses);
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
        } else if base.uses <= base.uses_max / 2 {
            // The base has lost half of its uses, and the rest may not be worth it. Mark it for the
            // next rebase.
            base.uses_max = base.uses;
            if std::mem::replace(&mut base.changed_in, self.pass) != self.pass {
                self.changed_bytes += base.bytes.len() as u64;
            }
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

    pub(super) fn uses(&self, id: BaseId) -> usize {
        self.table.get(id).uses as usize
    }

    /// The memory that a stored value takes: its own bytes, plus the size of its base divided by
    /// the number of records that use the base.
    pub(super) fn cost_bytes(&self, stored: &Stored) -> usize {
        let part = stored.base().map_or(0, |id| self.bytes(id).len() / self.uses(id));
        stored.own_bytes().len() + part
    }

    pub(super) fn changed_bytes(&self) -> u64 {
        self.changed_bytes
    }

    /// Counts a new value that resembles others towards the next rebase.
    pub(super) fn count_change(&mut self, stored_bytes: usize) {
        self.changed_bytes += stored_bytes as u64;
    }

    /// Makes the next rebase look at the values of a base.
    pub(super) fn mark_changed(&mut self, id: BaseId, stored_bytes: u64) {
        self.table.get_mut(id).changed_in = self.pass;
        self.changed_bytes += stored_bytes;
    }

    pub(super) fn begin_pass(&mut self) {
        (self.pass, self.changed_bytes) = (self.pass.wrapping_add(1), 0);
    }

    /// Whether the base has changed since the rebase before the current one began.
    pub(super) fn has_changed(&self, id: BaseId) -> bool {
        self.pass.wrapping_sub(self.table.get(id).changed_in) <= 1
    }

    pub(super) fn is_orphan(&self, id: BaseId) -> bool {
        self.table.get(id).owners == 0
    }

    /// Retires all bases that are orphans now.
    pub(super) fn retire_orphans(&mut self) {
        self.epoch += 1;
        self.retired_below = self.epoch;
    }

    pub(super) fn end_retirement(&mut self) {
        self.retired_below = 0;
    }

    pub(super) fn is_retired(&self, id: BaseId) -> bool {
        self.is_orphan(id) && self.table.get(id).orphaned_in < self.retired_below
    }

    /// Makes a version the heir of the base `id`, from which its replacement will be made, unless
    /// another version copies more from the base.
    pub(super) fn offer_heir(&mut self, id: BaseId, version: FullRevision, copied_bytes: usize) {
        // Keep a usable successor that an interrupted defragmentation has left.
        if self.successor(id).is_some_and(|successor| !self.is_orphan(successor)) {
            return;
        }
        let copied_bytes = u32::try_from(copied_bytes).expect("a patched value is small");
        let successor = &mut self.table.get_mut(id).successor;
        if !matches!(*successor, Successor::Heir { copied_bytes: most, .. } if most >= copied_bytes)
        {
            *successor = Successor::Heir { version, copied_bytes };
        }
    }

    pub(super) fn take_heir(&mut self, id: BaseId) -> Option<FullRevision> {
        let successor = &mut self.table.get_mut(id).successor;
        let Successor::Heir { version, .. } = *successor else { return None };
        *successor = Successor::Unknown;
        Some(version)
    }

    /// The successor of a retired base, if it has one that may still be used.
    pub(super) fn successor(&self, id: BaseId) -> Option<BaseId> {
        let Successor::Base(name) = self.table.get(id).successor else { return None };
        (self.name(name.id) == name && !self.is_retired(name.id)).then_some(name.id)
    }

    pub(super) fn set_successor(&mut self, id: BaseId, successor: BaseId) {
        self.table.get_mut(id).successor = Successor::Base(self.name(successor));
    }

    /// Checks BA1 against the values of all records, each with whether it is its key's newest.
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
            assert_eq!([base.uses, base.owners, base.heads], *counted, "BA1");
            totals.bases += 1;
            totals.base_bytes += base.bytes.len() as u64;
        }
        assert_eq!((totals, counts.len()), (self.totals, self.table.len()), "BA1");
    }
}
