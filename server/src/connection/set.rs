//! The set of open connections, for counting and for shutdown.

use std::cell::RefCell;
use std::rc::Rc;

use ringbolt_io::Io;
use ringbolt_io::local::Notify;
use slab::Slab;

use super::Connection;

/// The connections of one listener.
#[derive(Default)]
pub struct Connections {
    open: RefCell<Slab<Connection>>,
    /// Rung when one ends.
    pub freed: Notify,
}

impl Connections {
    /// How many are open.
    #[must_use]
    pub fn open_count(&self) -> usize {
        self.open.borrow().len()
    }

    /// Serves a connection as a task of its own, which calls `ended` last.
    pub fn serve(self: Rc<Self>, io: &Io, connection: Connection, ended: impl FnOnce() + 'static) {
        let key = self.open.borrow_mut().insert(connection.clone());
        io.spawn("connection", async move {
            connection.serve().await;
            self.open.borrow_mut().remove(key);
            self.freed.notify();
            ended();
        });
    }

    /// Asks every client to go.
    pub fn shut_down(&self) {
        for (_, connection) in self.open.borrow().iter() {
            connection.shut_down();
        }
    }

    /// Whether a call that has one answer waits for it. Watches never end by themselves.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.open.borrow().iter().any(|(_, connection)| connection.has_pending_responses())
    }

    /// Whether some client that was asked to go is about to.
    #[must_use]
    pub fn any_closing(&self) -> bool {
        self.open.borrow().iter().any(|(_, connection)| connection.is_draining())
    }

    /// Ends every connection now.
    pub fn close(&self) {
        let all: Vec<Connection> =
            self.open.borrow().iter().map(|(_, connection)| connection.clone()).collect();
        for connection in all {
            connection.close();
        }
    }
}
