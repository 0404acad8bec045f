//! `ringbolt snapshot restore`: the data directory of one member of a new cluster.

use clap::{ArgAction, ValueHint};
use ringbolt_engine::Revision;
use ringbolt_engine::limits::COUNTER_MAX;

use super::input::Input;
use super::load::{Digest, load_input};
use super::unpack::Scratch;
use super::{EXIT_BAD_ARGUMENTS, Failure, warn};
use crate::cli::restore_revision::NewRevision;
use crate::cli::restore_target::RestoreTarget;
use crate::config::number::{parse_bool, parse_uint};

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
    let digest = match options.skip_hash_check {
        Some(true) => Digest::Skipped,
        _ => Digest::Required,
    };
    let (state, warnings) = load_input(input, Scratch::Directory(restore.directory()), digest)?;
    warnings.iter().for_each(warn);
    // etcdutl adds to the revision of the last record, which can be lower after a compaction, so
    // our result is never below etcdutl's.
    let revision = state.mvcc.revision();
    let bump = options.bump_revision.map(|bump| check_bump(revision, bump)).transpose()?;
    let restored = restore.finish_at(state, NewRevision::of(bump, revision))?;
    restored.warning.iter().for_each(warn);
    Ok(restored.to_string())
}

fn check_bump(revision: Revision, bump: u64) -> Result<i64, String> {
    // Half of the range stays for the revisions to come.
    let bump_max = (COUNTER_MAX / 2).saturating_sub(revision.0.cast_unsigned());
    if bump > bump_max {
        return Err(format!("--bump-revision can be at most {bump_max} for this snapshot"));
    }
    Ok(bump.cast_signed())
}
