//! Preallocates spare segments in the background by filling new files with zeros, so that a commit
//! never has to extend a file (W2).

use std::io;
use std::path::Path;
use std::rc::Rc;

use ringbolt_io::{error_text, is_resource_shortage};

use crate::limits::WAL_SEGMENTS_SPARE;
use crate::space::headroom;
use crate::wal::segment::{FreeSegment, file_name, largest_size_leaving, zero_largest_fitting};
use crate::wal::shared::Shared;
use crate::wal::types::Mode;

/// Starts the zeroing of a segment when fewer than the spare ones are there. One at a time.
pub(super) fn start_zeroing_if_needed(shared: &Rc<Shared>) {
    let state = shared.state.borrow();
    let enough = state.config.mode == Mode::Memory || state.unused_count() >= WAL_SEGMENTS_SPARE;
    if enough {
        return;
    }
    drop(state);
    shared.zeroing.start(&shared.io, "wal zeroing", zero_segment(shared.clone()));
}

/// Zeroes one segment, a smaller one where there is no room for the usual size. A full disk is
/// waited for: it never stops the log, only ordinary writes. A broken one stops it once there is
/// no other segment to write to (W7).
async fn zero_segment(shared: Rc<Shared>) {
    let (number, wait) = {
        let mut state = shared.state.borrow_mut();
        state.next_number += 1;
        (state.next_number - 1, state.config.retry_interval)
    };
    let path = shared.directory.join(file_name(number));
    let size = loop {
        match zero_beside_reserve(&shared, &path).await {
            Ok(size) => break size,
            Err(error) => {
                let state = shared.state.borrow();
                if !state.zeroing_failed.get() {
                    let error = error_text(&error);
                    tracing::warn!(file = %path.display(), %error, "cannot create a WAL segment");
                }
                state.zeroing_failed.set(true);
                if state.is_stalled() && state.free.is_empty() && !is_resource_shortage(&error) {
                    drop(state);
                    shared.fail(&path, &error);
                    return;
                }
            }
        }
        shared.wakeups.maintenance.notify();
        shared.wakeups.notify_waiters();
        shared.io.sleep(wait).await;
        let state = shared.state.borrow();
        if state.unused_count() >= WAL_SEGMENTS_SPARE {
            // A checkpoint gave some back meanwhile.
            state.zeroing_failed.set(false);
            return;
        }
    };
    // A start on a full disk may have used the headroom; there is space again.
    let headroom_bytes = shared.state.borrow().headroom_bytes();
    headroom::reserve(&shared.io, &shared.directory, headroom_bytes).await;
    let mut state = shared.state.borrow_mut();
    state.zeroing_failed.set(false);
    state.free.push_back(FreeSegment { number, size });
    drop(state);
    shared.wakeups.maintenance.notify();
    shared.wakeups.notify_waiters();
}

/// Zeroes a segment in the space that the reserve leaves; gives its size.
async fn zero_beside_reserve(shared: &Shared, path: &Path) -> io::Result<u64> {
    let (preferred, min_size, keep_free) = {
        let state = shared.state.borrow();
        (state.next_segment_bytes(), state.new_segment_bytes_min(), state.bytes_owed_to_reserve())
    };
    // The reserve of the next checkpoint comes first: it has yet to find its space.
    let (size, fits) =
        largest_size_leaving(&shared.io, &shared.directory, preferred, min_size, keep_free).await?;
    if !fits {
        return Err(io::ErrorKind::StorageFull.into());
    }
    zero_largest_fitting(&shared.io, path, size, min_size).await
}
