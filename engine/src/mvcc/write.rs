//! Write transactions (puts and deletes that share a revision), and loading from a checkpoint.

use bytes::Bytes;
use ringbolt_proto::mvccpb::KeyValue;

use super::Mvcc;
use super::format::Record;
use super::keys::KeyId;
use super::owned::owned;
use super::range::KeyRange;
use super::revision_log::{Entry, NO_RECORD};
use super::view::{Kind, Values};
use crate::limits::SHARED_VALUE_BYTES_MIN;
use crate::{LeaseId, Revision};

/// An open write transaction. Its reads see its own writes, and it borrows the store exclusively.
///
/// There is no rollback: once it has changed anything, the caller must call [`Write::finish`].
#[derive(Debug)]
pub struct Write<'a> {
    mvcc: &'a mut Mvcc,
    main: Revision,
    sub: u32,
    finished: bool,
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        let is_valid = self.finished || self.sub == 0 || std::thread::panicking();
        assert!(is_valid, "a write transaction was dropped without finish");
    }
}

impl Mvcc {
    /// Begins a write transaction at revision `revision() + 1`.
    pub fn begin(&mut self) -> Write<'_> {
        Write { main: self.revision.next(), sub: 0, finished: false, mvcc: self }
    }

    /// Sets the current and the compacted revision of a store that is being loaded.
    pub(super) fn load_revisions(&mut self, revision: Revision, compacted: Revision) {
        self.revision = revision;
        self.compacted = compacted;
        self.compaction.loaded(compacted);
    }

    /// Adds a record to a store that is being loaded, if `admit` returns true for it and the (kind,
    /// create revision, version) of the key's previous record.
    ///
    /// # Errors
    /// That of `admit`.
    pub(super) fn load(
        &mut self,
        record: Record,
        admit: impl FnOnce(&Record, Option<(Kind, Revision, i64)>) -> Result<bool, &'static str>,
    ) -> Result<(), &'static str> {
        let position = self.tree.locate(&self.keys, &record.key);
        let existing = self.tree.key_at(&position);
        let last = existing.map(|id| self.log.get(self.keys.get(id).head));
        if !admit(&record, last.map(|last| (last.kind, last.create, last.version)))? {
            return Ok(());
        }
        // A large value that equals the previous one shares its memory, as a put with
        // `ignore_value` did when it was applied.
        let shared =
            last.filter(|last| is_worth_sharing(last.value) && *last.value == record.value);
        let value = shared.map_or(record.value, |last| last.value.clone());
        let live = record.kind == Kind::Put;
        let id = match existing {
            Some(id) => {
                self.tree.set_live(&position, live);
                id
            }
            None => {
                let id = self.add_key(record.key);
                self.tree.insert(&self.keys, position, id);
                if !live {
                    let position = self.tree.locate(&self.keys, &self.keys.get(id).bytes);
                    self.tree.set_live(&position, false);
                }
                id
            }
        };
        self.append(Entry {
            main: record.main,
            sub: record.sub,
            key: id,
            kind: record.kind,
            create: record.create,
            version: record.version,
            lease: record.lease,
            value,
        });
        Ok(())
    }
}

/// True if a value is large enough to be worth comparing with its predecessor for sharing.
fn is_worth_sharing(value: &[u8]) -> bool {
    value.len() >= SHARED_VALUE_BYTES_MIN
}

impl Write<'_> {
    /// The revision that the transaction gets if it changes anything.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.main
    }

    /// True if the transaction has put or deleted a key.
    #[must_use]
    pub fn changed(&self) -> bool {
        self.sub > 0
    }

    /// The underlying store, for reads at older revisions from within the transaction.
    #[must_use]
    pub fn mvcc(&self) -> &Mvcc {
        self.mvcc
    }

    /// Returns the live version of `key`, including the transaction's own writes.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        self.mvcc.get(key, self.main)
    }

    /// Like [`Mvcc::count`], including the transaction's own writes.
    #[must_use]
    pub fn count(&self, range: &KeyRange) -> u64 {
        self.mvcc.count(range, self.main)
    }

    /// Like [`Mvcc::range`], including the transaction's own writes.
    #[must_use]
    pub fn range(&self, range: &KeyRange, limit: usize, values: Values) -> Vec<KeyValue> {
        self.mvcc.range(range, self.main, limit, values)
    }

    /// Writes a new version of `key` with a copy of `value`. Returns the lease of the replaced
    /// version, or `None` if the key was not live.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> Option<LeaseId> {
        self.put_shared(key, owned(value), lease)
    }

    /// Like [`Write::put`], but shares `value` with a version that is already in the store.
    /// Otherwise small requests with `ignore_value` could fill memory with copies of a large value.
    pub fn put_shared(&mut self, key: &[u8], value: Bytes, lease: LeaseId) -> Option<LeaseId> {
        assert!(!key.is_empty(), "an empty key is refused before it is proposed");
        let position = self.mvcc.tree.locate(&self.mvcc.keys, key);
        let previous = self.mvcc.tree.key_at(&position).and_then(|id| {
            let newest = self.mvcc.log.get(self.mvcc.keys.get(id).head);
            let is_live = newest.kind == Kind::Put;
            is_live.then_some((newest.create, newest.version + 1, newest.lease))
        });
        let id = match self.mvcc.tree.key_at(&position) {
            Some(id) => {
                if previous.is_none() {
                    self.mvcc.tree.set_live(&position, true);
                }
                id
            }
            None => {
                let id = self.mvcc.add_key(owned(key));
                self.mvcc.tree.insert(&self.mvcc.keys, position, id);
                id
            }
        };
        let (create, version) =
            previous.map_or((self.main, 1), |(create, version, _)| (create, version));
        let (main, sub, kind) = (self.main, self.next_sub(), Kind::Put);
        self.mvcc.append(Entry { main, sub, key: id, kind, create, version, lease, value });
        previous.map(|(.., lease)| lease)
    }

    /// Deletes `key` by appending a tombstone, and returns the version that was live. If the key is
    /// not live, changes nothing and returns `None`.
    pub fn delete(&mut self, key: &[u8]) -> Option<KeyValue> {
        let position = self.mvcc.tree.locate(&self.mvcc.keys, key);
        let id = self.mvcc.tree.key_at(&position)?;
        let previous = self.newest(id)?;
        self.mvcc.tree.set_live(&position, false);
        let entry = Entry {
            main: self.main,
            sub: self.next_sub(),
            key: id,
            kind: Kind::Delete,
            create: Revision(0),
            version: 0,
            lease: LeaseId(0),
            value: Bytes::new(),
        };
        self.mvcc.append(entry);
        Some(previous)
    }

    /// Ends the transaction and returns the store's revision, which advances if anything changed.
    pub fn finish(mut self) -> Revision {
        self.finished = true;
        if self.changed() {
            self.mvcc.revision = self.main;
        }
        self.mvcc.revision
    }

    /// Returns the key's newest version, or `None` if that is a tombstone.
    fn newest(&self, id: KeyId) -> Option<KeyValue> {
        let key = self.mvcc.keys.get(id);
        assert!(key.head != NO_RECORD, "M1");
        let version = self.mvcc.log.get(key.head);
        (version.kind == Kind::Put).then(|| KeyValue {
            key: key.bytes.clone(),
            create_revision: version.create.0,
            mod_revision: version.main.0,
            version: version.version,
            value: version.value.clone(),
            lease: version.lease.0,
        })
    }

    fn next_sub(&mut self) -> u32 {
        let sub = self.sub;
        self.sub = sub.checked_add(1).expect("a request holds fewer than 2^32 changes");
        sub
    }
}
