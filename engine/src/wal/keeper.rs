//! What goes on beside the commit path: preparing and releasing segments, marks, zeroing, flushing.
//!
//! One task owns the mark file, so marks are written one after the other. Nothing here is on the
//! way of an acknowledgement, but for the flush that `NoFsync` owes a changed vote.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::{File, is_shortage, plain};

use crate::limits::WAL_SEGMENTS_SPARE;
use crate::wal::disposal::cut_when_disposed;
use crate::wal::headroom;
use crate::wal::mark::{MARK_FILE, MarkFile};
use crate::wal::room::grow_when_short;
use crate::wal::segment::{
    Free, Segment, file_name, lock, open_file, shorten, size_beside, zero_what_fits,
};
use crate::wal::types::{Failure, Mode, OpenError};
use crate::wal::writer::Inner;

/// Looks after segments and marks until the log is closed or fails.
pub(super) async fn keep(inner: Rc<Inner>) {
    let mut marks = inner.marks.borrow_mut().take().expect("one keeper per log");
    if let Err(error) = keep_until_closed(&inner, &mut marks).await {
        let path = marks.path().to_path_buf();
        inner.fail(&path, &error);
    }
    *inner.marks.borrow_mut() = Some(marks);
}

/// # Errors
/// Of a mark: the log has failed (W7).
async fn keep_until_closed(inner: &Rc<Inner>, marks: &mut MarkFile) -> io::Result<()> {
    let io = inner.io.clone();
    let (mut idle_since, mut last) = (io.now(), 0);
    loop {
        if inner.log.borrow().stopping || inner.log.borrow().failure.is_some() {
            return Ok(());
        }
        zero_when_short(inner);
        grow_when_short(inner);
        cut_when_disposed(inner);
        let mut worked = release(inner, marks).await?;
        worked |= give_up_spare(inner, marks).await?;
        worked |= prepare(inner, marks).await?;
        worked |= shrink_unused(inner, marks).await?;
        worked |= mark_when_wanted(inner, marks).await?;
        if worked {
            idle_since = io.now();
            continue;
        }
        if !inner.log.borrow().is_idle_unmarked() {
            inner.keep.heard().await;
            continue;
        }
        let (wait, newest) = {
            let log = inner.log.borrow();
            (log.config.mark_idle, log.last_sequence)
        };
        if last != newest {
            // Somebody writes: the next batch vouches for this one, and a mark would be in its way.
            (last, idle_since) = (newest, io.now());
        }
        let due = idle_since + wait;
        if io.now() >= due {
            let mark = inner.log.borrow().mark(0, None);
            marks.write_both(&mark).await?;
            inner.log.borrow_mut().marked = mark.watermark;
            idle_since = io.now();
        } else {
            inner.mark_is_due.set(true);
            io.timeout(due - io.now(), inner.keep.heard()).await;
            inner.mark_is_due.set(false);
        }
    }
}

/// Takes the oldest segments out of the log: first out of the mark, then out of use.
async fn release(inner: &Rc<Inner>, marks: &mut MarkFile) -> io::Result<bool> {
    let count = inner.log.borrow().releasable();
    if count == 0 {
        return Ok(false);
    }
    let mark = inner.log.borrow().mark(count, None);
    marks.write_both(&mark).await?;
    let mut stale = Vec::new();
    {
        let mut log = inner.log.borrow_mut();
        log.marked = log.marked.max(mark.watermark);
        let wanted = log.zero_size();
        for _ in 0..count {
            let segment = log.sealed.pop_front().expect("only this task takes segments out");
            let free = Free { number: segment.number, size: segment.size };
            // One too small for the largest entry is never written to again.
            let is_of_use = segment.size >= log.constant.segment_bytes_min;
            if segment.size >= wanted || (is_of_use && log.unused() < WAL_SEGMENTS_SPARE) {
                log.free.push_back(free);
            } else {
                stale.push(segment.path);
            }
        }
    }
    remove_all(inner, &stale).await;
    inner.tell();
    Ok(true)
}

/// Removes free segments beyond the spare ones when the next checkpoint finds no space without
/// them, or when a larger state left more than the log ever fills again: first out of the mark,
/// then off the disk.
async fn give_up_spare(inner: &Rc<Inner>, marks: &mut MarkFile) -> io::Result<bool> {
    let mut paths = Vec::new();
    let mark = {
        let mut log = inner.log.borrow_mut();
        let short = log.reserve_needs_segments();
        // A surplus goes one by one: until its turn a segment may be of use again.
        let is_its_turn = inner.disposed.borrow().is_empty();
        while log.unused() > WAL_SEGMENTS_SPARE
            && (short || (is_its_turn && paths.is_empty() && log.has_surplus()))
            && let Some(free) = log.free.pop_back()
        {
            paths.push(inner.directory.join(file_name(free.number)));
        }
        if paths.is_empty() {
            return Ok(false);
        }
        log.mark(0, None)
    };
    marks.write_both(&mark).await?;
    {
        let mut log = inner.log.borrow_mut();
        log.marked = log.marked.max(mark.watermark);
    }
    remove_all(inner, &paths).await;
    Ok(true)
}

