//! Finds the log in files that were copied one after the other while the WAL was being written.
//!
//! Each file then shows another moment. The manifest may promise batches that a segment did not
//! have yet, a segment may be of another generation than the listed one, and a checkpoint record
//! may name a file that came too late. So the segments are ordered by their own start batches:
//!
//! ```text
//! checkpoint 40    [21..45][46..52   ]    [61..64      ]
//!                   the chain that is kept    read later: left out
//! ```
//!
//! A disk that loses writes leaves the same bytes. Hence:
//! - WC1 Only a copy is truncated without `--accept-loss`. A WAL is a copy if its manifest is not
//!   the same file that the writer had open, and records no clean shutdown (`is_copy`).
//! - WC2 The copy must have no fault that copying does not explain, and must hold all that was
//!   acknowledged before the copying began (`Chain::is_complete`).
//! - WC3 The loss is recorded, and the segments that are left out stay, as `*.cut`.
//! - WC4 The files must prove that they were copied at different moments (`Chain::is_proven`). A
//!   manifest that is ahead of the last batch proves it. To give up intact segments after a gap,
//!   the file times must show that the segment before the gap was still written to after it was
//!   copied. A missing file proves nothing.
//!
//! `replica/tests/copies.rs` tests all four.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use ringbolt_io::{Io, WallTime};

use crate::checkpoint;
use crate::limits::{COUNTER_MAX, FILE_TIME_LAG_MAX, WAL_SEGMENTS_SPARE};
use crate::wal::files::{PARTIAL_SUFFIX, io_error};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, SegmentEntry};
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::load::scan_listed;
use crate::wal::recovery::scan::{Scan, walk};
use crate::wal::recovery::search::Part;
use crate::wal::repair::rebuild::{FirstBatch, SegmentFile, list_segments};
use crate::wal::segment::file_name;
use crate::wal::types::{OpenError, RepairHints, WalConfig};

/// The last unbroken chain of segments that continues the newest checkpoint.
pub struct Chain {
    pub segments: Vec<SegmentEntry>,
    /// The segments after a gap.
    pub later: Vec<SegmentEntry>,
    pub last_index: u64,
    /// Copying explains every fault, and nothing is missing that was acknowledged before the
    /// copying began (WC2).
    pub is_complete: bool,
    /// The files prove that they were copied at different moments, which rules out a disk that lost
    /// writes (WC4).
    pub is_proven: bool,
}

/// The segment files, and the contents of those that have a start batch of this log.
struct Found<'a> {
    manifest: &'a Manifest,
    files: Vec<SegmentFile>,
    /// Oldest first.
    scans: Vec<Scan>,
}

/// Whether the WAL is a copy of a running one (WC1): `manifest` records no clean shutdown, and its
/// file is not the one that the writer had open.
pub async fn is_copy(io: &Io, directory: &Path, manifest: &Manifest) -> Result<bool, OpenError> {
    if manifest.clean_shutdown || manifest.file_id == 0 {
        return Ok(false);
    }
    Ok(file_id(io, &directory.join(MANIFEST_FILE)).await? != manifest.file_id)
}

/// `Disk::file_id`, hashed to the 32 bits that the manifest has room for.
pub async fn file_id(io: &Io, path: &Path) -> Result<u32, OpenError> {
    Ok(crc32fast::hash(&io.disk().file_id(path).await.map_err(io_error(path))?.to_le_bytes()))
}

/// Whether the segment before `next` was copied before the writer had finished it: its file time is
/// earlier than its last write, whose time `next` records. The file time of `next` must not be
/// earlier too, or else the file times mean nothing.
async fn was_overtaken(context: &Context<'_>, next: &Scan) -> Option<bool> {
    let (_, batch) = next.contents.batches.first()?;
    let previous = u32::try_from(batch.start()?.previous).ok()?;
    let time = batch.header.previous_write;
    let is_early = is_older(context, &file_name(previous), time).await?;
    Some(is_early && !is_older(context, &file_name(next.entry.number), time).await?)
}

