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

/// Starts zeroing one segment if there are too few spare segments and no zeroing is running.
pub(super) fn start_zeroing_if_needed(shared: &Rc<Shared>) {
    let state = shared.state.borrow();
    let enough = state.config.mode == Mode::Memory || state.unused_count() >= WAL_SEGMENTS_SPARE;
    if enough {
        return;
    }
    drop(state);
    shared.zeroing.start(&shared.io, "wal zeroing", zero_segment(shared.clone()));
}

/// Zeroes one segment, smaller than usual if space is short. ENOSPC is retried: it blocks ordinary
/// writes but never stops the WAL. A disk error stops the WAL once appends are pending and no other
/// segment is left (W7).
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
            // A checkpoint released segments in the meantime.
            state.zeroing_failed.set(false);
            return;
        }
    };
    // Recovery on a full disk may have used the headroom. Restore it now that there is space.
    let headroom_bytes = shared.state.borrow().headroom_bytes();
    headroom::reserve(&shared.io, &shared.directory, headroom_bytes).await;
    let mut state = shared.state.borrow_mut();
    state.zeroing_failed.set(false);
    state.free.push_back(FreeSegment { number, size });
    drop(state);
    shared.wakeups.maintenance.notify();
    shared.wakeups.notify_waiters();
}

/// Zeroes a segment without taking the space that the checkpoint reserve needs. Returns its size.
async fn zero_beside_reserve(shared: &Shared, path: &Path) -> io::Result<u64> {
    let (preferred, min_size, keep_free) = {
        let state = shared.state.borrow();
        (state.next_segment_bytes(), state.new_segment_bytes_min(), state.bytes_owed_to_reserve())
    };
    let (size, fits) =
        largest_size_leaving(&shared.io, &shared.directory, preferred, min_size, keep_free).await?;
    if !fits {
        return Err(io::ErrorKind::StorageFull.into());
    }
    zero_largest_fitting(&shared.io, path, size, min_size).await
}
