//! Salvages the intact entries that follow a corrupt batch.
//!
//! A lost batch breaks the checksum chain and so hides all later batches. But if it had no entries,
//! or the newest checkpoint covers them, the later entries are still usable and are rewritten:
//!
//! ```text
//! collect entries ─► write them to unused segments ─► write a manifest of only those ─► open
//! ```
//!
//! Until that manifest is written the old segments are unchanged, apart from zeroed unreadable
//! blocks. A crash during the salvage therefore loses nothing, and the next attempt repeats it.

use std::path::{Path, PathBuf};

use ringbolt_io::{AlignedBuffer, Durability, Io};

use crate::space::is_reserve;
use crate::types::RaftIndex;
use crate::wal::files::{PARTIAL_SUFFIX, io_error, remove_if_exists};
use crate::wal::format::{BLOCK_BYTES, ENTRY_OVERHEAD_BYTES, SegmentStart};
use crate::wal::manifest::Manifest;
use crate::wal::outline::Extent;
use crate::wal::recovery::allocate::{acquire_segment, listed_free};
use crate::wal::recovery::context::Context;
use crate::wal::recovery::replay::{Content, replay};
use crate::wal::recovery::scan::{Scan, walk};
use crate::wal::recovery::search::{Outline, Part, Validator};
use crate::wal::segment::{number_of, segment_bytes_for};
use crate::wal::state::{Constants, WalState};
use crate::wal::types::{Batch, Checkpoint, HardState, OpenError, RepairHints, WalConfig};

/// Rewrites the entries in `scans` to new segments, if that recovers more entries than following
/// the checksum chain does. In that case, empties `scans` and returns the manifest that switches to
/// the new segments.
///
/// # Errors
/// `Io`, `TooManySegments`. The existing WAL is unchanged.
pub(super) async fn salvage(
    context: &Context<'_>,
    scans: &mut Vec<Scan>,
    manifest: &Manifest,
    state: &WalState,
    hints: &RepairHints<'_>,
) -> Result<Option<Manifest>, OpenError> {
    let Some(content) = salvageable(context, scans, manifest, &state.config, hints).await? else {
        return Ok(None);
    };
    let last = batches(scans).map(|batch| batch.header.sequence).max().unwrap_or(0);
    // Free the batches early; the scans hold the whole WAL in memory.
    scans.clear();
    let mut rewritten = empty_state(context, manifest, state, &content).await?;
    rewritten.restore_end(last, 0);
    if let Err(error) = write(context, &mut rewritten, content).await {
        // Remove the partial copy, or it would take the space that the next attempt needs.
        drop(rewritten);
        remove_unlisted(context.io, context.directory, manifest).await?;
        return Err(error);
    }
    let Manifest { incarnation, boot_id, mode, .. } = *manifest;
    Ok(Some(Manifest { incarnation, boot_id, mode, ..rewritten.manifest(0, None) }))
}

