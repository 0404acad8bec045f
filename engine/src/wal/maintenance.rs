//! The WAL maintenance task: prepares and releases segments, writes the manifest, and starts the
//! supply, reserve, disposal and reflink tasks.
//!
//! This task owns the manifest file, which serializes manifest writes. It runs off the commit path:
//! an append waits for it only if no segment is ready.

mod reflinks;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::limits::FREE_BYTES_UNKNOWN;
use ringbolt_io::{error_text, is_resource_shortage};

use crate::limits::WAL_SEGMENTS_SPARE;
use crate::space::truncate_file;
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile};
use crate::wal::pressure::SegmentPressure;
use crate::wal::segment::{FreeSegment, Segment, file_name, lock, open_file};
use crate::wal::shared::Shared;
use crate::wal::state::WalState;
use crate::wal::supply::start_supply_if_needed;
use crate::wal::types::{Failure, Mode, OpenError};

/// Runs until the WAL is closed or fails, then hands the manifest file back.
pub(super) async fn run(shared: Rc<Shared>) {
    let mut manifest_file =
        shared.manifest_file.borrow_mut().take().expect("there is one maintenance task per WAL");
    if let Err(error) = run_until_closed(&shared, &mut manifest_file).await {
        let path = manifest_file.path().to_path_buf();
        shared.fail(&path, &error);
    }
    *shared.manifest_file.borrow_mut() = Some(manifest_file);
}

/// An error stops the WAL (W7).
async fn run_until_closed(shared: &Rc<Shared>, manifest_file: &mut ManifestFile) -> io::Result<()> {
    let io = shared.io.clone();
    let (mut idle_since, mut last) = (io.now(), 0);
    if shared.state.borrow().config.mode != Mode::Memory && !shared.state.borrow().stopping {
        shared.reflinks.start(&io, "wal reflinks", reflinks::watch(shared.clone()));
    }
    loop {
        if shared.state.borrow().stopping || shared.state.borrow().failure.is_some() {
            return Ok(());
        }
        start_supply_if_needed(shared);
        shared.reserver.start_if_needed();
        shared.disposal.make_room_for(shared.state.borrow().sealed.len());
        shared.disposal.start_if_needed();
        // Prepare the next segment first, because appends may be waiting for it.
        let mut worked = prepare_next_segment(shared, manifest_file).await?;
        worked |= remove_sparse_segments(shared, manifest_file).await?;
        check_free_space(shared).await;
        worked |= release_segments(shared, manifest_file).await?;
        remove_released(shared).await;
        worked |= remove_surplus_segments(shared, manifest_file).await?;
        worked |= shrink_unused_segments(shared, manifest_file).await?;
        worked |= write_requested_manifest(shared, manifest_file).await?;
        if worked {
            idle_since = io.now();
            continue;
        }
        if !shared.state.borrow().has_unpersisted_watermark() {
            shared.wakeups.maintenance.notified().await;
            continue;
        }
        let (wait, newest) = {
            let state = shared.state.borrow();
            (state.config.manifest_idle_interval, state.last_sequence)
        };
        if last != newest {
            // The WAL is busy. The next batch header will carry the watermark, and a manifest write
            // would only delay that batch.
            (last, idle_since) = (newest, io.now());
        }
        let due = idle_since + wait;
        if io.now() >= due {
            let manifest = shared.state.borrow().manifest(0, None);
            manifest_file.write_both(&manifest).await?;
            shared.state.borrow_mut().manifest_watermark = manifest.watermark;
            shared.state.borrow_mut().trim_buffers();
            idle_since = io.now();
        } else {
            shared.idle_timer_armed.set(true);
            io.timeout(due - io.now(), shared.wakeups.maintenance.notified()).await;
            shared.idle_timer_armed.set(false);
        }
    }
}

