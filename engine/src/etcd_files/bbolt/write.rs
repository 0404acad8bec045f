//! Writes a bbolt file front to back, from records in key order, in bounded memory.
//!
//! ```text
//! meta, meta, freelist (empty) │ leaf, leaf, …, branch, leaf, …, root of a bucket │ … │ root leaf
//! ```
//!
//! A node follows its children, so only the open node of each level is in memory. The meta pages
//! come first although they name the root and the file's size. The records are therefore given
//! twice: to a [`Writer::counting`], which yields the [`Layout`], and to a [`Writer::emitting`].
//!
//! Invariants, which bbolt relies on when it changes the file later:
//! - BW1: every page belongs to exactly one node, or is a meta page or the freelist.
//! - BW2: a branch has at least two children, and each child's key is the first key below it.
//! - BW3: all leaves of a bucket have the same depth, and only a root leaf is empty.
//!
//! A leaf spans overflow pages, so that padding is a few per cent for any size of value. etcd
//! splits such a leaf when it first changes it.

use std::collections::{BTreeMap, VecDeque};

use bytes::{BufMut, Bytes};

use super::page::{
    BRANCH, BUCKET_ELEMENT, ELEMENT_BYTES, FREELIST, HEADER_BYTES, LEAF, MAGIC, META, VERSION,
    meta_checksum,
};
use crate::limits::{BBOLT_BRANCH_CHILDREN, BBOLT_LEAF_BYTES};

/// The page size of the files written here. bbolt takes it from the file, whatever the machine's.
pub const PAGE_BYTES: usize = 4096;
const FREELIST_PAGE: u64 = 2;
const ZEROS: &[u8] = &[0; PAGE_BYTES];

const _: () = assert!(BBOLT_LEAF_BYTES / ELEMENT_BYTES < u16::MAX as usize);

/// What the meta pages say about the rest of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// The size of the file.
    #[must_use]
    pub fn file_bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// The value of a record: the three parts, joined. A large `body` is not copied until it is read.
#[derive(Clone, Copy, Debug)]
pub struct Value<'a> {
    /// The bytes before `body`.
    pub head: &'a [u8],
    /// A value of the store, or nothing.
    pub body: &'a Bytes,
    /// The bytes after `body`.
    pub tail: &'a [u8],
}

/// One pass over the records of a file, bucket by bucket.
#[derive(Debug)]
pub struct Writer {
    /// The result of the counting pass. `None` during that pass, which stores no record.
    layout: Option<Layout>,
    next_page: u64,
    leaf: Leaf,
    last_key: Vec<u8>,
    /// The children of the open branch of each level, from the leaves' parent upwards.
    levels: Vec<Vec<Child>>,
    /// The root page of each finished bucket.
    buckets: BTreeMap<Vec<u8>, u64>,
    output: Pieces,
}

#[derive(Debug, Default)]
struct Leaf {
    first_key: Vec<u8>,
    /// The sizes of each record's key and value.
    sizes: Vec<(usize, usize)>,
    /// The size of all elements, keys and values.
    bytes: usize,
    data: Pieces,
}

#[derive(Debug)]
struct Child {
    first_key: Vec<u8>,
    page: u64,
}

/// A queue of bytes: `sealed`, followed by `open`.
#[derive(Debug, Default)]
struct Pieces {
    sealed: VecDeque<Bytes>,
    sealed_bytes: usize,
    open: Vec<u8>,
}

impl Writer {
    /// Starts the first pass, which has no output.
    #[must_use]
    pub fn counting() -> Writer {
        Writer {
            layout: None,
            next_page: FREELIST_PAGE + 1,
            leaf: Leaf::default(),
            last_key: Vec::new(),
            levels: Vec::new(),
            buckets: BTreeMap::new(),
            output: Pieces::default(),
        }
    }

    /// Starts the second pass, which must get the same records as the one that returned `layout`.
    #[must_use]
    pub fn emitting(layout: Layout) -> Writer {
        let mut writer = Writer { layout: Some(layout), ..Writer::counting() };
        let out = &mut writer.output.open;
        for page in 0..FREELIST_PAGE {
            put_meta(out, page, layout);
            out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
        }
        put_header(out, FREELIST_PAGE, FREELIST, 0, 1);
        out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
        writer
    }

