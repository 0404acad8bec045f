//! Copies keys and values into `Bytes` with the smallest allocator footprint.
//!
//! A `Bytes` made from a vector allocates its reference count on the first clone, which costs a
//! second allocation of 32 bytes for every value that was ever read. `Bytes::from_owner` stores the
//! bytes inline with the count, but its 16-byte header may push the value into the next size class.
//! [`owned`] picks the smaller layout: a 240-byte value is stored inline (256 bytes), a 256-byte
//! value is not (256 + 32 instead of 320).

use bytes::Bytes;

/// The largest value stored inline. For larger values the second allocation is negligible.
pub(super) const INLINE_BYTES_MAX: usize = 512;
/// The header of an inline allocation: the reference count and the drop function.
const INLINE_HEADER_BYTES: usize = 16;
/// The separate allocation for the reference count, made on the first clone.
const REFCOUNT_BYTES: usize = 32;
/// Size classes are 16 bytes apart up to this size. Above it, there are four per doubling.
const FINE_CLASS_BYTES_MAX: usize = 64;

/// Copies `bytes` into a new allocation, so that the store never keeps a request buffer alive.
pub(super) fn owned(bytes: &[u8]) -> Bytes {
    macro_rules! by_size {
        ($($units:literal)*) => {
            match bytes.len().div_ceil(16) {
                0 => Bytes::new(),
                $($units if is_cheaper_inline(bytes.len()) => inline::<{ $units * 16 }>(bytes),)*
                _ => Bytes::from(Box::<[u8]>::from(bytes)),
            }
        };
    }
    by_size!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32)
}

/// True if the inline layout needs no more memory than a value plus a separate reference count.
fn is_cheaper_inline(size: usize) -> bool {
    let one = class_bytes(size.next_multiple_of(16) + INLINE_HEADER_BYTES);
    one <= class_bytes(size) + REFCOUNT_BYTES
}

/// Rounds `size` up to its allocator size class. Source: mimalloc's bins; jemalloc's are the same.
#[must_use]
pub fn class_bytes(size: usize) -> usize {
    if size <= FINE_CLASS_BYTES_MAX {
        return size.next_multiple_of(16);
    }
    let step = size.next_power_of_two() / 8;
    size.next_multiple_of(step)
}

fn inline<const N: usize>(bytes: &[u8]) -> Bytes {
    const { assert!(N <= INLINE_BYTES_MAX) };
    let mut owner = [0u8; N];
    owner[..bytes.len()].copy_from_slice(bytes);
    let mut copy = Bytes::from_owner(owner);
    copy.truncate(bytes.len());
    copy
}

#[cfg(test)]
mod tests {
    //! Tests that copies are exact at and around every size class.
    use super::*;

    #[test]
    fn copies_every_size() {
        let source: Vec<u8> = (0..=255u8).cycle().take(1100).collect();
        for size in 0..source.len() {
            let copy = owned(&source[..size]);
            assert_eq!(copy, &source[..size], "{size}");
            assert_eq!(copy.clone(), copy);
        }
    }

    /// Checks the size classes, and the chosen layout, around class boundaries.
    #[test]
    fn picks_the_smaller_layout() {
        assert_eq!([48, 64, 65, 128, 129, 272].map(class_bytes), [48, 64, 80, 128, 160, 320]);
        assert_eq!([20, 240, 256].map(is_cheaper_inline), [true, true, false]);
    }
}
