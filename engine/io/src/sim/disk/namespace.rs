//! The directory tree of a simulated machine, in its cached and its durable state.
//!
//! A change (create, rename, remove, mkdir) is visible immediately. It becomes durable once every
//! directory that it touches has been synced after it. A power loss keeps either a random prefix of
//! the non-durable changes, as a journaling file system would, or a random subset, as POSIX allows.
//! A rename is atomic: its target refers to either the old or the new file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use super::content::Loss;
use crate::sim::rng::Rng;

/// Identifies an inode within one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InodeId(pub(super) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    File(InodeId),
    Directory,
}

#[derive(Clone)]
struct Change {
    sequence: u64,
    /// Directories that must still be synced for this change to become durable.
    unsynced_directories: BTreeSet<PathBuf>,
    operation: Operation,
}

#[derive(Clone)]
enum Operation {
    Create(PathBuf, Entry),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf, InodeId),
}

#[derive(Clone)]
pub(super) struct Namespace {
    cached: BTreeMap<PathBuf, Entry>,
    stable: BTreeMap<PathBuf, Entry>,
    changes: Vec<Change>,
}

impl Namespace {
    pub(super) fn new() -> Namespace {
        let root = BTreeMap::from([(PathBuf::from("/"), Entry::Directory)]);
        Namespace { cached: root.clone(), stable: root, changes: Vec::new() }
    }

