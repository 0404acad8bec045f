//! The number and size of the live keys below chosen prefixes, and the size of their history.
//!
//! A *tally* holds these figures for one prefix. A new tally is counted in steps: the keys in key
//! order, and the history in revision order. A write updates it only where the count has already
//! passed, so that nothing is counted twice.

use bytes::Bytes;

use super::Mvcc;
use super::history::{ObsoleteBytes, Size};
use super::keys::Keys;
use super::range::KeyRange;
use super::revision_log::{NO_RECORD, RevisionLog};
use super::scan::{ScanAction, ScanCursor};
use super::store::{KEY_BYTES, RECORD_BYTES};
use super::view::Values;
use crate::Revision;

/// The live keys below one prefix.
#[derive(Debug)]
pub struct Tally {
    /// The prefix.
    pub prefix: Bytes,
    /// The number of live keys below the prefix.
    pub keys: u64,
    /// The logical size of the live keys below the prefix and of their current values.
    pub bytes: u64,
    /// The keys that are not counted yet.
    uncounted: Option<KeyRange>,
    pub(super) history: ObsoleteBytes,
    /// The main and sub revision from which records are not in `history` yet.
    uncounted_history: Option<(Revision, u32)>,
}

impl Tally {
    /// The logical size of the replaced versions and the tombstones that are not compacted. After
    /// a compaction below the prefix's last write it can be `HISTORY_MARK_BYTES` too high.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        self.history.bytes()
    }

    /// Whether the figures are complete.
    #[must_use]
    pub fn is_counted(&self) -> bool {
        self.uncounted.is_none() && self.uncounted_history.is_none()
    }

    /// Counts a write that changes the size of the key's value. `None` stands for no value.
    #[inline]
    pub(super) fn count_write(
        &mut self,
        at: Revision,
        key: &[u8],
        before: Option<usize>,
        after: Option<usize>,
    ) {
        if !key.starts_with(&self.prefix) {
            return;
        }
        if self.uncounted_history.is_none() {
            self.count_history(at, key, before, after);
        }
        if self.uncounted.as_ref().is_some_and(|it| it.contains(key)) {
            return;
        }
        let size = |value: Option<usize>| value.map_or(0, |bytes| (key.len() + bytes) as u64);
        self.keys = self.keys + u64::from(after.is_some()) - u64::from(before.is_some());
        self.bytes = self.bytes + size(after) - size(before);
    }

    /// Advances the first count of the history.
    fn count_records(
        &mut self,
        log: &RevisionLog,
        keys: &Keys,
        compacted: Revision,
        steps: &mut usize,
    ) {
        let Some(from) = self.uncounted_history.take() else { return };
        // Above the compacted revision, each record still has the put that it has replaced.
        let (main, sub) = from.max((compacted.next(), 0));
        for id in log.iter_from(main, sub) {
            let version = log.get(id);
            if *steps == 0 {
                self.uncounted_history = Some((version.main, version.sub));
                return;
            }
            *steps -= 1;
            let key = &keys.get(version.key).bytes;
            if key.starts_with(&self.prefix) {
                let size = |id| log.value_bytes(id).map(|(all, _)| all);
                self.count_history(version.main, key, size(version.prev), size(id));
            }
        }
    }

    /// Adds what a write makes obsolete to the history. A tombstone counts at its own revision, so
    /// that a compaction at that revision leaves a history of 0.
    fn count_history(
        &mut self,
        at: Revision,
        key: &[u8],
        before: Option<usize>,
        after: Option<usize>,
    ) {
        let replaced = before.map_or(0, |bytes| RECORD_BYTES + bytes as u64);
        let tombstone = after.map_or(RECORD_BYTES + KEY_BYTES + key.len() as u64, |_| 0);
        self.history.add(at, Size { logical: replaced + tombstone, stored: 0 }, 0);
    }
}

impl Mvcc {
    /// The tallies, in the order of their prefixes in [`Mvcc::set_tallies`].
    #[inline]
    #[must_use]
    pub fn tallies(&self) -> &[Tally] {
        &self.tallies
    }

    /// Keeps the counts of keys and bytes for each of `prefixes` from now on. The counts of a new
    /// prefix are too low until [`Mvcc::count_tallies`] has finished.
    pub fn set_tallies(&mut self, prefixes: impl Iterator<Item = Bytes>) {
        let mut old = std::mem::take(&mut self.tallies);
        let tally = |prefix: Bytes| match old.iter().position(|tally| tally.prefix == prefix) {
            Some(known) => old.swap_remove(known),
            None => Tally {
                uncounted: Some(KeyRange::prefix(&prefix)),
                prefix,
                keys: 0,
                bytes: 0,
                history: ObsoleteBytes::default(),
                uncounted_history: Some((Revision(0), 0)),
            },
        };
        self.tallies = prefixes.map(tally).collect();
    }

