//! Repair of a corrupt WAL, for `ringbolt recover --accept-loss`.
//!
//! `rebuild` reconstructs a lost manifest from the segments. `salvage` rescues intact entries that
//! follow a corrupt batch. `copy` orders the files of a copy that was made while they were written.
//! See `docs/decisions/recovery.md`.

pub(super) mod copy;
mod rebuild;
mod salvage;

use std::path::Path;

use ringbolt_io::{File, Io, OpenFlags, is_media_error};

use crate::limits::{COUNTER_MAX, REVISIONS_UNKNOWN_MAX};
use crate::types::Revision;
use crate::wal::files::{exists, io_error};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile, SegmentEntry};
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::load::scan_listed;
use crate::wal::recovery::scan::{Scan, walk};
pub(super) use crate::wal::repair::rebuild::rebuild;
pub(super) use crate::wal::repair::salvage::salvageable;
use crate::wal::repair::salvage::{collect_entries, newest_checkpoint, salvage};
use crate::wal::revisions::RevisionCeiling;
use crate::wal::state::WalState;
use crate::wal::types::{OpenError, RepairHints, WalConfig};

/// Creates an empty file for a missing manifest, so that it can be locked and then rebuilt. Fails
/// without creating it if the segments do not allow a rebuild.
pub async fn ensure_manifest_file(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<(), OpenError> {
    if exists(io, directory).await? {
        return Ok(());
    }
    rebuild(io, directory, config, hints).await?;
    io.disk().create_dir_all(directory).await.map_err(io_error(directory))?;
    let path = directory.join(MANIFEST_FILE);
    io.disk().open(&path, OpenFlags::CREATE).await.map_err(io_error(&path))?;
    io.disk().sync_dir(directory).await.map_err(io_error(directory))
}

/// Rebuilds the manifest from the segments and writes it to both slots of `file`.
pub async fn write_rebuilt_manifest(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    file: File,
    hints: &RepairHints<'_>,
) -> Result<(ManifestFile, Manifest), OpenError> {
    let manifest = rebuild(io, directory, config, hints).await?;
    let path = directory.join(MANIFEST_FILE);
    let mut manifest_file = ManifestFile::overwrite(file, &path);
    manifest_file.write_both(&manifest).await.map_err(io_error(&path))?;
    Ok((manifest_file, manifest))
}

/// Adapts `manifest` to a log whose end is lost and of unknown length. It gets a watermark that no
/// chain reaches, so that the WAL opens only once the repair has finished, and a revision ceiling
/// above any revision that the lost part can have issued.
fn without_end(manifest: Manifest, hints: &RepairHints<'_>) -> Manifest {
    let reached = manifest.revision_ceiling.max(hints.revision).0;
    let ceiling = reached.saturating_add(REVISIONS_UNKNOWN_MAX).min(COUNTER_MAX.cast_signed());
    let revision_ceiling = Revision(ceiling);
    Manifest { watermark: COUNTER_MAX, shortened: true, revision_ceiling, ..manifest }
}

/// If `manifest` is older or newer than the segments or the newest checkpoint, returns a corrected
/// manifest to repair from, and the segments after a gap that it leaves out. Changes no file.
///
/// # Errors
/// `Corrupt` for an unreadable block, `Io`.
pub async fn reconcile(
    context: &Context<'_>,
    manifest: &Manifest,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<Option<(Manifest, Vec<SegmentEntry>)>, OpenError> {
    let context = &Context { is_read_only: true, ..*context };
    let relist = |copy::Chain { segments, later, .. }| {
        let listed =
            Manifest { segments, unused_count: 0, clean_shutdown: false, ..manifest.clone() };
        Ok(Some((without_end(listed, hints), later)))
    };
    let chain = match copy::find_chain(context, manifest, config, hints).await {
        Ok(Some(chain)) if chain.is_complete => return relist(chain),
        Err(OpenError::Corrupt(_)) => None,
        chain => chain?,
    };
    let mut scans = scan_listed(context, manifest, config, false, LossPolicy::Preview).await?;
    walk(&mut scans, manifest);
    let checkpoint = newest_checkpoint(context, &scans, hints).await?;
    let listed = collect_entries(&scans, checkpoint, (manifest.identity, config.validate_entry));
    match chain {
        Some(chain) if chain.last_index > listed.last_index() => relist(chain),
        _ if listed.entries.is_empty() && hints.checkpoint.is_some() => {
            Ok(Some((without_end(manifest.clone(), hints), Vec::new())))
        }
        _ => Ok(None),
    }
}

/// Like `scan_listed`, with loss accepted. If `salvage` rewrites the WAL, `manifest` is replaced.
pub async fn scan_salvaged(
    context: &Context<'_>,
    manifest_file: &mut ManifestFile,
    manifest: &mut Manifest,
    state: &mut WalState,
    hints: &RepairHints<'_>,
) -> Result<Vec<Scan>, OpenError> {
    let (path, loss) = (manifest_file.path().to_path_buf(), LossPolicy::Accept(hints));
    let mut later = Vec::new();
    match reconcile(context, manifest, &state.config, hints).await {
        Ok(Some(reconciled)) => (*manifest, later) = reconciled,
        // Ignore an unreadable block here: the scan below gets past it.
        Ok(None) | Err(OpenError::Corrupt(_)) => {}
        Err(OpenError::Io { source, .. }) if is_media_error(&source) => {}
        Err(error) => return Err(error),
    }
    state.revision_ceiling = RevisionCeiling::new(manifest.revision_ceiling);
    // Always assume loss: no watermark covers the last batch, so it can vanish undetected. Persist
    // the flag first, because zeroing unreadable blocks erases the evidence of the damage.
    (state.shortened, manifest.shortened) = (true, true);
    manifest_file.sync_slots(manifest).await.map_err(io_error(&path))?;
    manifest_file.write_both(manifest).await.map_err(io_error(&path))?;
    copy::keep(context, &later).await?;
    let direct = state.constants.direct;
    let mut scans = scan_listed(context, manifest, &state.config, direct, loss).await?;
    if let Some(rewritten) = salvage(context, &mut scans, manifest, state, hints).await? {
        manifest_file.write_both(&rewritten).await.map_err(io_error(&path))?;
        *manifest = rewritten;
        scans = scan_listed(context, manifest, &state.config, direct, loss).await?;
    }
    Ok(scans)
}