    /// Adds a record to the open bucket. Keys must ascend and not be empty.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.put_parts(key, Value { head: value, body: &Bytes::new(), tail: &[] });
    }

    /// Like [`Writer::put`], for a value in parts.
    pub fn put_parts(&mut self, key: &[u8], value: Value<'_>) {
        assert!(key > self.last_key.as_slice(), "the keys of a bucket ascend");
        key.clone_into(&mut self.last_key);
        let value_bytes = value.head.len() + value.body.len() + value.tail.len();
        let bytes = HEADER_BYTES + self.leaf.bytes + ELEMENT_BYTES + key.len() + value_bytes;
        if bytes > BBOLT_LEAF_BYTES && !self.leaf.sizes.is_empty() {
            let leaf = self.write_leaf(0);
            self.adopt(0, leaf);
        }
        self.push(key, value);
    }

    /// Makes the records since the previous bucket the bucket `name`. Names come in any order.
    pub fn end_bucket(&mut self, name: &[u8]) {
        let mut node = self.write_leaf(0);
        for mut children in std::mem::take(&mut self.levels) {
            children.push(node);
            node = self.write_branch(children);
        }
        self.last_key.clear();
        let previous = self.buckets.insert(name.to_vec(), node.page);
        assert!(previous.is_none(), "a bucket is written once");
    }

    /// Ends the pass with the leaf that lists the buckets. Its output remains to be read.
    pub fn finish(&mut self) -> Layout {
        assert!(self.last_key.is_empty(), "the last bucket has ended");
        for (name, root) in std::mem::take(&mut self.buckets) {
            // The root page is followed by the bucket's sequence number, which etcd does not use.
            let (head, tail) = (&root.to_le_bytes(), &[0; 8]);
            self.push(&name, Value { head, body: &Bytes::new(), tail });
        }
        let layout = Layout { root: self.write_leaf(BUCKET_ELEMENT).page, pages: self.next_page };
        assert_eq!(self.layout.unwrap_or(layout), layout, "both passes get the same records");
        layout
    }

    /// The bytes of output that have not been read. The caller bounds them by reading in time.
    #[must_use]
    pub fn unread_bytes(&self) -> usize {
        self.output.sealed_bytes + self.output.open.len()
    }

    /// Moves the next `count` bytes of output to `out`. That many must be unread.
    pub fn read(&mut self, mut count: usize, out: &mut Vec<u8>) {
        self.output.seal();
        self.output.sealed_bytes -= count;
        while count > 0 {
            let piece = self.output.sealed.pop_front().expect("enough bytes are unread");
            let taken = count.min(piece.len());
            out.extend_from_slice(&piece[..taken]);
            count -= taken;
            if taken < piece.len() {
                self.output.sealed.push_front(piece.slice(taken..));
            }
        }
    }

    fn push(&mut self, key: &[u8], Value { head, body, tail }: Value<'_>) {
        let (leaf, value_bytes) = (&mut self.leaf, head.len() + body.len() + tail.len());
        if leaf.sizes.is_empty() {
            leaf.first_key = key.to_vec();
        }
        leaf.sizes.push((key.len(), value_bytes));
        leaf.bytes += ELEMENT_BYTES + key.len() + value_bytes;
        if self.layout.is_none() {
            return;
        }
        if leaf.sizes.len() == 1 && body.len() < BBOLT_LEAF_BYTES {
            leaf.data.open.reserve(BBOLT_LEAF_BYTES);
        }
        leaf.data.open.extend_from_slice(key);
        leaf.data.open.extend_from_slice(head);
        if body.len() < BBOLT_LEAF_BYTES {
            leaf.data.open.extend_from_slice(body);
        } else {
            leaf.data.push(body.clone());
        }
        leaf.data.open.extend_from_slice(tail);
    }

    /// Adds `child` to the open branch of `level`. A full branch is written only when a child is
    /// left over to begin the next branch. `end_bucket` adds at least one more, so no branch has a
    /// single child (BW2).
    fn adopt(&mut self, level: usize, child: Child) {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        if self.levels[level].len() == BBOLT_BRANCH_CHILDREN - 1 {
            let children = std::mem::take(&mut self.levels[level]);
            let branch = self.write_branch(children);
            self.adopt(level + 1, branch);
        }
        self.levels[level].push(child);
    }

    /// Writes the open leaf, whose elements all have `flags`.
    fn write_leaf(&mut self, flags: u32) -> Child {
        let Leaf { first_key, mut sizes, bytes, mut data } = std::mem::take(&mut self.leaf);
        let (page, padding) = self.begin_node(LEAF, sizes.len(), bytes);
        if self.layout.is_some() {
            // An element has the distance from itself to its key.
            let mut distance = sizes.len() * ELEMENT_BYTES;
            for &(key_bytes, value_bytes) in &sizes {
                for field in [flags, narrow(distance), narrow(key_bytes), narrow(value_bytes)] {
                    self.output.open.put_u32_le(field);
                }
                distance = distance + key_bytes + value_bytes - ELEMENT_BYTES;
            }
            data.seal();
            data.sealed.into_iter().for_each(|piece| self.output.push(piece));
            self.output.push(Bytes::from_static(padding));
        }
        sizes.clear();
        self.leaf.sizes = sizes;
        Child { first_key, page }
    }

    fn write_branch(&mut self, mut children: Vec<Child>) -> Child {
        assert!(children.len() >= 2, "BW2");
        let bytes = children.iter().map(|child| ELEMENT_BYTES + child.first_key.len()).sum();
        let (page, padding) = self.begin_node(BRANCH, children.len(), bytes);
        if self.layout.is_some() {
            let (out, mut distance) = (&mut self.output.open, children.len() * ELEMENT_BYTES);
            for child in &children {
                out.put_u32_le(narrow(distance));
                out.put_u32_le(narrow(child.first_key.len()));
                out.put_u64_le(child.page);
                distance = distance + child.first_key.len() - ELEMENT_BYTES;
            }
            children.iter().for_each(|child| out.extend_from_slice(&child.first_key));
            out.extend_from_slice(padding);
        }
        Child { first_key: children.swap_remove(0).first_key, page }
    }

    /// Allocates a node with `bytes` after its header, and writes that header. Returns its first
    /// page, and the zeros that fill its last one.
    fn begin_node(&mut self, flags: u16, count: usize, bytes: usize) -> (u64, &'static [u8]) {
        let (page, pages) = (self.next_page, (HEADER_BYTES + bytes).div_ceil(PAGE_BYTES));
        self.next_page += pages as u64;
        if self.layout.is_some() {
            put_header(&mut self.output.open, page, flags, count, pages);
        }
        (page, &ZEROS[..pages * PAGE_BYTES - HEADER_BYTES - bytes])
    }
}

