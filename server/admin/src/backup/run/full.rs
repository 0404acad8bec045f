//! The background work beside the log: copying a full backup to the store, and pruning.

use std::time::Instant;

use indicatif::ProgressBar;
use ringbolt_connect::number::GoDuration;
use ringbolt_proto::ringboltpb::{FullResponse, Position};
use ringbolt_server::cli::progress;
use ringbolt_server::log;

use super::chain::{ShipError, Target};
use super::metrics::Progress;
use super::read_back::{self, Readability};
use crate::backup::archive::{Evidence, Expired, Lineage, Retention};
use crate::client::Responses;

/// Stores the rest of a `Backup/Full` call, which has at most `size` bytes. Returns `position`.
pub(super) async fn copy(
    target: Target,
    position: Position,
    lineage: Lineage,
    size: u64,
    mut responses: Responses<FullResponse>,
) -> Result<Position, ShipError> {
    let (start, bar) = (Instant::now(), progress::bytes("full backup", Some(size)));
    let writer = target.archive.begin_full(&position, lineage, &target.recipients).await;
    let mut writer = writer.map_err(ShipError::Store)?;
    while let Some(response) = responses.next().await? {
        let written = match response.metadata.is_empty() {
            true => writer.chunk(&response.keys).await,
            false => writer.metadata(&response.metadata).await,
        };
        written.map_err(ShipError::Store)?;
        bar.inc((response.keys.len() + response.metadata.len()) as u64);
        // Compression must not keep the connections' tasks from running.
        tokio::task::yield_now().await;
    }
    let stored = writer.finish().await.map_err(ShipError::Store)?;
    let (name, bytes) = (stored.object.name.clone(), stored.object.bytes);
    target.read_back.stored(stored);
    bar.finish_and_clear();
    let mut values = target.metrics.values();
    (values.full, values.full_bytes) = (Progress::at(&position), bytes);
    values.fulls.add(bytes);
    let fields = vec![
        ("revision", position.revision.into()),
        ("bytes", bytes.into()),
        ("took", GoDuration::from_std(start.elapsed()).to_string().into()),
        ("name", name.into()),
    ];
    log::info("stored a full backup", fields);
    Ok(position)
}

/// Applies the retention flags, and removes what killed uploads have left. Returns true if that has
/// deleted anything.
pub(super) async fn prune(target: Target) -> Result<bool, String> {
    if target.metrics.values().has_corrupt_alarm {
        log::warn("nothing is pruned while the cluster has a CORRUPT alarm", Vec::new());
        return Ok(false);
    }
    // If the last backup could not be read back, keep everything: the older backups may be the only
    // ones that can be restored.
    let retention = match read_back::check(&target).await {
        Readability::Unreadable => &Retention::default(),
        _ => &target.retention,
    };
    let evidence = Evidence { read_back: target.read_back.take_just_read(), ..Evidence::default() };
    let report = |error: &String| {
        target.metrics.values().prune_errors += 1;
        let text = "pruning failed; it is tried again after the next full backup or failed write";
        log::warn(text, vec![("error", error.as_str().into())]);
    };
    let expired = Expired::find(&target.archive, retention, &evidence).await.inspect_err(report)?;
    expired.delete(&target.archive, &ProgressBar::hidden()).await.inspect_err(report)?;
    let pruned = expired.counts();
    let has_deleted = pruned.fulls + pruned.segments + pruned.leftovers > 0;
    if has_deleted {
        let fields = vec![
            ("full-backups", pruned.fulls.into()),
            ("log-segments", pruned.segments.into()),
            ("leftovers", pruned.leftovers.into()),
            ("bytes", pruned.bytes.into()),
        ];
        log::info("pruned old backups", fields);
    }
    expired.require_proofs().inspect_err(report)?;
    Ok(has_deleted)
}
