//! Rebuilds the manifest from the batch headers when it is missing or both slots are corrupt.
//!
//! Each field is either reconstructed or given a safe value:
//!
//! ```text
//! segments          linked backwards from the newest through their start records, or through
//!                   sequence numbers where a start record is lost; all others are free
//! log id            from the newest segment
//! epoch             the highest of the segments' first batches; the open increments it
//! watermark         0; the batch headers have their own
//! clean shutdown    no
//! identity          from `RepairHints::identity`
//! incarnation       higher than any real count of opens
//! revision ceiling  0, meaning unknown: the fence then skips more revisions than a WAL can hold
//! shortened         yes, so a revision fence is committed before any request is served
//! ```

use std::collections::BTreeMap;
use std::path::Path;

use ringbolt_io::{AlignedBuffer, File, Io, OpenFlags, is_media_error};

use crate::corruption::Corruption;
use crate::limits::WAL_INCARNATIONS_MAX;
use crate::types::MemberId;
use crate::wal::files::io_error;
use crate::wal::format::{
    BLOCK_BYTES, Decoded, HEADER_BYTES, Header, Peek, Record, SegmentStart, decode, peek,
};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, SegmentEntry};
use crate::wal::repair::without_end;
use crate::wal::segment::{blocks_in_file, file_name, number_of};
use crate::wal::types::{OpenError, RepairHints, WalConfig};

/// The names in `directory`; none if it is gone, as with the disk that it was on.
async fn names(io: &Io, directory: &Path) -> Result<Vec<String>, OpenError> {
    match io.disk().read_dir(directory).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(io_error(directory)),
    }
}

/// A segment file, described by its first intact batch.
pub(super) struct SegmentFile {
    pub number: u32,
    pub blocks: u32,
    pub first: Option<FirstBatch>,
}

/// The first intact batch of a segment.
pub(super) struct FirstBatch {
    pub header: Header,
    /// The start record, if the batch is at offset 0 and has one.
    pub start: Option<SegmentStart>,
}

impl FirstBatch {
    /// Orders batches by time. The epoch comes first, because a batch that a later run abandoned
    /// may have a higher sequence number than that run's batches.
    pub fn write_order(&self) -> (u64, u64) {
        (self.header.epoch, self.header.sequence)
    }
}

