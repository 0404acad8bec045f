//! Opening and repairing a log (W6).
//!
//! ```text
//! lock ─► read the mark ─► scan every listed segment ─► walk the chain
//!      ─► acknowledged and bad: refuse, nothing changed
//!      ─► otherwise: flush what was read ─► mark (new epoch, list) ─► start of a fresh segment
//! ```
//!
//! The tail of the old segment is never written again: the start of the fresh one names the last
//! batch that exists. Only a log that was closed in order goes on in the segment it ended in.

use ringbolt_io::planted::{self, Planted};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringbolt_io::{
    AlignedBuffer, Durability, File, Io, MonoTime, Offload, OpenFlags, is_disk_full, is_media_error,
};

use crate::corruption::Corruption;
use crate::limits::{
    STARTUP_SPACE_POLL_INTERVAL, STARTUP_SPACE_WAIT_MAX, WAL_LOCK_WAIT_MS, WAL_READ_BYTES,
    WAL_READ_PAUSE, WAL_READ_TRIES, WAL_TAIL_RESERVE_BYTES,
};
use crate::wal::create::{CHECKPOINT_SUFFIX, PARTIAL_SUFFIX, is_unfinished, remove_if_exists};
use crate::wal::file_system::warn_if_unsuitable;
use crate::wal::format::{BLOCK_BYTES, ENTRY_OVERHEAD_BYTES, Record, SegmentStart, batch_size};
use crate::wal::headroom;
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile};
use crate::wal::recovery::replay::{Content, replay};
use crate::wal::recovery::scan::{Scan, Walk, scan, walk};
use crate::wal::recovery::search::{Search, searcher};
use crate::wal::repair::rebuild::rebuild;
use crate::wal::repair::salvage::salvage;
use crate::wal::reservation::{adopt, is_reserve, release};
use crate::wal::segment::{
    FreeSegment, Segment, file_name, largest_size_leaving, lock, number_of, open_file,
    zero_largest_fitting,
};
use crate::wal::state::{Constants, WalState};
use crate::wal::types::{Checkpoint, Identity, Mode, OpenError, Recovered, TornTail, WalConfig};

/// Where Linux tells which boot this is.
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// What to do about damage below the watermark.
#[derive(Clone, Copy)]
pub(super) enum LossPolicy<'a> {
    /// Refuse to open.
    Refuse,
    /// Cut there, and say so in the mark.
    Accept(&'a RepairHints<'a>),
}

/// What the owner of a log whose loss is accepted knows beside it.
pub struct RepairHints<'a> {
    /// Whose log it is when no mark tells, by the raft id it voted for last; 0 is nobody.
    pub identity: &'a dyn Fn(u64) -> Identity,
    /// The newest whole checkpoint that lies in the directory: the log may have lost its name.
    pub checkpoint: Option<Checkpoint>,
}

/// An opened log.
pub(super) struct Opened {
    pub state: WalState,
    pub manifest_file: ManifestFile,
    pub recovered: Recovered,
}

/// Whether `directory` holds a log.
pub(super) async fn exists(io: &Io, directory: &Path) -> Result<bool, OpenError> {
    let path = directory.join(MANIFEST_FILE);
    let size = io.disk().size(&path).await.map_err(io_error(&path))?;
    Ok(size.is_some())
}

/// The mode in which the log in `directory` was last opened.
pub(super) async fn last_mode(io: &Io, directory: &Path) -> Result<Mode, OpenError> {
    let path = directory.join(MANIFEST_FILE);
    let file = io.disk().open(&path, OpenFlags::READ).await.map_err(io_error(&path))?;
    Ok(ManifestFile::load(file, &path).await?.1.mode)
}

/// A log that nobody else opens while this lives: its mark file is locked.
pub struct WalLock {
    manifest_file: File,
    /// Until then the locks of its segments are waited for.
    deadline: MonoTime,
}

/// Locks a log that is there.
pub(super) async fn lock_wal(io: &Io, directory: &Path) -> Result<WalLock, OpenError> {
    if !exists(io, directory).await? {
        return Err(OpenError::Missing(directory.to_path_buf()));
    }
    let until = io.now() + Duration::from_millis(WAL_LOCK_WAIT_MS);
    let path = directory.join(MANIFEST_FILE);
    // The mark file decides for all: direct where the file system takes it, else buffered (W8).
    let manifest_file = io.disk().open(&path, OpenFlags::WAL).await.map_err(io_error(&path))?;
    lock(io, &manifest_file, &path, until).await?;
    Ok(WalLock { manifest_file, deadline: until })
}

