//! What a damaged log still holds behind the damage, where its loss is accepted.
//!
//! A batch that is lost breaks the chain, and with it the way to everything behind it. But what it
//! held may be in the newest checkpoint, or it may have held no entry at all: then the entries
//! behind it still go on from what there is, and they are written anew.
//!
//! ```text
//! gather ─► write them to segments that no log uses ─► a mark that names those alone ─► open
//! ```
//!
//! Until that mark is there the log is as it was, but for what the disk has lost, so that a process
//! that dies meanwhile has lost nothing, and the next one does the same again.

use std::path::{Path, PathBuf};

use ringbolt_io::{AlignedBuffer, Durability, Io};

use crate::types::RaftIndex;
use crate::wal::create::{PARTIAL, remove};
use crate::wal::format::{BLOCK_BYTES, Decoded, Record, Start};
use crate::wal::log::{Constant, Log};
use crate::wal::mark::Mark;
use crate::wal::recover::{Known, Place, failed, listed_free, ready_segment, segment_bytes_min};
use crate::wal::replay::{Content, replay};
use crate::wal::room::{is_reserve, take_over};
use crate::wal::scan::{Scan, walk};
use crate::wal::search::Check;
use crate::wal::segment::number_of;
use crate::wal::types::{Batch, Checkpoint, HardState, OpenError, WalConfig};

/// Writes anew what `scans` hold, if that is more than their chain leads to; gives the mark that
/// makes it the log. The scans are used up then.
///
/// # Errors
/// `Io`, `Crowded`: the log is as it was.
pub(super) async fn salvage(
    place: &Place<'_>,
    scans: &mut Vec<Scan>,
    mark: &Mark,
    log: &Log,
    known: &Known<'_>,
) -> Result<Option<Mark>, OpenError> {
    let walk = walk(scans, mark);
    let reached = match replay(scans, &walk) {
        Ok(content) if walk.end.is_some() && is_grounded(place, &content).await? => {
            content.last_index()
        }
        _ => 0,
    };
    let checkpoint = newest_checkpoint(place, scans, known).await?;
    let content = gather(scans, checkpoint, (mark.identity, log.config.check));
    if content.last_index() <= reached {
        return Ok(None);
    }
    let last = batches(scans).map(|batch| batch.header.sequence).max().unwrap_or(0);
    // All of their batches are in memory: not for longer than needed.
    scans.clear();
    let mut anew = empty_log(place, mark, log, &content).await?;
    anew.restore_end(last, 0);
    if let Err(error) = write(place, &mut anew, content).await {
        // What it wrote so far takes the space that the next try needs.
        drop(anew);
        remove_unlisted(place.io, place.directory, mark).await?;
        return Err(error);
    }
    let Mark { incarnation, boot_id, mode, .. } = *mark;
    Ok(Some(Mark { incarnation, boot_id, mode, ..anew.mark(0, None) }))
}

/// The entries that go on from `checkpoint`, or from the first one, up to the first that is missing
/// or that `check` refuses.
fn gather(scans: &[Scan], checkpoint: Option<Checkpoint>, (identity, check): Check) -> Content {
    let (covered, term) =
        checkpoint.as_ref().map_or_else(Default::default, |named| (named.index, named.term));
    let mut content = Content { checkpoint, ..Content::default() };
    // A block that the disk wrote to a wrong place may have left a batch behind later ones.
    let mut sorted: Vec<&Decoded> = batches(scans).collect();
    sorted.sort_by_key(|batch| (batch.header.sequence, batch.header.epoch));
    let entries = sorted.iter().flat_map(|batch| &batch.records).filter_map(Record::entry);
    for entry in entries.filter(|entry| entry.index > covered) {
        let follows = entry.index.0 <= content.last_index() + 1 && entry.term >= term;
        if !follows || check(identity, entry).is_err() || content.take_entry(entry).is_err() {
            break;
        }
    }
    // A vote is never forgotten, whatever else is.
    let newest = sorted.last();
    let HardState { term: voted_in, vote, commit } =
        newest.map(|batch| batch.header.hard_state).unwrap_or_default();
    let term = content.entries.last().map_or(term, |last| last.term).max(voted_in);
    let last = RaftIndex(content.last_index());
    content.hard_state = HardState { term, vote, commit: commit.clamp(covered, last) };
    content
}

/// The newest checkpoint that is there, as a batch names it or the owner knows it.
async fn newest_checkpoint(
    place: &Place<'_>,
    scans: &[Scan],
    known: &Known<'_>,
) -> Result<Option<Checkpoint>, OpenError> {
    let records = batches(scans).flat_map(|batch| &batch.records);
    let named = records.filter_map(|record| match record {
        Record::Checkpoint(named) => Some(named),
        _ => None,
    });
    let mut newest: Option<&Checkpoint> = None;
    for checkpoint in named.chain(&known.checkpoint) {
        let newer = newest.is_none_or(|one| one.index < checkpoint.index);
        if newer && is_there(place, checkpoint).await? {
            newest = Some(checkpoint);
        }
    }
    Ok(newest.cloned())
}

