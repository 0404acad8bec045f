//! [`Mvcc`]: combines the key table, the B+tree and the revision log, and serves reads.
//!
//! Invariants, checked by [`Mvcc::check`]:
//! - MV1: a key is in the table and the tree if and only if it has a record in the revision log.
//! - MV2: a key's live bit in the tree is set if and only if its newest record is a put.
//! - MV3: no record is above the current revision, except those of the open write transaction.
//! - MV4: the accounted sizes equal the sums over all keys and records.
//! - MV5: a put that follows a put has the same create revision and the next version. Any other put
//!   creates the key, unless compaction has removed its predecessor.
//! - MV6: a key and its leaf know of the last revision that created or deleted the key.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_proto::mvccpb::KeyValue;

use super::boundaries::Boundaries;
use super::chain::version_at;
use super::compaction::Compaction;
use super::count::count_back;
use super::format::{RECORD_HEADER_BYTES, SHARED_RECORD_BYTES};
use super::history::{ObsoleteBytes, Size};
use super::keys::{Key, KeyId, Keys};
use super::prefetch::PrefetchingWalk;
use super::range::KeyRange;
use super::rebase::Rebase;
use super::revision_log::{Entry, NO_RECORD, RecordId, RevisionLog, Version};
use super::scan::ScanCursor;
use super::sharing::Sharing;
use super::stream::ExportForm;
use super::tally::Tally;
use super::tree::Tree;
use super::view::{EventRef, Kind, Values, VersionRef, live};
use super::write::OpenKeys;
use crate::limits::DISK_TOMBSTONE_KEY_BYTES_MAX;
use crate::{Reason, Revision};

/// Bytes accounted per record in addition to its value: the record and allocator overhead.
pub(super) const RECORD_BYTES: u64 = 80;
/// Bytes accounted per key in addition to the key itself: table, tree and allocator overhead.
pub(super) const KEY_BYTES: u64 = 80;
/// What `dbSize` counts for a put beside its value. In etcd's file, a put takes at least 41 bytes
/// beside its key and value: 16 in the page's table, 17 for the revision, and 8 for its fields.
const DB_PUT_BYTES: u64 = 40;

/// The in-memory multi-version key-value store of one keyspace.
///
/// It lives on one core and has one writer. Each read names the revision to read at, so a long read
/// can be split into steps with writes in between.
#[derive(Debug)]
pub struct Mvcc {
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) keys: Keys,
    pub(super) tree: Tree,
    pub(super) log: RevisionLog,
    pub(super) size: u64,
    db_size: u64,
    /// The total size of all records in a checkpoint stream without patches.
    pub(super) stream_bytes: u64,
    /// The total length of the keys in `keys`.
    key_bytes: u64,
    pub(super) history: ObsoleteBytes,
    pub(super) sharing: Sharing,
    pub(crate) boundaries: Boundaries,
    pub(super) rebase: Rebase,
    pub(super) compaction: Compaction,
    pub(super) tallies: Vec<Tally>,
    /// The main revision of the last record. Exceeds `revision` during a write transaction.
    pub(super) written: Revision,
    /// The puts and deletes of the open write transaction.
    pub(crate) open_changes: u32,
    pub(super) open_keys: OpenKeys,
    /// The last revision that was reached without events, by an import or a fence; 0 if none.
    pub(crate) jumped_to: Revision,
    /// The revision of the empty record of etcdutl's `--bump-revision`, if an import has found one.
    /// `keeps_bump` says whether it is hashed and exported; see [`Mvcc::bump`].
    pub(crate) imported_bump: Option<Revision>,
    pub(crate) keeps_bump: bool,
    /// Whether the keys have been freed to make room for a snapshot, so that only the revision
    /// numbers are left; see `State::unload`.
    pub(crate) is_unloaded: bool,
}

impl Default for Mvcc {
    fn default() -> Mvcc {
        Mvcc::new()
    }
}

impl Mvcc {
    /// Creates an empty store at revision 1.
    #[must_use]
    pub fn new() -> Mvcc {
        Mvcc {
            revision: Revision::FIRST,
            compacted: Revision::NEVER,
            keys: Keys::default(),
            tree: Tree::new(),
            log: RevisionLog::default(),
            size: 0,
            db_size: 0,
            stream_bytes: 0,
            key_bytes: 0,
            history: ObsoleteBytes::default(),
            sharing: Sharing::default(),
            boundaries: Boundaries::default(),
            rebase: Rebase::default(),
            compaction: Compaction::default(),
            tallies: Vec::new(),
            written: Revision(0),
            open_changes: 0,
            open_keys: OpenKeys::default(),
            imported_bump: None,
            keeps_bump: false,
            is_unloaded: false,
            jumped_to: Revision(0),
        }
    }

