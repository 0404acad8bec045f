//! Builds a store from the history of another system: etcd's bbolt file or kine's table.

use super::boundaries::is_secret;
use super::format::{Record, RecordValue};
use super::load::LoadedBases;
use super::owned::owned;
use super::search_mode::SearchMode;
use super::stream::{check_follows, check_record, check_revisions};
use super::view::Kind;
use super::{Mvcc, rebase};
use crate::limits::{IMPORT_PAUSE_DIVISOR, IMPORT_SAVED_DIVISOR, IMPORT_SECRETS_APART_BYTES_MAX};
use crate::{LeaseId, Revision};

/// One put or delete. A delete has no create revision, version, lease or value.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The revision of the transaction.
    pub main: Revision,
    /// The position within the transaction.
    pub sub: u32,
    /// Put or delete.
    pub kind: Kind,
    /// The revision of the put that created the key.
    pub create: Revision,
    /// 1 when the key is created, incremented by every put.
    pub version: i64,
    /// The attached lease, 0 for none.
    pub lease: LeaseId,
    /// The key, which is never empty.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
}

/// A store under construction. The input is untrusted; after an error, discard the builder.
///
/// Unlike a checkpoint, the source may not have finished its compaction: at or below the compacted
/// revision a key may have any versions, and all but the last are dropped.
#[derive(Debug)]
pub struct Builder {
    pub(crate) mvcc: Mvcc,
    last: Option<(Revision, u32)>,
    has_superseded: bool,
    /// The size of all values of Secrets so far.
    secrets_bytes: usize,
    /// The next rebase waits until this many bytes have changed.
    pause_bytes: u64,
}

impl Builder {
    /// Starts a store at `revision`. `compacted` is [`Revision::NEVER`] if it was never compacted.
    ///
    /// # Errors
    /// The revisions are out of range.
    pub fn new(revision: Revision, compacted: Revision) -> Result<Builder, String> {
        check_revisions(revision, compacted)?;
        let mut mvcc = Mvcc::new();
        mvcc.load_revisions(revision, compacted);
        mvcc.sharing.mode = SearchMode::Import;
        Ok(Builder { mvcc, last: None, has_superseded: false, secrets_bytes: 0, pause_bytes: 0 })
    }

    /// Adds a copy of the next change. Changes must ascend by (main, sub).
    ///
    /// # Errors
    /// A message that names the change and what is wrong with it.
    pub fn push(&mut self, change: Change<'_>) -> Result<(), String> {
        let Change { main, sub, kind, create, version, lease, key, value } = change;
        self.secrets_bytes += if is_secret(key) { value.len() } else { 0 };
        self.mvcc.boundaries.are_secrets_shared =
            self.secrets_bytes > IMPORT_SECRETS_APART_BYTES_MAX;
        let (key, value) = (owned(key), RecordValue::Whole(owned(value)));
        let record = Record { main, sub, kind, create, version, lease, key, value };
        let invalid = |what| format!("record ({main}, {sub}): {what}");
        check_record(&record, self.mvcc.revision, self.last).map_err(invalid)?;
        self.last = Some((main, sub));
        let (compacted, has_superseded) = (self.mvcc.compacted, &mut self.has_superseded);
        let admit = |record: &Record, last: Option<(Kind, Revision, i64)>| {
            if main > compacted {
                return check_follows(record, compacted, last).map(|()| true);
            }
            *has_superseded |= last.is_some();
            let is_live = last.is_some_and(|(kind, ..)| kind == Kind::Put);
            Ok(kind == Kind::Put || is_live || main == compacted)
        };
        self.mvcc.load(record, &mut LoadedBases::default(), admit).map_err(invalid)?;
        self.rebase_if_due();
        Ok(())
    }

    /// Removes the superseded versions and returns the store.
    #[must_use]
    pub fn finish(mut self) -> Mvcc {
        if self.has_superseded {
            self.mvcc.compaction.loaded(Revision::NEVER);
            self.mvcc.advance_compacted(self.mvcc.compacted);
            while self.mvcc.compact_slice(usize::MAX / 2) {}
            // Forget the hash of that compaction. It would differ from the source's, which covered
            // versions that the source has already removed.
            self.mvcc.compaction.hashes = Default::default();
            // Only these versions can have left deleted bytes in a base.
            rebase::begin_defragment(&mut self.mvcc);
        } else {
            rebase::begin_thorough(&mut self.mvcc);
        }
        rebase::complete(&mut self.mvcc);
        self.mvcc.sharing.mode = SearchMode::Serving;
        self.mvcc.boundaries.are_secrets_shared = false;
        self.mvcc.jumped_to = self.mvcc.revision;
        self.mvcc
    }

