//! The manifest: the WAL's identity, segment list, watermark and revision ceiling.
//!
//! The file is named `mark`. It has two 4 KiB slots that are written alternately, so a torn write
//! leaves the other slot intact. The valid slot with the higher serial wins. Every manifest is
//! written to both slots before it is relied on, so it survives the corruption of either. All
//! integers are little-endian.
//!
//! ```text
//! slot    0  4  magic "RBMK"
//!         4  2  format version, 1
//!         6  2  segment count, n
//!         8  4  crc32 of bytes 0..8 and 12..4096
//!        12  1  mode: 0 safe, 1 unsafe-no-fsync, 2 memory
//!        13  1  flags: 1 clean shutdown, 2 history was shortened and not fenced yet,
//!               4 entries are in doubt, 8 entries, term and vote are in doubt
//!        14  2  zeros
//!        16  8  serial of this slot write
//!        24  8  epoch
//!        32  8  log id
//!        40  8  cluster id
//!        48  8  member id, never 0
//!        56  8  incarnation
//!        64 16  boot id
//!        80  8  revision ceiling
//!        88  8  watermark
//!        96  8  end: last sequence (final after a clean shutdown)
//!       104  8  end: offset after that batch in the last segment in use
//!       112  4  number of unused segments at the end of the list
//!       116  4  id of this file at the last open; 0 from earlier releases
//!       120  8  zeros; ignored, because earlier releases have a time here
//!       128 16n segments: 4 number, 4 size in blocks, 8 salt. First those in use, oldest first,
//!               then the prepared one, then the free ones with salt 0
//!      4080 16  with flag 4, the term and the index of the last entry in doubt
//! ```

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::{AlignedBuffer, Durability, File, error_text};

use crate::codec::{header_checksum, u16_at, u32_at, u64_at};
use crate::corruption::Corruption;
use crate::limits::{COUNTER_MAX, WAL_SEGMENT_NUMBER_MAX, WAL_SEGMENTS_MAX};
use crate::types::{ClusterId, MemberId, RaftIndex, Revision, Term};
use crate::wal::format::BLOCK_BYTES;
use crate::wal::types::{Doubt, Identity, Mode, OpenError};

/// File name of the manifest in the WAL directory.
pub const MANIFEST_FILE: &str = "mark";
/// Each slot has a block of its own, so that writing one cannot tear the other.
pub const SLOT_BYTES: usize = BLOCK_BYTES;

const MAGIC: [u8; 4] = *b"RBMK";
const VERSION: u16 = 1;
const FIXED_BYTES: usize = 128;
const SEGMENT_BYTES: usize = 16;
const FLAG_CLEAN: u8 = 1;
const FLAG_SHORTENED: u8 = 2;
const FLAG_DOUBTS_ENTRIES: u8 = 4;
const FLAG_DOUBTS_EVERYTHING: u8 = 8;
const DOUBT_OFFSET: usize = SLOT_BYTES - 16;

const _: () = assert!(FIXED_BYTES + WAL_SEGMENTS_MAX * SEGMENT_BYTES <= DOUBT_OFFSET);

/// An entry of the manifest's segment list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentEntry {
    /// Starts at 1 and determines the file name.
    pub number: u32,
    /// The file size in blocks.
    pub blocks: u32,
    /// Identifies the segment's current generation; 0 for a free segment.
    pub salt: u64,
}

/// The decoded contents of one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Incremented by every slot write.
    pub serial: u64,
    /// Incremented by every open, and stored in the batches that are written until the next open.
    pub epoch: u64,
    /// Random, fixed when the WAL is created.
    pub log_id: u64,
    pub identity: Identity,
    /// Counts the opens, including those in memory mode.
    pub incarnation: u64,
    /// The machine's boot id at the last open.
    pub boot_id: [u8; 16],
    /// The file system's id of the manifest file at the last open; 0 if unknown. A copied file has
    /// a different id, which is how a copy is recognized.
    pub file_id: u32,
    /// The mode of the last open.
    pub mode: Mode,
    /// The WAL was closed: all batches are durable and none follows `end_sequence`.
    pub clean_shutdown: bool,
    /// Acknowledged writes may have been lost, and the revision fence (the jump of the revision
    /// that must follow such a loss) is not recorded yet.
    pub shortened: bool,
    /// What a dropped tail may have held, until the member has fenced or caught up.
    pub doubt: Option<Doubt>,
    /// No revision above this one was ever issued.
    pub revision_ceiling: Revision,
    /// All batches up to this sequence number are durable.
    pub watermark: u64,
    /// Sequence number of the last batch.
    pub end_sequence: u64,
    /// The offset after that batch in its segment.
    pub end_offset: u64,
    /// The number of prepared and free segments at the end of `segments`.
    pub unused_count: u32,
    /// Segments in use, oldest first, then the unused ones.
    pub segments: Vec<SegmentEntry>,
}