    /// Counts about `steps` keys and records of the new tallies. Returns true if work remains.
    pub fn count_tallies(&mut self, mut steps: usize) -> bool {
        for index in 0..self.tallies.len() {
            if let Some(range) = self.tallies[index].uncounted.clone().filter(|_| steps > 0) {
                self.count_tally(index, range, &mut steps);
            }
            self.tallies[index].count_records(&self.log, &self.keys, self.compacted, &mut steps);
        }
        self.tallies.iter().any(|tally| !tally.is_counted())
    }

    fn count_tally(&mut self, index: usize, range: KeyRange, steps: &mut usize) {
        let (mut keys, mut bytes) = (0, 0);
        let scan = ScanCursor::from(range);
        let rest = self.scan_step(
            scan,
            self.written.max(self.revision),
            Values::KeysOnly,
            steps,
            &mut |version| {
                keys += 1;
                bytes += (version.key.len() + version.value.len()) as u64;
                ScanAction::Continue
            },
        );
        let tally = &mut self.tallies[index];
        tally.keys += keys;
        tally.bytes += bytes;
        tally.uncounted = rest.map(ScanCursor::into_range);
    }
}

/// Whether `key` was written at least `count` times since the compacted revision.
#[must_use]
pub fn has_changed_often(mvcc: &Mvcc, key: &[u8], count: usize) -> bool {
    let id = mvcc.tree.key_at(&mvcc.tree.locate(&mvcc.keys, key));
    let older = |record: &_| Some(mvcc.log.get(*record).prev).filter(|it| *it != NO_RECORD);
    let records = std::iter::successors(id.map(|id| mvcc.keys.get(id).head), older);
    records.take(count).filter(|it| mvcc.log.main(*it) > mvcc.compacted).count() == count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaseId;

    /// Keys are created, resized and deleted on both sides of the count's position.
    #[test]
    fn a_tally_is_exact_if_writes_go_on_while_it_is_counted() {
        let mut mvcc = Mvcc::new();
        let write = |mvcc: &mut Mvcc, number: usize| {
            let key = format!("/{}/{}", ["a", "b", "c"][number % 3], number * 7 % 40);
            let mut write = mvcc.begin();
            match number % 5 {
                0 => drop(write.delete(key.as_bytes())),
                _ => drop(write.put(key.as_bytes(), &vec![1; number], LeaseId(0))),
            }
            write.finish();
        };
        (0..500).for_each(|number| write(&mut mvcc, number));
        mvcc.set_tallies([Bytes::from("/b/"), Bytes::from("/")].into_iter());
        for number in 501..900 {
            mvcc.count_tallies(8);
            write(&mut mvcc, number + number / 7);
        }
        mvcc.set_tallies([Bytes::from("/"), Bytes::from("/b/")].into_iter());
        assert!(!mvcc.count_tallies(4));
        for tally in mvcc.tallies() {
            let range = KeyRange::prefix(&tally.prefix);
            let kvs = mvcc.range(&range, mvcc.revision(), usize::MAX, Values::Full);
            let bytes = kvs.iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum();
            assert!(kvs.len() > 10);
            assert_eq!((tally.keys, tally.bytes), (kvs.len() as u64, bytes));
        }
    }

    /// The count of a prefix's history is exact wherever it begins, as after a restart, and even if
    /// compactions overtake it.
    #[test]
    fn the_history_is_what_was_replaced_or_deleted_since_the_compaction() {
        for begin in [0, 30, 95, 100, 149] {
            let (mut mvcc, mut obsolete) = (Mvcc::new(), Vec::new());
            for number in 0..240 {
                if number == begin {
                    mvcc.set_tallies([Bytes::from("/b/")].into_iter());
                }
                let key = format!("/{}/{}", ["a", "b"][number % 2], number % 3);
                let (mut write, is_delete) = (mvcc.begin(), number % 5 == 0);
                let before = write.get(key.as_bytes()).filter(|_| number % 2 == 1);
                match is_delete {
                    true => drop(write.delete(key.as_bytes())),
                    false => drop(write.put(key.as_bytes(), &vec![1; 300 + number], LeaseId(0))),
                }
                let (at, overhead) = (write.finish(), if is_delete { 244 } else { 80 });
                obsolete.extend(before.map(|kv| (at, kv.value.len() as u64 + overhead)));
                if number % 50 == 49 {
                    mvcc.compact(Revision(at.0 - 20)).expect("a new revision");
                    obsolete.retain(|(at, _)| *at > mvcc.compacted());
                }
                mvcc.compact_slice(5);
                if !mvcc.count_tallies(3) && number >= begin {
                    let expected: u64 = obsolete.iter().map(|(_, bytes)| bytes).sum();
                    assert_eq!(mvcc.tallies()[0].history_bytes(), expected, "{begin}, {number}");
                }
            }
            assert!(mvcc.tallies()[0].is_counted());
            assert!(
                has_changed_often(&mvcc, b"/b/1", 10) && !has_changed_often(&mvcc, b"/b/1", 11)
            );
            mvcc.compact(mvcc.revision()).expect("a new revision");
            assert!(
                mvcc.tallies()[0].history_bytes() == 0 && !has_changed_often(&mvcc, b"/b/1", 1)
            );
        }
    }
}