/// Cuts unused segments down to the least size when the next checkpoint finds no space without what
/// they hold: large ones, left from a better time, would keep it waiting for ever. They are in no
/// mark meanwhile, so that nothing a process that died still does can touch one in use.
async fn shrink_unused(inner: &Rc<Inner>, marks: &mut MarkFile) -> io::Result<bool> {
    let (large, next, least, mark) = {
        let mut log = inner.log.borrow_mut();
        let least = log.segment_bytes_least();
        // What waits was promised a place in them.
        if !log.reserve_needs_segments() || log.has_waiting() || log.largest_unused() <= least {
            return Ok(false);
        }
        let (large, small) = log.free.iter().partition(|free| free.size > least);
        log.free = small;
        let large: VecDeque<Free> = large;
        // After the others: a start finds an unused segment at any time, if there are two.
        let next = if large.is_empty() { log.next.take() } else { None };
        (large, next, least, log.mark(0, None))
    };
    marks.write_both(&mark).await?;
    for free in large {
        let path = inner.directory.join(file_name(free.number));
        if let Some(size) = cut(inner, &path, free.size, least).await {
            inner.log.borrow_mut().free.push_back(Free { size, ..free });
        }
    }
    let next = match next {
        Some(next) => {
            let size = cut(inner, &next.path, next.size, least).await;
            size.map(|size| Segment { size, ..next })
        }
        None => None,
    };
    go_on_with(inner, marks, next).await?;
    Ok(true)
}

/// Cuts an unused segment, durably: a mark may say so. Gives its size, `before` where the system
/// refuses; `None` when nobody can tell and the file was removed.
async fn cut(inner: &Inner, path: &Path, before: u64, after: u64) -> Option<u64> {
    let Ok(file) = shorten(&inner.io, path, after).await else {
        let wait = inner.log.borrow().config.zero_retry;
        inner.io.sleep(wait).await;
        return Some(before);
    };
    let Err(error) = file.sync().await else { return Some(after) };
    let error = plain(&error);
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
            let error = plain(&error);
            tracing::warn!(file = %path.display(), %error, "a released segment was not removed");
        }
    }
}

/// Makes the next segment ready: opened, locked, salted, named in the mark.
async fn prepare(inner: &Rc<Inner>, marks: &mut MarkFile) -> io::Result<bool> {
    let (free, direct) = {
        let mut log = inner.log.borrow_mut();
        if log.config.mode == Mode::Memory || log.next.is_some() || log.list_is_full() {
            return Ok(false);
        }
        let least = log.constant.segment_bytes_min;
        let Some(at) = log.free.iter().position(|free| free.size >= least) else {
            return Ok(false);
        };
        (log.free.remove(at).expect("looked at"), log.constant.direct)
    };
    let segment = match open_free(inner, free, direct).await {
        Ok(segment) => segment,
        Err(OpenError::Io { source, .. })
            if inner.log.borrow().is_stuck() && !is_shortage(&source) =>
        {
            return Err(source);
        }
        Err(error) => {
            tracing::warn!(%error, "a free segment could not be opened");
            inner.log.borrow_mut().free.push_back(free);
            let wait = inner.log.borrow().config.zero_retry;
            inner.io.sleep(wait).await;
            return Ok(true);
        }
    };
    go_on_with(inner, marks, Some(segment)).await?;
    Ok(true)
}

/// Names the free segments in a mark and `next` among them: from then on it may be written to.
async fn go_on_with(
    inner: &Rc<Inner>,
    marks: &mut MarkFile,
    next: Option<Segment>,
) -> io::Result<()> {
    let mark = inner.log.borrow().mark(0, next.as_ref());
    marks.write_both(&mark).await?;
    let mut log = inner.log.borrow_mut();
    log.next = next.or(log.next.take());
    log.marked = log.marked.max(mark.watermark);
    let stopping = log.stopping;
    drop(log);
    if !stopping {
        inner.submit();
        inner.tell();
    }
    Ok(())
}

async fn open_free(inner: &Inner, free: Free, direct: bool) -> Result<Segment, OpenError> {
    let path = inner.directory.join(file_name(free.number));
    let file = open_file(&inner.io, &path, direct).await?;
    lock(&inner.io, &file, &path, inner.io.now()).await?;
    Ok(Segment::fresh(&inner.io, free, file, path))
}

/// Writes a mark when somebody waits for one.
async fn mark_when_wanted(inner: &Rc<Inner>, marks: &mut MarkFile) -> io::Result<bool> {
    let wanted = inner.marks_wanted.get();
    if inner.marks_written.get() >= wanted {
        return Ok(false);
    }
    let mark = inner.log.borrow().mark(0, None);
    marks.write_both(&mark).await?;
    inner.log.borrow_mut().marked = mark.watermark;
    inner.marks_written.set(wanted);
    inner.tell();
    Ok(true)
}

