//! `backup prune`: deletes what the retention flags do not keep.

use ringbolt_connect::quantity::size_text;
use ringbolt_server::cli::progress;

use super::archive::{Decryption, Evidence, Expired, Pruned, Retention};
use super::source::{SourceOptions, seconds, table, warn};
use crate::cli::print;

/// The flags of `backup prune`.
#[derive(clap::Args)]
pub struct Options {
    /// Show what would be deleted, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    retention: Retention,
}

/// Runs the command.
///
/// # Errors
/// The store failed, or a backup that stays has not proved to be intact. Nothing is lost.
pub fn run(options: &Options) -> Result<(), String> {
    let (archive, runtime) = (options.source.archive()?, crate::runtime()?);
    let evidence = Evidence { identities: options.decryption.identities()?, read_back: None };
    let expired = runtime.block_on(Expired::find(&archive, &options.retention, &evidence))?;
    if expired.is_unchecked {
        warn("these credentials cannot read the backups, so those that stay were not checked");
    }
    if !options.retention.is_set() {
        warn("without --keep, --thin or --keep-log, all backups are kept");
    }
    if runtime.block_on(archive.fulls())?.is_empty() {
        warn(&format!("{archive} has no full backups; check --from"));
    }
    let Pruned { fulls, segments, leftovers, bytes } = expired.counts();
    if !options.dry_run {
        let bar = progress::count("deleting", Some(expired.objects.len() as u64));
        runtime.block_on(expired.delete(&archive, &bar))?;
    }
    let mut report = table(&["cluster", "full backup", "revision", "size"]);
    for full in expired.objects.iter().rev().filter(|object| object.is_full()) {
        let (end, size) = (&full.end, size_text(full.bytes));
        let cluster = format!("{:x}", end.cluster_id);
        report.add_row([cluster, seconds(end.time_ns), end.revision.to_string(), size]);
    }
    if !report.is_empty() {
        print(format!("{}\n\n", report.trim_fmt()))?;
    }
    let verb = if options.dry_run { "Would delete" } else { "Deleted" };
    print(format!(
        "{verb} {fulls} full backups, {segments} log segments and {leftovers} unfinished uploads: \
         {}.\n",
        size_text(bytes)
    ))?;
    expired.require_proofs()
}
