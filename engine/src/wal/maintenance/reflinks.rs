//! Replaces the preallocated files whose blocks a copy shares (W2).
//!
//! On XFS, `cp` makes a reflink: the copy uses the same blocks as the original. Overwriting such a
//! block needs free space, just as filling a hole does, so the file is no longer preallocated. A
//! copy can be made at any time, so the files are checked periodically.
//!
//! A shared segment is treated as a sparse one. The batches leave it as soon as there is another,
//! and it is never recycled. No data is copied, and the start does not wait for any of this.
//!
//! Doing so takes a write to the manifest, which the copy shares too. A file that was never written
//! shares nothing, so a `headroom` file keeps some space for that write.

use std::io::ErrorKind;
use std::rc::Rc;

use crate::limits::{REFLINK_POLL_INTERVAL, REFLINK_WRITE_BYTES};
use crate::space::headroom;
use crate::wal::manifest::MANIFEST_FILE;
use crate::wal::segment::{file_name, number_of};
use crate::wal::shared::Shared;

/// The task that looks for shared blocks. It ends if no directory's file system can share them.
pub(super) async fn watch(shared: Rc<Shared>) {
    let (disk, manifest) = (shared.io.disk(), shared.directory.join(MANIFEST_FILE));
    let checkpoints =
        shared.state.borrow().config.checkpoint_directory(&shared.directory).to_owned();
    let can_share = async |path| {
        !disk.shares_blocks(path).await.is_err_and(|error| error.kind() == ErrorKind::Unsupported)
    };
    let needs_headroom = can_share(&*manifest).await;
    if !needs_headroom && !can_share(&*checkpoints).await {
        return;
    }
    let (io, directory) = (&shared.io, &shared.directory);
    let mut is_first = true;
    loop {
        if headroom::release_for(io, directory, &manifest).await {
            mark_segments(&shared).await;
            if disk.shares_blocks(&manifest).await.unwrap_or(false) {
                // The manifest is always written as a whole, which gives it blocks of its own.
                shared.manifests_requested.update(|count| count + 1);
                shared.wakeups.maintenance.notify();
            }
            shared.reserver.replace_if_shared().await;
        }
        let bytes = 2 * REFLINK_WRITE_BYTES;
        if needs_headroom && disk.free_bytes(directory).await.is_ok_and(|free| free > 4 * bytes) {
            let bytes = bytes.max(shared.state.borrow().headroom_bytes());
            headroom::keep_unshared(io, directory, bytes, is_first).await;
            is_first = false;
        }
        io.sleep(REFLINK_POLL_INTERVAL).await;
    }
}

/// Adds the segments that share blocks to `WalState::sparse`.
async fn mark_segments(shared: &Shared) {
    // List the directory, because a segment that is being prepared is in none of the WAL's lists.
    let Ok(names) = shared.io.disk().read_dir(&shared.directory).await else { return };
    let existing: Vec<u32> = names.iter().filter_map(|name| number_of(name)).collect();
    let mut found = Vec::new();
    for &number in &existing {
        let path = shared.directory.join(file_name(number));
        let is_marked = shared.state.borrow().sparse.contains(&number);
        if !is_marked && shared.io.disk().shares_blocks(&path).await.unwrap_or(false) {
            found.push(number);
        }
    }
    if found.is_empty() {
        return;
    }
    tracing::info!(
        directory = %shared.directory.display(),
        segments = found.len(),
        "a copy shares its disk blocks with WAL segments; they will be replaced"
    );
    let mut state = shared.state.borrow_mut();
    state.sparse.retain(|number| existing.contains(number));
    state.sparse.extend(found);
    shared.wakeups.maintenance.notify();
}
