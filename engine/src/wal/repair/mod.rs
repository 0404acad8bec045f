//! Repair of a corrupt WAL, for `ringbolt recover --accept-loss`.
//!
//! `rebuild` reconstructs a lost manifest from the segments. `salvage` rescues intact entries that
//! follow a corrupt batch. See `docs/decisions/recovery.md`.

mod rebuild;
mod salvage;

use std::path::Path;

use ringbolt_io::{File, Io, OpenFlags};

use crate::wal::files::{exists, io_error};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile};
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::load::scan_listed;
use crate::wal::recovery::scan::Scan;
pub(super) use crate::wal::repair::rebuild::rebuild;
use crate::wal::repair::salvage::salvage;
pub(super) use crate::wal::repair::salvage::salvageable;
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
    rebuild(io, directory, config, hints.identity).await?;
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
    let manifest = rebuild(io, directory, config, hints.identity).await?;
    let path = directory.join(MANIFEST_FILE);
    let mut manifest_file = ManifestFile::overwrite(file, &path);
    manifest_file.write_both(&manifest).await.map_err(io_error(&path))?;
    Ok((manifest_file, manifest))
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
    // Always assume loss: no watermark covers the last batch, so it can vanish undetected. Persist
    // the flag first, because zeroing unreadable blocks erases the evidence of the damage.
    (state.shortened, manifest.shortened) = (true, true);
    manifest_file.sync_slots(manifest).await.map_err(io_error(&path))?;
    manifest_file.write_both(manifest).await.map_err(io_error(&path))?;
    let direct = state.constants.direct;
    let mut scans = scan_listed(context, manifest, &state.config, direct, loss).await?;
    if let Some(rewritten) = salvage(context, &mut scans, manifest, state, hints).await? {
        manifest_file.write_both(&rewritten).await.map_err(io_error(&path))?;
        *manifest = rewritten;
        scans = scan_listed(context, manifest, &state.config, direct, loss).await?;
    }
    Ok(scans)
}
