//! The two causes of a bad batch at the end of a WAL: bit rot, and an interrupted write.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringbolt_io::sim::{Damage, MachineId, Rng, World};

use crate::corrupt::fixture::Files;
use crate::corrupt::layout::{BATCH_HEADER, last_batch};

/// A flipped bit. Flipping it again restores the file.
pub(crate) struct Flip {
    path: PathBuf,
    offset: u64,
    bit: u8,
}

impl Flip {
    /// Chooses a bit of the newest batch in `directory`, in its header or anywhere.
    pub(crate) fn in_last_write(
        world: &World,
        rng: &mut Rng,
        machine: MachineId,
        directory: &Path,
    ) -> Option<Flip> {
        let read = |name: String| {
            let bytes = world.read_file(machine, &directory.join(&name))?;
            Some((name, Arc::new(bytes)))
        };
        let names = world.list(machine, directory).into_iter();
        let files: Files = names.filter(|name| name.ends_with(".wal")).filter_map(read).collect();
        let (name, batch) = last_batch(&files)?;
        let span = if rng.below(4) == 0 { BATCH_HEADER } else { batch.len() };
        let offset = (batch.start + rng.index(span)) as u64;
        Some(Flip { path: directory.join(name), offset, bit: u8::try_from(rng.below(8)).ok()? })
    }

    /// Flips the bit on the disk, where no cached page hides it.
    pub(crate) fn apply(&self, world: &mut World, machine: MachineId) {
        tracing::info!("bit {} of {} @ {:#x} flips", self.bit, self.path.display(), self.offset);
        world.drop_pages(machine);
        world.damage(machine, &self.path, self.offset, Damage::FlipBit(self.bit));
    }
}

/// A counter that grows whenever the machine's disk may have kept only a part of a write. A start
/// cannot always tell that from damage, so it may then fence, although it has lost nothing.
pub(crate) fn interrupted_writes(world: &World, machine: MachineId) -> u64 {
    let counts = world.fault_counts(machine);
    counts.lost + counts.torn + counts.failed_writes
}
