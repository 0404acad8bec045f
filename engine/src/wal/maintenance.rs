//! What goes on beside the commit path: preparing and releasing segments, marks, zeroing, flushing.
//!
//! One task owns the mark file, so marks are written one after the other. Nothing here is on the
//! way of an acknowledgement, but for the flush that `NoFsync` owes a changed vote.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::{File, error_text, is_resource_shortage};

use crate::limits::WAL_SEGMENTS_SPARE;
use crate::wal::disposal::start_disposal_if_needed;
use crate::wal::headroom;
use crate::wal::manifest::{MANIFEST_FILE, ManifestFile};
use crate::wal::reservation::start_growth_if_needed;
use crate::wal::segment::{
    FreeSegment, Segment, file_name, largest_size_leaving, lock, open_file, shorten,
    zero_largest_fitting,
};
use crate::wal::types::{Failure, Mode, OpenError};
use crate::wal::writer::Inner;

/// Looks after segments and marks until the log is closed or fails.
pub(super) async fn run(inner: Rc<Inner>) {
    let mut manifest_file = inner.manifest_file.borrow_mut().take().expect("one keeper per log");
    if let Err(error) = run_until_closed(&inner, &mut manifest_file).await {
        let path = manifest_file.path().to_path_buf();
        inner.fail(&path, &error);
    }
    *inner.manifest_file.borrow_mut() = Some(manifest_file);
}

/// # Errors
/// Of a mark: the log has failed (W7).
async fn run_until_closed(inner: &Rc<Inner>, manifest_file: &mut ManifestFile) -> io::Result<()> {
    let io = inner.io.clone();
    let (mut idle_since, mut last) = (io.now(), 0);
    loop {
        if inner.state.borrow().stopping || inner.state.borrow().failure.is_some() {
            return Ok(());
        }
        start_zeroing_if_needed(inner);
        start_growth_if_needed(inner);
        start_disposal_if_needed(inner);
        let mut worked = release_segments(inner, manifest_file).await?;
        worked |= remove_surplus_segments(inner, manifest_file).await?;
        worked |= prepare_next_segment(inner, manifest_file).await?;
        worked |= shrink_unused_segments(inner, manifest_file).await?;
        worked |= write_requested_manifest(inner, manifest_file).await?;
        if worked {
            idle_since = io.now();
            continue;
        }
        if !inner.state.borrow().has_unpersisted_watermark() {
            inner.maintenance_notify.notified().await;
            continue;
        }
        let (wait, newest) = {
            let state = inner.state.borrow();
            (state.config.manifest_idle_interval, state.last_sequence)
        };
        if last != newest {
            // Somebody writes: the next batch vouches for this one, and a mark would be in its way.
            (last, idle_since) = (newest, io.now());
        }
        let due = idle_since + wait;
        if io.now() >= due {
            let manifest = inner.state.borrow().manifest(0, None);
            manifest_file.write_both(&manifest).await?;
            inner.state.borrow_mut().manifest_watermark = manifest.watermark;
            idle_since = io.now();
        } else {
            inner.idle_timer_armed.set(true);
            io.timeout(due - io.now(), inner.maintenance_notify.notified()).await;
            inner.idle_timer_armed.set(false);
        }
    }
}

