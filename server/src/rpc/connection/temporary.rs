//! Serves a new connection for a short time although the memory budget or the open files are used
//! up.
//!
//! An overloaded server must still answer health probes. But only the request shows whether a
//! client is a probe, and a probe may be any small call. So every such connection is served
//! *temporarily*: until `TEMPORARY_TIME_MAX` has passed and no response is pending, or until newer
//! connections need its place. It is then closed, unless the budget has room for it again.
//!
//! gRPC clients reconnect at once, unless the connection fails before the server's SETTINGS frame,
//! so they would displace each other endlessly. A connection that replaces a closed one must
//! therefore send a request before it gets that frame. HTTP clients do that, while gRPC clients
//! wait for the frame, fail and back off.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringbolt_io::MonoTime;
use ringbolt_io::local::until_cancelled;

use super::Connection;
use crate::budget::Refusal;
use crate::limits::{
    RECONNECT_TIME_MAX, TEMPORARY_BUDGET_BYTES, TEMPORARY_CONNECTIONS_MAX,
    TEMPORARY_CONNECTIONS_MIN, TEMPORARY_TIME_MAX,
};

/// The hosts whose HTTP/2 connections were most recently closed for overload. The list is global,
/// because they may reconnect to any shard.
static CLOSED: Mutex<VecDeque<(MonoTime, String)>> = Mutex::new(VecDeque::new());

/// The temporary connections of one keyspace on one shard, oldest first, each with the resource
/// that was used up.
#[derive(Default)]
pub(super) struct Temporaries(RefCell<Vec<(Connection, Refusal)>>);

impl Temporaries {
    /// Serves `connection` until it ends. If the server ends it, that counts as `refusal`.
    pub(super) async fn serve(&self, connection: &Connection, refusal: Refusal) {
        self.make_place(connection, refusal);
        self.0.borrow_mut().push((connection.clone(), refusal));
        let expiry = async {
            connection.state.io.sleep(TEMPORARY_TIME_MAX).await;
            while connection.has_pending_responses() {
                connection.state.io.sleep(TEMPORARY_TIME_MAX).await;
            }
            self.end(connection);
            std::future::pending::<()>().await;
        };
        let serving = connection.clone().serve_as(Some(refusal));
        until_cancelled(expiry, serving).await;
        self.remove(connection);
    }

    /// If the limit on temporary connections is reached, ends the oldest one, if possible one that
    /// awaits no response.
    fn make_place(&self, newcomer: &Connection, refusal: Refusal) {
        let share = &newcomer.state.context.share;
        let places = match refusal {
            Refusal::OpenFiles => TEMPORARY_CONNECTIONS_MIN,
            _ => (share.bytes() / TEMPORARY_BUDGET_BYTES)
                .clamp(TEMPORARY_CONNECTIONS_MIN, TEMPORARY_CONNECTIONS_MAX),
        };
        let all = self.0.borrow();
        // The metrics port has a budget of its own, so its connections are counted separately.
        let rivals: Vec<_> = (all.iter())
            .filter(|(it, lack)| *lack == refusal && Rc::ptr_eq(&it.state.context.share, share))
            .map(|(connection, _)| connection.clone())
            .collect();
        drop(all);
        if rivals.len() >= places {
            // The newer half may not have had the time to send a request.
            let idle = rivals[..places / 2].iter().find(|it| !it.has_pending_responses());
            self.end(idle.unwrap_or(&rivals[0]));
        }
    }

    fn end(&self, connection: &Connection) {
        let (Some(refusal), state) = (self.remove(connection), &connection.state) else { return };
        if refusal == Refusal::Connection && state.context.share.fill().admits_connection() {
            return;
        }
        refusal.record(&state.client.name);
        turn_away(connection);
    }

    fn remove(&self, connection: &Connection) -> Option<Refusal> {
        let mut all = self.0.borrow_mut();
        let index = all.iter().position(|(it, _)| Rc::ptr_eq(&it.state, &connection.state))?;
        Some(all.remove(index).1)
    }
}

/// Closes a connection and remembers its host, so that the client is made to back off if it
/// reconnects while there is still no room.
pub(super) fn turn_away(connection: &Connection) {
    let state = &connection.state;
    if state.http.borrow().is_handshake_done() {
        let mut closed = closed();
        closed.truncate(TEMPORARY_CONNECTIONS_MAX);
        closed.push_front((state.io.now(), state.client.host().to_owned()));
    }
    connection.abort();
}

/// Whether an HTTP/2 connection seems to replace one that was just closed. Each closed connection
/// matches only once.
pub(super) fn is_reconnect(connection: &Connection) -> bool {
    let (state, mut closed) = (&connection.state, closed());
    let now = state.io.now();
    closed.retain(|(at, _)| now < *at + RECONNECT_TIME_MAX);
    let index = closed.iter().rposition(|(_, host)| host == state.client.host());
    index.and_then(|index| closed.remove(index)).is_some()
}

fn closed() -> MutexGuard<'static, VecDeque<(MonoTime, String)>> {
    CLOSED.lock().unwrap_or_else(PoisonError::into_inner)
}
