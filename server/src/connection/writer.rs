//! The writing task and the timekeeper of a connection.

use std::future::Future;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use ringbolt_io::Stream;

use super::reader::LINGER;
use crate::limits::CLOSE_TIME_MAX;
use crate::rpc::state::ConnectionState;

/// Writes what the connection has to say, everything that is ready in one gathered write.
///
/// The bell wakes it after the tasks that are ready now, so their answers leave together.
pub(super) async fn write(state: Rc<ConnectionState>, stream: Stream) {
    loop {
        loop {
            let mut batch = Vec::new();
            let mut writable = Vec::new();
            state.http.borrow_mut().poll_output(&mut batch, &mut writable);
            for call in writable.into_iter().filter_map(|id| state.call(id)) {
                call.wake_sender();
            }
            state.writing_bytes.set(batch.iter().map(Bytes::len).sum());
            state.update_charges();
            // Before the write: what is queued during it could keep the reader waiting for ever, as
            // long as the client reads. Streams that had their turn may all wait for windows now.
            if !state.has_output_backpressure() {
                state.drained.notify();
            }
            if batch.is_empty() {
                break;
            }
            // Bytes: the kernel takes them.
            if stream.write(batch).await.is_err() {
                stream.shutdown();
                state.close();
                return;
            }
        }
        if state.closed.get() {
            return;
        }
        let (finished, failed) = {
            let http = state.http.borrow();
            (http.is_finished(), http.ended_by().is_some())
        };
        // Receipt: somebody has something to send.
        let notified = state.output.notified();
        if finished && !failed {
            // Gracefully: everything is answered, and a client that has read it closes. Were the
            // socket closed before, the next frame of the client would make the kernel throw away
            // what has not left yet. After an error the reader lingers and ends it.
            if state.io.timeout(CLOSE_TIME_MAX, notified).await.is_none() {
                stream.shutdown();
            }
        } else {
            notified.await;
        }
    }
}

/// Ends calls at their deadlines, asks a silent client for a sign, and closes when it gives none
/// or never says hello.
pub(super) async fn run_timer(state: Rc<ConnectionState>, stream: Stream) {
    loop {
        let now = state.io.now();
        state.expire(now);
        if state.http.borrow().ended_by().is_some() {
            state.output.notify();
            // A reader that waits for the next bytes does not see the end by itself.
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
        // Receipt: the time has come, or an earlier deadline has.
        std::future::poll_fn(|context| {
            if state.timer.poll_notified(context).is_ready() {
                return Poll::Ready(());
            }
            sleep.as_mut().poll(context)
        })
        .await;
    }
}