/// Samples the free disk space, and checks whether the segments retained for backups take more than
/// half of what would be free without them. They are then released early: waiting for ENOSPC would
/// refuse writes, in other keyspaces too.
async fn check_free_space(shared: &Shared) {
    if shared.state.borrow().config.mode == Mode::Memory {
        return;
    }
    let free_bytes = shared.io.disk().free_bytes(&shared.directory).await;
    let mut state = shared.state.borrow_mut();
    state.disk_free_bytes = free_bytes.unwrap_or(FREE_BYTES_UNKNOWN).min(FREE_BYTES_UNKNOWN);
    let retained = state.obsolete_segments().filter(|_| state.backup_from.is_some());
    let retained_bytes: u64 = retained.map(|segment| segment.size).sum();
    state.backup_crowds_disk =
        retained_bytes > state.disk_free_bytes.saturating_sub(state.bytes_owed_to_reserve());
}

/// Releases the oldest segments. They leave the manifest before they are recycled or deleted.
async fn release_segments(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let count = shared.state.borrow().releasable_count();
    if count == 0 {
        return Ok(false);
    }
    let manifest = shared.state.borrow().manifest(count, None);
    manifest_file.write_both(&manifest).await?;
    {
        let mut state = shared.state.borrow_mut();
        state.manifest_watermark = state.manifest_watermark.max(manifest.watermark);
        let sizes = state.reusable_sizes();
        for _ in 0..count {
            let segment = state.sealed.pop_front().expect("only this task removes sealed segments");
            let free = FreeSegment { number: segment.number, size: segment.size };
            let is_usable = segment.size >= state.constants.segment_bytes_min;
            let is_wanted = sizes.contains(&segment.size) && !state.backup_crowds_disk;
            let is_needed = is_usable && state.unused_count() < WAL_SEGMENTS_SPARE;
            if (is_wanted || is_needed) && !state.sparse.contains(&segment.number) {
                state.free.push_back(free);
            } else {
                shared.released.borrow_mut().push(segment.path);
            }
        }
        if !state.has_pending() {
            // Drop the request for a large segment, because its proposal may be gone. A proposal
            // that still waits will ask again.
            state.large_segment_bytes.set(0);
        }
    }
    remove_released(shared).await;
    shared.wakeups.retry_supply.notify();
    shared.wakeups.notify_waiters();
    Ok(true)
}

async fn remove_released(shared: &Shared) {
    if !shared.keeps_released.get() || shared.state.borrow().needs_space() {
        remove_all(shared, &shared.released.take()).await;
    }
}

/// Deletes the unused segments that `reflinks` has marked, so that `supply` creates others. They
/// leave the manifest first.
async fn remove_sparse_segments(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let mut numbers = Vec::new();
    {
        let WalState { next, free, sparse, .. } = &mut *shared.state.borrow_mut();
        numbers.extend(next.take_if(|it| sparse.contains(&it.number)).map(|it| it.number));
        numbers.extend(free.iter().map(|it| it.number).filter(|it| sparse.contains(it)));
        free.retain(|it| !sparse.contains(&it.number));
    }
    if numbers.is_empty() {
        return Ok(false);
    }
    install_next_segment(shared, manifest_file, None).await?;
    let paths = numbers.into_iter().map(|number| shared.directory.join(file_name(number)));
    remove_all(shared, &paths.collect::<Vec<_>>()).await;
    Ok(true)
}

/// Deletes free segments beyond the spare ones, if the checkpoint reserve needs their space or the
/// state has shrunk so far that they will not be filled again. They leave the manifest first.
async fn remove_surplus_segments(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let mut paths = Vec::new();
    let manifest = {
        let mut state = shared.state.borrow_mut();
        let short = state.reserve_needs_segments();
        // Unless space is short, delete one surplus segment at a time: the others may be needed
        // again. Delete none while `keeps_released` is set, because a program that is copying the
        // directory may still need the segments that the last checkpoint released.
        let may_delete = shared.disposal.is_idle() && !shared.keeps_released.get();
        while state.unused_count() > WAL_SEGMENTS_SPARE
            && (short || (may_delete && paths.is_empty() && state.has_surplus()))
            && let Some(free) = state.free.pop_back()
        {
            paths.push(shared.directory.join(file_name(free.number)));
        }
        if paths.is_empty() {
            return Ok(false);
        }
        state.manifest(0, None)
    };
    manifest_file.write_both(&manifest).await?;
    {
        let mut state = shared.state.borrow_mut();
        state.manifest_watermark = state.manifest_watermark.max(manifest.watermark);
    }
    remove_all(shared, &paths).await;
    Ok(true)
}

