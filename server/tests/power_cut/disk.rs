//! A simulated disk that replays system calls, and loses what they have not synced.
//!
//! - A write or a new size is durable once its file is synced. A long write can be torn.
//! - A new, changed or removed name is durable once each folder that it touches is synced.
//! - A rename is atomic. The changes of one name keep their order, and a folder is removed only
//!   after its entries. All other changes reach the disk in any order.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::trace::Call;

const SECTOR_BYTES: usize = 512;
const ROOT: Inode = Inode::Folder(0);

/// The files and folders below a directory. A folder has no content.
pub type Image = BTreeMap<PathBuf, Option<Content>>;
/// A set of changes, by their index in the disk's list of changes.
pub type Changes = BTreeSet<usize>;

/// The bytes of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// Without the zeros at their end.
    bytes: Vec<u8>,
    size: usize,
}

/// Every change since the disk was empty.
#[derive(Clone, Default)]
pub struct Disk {
    /// Each change, with the inodes that have to be synced before it is durable.
    changes: Vec<(Change, Vec<Inode>)>,
    /// The state with all `changes` applied, durable or not. A running program sees this state.
    cache: State,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Inode {
    Folder(usize),
    File(usize),
}

type Name = (Inode, PathBuf);

#[derive(Clone)]
enum Change {
    Link { inode: Inode, from: Option<Name>, to: Option<Name> },
    Write { inode: Inode, offset: usize, bytes: Vec<u8>, end: usize },
    Resize { inode: Inode, size: usize },
}

#[derive(Clone, Default)]
struct State {
    names: BTreeMap<Name, Inode>,
    contents: BTreeMap<Inode, Content>,
    /// The index of each file's last change.
    modified: BTreeMap<Inode, usize>,
}

impl Disk {
    /// A disk on which the files below `root` are durable.
    pub fn load(root: &Path) -> Disk {
        let (mut disk, mut entries) = (Disk::default(), Vec::from_iter(read(root)));
        let modified = |path: &Path| root.join(path).metadata().and_then(|it| it.modified()).ok();
        entries.sort_by_key(|(path, content)| content.as_ref().and_then(|_| modified(path)));
        for (path, content) in entries {
            let Some(Content { bytes, size }) = content else {
                disk.apply(&Call::MakeFolder(path));
                continue;
            };
            disk.apply(&Call::Create(path.clone()));
            disk.apply(&Call::Write { path, offset: 0, bytes, end: size, is_synced: true });
        }
        disk.changes.iter_mut().for_each(|(_, unsynced)| unsynced.clear());
        disk
    }

    /// Replays a call. Returns `None` if its file is unknown, such as a socket.
    pub fn apply(&mut self, call: &Call) -> Option<()> {
        let new = self.changes.len() + 1;
        match call {
            Call::Stop => {}
            Call::Create(path) if self.find(path).is_some() => {}
            Call::Create(path) => self.link(Inode::File(new), None, self.name(path)),
            Call::MakeFolder(path) => self.link(Inode::Folder(new), None, self.name(path)),
            Call::Rename(from, to) => self.link(self.find(from)?, self.name(from), self.name(to)),
            Call::Remove(path) => self.link(self.find(path)?, self.name(path), None),
            Call::Write { path, offset, bytes, end, is_synced } => {
                let inode = self.find(path)?;
                let middle = (offset + bytes.len() / 2).next_multiple_of(SECTOR_BYTES) - offset;
                let (head, tail) = bytes.split_at(if middle < bytes.len() { middle } else { 0 });
                let middle = offset + head.len();
                for (offset, bytes, end) in [(*offset, head, middle), (middle, tail, *end)] {
                    if offset < end {
                        let change = Change::Write { inode, offset, bytes: bytes.into(), end };
                        self.push(change, if *is_synced { vec![] } else { vec![inode] });
                    }
                }
            }
            Call::Copy(from, to) => {
                let Content { bytes, size: end } = self.cache.content(self.find(from)?);
                let path = to.clone();
                self.apply(&Call::Write { path, offset: 0, bytes, end, is_synced: false })?;
            }
            Call::Truncate(path, size) | Call::Allocate(path, size) => {
                let inode = self.find(path)?;
                let old = self.cache.content(inode).size;
                if *size > old || (*size < old && matches!(call, Call::Truncate(..))) {
                    self.push(Change::Resize { inode, size: *size }, vec![inode]);
                }
            }
            Call::Sync(path) => {
                let inode = self.find(path)?;
                self.changes
                    .iter_mut()
                    .for_each(|(_, unsynced)| unsynced.retain(|it| *it != inode));
            }
        }
        Some(())
    }

    /// The changes that a power cut can lose.
    pub fn unsynced(&self) -> Changes {
        (0..self.changes.len()).filter(|at| !self.changes[*at].1.is_empty()).collect()
    }

    /// The files after a power cut that loses `lost`, as far as the order of names allows.
    pub fn image(&self, lost: &Changes) -> Image {
        let state = self.state(lost);
        let content = |inode| matches!(inode, Inode::File(_)).then(|| state.content(inode));
        state.paths().into_iter().map(|(path, inode)| (path, content(inode))).collect()
    }

