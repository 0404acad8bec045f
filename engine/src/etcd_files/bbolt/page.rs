//! The layout of bbolt's pages. Integers are little-endian.
//!
//! ```text
//! page header     u64 id, u16 flags, u16 count, u32 overflow (further pages that belong to it)
//! meta (0 and 1)  u32 magic, version, page size, flags; u64 root page, root sequence, freelist
//!                 page, number of pages, transaction id, checksum of the preceding fields
//! branch element  u32 position, u32 key size, u64 child page
//! leaf element    u32 flags, position, key size, value size
//! bucket value    u64 root page, u64 sequence; with root 0, a leaf page follows inline
//! ```
//!
//! The elements follow the page header. A position is the distance from the element to its key, and
//! the value follows the key.

/// The first field of a meta page.
pub const MAGIC: u32 = 0xED0C_DAED;
/// The only version of the format.
pub const VERSION: u32 = 2;
/// The size of a page header.
pub const HEADER_BYTES: usize = 16;
/// The size of a branch element, and of a leaf element.
pub const ELEMENT_BYTES: usize = 16;
/// The size of the fields of a meta page before its checksum.
pub const META_CHECKED_BYTES: usize = 56;

/// The page flag of an inner node.
pub const BRANCH: u16 = 0x01;
/// The page flag of a leaf.
pub const LEAF: u16 = 0x02;
/// The page flag of pages 0 and 1.
pub const META: u16 = 0x04;
/// The page flag of the list of free pages.
pub const FREELIST: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
pub const BUCKET_ELEMENT: u32 = 0x01;

/// The checksum of a meta page's fields: 64-bit FNV-1a.
#[must_use]
pub fn meta_checksum(fields: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    fields.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
