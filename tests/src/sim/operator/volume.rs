//! A data directory that the operator can mount, unmount, copy and destroy, and the writes that its
//! files hold.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_engine::replica::WalDirectory;
use ringbolt_engine::state::Command;
use ringbolt_io::sim::{MachineId, World};
use ringbolt_proto::etcdserverpb::PutRequest;

use super::forcing::Forcing;
use super::lineage::{Trail, WriteId};
use super::options::{DEFAULT, KEYSPACES, Settings};

/// A value starts with these bytes, the write's id, and the id's complement, so that `find` can
/// recognize it in any file.
const MARK: [u8; 4] = *b"\xa7put";
const MARKED_BYTES: usize = MARK.len() + 8;
/// Values differ in size by up to this much.
const PADDING_BYTES_MAX: usize = 300;

/// A directory of one machine. It is mounted by starting the process on its path.
#[derive(Clone, Default)]
pub(super) struct Volume {
    pub(super) machine: usize,
    pub(super) path: PathBuf,
    pub(super) trails: [RefCell<Trail>; 2],
    /// Whether each keyspace was damaged, and has not served since.
    pub(super) damaged: [Cell<bool>; 2],
    /// A process on it has learned that its member is removed.
    pub(super) is_removed: Cell<bool>,
    /// The volume is a copy of a running member, so its process must get no peer connection.
    pub(super) is_stray: Cell<bool>,
    pub(super) forcing: RefCell<Forcing>,
}

/// The key of a write.
pub(super) fn key_of(write: WriteId) -> [u8; 4] {
    write.0.to_be_bytes()
}

/// The write that has this key.
pub(super) fn write_of(key: &[u8]) -> WriteId {
    WriteId(u32::from_be_bytes(key.try_into().expect("clients write no other keys")))
}

/// The command of a write. Its value can be found in any file without knowing the format.
pub(super) fn put(write: WriteId) -> Command {
    let mut value = [MARK, key_of(write), key_of(WriteId(!write.0))].concat();
    value.resize(MARKED_BYTES + write.0 as usize * 37 % PADDING_BYTES_MAX, b'.');
    let key = key_of(write).to_vec().into();
    Command::Put(PutRequest { key, value: value.into(), ..PutRequest::default() })
}

impl Volume {
    /// Creates an empty directory.
    pub(super) fn create(world: &mut World, machine: usize) -> Rc<Volume> {
        let parent = Path::new("/volumes");
        let path = parent.join(world.list(MachineId(machine), parent).len().to_string());
        world.make_dir(MachineId(machine), &path);
        Rc::new(Volume { machine, path, ..Volume::default() })
    }

    /// Copies the volume to a machine at one instant, as a snapshot of its block device does.
    pub(super) fn copy_to(&self, world: &mut World, machine: usize) -> Rc<Volume> {
        self.copy_files(world, machine, |_| true)
    }

    /// A copy that has nothing of a keyspace.
    pub(super) fn without_keyspace(&self, world: &mut World, keyspace: usize) -> Rc<Volume> {
        let root = self.root(keyspace);
        let copy = self.copy_files(world, self.machine, |path| !path.starts_with(&root));
        copy.trails[keyspace].take();
        copy.damaged[keyspace].set(false);
        copy
    }

    /// A copy in which the separate WAL directory of a keyspace is empty.
    pub(super) fn without_wal(&self, world: &mut World, keyspace: usize) -> Rc<Volume> {
        let wal = self.wal_path(keyspace);
        let copy = self.copy_files(world, self.machine, |path| !path.starts_with(&wal));
        world.make_dir(MachineId(self.machine), &copy.wal_path(keyspace));
        copy
    }

    fn copy_files(
        &self,
        world: &mut World,
        to: usize,
        keeps: impl Fn(&Path) -> bool,
    ) -> Rc<Volume> {
        let copy =
            Volume { machine: to, path: Volume::create(world, to).path.clone(), ..self.clone() };
        let (mut files, machine) = (Vec::new(), MachineId(to));
        self.visit(world, &self.path, &mut |path, bytes| files.push((path.to_owned(), bytes)));
        files.retain(|(path, _)| keeps(path));
        for (path, bytes) in files {
            let path = copy.path.join(path.strip_prefix(&self.path).expect("it was found there"));
            world.make_dir(machine, path.parent().expect("it is in the volume"));
            world.make_file(machine, &path, &bytes);
        }
        Rc::new(copy)
    }

    /// The parent of a keyspace's data directory and its separate WAL directory.
    fn root(&self, keyspace: usize) -> PathBuf {
        self.path.join(KEYSPACES[keyspace])
    }

    pub(super) fn directory(&self, keyspace: usize) -> PathBuf {
        self.root(keyspace).join("data")
    }

    fn wal_path(&self, keyspace: usize) -> PathBuf {
        self.root(keyspace).join("wal")
    }

    pub(super) fn wal_directory(
        &self,
        keyspace: usize,
        settings: &Settings,
    ) -> Option<WalDirectory> {
        let wal = WalDirectory { path: self.wal_path(keyspace), shares_file_system: true };
        settings.has_wal_directory[keyspace].then_some(wal)
    }

    /// Whether the directory of `default` has this file.
    pub(super) fn has(&self, world: &World, name: &str) -> bool {
        world.read_file(MachineId(self.machine), &self.directory(DEFAULT).join(name)).is_some()
    }

    /// Takes out of `writes` those that are in any file of a keyspace, also in a subdirectory.
    pub(super) fn find(&self, world: &World, keyspace: usize, writes: &mut BTreeSet<WriteId>) {
        self.visit(world, &self.root(keyspace), &mut |_, bytes| {
            // Most of a segment is zeros, and `contains` skips them much faster than a loop.
            let blocks = (0..bytes.len()).step_by(256).map(|at| at..bytes.len().min(at + 256));
            for at in blocks.filter(|block| bytes[block.clone()].contains(&MARK[0])).flatten() {
                if bytes[at] == MARK[0]
                    && let Some(ids) = bytes[at..].strip_prefix(&MARK).and_then(|it| it.get(..8))
                    && write_of(&ids[..4]).0 == !write_of(&ids[4..]).0
                {
                    writes.remove(&write_of(&ids[..4]));
                }
            }
        });
    }

    fn visit(&self, world: &World, directory: &Path, visitor: &mut impl FnMut(&Path, Vec<u8>)) {
        for name in world.list(MachineId(self.machine), directory) {
            let path = directory.join(name);
            match world.read_file(MachineId(self.machine), &path) {
                Some(bytes) => visitor(&path, bytes),
                None => self.visit(world, &path, visitor),
            }
        }
    }
}
