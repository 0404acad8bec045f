//! Adds the records of a checkpoint or of another system to a store that is being loaded.

use std::sync::Arc;

use bytes::Bytes;

use super::Mvcc;
use super::bases::{BaseId, Stored};
use super::choice::patch_bytes;
use super::format::{Record, RecordBase, RecordValue};
use super::revision_log::{Entry, NO_RECORD, RecordId};
use super::tree::Position;
use super::value::ValueRef;
use super::view::Kind;
use crate::limits::SHARED_VALUE_BYTES_MIN;
use crate::patch::{Patch, is_patchable};
use crate::{LeaseId, Revision};

/// The bases of a stream, by their numbers.
#[derive(Debug, Default)]
pub(super) struct LoadedBases {
    /// Each has an id once a record of the store uses it.
    bases: Vec<(Bytes, Option<BaseId>)>,
    /// Patches are built into whole values while the store is smaller than this.
    pub(super) whole_below_bytes: u64,
}

impl Mvcc {
    /// Sets the current and the compacted revision of a store that is being loaded.
    pub(crate) fn load_revisions(&mut self, revision: Revision, compacted: Revision) {
        self.revision = revision;
        self.compacted = compacted;
        self.compaction.loaded(compacted);
    }

    /// Adds a record to a store that is being loaded, if `admit` returns true for it and the (kind,
    /// create revision, version) of the key's previous record.
    ///
    /// # Errors
    /// That of `admit`, or what is wrong with the record's patch.
    pub(super) fn load(
        &mut self,
        record: Record,
        bases: &mut LoadedBases,
        admit: impl FnOnce(&Record, Option<(Kind, Revision, i64)>) -> Result<bool, &'static str>,
    ) -> Result<(), &'static str> {
        let position = self.tree.locate(&self.keys, &record.key);
        let existing = self.tree.key_at(&position);
        let head = existing.map(|id| self.keys.get(id).head);
        let last = head.map(|head| self.log.get(head));
        if !admit(&record, last.map(|last| (last.kind, last.create, last.version)))? {
            return Ok(());
        }
        let Record { main, sub, kind, create, version, lease, key, value } = record;
        let value = match value {
            RecordValue::Whole(value) => self.load_whole(&position, &key, head, value),
            RecordValue::Shared(base, patch) => match self.load_shared(bases, &key, base, patch)? {
                Stored::Whole(value) => self.load_whole(&position, &key, head, value),
                shared @ Stored::Shared { .. } => shared,
            },
        };
        let live = kind == Kind::Put;
        let key = match existing {
            Some(id) => {
                self.tree.set_live(&position, live);
                id
            }
            None => {
                let id = self.add_key(key);
                self.tree.insert(&self.keys, position, id);
                if !live {
                    let position = self.tree.locate(&self.keys, &self.keys.get(id).bytes);
                    self.tree.set_live(&position, false);
                }
                id
            }
        };
        self.append(Entry { main, sub, key, kind, create, version, lease, value });
        Ok(())
    }

    /// The live keys that have a lease. This scans the revision log, so that the keys without a
    /// lease need not be read.
    pub(crate) fn leased_keys(&self) -> impl Iterator<Item = (LeaseId, &Bytes)> {
        let versions = self.log.iter_from(Revision(0), 0).map(|id| self.log.get(id));
        let leased = versions.filter(|it| it.next == NO_RECORD && it.lease != LeaseId(0));
        leased.map(|version| (version.lease, &self.keys.get(version.key).bytes))
    }

    /// Decides how to store a value that was loaded whole. Like the value of a put, it may become a
    /// patch, unless the store has sharing off.
    fn load_whole(
        &mut self,
        position: &Position,
        key: &[u8],
        last: Option<RecordId>,
        value: Bytes,
    ) -> Stored {
        self.share(position, key, &value).unwrap_or_else(|| {
            // A large value that equals the previous one shares its memory, as a put with
            // `ignore_value` did when it was applied.
            let last = last.filter(|_| value.len() >= SHARED_VALUE_BYTES_MIN);
            let last = last.and_then(|last| self.log.get(last).value.whole());
            Stored::Whole(last.filter(|last| **last == value).cloned().unwrap_or(value))
        })
    }

    fn load_shared(
        &mut self,
        loaded: &mut LoadedBases,
        key: &Bytes,
        base: RecordBase<Bytes>,
        patch: Option<Arc<[u8]>>,
    ) -> Result<Stored, &'static str> {
        let number = match base {
            RecordBase::Known(number) => number as usize,
            RecordBase::New(bytes) => {
                loaded.bases.push((bytes, None));
                loaded.bases.len() - 1
            }
        };
        let (bytes, id) = loaded.bases.get_mut(number).ok_or("an unknown base")?;
        let parsed = patch.as_deref().map(|patch| Patch::parse(patch, bytes.len())).transpose()?;
        if !is_patchable(bytes.len()) || parsed.is_some_and(|it| !is_patchable(it.value_bytes())) {
            return Err("a base or a patched value of an invalid size");
        }
        if self.stored_bytes() < loaded.whole_below_bytes {
            return Ok(Stored::Whole(ValueRef { bytes, patch: patch.as_ref() }.to_bytes()));
        }
        let base_bytes = if id.is_none() { bytes.len() } else { 0 };
        self.log.bases.count_change(base_bytes + patch_bytes(&patch));
        // A stream does not say which key a base comes from. The first key that uses the base
        // counts as its origin, until a key turns up whose value is the base itself.
        let base = *id.get_or_insert_with(|| self.log.bases.insert(bytes.clone(), key.clone()));
        if patch.is_none() {
            self.log.bases.set_origin(base, key.clone());
        }
        Ok(Stored::Shared { base, patch })
    }
}
