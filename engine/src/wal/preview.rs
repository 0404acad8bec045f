//! Finds out what `Wal::accept_loss` would keep and discard, without writing to any file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ringbolt_io::{File, Io, OpenFlags, is_media_error};

use crate::corruption::Corruption;
use crate::limits::WAL_LOCK_WAIT_MS;
use crate::types::RaftIndex;
use crate::wal::format::BLOCK_BYTES;
use crate::wal::manifest::{MANIFEST_FILE, Manifest};
use crate::wal::open::{check, into_unrecoverable, lock_wal, read_manifest, torn_tail};
use crate::wal::recovery::context::{Context, LossPolicy};
use crate::wal::recovery::load::scan_listed;
use crate::wal::recovery::replay::{Content, replay};
use crate::wal::recovery::resume::Scanned;
use crate::wal::recovery::scan::{Scan, walk};
use crate::wal::repair::copy::{find_chain, is_copy};
use crate::wal::repair::{rebuild, reconcile, salvageable};
use crate::wal::segment::lock;
use crate::wal::types::{Checkpoint, Entry, Identity, OpenError, RepairHints, WalConfig};

/// What a repair would do.
#[derive(Debug)]
pub struct Preview {
    /// Why the WAL does not open; `None` if it does.
    pub damage: Option<OpenError>,
    /// Whether the WAL opens only without its last write, which may have been acknowledged.
    pub is_last_write_doubted: bool,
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
    /// Whether the manifest is lost and would be rebuilt. A rebuilt manifest cannot show that a
    /// segment was truncated or removed.
    pub is_manifest_lost: bool,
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
    let context = Context::reading(io, directory, config);
    let path = directory.join(MANIFEST_FILE);
    let locked = io.disk().open(&path, OpenFlags::READ).await.ok();
    if let Some(file) = &locked {
        lock(io, file, &path, io.now() + Duration::from_millis(WAL_LOCK_WAIT_MS)).await?;
    }
    let stored = read_manifest(io, directory).await;
    let is_manifest_lost = stored.is_err();
    let (mut manifest, damage) = match stored {
        Ok(manifest) => match check_all(&context, &manifest, config, hints).await {
            Err(error) if !is_damage(&error) => return Err(error),
            checked => (manifest, checked.err()),
        },
        Err(error) if is_damage(&error) => {
            (rebuild(io, directory, config, hints).await.map_err(into_unrecoverable)?, Some(error))
        }
        Err(error) => return Err(error),
    };
    let (scanned, mut content) =
        scan_surviving(&context, &mut manifest, config, hints, damage.is_some()).await?;
    let is_last_write_doubted = damage.is_none() && {
        let tail = torn_tail(&manifest, LossPolicy::Refuse, &scanned, &mut content);
        manifest.doubt.or(tail.and_then(|tail| tail.doubt)).is_some()
    };
    let Scanned { scans, walk: chain } = scanned;
    content.load_entries(io, &scans).await?;
    let last_kept = RaftIndex(content.last_index());
    let mut preview = Preview {
        damage,
        is_last_write_doubted,
        identity: manifest.identity,
        checkpoint: content.checkpoint,
        kept: content.entries,
        discarded: Vec::new(),
        unreadable: 0,
        is_end_missing: false,
        is_manifest_lost,
    };
    if preview.damage.is_some() {
        preview.count_loss(&scans, last_kept, chain.watermark.max(manifest.end_sequence));
        preview.is_end_missing |= !manifest.clean_shutdown && is_end_cut(&scans, &manifest);
    }
    Ok(preview)
}