/// Truncates unused segments to the minimum size if the checkpoint reserve needs their space;
/// otherwise large spare segments could block the checkpoint forever. They are left out of the
/// manifest meanwhile, so that a killed process's truncation cannot hit a segment in use.
async fn shrink_unused_segments(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let (large, next, min_size, manifest) = {
        let mut state = shared.state.borrow_mut();
        let min_size = state.new_segment_bytes_min();
        // Do not shrink while appends are pending: they were admitted on the basis of the current
        // segment sizes.
        if !state.reserve_needs_segments()
            || state.has_pending()
            || state.largest_unused_bytes() <= min_size
        {
            return Ok(false);
        }
        let (large, small) = state.free.iter().partition(|free| free.size > min_size);
        state.free = small;
        let large: VecDeque<FreeSegment> = large;
        // The prepared segment is truncated last and separately. With two unused segments, recovery
        // then finds one in the manifest at any moment.
        let next = if large.is_empty() { state.next.take() } else { None };
        (large, next, min_size, state.manifest(0, None))
    };
    manifest_file.write_both(&manifest).await?;
    for free in large {
        let path = shared.directory.join(file_name(free.number));
        if let Some(size) = truncate_segment(shared, &path, free.size, min_size).await {
            shared.state.borrow_mut().free.push_back(FreeSegment { size, ..free });
        }
    }
    let next = match next {
        Some(next) => {
            let size = truncate_segment(shared, &next.path, next.size, min_size).await;
            size.map(|size| Segment { size, ..next })
        }
        None => None,
    };
    install_next_segment(shared, manifest_file, next).await?;
    shared.wakeups.notify_space_freed();
    Ok(true)
}

/// Truncates an unused segment durably, so that the manifest may record the new size. Returns the
/// size, which is `before` if the truncation failed. If the sync failed the size is unknown: the
/// file is removed and `None` returned.
async fn truncate_segment(shared: &Shared, path: &Path, before: u64, after: u64) -> Option<u64> {
    let Ok(file) = truncate_file(&shared.io, path, after).await else {
        let wait = shared.state.borrow().config.retry_interval;
        shared.io.sleep(wait).await;
        return Some(before);
    };
    let Err(error) = file.sync().await else { return Some(after) };
    let error = error_text(&error);
    tracing::warn!(file = %path.display(), %error, "cannot truncate an unused WAL segment");
    remove_all(shared, &[path.to_path_buf()]).await;
    None
}

/// Deletes segments that the manifest no longer lists. The next open removes any that remain.
async fn remove_all(shared: &Shared, paths: &[PathBuf]) {
    for path in paths {
        if !shared.disposal.dispose(path).await
            && let Err(error) = shared.io.disk().remove(path).await
        {
            let error = error_text(&error);
            tracing::warn!(file = %path.display(), %error, "cannot remove a released WAL segment");
        }
    }
    if !paths.is_empty() && shared.state.borrow().needs_space_soon() {
        // A file system may free the blocks only when the removal is durable.
        let _ = shared.io.disk().sync_dir(&shared.directory).await;
        shared.wakeups.notify_space_freed();
    }
}

/// Prepares the next segment: opens and locks it, gives it a new salt and lists it in the manifest.
async fn prepare_next_segment(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let (free, direct) = {
        let mut state = shared.state.borrow_mut();
        let Some(free) = take_next_to_prepare(&mut state) else { return Ok(false) };
        (free, state.constants.direct)
    };
    let segment = match open_free(shared, free, direct).await {
        Ok(segment) => segment,
        // A free segment holds no data, so another can take its place. Someone may be deleting the
        // whole directory, and a failure here would end the process before it has noticed that.
        Err(OpenError::Io { file, source }) if source.kind() == io::ErrorKind::NotFound => {
            tracing::warn!(file = %file.display(), "a free WAL segment is missing");
            return Ok(true);
        }
        Err(OpenError::Io { source, .. })
            if shared.state.borrow().is_stalled() && !is_resource_shortage(&source) =>
        {
            return Err(source);
        }
        Err(error) => {
            tracing::warn!(%error, "cannot open a free WAL segment");
            shared.state.borrow_mut().free.push_back(free);
            let wait = shared.state.borrow().config.retry_interval;
            shared.io.sleep(wait).await;
            return Ok(true);
        }
    };
    install_next_segment(shared, manifest_file, Some(segment)).await?;
    Ok(true)
}