/// Opens a claimed log and recovers what it holds.
pub(super) async fn open(
    io: &Io,
    directory: &Path,
    config: WalConfig,
    WalLock { manifest_file: file, deadline: until }: WalLock,
    loss: LossPolicy<'_>,
) -> Result<Opened, OpenError> {
    let path = directory.join(MANIFEST_FILE);
    let direct = file.is_direct();
    warn_if_unsuitable(io, directory, direct).await;
    let (mut manifest_file, mut manifest) =
        match (ManifestFile::load(file.clone(), &path).await, loss) {
            (Err(OpenError::Corrupt(_)), LossPolicy::Accept(hints)) => {
                write_rebuilt_manifest(io, directory, &config, file, hints).await?
            }
            (Err(OpenError::Io { source, .. }), LossPolicy::Accept(hints))
                if is_media_error(&source) =>
            {
                write_rebuilt_manifest(io, directory, &config, file, hints).await?
            }
            (read, _) => read?,
        };
    if config.mode == Mode::Memory && !manifest.segments.is_empty() {
        return Err(OpenError::Mode(directory.to_path_buf()));
    }
    let boot_id = match config.boot_id {
        Some(boot_id) => boot_id,
        None => boot_id(io).await?,
    };
    let constants = Constants {
        log_id: manifest.log_id,
        epoch: manifest.epoch + 1,
        identity: manifest.identity,
        incarnation: manifest.incarnation + 1,
        boot_id,
        direct,
        segment_bytes_min: segment_bytes_min(&config),
    };
    let mut state = WalState::new(config, constants, &manifest);
    // Written down at once: a second crash before the fence must not forget the loss.
    state.shortened |= may_have_lost_writes(&manifest, boot_id);
    if state.config.mode == Mode::Memory {
        manifest_file.write_both(&state.manifest(0, None)).await.map_err(io_error(&path))?;
        let recovered = recovered(&manifest, &state, Content::default(), None);
        return Ok(Opened { state, manifest_file, recovered });
    }
    let checkpoint_directory = &state.config.checkpoint_directory(directory).to_path_buf();
    let place = Context { io, directory, checkpoint_directory, lock_deadline: until };
    let mut scans = match loss {
        LossPolicy::Accept(hints) => {
            scan_salvaged(&place, &mut manifest_file, &mut manifest, &mut state, hints).await?
        }
        LossPolicy::Refuse => scan_listed(&place, &manifest, &state, loss).await?,
    };
    let walk = walk(&mut scans, &manifest);
    refuse_loss(&walk, &manifest, loss)?;
    state.shortened |= misses_durable_batches(&walk, &manifest);
    let content = replay(&scans, &walk)?;
    if !planted::is(Planted::RecoveryWithoutSync) {
        make_durable(&scans, &walk).await?;
    }
    let torn_tail = torn_tail(&manifest, &walk);
    manifest_file.sync_slots(&manifest).await.map_err(io_error(&path))?;
    resume(&place, &mut state, &mut manifest_file, &manifest, (scans, walk), &content).await?;
    let recovered = recovered(&manifest, &state, content, torn_tail);
    Ok(Opened { state, manifest_file, recovered })
}

/// As `scan_listed`, where a loss is accepted. `mark` is the new one of a log that is written anew.
async fn scan_salvaged(
    place: &Context<'_>,
    manifest_file: &mut ManifestFile,
    manifest: &mut Manifest,
    state: &mut WalState,
    hints: &RepairHints<'_>,
) -> Result<Vec<Scan>, OpenError> {
    let (path, loss) = (manifest_file.path().to_path_buf(), LossPolicy::Accept(hints));
    // Whatever the watermarks say: the last batch, of which none of them tells, may be gone.
    // Written down first: what the disk has lost is zeroed next, and looks whole then.
    (state.shortened, manifest.shortened) = (true, true);
    manifest_file.sync_slots(manifest).await.map_err(io_error(&path))?;
    manifest_file.write_both(manifest).await.map_err(io_error(&path))?;
    let mut scans = scan_listed(place, manifest, state, loss).await?;
    if let Some(rewritten) = salvage(place, &mut scans, manifest, state, hints).await? {
        manifest_file.write_both(&rewritten).await.map_err(io_error(&path))?;
        *manifest = rewritten;
        scans = scan_listed(place, manifest, state, loss).await?;
    }
    Ok(scans)
}

