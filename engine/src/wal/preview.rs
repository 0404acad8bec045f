//! Finds out what `Wal::accept_loss` would keep and discard, without writing to any file.

use std::collections::BTreeMap;
use std::path::Path;

use ringbolt_io::{Io, OpenFlags, is_media_error};

use crate::types::RaftIndex;
use crate::wal::files::{exists, io_error};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile};
use crate::wal::open::refuse_loss;
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::load::scan_listed;
use crate::wal::recovery::replay::replay;
use crate::wal::recovery::scan::{Scan, walk};
use crate::wal::recovery::unlisted::refuse_later_segments;
use crate::wal::repair::{rebuild, salvageable};
use crate::wal::types::{Checkpoint, Entry, Identity, OpenError, RepairHints, WalConfig};

/// What a repair would do.
#[derive(Debug)]
pub struct Preview {
    /// Why the WAL does not open; `None` if it does.
    pub damage: Option<OpenError>,
    /// The member that the WAL belongs to.
    pub identity: Identity,
    /// The checkpoint that the kept entries follow.
    pub checkpoint: Option<Checkpoint>,
    /// The entries that would be kept.
    pub kept: Vec<Entry>,
    /// The intact entries that would be discarded, because one before them is lost.
    pub discarded: Vec<Entry>,
    /// The number of later entries that are known to have existed, but are unreadable.
    pub unreadable: u64,
    /// Whether the end of the WAL is missing, so that more entries may have existed.
    pub is_end_missing: bool,
}

/// Previews the repair of the WAL in `directory`.
///
/// # Errors
/// As `Wal::accept_loss`. A block that the disk cannot read is `Corrupt`, because only the repair
/// may overwrite it.
pub async fn preview(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<Preview, OpenError> {
    let (manifest, mut damage) = match load_manifest(io, directory).await {
        Ok(manifest) => (manifest, None),
        Err(error) if is_damage(&error) => {
            (rebuild(io, directory, config, hints.identity).await?, Some(error))
        }
        Err(error) => return Err(error),
    };
    let checkpoint_directory = config.checkpoint_directory(directory);
    let context = Context {
        io,
        directory,
        checkpoint_directory,
        lock_deadline: io.now(),
        is_read_only: true,
    };
    let scan = |loss| scan_listed(&context, &manifest, config, false, loss);
    let mut scans = match scan(LossPolicy::Refuse).await {
        Err(error) if is_damage(&error) => {
            damage.get_or_insert(error);
            scan(LossPolicy::Preview).await?
        }
        scans => scans?,
    };
    let chain = walk(&mut scans, &manifest);
    let chained = replay(&scans, &chain);
    damage = damage.or(refuse_loss(&chain, &manifest, LossPolicy::Refuse).err());
    damage = damage.or(refuse_later_segments(&context, &manifest, &chain).await.err());
    let mut content = match chained {
        Ok(content) if damage.is_none() => content,
        chained => {
            let salvaged = salvageable(&context, &mut scans, &manifest, config, hints).await?;
            match (salvaged, chained) {
                (Some(content), chained) => {
                    damage = damage.or(chained.err());
                    content
                }
                (None, chained) => chained?,
            }
        }
    };
    content.load_entries(io, &scans).await?;
    let last_kept = RaftIndex(content.last_index());
    let mut preview = Preview {
        damage,
        identity: manifest.identity,
        checkpoint: content.checkpoint,
        kept: content.entries,
        discarded: Vec::new(),
        unreadable: 0,
        is_end_missing: false,
    };
    if preview.damage.is_some() {
        preview.count_loss(&scans, last_kept, chain.watermark.max(manifest.end_sequence));
        preview.is_end_missing |= !manifest.clean_shutdown && is_end_cut(&scans, &manifest);
    }
    Ok(preview)
}

impl Preview {
    /// Collects the evidence of entries after `last_kept`. Batch `durable` did exist.
    fn count_loss(&mut self, scans: &[Scan], last_kept: RaftIndex, durable: u64) {
        let mut batches: Vec<_> = scans.iter().flat_map(|scan| &scan.contents.batches).collect();
        batches.sort_by_key(|(_, batch)| (batch.header.sequence, batch.header.epoch));
        let mut later = BTreeMap::new();
        for entry in batches.iter().flat_map(|(_, batch)| &batch.entries) {
            // An entry replaces those at its index and above.
            later.split_off(&entry.index);
            if entry.index > last_kept {
                later.insert(entry.index, entry.clone());
            }
        }
        let committed = scans.iter().flat_map(Scan::headers).map(|it| it.hard_state.commit);
        let last = committed.chain(later.keys().next_back().copied()).fold(last_kept, Ord::max);
        self.unreadable = last.0 - last_kept.0 - later.len() as u64;
        self.discarded = later.into_values().collect();
        self.is_end_missing = batches.last().map_or(0, |(_, it)| it.header.sequence) < durable;
    }
}

/// Whether the last segment with a batch, or a later one, is shorter than the manifest says. The
/// batches that were cut off took the evidence of their own durability with them.
fn is_end_cut(scans: &[Scan], manifest: &Manifest) -> bool {
    let last = scans.iter().rposition(|scan| !scan.contents.batches.is_empty()).unwrap_or(0);
    scans[last..].iter().any(|scan| {
        let mut listed = manifest.segments.iter();
        listed.any(|it| it.number == scan.entry.number && it.blocks > scan.entry.blocks)
    })
}

async fn load_manifest(io: &Io, directory: &Path) -> Result<Manifest, OpenError> {
    if !exists(io, directory).await? {
        return Err(OpenError::Missing(directory.to_path_buf()));
    }
    let path = directory.join(MANIFEST_FILE);
    let file = io.disk().open(&path, OpenFlags::READ).await.map_err(io_error(&path))?;
    Ok(ManifestFile::load(file, &path).await?.1)
}

fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Corrupt(_) | OpenError::Missing(_) => true,
        OpenError::Io { source, .. } => is_media_error(source),
        _ => false,
    }
}