/// Scans the segments past any damage, and finds the content that a repair would keep. `manifest`
/// is replaced if the repair would correct it.
pub(super) async fn scan_surviving(
    context: &Context<'_>,
    manifest: &mut Manifest,
    config: &WalConfig,
    hints: &RepairHints<'_>,
    is_damaged: bool,
) -> Result<(Scanned, Content), OpenError> {
    if is_damaged
        && !manifest.segments.is_empty()
        && let Some((reconciled, _)) = reconcile(context, manifest, config, hints).await?
    {
        *manifest = reconciled;
    }
    let mut scans = scan_listed(context, manifest, config, false, LossPolicy::Preview).await?;
    let walk = walk(&mut scans, manifest);
    let salvaged = match is_damaged {
        true => salvageable(context, &mut scans, manifest, config, hints).await?,
        false => None,
    };
    let content = salvaged.map_or_else(|| replay(&scans, &walk), Ok).map_err(into_unrecoverable)?;
    Ok((Scanned { scans, walk }, content))
}

impl Preview {
    /// Fills in what the repair would lose after `last_kept`: the discarded entries, the number of
    /// unreadable ones, and whether the end is missing. The batch with sequence number `durable` is
    /// known to have existed.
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

/// Whether the last segment with a batch, or a later one, is shorter than the manifest says.
/// Durable batches may then be lost unnoticed, because the watermarks that would prove it were cut
/// off with them.
fn is_end_cut(scans: &[Scan], manifest: &Manifest) -> bool {
    let last = scans.iter().rposition(|scan| !scan.contents.batches.is_empty()).unwrap_or(0);
    scans[last..].iter().any(|scan| {
        let whole_blocks = scan.file.as_ref().map_or(0, File::size_at_open) / BLOCK_BYTES as u64;
        let mut listed = manifest.segments.iter();
        listed.any(|it| it.number == scan.entry.number && u64::from(it.blocks) > whole_blocks)
    })
}

/// Whether `directory` holds a copy of a running WAL that does not open as it is (`repair::copy`).
///
/// # Errors
/// The manifest cannot be read, or the WAL is locked.
pub async fn is_uneven_copy(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
) -> Result<bool, OpenError> {
    let manifest = read_manifest(io, directory).await?;
    if !is_copy(io, directory, &manifest).await? {
        return Ok(false);
    }
    let _lock = lock_wal(io, directory).await?;
    // Read through the page cache, where a fresh copy still is. That is safe, because the answer
    // only decides whether to look further with direct reads.
    let context = Context { reads_cache: true, ..Context::reading(io, directory, config) };
    let checked = match scan_listed(&context, &manifest, config, false, LossPolicy::Refuse).await {
        Ok(mut scans) => check(&context, &manifest, &mut scans, LossPolicy::Refuse).await.map(drop),
        Err(error) => Err(error),
    };
    Ok(matches!(checked, Err(OpenError::Corrupt(_))))
}

/// Whether the WAL is a copy of a running one, of which `Wal::accept_loss` would give up only what
/// was written during the copying.
///
/// # Errors
/// A file cannot be read.
pub async fn is_complete_copy(
    io: &Io,
    directory: &Path,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<bool, OpenError> {
    let manifest = read_manifest(io, directory).await?;
    let context = Context::reading(io, directory, config);
    let chain = find_chain(&context, &manifest, config, hints);
    Ok(chain.await?.is_some_and(|chain| chain.is_complete && chain.is_proven))
}

/// Checks the WAL as an open would, and also fails if the WAL ends before the newest checkpoint.
async fn check_all(
    context: &Context<'_>,
    manifest: &Manifest,
    config: &WalConfig,
    hints: &RepairHints<'_>,
) -> Result<(), OpenError> {
    let mut scans = scan_listed(context, manifest, config, false, LossPolicy::Refuse).await?;
    let (walk, content) = check(context, manifest, &mut scans, LossPolicy::Refuse).await?;
    let last = content.last_index();
    let Some(newer) = hints.checkpoint.as_ref().filter(|it| it.index.0 > last) else {
        return Ok(());
    };
    let expected = format!("the entries up to the checkpoint {}", newer.file);
    Err(Corruption { expected, found: format!("no entry after {last}"), ..walk.stop }.into())
}

fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Corrupt(_) | OpenError::Missing(_) => true,
        OpenError::Io { source, .. } => is_media_error(source),
        _ => false,
    }
}