/// Starts the zeroing of a segment when fewer than the spare ones are there. One at a time.
fn zero_when_short(inner: &Rc<Inner>) {
    let log = inner.log.borrow();
    let enough = log.config.mode == Mode::Memory || log.unused() >= WAL_SEGMENTS_SPARE;
    if enough {
        return;
    }
    drop(log);
    inner.zeroing.start(&inner.io, "wal zeroing", zero(inner.clone()));
}

/// Zeroes one segment, a smaller one where there is no room for the usual size. A full disk is
/// waited for: it never stops the log, only ordinary writes. A broken one stops it once there is
/// no other segment to write to (W7).
async fn zero(inner: Rc<Inner>) {
    let (number, wait) = {
        let mut log = inner.log.borrow_mut();
        log.next_number += 1;
        (log.next_number - 1, log.config.zero_retry)
    };
    let path = inner.directory.join(file_name(number));
    let size = loop {
        match zero_beside_reserve(&inner, &path).await {
            Ok(size) => break size,
            Err(error) => {
                let mut log = inner.log.borrow_mut();
                if !log.zeroing_failed {
                    let error = plain(&error);
                    tracing::warn!(file = %path.display(), %error, "no room for a segment");
                }
                log.zeroing_failed = true;
                if log.is_stuck() && log.free.is_empty() && !is_shortage(&error) {
                    drop(log);
                    inner.fail(&path, &error);
                    return;
                }
            }
        }
        inner.keep.ring();
        inner.tell();
        inner.io.sleep(wait).await;
        let mut log = inner.log.borrow_mut();
        if log.unused() >= WAL_SEGMENTS_SPARE {
            // A checkpoint gave some back meanwhile.
            log.zeroing_failed = false;
            return;
        }
    };
    // A start on a full disk may have used the headroom; there is space again.
    let headroom_bytes = headroom::bytes(&inner.log.borrow());
    headroom::keep(&inner.io, &inner.directory, headroom_bytes).await;
    let mut log = inner.log.borrow_mut();
    log.zeroing_failed = false;
    log.free.push_back(Free { number, size });
    drop(log);
    inner.keep.ring();
    inner.tell();
}

/// Zeroes a segment in the space that the reserve leaves; gives its size.
async fn zero_beside_reserve(inner: &Inner, path: &Path) -> io::Result<u64> {
    let (sizes, kept) = {
        let log = inner.log.borrow();
        let kept = log.bytes_owed_to_reserve();
        ((log.zero_size(), log.segment_bytes_least()), kept)
    };
    // The reserve of the next checkpoint comes first: it has yet to find its space.
    let (size, fits) = size_beside(&inner.io, &inner.directory, sizes, kept).await?;
    if !fits {
        return Err(io::ErrorKind::StorageFull.into());
    }
    zero_what_fits(&inner.io, path, (size, sizes.1)).await
}

/// Flushes a `NoFsync` log: every interval, and at once for what asked for it.
pub(super) async fn flush(inner: Rc<Inner>) {
    loop {
        let (dirty, stop) = {
            let log = inner.log.borrow();
            (log.completed > log.durable, log.stopping || log.failure.is_some())
        };
        if stop {
            return;
        }
        if !dirty {
            inner.flush.heard().await;
            continue;
        }
        let due = inner.io.now() + inner.log.borrow().config.flush_interval;
        while inner.io.now() < due {
            if inner.log.borrow().flush_is_urgent() || inner.log.borrow().stopping {
                break;
            }
            inner.io.timeout(due - inner.io.now(), inner.flush.heard()).await;
        }
        flush_now(&inner).await;
    }
}

/// Makes every completed batch durable.
pub(super) async fn flush_now(inner: &Inner) {
    let (target, files) = {
        let log = inner.log.borrow();
        let durable = log.durable;
        let begun = log.sealed.iter().chain(&log.active);
        let dirty = begun.filter(|segment| segment.last_sequence > durable);
        let files: Vec<(File, PathBuf)> =
            dirty.map(|segment| (segment.file.clone(), segment.path.clone())).collect();
        (log.completed, files)
    };
    for (file, path) in files {
        if let Err(error) = file.sync().await {
            inner.fail(&path, &error);
            return;
        }
    }
    let mut log = inner.log.borrow_mut();
    if log.failure.is_none() && target > log.durable {
        log.flushed(target);
    }
    drop(log);
    inner.keep.ring();
    inner.tell();
}

/// The last mark of a log in order. Every task has ended.
pub(super) async fn mark_clean(inner: &Inner) -> Result<(), Failure> {
    let mut marks = inner.marks.borrow_mut().take().expect("the keeper gave the marks back");
    if let Some(failure) = &inner.log.borrow().failure {
        return Err(failure.clone());
    }
    let mark = {
        let mut log = inner.log.borrow_mut();
        log.drop_waiting();
        assert_eq!(log.durable, log.last_sequence, "a clean log is durable to its end");
        log.mark(0, None)
    };
    let result = marks.write_both(&super::mark::Mark { clean: true, ..mark }).await;
    result.map_err(|error| Failure {
        file: inner.directory.join(MARK_FILE),
        offset: None,
        kind: error.kind(),
        text: plain(&error),
    })
}
