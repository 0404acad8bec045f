//! Reads a bbolt file: its buckets, and the records of each in key order.
//!
//! The file is untrusted. These rules keep time and memory linear in its size:
//!
//! - BR1: a page is read at most once, so a cycle or a shared page is an error.
//! - BR2: the elements of a node do not overlap, and lie within the node's pages.
//! - BR3: the keys of a bucket ascend strictly.
//!
//! The freelist is never read. etcd does not store one on Linux.

use std::ops::Range;

use ringbolt_io::error_text;

use super::page;
use crate::codec::Reader;
use crate::etcd_files::ReadAt;
use crate::limits::{
    BBOLT_DEPTH_MAX, BBOLT_NODE_BYTES_MAX, BBOLT_PAGE_BYTES_MAX, BBOLT_PAGE_BYTES_MIN,
    SHOWN_NAME_BYTES_MAX,
};

/// The two meta pages come first.
const META_PAGES: u64 = 2;
/// A page header and the fields of a meta page, the last of which is the checksum.
const META_BYTES: usize = page::HEADER_BYTES + page::META_CHECKED_BYTES + size_of::<u64>();
const NOT_BBOLT: &str =
    "it is not a bbolt file; use a file from `etcdctl snapshot save`, or etcd's member/snap/db";

/// What the current meta page says about a file.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    page_bytes: u64,
    /// The high-water mark: pages from this one on are unused.
    pages: u64,
    root: u64,
    txid: u64,
    /// False if one of the two meta pages is invalid, so that the last commit may be lost.
    pub has_both_metas: bool,
}

impl Layout {
    /// Both meta pages lie within this many bytes from the start, whatever the page size.
    pub const HEAD_BYTES: u64 = BBOLT_PAGE_BYTES_MAX + META_BYTES as u64;

    /// Finds the valid meta page with the highest transaction id. `file` need hold only the first
    /// [`Layout::HEAD_BYTES`] of the database.
    ///
    /// # Errors
    /// The file is no bbolt file, has another format version, or cannot be read.
    pub fn read(file: &dyn ReadAt) -> Result<Layout, String> {
        let first = match read_meta(file, 0)? {
            Ok(first) => first,
            Err(problem) => {
                // The page size is unknown now. Like bbolt, try the powers of two.
                for bits in BBOLT_PAGE_BYTES_MIN.ilog2()..=BBOLT_PAGE_BYTES_MAX.ilog2() {
                    if let Ok(second) = read_meta(file, 1 << bits)? {
                        return Ok(second);
                    }
                }
                return Err(problem);
            }
        };
        let Ok(second) = read_meta(file, first.page_bytes)? else { return Ok(first) };
        let newer = if second.txid > first.txid { second } else { first };
        Ok(Layout { has_both_metas: true, ..newer })
    }

    /// The size of the database in bytes. The file may be longer, since bbolt preallocates.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.pages.saturating_mul(self.page_bytes)
    }

    /// Checks that a file of `file_bytes` holds all pages.
    ///
    /// # Errors
    /// The file is truncated.
    pub fn check_complete(&self, file_bytes: u64) -> Result<(), String> {
        let size = self.size();
        if file_bytes < size {
            return Err(format!(
                "it is truncated: it has {file_bytes} of {size} bytes; use a complete copy"
            ));
        }
        Ok(())
    }
}

/// The outer error is a failed read, and the inner one an invalid page.
fn read_meta(file: &dyn ReadAt, offset: u64) -> Result<Result<Layout, String>, String> {
    let mut bytes = [0; META_BYTES];
    if offset + META_BYTES as u64 > file.size() {
        return Ok(Err(format!("it has only {} bytes; use a complete copy", file.size())));
    }
    read_at(file, &mut bytes, offset)?;
    Ok(parse_meta(&bytes[page::HEADER_BYTES..], offset))
}

