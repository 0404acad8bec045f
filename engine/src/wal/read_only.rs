//! Recovers a WAL in memory only, for the commands that read a stopped member. Its directory may be
//! the last copy, or on a read-only mount, so no file is opened for writing.

use std::io::ErrorKind;
use std::path::Path;

use ringbolt_io::{Io, OpenFlags};

use crate::wal::files::{exists, io_error};
use crate::wal::manifest::{MANIFEST_FILE, ManifestFile};
use crate::wal::open::{Opened, checked, initial_state, lock_deadline, recovered, torn_tail};
use crate::wal::preview::scan_surviving;
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::load::scan_listed;
use crate::wal::recovery::resume::{Scanned, restore_segment};
use crate::wal::segment::lock;
use crate::wal::types::{Failure, OpenError, RepairHints, WalConfig};

/// Locks the WAL, and finds what `open::open` would. With `repair`, it finds what a repair would
/// keep. The WAL is returned as stopped (W7), and `Recovered::entries` is empty.
pub(super) async fn open(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    repair: Option<&RepairHints<'_>>,
) -> Result<Opened, OpenError> {
    if !exists(io, directory).await? {
        return Err(OpenError::Missing(directory.to_path_buf()));
    }
    let path = directory.join(MANIFEST_FILE);
    let file = io.disk().open(&path, OpenFlags::READ_DIRECT).await.map_err(io_error(&path))?;
    lock(io, &file, &path, lock_deadline(io)).await?;
    let (manifest_file, mut manifest) = ManifestFile::load(file, &path).await?;
    let mut state =
        initial_state(io, directory, config, &manifest, manifest.file_id, false).await?;
    let context = Context::reading(io, directory, config);
    let loss = repair.map_or(LossPolicy::Refuse, LossPolicy::Accept);
    let (scanned, mut content) = match repair {
        Some(hints) => scan_surviving(&context, &mut manifest, config, hints, true).await?,
        None => {
            let scans = scan_listed(&context, &manifest, config, false, loss).await?;
            checked(&context, scans, &manifest, loss).await?
        }
    };
    content.entries = Vec::new();
    let torn_tail = torn_tail(&manifest, loss, &scanned, &mut content);
    state.doubt = state.doubt.max(torn_tail.as_ref().and_then(|tail| tail.doubt));
    state.shortened |= repair.is_some();
    let Scanned { scans, .. } = scanned;
    // `Wal::reread` needs only the open file of each segment, and none of its batches.
    for scan in scans.into_iter().filter(|scan| scan.file.is_some()) {
        let segment = restore_segment(scan, 0, &mut state);
        state.sealed.push_back(segment);
    }
    let (kind, text) = (ErrorKind::ReadOnlyFilesystem, "it is open only for reading".to_owned());
    state.failure = Some(Failure { file: path, offset: None, kind, text });
    let recovered = recovered(&manifest, &state, content, torn_tail);
    Ok(Opened { state, manifest_file, recovered })
}