/// Builds a manifest for the segments in `directory`. If no batch is intact, the result is the
/// manifest of a new WAL, which `salvage` then starts from the checkpoint.
///
/// # Errors
/// `Corrupt` if neither a batch nor a checkpoint is intact or the member cannot be identified,
/// `Empty` if the directory has no data at all, `Io`.
pub async fn rebuild(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<Manifest, OpenError> {
    let (found, identity) = (list_segments(io, directory, u32::MAX).await?, hints.identity);
    let is_lost = found.iter().all(|found| found.first.is_none());
    if is_lost && hints.checkpoint.is_some() && identity(0).member_id != MemberId(0) {
        let new = Manifest::new(io.random_u64(), identity(0), config.mode);
        return Ok(without_end(Manifest { incarnation: WAL_INCARNATIONS_MAX, ..new }, hints));
    }
    if config.checkpoints.is_none()
        && names(io, directory).await?.iter().all(|name| name.starts_with(MANIFEST_FILE))
    {
        return Err(OpenError::Empty(directory.to_path_buf()));
    }
    let firsts = || found.iter().filter_map(|found| Some((found, found.first.as_ref()?)));
    let lost =
        |found| Corruption::new(&directory.join(MANIFEST_FILE), 0, "a manifest", found).into();
    // Any intact header is ours: WALs never share a directory, and bit rot cannot forge one.
    let Some((segment, newest)) = firsts().max_by_key(|(_, first)| first.write_order()) else {
        return Err(lost("no manifest and no intact batch"));
    };
    let identity = identity(last_vote(io, directory, segment).await?);
    if identity.member_id == MemberId(0) {
        return Err(lost("no manifest and no batch that identifies the member"));
    }
    let manifest = Manifest {
        epoch: firsts().map(|(_, first)| first.header.epoch).max().unwrap_or(0),
        incarnation: newest.header.epoch.saturating_add(WAL_INCARNATIONS_MAX),
        shortened: true,
        segments: order_segments(&found, newest.header.log_id),
        ..Manifest::new(newest.header.log_id, identity, config.mode)
    };
    Ok(Manifest { unused_count: count_free(&manifest.segments), ..manifest })
}

/// The last vote in the newest segment. The first batch is not enough, because a new WAL writes
/// batches before its first vote.
async fn last_vote(io: &Io, directory: &Path, newest: &SegmentFile) -> Result<u64, OpenError> {
    let path = directory.join(file_name(newest.number));
    let file = io.disk().open(&path, OpenFlags::READ).await.map_err(io_error(&path))?;
    let salt = newest.first.as_ref().map(|first| first.header.salt);
    let (mut vote, mut offset) = (0, 0);
    while offset < u64::from(newest.blocks) * BLOCK_BYTES as u64 {
        match peek(&read(&file, &path, offset, HEADER_BYTES).await?) {
            Ok(Peek { header, size, .. }) if Some(header.salt) == salt => {
                vote = header.hard_state.vote;
                offset += size as u64;
            }
            // Probably the end of the data. Without a vote yet, keep looking: it may be a bad
            // block.
            _ if vote > 0 && offset.is_multiple_of(BLOCK_BYTES as u64) => break,
            _ => offset = (offset + 1).next_multiple_of(BLOCK_BYTES as u64),
        }
    }
    Ok(vote)
}

/// The segment list: those in use, oldest first, then the free ones.
fn order_segments(found: &[SegmentFile], log_id: u64) -> Vec<SegmentEntry> {
    let is_ours = |found: &&SegmentFile| {
        found.first.as_ref().is_some_and(|first| first.header.log_id == log_id)
    };
    let mut remaining: BTreeMap<u32, &SegmentFile> =
        found.iter().map(|found| (found.number, found)).collect();
    let last = found.iter().filter(is_ours);
    let mut last = last.max_by_key(|found| found.first.as_ref().map(FirstBatch::write_order));
    let mut salt = last.and_then(|found| found.first.as_ref()).map_or(0, |first| first.header.salt);
    let mut in_use = Vec::new();
    while let Some(segment) = last {
        remaining.remove(&segment.number);
        in_use.push(SegmentEntry { number: segment.number, blocks: segment.blocks, salt });
        let first = segment.first.as_ref();
        let before = match first.and_then(|first| first.start) {
            // A predecessor with another salt was released and recycled, so the chain ends here.
            Some(start) => u32::try_from(start.previous).ok().and_then(|number| {
                let before = *remaining.get(&number)?;
                let known = before.first.as_ref().map(|first| first.header.salt);
                (known.is_none() || known == Some(start.salt)).then_some((before, start.salt))
            }),
            None => first.and_then(|first| newest_before(&remaining, &first.header)),
        };
        last = before.map(|(before, _)| before);
        salt = before.map_or(0, |(_, salt)| salt);
    }
    in_use.reverse();
    let free = remaining.values().map(|free| SegmentEntry {
        number: free.number,
        blocks: free.blocks,
        salt: 0,
    });
    in_use.into_iter().chain(free).collect()
}

/// Finds the predecessor, and its salt, of a segment whose start record is lost. Every batch header
/// has its segment's first sequence number; the predecessor is the newest segment with a lower one.
fn newest_before<'a>(
    remaining: &BTreeMap<u32, &'a SegmentFile>,
    header: &Header,
) -> Option<(&'a SegmentFile, u64)> {
    let in_use = remaining.values().filter_map(|found| Some((*found, found.first.as_ref()?)));
    let below = in_use.filter(|(_, first)| {
        first.header.log_id == header.log_id
            && first.header.segment_sequence < header.segment_sequence
    });
    let newest = below.max_by_key(|(_, first)| first.write_order());
    newest.map(|(found, first)| (found, first.header.salt))
}