    /// Replaces everything below `root` by that image. The times of the files keep their order.
    pub fn store(&self, lost: &Changes, root: &Path) {
        let state = self.state(lost);
        fs::remove_dir_all(root).and_then(|()| fs::create_dir(root)).expect("an empty directory");
        for (path, inode) in state.paths() {
            let store = || {
                let Inode::File(created) = inode else { return fs::create_dir(root.join(&path)) };
                let (mut file, content) = (File::create(root.join(&path))?, state.content(inode));
                file.write_all(&content.bytes)?;
                file.set_len(content.size as u64)?;
                let position = state.modified.get(&inode).unwrap_or(&created);
                file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(*position as u64))
            };
            store().expect("the image can be written");
        }
    }

    fn state(&self, lost: &Changes) -> State {
        let mut lost = lost.clone();
        for at in lost.clone().into_iter().rev() {
            let mut kept = (at + 1..self.changes.len()).filter(|later| !lost.contains(later));
            if kept.any(|later| self.changes[later].0.depends_on(&self.changes[at].0)) {
                lost.remove(&at);
            }
        }
        let mut state = State::default();
        for at in (0..self.changes.len()).filter(|at| !lost.contains(at)) {
            state.apply(at, &self.changes[at].0);
        }
        state
    }

    fn find(&self, path: &Path) -> Option<Inode> {
        path.iter().try_fold(ROOT, |at, name| self.cache.names.get(&(at, name.into())).copied())
    }

    fn name(&self, path: &Path) -> Option<Name> {
        Some((self.find(path.parent()?)?, path.file_name()?.into()))
    }

    fn link(&mut self, inode: Inode, from: Option<Name>, to: Option<Name>) {
        let folders = from.iter().chain(&to).map(|(folder, _)| *folder).collect();
        self.push(Change::Link { inode, from, to }, folders);
    }

    fn push(&mut self, change: Change, unsynced: Vec<Inode>) {
        self.cache.apply(self.changes.len(), &change);
        self.changes.push((change, unsynced));
    }
}

impl Change {
    fn depends_on(&self, earlier: &Change) -> bool {
        let (Change::Link { inode, from, to }, Change::Link { from: old, to: new, .. }) =
            (self, earlier)
        else {
            return false;
        };
        old.iter().chain(new).any(|name| {
            from.iter().chain(to).any(|own| own == name) || (to.is_none() && name.0 == *inode)
        })
    }
}

impl State {
    fn apply(&mut self, position: usize, change: &Change) {
        let inode = match change {
            Change::Link { inode, from, to } => {
                if let Some(from) = from {
                    self.names.remove(from);
                }
                return self.names.extend(to.clone().map(|to| (to, *inode)));
            }
            Change::Write { inode, offset, bytes, end } => {
                let content = self.contents.entry(*inode).or_default();
                let length = content.bytes.len();
                content.bytes[length.min(*offset)..length.min(*end)].fill(0);
                if !bytes.is_empty() {
                    content.bytes.extend(vec![0; (offset + bytes.len()).saturating_sub(length)]);
                    content.bytes[*offset..][..bytes.len()].copy_from_slice(bytes);
                }
                content.size = content.size.max(*end);
                inode
            }
            Change::Resize { inode, size } => {
                let content = self.contents.entry(*inode).or_default();
                content.bytes.truncate(*size);
                content.size = *size;
                inode
            }
        };
        self.modified.insert(*inode, position);
    }

    fn content(&self, inode: Inode) -> Content {
        self.contents.get(&inode).map(|it| Content::new(&it.bytes, it.size)).unwrap_or_default()
    }

    /// All that can be reached from the root, each folder before its entries.
    fn paths(&self) -> Vec<(PathBuf, Inode)> {
        let (mut all, mut next) = (vec![(PathBuf::new(), ROOT)], 0);
        while let Some((path, folder)) = all.get(next).cloned() {
            let entries = self.names.iter().filter(|((parent, _), _)| *parent == folder);
            all.extend(entries.map(|((_, name), inode)| (path.join(name), *inode)));
            next += 1;
        }
        all.split_off(1)
    }
}

impl Content {
    fn new(mut bytes: &[u8], size: usize) -> Content {
        for zeros in [&[0; SECTOR_BYTES][..], &[0]] {
            while let Some(rest) = bytes.strip_suffix(zeros) {
                bytes = rest;
            }
        }
        Content { bytes: bytes.into(), size }
    }
}

/// The real files and folders below `root`.
pub fn read(root: &Path) -> Image {
    let (mut image, mut folders) = (Image::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root.join(&folder)).expect("a folder") {
            let path = folder.join(entry.expect("an entry").file_name());
            if root.join(&path).is_dir() {
                folders.push(path.clone());
                image.insert(path, None);
            } else if root.join(&path).is_file() {
                let bytes = fs::read(root.join(&path)).expect("a file");
                image.insert(path, Some(Content::new(&bytes, bytes.len())));
            }
        }
    }
    image
}
