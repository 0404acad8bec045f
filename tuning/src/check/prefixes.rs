//! Counts keys, bytes and writes by key prefix, in bounded memory.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::text::{self, whole};

/// Further prefixes are counted together.
const PREFIXES_MAX: usize = 100_000;
/// A longer prefix is cut.
const PREFIX_BYTES_MAX: usize = 256;

/// The counts of all prefixes.
pub struct Prefixes {
    separator: u8,
    depth: usize,
    tallies: BTreeMap<Vec<u8>, Tally>,
    overflow: Option<Tally>,
}

/// The counts of one prefix.
#[derive(Default)]
pub struct Tally {
    pub keys: u64,
    pub key_bytes: u64,
    pub versions: u64,
    /// The values that were read, and their size.
    pub values: u64,
    pub value_bytes: u64,
    /// The puts and deletes that the watch has seen.
    pub writes: u64,
}

/// One prefix in the report.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    /// Escaped text.
    pub prefix: String,
    pub keys: u64,
    /// Keys and values, without history.
    pub bytes: u64,
    /// Whether `bytes` is extrapolated from some of the values.
    pub is_estimate: bool,
    /// The puts that the live keys have had since they were created.
    pub versions: u64,
    /// `None` if writes were not sampled.
    pub writes_per_s: Option<f64>,
}

impl Prefixes {
    /// A prefix has up to `depth` parts, each of which ends with `separator`.
    pub fn new(separator: u8, depth: usize) -> Prefixes {
        Prefixes { separator, depth, tallies: BTreeMap::new(), overflow: None }
    }

    /// The counts of the prefix that `key` belongs to.
    pub fn tally(&mut self, key: &[u8]) -> &mut Tally {
        // A leading separator ends no part.
        let ends = (1..key.len()).filter(|index| key[*index] == self.separator);
        let length = ends.take(self.depth).last().map_or(0, |index| index + 1);
        let prefix = &key[..length.min(PREFIX_BYTES_MAX)];
        if self.tallies.len() >= PREFIXES_MAX && !self.tallies.contains_key(prefix) {
            return self.overflow.get_or_insert_default();
        }
        self.tallies.entry(prefix.to_vec()).or_default()
    }

    /// The number of prefixes.
    pub fn count(&self) -> usize {
        self.tallies.len() + usize::from(self.overflow.is_some())
    }

    /// The prefixes that are among the first `top` by keys, bytes, versions or writes, the largest
    /// first. `watched_s` is how long writes were counted.
    pub fn top(&self, top: usize, watched_s: Option<f64>) -> Vec<Row> {
        let name = |prefix: &[u8]| match prefix {
            [] => "(keys without a prefix)".to_owned(),
            _ => text::key(prefix),
        };
        let named = self.tallies.iter().map(|(prefix, tally)| (name(prefix), tally));
        let others = self.overflow.iter().map(|tally| ("(all further prefixes)".to_owned(), tally));
        let rows = named.chain(others).map(|(prefix, tally)| {
            let scale = tally.keys as f64 / tally.values.max(1) as f64;
            Row {
                prefix,
                keys: tally.keys,
                bytes: tally.key_bytes.saturating_add(whole(tally.value_bytes as f64 * scale)),
                is_estimate: tally.values < tally.keys,
                versions: tally.versions,
                writes_per_s: watched_s.map(|seconds| tally.writes as f64 / seconds),
            }
        });
        let mut rows: Vec<(Row, bool)> = rows.map(|row| (row, false)).collect();
        let measures: [fn(&Row) -> f64; 4] = [
            |row| row.writes_per_s.unwrap_or(0.0),
            |row| row.versions as f64,
            |row| row.keys as f64,
            |row| row.bytes as f64,
        ];
        for measure in measures {
            rows.sort_by(|a, b| measure(&b.0).total_cmp(&measure(&a.0)));
            for (row, is_shown) in rows.iter_mut().take(top) {
                *is_shown |= measure(row) > 0.0;
            }
        }
        rows.into_iter().filter_map(|(row, is_shown)| is_shown.then_some(row)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_their_first_parts() {
        let mut prefixes = Prefixes::new(b'/', 2);
        for key in ["/r/pods/ns/a", "/r/pods/b", "/r/x", "a/b/c/d", "plain", "/", ""] {
            prefixes.tally(key.as_bytes()).keys += 1;
        }
        let rows: Vec<_> =
            prefixes.top(9, None).into_iter().map(|it| (it.prefix, it.keys)).collect();
        let expected = [("(keys without a prefix)", 3), ("/r/pods/", 2), ("/r/", 1), ("a/b/", 1)];
        assert_eq!(rows, expected.map(|(prefix, keys)| (prefix.to_owned(), keys)));
    }

    #[test]
    fn the_first_by_each_measure_is_shown() {
        let mut prefixes = Prefixes::new(b'/', 1);
        *prefixes.tally(b"many/") = Tally { keys: 100, values: 100, ..Tally::default() };
        *prefixes.tally(b"large/") =
            Tally { keys: 8, values: 2, value_bytes: 50, ..Tally::default() };
        *prefixes.tally(b"busy/") = Tally { writes: 6, ..Tally::default() };
        *prefixes.tally(b"dull/") = Tally { keys: 1, ..Tally::default() };
        let rows = prefixes.top(1, Some(2.0));
        assert_eq!(Vec::from_iter(rows.iter().map(|it| &*it.prefix)), ["large/", "many/", "busy/"]);
        assert_eq!(
            (rows[0].bytes, rows[0].is_estimate, rows[2].writes_per_s),
            (200, true, Some(3.0))
        );
    }

    #[test]
    fn the_number_of_prefixes_is_bounded() {
        let mut prefixes = Prefixes::new(b'/', 1);
        for number in 0..PREFIXES_MAX + 5 {
            prefixes.tally(format!("{number}/").as_bytes()).keys += 1;
        }
        assert_eq!((prefixes.count(), prefixes.overflow.unwrap().keys), (PREFIXES_MAX + 1, 5));
    }
}