fn parse_meta(meta: &[u8], offset: u64) -> Result<Layout, String> {
    let mut reader = Reader::new(meta);
    if reader.u32()? != page::MAGIC {
        return Err(NOT_BBOLT.to_owned());
    }
    let (version, page_bytes, _flags) = (reader.u32()?, u64::from(reader.u32()?), reader.u32()?);
    let (root, _sequence, _freelist) = (reader.u64()?, reader.u64()?, reader.u64()?);
    let (pages, txid) = (reader.u64()?, reader.u64()?);
    if reader.u64()? != page::meta_checksum(&meta[..page::META_CHECKED_BYTES]) {
        return Err(corrupt("no meta page has a valid checksum"));
    }
    if version != page::VERSION {
        return Err(format!(
            "it has bbolt format {version}, and this build reads {}; use a newer Ringbolt",
            page::VERSION
        ));
    }
    let is_placed = offset == 0 || offset == page_bytes;
    if !is_placed || !(BBOLT_PAGE_BYTES_MIN..=BBOLT_PAGE_BYTES_MAX).contains(&page_bytes) {
        return Err(corrupt(&format!("its page size is {page_bytes}")));
    }
    Ok(Layout { page_bytes, pages, root, txid, has_both_metas: false })
}

fn read_at(file: &dyn ReadAt, buffer: &mut [u8], offset: u64) -> Result<(), String> {
    let read = file.read_at(buffer, offset);
    read.map_err(|error| format!("reading stopped at byte {offset}: {}", error_text(&error)))
}

/// A top-level bucket.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// The bucket's name.
    pub name: Vec<u8>,
    /// The bucket header, followed by a leaf page if the bucket is inline.
    value: Vec<u8>,
}

/// One record of a bucket, borrowed from the page that holds it.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The record's key.
    pub key: &'a [u8],
    /// The record's value.
    pub value: &'a [u8],
    /// Whether the value is the header of a nested bucket.
    pub is_bucket: bool,
}

/// Receives the records of a bucket. An error ends the scan.
pub type Visitor<'a> = dyn FnMut(Record<'_>) -> Result<(), String> + 'a;

/// An open bbolt file. By BR1, each of its buckets can be scanned once.
pub struct Database<'a> {
    file: &'a dyn ReadAt,
    layout: Layout,
    /// One bit per page: whether it has been read.
    visited: Vec<u64>,
    /// Node buffers that are not in use.
    buffers: Vec<Vec<u8>>,
    read_bytes: u64,
    progress: &'a mut dyn FnMut(u64),
}

/// The state of one bucket's scan.
struct Scan<'a, 'b> {
    visit: &'a mut Visitor<'b>,
    /// Empty at first. bbolt has no empty keys.
    last_key: Vec<u8>,
    /// Whether to visit only the last leaf that has a record.
    is_last_leaf_only: bool,
}

