//! What goes on beside the commit path: preparing and releasing segments, marks, zeroing, flushing.
//!
//! One task owns the mark file, so marks are written one after the other. Nothing here is on the
//! way of an acknowledgement, but for the flush that `NoFsync` owes a changed vote.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::{error_text, is_resource_shortage};

use crate::limits::WAL_SEGMENTS_SPARE;
use crate::space::truncate_file;
use crate::wal::manifest::{MANIFEST_FILE, Manifest, ManifestFile};
use crate::wal::pressure::SegmentPressure;
use crate::wal::segment::{FreeSegment, Segment, file_name, lock, open_file};
use crate::wal::shared::Shared;
use crate::wal::types::{Failure, Mode, OpenError};
use crate::wal::zeroing::start_zeroing_if_needed;

/// Looks after segments and marks until the log is closed or fails.
pub(super) async fn run(shared: Rc<Shared>) {
    let mut manifest_file = shared.manifest_file.borrow_mut().take().expect("one keeper per log");
    if let Err(error) = run_until_closed(&shared, &mut manifest_file).await {
        let path = manifest_file.path().to_path_buf();
        shared.fail(&path, &error);
    }
    *shared.manifest_file.borrow_mut() = Some(manifest_file);
}

/// # Errors
/// Of a mark: the log has failed (W7).
async fn run_until_closed(shared: &Rc<Shared>, manifest_file: &mut ManifestFile) -> io::Result<()> {
    let io = shared.io.clone();
    let (mut idle_since, mut last) = (io.now(), 0);
    loop {
        if shared.state.borrow().stopping || shared.state.borrow().failure.is_some() {
            return Ok(());
        }
        start_zeroing_if_needed(shared);
        shared.reserver.start_if_needed();
        shared.disposal.start_if_needed();
        let mut worked = release_segments(shared, manifest_file).await?;
        worked |= remove_surplus_segments(shared, manifest_file).await?;
        worked |= prepare_next_segment(shared, manifest_file).await?;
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
            // Somebody writes: the next batch vouches for this one, and a mark would be in its way.
            (last, idle_since) = (newest, io.now());
        }
        let due = idle_since + wait;
        if io.now() >= due {
            let manifest = shared.state.borrow().manifest(0, None);
            manifest_file.write_both(&manifest).await?;
            shared.state.borrow_mut().manifest_watermark = manifest.watermark;
            idle_since = io.now();
        } else {
            shared.idle_timer_armed.set(true);
            io.timeout(due - io.now(), shared.wakeups.maintenance.notified()).await;
            shared.idle_timer_armed.set(false);
        }
    }
}

/// Takes the oldest segments out of the log: first out of the mark, then out of use.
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
    let mut stale = Vec::new();
    {
        let mut state = shared.state.borrow_mut();
        state.manifest_watermark = state.manifest_watermark.max(manifest.watermark);
        let wanted = state.next_segment_bytes();
        for _ in 0..count {
            let segment = state.sealed.pop_front().expect("only this task takes segments out");
            let free = FreeSegment { number: segment.number, size: segment.size };
            // One too small for the largest entry is never written to again.
            let is_usable = segment.size >= state.constants.segment_bytes_min;
            if segment.size >= wanted || (is_usable && state.unused_count() < WAL_SEGMENTS_SPARE) {
                state.free.push_back(free);
            } else {
                stale.push(segment.path);
            }
        }
    }
    remove_all(shared, &stale).await;
    shared.wakeups.notify_waiters();
    Ok(true)
}

