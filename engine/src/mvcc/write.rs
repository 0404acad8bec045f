//! Write transactions: puts and deletes that share a revision.

use std::cmp::{max_by_key, min_by_key};

use ringbolt_proto::mvccpb::KeyValue;

use super::bases::Stored;
use super::keys::KeyId;
use super::owned::owned;
use super::prefetch::PREFETCH_BATCH;
use super::range::KeyRange;
use super::revision_log::Entry;
use super::tree::{KeyIds, Position};
use super::view::{Kind, Values, VersionRef, live};
use super::{Mvcc, rebase};
use crate::limits::RANGE_COUNT_BACK_MAX;
use crate::{LeaseId, Revision};

/// A handle to the open write transaction. Its reads see its own writes.
///
/// The transaction outlives the handle, so that it can be done in slices. Until [`Write::finish`],
/// its records are above the store's revision, where no other reader looks. There is no rollback.
#[derive(Debug)]
pub struct Write<'a> {
    mvcc: &'a mut Mvcc,
    main: Revision,
}

/// What the open write transaction has done to the set of live keys.
#[derive(Debug, Default)]
pub(super) struct OpenKeys {
    pub(super) created: u64,
    pub(super) deleted: u64,
    /// The lowest and the highest key that it has deleted.
    span: Option<(KeyId, KeyId)>,
}

/// An upper bound on the number of live keys in `range` at the current revision. While a write
/// transaction is open, an exact count would have to go through all its changes.
#[must_use]
pub fn count_max(mvcc: &Mvcc, range: &KeyRange) -> u64 {
    let (live, key) = (mvcc.tree.count(&mvcc.keys, range), |id| &mvcc.keys.get(id).bytes);
    let overlaps = mvcc.open_keys.span.is_some_and(|(low, high)| {
        range.contains(key(low)) || (key(low)..=key(high)).contains(&&range.start)
    });
    if !overlaps {
        return live;
    }
    match mvcc.tree.walk(&mvcc.keys, range).take(RANGE_COUNT_BACK_MAX).count() {
        RANGE_COUNT_BACK_MAX => live + mvcc.open_keys.deleted,
        indexed => indexed as u64,
    }
}

impl Mvcc {
    /// Begins the write transaction at revision `revision() + 1`, or continues it.
    pub fn begin(&mut self) -> Write<'_> {
        Write { main: self.revision.next(), mvcc: self }
    }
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
        self.sub() > 0
    }

    /// The sub revision of its next put or delete.
    #[must_use]
    pub fn sub(&self) -> u32 {
        self.mvcc.open_changes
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
        assert!(!key.is_empty(), "an empty key is refused before it is proposed");
        let position = self.mvcc.tree.locate(&self.mvcc.keys, key);
        let shared = self.mvcc.share(&position, key, value);
        self.put_at(position, key, shared.unwrap_or_else(|| Stored::Whole(owned(value))), lease)
    }

    /// Like [`Write::put`], with the value of the live version, whose memory it shares. Otherwise
    /// small requests with `ignore_value` could fill memory with copies of a large value.
    pub fn put_again(&mut self, key: &[u8], lease: LeaseId) -> Option<LeaseId> {
        let position = self.mvcc.tree.locate(&self.mvcc.keys, key);
        let id = self.mvcc.tree.key_at(&position).expect("the key's existence was checked");
        let record = self.mvcc.keys.get(id).head;
        let value = match rebase::may_share(self.mvcc, key, record) {
            true => self.mvcc.log.stored(record).clone(),
            false => Stored::Whole(self.mvcc.log.get(record).value.to_bytes()),
        };
        self.put_at(position, key, value, lease)
    }

    #[inline]
    fn put_at(
        &mut self,
        position: Position,
        key: &[u8],
        value: Stored,
        lease: LeaseId,
    ) -> Option<LeaseId> {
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
        self.mvcc.open_keys.created += u64::from(previous.is_none());
        let (create, version) =
            previous.map_or((self.main, 1), |(create, version, _)| (create, version));
        let (main, sub, kind) = (self.main, self.next_sub(), Kind::Put);
        self.mvcc.append(Entry { main, sub, key: id, kind, create, version, lease, value });
        previous.map(|(.., lease)| lease)
    }

    /// Deletes `key`, and returns the version that was live.
    pub fn delete(&mut self, key: &[u8]) -> Option<KeyValue> {
        let mut previous = None;
        self.delete_keys([key], |version| previous = Some(version.to_kv(Values::Full)));
        previous
    }

    /// Deletes those of a few ascending `keys` that are live, and calls `read` with each deleted
    /// version.
    pub fn delete_keys<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        read: impl FnMut(VersionRef<'_>),
    ) {
        let mut ids = KeyIds::new();
        self.mvcc.tree.delete_keys(&self.mvcc.keys, keys, &mut ids);
        self.append_tombstones(&ids, read);
    }

    /// Like `delete_keys`, for up to `count_max` of the first live keys of `range`. Returns the
    /// number deleted, which is 0 only if the range has no live key.
    pub fn delete_first(
        &mut self,
        range: &KeyRange,
        count_max: usize,
        read: impl FnMut(VersionRef<'_>),
    ) -> usize {
        let mut ids = KeyIds::new();
        self.mvcc.tree.delete_first(&self.mvcc.keys, range, count_max, &mut ids);
        self.append_tombstones(&ids, read);
        ids.len()
    }

    fn append_tombstones(&mut self, ids: &[KeyId], mut read: impl FnMut(VersionRef<'_>)) {
        let (Some(&first), Some(&last)) = (ids.first(), ids.last()) else { return };
        let Mvcc { keys, open_keys, .. } = &mut *self.mvcc;
        let (low, high) = open_keys.span.unwrap_or((first, last));
        let key = |id: &KeyId| &keys.get(*id).bytes;
        open_keys.span = Some((min_by_key(low, first, key), max_by_key(high, last, key)));
        open_keys.deleted += ids.len() as u64;
        for batch in ids.chunks(PREFETCH_BATCH) {
            if batch.len() > 1 {
                self.mvcc.prefetch_newest(batch, Values::KeysOnly);
                // Also prefetch the header of each patch, which has the value's size, and the end
                // of each key.
                let keys = batch.iter().map(|id| self.mvcc.keys.get(*id));
                let loads = keys.map(|key| {
                    let patch = self.mvcc.log.value(key.head).patch.and_then(|it| it.first());
                    patch.unwrap_or(&0) ^ key.bytes.last().unwrap_or(&0)
                });
                std::hint::black_box(loads.fold(0, |all, one| all ^ one));
            }
            for &id in batch {
                let key = self.mvcc.keys.get(id);
                read(live(key, &self.mvcc.log.get(key.head)).expect("MV2: its live bit was set"));
                let entry = Entry {
                    main: self.main,
                    sub: self.next_sub(),
                    key: id,
                    kind: Kind::Delete,
                    create: Revision(0),
                    version: 0,
                    lease: LeaseId(0),
                    value: Stored::default(),
                };
                self.mvcc.append(entry);
            }
        }
    }

    /// Ends the transaction and returns the store's revision, which advances if anything changed.
    pub fn finish(self) -> Revision {
        self.mvcc.open_keys = OpenKeys::default();
        if std::mem::take(&mut self.mvcc.open_changes) > 0 {
            self.mvcc.revision = self.main;
        }
        self.mvcc.revision
    }

    fn next_sub(&mut self) -> u32 {
        let sub = self.sub();
        self.mvcc.open_changes = sub.checked_add(1).expect("a request has fewer than 2^32 changes");
        sub
    }
}
