//! Write transactions: puts and deletes that share a revision.

use ringbolt_proto::mvccpb::KeyValue;

use super::bases::Stored;
use super::owned::owned;
use super::range::KeyRange;
use super::revision_log::Entry;
use super::tree::Position;
use super::view::{Kind, Values, VersionRef, live};
use super::{Mvcc, rebase};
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

    /// The sub revision of its next put or delete.
    #[must_use]
    pub fn sub(&self) -> u32 {
        self.sub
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
        let (create, version) =
            previous.map_or((self.main, 1), |(create, version, _)| (create, version));
        let (main, sub, kind) = (self.main, self.next_sub(), Kind::Put);
        self.mvcc.append(Entry { main, sub, key: id, kind, create, version, lease, value });
        previous.map(|(.., lease)| lease)
    }

    /// Deletes `key`, and returns the version that was live.
    pub fn delete(&mut self, key: &[u8]) -> Option<KeyValue> {
        self.delete_with(key, |version| version.to_kv(Values::Full))
    }

    /// Deletes `key` by appending a tombstone, and returns what `read` makes of the version that
    /// was live. If the key is not live, changes nothing and returns `None`.
    pub fn delete_with<T>(
        &mut self,
        key: &[u8],
        read: impl FnOnce(VersionRef<'_>) -> T,
    ) -> Option<T> {
        let position = self.mvcc.tree.locate(&self.mvcc.keys, key);
        let id = self.mvcc.tree.key_at(&position)?;
        let key = self.mvcc.keys.get(id);
        let previous = read(live(key, &self.mvcc.log.get(key.head))?);
        self.mvcc.tree.set_live(&position, false);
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

    fn next_sub(&mut self) -> u32 {
        let sub = self.sub;
        self.sub = sub.checked_add(1).expect("a request holds fewer than 2^32 changes");
        sub
    }
}