/// Removes free segments beyond the spare ones when the next checkpoint finds no space without
/// them, or when a larger state left more than the log ever fills again: first out of the mark,
/// then off the disk.
async fn remove_surplus_segments(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let mut paths = Vec::new();
    let manifest = {
        let mut state = shared.state.borrow_mut();
        let short = state.reserve_needs_segments();
        // A surplus goes one by one: until its turn a segment may be of use again.
        let disposal_is_idle = shared.disposal.is_idle();
        while state.unused_count() > WAL_SEGMENTS_SPARE
            && (short || (disposal_is_idle && paths.is_empty() && state.has_surplus()))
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

/// Cuts unused segments down to the least size when the next checkpoint finds no space without what
/// they hold: large ones, left from a better time, would keep it waiting for ever. They are in no
/// mark meanwhile, so that nothing a process that died still does can touch one in use.
async fn shrink_unused_segments(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let (large, next, min_size, manifest) = {
        let mut state = shared.state.borrow_mut();
        let min_size = state.new_segment_bytes_min();
        // What waits was promised a place in them.
        if !state.reserve_needs_segments()
            || state.has_pending()
            || state.largest_unused_bytes() <= min_size
        {
            return Ok(false);
        }
        let (large, small) = state.free.iter().partition(|free| free.size > min_size);
        state.free = small;
        let large: VecDeque<FreeSegment> = large;
        // After the others: a start finds an unused segment at any time, if there are two.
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
    Ok(true)
}

/// Cuts an unused segment, durably: a mark may say so. Gives its size, `before` where the system
/// refuses; `None` when nobody can tell and the file was removed.
async fn truncate_segment(shared: &Shared, path: &Path, before: u64, after: u64) -> Option<u64> {
    let Ok(file) = truncate_file(&shared.io, path, after).await else {
        let wait = shared.state.borrow().config.retry_interval;
        shared.io.sleep(wait).await;
        return Some(before);
    };
    let Err(error) = file.sync().await else { return Some(after) };
    let error = error_text(&error);
    tracing::warn!(file = %path.display(), %error, "an unused segment was not cut");
    remove_all(shared, &[path.to_path_buf()]).await;
    None
}

/// Removes segments that no mark lists. A file that stays is found at the next open.
async fn remove_all(shared: &Shared, paths: &[PathBuf]) {
    for path in paths {
        if !shared.disposal.dispose(path).await
            && let Err(error) = shared.io.disk().remove(path).await
        {
            let error = error_text(&error);
            tracing::warn!(file = %path.display(), %error, "a released segment was not removed");
        }
    }
}

/// Makes the next segment ready: opened, locked, salted, named in the mark.
async fn prepare_next_segment(
    shared: &Rc<Shared>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let (free, direct) = {
        let mut state = shared.state.borrow_mut();
        if state.config.mode == Mode::Memory
            || state.next.is_some()
            || state.segment_pressure() == SegmentPressure::Full
        {
            return Ok(false);
        }
        let min_size = state.constants.segment_bytes_min;
        let Some(at) = state.free.iter().position(|free| free.size >= min_size) else {
            return Ok(false);
        };
        (state.free.remove(at).expect("looked at"), state.constants.direct)
    };
    let segment = match open_free(shared, free, direct).await {
        Ok(segment) => segment,
        Err(OpenError::Io { source, .. })
            if shared.state.borrow().is_stalled() && !is_resource_shortage(&source) =>
        {
            return Err(source);
        }
        Err(error) => {
            tracing::warn!(%error, "a free segment could not be opened");
            shared.state.borrow_mut().free.push_back(free);
            let wait = shared.state.borrow().config.retry_interval;
            shared.io.sleep(wait).await;
            return Ok(true);
        }
    };
    install_next_segment(shared, manifest_file, Some(segment)).await?;
    Ok(true)
}

/// Names the free segments in a mark and `next` among them: from then on it may be written to.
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
    Ok(Segment::new_generation(&shared.io, free, file, path))
}

/// Writes a mark when somebody waits for one.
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

/// The last mark of a log in order. Every task has ended.
pub(super) async fn write_clean_shutdown(shared: &Shared) -> Result<(), Failure> {
    let mut manifest_file =
        shared.manifest_file.borrow_mut().take().expect("the keeper gave the marks back");
    if let Some(failure) = &shared.state.borrow().failure {
        return Err(failure.clone());
    }
    let manifest = {
        let mut state = shared.state.borrow_mut();
        state.drop_pending();
        assert_eq!(state.durable, state.last_sequence, "a clean log is durable to its end");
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
