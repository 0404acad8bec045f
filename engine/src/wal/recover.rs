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
    AlignedBuffer, Aside, Durability, File, Io, MonoTime, OpenHow, is_bad_medium, is_full,
};

use crate::corruption::Corruption;
use crate::limits::{
    SPACE_LOOK_PAUSE, SPACE_RETURNS_WITHIN, WAL_END_BYTES_KEPT, WAL_LOCK_WAIT_MS, WAL_READ_BYTES,
    WAL_READ_PAUSE, WAL_READ_TRIES,
};
use crate::wal::create::{CHECKPOINT_SUFFIX, PARTIAL, is_unfinished, remove};
use crate::wal::format::{BLOCK_BYTES, ENTRY_OVERHEAD_BYTES, Record, Start, batch_size};
use crate::wal::headroom;
use crate::wal::log::{Constant, Log};
use crate::wal::mark::{MARK_FILE, Mark, MarkFile};
use crate::wal::place::report;
use crate::wal::rebuild::rebuild;
use crate::wal::replay::{Content, replay};
use crate::wal::room::{give_back, is_reserve, take_over};
use crate::wal::salvage::salvage;
use crate::wal::scan::{Scan, Walk, scan, walk};
use crate::wal::search::{Search, searcher};
use crate::wal::segment::{
    Free, Segment, file_name, lock, number_of, open_file, size_beside, zero_what_fits,
};
use crate::wal::types::{Checkpoint, Cut, Identity, Mode, OpenError, Recovered, WalConfig};

/// Where Linux tells which boot this is.
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// What to do about damage below the watermark.
#[derive(Clone, Copy)]
pub(super) enum Loss<'a> {
    /// Refuse to open.
    Refuse,
    /// Cut there, and say so in the mark.
    Accept(&'a Known<'a>),
}

/// What the owner of a log whose loss is accepted knows beside it.
pub struct Known<'a> {
    /// Whose log it is when no mark tells, by the raft id it voted for last; 0 is nobody.
    pub identity: &'a dyn Fn(u64) -> Identity,
    /// The newest whole checkpoint that lies in the directory: the log may have lost its name.
    pub checkpoint: Option<Checkpoint>,
}

/// An opened log.
pub(super) struct Opened {
    pub log: Log,
    pub marks: MarkFile,
    pub recovered: Recovered,
}

/// Whether `directory` holds a log.
pub(super) async fn exists(io: &Io, directory: &Path) -> Result<bool, OpenError> {
    let path = directory.join(MARK_FILE);
    let size = io.disk().size(&path).await.map_err(failed(&path))?;
    Ok(size.is_some())
}

/// The mode in which the log in `directory` was last opened.
pub(super) async fn last_mode(io: &Io, directory: &Path) -> Result<Mode, OpenError> {
    let path = directory.join(MARK_FILE);
    let file = io.disk().open(&path, OpenHow::READ).await.map_err(failed(&path))?;
    Ok(MarkFile::read(file, &path).await?.1.mode)
}

/// A log that nobody else opens while this lives: its mark file is locked.
pub struct Claim {
    marks: File,
    /// Until then the locks of its segments are waited for.
    until: MonoTime,
}

/// Locks a log that is there.
pub(super) async fn claim(io: &Io, directory: &Path) -> Result<Claim, OpenError> {
    if !exists(io, directory).await? {
        return Err(OpenError::Missing(directory.to_path_buf()));
    }
    let until = io.now() + Duration::from_millis(WAL_LOCK_WAIT_MS);
    let path = directory.join(MARK_FILE);
    // The mark file decides for all: direct where the file system takes it, else buffered (W8).
    let marks = io.disk().open(&path, OpenHow::LOG).await.map_err(failed(&path))?;
    lock(io, &marks, &path, until).await?;
    Ok(Claim { marks, until })
}