/// What was read may so far live only in the device's cache: it is flushed. What no watermark
/// covers is first written once more, byte for byte: after a flush that failed the system may hold
/// it for clean, so that no later flush would write it out (as Linux does after an error of
/// write-back).
async fn make_durable(scans: &[Scan], walk: &Walk) -> Result<(), OpenError> {
    for (scan, accepted) in scans.iter().zip(&walk.accepted) {
        let Some(file) = &scan.file else { continue };
        for (offset, batch) in scan.contents.batches.iter().take(*accepted) {
            if batch.header.sequence > walk.watermark {
                let buffer = AlignedBuffer::zeroed(batch.size);
                let (result, buffer) = file.read_at(buffer, *offset).await;
                let whole = result.and_then(|count| match count == batch.size {
                    true => Ok(()),
                    false => Err(std::io::ErrorKind::UnexpectedEof.into()),
                });
                whole.map_err(io_error(&scan.path))?;
                let written = file.write_at(buffer, *offset, Durability::Disk).await.0;
                written.map_err(io_error(&scan.path))?;
            }
        }
        file.sync().await.map_err(io_error(&scan.path))?;
    }
    Ok(())
}

/// A mark made anew, in both slots of the file.
async fn write_rebuilt_manifest(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    file: File,
    hints: &RepairHints<'_>,
) -> Result<(ManifestFile, Manifest), OpenError> {
    let manifest = rebuild(io, directory, config, hints.identity).await?;
    let path = directory.join(MANIFEST_FILE);
    let mut manifest_file = ManifestFile::overwrite(file, &path);
    manifest_file.write_both(&manifest).await.map_err(io_error(&path))?;
    Ok((manifest_file, manifest))
}