    pub(super) fn file(&self, path: &Path) -> io::Result<InodeId> {
        match self.cached.get(&absolute(path)) {
            Some(Entry::File(inode)) => Ok(*inode),
            Some(Entry::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Whether no other name refers to the file at `path`. A file can have two names if a power
    /// loss kept the later of two renames and lost the earlier.
    pub(super) fn is_only_name(&self, path: &Path) -> io::Result<bool> {
        Ok(self.names_count(self.file(path)?) == 1)
    }

    pub(super) fn names_count(&self, inode: InodeId) -> usize {
        self.cached.values().filter(|entry| **entry == Entry::File(inode)).count()
    }

    /// Moves `from` and everything below it to `to`, or deletes them if `to` is `None`. The change
    /// is durable at once.
    pub(super) fn move_tree(&mut self, from: &Path, to: Option<&Path>) {
        let moved = |(path, entry): (PathBuf, Entry)| match path.strip_prefix(from) {
            Ok(below) => Some((absolute(&to?.join(below)), entry)),
            Err(_) => Some((path, entry)),
        };
        self.cached = std::mem::take(&mut self.cached).into_iter().filter_map(moved).collect();
        self.make_durable();
    }

    pub(super) fn create(&mut self, path: &Path, inode: InodeId, sequence: u64) -> io::Result<()> {
        let path = absolute(path);
        self.directory(&parent(&path))?;
        self.add(path, Entry::File(inode), sequence);
        Ok(())
    }

    pub(super) fn create_dir_all(&mut self, path: &Path, sequence: u64) -> io::Result<()> {
        let path = absolute(path);
        let mut missing: Vec<PathBuf> = Vec::new();
        for ancestor in path.ancestors() {
            match self.cached.get(ancestor) {
                Some(Entry::Directory) => break,
                Some(Entry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => missing.push(ancestor.to_path_buf()),
            }
        }
        for ancestor in missing.into_iter().rev() {
            self.add(ancestor, Entry::Directory, sequence);
        }
        Ok(())
    }

    fn add(&mut self, path: PathBuf, entry: Entry, sequence: u64) {
        let unsynced_directories = BTreeSet::from([parent(&path)]);
        self.cached.insert(path.clone(), entry);
        self.changes.push(Change {
            sequence,
            unsynced_directories,
            operation: Operation::Create(path, entry),
        });
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path, sequence: u64) -> io::Result<()> {
        let (from, to) = (absolute(from), absolute(to));
        let inode = self.file(&from)?;
        self.directory(&parent(&to))?;
        if self.cached.get(&to) == Some(&Entry::Directory) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let unsynced_directories = BTreeSet::from([parent(&from), parent(&to)]);
        let operation = Operation::Rename(from, to, inode);
        operation.apply(&mut self.cached);
        self.changes.push(Change { sequence, unsynced_directories, operation });
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path, sequence: u64) -> io::Result<()> {
        self.file(path).map(|_| self.unlink(absolute(path), sequence))
    }

    pub(super) fn remove_dir(&mut self, path: &Path, sequence: u64) -> io::Result<()> {
        if !self.list(path)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.unlink(absolute(path), sequence);
        Ok(())
    }

    fn unlink(&mut self, path: PathBuf, sequence: u64) {
        let unsynced_directories = BTreeSet::from([parent(&path)]);
        let operation = Operation::Remove(path);
        operation.apply(&mut self.cached);
        self.changes.push(Change { sequence, unsynced_directories, operation });
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let path = absolute(path);
        self.directory(&path)?;
        let inside =
            self.cached.range(path.clone()..).take_while(|(name, _)| name.starts_with(&path));
        let mut names: Vec<String> = inside
            .filter(|(name, _)| name.parent() == Some(&path))
            .filter_map(|(name, _)| name.file_name())
            .map(|name| name.to_string_lossy().into_owned())
            .collect();
        names.sort();
        Ok(names)
    }

    /// Syncs one directory, which covers its changes up to `sequence`.
    pub(super) fn sync_up_to(&mut self, directory: &Path, sequence: u64) -> io::Result<()> {
        let directory = absolute(directory);
        self.directory(&directory)?;
        let stable = &mut self.stable;
        self.changes.retain_mut(|change| {
            if change.sequence <= sequence {
                change.unsynced_directories.remove(&directory);
            }
            if change.unsynced_directories.is_empty() {
                change.operation.apply(stable);
            }
            !change.unsynced_directories.is_empty()
        });
        Ok(())
    }

    /// Makes the current tree durable. For test setup.
    pub(super) fn make_durable(&mut self) {
        self.changes.clear();
        self.stable = self.cached.clone();
    }

    pub(super) fn lose_power(&mut self, loss: Loss, rng: &mut Rng) {
        let changes = std::mem::take(&mut self.changes);
        let journal = rng.coin();
        let cut = rng.index(changes.len() + 1);
        for (position, change) in changes.iter().enumerate() {
            let kept = match loss {
                Loss::Everything => false,
                Loss::Nothing => true,
                Loss::PerSector if journal => position < cut,
                Loss::PerSector => rng.coin(),
            };
            if kept {
                change.operation.apply(&mut self.stable);
            }
        }
        let known = self.stable.clone();
        let reachable = |path: &Path| {
            path.ancestors().skip(1).all(|ancestor| known.get(ancestor) == Some(&Entry::Directory))
        };
        self.stable.retain(|path, _| reachable(path));
        self.cached = self.stable.clone();
    }

    /// Returns every inode that has a name now or could regain one after a power loss.
    pub(super) fn referenced_inodes(&self) -> BTreeSet<InodeId> {
        let entries = self.cached.values().chain(self.stable.values());
        let mut inodes: BTreeSet<InodeId> = entries.filter_map(|entry| entry.inode()).collect();
        inodes.extend(self.changes.iter().filter_map(|change| match &change.operation {
            Operation::Create(_, entry) => entry.inode(),
            Operation::Rename(_, _, inode) => Some(*inode),
            Operation::Remove(_) => None,
        }));
        inodes
    }

    fn directory(&self, path: &Path) -> io::Result<()> {
        match self.cached.get(path) {
            Some(Entry::Directory) => Ok(()),
            Some(Entry::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Entry {
    fn inode(self) -> Option<InodeId> {
        match self {
            Entry::File(inode) => Some(inode),
            Entry::Directory => None,
        }
    }
}

impl Operation {
    fn apply(&self, names: &mut BTreeMap<PathBuf, Entry>) {
        match self {
            Operation::Create(path, entry) => {
                names.insert(path.clone(), *entry);
            }
            Operation::Remove(path) => {
                names.remove(path);
            }
            Operation::Rename(from, to, inode) => {
                if names.get(from) == Some(&Entry::File(*inode)) {
                    names.remove(from);
                }
                names.insert(to.clone(), Entry::File(*inode));
            }
        }
    }
}

/// Normalizes a path. The working directory of every simulated process is `/`.
fn absolute(path: &Path) -> PathBuf {
    let mut whole = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => whole.push(name),
            Component::ParentDir => {
                whole.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    whole
}

fn parent(path: &Path) -> PathBuf {
    path.parent().map_or_else(|| PathBuf::from("/"), Path::to_path_buf)
}
