//! Opens a WAL by running the steps of `recovery`, and of `repair` if loss is accepted (W6).
//!
//! ```text
//! lock ─► load the manifest ─► scan the listed segments ─► walk the checksum chain
//!      ─► a batch at or below the watermark is bad: fail, with no file changed
//!      ─► otherwise: sync the batches ─► write the manifest (new epoch) ─► start a new segment
//! ```
//!
//! After a crash the tail of the last segment is never overwritten; the new segment's start record
//! identifies the last valid batch. Only after a clean shutdown do appends continue in place.

use std::path::Path;
use std::time::Duration;

use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{File, Io, MonoTime, OpenFlags, is_media_error};

use crate::checkpoint;
use crate::corruption::Corruption;
use crate::limits::WAL_LOCK_WAIT_MS;
use crate::space::headroom;
use crate::wal::file_system::log_file_system;
use crate::wal::files::{exists, io_error};
use crate::wal::format::BLOCK_BYTES;
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile};
use crate::wal::recovery::boot_id::boot_id;
use crate::wal::recovery::cached;
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::feed::Feed;
use crate::wal::recovery::load::{make_durable, scan_listed};
use crate::wal::recovery::replay::{Content, replay};
use crate::wal::recovery::resume::{Scanned, resume};
use crate::wal::recovery::scan::{Scan, Walk, walk};
use crate::wal::recovery::tail;
use crate::wal::recovery::unlisted::refuse_later_segments;
use crate::wal::repair::copy::file_id;
use crate::wal::repair::{scan_salvaged, write_rebuilt_manifest};
use crate::wal::segment::{lock, segment_bytes_min};
use crate::wal::state::{Constants, WalState};
use crate::wal::types::{Mode, OpenError, Recovered, TornTail, WalConfig};

pub(super) struct Opened {
    pub state: WalState,
    pub manifest_file: ManifestFile,
    pub recovered: Recovered,
}

/// Reads the manifest without locking it.
pub(super) async fn read_manifest(io: &Io, directory: &Path) -> Result<Manifest, OpenError> {
    if !exists(io, directory).await? {
        return Err(OpenError::Missing(directory.to_path_buf()));
    }
    let path = directory.join(MANIFEST_FILE);
    let file = io.disk().open(&path, OpenFlags::READ_DIRECT).await.map_err(io_error(&path))?;
    Ok(ManifestFile::load(file, &path).await?.1)
}

/// An exclusive lock on a WAL's manifest. No other process can open the WAL while it is held.
pub struct WalLock {
    file: File,
    /// The manifest. If it cannot be loaded, a repair can still rebuild it.
    loaded: Result<(ManifestFile, Manifest), OpenError>,
    file_id: u32,
    /// The end of the wait for locks, which also applies to the segments.
    deadline: MonoTime,
}

impl WalLock {
    /// Whether a start in `mode` must distrust the page cache altogether, even pages that the
    /// checksum chain would confirm (W8).
    ///
    /// That is so in three cases. A copy, or the previous process in `NoFsync` mode, wrote through
    /// the cache, where a failed writeback leaves good pages over bad blocks. A `NoFsync` start
    /// reads even the end of the log through the cache, where earlier direct writes may have left
    /// stale pages. And after a loss, recovery also looks at the batches that were cut off, which
    /// no chain confirms.
    #[must_use]
    pub fn doubts_cache(&self, mode: Mode) -> bool {
        let Ok((_, manifest)) = &self.loaded else { return true };
        manifest.file_id != self.file_id
            || (manifest.mode == Mode::NoFsync) != (mode == Mode::NoFsync)
            || manifest.shortened
    }

    /// The size of the segments before the last one in use, which a start may cache.
    #[must_use]
    pub fn sealed_bytes(&self) -> u64 {
        let Ok((_, manifest)) = &self.loaded else { return 0 };
        let sealed = manifest.segments.iter().rev().skip(manifest.unused_count as usize + 1);
        sealed.map(|entry| u64::from(entry.blocks) * BLOCK_BYTES as u64).sum()
    }
}