/// Whether what a log holds begins somewhere: at its first entry, or at a checkpoint that is there.
async fn is_grounded(place: &Place<'_>, content: &Content) -> Result<bool, OpenError> {
    match &content.checkpoint {
        Some(named) => is_there(place, named).await,
        None => Ok(content.entries.first().is_none_or(|first| first.index == RaftIndex(1))),
    }
}

async fn is_there(place: &Place<'_>, checkpoint: &Checkpoint) -> Result<bool, OpenError> {
    let path = place.checkpoint_directory.join(&checkpoint.file);
    Ok(place.io.disk().size(&path).await.map_err(failed(&path))?.is_some())
}

fn batches(scans: &[Scan]) -> impl Iterator<Item = &Decoded> {
    scans.iter().flat_map(|scan| &scan.found.batches).map(|(_, batch)| batch)
}

/// A log for `content`, with the free segments of the old one. It takes every entry, also one
/// larger than any that may be appended today.
async fn empty_log(
    place: &Place<'_>,
    mark: &Mark,
    log: &Log,
    content: &Content,
) -> Result<Log, OpenError> {
    let largest = content.entries.iter().map(|entry| entry.data.len()).max().unwrap_or(0);
    let config = WalConfig {
        entry_bytes_max: log.config.entry_bytes_max.max(largest),
        ..log.config.clone()
    };
    let segment_bytes_min = segment_bytes_min(&config);
    let constant = Constant { segment_bytes_min, ..log.constant.clone() };
    let mut anew = Log::new(config, constant, mark);
    anew.shortened = true;
    let free = listed_free(place, mark).await?.into_iter();
    anew.free = free.filter(|free| free.size >= segment_bytes_min).collect();
    anew.next_number = remove_unlisted(place.io, place.directory, mark).await?;
    // On a full disk it gives its space to the segments.
    let reserves = reserves(place).await?;
    let taken_over =
        take_over(place.io, place.checkpoint_directory, &mut anew.room, reserves).await;
    taken_over.map_err(failed(place.checkpoint_directory))?;
    let covered = content.checkpoint.as_ref().map_or(0, |named| named.index.0);
    anew.restore(content.hard_state, content.checkpoint.as_ref(), covered);
    Ok(anew)
}

/// What was set aside for the next checkpoint, with its sizes.
async fn reserves(place: &Place<'_>) -> Result<Vec<(u64, PathBuf)>, OpenError> {
    let (disk, directory) = (place.io.disk(), place.checkpoint_directory);
    let mut reserves = Vec::new();
    for name in disk.read_dir(directory).await.map_err(failed(directory))? {
        if is_reserve(&name) {
            let path = directory.join(name);
            let bytes = disk.size(&path).await.map_err(failed(&path))?;
            reserves.push((bytes.unwrap_or(0), path));
        }
    }
    Ok(reserves)
}

/// Removes the segments that no mark lists, as one that died here leaves them; gives a number that
/// no file there has.
async fn remove_unlisted(io: &Io, directory: &Path, mark: &Mark) -> Result<u32, OpenError> {
    let mut last = 0;
    for name in io.disk().read_dir(directory).await.map_err(failed(directory))? {
        let Some(number) = number_of(name.strip_suffix(PARTIAL).unwrap_or(&name)) else { continue };
        last = last.max(number);
        if !mark.segments.iter().any(|listed| listed.number == number) {
            remove(io, &directory.join(name)).await?;
        }
    }
    Ok(last.saturating_add(1))
}

/// Writes the entries to the segments of `log`, each write durable when the next one begins.
async fn write(place: &Place<'_>, log: &mut Log, content: Content) -> Result<(), OpenError> {
    let first = ready_segment(place, log).await?;
    let (file, path) = (first.file.clone(), first.path.clone());
    log.active = Some(first);
    let mut start = AlignedBuffer::zeroed(BLOCK_BYTES);
    log.write_batch(&log.start_records(Start::default()), &mut start);
    file.write_at(start, 0, Durability::Disk).await.0.map_err(failed(&path))?;
    log.offset = BLOCK_BYTES as u64;
    log.append(Batch { entries: content.entries, ..Batch::default() });
    while log.has_waiting() {
        log.restore_end(log.last_sequence, log.chain);
        let Some(formed) = log.form() else {
            log.next = Some(ready_segment(place, log).await?);
            continue;
        };
        let written = formed.file.write_at(formed.buffer, formed.offset, Durability::Disk).await;
        written.0.map_err(failed(&formed.path))?;
    }
    log.restore_end(log.last_sequence, log.chain);
    Ok(())
}
