//! `ringbolt snapshot restore`: the data directory of one member of a new cluster.

use std::path::Path;
use std::time::Duration;

use clap::{ArgAction, ValueHint};
use ringbolt_engine::Revision;
use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::import::import;
use ringbolt_engine::limits::COUNTER_MAX;
use ringbolt_engine::state::State;

use super::input::Input;
use super::{EXIT_BAD_ARGUMENTS, Failure, digest, warn};
use crate::cli::progress;
use crate::cli::restore_revision::NewRevision;
use crate::cli::restore_target::RestoreTarget;
use crate::config::number::{parse_bool, parse_uint};

/// A state with the warnings about it, or an error.
type Loaded = Result<(State, Vec<String>), String>;

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    #[command(flatten)]
    target: RestoreTarget,
    /// Raise the revision by exactly this much, with --mark-compacted; 0 keeps the revision and the
    /// history [default: above all that clients have seen]
    #[arg(long, value_name = "NUMBER", value_parser = parse_uint, value_hint = ValueHint::Other)]
    bump_revision: Option<u64>,
    /// Compact at the raised revision, so that watchers list again. Needs --bump-revision.
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, value_parser = boolean)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    mark_compacted: Option<bool>,
    /// Do not verify the snapshot's digest. Needed for a member/snap/db, which has none.
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, value_parser = boolean)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    skip_hash_check: Option<bool>,
    /// No effect: there is no bbolt file to map.
    #[arg(long, value_name = "BYTES", value_parser = parse_uint, value_hint = ValueHint::Other)]
    initial_memory_map_size: Option<u64>,
}

fn boolean(text: &str) -> Result<bool, &'static str> {
    parse_bool(text).ok_or("neither true nor false")
}

/// Restores, and returns the report.
pub(super) fn run(input: &Input, options: &Options) -> Result<String, Failure> {
    if options.bump_revision.is_some_and(|bump| bump > 0) != (options.mark_compacted == Some(true))
    {
        let message = "give both --bump-revision, above 0, and --mark-compacted, or neither";
        return Err(Failure { code: EXIT_BAD_ARGUMENTS, message: message.to_owned() });
    }
    if options.initial_memory_map_size.is_some() {
        warn("--initial-memory-map-size has no effect: there is no bbolt file to map");
    }
    let restore = options.target.begin()?;
    let loaded = load_input(input, restore.directory(), options.skip_hash_check == Some(true));
    let (state, warnings) = loaded?;
    warnings.iter().for_each(warn);
    // etcdutl adds to the revision of the last record, which can be lower after a compaction, so
    // our result is never below etcdutl's.
    let revision = state.mvcc.revision();
    let bump = options.bump_revision.map(|bump| check_bump(revision, bump)).transpose()?;
    let restored = restore.finish_at(state, NewRevision::of(bump, revision))?;
    restored.warning.iter().for_each(warn);
    Ok(restored.to_string())
}

/// Reads a snapshot in any packing, and verifies its digest. Also returns warnings to show. A file
/// that must be unpacked takes space in `directory` until this returns.
///
/// # Errors
/// A message with the file, the cause and the next step.
pub fn load(path: &Path, directory: &Path) -> Result<(State, Vec<String>), String> {
    let input = Input { path: path.into(), lock_wait: Some(Duration::ZERO) };
    load_input(&input, directory, false)
}

fn load_input(input: &Input, directory: &Path, skips_digest: bool) -> Loaded {
    let named = |text: String| format!("{input}: {text}");
    let (state, warnings) = read(input, directory, skips_digest).map_err(named)?;
    Ok((state, warnings.into_iter().map(named).collect()))
}

/// The unpacked copy is gone on return, which leaves its space to the new store.
fn read(input: &Input, directory: &Path, skips_digest: bool) -> Loaded {
    let file = input.open(directory)?;
    let mut warnings = Vec::new();
    match (file.has_digest(), skips_digest) {
        (true, false) => digest::verify(&file)?,
        (true, true) => warnings.push("its digest was not verified".to_owned()),
        (false, false) => {
            return Err("it has no digest at its end. If it is a copy of member/snap/db, add \
                        --skip-hash-check; if it is a snapshot, it is truncated"
                .to_owned());
        }
        (false, true) => warnings.push(
            "it has no digest, so a changed key or value would go unnoticed. If it is a \
             member/snap/db, it lacks the writes that are only in etcd's WAL; to keep those, \
             start Ringbolt on etcd's data directory instead, which converts it"
                .to_owned(),
        ),
    }
    let bar = progress::bytes("reading", Some(file.size()));
    if skips_digest {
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

fn check_bump(revision: Revision, bump: u64) -> Result<i64, String> {
    // Half of the range stays for the revisions to come.
    let bump_max = (COUNTER_MAX / 2).saturating_sub(revision.0.cast_unsigned());
    if bump > bump_max {
        return Err(format!("--bump-revision can be at most {bump_max} for this snapshot"));
    }
    Ok(bump.cast_signed())
}