/// The condition of the two slots when the file was loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slots {
    /// Both slots are valid, and their contents are equal apart from the serial.
    Agree,
    /// Both slots are valid, but one has older contents.
    Differ,
    /// At most one slot is valid.
    Damaged,
}

/// The open manifest file, and the serial that determines which slot is written next.
pub struct ManifestFile {
    file: File,
    path: PathBuf,
    serial: u64,
    read: Slots,
}

impl Manifest {
    /// The manifest of a WAL that has no segment and was never opened.
    #[must_use]
    pub fn new(log_id: u64, identity: Identity, mode: Mode) -> Manifest {
        Manifest {
            serial: 0,
            epoch: 0,
            log_id,
            identity,
            incarnation: 0,
            boot_id: [0; 16],
            file_id: 0,
            mode,
            clean_shutdown: false,
            shortened: false,
            doubt: None,
            revision_ceiling: Revision(0),
            watermark: 0,
            end_sequence: 0,
            end_offset: 0,
            unused_count: 0,
            segments: Vec::new(),
        }
    }

    /// Encodes one slot, including its checksum.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.segments.len() <= WAL_SEGMENTS_MAX, "too many segments for a manifest");
        let count = u16::try_from(self.segments.len()).expect("checked above");
        let mode = match self.mode {
            Mode::Safe => 0,
            Mode::NoFsync => 1,
            Mode::Memory => 2,
        };
        let (mut flags, last_in_doubt) = match self.doubt {
            None => (0, [0, 0]),
            Some(Doubt::UpTo(term, index)) => (FLAG_DOUBTS_ENTRIES, [term.0, index.0]),
            Some(Doubt::Everything) => (FLAG_DOUBTS_EVERYTHING, [0, 0]),
        };
        if self.clean_shutdown {
            flags |= FLAG_CLEAN;
        }
        if self.shortened {
            flags |= FLAG_SHORTENED;
        }
        let mut out = Vec::with_capacity(SLOT_BYTES);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(&[0, 0, 0, 0, mode, flags, 0, 0]);
        let Identity { cluster_id, member_id } = self.identity;
        let before = [self.serial, self.epoch, self.log_id, cluster_id.0, member_id.0];
        for number in before.into_iter().chain([self.incarnation]) {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.boot_id);
        out.extend_from_slice(&self.revision_ceiling.0.to_le_bytes());
        for number in [self.watermark, self.end_sequence, self.end_offset] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.unused_count.to_le_bytes());
        out.extend_from_slice(&self.file_id.to_le_bytes());
        out.extend_from_slice(&[0; 8]);
        for segment in &self.segments {
            out.extend_from_slice(&segment.number.to_le_bytes());
            out.extend_from_slice(&segment.blocks.to_le_bytes());
            out.extend_from_slice(&segment.salt.to_le_bytes());
        }
        out.resize(DOUBT_OFFSET, 0);
        out.extend(last_in_doubt.into_iter().flat_map(u64::to_le_bytes));
        let checksum = header_checksum(&out);
        out[8..12].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Decodes one slot. `Ok(Err(version))` is an intact slot of another format version. `Err`
    /// describes the invalid content.
    pub fn decode(slot: &[u8]) -> Result<Result<Manifest, u16>, String> {
        if slot.len() != SLOT_BYTES {
            return Err(format!("{} bytes", slot.len()));
        }
        if slot[..4] != MAGIC {
            return Err(format!("bytes {:02x?}", &slot[..4]));
        }
        let stored = u32_at(slot, 8);
        let computed = header_checksum(slot);
        if stored != computed {
            return Err(format!("checksum {computed:08x} (stored {stored:08x})"));
        }
        let version = u16_at(slot, 4);
        if version != VERSION {
            return Ok(Err(version));
        }
        let mode = match slot[12] {
            0 => Mode::Safe,
            1 => Mode::NoFsync,
            2 => Mode::Memory,
            mode => return Err(format!("mode {mode}")),
        };
        let count = usize::from(u16_at(slot, 6));
        let spare = u32_at(slot, 112);
        if count > WAL_SEGMENTS_MAX || usize::try_from(spare).is_ok_and(|spare| spare > count) {
            return Err(format!("{count} segments, {spare} spare"));
        }
        let counters = [16, 24, 56, 80, 88, 96, 104].map(|at| u64_at(slot, at));
        if let Some(counter) = counters.iter().find(|counter| **counter > COUNTER_MAX) {
            return Err(format!("a counter of {counter}"));
        }
        let member_id = MemberId(u64_at(slot, 48));
        if member_id == MemberId(0) {
            return Err("the member id 0".into());
        }
        let mut boot_id = [0; 16];
        boot_id.copy_from_slice(&slot[64..80]);
        let segments = slot[FIXED_BYTES..].as_chunks::<SEGMENT_BYTES>().0.iter().take(count);
        let segments = segments.map(|bytes| SegmentEntry {
            number: u32_at(bytes, 0),
            blocks: u32_at(bytes, 4),
            salt: u64_at(bytes, 8),
        });
        let segments: Vec<SegmentEntry> = segments.collect();
        check_numbers(&segments)?;
        Ok(Ok(Manifest {
            serial: u64_at(slot, 16),
            epoch: u64_at(slot, 24),
            log_id: u64_at(slot, 32),
            identity: Identity { cluster_id: ClusterId(u64_at(slot, 40)), member_id },
            incarnation: u64_at(slot, 56),
            boot_id,
            file_id: u32_at(slot, 116),
            mode,
            clean_shutdown: slot[13] & FLAG_CLEAN != 0,
            shortened: slot[13] & FLAG_SHORTENED != 0,
            doubt: decode_doubt(slot),
            revision_ceiling: Revision(u64_at(slot, 80).cast_signed()),
            watermark: u64_at(slot, 88),
            end_sequence: u64_at(slot, 96),
            end_offset: u64_at(slot, 104),
            unused_count: spare,
            segments,
        }))
    }
}