/// Opens a claimed log and recovers what it holds.
pub(super) async fn open(
    io: &Io,
    directory: &Path,
    config: WalConfig,
    Claim { marks: file, until }: Claim,
    loss: Loss<'_>,
) -> Result<Opened, OpenError> {
    let path = directory.join(MARK_FILE);
    let direct = file.is_direct();
    report(io, directory, direct).await;
    let (mut marks, mut mark) = match (MarkFile::read(file.clone(), &path).await, loss) {
        (Err(OpenError::Corrupt(_)), Loss::Accept(known)) => {
            write_anew(io, directory, &config, file, known).await?
        }
        (Err(OpenError::Io { source, .. }), Loss::Accept(known)) if is_bad_medium(&source) => {
            write_anew(io, directory, &config, file, known).await?
        }
        (read, _) => read?,
    };
    if config.mode == Mode::Memory && !mark.segments.is_empty() {
        return Err(OpenError::Mode(directory.to_path_buf()));
    }
    let boot_id = match config.boot_id {
        Some(boot_id) => boot_id,
        None => boot_id(io).await?,
    };
    let constant = Constant {
        log_id: mark.log_id,
        epoch: mark.epoch + 1,
        identity: mark.identity,
        incarnation: mark.incarnation + 1,
        boot_id,
        direct,
        segment_bytes_min: segment_bytes_min(&config),
    };
    let mut log = Log::new(config, constant, &mark);
    // Written down at once: a second crash before the fence must not forget the loss.
    log.shortened |= lost_acknowledged(&mark, boot_id);
    if log.config.mode == Mode::Memory {
        marks.write_both(&log.mark(0, None)).await.map_err(failed(&path))?;
        let recovered = recovered(&mark, &log, Content::default(), None);
        return Ok(Opened { log, marks, recovered });
    }
    let checkpoint_directory = &log.config.checkpoint_directory(directory).to_path_buf();
    let place = Place { io, directory, checkpoint_directory, until };
    let mut scans = match loss {
        Loss::Accept(known) => {
            scan_salvaged(&place, &mut marks, &mut mark, &mut log, known).await?
        }
        Loss::Refuse => scan_listed(&place, &mark, &log, loss).await?,
    };
    let walk = walk(&mut scans, &mark);
    refuse_loss(&walk, &mark, loss)?;
    log.shortened |= is_short(&walk, &mark);
    let content = replay(&scans, &walk)?;
    if !planted::is(Planted::RecoveryWithoutSync) {
        make_durable(&scans, &walk).await?;
    }
    let cut = cut(&mark, &walk);
    marks.confirm(&mark).await.map_err(failed(&path))?;
    go_on(&place, &mut log, &mut marks, &mark, (scans, walk), &content).await?;
    let recovered = recovered(&mark, &log, content, cut);
    Ok(Opened { log, marks, recovered })
}

/// As `scan_listed`, where a loss is accepted. `mark` is the new one of a log that is written anew.
async fn scan_salvaged(
    place: &Place<'_>,
    marks: &mut MarkFile,
    mark: &mut Mark,
    log: &mut Log,
    known: &Known<'_>,
) -> Result<Vec<Scan>, OpenError> {
    let (path, loss) = (marks.path().to_path_buf(), Loss::Accept(known));
    // Whatever the watermarks say: the last batch, of which none of them tells, may be gone.
    // Written down first: what the disk has lost is zeroed next, and looks whole then.
    (log.shortened, mark.shortened) = (true, true);
    marks.confirm(mark).await.map_err(failed(&path))?;
    marks.write_both(mark).await.map_err(failed(&path))?;
    let mut scans = scan_listed(place, mark, log, loss).await?;
    if let Some(anew) = salvage(place, &mut scans, mark, log, known).await? {
        marks.write_both(&anew).await.map_err(failed(&path))?;
        *mark = anew;
        scans = scan_listed(place, mark, log, loss).await?;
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
        for (offset, batch) in scan.found.batches.iter().take(*accepted) {
            if batch.header.sequence > walk.watermark {
                let buffer = AlignedBuffer::zeroed(batch.size);
                let (result, buffer) = file.read_at(buffer, *offset).await;
                let whole = result.and_then(|count| match count == batch.size {
                    true => Ok(()),
                    false => Err(std::io::ErrorKind::UnexpectedEof.into()),
                });
                whole.map_err(failed(&scan.path))?;
                let written = file.write_at(buffer, *offset, Durability::Disk).await.0;
                written.map_err(failed(&scan.path))?;
            }
        }
        file.sync().await.map_err(failed(&scan.path))?;
    }
    Ok(())
}