/// Takes the oldest segments out of the log: first out of the mark, then out of use.
async fn release_segments(inner: &Rc<Inner>, manifest_file: &mut ManifestFile) -> io::Result<bool> {
    let count = inner.state.borrow().releasable_count();
    if count == 0 {
        return Ok(false);
    }
    let manifest = inner.state.borrow().manifest(count, None);
    manifest_file.write_both(&manifest).await?;
    let mut stale = Vec::new();
    {
        let mut state = inner.state.borrow_mut();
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
    remove_all(inner, &stale).await;
    inner.notify_waiters();
    Ok(true)
}

/// Removes free segments beyond the spare ones when the next checkpoint finds no space without
/// them, or when a larger state left more than the log ever fills again: first out of the mark,
/// then off the disk.
async fn remove_surplus_segments(
    inner: &Rc<Inner>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let mut paths = Vec::new();
    let manifest = {
        let mut state = inner.state.borrow_mut();
        let short = state.reserve_needs_segments();
        // A surplus goes one by one: until its turn a segment may be of use again.
        let disposal_is_idle = inner.disposed.borrow().is_empty();
        while state.unused_count() > WAL_SEGMENTS_SPARE
            && (short || (disposal_is_idle && paths.is_empty() && state.has_surplus()))
            && let Some(free) = state.free.pop_back()
        {
            paths.push(inner.directory.join(file_name(free.number)));
        }
        if paths.is_empty() {
            return Ok(false);
        }
        state.manifest(0, None)
    };
    manifest_file.write_both(&manifest).await?;
    {
        let mut state = inner.state.borrow_mut();
        state.manifest_watermark = state.manifest_watermark.max(manifest.watermark);
    }
    remove_all(inner, &paths).await;
    Ok(true)
}

/// Cuts unused segments down to the least size when the next checkpoint finds no space without what
/// they hold: large ones, left from a better time, would keep it waiting for ever. They are in no
/// mark meanwhile, so that nothing a process that died still does can touch one in use.
async fn shrink_unused_segments(
    inner: &Rc<Inner>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let (large, next, min_size, manifest) = {
        let mut state = inner.state.borrow_mut();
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
        let path = inner.directory.join(file_name(free.number));
        if let Some(size) = truncate_segment(inner, &path, free.size, min_size).await {
            inner.state.borrow_mut().free.push_back(FreeSegment { size, ..free });
        }
    }
    let next = match next {
        Some(next) => {
            let size = truncate_segment(inner, &next.path, next.size, min_size).await;
            size.map(|size| Segment { size, ..next })
        }
        None => None,
    };
    install_next_segment(inner, manifest_file, next).await?;
    Ok(true)
}

/// Cuts an unused segment, durably: a mark may say so. Gives its size, `before` where the system
/// refuses; `None` when nobody can tell and the file was removed.
async fn truncate_segment(inner: &Inner, path: &Path, before: u64, after: u64) -> Option<u64> {
    let Ok(file) = shorten(&inner.io, path, after).await else {
        let wait = inner.state.borrow().config.retry_interval;
        inner.io.sleep(wait).await;
        return Some(before);
    };
    let Err(error) = file.sync().await else { return Some(after) };
    let error = error_text(&error);
    tracing::warn!(file = %path.display(), %error, "an unused segment was not cut");
    remove_all(inner, &[path.to_path_buf()]).await;
    None
}

/// Removes segments that no mark lists. A file that stays is found at the next open.
async fn remove_all(inner: &Inner, paths: &[PathBuf]) {
    for path in paths {
        if !inner.dispose(path).await
            && let Err(error) = inner.io.disk().remove(path).await
        {
            let error = error_text(&error);
            tracing::warn!(file = %path.display(), %error, "a released segment was not removed");
        }
    }
}

/// Makes the next segment ready: opened, locked, salted, named in the mark.
async fn prepare_next_segment(
    inner: &Rc<Inner>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let (free, direct) = {
        let mut state = inner.state.borrow_mut();
        if state.config.mode == Mode::Memory || state.next.is_some() || state.list_is_full() {
            return Ok(false);
        }
        let min_size = state.constants.segment_bytes_min;
        let Some(at) = state.free.iter().position(|free| free.size >= min_size) else {
            return Ok(false);
        };
        (state.free.remove(at).expect("looked at"), state.constants.direct)
    };
    let segment = match open_free(inner, free, direct).await {
        Ok(segment) => segment,
        Err(OpenError::Io { source, .. })
            if inner.state.borrow().is_stalled() && !is_resource_shortage(&source) =>
        {
            return Err(source);
        }
        Err(error) => {
            tracing::warn!(%error, "a free segment could not be opened");
            inner.state.borrow_mut().free.push_back(free);
            let wait = inner.state.borrow().config.retry_interval;
            inner.io.sleep(wait).await;
            return Ok(true);
        }
    };
    install_next_segment(inner, manifest_file, Some(segment)).await?;
    Ok(true)
}

/// Names the free segments in a mark and `next` among them: from then on it may be written to.
async fn install_next_segment(
    inner: &Rc<Inner>,
    manifest_file: &mut ManifestFile,
    next: Option<Segment>,
) -> io::Result<()> {
    let manifest = inner.state.borrow().manifest(0, next.as_ref());
    manifest_file.write_both(&manifest).await?;
    let mut state = inner.state.borrow_mut();
    state.next = next.or(state.next.take());
    state.manifest_watermark = state.manifest_watermark.max(manifest.watermark);
    let stopping = state.stopping;
    drop(state);
    if !stopping {
        inner.submit();
        inner.notify_waiters();
    }
    Ok(())
}

async fn open_free(inner: &Inner, free: FreeSegment, direct: bool) -> Result<Segment, OpenError> {
    let path = inner.directory.join(file_name(free.number));
    let file = open_file(&inner.io, &path, direct).await?;
    lock(&inner.io, &file, &path, inner.io.now()).await?;
    Ok(Segment::new_generation(&inner.io, free, file, path))
}

/// Writes a mark when somebody waits for one.
async fn write_requested_manifest(
    inner: &Rc<Inner>,
    manifest_file: &mut ManifestFile,
) -> io::Result<bool> {
    let wanted = inner.manifests_requested.get();
    if inner.manifests_written.get() >= wanted {
        return Ok(false);
    }
    let manifest = inner.state.borrow().manifest(0, None);
    manifest_file.write_both(&manifest).await?;
    inner.state.borrow_mut().manifest_watermark = manifest.watermark;
    inner.manifests_written.set(wanted);
    inner.notify_waiters();
    Ok(true)
}

/// Starts the zeroing of a segment when fewer than the spare ones are there. One at a time.
fn start_zeroing_if_needed(inner: &Rc<Inner>) {
    let state = inner.state.borrow();
    let enough = state.config.mode == Mode::Memory || state.unused_count() >= WAL_SEGMENTS_SPARE;
    if enough {
        return;
    }
    drop(state);
    inner.zeroing.start(&inner.io, "wal zeroing", zero_segment(inner.clone()));
}

/// Zeroes one segment, a smaller one where there is no room for the usual size. A full disk is
/// waited for: it never stops the log, only ordinary writes. A broken one stops it once there is
/// no other segment to write to (W7).
async fn zero_segment(inner: Rc<Inner>) {
    let (number, wait) = {
        let mut state = inner.state.borrow_mut();
        state.next_number += 1;
        (state.next_number - 1, state.config.retry_interval)
    };
    let path = inner.directory.join(file_name(number));
    let size = loop {
        match zero_beside_reserve(&inner, &path).await {
            Ok(size) => break size,
            Err(error) => {
                let mut state = inner.state.borrow_mut();
                if !state.zeroing_failed {
                    let error = error_text(&error);
                    tracing::warn!(file = %path.display(), %error, "no room for a segment");
                }
                state.zeroing_failed = true;
                if state.is_stalled() && state.free.is_empty() && !is_resource_shortage(&error) {
                    drop(state);
                    inner.fail(&path, &error);
                    return;
                }
            }
        }
        inner.maintenance_notify.notify();
        inner.notify_waiters();
        inner.io.sleep(wait).await;
        let mut state = inner.state.borrow_mut();
        if state.unused_count() >= WAL_SEGMENTS_SPARE {
            // A checkpoint gave some back meanwhile.
            state.zeroing_failed = false;
            return;
        }
    };
    // A start on a full disk may have used the headroom; there is space again.
    let headroom_bytes = headroom::bytes(&inner.state.borrow());
    headroom::reserve(&inner.io, &inner.directory, headroom_bytes).await;
    let mut state = inner.state.borrow_mut();
    state.zeroing_failed = false;
    state.free.push_back(FreeSegment { number, size });
    drop(state);
    inner.maintenance_notify.notify();
    inner.notify_waiters();
}

/// Zeroes a segment in the space that the reserve leaves; gives its size.
async fn zero_beside_reserve(inner: &Inner, path: &Path) -> io::Result<u64> {
    let (sizes, kept) = {
        let state = inner.state.borrow();
        let kept = state.bytes_owed_to_reserve();
        ((state.next_segment_bytes(), state.new_segment_bytes_min()), kept)
    };
    // The reserve of the next checkpoint comes first: it has yet to find its space.
    let (size, fits) = largest_size_leaving(&inner.io, &inner.directory, sizes, kept).await?;
    if !fits {
        return Err(io::ErrorKind::StorageFull.into());
    }
    zero_largest_fitting(&inner.io, path, (size, sizes.1)).await
}

/// Flushes a `NoFsync` log: every interval, and at once for what asked for it.
pub(super) async fn run_flusher(inner: Rc<Inner>) {
    loop {
        let (dirty, stop) = {
            let state = inner.state.borrow();
            (state.completed > state.durable, state.stopping || state.failure.is_some())
        };
        if stop {
            return;
        }
        if !dirty {
            inner.flush_notify.notified().await;
            continue;
        }
        let due = inner.io.now() + inner.state.borrow().config.flush_interval;
        while inner.io.now() < due {
            if inner.state.borrow().flush_is_urgent() || inner.state.borrow().stopping {
                break;
            }
            inner.io.timeout(due - inner.io.now(), inner.flush_notify.notified()).await;
        }
        flush_now(&inner).await;
    }
}

/// Makes every completed batch durable.
pub(super) async fn flush_now(inner: &Inner) {
    let (target, files) = {
        let state = inner.state.borrow();
        let durable = state.durable;
        let in_use = state.sealed.iter().chain(&state.active);
        let dirty = in_use.filter(|segment| segment.last_sequence > durable);
        let files: Vec<(File, PathBuf)> =
            dirty.map(|segment| (segment.file.clone(), segment.path.clone())).collect();
        (state.completed, files)
    };
    for (file, path) in files {
        if let Err(error) = file.sync().await {
            inner.fail(&path, &error);
            return;
        }
    }
    let mut state = inner.state.borrow_mut();
    if state.failure.is_none() && target > state.durable {
        state.advance_durable(target);
    }
    drop(state);
    inner.maintenance_notify.notify();
    inner.notify_waiters();
}

/// The last mark of a log in order. Every task has ended.
pub(super) async fn write_clean_shutdown(inner: &Inner) -> Result<(), Failure> {
    let mut manifest_file =
        inner.manifest_file.borrow_mut().take().expect("the keeper gave the marks back");
    if let Some(failure) = &inner.state.borrow().failure {
        return Err(failure.clone());
    }
    let manifest = {
        let mut state = inner.state.borrow_mut();
        state.drop_pending();
        assert_eq!(state.durable, state.last_sequence, "a clean log is durable to its end");
        state.manifest(0, None)
    };
    let result = manifest_file
        .write_both(&super::manifest::Manifest { clean_shutdown: true, ..manifest })
        .await;
    result.map_err(|error| Failure {
        file: inner.directory.join(MANIFEST_FILE),
        offset: None,
        kind: error.kind(),
        text: error_text(&error),
    })
}