/// Locks an existing WAL, waiting up to `WAL_LOCK_WAIT_MS` for a killed process to release it.
pub(super) async fn lock_wal(io: &Io, directory: &Path) -> Result<WalLock, OpenError> {
    if !exists(io, directory).await? {
        return Err(OpenError::Missing(directory.to_path_buf()));
    }
    let (path, deadline) = (directory.join(MANIFEST_FILE), lock_deadline(io));
    // The segments use direct I/O only if the manifest gets it here (W8).
    let file = io.disk().open(&path, OpenFlags::WAL).await.map_err(io_error(&path))?;
    lock(io, &file, &path, deadline).await?;
    // If this finds no room, the write of the manifest reports the full disk.
    headroom::release_for(io, directory, &path).await;
    let loaded = ManifestFile::load(file.clone(), &path).await;
    Ok(WalLock { file, loaded, file_id: file_id(io, &path).await?, deadline })
}

pub(super) fn lock_deadline(io: &Io) -> MonoTime {
    io.now() + Duration::from_millis(WAL_LOCK_WAIT_MS)
}

/// Recovers a locked WAL and prepares it for appends.
pub(super) async fn open(
    io: &Io,
    directory: &Path,
    mut config: WalConfig,
    wal_lock: WalLock,
    loss: LossPolicy<'_>,
    feed: Option<&Feed>,
) -> Result<Opened, OpenError> {
    let doubts_cache = wal_lock.doubts_cache(config.mode);
    let WalLock { file, loaded, file_id, deadline } = wal_lock;
    let path = directory.join(MANIFEST_FILE);
    let direct = file.is_direct() && config.mode != Mode::NoFsync; // The page cache merges writes.
    config.reads_cache &= direct && !doubts_cache;
    log_file_system(io, directory, config.mode, direct).await;
    let (mut manifest_file, mut manifest) = match (loaded, loss) {
        (Err(error), LossPolicy::Accept(hints)) if is_unreadable(&error) => {
            write_rebuilt_manifest(io, directory, &config, file, hints).await?
        }
        (loaded, _) => loaded?,
    };
    if config.mode == Mode::Memory && !manifest.segments.is_empty() {
        return Err(OpenError::Mode(directory.to_path_buf()));
    }
    let mut state = initial_state(io, directory, &config, &manifest, file_id, direct).await?;
    if config.mode == Mode::Memory {
        manifest_file.write_both(&state.manifest(0, None)).await.map_err(io_error(&path))?;
        let recovered = recovered(&manifest, &state, Content::default(), None);
        return Ok(Opened { state, manifest_file, recovered });
    }
    let reading = Context::reading(io, directory, &config);
    let context = Context { lock_deadline: deadline, is_read_only: false, feed, ..reading };
    if doubts_cache {
        // Evict these pages now: the next start sees a new manifest, and no reason to doubt them.
        distrust_all(&context).await?;
    }
    let (scanned, mut content) = match loss {
        LossPolicy::Accept(hints) => {
            let (file, state) = (&mut manifest_file, &mut state);
            let scans = scan_salvaged(&context, file, &mut manifest, state, hints).await?;
            checked(&context, scans, &manifest, loss).await?
        }
        _ => read_log(&context, &manifest, &config, direct).await?,
    };
    state.shortened |= misses_durable_batches(&scanned.walk, &manifest);
    if config.loads_entries {
        content.load_entries(io, &scanned.scans).await?;
    }
    sync_segments(&context, &scanned).await?;
    manifest_file.sync_slots(&manifest).await.map_err(io_error(&path))?;
    let torn_tail = torn_tail(&manifest, loss, &scanned, &mut content);
    state.doubt = state.doubt.max(torn_tail.as_ref().and_then(|tail| tail.doubt));
    resume(&context, &mut state, &mut manifest_file, &manifest, scanned, &content).await?;
    let recovered = recovered(&manifest, &state, content, torn_tail);
    Ok(Opened { state, manifest_file, recovered })
}