impl<'a> Database<'a> {
    /// Opens a file. `progress` is called with the number of bytes read so far.
    ///
    /// # Errors
    /// As [`Layout::read`] and [`Layout::check_complete`].
    pub fn open(
        file: &'a dyn ReadAt,
        progress: &'a mut dyn FnMut(u64),
    ) -> Result<Database<'a>, String> {
        let layout = Layout::read(file)?;
        layout.check_complete(file.size())?;
        let mut visited = Vec::new();
        grow(&mut visited, layout.pages.div_ceil(64))?;
        Ok(Database { file, layout, visited, buffers: Vec::new(), read_bytes: 0, progress })
    }

    /// What the current meta page says.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// Lists the top-level buckets by name.
    ///
    /// # Errors
    /// A description of the corruption, or of the failed read.
    pub fn buckets(&mut self) -> Result<Vec<Bucket>, String> {
        let mut buckets = Vec::new();
        let mut visit = |record: Record<'_>| {
            if !record.is_bucket {
                return Err(corrupt("its root has a record that is not a bucket"));
            }
            buckets.push(Bucket { name: record.key.to_vec(), value: record.value.to_vec() });
            Ok(())
        };
        self.scan_page(self.layout.root, 0, &mut Scan::new(&mut visit))?;
        Ok(buckets)
    }

    /// Calls `visit` for each record of `bucket`, in key order. Nested buckets are not entered.
    ///
    /// # Errors
    /// The error of `visit`; a description of the corruption, or of the failed read.
    pub fn scan(&mut self, bucket: &Bucket, visit: &mut Visitor<'_>) -> Result<(), String> {
        self.scan_bucket(bucket, &mut Scan::new(visit))
    }

    /// The highest key of `bucket`, if it has any. The bucket can still be scanned afterwards.
    ///
    /// # Errors
    /// A description of the corruption, or of the failed read.
    pub fn last_key(&mut self, bucket: &Bucket) -> Result<Option<Vec<u8>>, String> {
        let (visited, mut ignore) = (self.visited.clone(), |_: Record<'_>| Ok(()));
        let mut scan = Scan { is_last_leaf_only: true, ..Scan::new(&mut ignore) };
        self.scan_bucket(bucket, &mut scan)?;
        self.visited = visited;
        Ok(Some(scan.last_key).filter(|key| !key.is_empty()))
    }

    fn scan_bucket(&mut self, bucket: &Bucket, scan: &mut Scan<'_, '_>) -> Result<(), String> {
        let mut reader = Reader::new(&bucket.value);
        let place = || format!("bucket {}", shown(&bucket.name));
        let (Ok(root), Ok(_sequence)) = (reader.u64(), reader.u64()) else {
            return Err(corrupt(&format!("{} has no header", place())));
        };
        if root != 0 {
            return self.scan_page(root, 0, scan);
        }
        let node = reader.remaining();
        match Header::parse(node) {
            Ok(header) if header.flags == page::LEAF => scan.leaf(node, header.count, &place),
            _ => Err(corrupt(&format!("{} is inline, but has no leaf page", place()))),
        }
    }

    fn scan_page(&mut self, id: u64, depth: usize, scan: &mut Scan<'_, '_>) -> Result<(), String> {
        let place = || format!("page {id}");
        if depth > BBOLT_DEPTH_MAX {
            return Err(corrupt(&format!("page {id} is more than {BBOLT_DEPTH_MAX} levels deep")));
        }
        let mut buffer = self.buffers.pop().unwrap_or_default();
        let (header, size) = self.read_node(id, &mut buffer)?;
        let node = &buffer[..size];
        match header.flags {
            page::LEAF => scan.leaf(node, header.count, &place)?,
            page::BRANCH if header.count > 0 => {
                let mut elements = Elements::new(node, header.count);
                let children: Option<Vec<u64>> =
                    (0..header.count).map(|_| elements.next_child()).collect();
                let mut children = children.ok_or_else(|| bad_element(&place))?.into_iter();
                while let Some(child) = scan.next_child(&mut children) {
                    self.scan_page(child, depth + 1, scan)?;
                }
            }
            flags => {
                let count = header.count;
                return Err(corrupt(&format!("page {id} has type {flags:#x}, {count} elements")));
            }
        }
        self.buffers.push(buffer);
        Ok(())
    }

    /// Reads a page and its overflow pages into the start of `buffer`, and returns their size.
    fn read_node(&mut self, id: u64, buffer: &mut Vec<u8>) -> Result<(Header, usize), String> {
        let page_bytes = self.layout.page_bytes;
        self.claim(id..id.saturating_add(1))?;
        let first = grow(buffer, page_bytes)?;
        read_at(self.file, &mut buffer[..first], id * page_bytes)?;
        let header = Header::parse(buffer)?;
        if header.id != id {
            return Err(corrupt(&format!("page {id} has the id {}", header.id)));
        }
        let pages = 1 + u64::from(header.overflow);
        self.claim(id + 1..id + pages)?;
        if pages * page_bytes > BBOLT_NODE_BYTES_MAX {
            return Err(corrupt(&format!("page {id} has {} overflow pages", header.overflow)));
        }
        let size = grow(buffer, pages * page_bytes)?;
        if size > first {
            read_at(self.file, &mut buffer[first..size], (id + 1) * page_bytes)?;
        }
        self.read_bytes += pages * page_bytes;
        (self.progress)(self.read_bytes);
        Ok((header, size))
    }

    /// Marks the pages `ids` as read. Fails if one is outside the file or was read before (BR1).
    fn claim(&mut self, ids: Range<u64>) -> Result<(), String> {
        let pages = self.layout.pages;
        if ids.start < META_PAGES || ids.end > pages {
            let last = ids.end.saturating_sub(1);
            return Err(corrupt(&format!("it refers to page {last}, but has {pages} pages")));
        }
        for id in ids {
            let at = usize::try_from(id / 64).expect("`visited` has a bit for every page");
            let bit = 1 << (id % 64);
            if self.visited[at] & bit != 0 {
                return Err(corrupt(&format!("page {id} is used twice")));
            }
            self.visited[at] |= bit;
        }
        Ok(())
    }
}