fn count_free(segments: &[SegmentEntry]) -> u32 {
    let count = segments.iter().filter(|entry| entry.salt == 0).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Looks for the first batch of each segment in its first `blocks_max` blocks.
pub(super) async fn list_segments(
    io: &Io,
    directory: &Path,
    blocks_max: u32,
) -> Result<Vec<SegmentFile>, OpenError> {
    let mut found = Vec::new();
    for name in names(io, directory).await? {
        let Some(number) = number_of(&name) else { continue };
        let path = directory.join(&name);
        // The reads here are not aligned, so they go through the cache, which may be stale (W8).
        io.disk().evict(&path).await;
        let file = match io.disk().open(&path, OpenFlags::READ).await {
            // A killed process may have been deleting it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            opened => opened.map_err(io_error(&path))?,
        };
        let blocks = blocks_in_file(file.size_at_open());
        let first = first_batch(&file, &path, blocks.min(blocks_max)).await?;
        found.push(SegmentFile { number, blocks, first });
    }
    Ok(found)
}

/// The first intact batch of a file, skipping bad blocks.
async fn first_batch(
    file: &File,
    path: &Path,
    blocks: u32,
) -> Result<Option<FirstBatch>, OpenError> {
    for block in 0..u64::from(blocks) {
        let offset = block * BLOCK_BYTES as u64;
        let bytes = read(file, path, offset, BLOCK_BYTES).await?;
        let Ok(Peek { size, .. }) = peek(&bytes) else { continue };
        if size as u64 > u64::from(blocks) * BLOCK_BYTES as u64 - offset {
            continue;
        }
        let Ok(Decoded { header, records, .. }) = decode(&read(file, path, offset, size).await?)
        else {
            continue;
        };
        let start = match records.first() {
            Some(Record::Start(start)) if offset == 0 => Some(*start),
            _ => None,
        };
        return Ok(Some(FirstBatch { header, start }));
    }
    Ok(None)
}

/// Reads exactly `len` bytes. A range with a media error, and bytes past the end, read as zeros.
async fn read(
    file: &File,
    path: &Path,
    offset: u64,
    len: usize,
) -> Result<AlignedBuffer, OpenError> {
    let (result, mut buffer) = file.read_at(AlignedBuffer::zeroed(len), offset).await;
    if result.as_ref().is_err_and(is_media_error) {
        return Ok(AlignedBuffer::zeroed(len));
    }
    let count = result.map_err(io_error(path))?;
    if count < len && offset + (count as u64) < file.size_at_open() {
        return Err(io_error(path)(std::io::ErrorKind::UnexpectedEof.into()));
    }
    buffer.set_len(len);
    Ok(buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a power loss the WAL continued from segment 1 in segment 3. The abandoned segment 2
    /// has a higher sequence number, but must come out as free, even if segment 3 has lost its
    /// start.
    #[test]
    fn an_abandoned_segment_is_not_taken_for_the_newest() {
        let found = |number: u32, epoch: u64, sequence: u64, previous: u64| {
            let salt = u64::from(number);
            let segment_sequence = sequence;
            let header =
                Header { log_id: 9, epoch, sequence, segment_sequence, salt, ..Header::default() };
            let start = SegmentStart { previous, salt: previous, ..SegmentStart::default() };
            SegmentFile {
                number,
                blocks: 8,
                first: Some(FirstBatch { header, start: Some(start) }),
            }
        };
        let mut found = [found(1, 1, 1, 0), found(2, 1, 12, 1), found(3, 2, 11, 1)];
        for start_is_lost in [false, true] {
            if start_is_lost {
                let first = found[2].first.as_mut().expect("just made");
                first.start = None;
                first.header.sequence += 1;
            }
            let list: Vec<(u32, u64)> =
                order_segments(&found, 9).iter().map(|entry| (entry.number, entry.salt)).collect();
            assert_eq!(list, [(1, 1), (3, 3), (2, 0)]);
        }
    }
}