/// The state of a WAL with `manifest`, before its segments are read.
pub(super) async fn initial_state(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    manifest: &Manifest,
    file_id: u32,
    direct: bool,
) -> Result<WalState, OpenError> {
    let boot_id =
        if let Some(given) = config.boot_id { given } else { boot_id(io, directory).await? };
    let constants = Constants {
        log_id: manifest.log_id,
        epoch: manifest.epoch + 1,
        identity: manifest.identity,
        incarnation: manifest.incarnation + 1,
        boot_id,
        file_id,
        direct,
        segment_bytes_min: segment_bytes_min(config),
    };
    let mut state = WalState::new(config.clone(), constants, manifest);
    // An open persists the flag, so that a second crash before the revision fence is committed
    // cannot hide the loss.
    state.shortened |= may_have_lost_writes(manifest, boot_id);
    Ok(state)
}

fn is_unreadable(error: &OpenError) -> bool {
    match error {
        OpenError::Io { source, .. } => is_media_error(source),
        error => matches!(error, OpenError::Corrupt(_)),
    }
}

/// Scans and checks the log, through the page cache if `config` allows that. If anything is wrong
/// with that attempt, a second one with direct I/O decides (WP2).
async fn read_log(
    context: &Context<'_>,
    manifest: &Manifest,
    config: &WalConfig,
    is_direct: bool,
) -> Result<(Scanned, Content), OpenError> {
    let attempt = async |reads_cache, lock_deadline| {
        let (context, loss) =
            (Context { reads_cache, lock_deadline, ..*context }, LossPolicy::Refuse);
        let scans = scan_listed(&context, manifest, config, is_direct, loss).await?;
        checked(&context, scans, manifest, loss).await
    };
    let first = attempt(config.reads_cache, context.lock_deadline).await;
    let is_final = match &first {
        Ok((scanned, _)) => cached::is_confirmed(&scanned.scans, &scanned.walk),
        Err(error) => !config.reads_cache || matches!(error, OpenError::Busy(_)),
    };
    if is_final {
        return first;
    }
    drop(first);
    let directory = context.directory.display();
    tracing::info!(%directory, "reading the WAL again, without the page cache");
    // The entries that the feed has already passed on count only if the second attempt confirms
    // them (WF2).
    context.feed.inspect(|feed| feed.stop());
    cached::distrust(context.io, context.directory).await?;
    // Use a new lock deadline: reads of the first attempt may still be in flight, and they keep its
    // files locked.
    attempt(false, lock_deadline(context.io)).await
}

pub(super) async fn checked(
    context: &Context<'_>,
    mut scans: Vec<Scan>,
    manifest: &Manifest,
    loss: LossPolicy<'_>,
) -> Result<(Scanned, Content), OpenError> {
    let (walk, content) = check(context, manifest, &mut scans, loss).await?;
    Ok((Scanned { scans, walk }, content))
}

/// Makes the scanned batches durable. If that fails, evicts the cached pages (WP3): Linux reports a
/// failed writeback only once, so the next start would trust them.
async fn sync_segments(context: &Context<'_>, scanned: &Scanned) -> Result<(), OpenError> {
    if planted::is(Planted::RecoveryWithoutSync) {
        return Ok(());
    }
    let synced = make_durable(&scanned.scans, &scanned.walk).await;
    if synced.is_err() && scanned.scans.iter().any(|scan| scan.is_cached) {
        return synced.and(distrust_all(context).await);
    }
    synced
}

async fn distrust_all(context: &Context<'_>) -> Result<(), OpenError> {
    let result = cached::distrust(context.io, context.directory).await;
    if context.checkpoint_directory == context.directory {
        return result;
    }
    result.and(cached::distrust(context.io, context.checkpoint_directory).await)
}

