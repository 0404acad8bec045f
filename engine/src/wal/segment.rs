//! Segment files and their lifecycle.
//!
//! ```text
//!          segment_file         prepare_next_segment          rotate_segment
//!   Empty ─────────────► Free ───────────────────────► Prepared ──────────► Active
//!  (.partial)             ▲                     new salt, locked, listed      │ rotate_segment
//!                         │                                                   ▼
//!                         └─────────────── release_segments ───────────────  Sealed
//! ```
//!
//! Each pass through the cycle is a *generation*. A recycled segment is not erased: its new
//! salt invalidates the batches of earlier generations.
//!
//! A segment's state is given by the field of `WalState` that holds it: `free`, `next` (prepared),
//! `active` or `sealed`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringbolt_io::{File, Io, MonoTime, OpenFlags};

use crate::limits::{WAL_LOCK_RETRY_MS, WAL_SEEK_INTERVAL_BYTES, WAL_SEGMENT_NUMBER_MAX};
use crate::wal::format::{BLOCK_BYTES, ENTRY_OVERHEAD_BYTES, batch_size};
use crate::wal::manifest::SegmentEntry;
use crate::wal::types::{OpenError, WalConfig};

const SUFFIX: &str = ".wal";

/// A new or recycled segment that is ready for use. The manifest lists it with salt 0.
///
/// An unlisted segment is deleted at the next open and never reused, because a killed process may
/// still have its removal in flight. Only the process that unlisted a segment may list it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSegment {
    pub number: u32,
    /// File size in bytes.
    pub size: u64,
}

/// A prepared, active or sealed segment, with its file open.
pub struct Segment {
    pub number: u32,
    /// Identifies the current generation.
    pub salt: u64,
    /// File size in bytes.
    pub size: u64,
    /// Locked for as long as it is open.
    pub file: File,
    pub path: PathBuf,
    /// Sequence number of the start batch; 0 while the segment is only prepared.
    pub first_sequence: u64,
    /// Sequence number of the latest batch.
    pub last_sequence: u64,
    /// The first entry index written to it; 0 when there is none.
    pub first_index: u64,
    /// The highest entry index written to it; 0 when there is none.
    pub max_index: u64,
    /// A sparse index for `read_entries`: the first entry index and the offset of some batches.
    pub seek_points: Vec<(u64, u64)>,
}

impl FreeSegment {
    /// The entry for the manifest's list, where salt 0 means free.
    #[must_use]
    pub fn manifest_entry(&self) -> SegmentEntry {
        let blocks = u32::try_from(self.size / BLOCK_BYTES as u64).expect("below 16 TiB");
        SegmentEntry { number: self.number, blocks, salt: 0 }
    }
}

impl Segment {
    /// Starts a new generation of a free segment, with a random salt.
    #[must_use]
    pub fn new_generation(io: &Io, free: FreeSegment, file: File, path: PathBuf) -> Segment {
        assert!(free.size.is_multiple_of(BLOCK_BYTES as u64), "a segment is whole blocks");
        Segment {
            number: free.number,
            salt: random_salt(io),
            size: free.size,
            file,
            path,
            first_sequence: 0,
            last_sequence: 0,
            first_index: 0,
            max_index: 0,
            seek_points: Vec::new(),
        }
    }

    /// Records a batch at `offset` with the entries from `index` on. Call it before `note_index`.
    pub fn note_batch(&mut self, index: u64, offset: u64) {
        let replaces = index <= self.max_index;
        let is_far = |(_, last): &(u64, u64)| offset >= last + WAL_SEEK_INTERVAL_BYTES;
        if replaces || self.seek_points.last().is_none_or(is_far) {
            self.seek_points.push((index, offset));
        }
    }

    /// The entry for the manifest's list.
    #[must_use]
    pub fn manifest_entry(&self) -> SegmentEntry {
        let blocks = u32::try_from(self.size / BLOCK_BYTES as u64).expect("below 16 TiB");
        SegmentEntry { number: self.number, blocks, salt: self.salt }
    }

    /// Updates the index range for an entry written to this segment.
    pub fn note_index(&mut self, index: u64) {
        if self.first_index == 0 {
            self.first_index = index;
        }
        self.max_index = self.max_index.max(index);
    }
}

/// The smallest segment that holds a start batch and a record of `record_bytes`.
pub fn segment_bytes_for(record_bytes: usize) -> u64 {
    (BLOCK_BYTES + batch_size(record_bytes)) as u64
}

/// The number of blocks in a segment file of `size` bytes. A truncated last block counts, because
/// packed batches in it can be intact. A repair treats its missing bytes as zeros.
pub fn blocks_in_file(size: u64) -> u32 {
    u32::try_from(size.div_ceil(BLOCK_BYTES as u64)).unwrap_or(u32::MAX)
}

/// The size below which a segment is not reused.
pub fn segment_bytes_min(config: &WalConfig) -> u64 {
    let for_largest = segment_bytes_for(ENTRY_OVERHEAD_BYTES + config.entry_bytes_max);
    for_largest.min(config.segment_bytes_first)
}

/// The salt for a new generation. Never 0, which denotes a free segment in the manifest.
#[must_use]
pub fn random_salt(io: &Io) -> u64 {
    io.random_u64().max(1)
}

/// The file name of a segment, such as `00000007.wal`.
#[must_use]
pub fn file_name(number: u32) -> String {
    format!("{number:08}{SUFFIX}")
}

/// The inverse of `file_name`; `None` for any other name.
#[must_use]
pub fn number_of(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(SUFFIX)?;
    let number = digits.parse().ok()?;
    (number <= WAL_SEGMENT_NUMBER_MAX && file_name(number) == name).then_some(number)
}

/// Whether `name` is the file name of a segment.
#[must_use]
pub fn is_segment(name: &str) -> bool {
    number_of(name).is_some()
}

/// Opens a segment for direct or buffered I/O. Fails if direct I/O is requested and the file does
/// not support it, because a WAL never mixes the two (W8).
pub async fn open_file(io: &Io, path: &Path, direct: bool) -> Result<File, OpenError> {
    let failed = |source| OpenError::Io { file: path.to_path_buf(), source };
    let how = OpenFlags { direct, ..OpenFlags::WAL };
    let file = io.disk().open(path, how).await.map_err(failed)?;
    if direct && !file.is_direct() {
        let text = "this file refuses direct I/O, but the WAL's other files use it";
        return Err(failed(io::Error::new(io::ErrorKind::Unsupported, text)));
    }
    Ok(file)
}

/// Locks a file, retrying up to `until`: a killed process keeps its lock while its writes are still
/// in flight.
///
/// # Errors
/// `Busy` if the lock is still held at `until`, `Io`.
pub async fn lock(io: &Io, file: &File, path: &Path, until: MonoTime) -> Result<(), OpenError> {
    loop {
        match file.lock().await {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if io.now() >= until {
                    return Err(OpenError::Busy(path.to_path_buf()));
                }
                io.sleep(Duration::from_millis(WAL_LOCK_RETRY_MS)).await;
            }
            Err(source) => return Err(OpenError::Io { file: path.to_path_buf(), source }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Segment names round-trip, and similar names are not taken for segments.
    #[test]
    fn names() {
        assert_eq!(file_name(7), "00000007.wal");
        assert_eq!(number_of("00000007.wal"), Some(7));
        assert_eq!(number_of("123456789.wal"), Some(123_456_789));
        for other in ["7.wal", "00000007.wal.partial", "mark", "-0000007.wal", "+0000007.wal"] {
            assert_eq!(number_of(other), None, "{other}");
        }
    }
}
