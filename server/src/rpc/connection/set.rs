//! The set of open connections, for counting and for shutdown.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringbolt_io::Io;
use ringbolt_io::local::Notify;
use slab::Slab;

use super::Connection;
use super::temporary::Temporaries;
use crate::budget::Refusal;

/// The open connections of one keyspace on one shard.
#[derive(Default)]
pub struct Connections {
    open: RefCell<Slab<Connection>>,
    temporaries: Temporaries,
    above_limit: Cell<usize>,
    /// Notified when a connection ends.
    pub freed: Notify,
    /// The number of accepted connections that are still in their TLS handshake.
    pub handshakes: Rc<Cell<usize>>,
}

impl Connections {
    /// The number of connections whose task is still running.
    #[must_use]
    pub fn open_count(&self) -> usize {
        self.open.borrow().len()
    }

    /// Spawns the task of a connection. The task calls `ended` after the connection has left the
    /// set.
    pub fn serve(self: Rc<Self>, io: &Io, connection: Connection, ended: impl FnOnce() + 'static) {
        let is_full = !connection.state.context.share.fill().admits_connection();
        self.spawn(io, connection, is_full.then_some(Refusal::Connection), ended);
    }

    /// Like `serve`, for a connection above the connection limit. It is served only temporarily.
    pub fn serve_above_limit(self: Rc<Self>, io: &Io, connection: Connection) {
        self.spawn(io, connection, Some(Refusal::OpenFiles), || ());
    }

    /// The number of open connections that were above the connection limit.
    #[must_use]
    pub fn above_limit_count(&self) -> usize {
        self.above_limit.get()
    }

    fn spawn(
        self: Rc<Self>,
        io: &Io,
        connection: Connection,
        lack: Option<Refusal>,
        ended: impl FnOnce() + 'static,
    ) {
        // Charge the connection at once, so that each connection of a batch sees the charges of
        // those before it.
        connection.state.update_charges();
        let above_limit = usize::from(lack == Some(Refusal::OpenFiles));
        self.above_limit.update(|count| count + above_limit);
        let key = self.open.borrow_mut().insert(connection.clone());
        io.spawn("connection", async move {
            match lack {
                None => connection.serve().await,
                // Boxed, so that the task of every other connection stays small.
                Some(refusal) => Box::pin(self.temporaries.serve(&connection, refusal)).await,
            }
            self.above_limit.update(|count| count - above_limit);
            self.open.borrow_mut().remove(key);
            self.freed.notify();
            ended();
        });
    }

    /// Starts a graceful shutdown of every connection.
    pub fn shut_down(&self) {
        for (_, connection) in self.open.borrow().iter() {
            connection.shut_down();
        }
    }

    /// Whether any connection has an open call. Bidirectional streams, such as watches, do not
    /// count, because they never end by themselves.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.open.borrow().iter().any(|(_, connection)| connection.has_pending_responses())
    }

    /// Whether any connection has an open call, or has yet to make its first one.
    #[must_use]
    pub fn any_in_use(&self) -> bool {
        self.open.borrow().iter().any(|(_, Connection { state, .. })| {
            state.calls_open() > 0 || !(state.closed.get() || state.http.borrow().has_had_stream())
        })
    }

    /// Whether any connection is still draining; see [`Connection::is_draining`].
    #[must_use]
    pub fn any_closing(&self) -> bool {
        self.open.borrow().iter().any(|(_, connection)| connection.is_draining())
    }

    /// Closes every connection at once and cancels its calls.
    pub fn close(&self) {
        let all: Vec<Connection> =
            self.open.borrow().iter().map(|(_, connection)| connection.clone()).collect();
        for connection in all {
            connection.close();
        }
    }
}