/// Follows the checksum chain and replays its batches. Fails on any damage that `loss` does not
/// accept. Changes no file.
pub(super) async fn check(
    context: &Context<'_>,
    manifest: &Manifest,
    scans: &mut [Scan],
    loss: LossPolicy<'_>,
) -> Result<(Walk, Content), OpenError> {
    let (walk, is_strict) = (walk(scans, manifest), matches!(loss, LossPolicy::Refuse));
    if is_strict && misses_durable_batches(&walk, manifest) {
        return Err(walk.stop.into());
    }
    refuse_later_segments(context, manifest, &walk).await?;
    let content = replay(scans, &walk)?;
    if is_strict {
        refuse_missing_checkpoint(context, &content).await?;
    }
    if let Some(feed) = context.feed {
        feed.confirm(scans, &walk, &content);
    }
    Ok((walk, content))
}

/// Fails if the checkpoint file that the WAL names is missing. It must fail before recovery reuses
/// the released segments, whose entries may still lead from an earlier checkpoint to the missing
/// one. If there is a checkpoint beyond the end of the log, the caller reports that instead.
async fn refuse_missing_checkpoint(
    context: &Context<'_>,
    content: &Content,
) -> Result<(), OpenError> {
    let name = content.checkpoint.as_ref().map(|record| &record.file);
    let Some(name) = name.filter(|name| checkpoint::is_checkpoint(name)) else { return Ok(()) };
    let directory = context.checkpoint_directory;
    let files = checkpoint::list(context.io, directory).await.map_err(io_error(directory))?;
    if files.iter().any(|(index, file)| file == name || index.0 > content.last_index()) {
        return Ok(());
    }
    Err(Corruption::new(&directory.join(name), 0, "a checkpoint", "no file").into())
}

/// Whether the previous run may have lost acknowledged writes because of its mode. A WAL that was
/// created but never opened has acknowledged none.
fn may_have_lost_writes(manifest: &Manifest, boot_id: [u8; 16]) -> bool {
    match manifest.mode {
        Mode::Safe => false,
        Mode::NoFsync => {
            manifest.incarnation > 0 && !manifest.clean_shutdown && manifest.boot_id != boot_id
        }
        Mode::Memory => manifest.incarnation > 0,
    }
}

/// Whether the chain ends below the watermark, or not at the end that a clean shutdown recorded.
fn misses_durable_batches(walk: &Walk, manifest: &Manifest) -> bool {
    let last = walk.end.map_or(0, |(sequence, _)| sequence);
    last < walk.watermark || (manifest.clean_shutdown && last != manifest.end_sequence)
}

/// The tail that a crash has left. A repair has none, because it records a loss in any case.
pub(super) fn torn_tail(
    manifest: &Manifest,
    loss: LossPolicy<'_>,
    Scanned { scans, walk }: &Scanned,
    content: &mut Content,
) -> Option<TornTail> {
    let may_be_torn = !manifest.clean_shutdown && matches!(loss, LossPolicy::Refuse);
    may_be_torn.then(|| tail::judge(scans, walk, content))?
}

pub(super) fn recovered(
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
        previous_mode: manifest.mode,
        revision_ceiling: manifest.revision_ceiling,
        identity: manifest.identity,
        incarnation: state.constants.incarnation,
        shortened: state.shortened,
        doubt: state.doubt,
        vote_floor: None,
        torn_tail,
        log: content.log,
    }
}

/// Turns `Corrupt` into `Unrecoverable`: corruption that remains after accepting the loss cannot be
/// repaired.
pub(super) fn into_unrecoverable(error: OpenError) -> OpenError {
    match error {
        OpenError::Corrupt(corruption) => OpenError::Unrecoverable(corruption),
        error => error,
    }
}
