//! Writes files of awkward shapes, and reads them back with a checker of BW1 to BW3.

use super::*;

/// The records of each bucket.
pub(in crate::etcd_files) type Buckets = BTreeMap<Vec<u8>, Records>;
type Records = Vec<(Vec<u8>, Vec<u8>)>;

struct Checker<'a> {
    file: &'a [u8],
    is_used: Vec<bool>,
}

fn number(bytes: &[u8], at: usize, width: usize) -> usize {
    bytes[at..at + width].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

impl<'a> Checker<'a> {
    /// Marks a node's pages as used. Returns its bytes, flags and number of elements.
    fn claim(&mut self, page: usize) -> (&'a [u8], usize, usize) {
        let node = &self.file[page * PAGE_BYTES..];
        assert_eq!(number(node, 0, 8), page);
        let pages = 1 + number(node, 12, 4);
        for is_used in &mut self.is_used[page..page + pages] {
            assert!(!std::mem::replace(is_used, true), "BW1");
        }
        (&node[..pages * PAGE_BYTES], number(node, 8, 2), number(node, 10, 2))
    }

    /// Appends the records below `page`, which must have `flags`. Returns the depth.
    fn walk(&mut self, page: usize, flags: usize, records: &mut Records) -> usize {
        let (node, kind, count) = self.claim(page);
        let elements = (1..=count).map(|index| &node[16 * index..]);
        if kind == 2 {
            for element in elements {
                assert_eq!(number(element, 0, 4), flags);
                let (key, rest) = element[number(element, 4, 4)..].split_at(number(element, 8, 4));
                records.push((key.to_vec(), rest[..number(element, 12, 4)].to_vec()));
            }
            return 1;
        }
        assert_eq!(kind, 1);
        assert!(count >= 2, "BW2");
        let mut depth = None;
        for element in elements {
            let first = records.len();
            let below = self.walk(number(element, 8, 8), flags, records);
            assert_eq!(*depth.get_or_insert(below), below, "BW3");
            let key = &element[number(element, 0, 4)..][..number(element, 4, 4)];
            assert_eq!(records[first].0, key, "BW2");
        }
        1 + depth.expect("a branch has children")
    }
}

/// Checks a file, and returns its records and the depth of its deepest bucket.
pub(in crate::etcd_files) fn check(file: &[u8]) -> (Buckets, usize) {
    assert_eq!(file.len() % PAGE_BYTES, 0);
    let mut checker = Checker { file, is_used: vec![false; file.len() / PAGE_BYTES] };
    for page in 0..2 {
        let (meta, kind, _) = checker.claim(page);
        assert_eq!((kind, number(meta, 16, 4), number(meta, 20, 4)), (4, 0xED0C_DAED, 2));
        assert_eq!(meta[16..64], file[16..64]);
        assert_eq!(number(meta, 56, 8) * number(meta, 24, 4), file.len());
        assert_eq!(number(meta, 72, 8) as u64, meta_checksum(&meta[16..72]));
    }
    let (_, kind, free_count) = checker.claim(number(file, 48, 8));
    assert_eq!((kind, free_count), (0x10, 0));
    let (mut names, mut buckets, mut depth) = (Records::new(), Buckets::new(), 0);
    checker.walk(number(file, 32, 8), 1, &mut names);
    assert!(names.is_sorted());
    for (name, header) in names {
        assert_eq!(header.len(), 16);
        let records = buckets.entry(name).or_default();
        depth = depth.max(checker.walk(number(&header, 0, 8), 0, records));
    }
    assert!(checker.is_used.iter().all(|is_used| *is_used), "BW1");
    (buckets, depth)
}

/// Writes `records` as one bucket and an empty one. Returns the file's pages and the depth.
fn round_trip(records: Records) -> (usize, usize) {
    let mut file = Vec::new();
    let mut pass = |mut writer: Writer| {
        for (key, value) in &records {
            let (head, rest) = value.split_at(value.len().min(3));
            let (body, tail) = rest.split_at(rest.len().saturating_sub(2));
            writer.put_parts(key, Value { head, body: &Bytes::copy_from_slice(body), tail });
            // Reads end in the middle of pieces too.
            writer.read(writer.unread_bytes() / 2, &mut file);
        }
        writer.end_bucket(b"full");
        writer.end_bucket(b"empty");
        let layout = writer.finish();
        writer.read(writer.unread_bytes(), &mut file);
        layout
    };
    let layout = pass(Writer::counting());
    pass(Writer::emitting(layout));
    assert_eq!(file.len() as u64, layout.file_bytes());
    let (buckets, depth) = check(&file);
    assert!(buckets == Buckets::from([(b"full".to_vec(), records), (b"empty".to_vec(), vec![])]));
    (file.len() / PAGE_BYTES, depth)
}

fn records(count: usize, value_bytes: usize) -> Records {
    let record = |index: usize| {
        let mut value = index.to_le_bytes().repeat(value_bytes.div_ceil(8));
        value.truncate(value_bytes);
        (index.to_be_bytes().to_vec(), value)
    };
    (0..count).map(record).collect()
}

/// A leaf gets an overflow page exactly when its record no longer fits. The other five pages are
/// the metas, the freelist, the empty bucket and the list of buckets.
#[test]
fn a_leaf_takes_another_page_for_one_more_byte() {
    assert_eq!(round_trip(Vec::new()), (6, 1));
    for pages in [1, 2, 16, 17, 256] {
        let fitting = pages * PAGE_BYTES - HEADER_BYTES - ELEMENT_BYTES - 8;
        assert_eq!(round_trip(records(1, fitting - 1)), (5 + pages, 1));
        assert_eq!(round_trip(records(1, fitting)), (5 + pages, 1));
        assert_eq!(round_trip(records(1, fitting + 1)), (6 + pages, 1));
    }
}

/// Each record fills a leaf, so every count of children occurs at the right edge of every level.
#[test]
fn trees_of_every_width_are_valid() {
    let depths = (1..=50).map(|count| round_trip(records(count, BBOLT_LEAF_BYTES / 2)).1);
    let depths: Vec<usize> = depths.collect();
    assert!(depths.is_sorted());
    assert_eq!(depths.last(), Some(&5));
}

/// A page header counts its elements in 16 bits, so 70,000 tiny records need several leaves.
#[test]
fn many_small_records_are_spread_over_leaves() {
    let (pages, _) = round_trip(records(70_000, 0));
    assert!(pages * PAGE_BYTES < 70_000 * (ELEMENT_BYTES + 8) * 11 / 10);
}

#[test]
fn large_keys_and_values_use_overflow_pages() {
    let sizes = [(9, 1 << 20), (30_000, 0), (1, 1 << 20), (30_000, 70_000), (5, 5), (5, 1 << 20)];
    let record = |(index, (key, value))| (vec![index; key], vec![index; value]);
    assert!(round_trip((1..).zip(sizes).map(record).collect()).1 > 1);
}

/// The writer refers to a large value instead of copying it. Otherwise a store of large values
/// would need twice their size for every client.
#[test]
fn a_large_value_is_shared_until_it_is_read() {
    let body = Bytes::from(vec![7; BBOLT_LEAF_BYTES]);
    let mut writer = Writer::emitting(Layout { root: 0, pages: 0 });
    writer.put_parts(b"key", Value { head: b"head", body: &body, tail: b"tail" });
    writer.end_bucket(b"bucket");
    assert!(!body.is_unique());
    writer.read(writer.unread_bytes(), &mut Vec::new());
    assert!(body.is_unique());
}
