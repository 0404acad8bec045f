//! The last step of recovery: rebuilds the segment lists and chooses where appends continue.

use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{AlignedBuffer, Durability};

use crate::limits::WAL_TAIL_RESERVE_BYTES;
use crate::space::headroom;
use crate::wal::files::{io_error, remove_if_exists};
use crate::wal::format::{BLOCK_BYTES, SegmentStart};
use crate::wal::manifest::{Manifest, ManifestFile};
use crate::wal::recovery::allocate::{acquire_segment, create_segment, listed_free, reclaim_files};
use crate::wal::recovery::context::Context;
use crate::wal::recovery::holes::allocate_holes;
use crate::wal::recovery::replay::Content;
use crate::wal::recovery::scan::{Scan, Walk};
use crate::wal::segment::{FreeSegment, Segment, file_name};
use crate::wal::state::WalState;
use crate::wal::types::OpenError;

/// The scanned segments, and how far the checksum chain reaches through them.
pub struct Scanned {
    pub scans: Vec<Scan>,
    pub walk: Walk,
}

/// Prepares the WAL for appends: in place after a clean shutdown, otherwise in a new segment.
pub async fn resume(
    context: &Context<'_>,
    state: &mut WalState,
    manifest_file: &mut ManifestFile,
    manifest: &Manifest,
    Scanned { scans, walk }: Scanned,
    content: &Content,
) -> Result<(), OpenError> {
    let (mut sequence, mut chain) = walk.end.unwrap_or((state.last_sequence, 0));
    let mut ended_at = walk.accepted.iter().rposition(|count| *count > 0);
    while let Some(start) =
        start_of_empty_segment(&scans, &walk, ended_at).filter(|_| !manifest.clean_shutdown)
    {
        if state.shortened && ended_at.is_some_and(|end| scans[end - 1].truncated) {
            break; // This start record marks where a corrupt WAL was truncated.
        }
        // The segment has only its start batch, which the new segment will repeat. Free it.
        (sequence, chain) = (start.sequence, start.chain);
        ended_at = ended_at.map(|end| end - 1);
    }
    let last_index = content.last_index();
    state.restore_end(sequence, chain);
    let mut unused = listed_free(context, manifest).await?;
    for (at, scan) in scans.into_iter().enumerate() {
        let size = scan.size();
        let (number, count) = (scan.entry.number, walk.accepted[at]);
        let kept = ended_at.is_some_and(|end| at <= end);
        if !kept {
            unused.extend(scan.file.is_some().then_some(FreeSegment { number, size }));
            continue;
        }
        let offset = scan.size_of(count).next_multiple_of(BLOCK_BYTES as u64);
        let segment = restore_segment(scan, count, state);
        state.sealed_bytes += size;
        state.offset = offset;
        state.sealed.push_back(segment);
    }
    let is_clean = manifest.clean_shutdown && !state.shortened;
    let in_place =
        (is_clean || planted::is(Planted::RecoveryWritesBehindCut)) && !state.sealed.is_empty();
    if in_place {
        state.active = state.sealed.pop_back();
        state.sealed_bytes -= state.active.as_ref().map_or(0, |active| active.size);
    } else {
        state.offset = 0;
    }
    state.restore(content.hard_state, content.checkpoint.as_ref(), last_index);
    let mut obsolete = reclaim_files(context, state, manifest, unused).await?;
    let mut sparse = allocate_holes(context, state).await;
    ensure_room(context, state, &mut sparse).await;
    obsolete.extend(sparse.iter().map(|free| context.directory.join(file_name(free.number))));
    if state.active.is_some() {
        let path = manifest_file.path().to_path_buf();
        manifest_file.write_both(&state.manifest(0, None)).await.map_err(io_error(&path))?;
    } else {
        start_new_segment(context, state, manifest_file).await?;
    }
    for path in obsolete {
        remove_if_exists(context.io, &path).await?;
    }
    headroom::reserve(context.io, context.directory, state.headroom_bytes()).await;
    state.manifest_watermark = state.durable;
    Ok(())
}