fn decode_doubt(slot: &[u8]) -> Option<Doubt> {
    if slot[13] & FLAG_DOUBTS_EVERYTHING != 0 {
        return Some(Doubt::Everything);
    }
    let (term, index) = (u64_at(slot, DOUBT_OFFSET), u64_at(slot, DOUBT_OFFSET + 8));
    (slot[13] & FLAG_DOUBTS_ENTRIES != 0).then_some(Doubt::UpTo(Term(term), RaftIndex(index)))
}

/// Segment numbers must be in range and unique.
fn check_numbers(segments: &[SegmentEntry]) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for SegmentEntry { number, .. } in segments {
        if !(1..=WAL_SEGMENT_NUMBER_MAX).contains(number) || !seen.insert(number) {
            return Err(format!("segment {number} in the list"));
        }
    }
    Ok(())
}

impl ManifestFile {
    /// Loads the newest valid slot of `file`. An unreadable slot counts as damaged.
    ///
    /// # Errors
    /// `Corrupt` if no slot is valid, `Version` if a later release wrote one, `Io` if both are
    /// unreadable.
    pub async fn load(file: File, path: &Path) -> Result<(ManifestFile, Manifest), OpenError> {
        let mut newest: Option<Manifest> = None;
        let (mut damaged, mut read_errors, mut read) = (Vec::new(), Vec::new(), Slots::Damaged);
        for slot in 0..2u64 {
            let offset = slot * SLOT_BYTES as u64;
            let (result, mut buffer) =
                file.read_at(AlignedBuffer::zeroed(SLOT_BYTES), offset).await;
            let count = match result {
                Ok(count) => count,
                Err(error) => {
                    damaged.push(format!("{} @ {offset:#x}", error_text(&error)));
                    read_errors.push(error);
                    continue;
                }
            };
            buffer.set_len(count);
            match Manifest::decode(&buffer) {
                Ok(Ok(manifest)) => {
                    let same = |one: &Manifest| {
                        Manifest { serial: manifest.serial, ..one.clone() } == manifest
                    };
                    read = match newest.as_ref().map(same) {
                        Some(true) => Slots::Agree,
                        Some(false) => Slots::Differ,
                        None => Slots::Damaged,
                    };
                    if newest.as_ref().is_none_or(|other| other.serial < manifest.serial) {
                        newest = Some(manifest);
                    }
                }
                Ok(Err(version)) => {
                    return Err(OpenError::Version { file: path.to_path_buf(), version });
                }
                Err(found) => damaged.push(format!("{found} @ {offset:#x}")),
            }
        }
        let Some(manifest) = newest else {
            if read_errors.len() == 2 {
                return Err(OpenError::Io {
                    file: path.to_path_buf(),
                    source: read_errors.remove(0),
                });
            }
            let found = damaged.join(" and ");
            return Err(
                Corruption::new(path, 0, "a valid manifest in one of two slots", found).into()
            );
        };
        if let Some(found) = damaged.first() {
            let file = path.display();
            tracing::warn!(%file, found, "one manifest slot is corrupt; using the other");
        }
        let manifest_file =
            ManifestFile { file, path: path.to_path_buf(), serial: manifest.serial, read };
        Ok((manifest_file, manifest))
    }

    /// Wraps `file` without reading it, to replace its contents.
    #[must_use]
    pub fn overwrite(file: File, path: &Path) -> ManifestFile {
        ManifestFile { file, path: path.to_path_buf(), serial: 0, read: Slots::Damaged }
    }