/// Where loss is accepted, an empty mark file stands for the one that is gone, if there is a log.
pub(super) async fn ensure_manifest_file(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<(), OpenError> {
    if exists(io, directory).await? {
        return Ok(());
    }
    rebuild(io, directory, config, hints.identity).await?;
    let path = directory.join(MANIFEST_FILE);
    io.disk().open(&path, OpenFlags::CREATE).await.map_err(io_error(&path))?;
    io.disk().sync_dir(directory).await.map_err(io_error(directory))
}

/// Whether the mode the log was last open in may have lost acknowledged state since. A log that was
/// made and never opened has acknowledged nothing.
fn may_have_lost_writes(manifest: &Manifest, boot_id: [u8; 16]) -> bool {
    match manifest.mode {
        Mode::Safe => false,
        Mode::NoFsync => {
            manifest.incarnation > 0 && !manifest.clean_shutdown && manifest.boot_id != boot_id
        }
        Mode::Memory => manifest.incarnation > 0,
    }
}

/// Whether acknowledged batches are missing.
fn misses_durable_batches(walk: &Walk, manifest: &Manifest) -> bool {
    let last = walk.end.map_or(0, |(sequence, _)| sequence);
    last < walk.watermark || (manifest.clean_shutdown && last != manifest.end_sequence)
}

fn refuse_loss(walk: &Walk, manifest: &Manifest, loss: LossPolicy<'_>) -> Result<(), OpenError> {
    if matches!(loss, LossPolicy::Refuse) && misses_durable_batches(walk, manifest) {
        return Err(walk.stop.clone().into());
    }
    Ok(())
}

fn torn_tail(manifest: &Manifest, walk: &Walk) -> Option<TornTail> {
    let gone = walk.torn && !manifest.clean_shutdown;
    gone.then(|| TornTail {
        file: walk.stop.file.clone(),
        offset: walk.stop.offset,
        sequence: walk.end.map_or(0, |(sequence, _)| sequence),
        found: walk.stop.found.clone(),
    })
}

fn recovered(
    manifest: &Manifest,
    state: &WalState,
    content: Content,
    torn_tail: Option<TornTail>,
) -> Recovered {
    Recovered {
        hard_state: content.hard_state,
        entries: content.entries,
        checkpoint: content.checkpoint,
        clean_shutdown: manifest.clean_shutdown,
        boot_id: state.constants.boot_id,
        previous_boot_id: manifest.boot_id,
        previous_mode: manifest.mode,
        revision_ceiling: manifest.revision_ceiling,
        identity: manifest.identity,
        incarnation: state.constants.incarnation,
        shortened: state.shortened,
        torn_tail,
        batch_locations: content.batch_locations,
    }
}

/// Opens, locks and scans the listed segments.
async fn scan_listed(
    place: &Context<'_>,
    manifest: &Manifest,
    state: &WalState,
    loss: LossPolicy<'_>,
) -> Result<Vec<Scan>, OpenError> {
    let Context { io, directory, lock_deadline: until, .. } = *place;
    let check = (manifest.identity, state.config.validate_entry);
    let mut aside = Offload::start(io, searcher());
    let mut scans = Vec::with_capacity(manifest.segments.len());
    let spare = usize::try_from(manifest.unused_count).unwrap_or(usize::MAX);
    let begun = manifest.segments.iter().copied().enumerate();
    for (at, mut listed) in begun.filter(|(_, listed)| listed.salt != 0) {
        let path = directory.join(file_name(listed.number));
        let wanted = u64::from(listed.blocks) * BLOCK_BYTES as u64;
        let size = io.disk().size(&path).await.map_err(io_error(&path))?;
        if size != Some(wanted) {
            if matches!(loss, LossPolicy::Refuse) {
                let found = size.map_or("no file".into(), |size| format!("{size} bytes"));
                // A file that is too short is damaged where it ends.
                let place = size.unwrap_or(0).min(wanted);
                let wanted = format!("a segment of {wanted} bytes");
                return Err(Corruption::new(&path, place, wanted, found).into());
            }
            listed.blocks = u32::try_from(size.unwrap_or(0) / BLOCK_BYTES as u64).unwrap_or(0);
            if listed.blocks == 0 {
                scans.push(Scan::missing(listed, path));
                continue;
            }
        }
        let file = open_file(io, &path, state.constants.direct).await?;
        lock(io, &file, &path, until).await?;
        let whole = u64::from(listed.blocks) * BLOCK_BYTES as u64;
        if size != Some(whole) {
            // Loss is accepted: what is left of the file is the segment from now on.
            file.truncate(whole).await.map_err(io_error(&path))?;
        }
        if matches!(loss, LossPolicy::Accept(_)) {
            zero_unreadable(io, &file, &path, whole).await?;
        }
        // A log that was closed in order has nothing behind its end.
        let behind_end = manifest.segments.len() - at;
        let end = match behind_end.checked_sub(spare + 1) {
            None if manifest.clean_shutdown => Some(0),
            // An end inside a block leaves that block out, and is then found too short.
            Some(0) if manifest.clean_shutdown => {
                Some(manifest.end_offset & !(BLOCK_BYTES as u64 - 1))
            }
            _ => None,
        };
        let size = end.unwrap_or(whole).min(whole);
        let search = Search::new(path, size, (manifest.log_id, listed.salt), check);
        scans.push(scan(&mut aside, listed, &file, search).await?);
    }
    Ok(scans)
}

/// Where loss is accepted: blocks that the disk does not give back become zeros, or the log would
/// be refused for them at each start.
async fn zero_unreadable(io: &Io, file: &File, path: &Path, size: u64) -> Result<(), OpenError> {
    for part in (0..size).step_by(WAL_READ_BYTES) {
        if is_readable(io, file, part, WAL_READ_BYTES).await.map_err(io_error(path))? {
            continue;
        }
        let end = size.min(part + WAL_READ_BYTES as u64);
        for block in (part..end).step_by(BLOCK_BYTES) {
            if !is_readable(io, file, block, BLOCK_BYTES).await.map_err(io_error(path))? {
                let zeros = AlignedBuffer::zeroed(BLOCK_BYTES);
                file.write_at(zeros, block, Durability::Disk).await.0.map_err(io_error(path))?;
            }
        }
    }
    Ok(())
}

/// Whether the medium gives these bytes back, now or after a moment.
///
/// # Errors
/// Any other than of the medium.
async fn is_readable(io: &Io, file: &File, offset: u64, len: usize) -> std::io::Result<bool> {
    for _ in 0..WAL_READ_TRIES {
        match file.read_at(AlignedBuffer::zeroed(len), offset).await.0 {
            Ok(_) => return Ok(true),
            Err(error) if !is_media_error(&error) => return Err(error),
            Err(_) => io.sleep(WAL_READ_PAUSE).await,
        }
    }
    Ok(false)
}

/// Where a recovery works.
pub(super) struct Context<'a> {
    pub io: &'a Io,
    pub directory: &'a Path,
    pub checkpoint_directory: &'a Path,
    pub lock_deadline: MonoTime,
}