/// A mark made anew, in both slots of the file.
async fn write_anew(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    file: File,
    known: &Known<'_>,
) -> Result<(MarkFile, Mark), OpenError> {
    let mark = rebuild(io, directory, config, known.identity).await?;
    let path = directory.join(MARK_FILE);
    let mut marks = MarkFile::over(file, &path);
    marks.write_both(&mark).await.map_err(failed(&path))?;
    Ok((marks, mark))
}

/// Where loss is accepted, an empty mark file stands for the one that is gone, if there is a log.
pub(super) async fn make_mark_file(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    known: &Known<'_>,
) -> Result<(), OpenError> {
    if exists(io, directory).await? {
        return Ok(());
    }
    rebuild(io, directory, config, known.identity).await?;
    let path = directory.join(MARK_FILE);
    io.disk().open(&path, OpenHow::CREATE).await.map_err(failed(&path))?;
    io.disk().sync_dir(directory).await.map_err(failed(directory))
}

/// Whether the mode the log was last open in may have lost acknowledged state since. A log that was
/// made and never opened has acknowledged nothing.
fn lost_acknowledged(mark: &Mark, boot_id: [u8; 16]) -> bool {
    match mark.mode {
        Mode::Safe => false,
        Mode::NoFsync => mark.incarnation > 0 && !mark.clean && mark.boot_id != boot_id,
        Mode::Memory => mark.incarnation > 0,
    }
}

/// Whether acknowledged batches are missing.
fn is_short(walk: &Walk, mark: &Mark) -> bool {
    let last = walk.end.map_or(0, |(sequence, _)| sequence);
    last < walk.watermark || (mark.clean && last != mark.end_sequence)
}

fn refuse_loss(walk: &Walk, mark: &Mark, loss: Loss<'_>) -> Result<(), OpenError> {
    if matches!(loss, Loss::Refuse) && is_short(walk, mark) {
        return Err(walk.stop.clone().into());
    }
    Ok(())
}

fn cut(mark: &Mark, walk: &Walk) -> Option<Cut> {
    let gone = walk.torn && !mark.clean;
    gone.then(|| Cut {
        file: walk.stop.file.clone(),
        offset: walk.stop.offset,
        sequence: walk.end.map_or(0, |(sequence, _)| sequence),
        found: walk.stop.found.clone(),
    })
}

fn recovered(mark: &Mark, log: &Log, content: Content, cut: Option<Cut>) -> Recovered {
    Recovered {
        hard_state: content.hard_state,
        entries: content.entries,
        checkpoint: content.checkpoint,
        clean: mark.clean,
        boot_id: log.constant.boot_id,
        previous_boot_id: mark.boot_id,
        previous_mode: mark.mode,
        revision_ceiling: mark.ceiling,
        identity: mark.identity,
        incarnation: log.constant.incarnation,
        shortened: log.shortened,
        cut,
        places: content.places,
    }
}

