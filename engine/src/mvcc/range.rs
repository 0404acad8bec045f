//! Key ranges, as requests specify them with `key` and `range_end`.

use bytes::Bytes;

/// An interval of keys in byte order. It owns its bounds and may cross cores.
///
/// Source: etcd `rpc.proto` `RangeRequest.key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The upper bound, or [`End::Single`] for one key.
    pub end: End,
}

/// The upper bound of a [`KeyRange`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum End {
    /// Only `start` itself.
    Single,
    /// The half-open interval from `start` up to, but excluding, this key.
    Before(Bytes),
    /// Every key from `start` on.
    Unbounded,
}

impl KeyRange {
    /// Converts a request's `key` and `range_end`. An empty `range_end` means the single key, `\0`
    /// means all keys from `key` on, and any other value is the exclusive upper bound.
    #[must_use]
    pub fn from_wire(key: &Bytes, range_end: &Bytes) -> KeyRange {
        let end = match range_end.as_ref() {
            [] => End::Single,
            [0] => End::Unbounded,
            _ => End::Before(range_end.clone()),
        };
        KeyRange { start: key.clone(), end }
    }

    /// The range that contains only `key`.
    #[must_use]
    pub fn single(key: Bytes) -> KeyRange {
        KeyRange { start: key, end: End::Single }
    }

    /// The range that contains all keys.
    #[must_use]
    pub fn everything() -> KeyRange {
        KeyRange { start: Bytes::new(), end: End::Unbounded }
    }

    /// Every key that begins with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        let start = Bytes::copy_from_slice(prefix);
        let kept = prefix.iter().rposition(|&byte| byte != 0xff);
        let Some(last) = kept else { return KeyRange { start, end: End::Unbounded } };
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        KeyRange { start, end: End::Before(end.into()) }
    }

    /// True if the range cannot contain any key, because its end is at or below its start.
    #[must_use]
    pub fn is_empty_interval(&self) -> bool {
        match &self.end {
            End::Before(end) => end <= &self.start,
            End::Single | End::Unbounded => false,
        }
    }

    /// True if `key` lies within the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            End::Single => self.start == key,
            End::Before(end) => self.start <= key && key < end.as_ref(),
            End::Unbounded => self.start <= key,
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests each form of `range_end` (empty, `\0`, a bound, an inverted bound), and prefixes.
    use super::*;

    fn wire(key: &'static [u8], end: &'static [u8]) -> KeyRange {
        KeyRange::from_wire(&Bytes::from_static(key), &Bytes::from_static(end))
    }

    #[test]
    fn wire_forms() {
        assert!(wire(b"a", b"").contains(b"a"));
        assert!(!wire(b"a", b"").contains(b"a\0"));
        assert!(wire(b"a", b"c").contains(b"b\xff"));
        assert!(!wire(b"a", b"c").contains(b"c"));
        assert!(wire(b"a", b"\0").contains(b"\xff\xff"));
        assert!(!wire(b"b", b"\0").contains(b"a"));
        assert!(wire(b"c", b"a").is_empty_interval());
        assert!(wire(b"c", b"c").is_empty_interval());
        assert!(!wire(b"c", b"\0").is_empty_interval());
        assert!(!wire(b"c", b"a").contains(b"b"));
    }

    #[test]
    fn prefixes() {
        assert_eq!(KeyRange::prefix(b"a").end, End::Before(Bytes::from_static(b"b")));
        assert_eq!(KeyRange::prefix(b"a\xff").end, End::Before(Bytes::from_static(b"b")));
        assert_eq!(KeyRange::prefix(b"\xff\xff").end, End::Unbounded);
        assert_eq!(KeyRange::prefix(b"").end, End::Unbounded);
    }
}
