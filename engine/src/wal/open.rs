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
use crate::wal::file_system::log_file_system;
use crate::wal::files::{exists, io_error};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile};
use crate::wal::recovery::boot_id::boot_id;
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::feed::Feed;
use crate::wal::recovery::load::{make_durable, scan_listed};
use crate::wal::recovery::replay::{Content, replay};
use crate::wal::recovery::resume::{Scanned, resume};
use crate::wal::recovery::scan::{Scan, Walk, walk};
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
    let file = io.disk().open(&path, OpenFlags::READ).await.map_err(io_error(&path))?;
    Ok(ManifestFile::load(file, &path).await?.1)
}

/// An exclusive lock on a WAL's manifest. No other process can open the WAL while it is held.
pub struct WalLock {
    manifest_file: File,
    /// The end of the wait for locks, which also applies to the segments.
    deadline: MonoTime,
}

/// Locks an existing WAL, waiting up to `WAL_LOCK_WAIT_MS` for a killed process to release it.
pub(super) async fn lock_wal(io: &Io, directory: &Path) -> Result<WalLock, OpenError> {
    if !exists(io, directory).await? {
        return Err(OpenError::Missing(directory.to_path_buf()));
    }
    let until = io.now() + Duration::from_millis(WAL_LOCK_WAIT_MS);
    let path = directory.join(MANIFEST_FILE);
    // Whether the manifest is granted direct I/O decides that for the segments too (W8).
    let manifest_file = io.disk().open(&path, OpenFlags::WAL).await.map_err(io_error(&path))?;
    lock(io, &manifest_file, &path, until).await?;
    Ok(WalLock { manifest_file, deadline: until })
}

/// Recovers a locked WAL and prepares it for appends.
pub(super) async fn open(
    io: &Io,
    directory: &Path,
    config: WalConfig,
    WalLock { manifest_file: file, deadline: lock_deadline }: WalLock,
    loss: LossPolicy<'_>,
    feed: Option<&Feed>,
) -> Result<Opened, OpenError> {
    let path = directory.join(MANIFEST_FILE);
    let direct = file.is_direct() && config.mode != Mode::NoFsync; // The page cache merges writes.
    log_file_system(io, directory, config.mode, direct).await;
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
    let boot_id =
        if let Some(given) = config.boot_id { given } else { boot_id(io, directory).await? };
    let constants = Constants {
        log_id: manifest.log_id,
        epoch: manifest.epoch + 1,
        identity: manifest.identity,
        incarnation: manifest.incarnation + 1,
        boot_id,
        file_id: file_id(io, &path).await?,
        direct,
        segment_bytes_min: segment_bytes_min(&config),
    };
    let mut state = WalState::new(config, constants, &manifest);
    // This open persists the flag, so a second crash before the fence cannot hide the loss.
    state.shortened |= may_have_lost_writes(&manifest, boot_id);
    if state.config.mode == Mode::Memory {
        manifest_file.write_both(&state.manifest(0, None)).await.map_err(io_error(&path))?;
        let recovered = recovered(&manifest, &state, Content::default(), None);
        return Ok(Opened { state, manifest_file, recovered });
    }
    let checkpoint_directory = &state.config.checkpoint_directory(directory).to_path_buf();
    let context =
        Context { io, directory, checkpoint_directory, lock_deadline, is_read_only: false, feed };
    let mut scans = match loss {
        LossPolicy::Accept(hints) => {
            scan_salvaged(&context, &mut manifest_file, &mut manifest, &mut state, hints).await?
        }
        _ => scan_listed(&context, &manifest, &state.config, direct, loss).await?,
    };
    let (walk, mut content) = check(&context, &manifest, &mut scans, loss).await?;
    state.shortened |= misses_durable_batches(&walk, &manifest);
    if state.config.loads_entries {
        content.load_entries(io, &scans).await?;
    }
    if !planted::is(Planted::RecoveryWithoutSync) {
        make_durable(&scans, &walk).await?;
    }
    manifest_file.sync_slots(&manifest).await.map_err(io_error(&path))?;
    let (torn_tail, scanned) = (torn_tail(&manifest, &walk), Scanned { scans, walk });
    resume(&context, &mut state, &mut manifest_file, &manifest, scanned, &content).await?;
    let recovered = recovered(&manifest, &state, content, torn_tail);
    Ok(Opened { state, manifest_file, recovered })
}

/// Follows and replays the chain. Fails for all that `loss` does not accept, and changes no file.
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

/// Fails before recovery reuses the released segments, which may lead from an earlier checkpoint to
/// the missing one. A checkpoint beyond the end of the log is for the caller to report.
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

fn torn_tail(manifest: &Manifest, walk: &Walk) -> Option<TornTail> {
    let is_torn = walk.torn && !manifest.clean_shutdown;
    is_torn.then(|| TornTail {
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
        previous_mode: manifest.mode,
        revision_ceiling: manifest.revision_ceiling,
        identity: manifest.identity,
        incarnation: state.constants.incarnation,
        shortened: state.shortened,
        torn_tail,
        log: content.log,
    }
}

/// Corruption that remains after accepting the loss cannot be repaired.
pub(super) fn into_unrecoverable(error: OpenError) -> OpenError {
    match error {
        OpenError::Corrupt(corruption) => OpenError::Unrecoverable(corruption),
        error => error,
    }
}
