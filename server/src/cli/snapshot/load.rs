//! Reads a snapshot into a state, for `restore` and for the other commands that take a snapshot.

use std::path::Path;

use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::import::import;
use ringbolt_engine::state::State;

use super::digest;
use super::input::Input;
use super::unpack::Scratch;
use crate::cli::progress;
use crate::disk::etcd_db::EtcdFile;

/// A state with the warnings about it, or an error.
type Loaded = Result<(State, Vec<String>), String>;

/// What to do about the digest at the end of a snapshot. A `member/snap/db` has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Digest {
    Required,
    VerifiedIfPresent,
    Skipped,
}

/// Reads a snapshot in any packing, and verifies its digest. Also returns warnings to show. A file
/// that must be unpacked takes space in `directory` until this returns.
///
/// # Errors
/// A message with the file, the cause and the next step.
pub fn load(path: &Path, directory: &Path) -> Result<(State, Vec<String>), String> {
    load_input(&Input::without_waiting(path), Scratch::Directory(directory), Digest::Required)
}

/// As [`load`], but it unpacks only in memory, and it also takes a file without a digest.
///
/// # Errors
/// A message with the file, the cause and the next step.
pub fn load_in_memory(path: &Path) -> Result<(State, Vec<String>), String> {
    load_input(&Input::without_waiting(path), Scratch::Memory, Digest::VerifiedIfPresent)
}

/// Opens a snapshot in any packing, or standard input for `-`, as a plain bbolt file that has all
/// its pages. What must be unpacked takes up to half of the free memory until the result is
/// dropped, and never reaches a disk. The digest is not verified.
///
/// # Errors
/// A message with the file, the cause and the next step.
pub fn open_in_memory(path: &Path) -> Result<EtcdFile, String> {
    let input = Input::without_waiting(path);
    input.open(Scratch::Memory).map_err(|error| format!("{input}: {error}"))
}

pub(super) fn load_input(input: &Input, scratch: Scratch<'_>, digest: Digest) -> Loaded {
    let named = |text: String| format!("{input}: {text}");
    let (state, warnings) = read(input, scratch, digest).map_err(named)?;
    Ok((state, warnings.into_iter().map(named).collect()))
}

/// The unpacked copy is gone on return, which leaves its space to the new store.
fn read(input: &Input, scratch: Scratch<'_>, digest: Digest) -> Loaded {
    let file = input.open(scratch)?;
    let mut warnings = Vec::new();
    match (file.has_digest(), digest) {
        (true, Digest::Skipped) => warnings.push("its digest was not verified".to_owned()),
        (true, _) => digest::verify(&file)?,
        (false, Digest::Required) => {
            return Err("it has no digest at its end. If it is a copy of member/snap/db, add \
                        --skip-hash-check; if it is a snapshot, it is truncated"
                .to_owned());
        }
        (false, _) => warnings.push(
            "it has no digest, so a changed key or value would go unnoticed. If it is a \
             member/snap/db, it lacks the writes that are only in etcd's WAL; to keep those, \
             start Ringbolt on etcd's data directory instead, which converts it"
                .to_owned(),
        ),
    }
    let bar = progress::bytes("reading", Some(file.size()));
    if digest == Digest::Skipped || !file.has_digest() {
        // This read only fills the page cache, so an error is ignored. The import reports a failed
        // read if it needs those pages.
        let _unneeded = file.read_through(file.size(), &mut |_| bar.tick());
    }
    let imported = import(&file, &mut |bytes| bar.set_position(bytes));
    bar.finish_and_clear();
    let imported = imported?;
    let (state, of_state) = imported.state.into_state()?;
    Ok((state, [warnings, imported.warnings, of_state].concat()))
}
