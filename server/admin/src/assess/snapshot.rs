//! Loads a snapshot into memory as a conversion would, to measure the store.

use std::cell::Cell;
use std::io;
use std::path::Path;

use ringbolt_connect::file::quoted;
use ringbolt_connect::quantity::size_text;
use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::import::{Imported, import};
use ringbolt_io::process;
use ringbolt_server::cli::check::review::is_text_file;
use ringbolt_server::cli::snapshot::open_in_memory;
use ringbolt_server::cli::{progress, temporary};
use ringbolt_server::disk::Needs;

use super::limits::{FREE_MEMORY_DIVISOR, MEMORY_CHECK_BYTES};
use super::{Alarms, Store, release};

const NO_DIGEST: &str = "the file has no digest, so it is no complete snapshot: damage would go \
                         unnoticed, and a member/snap/db lacks the newest writes";
const NO_HEALTH: &str = "the members' health was not checked, because a snapshot does not show it; \
                         assess the running etcd before you stop a member";

/// Reads the snapshot at `path`. `budget` is `--memory-budget`.
///
/// # Errors
/// The file is no intact snapshot, or its store does not fit in the free memory.
pub fn read(path: &Path, budget: u64) -> Result<Store, String> {
    let source = match path.to_str() {
        Some("-") => "standard input".to_owned(),
        _ => path.display().to_string(),
    };
    let named = |problem: String| format!("{source}: {problem}");
    if path.is_dir() {
        return Err(named(
            "it is a directory; name a snapshot file, or check the data directory of a stopped \
             etcd with: ringbolt convert --dry-run --data-dir DIR"
                .to_owned(),
        ));
    } else if is_text_file(path) {
        let advice = "it is text, and no snapshot; if it has etcd's settings, give it as";
        return Err(named(format!("{advice}: --settings {}", quoted(path))));
    }
    let file = open_in_memory(path)?;
    let mut warnings = Vec::new();
    let bar = progress::bytes("verifying", Some(file.size()));
    match file.has_digest() {
        true => file.verify_digest(&mut |bytes| bar.inc(bytes)).map_err(named)?,
        false => warnings.push(NO_DIGEST.to_owned()),
    }
    bar.set_message("reading");
    let free_bytes = temporary::free_memory_bytes().unwrap_or(u64::MAX);
    let mut imported = load(&file, free_bytes, &mut |it| bar.set_position(it)).map_err(named)?;
    let version = imported.cluster_version.take().or(imported.storage_version.take());
    let (mut state, of_state) = imported.state.into_state().map_err(named)?;
    while state.mvcc.compact_slice(usize::MAX / 2) {}
    warnings.extend(imported.warnings.into_iter().chain(of_state).map(named));
    if state.members.len() > 1 {
        warnings.push(NO_HEALTH.to_owned());
    }
    Ok(Store {
        is_live: false,
        etcd_version: version.as_deref().and_then(release).map(|(a, b)| format!("{a}.{b}")),
        members: state.members.len(),
        voters: state.members.voters().count(),
        revision: state.mvcc.revision().0,
        keys: Some(state.mvcc.keys_count()),
        database_bytes: file.size(),
        needs: Needs::of_state(&state, budget),
        alarms: Alarms { no_space: state.alarms.no_space(), corrupt: state.alarms.corrupt() },
        obstacles: Vec::new(),
        warnings,
        snapshot_commands: Vec::new(),
        source,
    })
}

/// The size of the file does not tell the memory that its store takes, so the import itself is
/// stopped when it has taken its share of `free_bytes`.
fn load(
    file: &dyn ReadAt,
    free_bytes: u64,
    progress: &mut dyn FnMut(u64),
) -> Result<Imported, String> {
    let allowed = free_bytes / FREE_MEMORY_DIVISOR;
    let resident_bytes_max = process::anonymous_memory_bytes().saturating_add(allowed);
    let is_full = Cell::new(allowed < MEMORY_CHECK_BYTES as u64);
    let guarded = Guarded { file, resident_bytes_max, unchecked_bytes: Cell::new(0), is_full };
    import(&guarded, progress).map_err(|problem| match guarded.is_full.get() {
        false => problem,
        true => format!(
            "its store takes more than half of the {} of memory that are free here, so reading was \
             stopped to protect the other programs; assess the file on a larger machine, or leave \
             it out to get upper bounds from the running etcd",
            size_text(free_bytes)
        ),
    })
}

/// A file whose reads fail once the process has grown too large.
struct Guarded<'a> {
    file: &'a dyn ReadAt,
    resident_bytes_max: u64,
    unchecked_bytes: Cell<usize>,
    is_full: Cell<bool>,
}

impl ReadAt for Guarded<'_> {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.unchecked_bytes.update(|bytes| bytes + buffer.len());
        if self.unchecked_bytes.get() >= MEMORY_CHECK_BYTES {
            self.unchecked_bytes.set(0);
            self.is_full
                .update(|is| is || process::anonymous_memory_bytes() >= self.resident_bytes_max);
        }
        match self.is_full.get() {
            true => Err(io::ErrorKind::OutOfMemory.into()),
            false => self.file.read_at(buffer, offset),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without free memory, the first read is refused, before the content can matter.
    #[test]
    fn a_file_is_not_loaded_without_free_memory() {
        let file: &[u8] = &[0; 8192];
        assert!(load(&file, u64::MAX, &mut |_| ()).is_err_and(|it| !it.contains("memory")));
        assert!(load(&file, 0, &mut |_| ()).is_err_and(|it| it.contains("reading was stopped")));
    }
}
