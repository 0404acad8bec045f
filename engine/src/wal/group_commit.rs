//! Group commit: submits pending appends as batches and handles their completions.
//!
//! ```text
//! append ─► pending ─► next_batch ─► in flight (at most K) ─► completed ─► durable ─► acknowledged
//! ```
//!
//! While `depth` allows another write, an append is submitted at once (W3). Otherwise appends
//! accumulate, and a completion submits them together in one write. No timer is involved.

use std::rc::Rc;
use std::task::{Context, Poll};

use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Durability, error_text};

use crate::limits::WAL_WRITE_TIMES_MAX;
use crate::wal::shared::Shared;
use crate::wal::state::{EncodedBatch, InFlight};
use crate::wal::types::{Failure, Mode};

impl Shared {
    /// Encodes and submits batches while the writes in flight allow it (W3).
    pub fn submit(&self) {
        let mut submitted = false;
        let mut state = self.state.borrow_mut();
        assert!(!state.stopping, "append to a closed WAL");
        while state.may_submit() {
            let (sealed, has_pending) = (state.sealed.len(), state.has_pending());
            let batch = state.next_batch();
            if state.sealed.len() != sealed || (batch.is_none() && has_pending) {
                self.wakeups.maintenance.notify();
            }
            let Some(EncodedBatch { file, path, buffer, offset, sequence }) = batch else { break };
            let durability = match state.config.mode {
                Mode::Safe if planted::is(Planted::AcknowledgedBeforeDurable) => Durability::System,
                Mode::Safe => Durability::Disk,
                Mode::NoFsync | Mode::Memory => Durability::System,
            };
            state.last_write = self.io.wall();
            let started_at = self.io.now();
            let future = Box::pin(file.write_at(buffer, offset, durability));
            let write = InFlight { sequence, offset, path, started_at, future: Some(future) };
            state.in_flight.push_back(write);
            submitted = true;
        }
        let zeros_due = |active| state.zeroing.due(active, state.offset);
        if submitted && state.active.as_ref().and_then(zeros_due).is_some() {
            self.zeroing_notify.notify();
        }
        let memory = state.config.mode == Mode::Memory;
        drop(state);
        if submitted {
            self.completion_notify.notify();
        }
        if memory {
            self.wakeups.notify_waiters();
        }
    }

    /// Polls every write in flight. Returns whether any completed or failed.
    fn poll_in_flight(&self, context: &mut Context<'_>) -> bool {
        let mut state = self.state.borrow_mut();
        let mut in_flight = std::mem::take(&mut state.in_flight);
        let (mut completed, in_flight_count) = (false, in_flight.len());
        for write in &mut in_flight {
            let Some(future) = &mut write.future else { continue };
            let Poll::Ready((result, buffer)) = future.as_mut().poll(context) else { continue };
            completed = true;
            match result {
                Ok(()) => {
                    write.future = None;
                    state.recycle_buffer(buffer);
                    let latency = self.io.now().since(write.started_at);
                    state.depth.note_write(latency, in_flight_count);
                    if state.write_times.len() < WAL_WRITE_TIMES_MAX {
                        state.write_times.push(latency);
                    }
                }
                Err(error) => {
                    // W7: the write stays in flight forever, so no later one is acknowledged.
                    write.future = Some(Box::pin(std::future::pending()));
                    if state.failure.is_none() {
                        let (file, offset) = (write.path.clone(), Some(write.offset));
                        let (kind, text) = (error.kind(), error_text(&error));
                        state.failure = Some(Failure { file, offset, kind, text });
                    }
                }
            }
        }
        state.in_flight = in_flight;
        completed
    }

    fn poll_writes(&self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let notified = self.completion_notify.poll_notified(context).is_ready();
            if self.poll_in_flight(context) {
                self.state.borrow_mut().advance_completed();
                if !self.state.borrow().stopping {
                    self.submit();
                }
                self.wakeups.notify_waiters();
                self.flush_notify.notify();
                let state = self.state.borrow();
                let unpersisted = state.has_unpersisted_watermark() && !self.idle_timer_armed.get();
                if unpersisted || state.releasable_count() > 0 || state.failure.is_some() {
                    self.wakeups.maintenance.notify();
                }
                continue;
            }
            if self.state.borrow().stopping {
                return Poll::Ready(());
            }
            if !notified {
                return Poll::Pending;
            }
        }
    }

    /// Ready when no write is in flight and every append that can be written has been, or when the
    /// WAL has stopped.
    pub fn poll_drained(&self, context: &mut Context<'_>) -> Poll<()> {
        let state = self.state.borrow();
        let lacks_large = state.supply_failed.get() && state.missing_large_segment_bytes() > 0;
        let is_stuck = (state.is_short_of_space() || lacks_large) && !state.zeroing.is_in_flight();
        let idle = state.in_flight.is_empty() && (!state.has_pending() || is_stuck);
        if idle || state.failure.is_some() || state.stopping {
            return Poll::Ready(());
        }
        self.wakeups.register_waiter(context);
        Poll::Pending
    }
}

/// The task that handles write completions until the WAL is closed.
pub(super) async fn run_completions(shared: Rc<Shared>) {
    std::future::poll_fn(|context| shared.poll_writes(context)).await;
}