    /// The source stores every value whole, so looking for good bases only at the end could take
    /// far more memory. But each pass walks the whole store, so passes that save little are rare.
    fn rebase_if_due(&mut self) {
        let mvcc = &mut self.mvcc;
        let (changed_bytes, stored_bytes) = (mvcc.log.bases.changed_bytes(), mvcc.stored_bytes());
        if changed_bytes < self.pause_bytes || !rebase::is_due(mvcc) {
            return;
        }
        rebase::begin(mvcc, rebase::Seeds::All);
        rebase::complete(mvcc);
        let saved_bytes = stored_bytes.saturating_sub(mvcc.stored_bytes());
        let has_paid = saved_bytes >= changed_bytes / IMPORT_SAVED_DIVISOR;
        self.pause_bytes = if has_paid { 0 } else { stored_bytes / IMPORT_PAUSE_DIVISOR };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// (key, main, create, version); version 0 is a delete.
    type Row = (&'static str, i64, i64, i64);

    /// A store that fitted its memory with shared Secrets must fit again when it is restored.
    #[test]
    fn many_copies_of_a_secret_are_imported_as_patches() {
        let value =
            Vec::from_iter((0..5000u32).flat_map(|it| it.wrapping_mul(0x9e37_79b9).to_le_bytes()));
        for (count, are_shared) in [(10, false), (1000, true)] {
            let mut builder = Builder::new(Revision(2), Revision::NEVER).unwrap();
            for sub in 0..count {
                let (main, key) = (Revision(2), format!("/registry/secrets/{sub:04}/pull"));
                let (kind, lease, key, value) = (Kind::Put, LeaseId(0), key.as_bytes(), &value[..]);
                let change =
                    Change { main, sub, kind, create: main, version: 1, lease, key, value };
                builder.push(change).unwrap();
            }
            let mvcc = builder.finish();
            assert_eq!(mvcc.bases_count() > 0, are_shared);
            assert!(mvcc.stored_bytes() < 1_000_000, "{}", mvcc.stored_bytes());
            assert!(!mvcc.boundaries.are_secrets_shared, "later writes share no Secret");
        }
    }

    fn build(compacted: i64, rows: &[Row]) -> Result<Mvcc, String> {
        let mut builder = Builder::new(Revision(20), Revision(compacted))?;
        for &(key, main, create, version) in rows {
            builder.push(Change {
                main: Revision(main),
                sub: 0,
                kind: if version == 0 { Kind::Delete } else { Kind::Put },
                create: Revision(create),
                version,
                lease: LeaseId(0),
                key: key.as_bytes(),
                value: if version == 0 { b"" } else { b"v" },
            })?;
        }
        Ok(builder.finish())
    }

    /// However far the source's compaction got, the result is that of the finished one.
    #[test]
    fn an_unfinished_compaction_is_completed() {
        let all: [Row; 10] = [
            ("a", 2, 2, 1),
            ("b", 3, 3, 1),
            ("a", 4, 2, 2),
            ("b", 5, 0, 0),
            ("c", 6, 6, 1),
            ("c", 7, 0, 0),
            ("c", 8, 8, 1),
            ("c", 9, 0, 0),
            ("a", 10, 2, 3),
            ("b", 11, 11, 1),
        ];
        let is_kept = |row: &Row| [4, 9, 10, 11].contains(&row.1);
        let finished = build(9, &all.into_iter().filter(is_kept).collect::<Vec<_>>()).unwrap();
        for removed_below in 0..10 {
            let rows = all.into_iter().filter(|row| row.1 >= removed_below || is_kept(row));
            let store = build(9, &rows.collect::<Vec<_>>()).unwrap();
            store.check();
            assert_eq!(store.hash_now(), finished.hash_now(), "{removed_below}");
            assert_eq!(store.size_bytes(), finished.size_bytes(), "{removed_below}");
        }
        assert_eq!(finished.keys_count(), 2);
    }

    /// Above the compacted revision, history must be complete and in order.
    #[test]
    fn broken_history_is_refused() {
        let error = |rows: &[Row]| build(3, rows).expect_err("invalid");
        assert!(error(&[("a", 2, 2, 1), ("a", 5, 2, 3)]).contains("does not follow"));
        assert!(error(&[("a", 5, 0, 0)]).contains("not live"));
        assert!(error(&[("a", 3, 3, 1), ("b", 2, 2, 1)]).contains("out of order"));
        assert!(error(&[("a", 21, 21, 1)]).contains("outside"));
    }
}