/// Takes the free segment to prepare next, if one is needed. If a large entry does not fit the
/// segment that is already prepared, a larger one replaces it. The smaller one has not been written
/// to, and so becomes free again.
fn take_next_to_prepare(state: &mut WalState) -> Option<FreeSegment> {
    let large = state.large_segment_bytes.get();
    let is_prepared = state.next.as_ref().is_some_and(|next| next.size >= large);
    if is_prepared || state.segment_pressure() == SegmentPressure::Full {
        return None;
    }
    let min_size = state.constants.segment_bytes_min;
    let first_of = |size: u64| state.free.iter().position(|free| free.size >= size);
    let at = match first_of(large.max(min_size)) {
        Some(at) => at,
        None if state.next.is_none() => first_of(min_size)?,
        None => return None,
    };
    let free = state.free.remove(at);
    if let Some(Segment { number, size, .. }) = state.next.take() {
        state.free.push_front(FreeSegment { number, size });
    }
    free
}

/// Writes a manifest that lists the free segments and `next`. Only then may `next` be written to.
async fn install_next_segment(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
    next: Option<Segment>,
) -> io::Result<()> {
    let manifest = shared.state.borrow().manifest(0, next.as_ref());
    manifest_file.write_both(&manifest).await?;
    let mut state = shared.state.borrow_mut();
    state.next = next.or(state.next.take());
    state.manifest_watermark = state.manifest_watermark.max(manifest.watermark);
    let stopping = state.stopping;
    drop(state);
    if !stopping {
        shared.submit();
        shared.wakeups.notify_waiters();
    }
    Ok(())
}

async fn open_free(shared: &Shared, free: FreeSegment, direct: bool) -> Result<Segment, OpenError> {
    let path = shared.directory.join(file_name(free.number));
    let file = open_file(&shared.io, &path, direct).await?;
    lock(&shared.io, &file, &path, shared.io.now()).await?;
    // Evict the pages of the previous generation, or every direct write would have to invalidate
    // them.
    file.evict().await;
    Ok(Segment::new_generation(&shared.io, free, file, path))
}

/// Serves the callers that wait in `Wal::write_manifest`.
async fn write_requested_manifest(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let wanted = shared.manifests_requested.get();
    if shared.manifests_written.get() >= wanted {
        return Ok(false);
    }
    let manifest = shared.state.borrow().manifest(0, None);
    manifest_file.write_both(&manifest).await?;
    shared.state.borrow_mut().manifest_watermark = manifest.watermark;
    shared.manifests_written.set(wanted);
    shared.wakeups.notify_waiters();
    Ok(true)
}

/// Writes the final manifest, with the clean-shutdown flag. All tasks must have ended.
pub(super) async fn write_clean_shutdown(shared: &Shared) -> Result<(), Failure> {
    let mut manifest_file = shared
        .manifest_file
        .borrow_mut()
        .take()
        .expect("the maintenance task returned the manifest file");
    if let Some(failure) = &shared.state.borrow().failure {
        return Err(failure.clone());
    }
    let manifest = {
        let mut state = shared.state.borrow_mut();
        state.drop_pending();
        assert_eq!(
            state.durable, state.last_sequence,
            "all batches are durable at a clean shutdown"
        );
        state.manifest(0, None)
    };
    let result = manifest_file.write_both(&Manifest { clean_shutdown: true, ..manifest }).await;
    result.map_err(|error| Failure {
        file: shared.directory.join(MANIFEST_FILE),
        offset: None,
        kind: error.kind(),
        text: error_text(&error),
    })
}
