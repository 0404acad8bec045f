//! The number and size of the live keys below chosen prefixes.
//!
//! A new tally is counted in steps, in key order. A write changes it only if its key has been
//! counted already.

use bytes::Bytes;

use super::Mvcc;
use super::range::KeyRange;
use super::scan::{ScanAction, ScanCursor};
use super::view::Values;

/// The live keys below one prefix.
#[derive(Clone, Debug)]
pub struct Tally {
    /// The prefix.
    pub prefix: Bytes,
    /// Their number.
    pub keys: u64,
    /// The logical size of those keys and of their current values.
    pub bytes: u64,
    /// The keys that are not counted yet.
    uncounted: Option<KeyRange>,
}

impl Tally {
    /// Counts a write that changes the size of the key's value. `None` stands for no value.
    #[inline]
    pub(super) fn count_write(&mut self, key: &[u8], before: Option<usize>, after: Option<usize>) {
        if !key.starts_with(&self.prefix)
            || self.uncounted.as_ref().is_some_and(|it| it.contains(key))
        {
            return;
        }
        let size = |value: Option<usize>| value.map_or(0, |bytes| (key.len() + bytes) as u64);
        self.keys = self.keys + u64::from(after.is_some()) - u64::from(before.is_some());
        self.bytes = self.bytes + size(after) - size(before);
    }
}

impl Mvcc {
    /// The tallies, in the order of their prefixes in [`Mvcc::set_tallies`].
    #[inline]
    #[must_use]
    pub fn tallies(&self) -> &[Tally] {
        &self.tallies
    }

    /// Keeps a tally for each of these prefixes. A new one is too low until it has been counted.
    pub fn set_tallies(&mut self, prefixes: impl Iterator<Item = Bytes>) {
        let tally = |prefix: Bytes| {
            let known = self.tallies.iter().find(|tally| tally.prefix == prefix).cloned();
            let uncounted = Some(KeyRange::prefix(&prefix));
            known.unwrap_or(Tally { prefix, keys: 0, bytes: 0, uncounted })
        };
        self.tallies = prefixes.map(tally).collect();
    }

    /// Counts about `steps` keys of the new tallies. Returns true if work remains.
    pub fn count_tallies(&mut self, mut steps: usize) -> bool {
        for index in 0..self.tallies.len() {
            if let Some(range) = self.tallies[index].uncounted.clone().filter(|_| steps > 0) {
                self.count_tally(index, range, &mut steps);
            }
        }
        self.tallies.iter().any(|tally| tally.uncounted.is_some())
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
            mvcc.count_tallies(4);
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
}