/// What a salvage would keep, if that is more than the checksum chain gives. Changes no file.
///
/// # Errors
/// `Io`.
pub async fn salvageable(
    context: &Context<'_>,
    scans: &mut [Scan],
    manifest: &Manifest,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<Option<Content>, OpenError> {
    let walk = walk(scans, manifest);
    let reached = match replay(scans, &walk) {
        Ok(content) if walk.end.is_some() && has_base(context, &content, hints).await? => {
            content.last_index()
        }
        _ => 0,
    };
    let checkpoint = newest_checkpoint(context, scans, hints).await?;
    let content = collect_entries(scans, checkpoint, (manifest.identity, config.validate_entry));
    Ok(Some(content).filter(|content| content.last_index() > reached))
}

/// Collects the entries after `checkpoint`, or from index 1, up to the first one that is missing or
/// fails validation.
pub(super) fn collect_entries(
    scans: &[Scan],
    checkpoint: Option<Checkpoint>,
    (identity, validate): Validator,
) -> Content {
    let (covered, term) = checkpoint
        .as_ref()
        .map_or_else(Default::default, |checkpoint| (checkpoint.index, checkpoint.term));
    let mut content = Content { checkpoint, ..Content::default() };
    content.log.segments = scans.iter().map(|scan| scan.path.clone()).collect();
    let mut sorted: Vec<(&Outline, Extent)> = Vec::new();
    for (segment, scan) in scans.iter().enumerate() {
        sorted.extend(scan.contents.batches.iter().map(|(start, batch)| {
            (batch, Extent { segment, start: *start, end: start + batch.size as u64, skipped: 0 })
        }));
    }
    // Sort, because a misdirected write may have put a batch after later ones.
    sorted.sort_by_key(|(batch, _)| (batch.header.sequence, batch.header.epoch));
    let entries = sorted.iter().flat_map(|&(batch, extent)| {
        batch.entries.iter().zip((0..).map(move |skipped| Extent { skipped, ..extent }))
    });
    for (entry, extent) in entries.filter(|(entry, _)| entry.index > covered) {
        let follows = entry.index.0 <= content.last_index() + 1 && entry.term >= term;
        if !follows
            || validate(identity, entry).is_err()
            || content.push_entry(entry, extent).is_err()
        {
            break;
        }
    }
    // Keep the newest term and vote even if entries are lost: Raft must never vote twice.
    let newest = sorted.last();
    let HardState { term: voted_in, vote, commit } =
        newest.map(|(batch, _)| batch.header.hard_state).unwrap_or_default();
    let term = content.entries.last().map_or(term, |last| last.term).max(voted_in);
    let last = RaftIndex(content.last_index());
    content.hard_state = HardState { term, vote, commit: commit.clamp(covered, last) };
    content
}

/// The newest checkpoint whose file exists, among the checkpoint records and the hint.
pub(super) async fn newest_checkpoint(
    context: &Context<'_>,
    scans: &[Scan],
    hints: &RepairHints<'_>,
) -> Result<Option<Checkpoint>, OpenError> {
    let parts = batches(scans).flat_map(|batch| &batch.parts);
    let recorded = parts.filter_map(|part| match part {
        Part::Checkpoint(checkpoint) => Some(&**checkpoint),
        _ => None,
    });
    let mut newest: Option<&Checkpoint> = None;
    for checkpoint in recorded.chain(&hints.checkpoint) {
        let newer = newest.is_none_or(|one| one.index < checkpoint.index);
        if newer && checkpoint_exists(context, checkpoint).await? {
            newest = Some(checkpoint);
        }
    }
    Ok(newest.cloned())
}

/// Whether `content` starts at index 1, or at a checkpoint that exists and is not superseded.
/// A superseded checkpoint's file is reused as the reserve, and a power loss can restore its name.
async fn has_base(
    context: &Context<'_>,
    content: &Content,
    hints: &RepairHints<'_>,
) -> Result<bool, OpenError> {
    let newest = hints.checkpoint.as_ref().map(|checkpoint| checkpoint.index);
    match &content.checkpoint {
        Some(checkpoint) if newest > Some(checkpoint.index) => Ok(false),
        Some(checkpoint) => checkpoint_exists(context, checkpoint).await,
        None => Ok(content.log.runs().next().is_none_or(|run| run.first == RaftIndex(1))),
    }
}

async fn checkpoint_exists(
    context: &Context<'_>,
    checkpoint: &Checkpoint,
) -> Result<bool, OpenError> {
    let path = context.checkpoint_directory.join(&checkpoint.file);
    Ok(context.io.disk().size(&path).await.map_err(io_error(&path))?.is_some())
}

fn batches(scans: &[Scan]) -> impl Iterator<Item = &Outline> {
    scans.iter().flat_map(|scan| &scan.contents.batches).map(|(_, batch)| batch)
}

/// An empty WAL state for rewriting `content`, with the old WAL's free segments. Each of its
/// segments holds the largest stored entry, whatever the configured limit.
async fn empty_state(
    context: &Context<'_>,
    manifest: &Manifest,
    state: &WalState,
    content: &Content,
) -> Result<WalState, OpenError> {
    let largest = content.entries.iter().map(|entry| entry.data.len()).max().unwrap_or(0);
    let segment_bytes_min =
        segment_bytes_for(ENTRY_OVERHEAD_BYTES + largest).max(state.constants.segment_bytes_min);
    let config = WalConfig {
        segment_bytes_first: state.config.segment_bytes_first.max(segment_bytes_min),
        entry_bytes_max: state.config.entry_bytes_max.max(largest),
        ..state.config.clone()
    };
    let constants = Constants { segment_bytes_min, ..state.constants.clone() };
    let mut rewritten = WalState::new(config, constants, manifest);
    rewritten.shortened = true;
    let free = listed_free(context, manifest).await?.into_iter();
    rewritten.free = free.filter(|free| free.size >= segment_bytes_min).collect();
    rewritten.next_number = remove_unlisted(context.io, context.directory, manifest).await?;
    // On a full disk, the new segments take their space from the reserve.
    let reserves = reserves(context).await?;
    let adopted =
        rewritten.reservation.adopt(context.io, context.checkpoint_directory, reserves).await;
    adopted.map_err(io_error(context.checkpoint_directory))?;
    let covered = content.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index.0);
    rewritten.restore(content.hard_state, content.checkpoint.as_ref(), covered);
    Ok(rewritten)
}

