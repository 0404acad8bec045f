//! Abbreviates the keys or values of a sorted range, so that most comparisons read neither.
//!
//! The strings of one range often begin alike, so their first bytes would decide little. Instead,
//! an abbreviation tells where a string departs from the range's first string, and how it goes on.

use crate::mvcc::ValueRef;

/// Strings that agree in more than this many bytes have to be compared in full.
const REFERENCE_BYTES_MAX: usize = 128;

/// Orders like its string. Strings with equal abbreviations may still differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Abbreviation {
    /// Rises with the length of the common prefix below the reference, and falls with it above.
    offset: usize,
    /// The bytes after the common prefix, padded with zeros.
    next: u64,
}

/// Makes the abbreviations of one range.
#[derive(Debug, Default)]
pub(super) struct Abbreviator {
    /// The beginning of the first string.
    reference: Option<Box<[u8]>>,
    head: Vec<u8>,
}

impl Abbreviator {
    pub(super) fn abbreviate(&mut self, string: ValueRef<'_>) -> Abbreviation {
        let Abbreviator { reference, head } = self;
        head.clear();
        string.append_part(0..REFERENCE_BYTES_MAX + size_of::<u64>(), head);
        let reference = reference
            .get_or_insert_with(|| head.iter().copied().take(REFERENCE_BYTES_MAX).collect());
        let common = head.iter().zip(&**reference).take_while(|(one, other)| one == other).count();
        let is_below = head.get(common) < reference.get(common);
        let next = std::array::from_fn(|index| head.get(common + index).copied().unwrap_or(0));
        Abbreviation {
            offset: if is_below { common } else { 2 * REFERENCE_BYTES_MAX - common },
            next: u64::from_be_bytes(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// A smaller string never has a larger abbreviation, whatever their common prefixes are.
        #[test]
        fn abbreviations_keep_the_order(
            strings in prop::collection::vec(
                (prop_oneof![0_usize..3, 120_usize..140], prop::collection::vec(0_u8..3, 0..12)),
                2..20,
            ),
        ) {
            let mut abbreviator = Abbreviator::default();
            let mut pairs = Vec::from_iter(strings.into_iter().map(|(ones, tail)| {
                let string = Bytes::from([vec![1; ones], tail].concat());
                let abbreviation = abbreviator.abbreviate((&string).into());
                (string, abbreviation)
            }));
            pairs.sort();
            prop_assert!(pairs.is_sorted_by_key(|(_, abbreviation)| *abbreviation));
        }
    }
}