impl<'a, 'b> Scan<'a, 'b> {
    fn new(visit: &'a mut Visitor<'b>) -> Scan<'a, 'b> {
        Scan { visit, last_key: Vec::new(), is_last_leaf_only: false }
    }

    fn next_child(&self, children: &mut impl DoubleEndedIterator<Item = u64>) -> Option<u64> {
        match self.is_last_leaf_only {
            false => children.next(),
            true => children.next_back().filter(|_| self.last_key.is_empty()),
        }
    }

    fn leaf(&mut self, node: &[u8], count: u16, place: &dyn Fn() -> String) -> Result<(), String> {
        let mut elements = Elements::new(node, count);
        for _ in 0..count {
            let record = elements.next_record().ok_or_else(|| bad_element(place))?;
            if record.key <= &self.last_key[..] {
                return Err(corrupt(&format!("the keys of {} are out of order", place())));
            }
            record.key.clone_into(&mut self.last_key);
            (self.visit)(record)?;
        }
        Ok(())
    }
}

/// The header of a page.
struct Header {
    id: u64,
    flags: u16,
    count: u16,
    overflow: u32,
}

impl Header {
    fn parse(node: &[u8]) -> Result<Header, String> {
        let mut reader = Reader::new(node);
        let id = reader.u64()?;
        let flags = u16::from_le_bytes(reader.array()?);
        let count = u16::from_le_bytes(reader.array()?);
        Ok(Header { id, flags, count, overflow: reader.u32()? })
    }
}

/// A cursor over the elements of a node. Its methods return `None` where BR2 is broken.
struct Elements<'a> {
    node: &'a [u8],
    /// The offset of the next element's header.
    next: usize,
    /// The offset before which the next element's data may not start.
    data_from: usize,
}

impl<'a> Elements<'a> {
    fn new(node: &'a [u8], count: u16) -> Elements<'a> {
        let data_from = page::HEADER_BYTES + usize::from(count) * page::ELEMENT_BYTES;
        Elements { node, next: page::HEADER_BYTES, data_from }
    }

    fn next_child(&mut self) -> Option<u64> {
        let mut reader = Reader::new(self.node.get(self.next..)?);
        let (position, key_bytes) = (reader.size().ok()?, reader.size().ok()?);
        self.advance(position, key_bytes)?;
        reader.u64().ok()
    }

    fn next_record(&mut self) -> Option<Record<'a>> {
        let mut reader = Reader::new(self.node.get(self.next..)?);
        let (flags, position) = (reader.u32().ok()?, reader.size().ok()?);
        let (key_bytes, value_bytes) = (reader.size().ok()?, reader.size().ok()?);
        let data = self.advance(position, key_bytes.checked_add(value_bytes)?)?;
        let (key, value) = data.split_at(key_bytes);
        Some(Record { key, value, is_bucket: flags & page::BUCKET_ELEMENT != 0 })
    }

    /// Returns the element's data, whose `position` counts from the element's header.
    fn advance(&mut self, position: usize, size: usize) -> Option<&'a [u8]> {
        let start = self.next.checked_add(position).filter(|start| *start >= self.data_from)?;
        self.data_from = start.checked_add(size)?;
        self.next += page::ELEMENT_BYTES;
        self.node.get(start..self.data_from)
    }
}

/// Makes `buffer` at least `length` items long, and returns that length.
fn grow<T: Clone + Default>(buffer: &mut Vec<T>, length: u64) -> Result<usize, String> {
    let no_memory = || "there is not enough memory to read it".to_owned();
    let length = usize::try_from(length).map_err(|_| no_memory())?;
    if length > buffer.len() {
        buffer.try_reserve_exact(length - buffer.len()).map_err(|_| no_memory())?;
        buffer.resize(length, T::default());
    }
    Ok(length)
}

fn bad_element(place: &dyn Fn() -> String) -> String {
    corrupt(&format!("an element of {} overlaps another, or lies outside", place()))
}

/// The message for a file that is corrupt.
pub(in crate::etcd_files) fn corrupt(what: &str) -> String {
    format!("it is corrupt: {what}; use another copy")
}