/// Whether the file was last modified before `time`, allowing for rounding: tar keeps whole
/// seconds, and FAT only even seconds. `None` if the file's time cannot be read.
async fn is_older(context: &Context<'_>, name: &str, time: WallTime) -> Option<bool> {
    let modified = context.io.disk().modified(&context.directory.join(name)).await.ok()?;
    let modified = Duration::from_nanos(modified.0);
    let rounding = if modified.subsec_nanos() == 0 { 2 - modified.as_secs() % 2 } else { 0 };
    let latest = modified + Duration::from_secs(rounding) + FILE_TIME_LAG_MAX;
    Some(latest < Duration::from_nanos(time.0))
}

/// Finds the chain of segments to keep, and judges whether it is a complete copy. `None` if no
/// segment continues the newest checkpoint or begins the log.
pub async fn find_chain(
    context: &Context<'_>,
    manifest: &Manifest,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<Option<Chain>, OpenError> {
    let (io, home) = (context.io, context.checkpoint_directory);
    let scan = async |segments| {
        let list = Manifest { segments, clean_shutdown: false, ..manifest.clone() };
        scan_listed(context, &list, config, false, LossPolicy::Refuse).await
    };
    let files = list_segments(io, context.directory, 1).await?;
    let mut found = Found { manifest, scans: scan(written(&files, manifest)).await?, files };
    let covered = hints.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index.0);
    let Some((kept, last_index)) = found.last_chain(covered) else { return Ok(None) };
    let newest = checkpoint::list(io, home).await.map_err(io_error(home))?.into_iter().max();
    let is_complete = is_copy(io, context.directory, manifest).await?
        && newest.is_none_or(|(index, _)| index.0 == covered)
        && last_index >= covered
        && found.is_undamaged(&kept)
        && found.reaches_the_copying(&kept, covered)
        && scan(found.not_begun()).await?.iter().all(is_blank);
    let names = io.disk().read_dir(home).await.map_err(io_error(home))?;
    let is_proven = found.is_resumed()
        || match found.scans.get(kept.end) {
            Some(next) => was_overtaken(context, next).await == Some(true),
            None => found.is_behind_manifest() || found.has_two_moments(&names),
        };
    let entries = |scans: &[Scan]| scans.iter().map(|scan| scan.entry).collect();
    let (later, segments) = (entries(&found.scans[kept.end..]), entries(&found.scans[kept]));
    Ok(Some(Chain { segments, later, last_index, is_complete, is_proven }))
}

/// Renames segments that the manifest no longer lists, so that recovery leaves them alone (WC3).
pub(super) async fn keep(context: &Context<'_>, later: &[SegmentEntry]) -> Result<(), OpenError> {
    let (disk, directory) = (context.io.disk(), context.directory);
    for SegmentEntry { number, salt, .. } in later {
        let from = directory.join(file_name(*number));
        let to = from.with_extension(format!("{salt:016x}.cut"));
        disk.rename(&from, &to).await.map_err(io_error(&from))?;
    }
    disk.sync_dir(directory).await.map_err(io_error(directory))
}

/// The segments in `files` that belong to the log, oldest first, each with the salt found in its
/// file. An unlisted segment of another epoch may have been abandoned, so it counts only if its
/// successor's start record names it.
fn written(files: &[SegmentFile], manifest: &Manifest) -> Vec<SegmentEntry> {
    let mut begun: Vec<_> = files.iter().filter_map(|it| Some((it, it.first.as_ref()?))).collect();
    begun.sort_by_key(|(_, first)| first.write_order());
    let (mut segments, mut previous) = (Vec::new(), None);
    for (SegmentFile { number, blocks, .. }, FirstBatch { header, start }) in begun.iter().rev() {
        let salt = header.salt;
        let is_known = header.epoch == manifest.epoch
            || previous == Some(salt)
            || manifest.segments.iter().any(|entry| entry.salt == salt);
        if let Some(start) = start.filter(|_| is_known && header.log_id == manifest.log_id) {
            segments.insert(0, SegmentEntry { number: *number, blocks: *blocks, salt });
            previous = Some(start.salt);
        }
    }
    segments
}

