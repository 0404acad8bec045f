//! The TLS record layer over a stream.
//!
//! - TS1 Records reach the stream in the order of their sequence numbers: no await lies between
//!   encrypting a record and submitting it, and the stream keeps the order of its sends.
//! - TS2 A dropped future leaves the connection intact. The records of a dropped write are still
//!   sent, and what it had not encrypted yet precedes the next write.
//! - TS3 close_notify is sent only after all data, so that it never vouches for a truncated stream.
//!
//! An end of stream without close_notify is no error: HTTP and the peer protocol frame their
//! messages, and many clients close without it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::Stream;

use super::cause::describe;
use super::limits::QUEUE_CAPACITY;
use super::session::Session;
use crate::budget::{BudgetShare, Charge, Owner};

/// A stream with an established TLS session.
pub(super) struct Encrypted {
    pub(super) stream: Stream,
    state: RefCell<State>,
}

struct State {
    session: Box<Session>,
    /// Written buffers that are not encrypted yet.
    queue: VecDeque<Bytes>,
    /// The cause, once the session has failed.
    failure: Option<String>,
    is_shut_down: bool,
    charge: Option<Charge>,
}

impl Encrypted {
    pub(super) fn new(stream: Stream, session: Box<Session>) -> Encrypted {
        assert!(!session.is_handshaking(), "the other side is not authenticated yet");
        let queue = VecDeque::new();
        let state = State { session, queue, failure: None, is_shut_down: false, charge: None };
        Encrypted { stream, state: RefCell::new(state) }
    }

    pub(super) fn charge_to(&self, share: &Rc<BudgetShare>) {
        let mut state = self.state.borrow_mut();
        state.charge = Some(Charge::new(share, Owner::Connections, state.session.memory_bytes()));
    }

    pub(super) async fn read(&self, mut into: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        loop {
            if let Some(outcome) = self.take_plaintext(&mut into) {
                return (outcome, into);
            }
            match self.stream.read(Vec::new()).await {
                (Ok(size), input) if size > 0 => self.decrypt(&input),
                (outcome, _) => return (outcome, into),
            }
        }
    }

    /// The outcome of a read, or `None` if it needs more input.
    fn take_plaintext(&self, into: &mut Vec<u8>) -> Option<io::Result<usize>> {
        let state = &mut *self.state.borrow_mut();
        let size = state.session.take_plaintext(into);
        if let Some(charge) = &mut state.charge {
            charge.set(state.session.memory_bytes());
        }
        match &state.failure {
            Some(cause) if size == 0 => Some(Err(failed(cause))),
            _ => (size > 0 || state.session.is_closed()).then_some(Ok(size)),
        }
    }

    fn decrypt(&self, input: &[u8]) {
        let mut state = self.state.borrow_mut();
        if let Err(error) = state.session.receive(input) {
            state.failure = Some(describe(&error));
        }
        // The output here can only be alerts, of which rustls sends a bounded number, so it needs
        // no backpressure. rustls's reply to a key update waits for the next write.
        let alerts = state.session.take_output();
        if !alerts.is_empty() {
            self.stream.write_without_waiting(alerts);
        }
    }

    pub(super) async fn write(&self, buffers: Vec<Bytes>) -> io::Result<()> {
        self.state.borrow_mut().queue.extend(buffers);
        // Other tasks run during each write to the stream, even if the kernel takes it at once.
        while let Some(records) = self.encrypt_next()? {
            self.stream.write(records).await?;
        }
        Ok(())
    }

    fn encrypt_next(&self) -> io::Result<Option<Vec<Bytes>>> {
        let state = &mut *self.state.borrow_mut();
        if state.queue.is_empty() {
            state.queue.shrink_to(QUEUE_CAPACITY);
            return Ok(None);
        }
        let records = match &state.failure {
            Some(cause) => Err(failed(cause)),
            None if state.is_shut_down => Err(ErrorKind::BrokenPipe.into()),
            None => state.session.encrypt(&mut state.queue),
        };
        records.map(Some)
    }

    pub(super) fn shutdown(&self) {
        let mut state = self.state.borrow_mut();
        if !std::mem::replace(&mut state.is_shut_down, true) && state.queue.is_empty() {
            state.session.close();
            self.stream.write_without_waiting(state.session.take_output());
        }
        self.stream.shutdown();
    }
}

fn failed(cause: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, cause)
}