/// Makes the log ready to append: in place after a clean stop, else in a fresh segment.
async fn resume(
    place: &Context<'_>,
    state: &mut WalState,
    manifest_file: &mut ManifestFile,
    manifest: &Manifest,
    (scans, walk): (Vec<Scan>, Walk),
    content: &Content,
) -> Result<(), OpenError> {
    let (mut sequence, mut chain) = walk.end.unwrap_or((state.last_sequence, 0));
    let mut ended_at = walk.accepted.iter().rposition(|count| *count > 0);
    while let Some(start) =
        start_of_empty_segment(&scans, &walk, ended_at).filter(|_| !manifest.clean_shutdown)
    {
        if state.shortened && ended_at.is_some_and(|end| scans[end - 1].truncated) {
            break; // It tells where a damaged log was cut.
        }
        // A start with nothing behind it: the fresh one says the same, and this segment is free.
        (sequence, chain) = (start.sequence, start.chain);
        ended_at = ended_at.map(|end| end - 1);
    }
    let last_index = content.last_index();
    state.restore_end(sequence, chain);
    let mut unused = listed_free(place, manifest).await?;
    for (at, scan) in scans.into_iter().enumerate() {
        let size = scan.size();
        let (number, count) = (scan.entry.number, walk.accepted[at]);
        let kept = ended_at.is_some_and(|end| at <= end);
        if !kept {
            unused.extend(scan.file.is_some().then_some(FreeSegment { number, size }));
            continue;
        }
        let offset = scan.size_of(count);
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
    let obsolete = reclaim_files(place, state, manifest, unused).await?;
    if in_place && !state.has_capacity(0, BLOCK_BYTES, WAL_TAIL_RESERVE_BYTES) {
        // On a full disk nothing would find a place, not even what gives space back: what is set
        // aside for a checkpoint does. Where it is too little, the log can be read all the same.
        if let Ok(free) = create_segment(place, state).await {
            state.free.push_back(free);
            state.started_low_on_space = true;
        }
    }
    if in_place {
        let path = manifest_file.path().to_path_buf();
        manifest_file.write_both(&state.manifest(0, None)).await.map_err(io_error(&path))?;
    } else {
        start_new_segment(place, state, manifest_file).await?;
    }
    for path in obsolete {
        remove_if_exists(place.io, &path).await?;
    }
    headroom::reserve(place.io, place.directory, headroom::bytes(state)).await;
    state.manifest_watermark = state.durable;
    Ok(())
}

/// The start of segment `at` when the log holds nothing else of it, and others before it.
fn start_of_empty_segment(scans: &[Scan], walk: &Walk, at: Option<usize>) -> Option<SegmentStart> {
    let at = at.filter(|at| *at > 0 && walk.accepted[*at] == 1)?;
    let (_, batch) = scans[at].contents.batches.first()?;
    match batch.records.first() {
        Some(Record::Start(start)) => Some(*start),
        _ => None,
    }
}

/// A scanned segment of which the first `count` batches are part of the log.
fn restore_segment(scan: Scan, count: usize, state: &mut WalState) -> Segment {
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
    };
    for (offset, batch) in batches {
        if segment.first_sequence == 0 {
            segment.first_sequence = batch.header.sequence;
        }
        segment.last_sequence = batch.header.sequence;
        for index in batch.indexes() {
            segment.note_index(index);
        }
        let position = state.sealed_bytes + offset + batch.size as u64;
        state.sample(segment.max_index, position);
    }
    segment
}

/// The free segments the mark lists, as far as they are there.
pub(super) async fn listed_free(
    place: &Context<'_>,
    manifest: &Manifest,
) -> Result<Vec<FreeSegment>, OpenError> {
    let mut free = Vec::new();
    for listed in manifest.segments.iter().filter(|listed| listed.salt == 0) {
        let (number, size) = (listed.number, u64::from(listed.blocks) * BLOCK_BYTES as u64);
        let path = place.directory.join(file_name(number));
        let found = place.io.disk().size(&path).await.map_err(io_error(&path))?;
        if found == Some(size) {
            free.push(FreeSegment { number, size });
        }
    }
    Ok(free)
}

