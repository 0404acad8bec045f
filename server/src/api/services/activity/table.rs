//! Finds the heavy hitters among any number of names (key prefixes or clients), in fixed memory.
//!
//! When the table is full, it keeps the rows that are among the highest in any column, and adds the
//! others to a single row for "the rest". So the totals stay exact, and a name's row lacks only
//! what had been counted before the name last dropped out of the table.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringbolt_proto::ringboltpb::Load;

use crate::limits::{TOP_LEADERS, TOP_ROWS_MAX};

/// Calls, bytes written, bytes read, watchers and nanoseconds.
pub(super) type Figures = [u64; 5];

/// Separates the name from the user in a row's key. User names are UTF-8, so they never contain
/// this byte.
const SEPARATOR: u8 = 0xff;

#[derive(Default)]
pub(super) struct Table {
    rows: BTreeMap<Vec<u8>, Figures>,
    rest: Figures,
    /// Kept to reuse its allocation.
    key: Vec<u8>,
}

impl Table {
    pub(super) fn add(&mut self, name: &[u8], user: &str, figures: Figures) {
        self.key.clear();
        self.key.extend_from_slice(name);
        self.key.push(SEPARATOR);
        self.key.extend_from_slice(user.as_bytes());
        if let Some(row) = self.rows.get_mut(&self.key) {
            return add(row, figures);
        }
        if self.rows.len() == TOP_ROWS_MAX {
            self.keep_leaders();
        }
        self.rows.insert(self.key.clone(), figures);
    }

    /// Returns the top rows and the row that sums up the rest, and empties the table.
    pub(super) fn take(&mut self) -> Vec<Load> {
        self.keep_leaders();
        let Table { rows, rest, .. } = std::mem::take(self);
        let named = |(key, figures): (Vec<u8>, Figures)| {
            let end = key.iter().rposition(|byte| *byte == SEPARATOR).unwrap_or_default();
            let user = String::from_utf8_lossy(&key[end + 1..]).into_owned();
            Load { name: key[..end].to_vec().into(), user, ..load(figures) }
        };
        let rest = (rest != Figures::default()).then(|| Load { is_rest: true, ..load(rest) });
        rows.into_iter().map(named).chain(rest).collect()
    }

    fn keep_leaders(&mut self) {
        if self.rows.len() <= TOP_LEADERS {
            return;
        }
        let mut leads = vec![false; self.rows.len()];
        for figure in 0..self.rest.len() {
            let mut ranks =
                Vec::from_iter(self.rows.values().map(|row| Reverse(row[figure])).zip(0..));
            let (leaders, ..) = ranks.select_nth_unstable(TOP_LEADERS);
            for (_, place) in leaders.iter().filter(|(value, _)| value.0 > 0) {
                leads[*place] = true;
            }
        }
        let mut leads = leads.into_iter();
        self.rows.retain(|_, row| {
            let stays = leads.next() == Some(true);
            if !stays {
                add(&mut self.rest, *row);
            }
            stays
        });
    }
}

fn add(sum: &mut Figures, more: Figures) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(more));
}

fn load([calls, written_bytes, read_bytes, watchers, time_ns]: Figures) -> Load {
    Load { calls, written_bytes, read_bytes, watchers, time_ns, ..Load::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Among 100,000 names, one has a hundredth of the calls, and another has a single large read.
    /// Both keep their rows, and the total stays exact.
    #[test]
    fn heavy_hitters_stay_among_many_names() {
        let mut table = Table::default();
        table.add(b"large\xff", "reader", [1, 0, 1 << 20, 0, 0]);
        for number in 0..100_000_u32 {
            let name = if number % 100 == 0 { *b"busy" } else { number.to_be_bytes() };
            table.add(&name, "", [1, 0, 10, 0, 0]);
            assert!(table.rows.len() <= TOP_ROWS_MAX);
        }
        let rows = table.take();
        let row = |name: &[u8]| rows.iter().find(|row| row.name == name).expect("it has a row");
        assert_eq!(row(b"busy").calls, 1000);
        assert_eq!((row(b"large\xff").read_bytes, &*row(b"large\xff").user), (1 << 20, "reader"));
        assert_eq!(rows.iter().map(|row| row.calls).sum::<u64>(), 100_001);
        assert!(table.take().is_empty());
    }
}