    /// Rewrites the loaded manifest unless both slots are known to be durable. The newer slot
    /// may not have reached the disk, and recovery must not act on data that a power loss can undo.
    pub async fn sync_slots(&mut self, manifest: &Manifest) -> io::Result<()> {
        match self.read {
            Slots::Agree if self.file.is_direct() => return Ok(()),
            // Rewrite the newer slot first: the older one may be the only durable copy. With
            // buffered I/O, slots also agree if a process was killed between a write and its sync.
            Slots::Agree | Slots::Differ => self.serial = self.serial.saturating_sub(1),
            Slots::Damaged => {}
        }
        self.write_both(manifest).await
    }

    /// Writes `manifest` durably to both slots, one after the other. On error the caller must stop
    /// the WAL (W7).
    pub async fn write_both(&mut self, manifest: &Manifest) -> io::Result<()> {
        self.write_one(manifest).await?;
        self.write_one(manifest).await
    }

    /// Writes the older slot.
    async fn write_one(&mut self, manifest: &Manifest) -> io::Result<()> {
        self.serial += 1;
        let bytes = Manifest { serial: self.serial, ..manifest.clone() }.encode();
        let mut buffer = AlignedBuffer::zeroed(SLOT_BYTES);
        buffer.copy_from_slice(&bytes);
        let offset = (self.serial % 2) * SLOT_BYTES as u64;
        self.file.write_at(buffer, offset, Durability::Disk).await.0
    }

    /// The open file and its path, by which a `Guard` notices that the file was deleted or moved.
    #[must_use]
    pub fn witness(&self) -> ringbolt_io::Witness {
        (self.file.clone(), self.path.clone())
    }

    /// The path, for error reports.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// The contents of a new manifest file, with `manifest` in both slots.
#[must_use]
pub fn encode_file(manifest: &Manifest) -> Vec<u8> {
    let slots = [0, 1].map(|serial| Manifest { serial, ..manifest.clone() }.encode());
    slots.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Manifest {
        Manifest {
            file_id: 0,
            serial: 0x11,
            epoch: 0x12,
            log_id: 0x13,
            identity: Identity { cluster_id: ClusterId(0x14), member_id: MemberId(0x15) },
            incarnation: 0x16,
            boot_id: [0x17; 16],
            mode: Mode::NoFsync,
            clean_shutdown: true,
            shortened: true,
            doubt: None,
            revision_ceiling: Revision(0x18),
            watermark: 0x19,
            end_sequence: 0x1a,
            end_offset: 0x1b,
            unused_count: 1,
            segments: vec![
                SegmentEntry { number: 0x1c, blocks: 0x1d, salt: 0x1e },
                SegmentEntry { number: 0x1f, blocks: 0x20, salt: 0x21 },
            ],
        }
    }

    /// The encoding matches the module's diagram, field by field.
    #[test]
    fn golden() {
        let bytes = sample().encode();
        let mut expected = Vec::new();
        expected.extend_from_slice(b"RBMK\x01\x00\x02\x00");
        expected.extend_from_slice(&[0x63, 0xfe, 0x5b, 0x52]);
        expected.extend_from_slice(&[1, 3, 0, 0]);
        for number in 0x11..=0x16u64 {
            expected.extend_from_slice(&number.to_le_bytes());
        }
        expected.extend_from_slice(&[0x17; 16]);
        for number in 0x18..=0x1bu64 {
            expected.extend_from_slice(&number.to_le_bytes());
        }
        expected.extend_from_slice(&1u32.to_le_bytes());
        expected.extend_from_slice(&[0; 12]);
        for (number, blocks, salt) in [(0x1cu32, 0x1du32, 0x1eu64), (0x1f, 0x20, 0x21)] {
            expected.extend_from_slice(&number.to_le_bytes());
            expected.extend_from_slice(&blocks.to_le_bytes());
            expected.extend_from_slice(&salt.to_le_bytes());
        }
        assert_eq!(bytes[..expected.len()], expected);
        assert!(bytes[expected.len()..].iter().all(|byte| *byte == 0));
        assert_eq!(bytes.len(), SLOT_BYTES);
        assert_eq!(Manifest::decode(&bytes), Ok(Ok(sample())));
    }

    /// Any flipped bit is detected, and another format version is not mistaken for corruption.
    #[test]
    fn every_flipped_bit_is_detected() {
        let bytes = sample().encode();
        for at in 0..SLOT_BYTES {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << (at % 8);
            assert!(Manifest::decode(&damaged).is_err(), "byte {at}");
        }
        let mut later = bytes;
        later[4] = 2;
        let checksum = header_checksum(&later);
        later[8..12].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(Manifest::decode(&later), Ok(Err(2)));
    }
}