/// Takes the unused segments that are large enough, and the reserve of an earlier life; removes
/// unfinished files (checkpoints too) and segments that no mark lists. Gives those that the mark
/// lists and nobody needs: they may go only when a mark without them is durable, or a start that
/// fails would be the last.
async fn reclaim_files(
    place: &Context<'_>,
    state: &mut WalState,
    manifest: &Manifest,
    unused: Vec<FreeSegment>,
) -> Result<Vec<PathBuf>, OpenError> {
    let (mut obsolete, mut is_freed) = (Vec::new(), false);
    let (io, directory) = (place.io, place.directory);
    let min_size = state.constants.segment_bytes_min;
    state.free = unused.into_iter().filter(|free| free.size >= min_size).collect();
    for name in io.disk().read_dir(directory).await.map_err(io_error(directory))? {
        let path = directory.join(&name);
        if is_unfinished(&name) {
            remove_if_exists(io, &path).await?;
            is_freed = true;
        }
        let Some(number) = number_of(name.strip_suffix(PARTIAL_SUFFIX).unwrap_or(&name)) else {
            continue;
        };
        state.next_number = state.next_number.max(number.saturating_add(1));
        let in_log = state.sealed.iter().chain(&state.active).any(|kept| kept.number == number);
        if in_log || state.free.iter().any(|free| free.number == number) {
            continue;
        }
        if manifest.segments.iter().any(|listed| file_name(listed.number) == name) {
            obsolete.push(path);
        } else {
            remove_if_exists(io, &path).await?;
            is_freed = true;
        }
    }
    let is_reserve_freed = adopt_reserve(place, state).await?;
    if place.checkpoint_directory == directory {
        is_freed |= is_reserve_freed;
    } else if is_reserve_freed {
        let other = place.checkpoint_directory;
        io.disk().sync_dir(other).await.map_err(io_error(other))?;
    }
    // Where no earlier one tells: the state is not larger than the log that it comes from.
    state.reservation.set_estimate(state.sealed.iter().map(|segment| segment.size).sum());
    if is_freed {
        // A file system may give the space back only then.
        io.disk().sync_dir(directory).await.map_err(io_error(directory))?;
    }
    Ok(obsolete)
}

/// Takes over the checkpoint reserve of an earlier run and removes unfinished checkpoints. Returns
/// whether any space was freed.
async fn adopt_reserve(place: &Context<'_>, state: &mut WalState) -> Result<bool, OpenError> {
    let (io, directory) = (place.io, place.checkpoint_directory);
    let (mut reserves, mut is_freed) = (Vec::new(), false);
    let names = io.disk().read_dir(directory).await.map_err(io_error(directory))?;
    for name in names.iter().filter(|name| is_reserve(name) || name.contains(CHECKPOINT_SUFFIX)) {
        let path = directory.join(name);
        // The next checkpoint needs as much: no segment takes it meanwhile.
        let bytes = io.disk().size(&path).await.map_err(io_error(&path))?.unwrap_or(0);
        if is_reserve(name) {
            // It grew from run to run, with or without a checkpoint.
            state.reservation.note_reserve(bytes);
            reserves.push((bytes, path));
        } else if name.ends_with(PARTIAL_SUFFIX) {
            // An unfinished checkpoint is large, and the next segment may need its space.
            state.reservation.note_reserve(bytes);
            remove_if_exists(io, &path).await?;
            is_freed = true;
        } else {
            state.reservation.note_checkpoint(bytes);
        }
    }
    let taken_over = adopt(io, directory, &mut state.reservation, reserves).await;
    Ok(taken_over.map_err(io_error(directory))? || is_freed)
}

