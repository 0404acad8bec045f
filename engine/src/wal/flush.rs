//! The background fsync of `NoFsync` mode, in which batches are written without a sync.

use std::path::PathBuf;
use std::rc::Rc;
use std::task::Poll;

use ringbolt_io::File;

use crate::wal::shared::Shared;

/// The flusher task. It syncs written batches after `flush_interval`, or at once if an append
/// requires a sync.
pub(super) async fn run_flusher(shared: Rc<Shared>) {
    loop {
        let (dirty, stop) = {
            let state = shared.state.borrow();
            (state.completed > state.durable, state.stopping || state.failure.is_some())
        };
        if stop {
            return;
        }
        if !dirty {
            shared.flush_notify.notified().await;
            continue;
        }
        let due = shared.io.now() + shared.state.borrow().config.flush_interval;
        while shared.io.now() < due {
            if shared.state.borrow().flush_is_urgent() || shared.state.borrow().stopping {
                break;
            }
            shared.io.timeout(due - shared.io.now(), shared.flush_notify.notified()).await;
        }
        flush_now(&shared).await;
    }
}

/// Makes every submitted batch durable.
pub(super) async fn flush_now(shared: &Shared) {
    // Start a new block for later batches: a block that this sync makes durable must never be
    // written again (W4).
    shared.state.borrow_mut().close_block();
    let target = shared.state.borrow().last_sequence;
    std::future::poll_fn(|context| {
        let state = shared.state.borrow();
        if state.completed >= target || state.failure.is_some() {
            return Poll::Ready(());
        }
        shared.wakeups.register_waiter(context);
        Poll::Pending
    })
    .await;
    let files: Vec<(File, PathBuf)> = {
        let state = shared.state.borrow();
        let durable = state.durable;
        let in_use = state.sealed.iter().chain(&state.active);
        let dirty = in_use.filter(|segment| segment.last_sequence > durable);
        dirty.map(|segment| (segment.file.clone(), segment.path.clone())).collect()
    };
    for (file, path) in files {
        if let Err(error) = file.sync().await {
            shared.fail(&path, &error);
            return;
        }
    }
    let mut state = shared.state.borrow_mut();
    if state.failure.is_none() && target > state.durable {
        state.advance_durable(target);
    }
    drop(state);
    shared.wakeups.maintenance.notify();
    shared.wakeups.notify_waiters();
}