    /// The current revision, which excludes an open write transaction.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compacted revision; -1 if the store was never compacted.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// The *logical* size of keys, values and history, which counts every value in full. It falls
    /// as compaction removes versions in the background, so it can differ between members, and
    /// apply must not depend on it.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size
    }

    /// This store's part of `dbSize`: every put with its whole value, and each key once.
    ///
    /// Tombstones do not count, nor does a key that has only its tombstone left. A compaction keeps
    /// the tombstones of its own revision, so they could otherwise keep an emptied store full.
    #[must_use]
    pub fn db_size_bytes(&self) -> u64 {
        self.db_size
    }

    /// The *stored* size: what keys, values and history take in memory, with patches and bases as
    /// they are.
    #[inline]
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.log.bases.totals().stored_bytes(self.size)
    }

    /// The logical size of what a compaction at the current revision would free: superseded
    /// versions and tombstones, but no live key.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        self.history.bytes()
    }

    /// The revision to compact at so that at most `bytes` of history remain, and not much less.
    /// `None` if there is no more history than that.
    #[must_use]
    pub fn compaction_keeping(&self, bytes: u64) -> Option<Revision> {
        let at = self.history.revision_keeping(bytes);
        (self.history_bytes() > bytes && at > self.compacted).then_some(at)
    }

    /// An upper bound on the record bytes of an export in this form that starts now. It includes
    /// compacted versions that have not been removed yet.
    #[inline]
    #[must_use]
    pub fn export_bytes_max(&self, form: ExportForm) -> u64 {
        let totals = self.log.bases.totals();
        let shared = totals.patch_bytes + totals.base_bytes + SHARED_RECORD_BYTES * totals.records;
        match form {
            ExportForm::Whole => self.stream_bytes,
            ExportForm::Patched => self.stream_bytes - totals.value_bytes + shared,
        }
    }

    /// How much an export grows by tombstones if up to `count_max` live keys of the average length
    /// are deleted. At most `DISK_TOMBSTONE_KEY_BYTES_MAX` of each key count.
    #[must_use]
    pub fn tombstone_bytes(&self, count_max: u64) -> u64 {
        let average = self.key_bytes.div_ceil(self.indexed_keys_count().max(1));
        self.keys_count().min(count_max)
            * (stream_bytes(&[], 0) + average.min(DISK_TOMBSTONE_KEY_BYTES_MAX))
    }

    /// The number of live keys at the current revision.
    #[must_use]
    pub fn keys_count(&self) -> u64 {
        u64::from(self.tree.live()) + self.open_keys.deleted - self.open_keys.created
    }

    /// The number of keys in the index, including deleted keys that still have a tombstone.
    #[must_use]
    pub fn indexed_keys_count(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Resolves a request's revision. As in etcd, zero or a negative number means the current
    /// revision, and the compacted revision itself is readable.
    ///
    /// # Errors
    /// `FutureRevision` above the current revision, `Compacted` below the compacted one.
    /// `Timeout`, which clients retry, while the store is unloaded.
    pub fn check_revision(&self, requested: i64) -> Result<Revision, Reason> {
        match Revision(requested) {
            _ if self.is_unloaded => Err(Reason::Timeout),
            at if at.0 <= 0 => Ok(self.revision),
            at if at > self.revision => Err(Reason::FutureRevision),
            at if at < self.compacted => Err(Reason::Compacted),
            at => Ok(at),
        }
    }

    /// The version of `key` that was live at revision `at`.
    #[inline]
    #[must_use]
    pub fn version(&self, key: &[u8], at: Revision) -> Option<VersionRef<'_>> {
        let id = self.tree.find(&self.keys, key)?;
        self.live_at(self.keys.get(id), at)
    }

    /// The key-value of [`Mvcc::version`].
    #[must_use]
    pub fn get(&self, key: &[u8], at: Revision) -> Option<KeyValue> {
        Some(self.version(key, at)?.to_kv(Values::Full))
    }

    /// An upper bound on the number of puts and deletes after revision `at`.
    #[must_use]
    pub fn changes_since(&self, at: Revision) -> usize {
        if at >= self.written { 0 } else { self.log.count_from(at.next()) }
    }

    /// Counts the keys of `range` that were live at revision `at`.
    ///
    /// The tree's subtree counts give the result for the current revision. For an older revision,
    /// this either walks the range or corrects the current count by the events since `at`,
    /// whichever is shorter.
    #[must_use]
    pub fn count(&self, range: &KeyRange, at: Revision) -> u64 {
        let now = self.tree.count(&self.keys, range);
        if at >= self.written {
            return now;
        }
        let (mut live, mut since) = (0, self.changes_since(at));
        let is_counted = now <= since as u64
            && ScanCursor::from(range.clone())
                .count_step(self, at, &mut since, &mut live)
                .is_none();
        if is_counted { live } else { count_back(self, range, at, now) }
    }

    /// The live key that follows `skipped` others from `start` on, in O(log n). `None` if there is
    /// no such key, or if anything was written after revision `at`.
    pub(crate) fn nth_live_key(&self, start: &[u8], skipped: u64, at: Revision) -> Option<&Bytes> {
        let skipped = u32::try_from(skipped).ok().filter(|_| at >= self.written)?;
        Some(&self.keys.get(self.tree.nth_live(&self.keys, start, skipped)?).bytes)
    }

    /// Returns the first `limit` keys of `range` that were live at revision `at`; 0 means no limit.
    #[must_use]
    pub fn range(
        &self,
        range: &KeyRange,
        at: Revision,
        limit: usize,
        values: Values,
    ) -> Vec<KeyValue> {
        let mut found = Vec::new();
        self.visit(range, at, &mut |version| {
            found.push(version.to_kv(values));
            if found.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        found
    }

    /// Calls `visitor` for each key of `range` that was live at revision `at`, in key order, until
    /// it breaks. To resume, start a new range at the last key plus a zero byte.
    pub fn visit(
        &self,
        range: &KeyRange,
        at: Revision,
        visitor: &mut dyn FnMut(VersionRef<'_>) -> ControlFlow<()>,
    ) {
        let mut walk = self.tree.walk(&self.keys, range);
        if at >= self.written {
            walk = walk.live_only();
        }
        for id in PrefetchingWalk::new(self, walk, at, Values::KeysOnly) {
            let Some(version) = self.live_at(self.keys.get(id), at) else { continue };
            if visitor(version).is_break() {
                return;
            }
        }
    }

    /// Iterates over the events from revision `from` on, in (main, sub) order.
    pub fn events(&self, from: Revision) -> impl Iterator<Item = EventRef<'_>> {
        self.events_at((from, 0))
    }

    /// Returns a watch event's `prev_kv`: the key's value at the revision before the event. As in
    /// etcd, there is none for a creation, or if that revision has been compacted.
    #[must_use]
    pub fn previous(&self, event: &EventRef<'_>) -> Option<KeyValue> {
        Some(self.previous_since(event, self.compacted)?.to_kv(Values::Full))
    }

    /// Like [`Mvcc::previous`], for a reader that pinned its versions when the compacted revision
    /// was `compacted`. Later compactions do not affect the result.
    #[must_use]
    pub fn previous_since(
        &self,
        event: &EventRef<'_>,
        compacted: Revision,
    ) -> Option<VersionRef<'_>> {
        let before = Revision(event.main.0 - 1);
        if event.is_creation() || before < compacted {
            return None;
        }
        let version = version_at(&self.log, self.log.prev(event.record), before)?;
        self.live(&version)
    }

    /// Applies a revision fence: jumps to `revision`, and compacts at `compacted` if that is above
    /// the compacted revision. Old versions are removed as after any compaction.
    pub fn fence(&mut self, revision: Revision, compacted: Revision) {
        assert!(
            revision >= self.revision,
            "fence to {revision} is below revision {}",
            self.revision
        );
        assert!(compacted <= revision, "fence compacts {compacted}, above its revision {revision}");
        (self.revision, self.jumped_to) = (revision, revision);
        if compacted > self.compacted {
            self.advance_compacted(compacted);
        }
    }

    /// Checks all invariants in O(n), and panics at the first violation.
    pub fn check(&self) {
        assert!(self.compacted <= self.revision);
        self.log.check(&self.keys);
        let mut keys = 0;
        let (mut size, mut db_size) = (0, 0);
        self.tree.check(&self.keys, &mut |id, live, flipped_at| {
            keys += 1;
            db_size += self.db_key_bytes(id);
            size += KEY_BYTES + self.keys.get(id).bytes.len() as u64;
            size += self.check_chain(id, live, flipped_at);
        });
        assert_eq!(keys, self.keys.len(), "MV1");
        assert_eq!(size, self.size, "MV4");
        let records = self.log.iter_from(Revision(0), 0).map(|id| self.event(id));
        let stream = records.map(|event| stream_bytes(event.key, event.value.len())).sum::<u64>();
        assert_eq!(stream, self.stream_bytes, "MV4");
        let records = self.log.iter_from(Revision(0), 0).map(|id| self.log.get(id));
        db_size += records.map(|it| db_record_bytes(it.kind, it.value.len())).sum::<u64>();
        assert_eq!(db_size, self.db_size, "MV4");
    }

    /// Iterates over the events from (main, sub) on, without those of an open write transaction.
    pub(crate) fn events_at(&self, from: (Revision, u32)) -> impl Iterator<Item = EventRef<'_>> {
        let events = self.log.iter_from(from.0, from.1).map(|id| self.event(id));
        events.take_while(|event| self.open_changes == 0 || event.main <= self.revision)
    }

    /// Returns record `id` as an event.
    pub(super) fn event(&self, id: RecordId) -> EventRef<'_> {
        let version = self.log.get(id);
        EventRef {
            main: version.main,
            sub: version.sub.into(),
            kind: version.kind,
            key: &self.keys.get(version.key).bytes,
            create: version.create,
            version: version.version,
            lease: version.lease,
            value: version.value,
            record: id,
        }
    }

    /// True if a compaction at `at` keeps this event. etcd keeps all events above `at`, and each
    /// key's last event up to `at` unless that is a tombstone below `at`.
    pub(crate) fn is_kept(&self, event: &EventRef<'_>, at: Revision) -> bool {
        let stays = event.kind == Kind::Put || event.main == at;
        event.main > at || (stays && self.is_last_at(event, at))
    }

    /// True if the event is the last change of its key at or below revision `at`.
    pub(super) fn is_last_at(&self, event: &EventRef<'_>, at: Revision) -> bool {
        let next = self.log.get(event.record).next;
        event.main <= at && (next == NO_RECORD || self.log.main(next) > at)
    }

    /// Appends a version of a key that is already in the key table, and accounts for its size.
    pub(super) fn append(&mut self, entry: Entry) {
        assert!(
            entry.main >= self.written,
            "revision {} appended after {}",
            entry.main,
            self.written
        );
        self.written = entry.main;
        let value_bytes = self.log.bases.view(&entry.value).len();
        self.size += RECORD_BYTES + value_bytes as u64;
        let key = self.keys.get(entry.key);
        self.stream_bytes += stream_bytes(&key.bytes, value_bytes);
        let before = self.log.value_bytes(key.head);
        for tally in &mut self.tallies {
            let after = (entry.kind == Kind::Put).then_some(value_bytes);
            tally.count_write(entry.main, &key.bytes, before.map(|(all, _)| all), after);
        }
        let mut superseded = before.map_or_else(Size::default, |(all, own)| Size {
            logical: RECORD_BYTES + all as u64,
            stored: RECORD_BYTES + own as u64,
        });
        let tombstone = match entry.kind {
            Kind::Put => 0,
            Kind::Delete => RECORD_BYTES + KEY_BYTES + key.bytes.len() as u64,
        };
        let (revision, id) = (entry.main, entry.key);
        if before.is_none() || entry.kind == Kind::Delete {
            self.keys.get_mut(id).flip(revision);
            self.tree.date_flips(revision);
        }
        self.db_size += db_record_bytes(entry.kind, value_bytes);
        // The bytes of a live key are already in `db_size`, and stay there.
        let counted = before.is_none().then(|| self.db_key_bytes(id));
        superseded.stored += self.log.append(&mut self.keys, entry);
        self.db_size += counted.map_or(0, |counted| self.db_key_bytes(id) - counted);
        self.history.add(revision, superseded, tombstone);
    }

    /// Adds a key without versions to the key table. The caller inserts it into the tree.
    pub(super) fn add_key(&mut self, key: Bytes) -> KeyId {
        self.size += KEY_BYTES + key.len() as u64;
        self.key_bytes += key.len() as u64;
        self.keys.insert(Key::new(key))
    }

    /// Removes a record, and also its key if no record is left. Returns true if the key was
    /// removed.
    pub(super) fn remove_record(&mut self, id: RecordId) -> bool {
        let Version { key, kind, value, next, .. } = self.log.get(id);
        let value_bytes = value.len();
        // Only a key's newest two records decide whether the key counts in `db_size`. Skip the
        // check for older ones, because the newest record may not be in the CPU cache.
        let is_recent = next == NO_RECORD || next == self.keys.get(key).head;
        let counted = is_recent.then(|| self.db_key_bytes(key));
        self.log.remove(&mut self.keys, id);
        self.db_size -= db_record_bytes(kind, value_bytes);
        self.db_size -= counted.map_or(0, |counted| counted - self.db_key_bytes(key));
        self.size -= RECORD_BYTES + value_bytes as u64;
        self.stream_bytes -= stream_bytes(&self.keys.get(key).bytes, value_bytes);
        let last = self.keys.get(key).head == NO_RECORD;
        if last {
            let bytes: Bytes = self.keys.get(key).bytes.clone();
            self.tree.remove(&self.keys, &bytes);
            self.keys.remove(key);
            self.size -= KEY_BYTES + bytes.len() as u64;
            self.key_bytes -= bytes.len() as u64;
        }
        last
    }

    /// What `dbSize` counts for a key itself.
    fn db_key_bytes(&self, id: KeyId) -> u64 {
        let key = self.keys.get(id);
        let newest = (key.head != NO_RECORD).then(|| self.log.get(key.head));
        let counts = newest.is_some_and(|it| it.kind == Kind::Put || it.prev != NO_RECORD);
        if counts { key.bytes.len() as u64 } else { 0 }
    }

    fn live_at<'a>(&'a self, key: &'a Key, at: Revision) -> Option<VersionRef<'a>> {
        let version = version_at(&self.log, key.head, at)?;
        live(key, &version)
    }

    fn live<'a>(&'a self, version: &Version<'a>) -> Option<VersionRef<'a>> {
        live(self.keys.get(version.key), version)
    }

    /// Checks MV2, MV3, MV5 and MV6 for one key. Returns the accounted bytes of its records.
    fn check_chain(&self, key: KeyId, live: bool, leaf_flipped_at: Revision) -> u64 {
        let mut size = 0;
        let mut id = self.keys.get(key).head;
        assert!(id != NO_RECORD, "MV1");
        assert_eq!(live, self.log.get(id).kind == Kind::Put, "MV2");
        while id != NO_RECORD {
            let version = self.log.get(id);
            assert!(version.main <= self.written, "MV3");
            size += RECORD_BYTES + version.value.len() as u64;
            id = version.prev;
            let older = if id == NO_RECORD { None } else { Some(self.log.get(id)) };
            if version.version <= 1 && version.main > self.compacted {
                let before = Revision(version.main.0 - 1);
                assert!(version.main <= leaf_flipped_at, "MV6 leaf");
                assert!(self.keys.get(key).may_have_flipped(before, leaf_flipped_at), "MV6 key");
            }
            // A hurried removal frees compacted versions out of order, which leaves gaps among
            // them.
            let is_compacted = version.main <= self.compacted && self.is_removal_hurried();
            match older.filter(|_| !is_compacted) {
                Some(older) if older.kind == Kind::Put && version.kind == Kind::Put => {
                    assert_eq!(version.create, older.create, "MV5");
                    assert_eq!(version.version, older.version + 1, "MV5");
                }
                Some(_) if version.kind == Kind::Put => {
                    assert_eq!((version.create, version.version), (version.main, 1), "MV5");
                }
                _ => {}
            }
        }
        size
    }
}

/// The encoded size of a record in a checkpoint stream.
fn stream_bytes(key: &[u8], value_bytes: usize) -> u64 {
    (RECORD_HEADER_BYTES + key.len() + value_bytes) as u64
}

fn db_record_bytes(kind: Kind, value_bytes: usize) -> u64 {
    match kind {
        Kind::Put => DB_PUT_BYTES + value_bytes as u64,
        Kind::Delete => 0,
    }
}