impl Found<'_> {
    /// Finds the last unbroken chain of segments that has the entry after the checkpoint index
    /// `covered`, or ends before that entry. Returns its range in `scans` and its last Raft index.
    fn last_chain(&mut self, covered: u64) -> Option<(Range<usize>, u64)> {
        let (mut from, mut last) = (0, None);
        while from < self.scans.len() {
            let accepted = walk(&mut self.scans[from..], self.manifest).accepted;
            let chain = from..from + accepted.iter().take_while(|count| **count > 0).count();
            let scans = self.scans[chain.clone()].iter().zip(&accepted);
            let batches = scans.flat_map(|(scan, count)| &scan.contents.batches[..*count]);
            let indexes = || batches.clone().flat_map(|(_, batch)| batch.indexes());
            if indexes().min().is_some_and(|first| first <= covered + 1) {
                last = Some((chain.clone(), indexes().last()?));
            } else if batches.clone().next().is_some_and(|(_, batch)| {
                indexes().next().is_none() && batch.header.hard_state.commit.0 <= covered
            }) {
                last = last.filter(|(_, end)| *end >= covered).or(Some((chain.clone(), covered)));
            }
            from = chain.end.max(from + 1);
        }
        last
    }

    fn file(&self, number: u32) -> Option<&SegmentFile> {
        self.files.iter().find(|file| file.number == number)
    }

    fn listed(&self) -> impl Iterator<Item = &SegmentEntry> {
        self.manifest.segments.iter().filter(|entry| entry.salt != 0)
    }

    /// The listed segments whose files have no start batch yet, neither of the listed generation
    /// nor of a later one.
    fn not_begun(&self) -> Vec<SegmentEntry> {
        let is_begun = |it: &SegmentEntry| self.scans.iter().any(|scan| scan.entry == *it);
        let is_waiting = |it: &&SegmentEntry| {
            self.file(it.number).is_some() && !is_begun(it) && !self.is_reused(it)
        };
        self.listed().filter(is_waiting).copied().collect()
    }

    /// Whether the segment's file was recycled for a new generation after the manifest was written.
    fn is_reused(&self, entry: &SegmentEntry) -> bool {
        let first = self.file(entry.number).and_then(|file| file.first.as_ref());
        first.is_some_and(|FirstBatch { header, .. }| {
            header.salt != entry.salt && header.sequence > self.manifest.end_sequence
        })
    }

    /// Whether an interrupted repair has written the manifest.
    fn is_resumed(&self) -> bool {
        self.manifest.watermark == COUNTER_MAX
    }

    /// Whether the manifest promises a batch that its active segment does not have yet.
    fn is_behind_manifest(&self) -> bool {
        let Manifest { segments, unused_count, watermark, .. } = self.manifest;
        let active = segments.iter().nth_back(*unused_count as usize);
        active.is_some_and(|entry| self.file(entry.number).is_some())
            && self.scans.iter().flat_map(Scan::headers).all(|header| header.sequence < *watermark)
    }

    /// Whether the files are in a combination that never exists at one moment, and so were copied
    /// at different times. The writer lists a segment before it writes to it, and finishes a
    /// checkpoint file before it records it. `names` are the files in the checkpoint directory.
    fn has_two_moments(&self, names: &[String]) -> bool {
        let is_too_new = |scan: &Scan| {
            !self.listed().any(|entry| *entry == scan.entry)
                && scan.headers().any(|it| it.segment_sequence > self.manifest.end_sequence)
        };
        let is_unfinished = |part: &Part| match part {
            Part::Checkpoint(it) => names.contains(&format!("{}{PARTIAL_SUFFIX}", it.file)),
            _ => false,
        };
        let batches = self.scans.iter().flat_map(|scan| &scan.contents.batches);
        self.listed().all(|entry| self.file(entry.number).is_some())
            && (self.scans.iter().any(is_too_new)
                || batches.flat_map(|(_, batch)| &batch.parts).any(is_unfinished))
    }

    /// Whether copying explains all that is wrong with the files.
    fn is_undamaged(&self, kept: &Range<usize>) -> bool {
        let (manifest, last) = (self.manifest, &self.scans[kept.end - 1]);
        let newest = self.files.iter().map(|file| file.number).max().unwrap_or(0);
        // A copy lacks the files that were created after it had listed the directory.
        let is_whole = |entry: &SegmentEntry| match self.file(entry.number) {
            Some(file) => file.blocks == entry.blocks,
            None => entry.number > newest,
        };
        // A few segments may be newer than all listed ones. More of them mean that the copy was
        // laid over a newer directory, unless an interrupted repair has shortened the list.
        let newest_listed = manifest.segments.iter().map(|entry| entry.number).max().unwrap_or(0);
        let mut firsts = self.files.iter().filter_map(|file| file.first.as_ref());
        (self.is_resumed() || newest.saturating_sub(newest_listed) as usize <= WAL_SEGMENTS_SPARE)
            && firsts.all(|first| first.header.epoch <= manifest.epoch)
            && self.listed().all(is_whole)
            && self.scans[kept.clone()].iter().all(|scan| scan.contents.rejected.is_none())
            && last.headers().last().is_some_and(|header| header.epoch == manifest.epoch)
            && ends_at_the_writer(last)
    }

    /// Whether the `kept` chain reaches into the time of the copying, and so has all that was
    /// acknowledged before. If not, its last segment had been full earlier, and the next one was
    /// already gone when the copying got to it.
    fn reaches_the_copying(&self, kept: &Range<usize>, covered: u64) -> bool {
        let (last, later) = (&self.scans[kept.end - 1], &self.scans[kept.end..]);
        if self.listed().any(|entry| *entry == last.entry) {
            let next = self.listed().skip_while(|entry| **entry != last.entry).nth(1);
            return next.is_none_or(|it| self.file(it.number).is_some() && !self.is_reused(it));
        }
        let batches = self.scans[kept.clone()].iter().flat_map(|scan| &scan.contents.batches);
        let is_too_new = |part: &Part| matches!(part, Part::Checkpoint(it) if it.index.0 > covered);
        let has_next = match later.first().and_then(|scan| scan.contents.batches.first()) {
            Some((_, batch)) => batch.start().is_some_and(|start| start.salt == last.entry.salt),
            None => {
                let mut newer = self.files.iter().filter(|file| file.number > last.entry.number);
                newer.all(|file| self.file(file.number - 1).is_some())
            }
        };
        has_next
            || last.headers().any(|header| header.segment_sequence > self.manifest.end_sequence)
            || batches.flat_map(|(_, batch)| &batch.parts).any(is_too_new)
    }
}

/// Whether the segment looks as if it was copied while it was being written: it has only intact
/// batches, and after them whatever the file held before.
fn ends_at_the_writer(scan: &Scan) -> bool {
    let (contents, end) = (&scan.contents, scan.size_of(scan.contents.batches.len()));
    let sequences = || scan.headers().map(|header| header.sequence);
    let is_reused = contents.other_sequence.is_some();
    contents.torn.is_empty()
        && sequences().zip(sequences().skip(1)).all(|(one, next)| next == one + 1)
        && contents.other_sequence < sequences().next()
        && contents
            .gaps
            .iter()
            .all(|(at, gap)| *at == end && (gap.unwritten || (is_reused && !gap.resembles_header)))
}

fn is_blank(scan: &Scan) -> bool {
    scan.headers().next().is_none() && scan.contents.gaps.iter().all(|(_, gap)| gap.unwritten)
}