/// The size and path of each reserve file.
async fn reserves(context: &Context<'_>) -> Result<Vec<(u64, PathBuf)>, OpenError> {
    let (disk, directory) = (context.io.disk(), context.checkpoint_directory);
    let mut reserves = Vec::new();
    for name in disk.read_dir(directory).await.map_err(io_error(directory))? {
        if is_reserve(&name) {
            let path = directory.join(name);
            let bytes = disk.size(&path).await.map_err(io_error(&path))?;
            reserves.push((bytes.unwrap_or(0), path));
        }
    }
    Ok(reserves)
}

/// Removes unlisted segments, such as those of an interrupted salvage. Returns an unused segment
/// number.
async fn remove_unlisted(io: &Io, directory: &Path, manifest: &Manifest) -> Result<u32, OpenError> {
    let mut last = 0;
    for name in io.disk().read_dir(directory).await.map_err(io_error(directory))? {
        let Some(number) = number_of(name.strip_suffix(PARTIAL_SUFFIX).unwrap_or(&name)) else {
            continue;
        };
        last = last.max(number);
        if !manifest.segments.iter().any(|entry| entry.number == number) {
            remove_if_exists(io, &directory.join(name)).await?;
        }
    }
    Ok(last.saturating_add(1))
}

/// Writes the entries to new segments of `state`. Each write is durable before the next begins.
async fn write(
    context: &Context<'_>,
    state: &mut WalState,
    content: Content,
) -> Result<(), OpenError> {
    let first = acquire_segment(context, state).await?;
    let (file, path) = (first.file.clone(), first.path.clone());
    state.active = Some(first);
    let mut start = AlignedBuffer::zeroed(BLOCK_BYTES);
    state.encode_batch(&state.start_records(SegmentStart::default()), &mut start);
    file.write_at(start, 0, Durability::Disk).await.0.map_err(io_error(&path))?;
    state.offset = BLOCK_BYTES as u64;
    state.append(Batch { entries: content.entries, ..Batch::default() });
    while state.has_pending() {
        state.restore_end(state.last_sequence, state.chain);
        let Some(batch) = state.next_batch() else {
            state.next = Some(acquire_segment(context, state).await?);
            continue;
        };
        let written = batch.file.write_at(batch.buffer, batch.offset, Durability::Disk).await;
        written.0.map_err(io_error(&batch.path))?;
    }
    state.restore_end(state.last_sequence, state.chain);
    Ok(())
}