/// Seals what there is and begins a fresh segment. Its start is durable when this returns.
async fn start_new_segment(
    place: &Context<'_>,
    state: &mut WalState,
    manifest_file: &mut ManifestFile,
) -> Result<(), OpenError> {
    let segment = acquire_segment(place, state).await?;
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

/// The next segment to write to, which no mark names yet: a free one, or one that is made.
pub(super) async fn acquire_segment(
    place: &Context<'_>,
    state: &mut WalState,
) -> Result<Segment, OpenError> {
    let (io, directory) = (place.io, place.directory);
    if !state.list_has_capacity(0) {
        return Err(OpenError::TooManySegments(directory.to_path_buf()));
    }
    let free = match state.free.pop_front() {
        Some(free) => {
            let (min_size, kept) = (state.new_segment_bytes_min(), state.bytes_owed_to_reserve());
            // The next life finds none, and no space for one.
            state.started_low_on_space = state.free.is_empty() && !state.sealed.is_empty() && {
                let beside = largest_size_leaving(io, directory, (min_size, min_size), kept).await;
                !beside.map_err(io_error(directory))?.1
            };
            free
        }
        None => {
            state.started_low_on_space = !state.sealed.is_empty();
            create_segment(place, state).await?
        }
    };
    let path = directory.join(file_name(free.number));
    let file = open_file(io, &path, state.constants.direct).await?;
    lock(io, &file, &path, place.lock_deadline).await?;
    Ok(Segment::new_generation(io, free, file, path))
}

/// Makes a segment in the space that there is, or in what an earlier life had set aside.
async fn create_segment(
    place: &Context<'_>,
    state: &mut WalState,
) -> Result<FreeSegment, OpenError> {
    let (io, directory) = (place.io, place.directory);
    let number = state.next_number;
    state.next_number += 1;
    let path = directory.join(file_name(number));
    let (preferred, min_size) = (state.next_segment_bytes(), state.new_segment_bytes_min());
    // What it leaves is all that the next checkpoint may find on a full disk.
    let kept = state.bytes_owed_to_reserve();
    let beside = largest_size_leaving(io, directory, (preferred, min_size), kept).await;
    let (size, _) = beside.map_err(io_error(directory))?;
    let mut made = zero_largest_fitting(io, &path, (size, min_size)).await;
    if made.as_ref().is_err_and(is_disk_full) {
        let is_released = if state.config.shares_file_system() {
            // A little more than the segment: the file system has a part of its own.
            let (reserve_directory, bytes) = (place.checkpoint_directory, min_size + min_size / 16);
            release(io, reserve_directory, &mut state.reservation, bytes)
                .await
                .map_err(io_error(reserve_directory))?
        } else {
            headroom::release(io, directory).await.map_err(io_error(directory))?
        };
        if is_released {
            made = zero_largest_fitting(io, &path, (min_size, min_size)).await;
        }
    }
    // The files of a process that was killed give their space back when its last write landed.
    let until = io.now() + STARTUP_SPACE_WAIT_MAX;
    while made.as_ref().is_err_and(is_disk_full) && !state.sealed.is_empty() && io.now() < until {
        io.sleep(STARTUP_SPACE_POLL_INTERVAL).await;
        made = zero_largest_fitting(io, &path, (min_size, min_size)).await;
    }
    Ok(FreeSegment { number, size: made.map_err(io_error(&path))? })
}

/// The least size of a segment: its start and the largest entry.
pub(super) fn segment_bytes_min(config: &WalConfig) -> u64 {
    (BLOCK_BYTES + batch_size(ENTRY_OVERHEAD_BYTES + config.entry_bytes_max)) as u64
}

/// Which boot of the machine this is. Where nobody tells, each open counts as another boot: that
/// errs on the side of having lost something. A failed read tells nothing, neither this nor that:
/// it is an error, for a fence that nothing needs makes every client list anew.
async fn boot_id(io: &Io) -> Result<[u8; 16], OpenError> {
    let path = Path::new(BOOT_ID_FILE);
    let file = match io.disk().open(path, OpenFlags::READ).await {
        Ok(file) => file,
        Err(error) if is_unavailable(&error) => return Ok(random_boot_id(io)),
        Err(error) => return Err(io_error(path)(error)),
    };
    let (result, buffer) = file.read_at(AlignedBuffer::zeroed(BLOCK_BYTES), 0).await;
    let count = result.map_err(io_error(path))?;
    Ok(parse_boot_id(&buffer[..count]).unwrap_or_else(|| random_boot_id(io)))
}

/// Whether a system without this file, or one that hides it, answered so.
fn is_unavailable(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | NotADirectory | PermissionDenied)
}

fn random_boot_id(io: &Io) -> [u8; 16] {
    (u128::from(io.random_u64()) << 64 | u128::from(io.random_u64())).to_le_bytes()
}

fn parse_boot_id(text: &[u8]) -> Option<[u8; 16]> {
    let text = std::str::from_utf8(text).ok()?.trim().replace('-', "");
    let id = u128::from_str_radix(&text, 16).ok()?;
    (text.len() == 32).then_some(id.to_be_bytes())
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(std::io::Error) -> OpenError + use<> {
    let file: PathBuf = path.to_path_buf();
    move |source| OpenError::Io { file, source }
}
