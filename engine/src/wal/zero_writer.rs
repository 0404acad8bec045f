//! Writes the zeros that `zeroing` asks for, concurrently with the writes of batches.

use std::rc::Rc;

use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{AlignedBuffer, Durability, File};

use crate::wal::format::BLOCK_BYTES;
use crate::wal::shared::Shared;

/// The task that writes the zeros in `Safe` mode, until the WAL is closed or fails.
pub(super) async fn run_zeroing(shared: Rc<Shared>) {
    let kind = shared.io.disk().file_system(&shared.directory).await;
    if kind.is_ok_and(|kind| kind.copies_on_write) {
        return; // An overwrite costs no less than a first write there.
    }
    loop {
        shared.zeroing_notify.notified().await;
        let (file, path, range) = {
            let state = &mut *shared.state.borrow_mut();
            if state.stopping || state.failure.is_some() {
                return;
            }
            if state.is_active_sparse() {
                continue; // Zeros would take the little space that the disk has left.
            }
            let active = state.active.as_ref().expect("an open WAL has an active segment");
            let Some(range) = state.zeroing.begin(active, state.offset) else { continue };
            (active.file.clone(), active.path.clone(), range)
        };
        if is_blank(&file, range.start).await {
            let len = usize::try_from(range.end - range.start).expect("WAL_ZERO_AHEAD_BYTES fits");
            let write = file.write_at(AlignedBuffer::zeroed(len), range.start, Durability::Disk);
            if planted::is(Planted::ZerosOvertakeBatch) {
                release_batches(&shared);
            }
            if let Err(error) = write.await.0 {
                return shared.fail(&path, &error);
            }
        }
        release_batches(&shared);
    }
}

/// Whether the block at `offset` reads as zeros. If not, an earlier process has written that far,
/// and no zeros are needed. The check is cheap: a read of preallocated space does not reach the
/// device.
async fn is_blank(file: &File, offset: u64) -> bool {
    let (read, block) = file.read_at(AlignedBuffer::zeroed(BLOCK_BYTES), offset).await;
    read.is_ok() && *block == [0; BLOCK_BYTES]
}

/// Submits the appends that waited for the zeros.
fn release_batches(shared: &Shared) {
    shared.state.borrow_mut().zeroing.end();
    if shared.state.borrow().has_pending() {
        shared.submit();
        shared.wakeups.notify_waiters();
    }
}