impl Pieces {
    fn push(&mut self, piece: Bytes) {
        self.seal();
        self.sealed_bytes += piece.len();
        self.sealed.push_back(piece);
    }

    fn seal(&mut self) {
        if !self.open.is_empty() {
            self.sealed_bytes += self.open.len();
            self.sealed.push_back(std::mem::take(&mut self.open).into());
        }
    }
}

fn put_header(out: &mut Vec<u8>, page: u64, flags: u16, count: usize, pages: usize) {
    out.put_u64_le(page);
    out.put_u16_le(flags);
    out.put_u16_le(u16::try_from(count).expect("a node has a limited number of elements"));
    out.put_u32_le(narrow(pages - 1));
}

/// Writes a meta page. Both describe the same tree. As in a new database, the transaction id equals
/// the page number.
fn put_meta(out: &mut Vec<u8>, page: u64, layout: Layout) {
    put_header(out, page, META, 0, 1);
    let start = out.len();
    for field in [MAGIC, VERSION, narrow(PAGE_BYTES), 0] {
        out.put_u32_le(field);
    }
    for field in [layout.root, 0, FREELIST_PAGE, layout.pages, page] {
        out.put_u64_le(field);
    }
    let checksum = meta_checksum(&out[start..]);
    out.put_u64_le(checksum);
}

fn narrow(size: usize) -> u32 {
    u32::try_from(size).expect("a node is far below 4 GiB")
}

#[cfg(test)]
pub(in crate::etcd_files) mod tests;
