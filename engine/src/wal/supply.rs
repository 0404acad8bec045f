//! Creates spare segments in the background, so that a commit never has to extend a file (W2).

use std::io;
use std::path::Path;
use std::rc::Rc;

use ringbolt_io::{error_text, is_resource_shortage};

use crate::limits::WAL_NEW_KEEP_FREE_BYTES;
use crate::space::headroom;
use crate::wal::segment::{FreeSegment, file_name};
use crate::wal::segment_file::{create_largest_fitting, largest_size_leaving};
use crate::wal::shared::Shared;

/// Starts creating one segment if one is needed and none is being created.
pub(super) fn start_supply_if_needed(shared: &Rc<Shared>) {
    if shared.state.borrow().needs_segment() {
        shared.supply.start(&shared.io, "wal supply", supply_segment(shared.clone()));
    }
}

/// Creates one segment, smaller than usual if space is short. ENOSPC is retried: it blocks ordinary
/// writes but never stops the WAL. A disk error stops the WAL once appends are pending and no other
/// segment is left (W7).
async fn supply_segment(shared: Rc<Shared>) {
    let (number, wait) = {
        let mut state = shared.state.borrow_mut();
        state.next_number += 1;
        (state.next_number - 1, state.config.retry_interval)
    };
    let path = shared.directory.join(file_name(number));
    let size = loop {
        match create_beside_reserve(&shared, number, &path).await {
            Ok(size) => break size,
            Err(error) => {
                let state = shared.state.borrow();
                shared.supply_fault.note(Some(&error));
                if !state.supply_failed.replace(true) {
                    let error = error_text(&error);
                    tracing::warn!(file = %path.display(), %error, "cannot create a WAL segment");
                }
                // The error may pass. The file is not found if someone is still deleting the
                // directory.
                let may_pass =
                    is_resource_shortage(&error) || error.kind() == io::ErrorKind::NotFound;
                if state.is_stalled() && state.free.is_empty() && !may_pass {
                    drop(state);
                    shared.fail(&path, &error);
                    return;
                }
                // An entry that still waits for a large segment asks for it again.
                state.large_segment_bytes.set(0);
            }
        }
        shared.submit();
        shared.wakeups.maintenance.notify();
        shared.wakeups.notify_waiters();
        shared.io.timeout(wait, shared.wakeups.retry_supply.notified()).await;
        let state = shared.state.borrow();
        if !state.needs_segment() {
            // A checkpoint released segments in the meantime.
            state.supply_failed.set(false);
            return;
        }
    };
    // Recovery on a full disk may have used up the headroom file. Restore it now that there is
    // space.
    let headroom_bytes = shared.state.borrow().headroom_bytes();
    headroom::reserve(&shared.io, &shared.directory, headroom_bytes).await;
    let mut state = shared.state.borrow_mut();
    state.supply_failed.set(false);
    state.reservation.note_segment();
    state.free.push_back(FreeSegment { number, size });
    drop(state);
    shared.wakeups.maintenance.notify();
    shared.wakeups.notify_waiters();
}

/// Creates a segment without taking the space that the checkpoint reserve needs. Returns its size.
async fn create_beside_reserve(shared: &Shared, number: u32, path: &Path) -> io::Result<u64> {
    let (preferred, min_size, keep_free) = {
        let state = shared.state.borrow();
        let min_size = state.new_segment_bytes_min().max(state.missing_large_segment_bytes());
        let for_start = if state.last_index == 0 { WAL_NEW_KEEP_FREE_BYTES } else { 0 };
        let keep_free = state.bytes_owed_to_reserve().max(for_start);
        (state.next_segment_bytes().max(min_size), min_size, keep_free)
    };
    let (size, fits) =
        largest_size_leaving(&shared.io, &shared.directory, preferred, min_size, keep_free).await?;
    if !fits {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let before_zeros = |end| {
        let mut state = shared.state.borrow_mut();
        state.zeroing.note_written(number, end);
        state.supply_may_pause()
    };
    create_largest_fitting(&shared.io, path, size, min_size, &before_zeros).await
}
