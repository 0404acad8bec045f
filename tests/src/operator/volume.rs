//! A data directory that the operator can mount, unmount, copy and destroy, and the writes that its
//! files hold.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_engine::state::Command;
use ringbolt_io::sim::{MachineId, World};
use ringbolt_proto::etcdserverpb::PutRequest;

use super::lineage::{Trail, WriteId};
use super::options::KEYSPACES;

/// A value starts with these bytes, the write's id, and the id's complement.
const MARK: [u8; 4] = *b"\xa7put";
const MARKED_BYTES: usize = MARK.len() + 8;
/// Values differ in size by up to this much.
const PADDING_BYTES_MAX: usize = 300;

/// A directory of one machine. It is mounted by starting the process on its path.
pub(super) struct Volume {
    pub(super) machine: usize,
    pub(super) path: PathBuf,
    pub(super) trails: [RefCell<Trail>; 2],
    /// A keyspace was damaged, and has not served since.
    pub(super) damaged: Cell<Option<usize>>,
    /// A process on it has learned that its member is removed.
    pub(super) is_removed: Cell<bool>,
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
        let (trails, damaged, is_removed) = Default::default();
        Rc::new(Volume { machine, path, trails, damaged, is_removed })
    }

    /// Copies the directory at one instant, as a snapshot of its block device does.
    pub(super) fn copy(&self, world: &mut World) -> Rc<Volume> {
        self.copy_keyspaces(world, KEYSPACES.len())
    }

    /// Like `copy`, but only the first `count` keyspaces.
    pub(super) fn copy_keyspaces(&self, world: &mut World, count: usize) -> Rc<Volume> {
        let (copy, machine) = (Volume::create(world, self.machine), MachineId(self.machine));
        let mut files = Vec::new();
        for keyspace in 0..count {
            let mut collect = |path: &Path, bytes| files.push((path.to_owned(), bytes));
            self.visit(world, &self.directory(keyspace), &mut collect);
            *copy.trails[keyspace].borrow_mut() = self.trails[keyspace].borrow().clone();
        }
        for (path, bytes) in files {
            let path = copy.path.join(path.strip_prefix(&self.path).expect("it was found there"));
            world.make_dir(machine, path.parent().expect("it is in the volume"));
            world.make_file(machine, &path, &bytes);
        }
        copy.damaged.set(self.damaged.get().filter(|keyspace| *keyspace < count));
        copy.is_removed.set(self.is_removed.get());
        copy
    }

    pub(super) fn directory(&self, keyspace: usize) -> PathBuf {
        self.path.join(KEYSPACES[keyspace])
    }

    /// Takes out of `writes` those that are in any file of a keyspace, also in a subdirectory.
    pub(super) fn find(&self, world: &World, keyspace: usize, writes: &mut BTreeSet<WriteId>) {
        self.visit(world, &self.directory(keyspace), &mut |_, bytes| {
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
