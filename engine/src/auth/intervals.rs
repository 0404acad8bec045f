//! The union of a user's permissions of one kind, as sorted, disjoint intervals of keys.

use bytes::Bytes;
use ringbolt_proto::authpb::Permission;

use crate::paged_set::PagedSet;

/// The `range_end` that stands for all keys from `key` on.
pub(super) const OPEN_END: &[u8] = &[0];

/// The keys from `start` up to, but excluding, `end`. Without an end, all keys from `start` on.
#[derive(Clone, Debug)]
struct Interval {
    start: Bytes,
    end: Option<Bytes>,
}

impl Interval {
    fn of(permission: &Permission) -> Interval {
        let end = match &permission.range_end[..] {
            [] => Some([&permission.key[..], &[0]].concat().into()),
            OPEN_END => None,
            _ => Some(permission.range_end.clone()),
        };
        Interval { start: permission.key.clone(), end }
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key < end)
    }

    fn reaches(&self, end: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|own| end <= own)
    }
}

/// The first key of a permission, and the first one after it if there is one.
pub(super) fn bounds(permission: &Permission) -> impl Iterator<Item = Bytes> {
    let Interval { start, end } = Interval::of(permission);
    std::iter::once(start).chain(end)
}

/// No two intervals overlap or touch, so a covered range lies within a single one.
#[derive(Clone, Debug)]
pub(super) struct Intervals(Vec<Interval>);

impl Intervals {
    pub(super) fn merge<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Intervals {
        let mut sorted: Vec<Interval> = permissions.map(Interval::of).collect();
        sorted.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<Interval> = Vec::new();
        for next in sorted {
            match merged.last_mut() {
                Some(last) if last.reaches(&next.start) => {
                    last.end = last.end.take().zip(next.end).map(|(a, b)| a.max(b));
                }
                _ => merged.push(next),
            }
        }
        Intervals(merged)
    }

    /// Whether every key of a request's range is covered. As in etcd, a range whose end is not
    /// above its key is covered if that key is.
    pub(super) fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.containing(key).is_some_and(|interval| match range_end {
            OPEN_END => interval.end.is_none(),
            _ => interval.reaches(range_end),
        })
    }

    /// Whether each of `keys` is covered. This looks at one key per interval, however many it has.
    pub(super) fn covers_each(&self, keys: &PagedSet<Bytes>) -> bool {
        let mut next = keys.first();
        while let Some(key) = next {
            let Some(interval) = self.containing(key) else { return false };
            next = interval.end.as_ref().and_then(|end| keys.first_from(end));
        }
        true
    }

    fn containing(&self, key: &[u8]) -> Option<&Interval> {
        let after = self.0.partition_point(|interval| &interval.start[..] <= key);
        self.0[..after].last().filter(|interval| interval.ends_after(key))
    }
}