/// Opens, locks and scans the listed segments.
async fn scan_listed(
    place: &Place<'_>,
    mark: &Mark,
    log: &Log,
    loss: Loss<'_>,
) -> Result<Vec<Scan>, OpenError> {
    let Place { io, directory, until, .. } = *place;
    let check = (mark.identity, log.config.check);
    let mut aside = Aside::start(io, searcher());
    let mut scans = Vec::with_capacity(mark.segments.len());
    let spare = usize::try_from(mark.spare).unwrap_or(usize::MAX);
    let begun = mark.segments.iter().copied().enumerate();
    for (at, mut listed) in begun.filter(|(_, listed)| listed.salt != 0) {
        let path = directory.join(file_name(listed.number));
        let wanted = u64::from(listed.blocks) * BLOCK_BYTES as u64;
        let size = io.disk().size(&path).await.map_err(failed(&path))?;
        if size != Some(wanted) {
            if matches!(loss, Loss::Refuse) {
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
        let file = open_file(io, &path, log.constant.direct).await?;
        lock(io, &file, &path, until).await?;
        let whole = u64::from(listed.blocks) * BLOCK_BYTES as u64;
        if size != Some(whole) {
            // Loss is accepted: what is left of the file is the segment from now on.
            file.truncate(whole).await.map_err(failed(&path))?;
        }
        if matches!(loss, Loss::Accept(_)) {
            zero_unreadable(io, &file, &path, whole).await?;
        }
        // A log that was closed in order has nothing behind its end.
        let behind_end = mark.segments.len() - at;
        let end = match behind_end.checked_sub(spare + 1) {
            None if mark.clean => Some(0),
            // An end inside a block leaves that block out, and is then found too short.
            Some(0) if mark.clean => Some(mark.end_offset & !(BLOCK_BYTES as u64 - 1)),
            _ => None,
        };
        let size = end.unwrap_or(whole).min(whole);
        let search = Search::new(path, size, (mark.log_id, listed.salt), check);
        scans.push(scan(&mut aside, listed, &file, search).await?);
    }
    Ok(scans)
}

/// Where loss is accepted: blocks that the disk does not give back become zeros, or the log would
/// be refused for them at each start.
async fn zero_unreadable(io: &Io, file: &File, path: &Path, size: u64) -> Result<(), OpenError> {
    for part in (0..size).step_by(WAL_READ_BYTES) {
        if is_readable(io, file, part, WAL_READ_BYTES).await.map_err(failed(path))? {
            continue;
        }
        let end = size.min(part + WAL_READ_BYTES as u64);
        for block in (part..end).step_by(BLOCK_BYTES) {
            if !is_readable(io, file, block, BLOCK_BYTES).await.map_err(failed(path))? {
                let zeros = AlignedBuffer::zeroed(BLOCK_BYTES);
                file.write_at(zeros, block, Durability::Disk).await.0.map_err(failed(path))?;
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
            Err(error) if !is_bad_medium(&error) => return Err(error),
            Err(_) => io.sleep(WAL_READ_PAUSE).await,
        }
    }
    Ok(false)
}

/// Where a recovery works.
pub(super) struct Place<'a> {
    pub io: &'a Io,
    pub directory: &'a Path,
    pub checkpoint_directory: &'a Path,
    pub until: MonoTime,
}

/// Makes the log ready to append: in place after a clean stop, else in a fresh segment.
async fn go_on(
    place: &Place<'_>,
    log: &mut Log,
    marks: &mut MarkFile,
    mark: &Mark,
    (scans, walk): (Vec<Scan>, Walk),
    content: &Content,
) -> Result<(), OpenError> {
    let (mut sequence, mut chain) = walk.end.unwrap_or((log.last_sequence, 0));
    let mut ended_at = walk.accepted.iter().rposition(|count| *count > 0);
    while let Some(start) = bare_start(&scans, &walk, ended_at).filter(|_| !mark.clean) {
        if log.shortened && ended_at.is_some_and(|end| scans[end - 1].cut) {
            break; // It tells where a damaged log was cut.
        }
        // A start with nothing behind it: the fresh one says the same, and this segment is free.
        (sequence, chain) = (start.sequence, start.chain);
        ended_at = ended_at.map(|end| end - 1);
    }
    let last_index = content.last_index();
    log.restore_end(sequence, chain);
    let mut unused = listed_free(place, mark).await?;
    for (at, scan) in scans.into_iter().enumerate() {
        let size = scan.size();
        let (number, count) = (scan.listed.number, walk.accepted[at]);
        let kept = ended_at.is_some_and(|end| at <= end);
        if !kept {
            unused.extend(scan.file.is_some().then_some(Free { number, size }));
            continue;
        }
        let offset = scan.size_of(count);
        let segment = kept_segment(scan, count, log);
        log.sealed_bytes += size;
        log.offset = offset;
        log.sealed.push_back(segment);
    }
    let ordered = mark.clean && !log.shortened;
    let in_place =
        (ordered || planted::is(Planted::RecoveryWritesBehindCut)) && !log.sealed.is_empty();
    if in_place {
        log.active = log.sealed.pop_back();
        log.sealed_bytes -= log.active.as_ref().map_or(0, |active| active.size);
    } else {
        log.offset = 0;
    }
    log.restore(content.hard_state, content.checkpoint.as_ref(), last_index);
    let needless = find_free(place, log, mark, unused).await?;
    if in_place && !log.takes(0, BLOCK_BYTES, WAL_END_BYTES_KEPT) {
        // On a full disk nothing would find a place, not even what gives space back: what is set
        // aside for a checkpoint does. Where it is too little, the log can be read all the same.
        if let Ok(free) = make_segment(place, log).await {
            log.free.push_back(free);
            log.is_pressed = true;
        }
    }
    if in_place {
        let path = marks.path().to_path_buf();
        marks.write_both(&log.mark(0, None)).await.map_err(failed(&path))?;
    } else {
        begin_fresh(place, log, marks).await?;
    }
    for path in needless {
        remove(place.io, &path).await?;
    }
    headroom::keep(place.io, place.directory, headroom::bytes(log)).await;
    log.marked = log.durable;
    Ok(())
}

/// The start of segment `at` when the log holds nothing else of it, and others before it.
fn bare_start(scans: &[Scan], walk: &Walk, at: Option<usize>) -> Option<Start> {
    let at = at.filter(|at| *at > 0 && walk.accepted[*at] == 1)?;
    let (_, batch) = scans[at].found.batches.first()?;
    match batch.records.first() {
        Some(Record::Start(start)) => Some(*start),
        _ => None,
    }
}

/// A scanned segment of which the first `count` batches are part of the log.
fn kept_segment(scan: Scan, count: usize, log: &mut Log) -> Segment {
    let size = scan.size();
    let batches = scan.found.batches.iter().take(count);
    let mut segment = Segment {
        number: scan.listed.number,
        salt: scan.listed.salt,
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
        let position = log.sealed_bytes + offset + batch.size as u64;
        log.sample(segment.max_index, position);
    }
    segment
}

/// The free segments the mark lists, as far as they are there.
pub(super) async fn listed_free(place: &Place<'_>, mark: &Mark) -> Result<Vec<Free>, OpenError> {
    let mut free = Vec::new();
    for listed in mark.segments.iter().filter(|listed| listed.salt == 0) {
        let (number, size) = (listed.number, u64::from(listed.blocks) * BLOCK_BYTES as u64);
        let path = place.directory.join(file_name(number));
        let found = place.io.disk().size(&path).await.map_err(failed(&path))?;
        if found == Some(size) {
            free.push(Free { number, size });
        }
    }
    Ok(free)
}

/// Takes the unused segments that are large enough, and the reserve of an earlier life; removes
/// unfinished files (checkpoints too) and segments that no mark lists. Gives those that the mark
/// lists and nobody needs: they may go only when a mark without them is durable, or a start that
/// fails would be the last.
async fn find_free(
    place: &Place<'_>,
    log: &mut Log,
    mark: &Mark,
    unused: Vec<Free>,
) -> Result<Vec<PathBuf>, OpenError> {
    let (mut needless, mut is_freed) = (Vec::new(), false);
    let (io, directory) = (place.io, place.directory);
    let least = log.constant.segment_bytes_min;
    log.free = unused.into_iter().filter(|free| free.size >= least).collect();
    for name in io.disk().read_dir(directory).await.map_err(failed(directory))? {
        let path = directory.join(&name);
        if is_unfinished(&name) {
            remove(io, &path).await?;
            is_freed = true;
        }
        let Some(number) = number_of(name.strip_suffix(PARTIAL).unwrap_or(&name)) else { continue };
        log.next_number = log.next_number.max(number.saturating_add(1));
        let in_log = log.sealed.iter().chain(&log.active).any(|kept| kept.number == number);
        if in_log || log.free.iter().any(|free| free.number == number) {
            continue;
        }
        if mark.segments.iter().any(|listed| file_name(listed.number) == name) {
            needless.push(path);
        } else {
            remove(io, &path).await?;
            is_freed = true;
        }
    }
    let is_reserve_freed = find_reserve(place, log).await?;
    if place.checkpoint_directory == directory {
        is_freed |= is_reserve_freed;
    } else if is_reserve_freed {
        let other = place.checkpoint_directory;
        io.disk().sync_dir(other).await.map_err(failed(other))?;
    }
    // Where no earlier one tells: the state is not larger than the log that it comes from.
    log.room.guess(log.sealed.iter().map(|segment| segment.size).sum());
    if is_freed {
        // A file system may give the space back only then.
        io.disk().sync_dir(directory).await.map_err(failed(directory))?;
    }
    Ok(needless)
}

/// Takes over the checkpoint reserve of an earlier run and removes unfinished checkpoints. Returns
/// whether any space was freed.
async fn find_reserve(place: &Place<'_>, log: &mut Log) -> Result<bool, OpenError> {
    let (io, directory) = (place.io, place.checkpoint_directory);
    let (mut reserves, mut is_freed) = (Vec::new(), false);
    let names = io.disk().read_dir(directory).await.map_err(failed(directory))?;
    for name in names.iter().filter(|name| is_reserve(name) || name.contains(CHECKPOINT_SUFFIX)) {
        let path = directory.join(name);
        // The next checkpoint needs as much: no segment takes it meanwhile.
        let bytes = io.disk().size(&path).await.map_err(failed(&path))?.unwrap_or(0);
        if is_reserve(name) {
            // It grew from run to run, with or without a checkpoint.
            log.room.expect_as_reserved(bytes);
            reserves.push((bytes, path));
        } else if name.ends_with(PARTIAL) {
            // An unfinished checkpoint is large, and the next segment may need its space.
            log.room.expect_as_reserved(bytes);
            remove(io, &path).await?;
            is_freed = true;
        } else {
            log.room.expect(bytes);
        }
    }
    let taken_over = take_over(io, directory, &mut log.room, reserves).await;
    Ok(taken_over.map_err(failed(directory))? || is_freed)
}

/// Seals what there is and begins a fresh segment. Its start is durable when this returns.
async fn begin_fresh(
    place: &Place<'_>,
    log: &mut Log,
    marks: &mut MarkFile,
) -> Result<(), OpenError> {
    let segment = ready_segment(place, log).await?;
    let (file, path) = (segment.file.clone(), segment.path.clone());
    let start = log.sealed.back().map_or(Start::default(), |before| Start {
        previous: u64::from(before.number),
        salt: before.salt,
        sequence: log.last_sequence,
        chain: log.chain,
    });
    log.active = Some(segment);
    log.offset = 0;
    let mark_path = marks.path().to_path_buf();
    marks.write_both(&log.mark(0, None)).await.map_err(failed(&mark_path))?;
    let mut buffer = AlignedBuffer::zeroed(BLOCK_BYTES);
    let records = log.start_records(start);
    log.write_batch(&records, &mut buffer);
    file.write_at(buffer, 0, Durability::Disk).await.0.map_err(failed(&path))?;
    log.restore_end(log.last_sequence, log.chain);
    log.offset = BLOCK_BYTES as u64;
    marks.write_both(&log.mark(0, None)).await.map_err(failed(&mark_path))
}

/// The next segment to write to, which no mark names yet: a free one, or one that is made.
pub(super) async fn ready_segment(place: &Place<'_>, log: &mut Log) -> Result<Segment, OpenError> {
    let (io, directory) = (place.io, place.directory);
    if !log.list_holds(0) {
        return Err(OpenError::Crowded(directory.to_path_buf()));
    }
    let free = match log.free.pop_front() {
        Some(free) => {
            let (least, kept) = (log.segment_bytes_least(), log.bytes_owed_to_reserve());
            // The next life finds none, and no space for one.
            log.is_pressed = log.free.is_empty() && !log.sealed.is_empty() && {
                let beside = size_beside(io, directory, (least, least), kept).await;
                !beside.map_err(failed(directory))?.1
            };
            free
        }
        None => {
            log.is_pressed = !log.sealed.is_empty();
            make_segment(place, log).await?
        }
    };
    let path = directory.join(file_name(free.number));
    let file = open_file(io, &path, log.constant.direct).await?;
    lock(io, &file, &path, place.until).await?;
    Ok(Segment::fresh(io, free, file, path))
}

/// Makes a segment in the space that there is, or in what an earlier life had set aside.
async fn make_segment(place: &Place<'_>, log: &mut Log) -> Result<Free, OpenError> {
    let (io, directory) = (place.io, place.directory);
    let number = log.next_number;
    log.next_number += 1;
    let path = directory.join(file_name(number));
    let (usual, least) = (log.zero_size(), log.segment_bytes_least());
    // What it leaves is all that the next checkpoint may find on a full disk.
    let kept = log.bytes_owed_to_reserve();
    let beside = size_beside(io, directory, (usual, least), kept).await;
    let (size, _) = beside.map_err(failed(directory))?;
    let mut made = zero_what_fits(io, &path, (size, least)).await;
    if made.as_ref().is_err_and(is_full) {
        let is_given = if log.config.shares_file_system() {
            // A little more than the segment: the file system has a part of its own.
            let (holder, bytes) = (place.checkpoint_directory, least + least / 16);
            give_back(io, holder, &mut log.room, bytes).await.map_err(failed(holder))?
        } else {
            headroom::release(io, directory).await.map_err(failed(directory))?
        };
        if is_given {
            made = zero_what_fits(io, &path, (least, least)).await;
        }
    }
    // The files of a process that was killed give their space back when its last write landed.
    let until = io.now() + SPACE_RETURNS_WITHIN;
    while made.as_ref().is_err_and(is_full) && !log.sealed.is_empty() && io.now() < until {
        io.sleep(SPACE_LOOK_PAUSE).await;
        made = zero_what_fits(io, &path, (least, least)).await;
    }
    Ok(Free { number, size: made.map_err(failed(&path))? })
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
    let file = match io.disk().open(path, OpenHow::READ).await {
        Ok(file) => file,
        Err(error) if is_not_told(&error) => return Ok(fresh_boot_id(io)),
        Err(error) => return Err(failed(path)(error)),
    };
    let (result, buffer) = file.read_at(AlignedBuffer::zeroed(BLOCK_BYTES), 0).await;
    let count = result.map_err(failed(path))?;
    Ok(parse_boot_id(&buffer[..count]).unwrap_or_else(|| fresh_boot_id(io)))
}

/// Whether a system without this file, or one that hides it, answered so.
fn is_not_told(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | NotADirectory | PermissionDenied)
}

fn fresh_boot_id(io: &Io) -> [u8; 16] {
    (u128::from(io.random_u64()) << 64 | u128::from(io.random_u64())).to_le_bytes()
}

fn parse_boot_id(text: &[u8]) -> Option<[u8; 16]> {
    let text = std::str::from_utf8(text).ok()?.trim().replace('-', "");
    let id = u128::from_str_radix(&text, 16).ok()?;
    (text.len() == 32).then_some(id.to_be_bytes())
}

pub(super) fn failed(path: &Path) -> impl FnOnce(std::io::Error) -> OpenError + use<> {
    let file: PathBuf = path.to_path_buf();
    move |source| OpenError::Io { file, source }
}
