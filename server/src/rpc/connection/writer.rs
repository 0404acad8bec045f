//! The writer task and the timer task of a connection.

use std::future::Future;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;

use super::reader::LINGER;
use crate::codec::http2::StreamId;
use crate::limits::{
    CLOSE_TIME_MAX, FAN_OUT_UNSENT_BYTES, OUTPUT_PENDING_BYTES_MAX, WRITE_BYTES_MAX,
};
use crate::net::socket::Socket;
use crate::rpc::state::ConnectionState;

/// Writes the connection's output, everything that is ready in one vectored write.
///
/// A notification schedules this task behind the tasks that are already runnable, so their
/// responses share a write.
pub(super) async fn write(state: Rc<ConnectionState>, stream: Socket) {
    let mut has_had_fan_out = false;
    loop {
        loop {
            let mut batch = Vec::new();
            let mut writable = Vec::new();
            let size = gather(&state, &mut batch, &mut writable);
            for call in writable.into_iter().filter_map(|id| state.call(id)) {
                call.wake_sender();
            }
            if state.fan_out.has_queued() && (size > 0 || !state.http.borrow().is_window_blocked())
            {
                state.fan_out.on_write(&state.io);
                state.context.service.fan_out_written();
                if !std::mem::replace(&mut has_had_fan_out, true) {
                    stream.limit_unsent(FAN_OUT_UNSENT_BYTES);
                }
            }
            state.collect_closed_streams();
            let end = state.http.borrow().output_taken();
            state.writing_bytes.set(size);
            state.update_charges();
            // Release backpressure before the write, not after it: output queued during each write
            // could otherwise starve the reader for as long as the client keeps reading. An empty
            // batch releases it too, since all remaining streams may now be waiting for a
            // WINDOW_UPDATE.
            if !state.has_output_backpressure() {
                state.drained.notify();
            }
            if batch.is_empty() {
                break;
            }
            if stream.write(batch).await.is_err() {
                stream.shutdown();
                state.close();
                return state.abandon_responses();
            }
            state.report_written(end);
        }
        if state.closed.get() {
            return state.abandon_responses();
        }
        let (finished, failed) = {
            let http = state.http.borrow();
            (http.is_finished(), http.ended_by().is_some())
        };
        let notified = state.output.notified();
        if finished && !failed {
            // Graceful shutdown: all responses are written, so give the client time to close first.
            // If we closed now, the client's next frame would make the kernel discard unsent data.
            // After an error, the reader lingers and closes instead.
            if state.io.timeout(CLOSE_TIME_MAX, notified).await.is_none() {
                stream.shutdown();
            }
        } else {
            notified.await;
        }
    }
}

/// Takes the output for one write, and returns its size.
fn gather(state: &ConnectionState, batch: &mut Vec<Bytes>, writable: &mut Vec<StreamId>) -> usize {
    let mut size = 0;
    loop {
        let taken = batch.len();
        state.http.borrow_mut().poll_output(batch, writable);
        let added: usize = batch[taken..].iter().map(Bytes::len).sum();
        size += added;
        if added < OUTPUT_PENDING_BYTES_MAX
            || size >= WRITE_BYTES_MAX
            || state.context.share.fill().must_shrink_buffers()
        {
            return size;
        }
    }
}

/// Enforces call deadlines, sends keepalive pings, and closes the connection when the handshake or
/// a ping times out.
pub(super) async fn run_timer(state: Rc<ConnectionState>, stream: Socket) {
    loop {
        let now = state.io.now();
        state.expire(now);
        if state.http.borrow().ended_by().is_some() {
            state.output.notify();
            // The reader may be blocked in a read. Shutting the socket down wakes it.
            state.io.sleep(LINGER).await;
            return stream.shutdown();
        }
        let next = {
            let mut http = state.http.borrow_mut();
            let next = http.tick(now);
            if http.has_output() || http.is_finished() {
                state.output.notify();
            }
            state.next_deadline().map_or(next, |deadline| deadline.min(next))
        };
        state.wakes_at.set(next);
        let mut sleep = std::pin::pin!(state.io.sleep_until(next));
        // Sleep until `next`, or until an earlier deadline is registered.
        std::future::poll_fn(|context| {
            if state.timer.poll_notified(context).is_ready() {
                return Poll::Ready(());
            }
            sleep.as_mut().poll(context)
        })
        .await;
    }
}