/// Finds room for the first appends, as far as the disk allows. The segments in `sparse` still have
/// holes, and are the last resort. If one is taken, it becomes the active segment at once, so that
/// no unused segment is ever sparse.
async fn ensure_room(context: &Context<'_>, state: &mut WalState, sparse: &mut Vec<FreeSegment>) {
    let lacks_room = match state.active {
        Some(_) => !state.has_capacity(0, BLOCK_BYTES, WAL_TAIL_RESERVE_BYTES),
        None => state.free.is_empty() && !sparse.is_empty(),
    };
    if lacks_room || (state.is_active_sparse() && state.free.is_empty()) {
        // On a full disk, not even operations that free space could be logged, so create a segment
        // from the checkpoint reserve. If that fails, the store can still serve reads.
        if let Ok(free) = create_segment(context, state).await {
            state.free.push_back(free);
            state.started_low_on_space = true;
        }
    }
    let Some(active) = &state.active else {
        if state.free.is_empty() {
            state.free.extend(sparse.pop());
        }
        return;
    };
    if !state.list_has_capacity(1) {
        return;
    }
    let mut should_seal = state.is_active_sparse();
    if lacks_room && state.free.is_empty() && !sparse.is_empty() {
        let free_bytes = context.io.disk().free_bytes(context.directory).await.unwrap_or(0);
        if free_bytes > active.size - state.offset {
            state.free.extend(sparse.pop());
            should_seal = true;
        }
    }
    if let Some(active) = state.active.take_if(|_| should_seal && !state.free.is_empty()) {
        state.sealed_bytes += active.size;
        state.sealed.push_back(active);
    }
}

/// The start record of segment `at`, if that segment has no other valid batch and is not the first.
fn start_of_empty_segment(scans: &[Scan], walk: &Walk, at: Option<usize>) -> Option<SegmentStart> {
    let at = at.filter(|at| *at > 0 && walk.accepted[*at] == 1)?;
    scans[at].contents.batches.first()?.1.start()
}

/// Builds the `Segment` for a scan whose first `count` batches are valid.
pub fn restore_segment(scan: Scan, count: usize, state: &mut WalState) -> Segment {
    let size = scan.size();
    let batches = scan.contents.batches.iter().take(count);
    let mut segment = Segment {
        number: scan.entry.number,
        salt: scan.entry.salt,
        size,
        file: scan.file.clone().expect("a segment with batches was read"),
        path: scan.path.clone(),
        first_sequence: 0,
        last_sequence: 0,
        first_index: 0,
        max_index: 0,
        seek_points: Vec::new(),
    };
    for (offset, batch) in batches {
        if segment.first_sequence == 0 {
            segment.first_sequence = batch.header.sequence;
        }
        segment.last_sequence = batch.header.sequence;
        if let Some(first) = batch.indexes().next() {
            segment.note_batch(first, *offset);
        }
        for index in batch.indexes() {
            segment.note_index(index);
        }
        let position = state.sealed_bytes + offset + batch.size as u64;
        state.sample(segment.max_index, position);
    }
    segment
}

/// Activates a new segment after the sealed ones. Its start batch is durable on return.
async fn start_new_segment(
    context: &Context<'_>,
    state: &mut WalState,
    manifest_file: &mut ManifestFile,
) -> Result<(), OpenError> {
    let segment = acquire_segment(context, state).await?;
    let (file, path) = (segment.file.clone(), segment.path.clone());
    let start = state.sealed.back().map_or(SegmentStart::default(), |before| SegmentStart {
        previous: u64::from(before.number),
        salt: before.salt,
        sequence: state.last_sequence,
        chain: state.chain,
    });
    state.active = Some(segment);
    state.offset = 0;
    let manifest_path = manifest_file.path().to_path_buf();
    manifest_file.write_both(&state.manifest(0, None)).await.map_err(io_error(&manifest_path))?;
    let mut buffer = AlignedBuffer::zeroed(BLOCK_BYTES);
    let records = state.start_records(start);
    state.encode_batch(&records, &mut buffer);
    file.write_at(buffer, 0, Durability::Disk).await.0.map_err(io_error(&path))?;
    state.restore_end(state.last_sequence, state.chain);
    state.offset = BLOCK_BYTES as u64;
    manifest_file.write_both(&state.manifest(0, None)).await.map_err(io_error(&manifest_path))
}