/// A name from the file, quoted, escaped and shortened for a message.
pub(in crate::etcd_files) fn shown(name: &[u8]) -> String {
    let (start, rest) = name.split_at(name.len().min(SHOWN_NAME_BYTES_MAX));
    format!("\"{}{}\"", start.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}

#[cfg(test)]
mod tests {
    use super::super::sample::{Pages, Records, branch, bucket, leaf, seal};
    use super::*;

    const PAGE: usize = 256;

    /// A leaf with one record per letter.
    fn letters(keys: &str) -> Vec<u8> {
        leaf(0, &keys.bytes().map(|key| (vec![key], vec![key; 100])).collect())
    }

    /// A file of these nodes, from page 2 on. The first is the root of its only bucket.
    fn file(page_bytes: usize, nodes: &[Vec<u8>]) -> Vec<u8> {
        let mut pages = Pages::new(page_bytes);
        for node in nodes {
            pages.add(node.clone());
        }
        pages.finish(&Records::from([("b".into(), bucket(2))]))
    }

    /// The last key, a colon, and all keys.
    fn keys(file: &[u8]) -> Result<String, String> {
        let mut progress = |_| {};
        let mut database = Database::open(&file, &mut progress)?;
        let bucket = database.buckets()?.remove(0);
        let mut keys = [database.last_key(&bucket)?.unwrap_or_default(), b":".to_vec()].concat();
        database.scan(&bucket, &mut |record| {
            assert_eq!(record.value, [record.key[0]; 100]);
            keys.extend(record.key);
            Ok(())
        })?;
        Ok(String::from_utf8(keys).unwrap())
    }

    /// At the smallest size the last node has overflow pages. The rightmost leaf is empty.
    #[test]
    fn any_page_size_is_read() {
        for page_bytes in [PAGE, 1000, 4096, 65536] {
            let nodes = [branch(&[4, 5, 3]), letters(""), letters("ab"), letters("cdefgh")];
            assert_eq!(keys(&file(page_bytes, &nodes)).unwrap(), "h:abcdefgh");
        }
    }

    #[test]
    fn the_newest_valid_meta_page_counts() {
        let layout = |file: &[u8]| Layout::read(&file).map(|it| (it.txid, it.has_both_metas));
        let intact = file(PAGE, &[letters("a")]);
        assert_eq!(layout(&intact), Ok((1, true)));
        let txid_at = page::HEADER_BYTES + 48;
        let mut changed = intact.clone();
        changed[txid_at] = 9;
        assert_eq!(layout(&changed), Ok((1, false)));
        seal(&mut changed, 0);
        assert_eq!(layout(&changed), Ok((9, true)));
        changed[PAGE + txid_at] = 10;
        assert_eq!(layout(&changed), Ok((9, false)));
        changed[txid_at] = 11;
        assert!(layout(&changed).unwrap_err().contains("checksum"));
    }

    /// BR1 to BR3, and the limits.
    #[test]
    fn broken_trees_are_refused() {
        let patched = |at: usize, bytes: &[u8]| {
            let mut file = file(PAGE, &[letters("ab"), letters("c")]);
            file[2 * PAGE + at..][..bytes.len()].copy_from_slice(bytes);
            file
        };
        let chain: Vec<_> = (3..100).map(|child| branch(&[child])).collect();
        let rows = [
            (file(PAGE, &[branch(&[3]), branch(&[2])]), "page 2 is used twice"),
            (file(PAGE, &[branch(&[3, 3]), letters("a")]), "page 3 is used twice"),
            (file(PAGE, &[branch(&[1])]), "refers to page 1"),
            (file(PAGE, &[branch(&[u64::MAX])]), "refers to page"),
            (file(PAGE, &[branch(&[])]), "0 elements"),
            (file(PAGE, &[branch(&[3, 4]), letters("b"), letters("ab")]), "out of order"),
            (file(PAGE, &chain), "levels deep"),
            (patched(0, &[3]), "has the id 3"),
            (patched(8, &[0x10]), "has type 0x10"),
            (patched(10, &[0xff; 2]), "overlaps"),
            (patched(12, &[0xff; 4]), "refers to page"),
            (patched(28, &[0xff; 4]), "lies outside"),
            (patched(36, &[16]), "overlaps"),
            (file(PAGE, &[letters("a")])[..3 * PAGE].to_vec(), "truncated"),
            (vec![7; 1000], "not a bbolt file"),
        ];
        for (file, expected) in rows {
            let error = keys(&file).expect_err(expected);
            assert!(error.contains(expected), "{error}, not {expected}");
        }
    }
}
