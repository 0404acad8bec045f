//! Forgeries: writes other numbers, records and commands at meaningful positions of the files.
//! Unlike with damage, the checksums are recomputed afterwards.
//!
//! ```text
//! forgery: kind (1)
//!   0  field (1)  batch (1)  number              a field of a batch header
//!   1  batch (1)  record (1)  offset (1)  slice  bytes of a record, from its header on
//!   2  batch (1)  kind (1)  long slice           replaces the batch with one entry
//!   3  field (1)  number                         a field of the manifest, in both slots
//!   4  chunk (1)  offset (2)  slice              bytes of a checkpoint chunk
//!   5  field (1)  number                         a field of a checkpoint header
//!   6  mode (1)  flags (1)                       of both manifest slots; may force a fence
//! number: 0, delta to the old value (1) | 1, boundary value index (1) | 2, literal (8)
//! ```

use std::sync::Arc;

use super::Files;
use super::checksums::{
    BLOCK, CHECKPOINT_HEADER, CHUNK_HEADER, HEADER, Layout, RECORD_HEADER, chunks, read_u64,
    records,
};
use crate::script::Script;

/// Number of kinds of forgery.
pub const KINDS: u8 = 7;
/// Values at the limits of integer types.
const BOUNDARY_VALUES: [u64; 10] = [
    0,
    1,
    1 << 31,
    1 << 32,
    1 << 62,
    i64::MAX as u64 - 1,
    i64::MAX as u64,
    1 << 63,
    u64::MAX - 1,
    u64::MAX,
];

/// Decodes one forgery from the script and applies it to `files`.
pub fn forge(script: &mut Script<'_>, layout: &Layout, files: &mut Files) {
    match script.byte() % KINDS {
        0 => {
            let at = 16 + 8 * (usize::from(script.byte()) % 11);
            if let Some(bytes) = batch(script, layout, files) {
                put_number(script, bytes, at);
            }
        }
        1 => {
            if let Some(bytes) = batch(script, layout, files) {
                let offsets = records(bytes);
                let record = usize::from(script.byte()) % offsets.len().max(1);
                let at = offsets.get(record).copied().unwrap_or(HEADER);
                put(bytes, at + usize::from(script.byte()), script.slice());
            }
        }
        2 => {
            if let Some(bytes) = batch(script, layout, files) {
                entry(bytes, script.byte(), script.long_slice());
            }
        }
        3 => {
            let at = 16 + 8 * (usize::from(script.byte()) % 16);
            let Some(manifest) = manifest(files) else { return };
            put_number(script, manifest, at);
            // Copy the field to the second slot too, unless it is the serial number: one slot must
            // stay the newer one.
            if at != 16 {
                let value = read_u64(manifest, at).to_le_bytes();
                put(manifest, BLOCK + at, &value);
            }
        }
        4 => {
            if let Some(bytes) = checkpoint(files) {
                let offsets = chunks(bytes);
                let chunk = usize::from(script.byte()) % offsets.len().max(1);
                let at = offsets.get(chunk).map_or(0, |at| at + CHUNK_HEADER);
                put(bytes, at + usize::from(script.short()), script.slice());
            }
        }
        5 => {
            let at = 16 + 8 * (usize::from(script.byte()) % 5);
            if let Some(bytes) = checkpoint(files).filter(|bytes| bytes.len() >= CHECKPOINT_HEADER)
            {
                put_number(script, bytes, at);
            }
        }
        _ => {
            let mode_and_flags = [script.byte() % 4, script.byte()];
            for slot in manifest(files).unwrap_or_default().as_chunks_mut::<BLOCK>().0 {
                put(slot, 12, &mode_and_flags);
            }
        }
    }
}

/// Selects a batch, counting back from the last one.
fn batch<'a>(
    script: &mut Script<'_>,
    layout: &Layout,
    files: &'a mut Files,
) -> Option<&'a mut [u8]> {
    let back = usize::from(script.byte()) % layout.batches.len().max(1);
    let batch = layout.batches.iter().rev().nth(back)?;
    let bytes = Arc::make_mut(files.get_mut(&batch.file)?).get_mut(batch.offset..)?;
    (bytes.len() >= BLOCK).then_some(bytes)
}

fn manifest(files: &mut Files) -> Option<&mut [u8]> {
    let whole = files.get_mut("mark").filter(|manifest| manifest.len() >= 2 * BLOCK)?;
    Some(Arc::make_mut(whole).as_mut_slice())
}

fn checkpoint(files: &mut Files) -> Option<&mut Vec<u8>> {
    let mut named = files.iter_mut().filter(|(name, _)| name.ends_with(".checkpoint"));
    named.next_back().map(|(_, bytes)| Arc::make_mut(bytes))
}

/// Replaces the batch's records with one entry that holds `data`, keeping the index and term of the
/// first record.
fn entry(bytes: &mut [u8], kind: u8, data: &[u8]) {
    let data = &data[..data.len().min(BLOCK - HEADER - RECORD_HEADER - 16)];
    let size = u32::try_from(16 + data.len()).expect("below a block");
    put(bytes, 6, &1_u16.to_le_bytes());
    put(bytes, 96, &(size + 8).to_le_bytes());
    put(bytes, HEADER, &[1, kind, 0, 0]);
    put(bytes, HEADER + 4, &size.to_le_bytes());
    put(bytes, HEADER + RECORD_HEADER + 16, data);
    bytes[HEADER + RECORD_HEADER + 16 + data.len()..BLOCK].fill(0);
}

fn put_number(script: &mut Script<'_>, bytes: &mut [u8], at: usize) {
    let there = read_u64(bytes, at);
    let value = match script.byte() % 3 {
        0 => there.wrapping_add_signed(i64::from(script.byte().cast_signed())),
        1 => BOUNDARY_VALUES[usize::from(script.byte()) % BOUNDARY_VALUES.len()],
        _ => u64::from(script.word()) << 32 | u64::from(script.word()),
    };
    put(bytes, at, &value.to_le_bytes());
}

/// Overwrites bytes at `at`, stopping at the end of the buffer.
fn put(bytes: &mut [u8], at: usize, with: &[u8]) {
    for (byte, with) in bytes.iter_mut().skip(at).zip(with) {
        *byte = *with;
    }
}
