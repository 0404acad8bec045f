//! Numbered calls in a closed loop. Only the sizes of their responses are read: assembling large
//! ones would take the client longer than the server needs to send them.

use std::io;

use prost::Message;

use crate::client::{Status, Target, message_size};
use crate::driver::pacing::{Loop, Pacing, Requests, Tag, record};
use crate::driver::{Pool, Recorder, Reply};
use crate::limits::DRAIN_TIME_MAX;

/// The responses to the calls.
#[derive(Default)]
pub struct Outcome {
    /// The number and the status of each call that has failed.
    pub failed: Vec<(u64, Status)>,
    bytes: u64,
}

struct Calls<F> {
    path: &'static str,
    request: F,
    outcome: Outcome,
}

/// Makes `total` calls of the method `path`, from clients that have a connection each.
pub fn send<M: Message>(
    target: &Target,
    path: &'static str,
    clients: usize,
    total: u64,
    request: impl FnMut(u64) -> M,
) -> io::Result<Outcome> {
    let mut pool = Pool::open(target, clients)?;
    pool.discard_responses();
    let mut calls = Calls { path, request, outcome: Outcome::default() };
    let pacing = Pacing { total, ..Pacing::closed(clients, 1) };
    let mut window = Loop::begin(&mut pool, &mut calls, pacing);
    let ending = window.run_while(|_, _| true);
    let drained = window.drain(DRAIN_TIME_MAX);
    ending.and(drained).map(|()| calls.outcome)
}

impl Outcome {
    /// Fails if a call has failed, or if all responses together have less than `bytes_min`.
    pub fn check(self, bytes_min: u64) -> io::Result<()> {
        if let Some((_, status)) = self.failed.into_iter().next() {
            return Err(io::Error::other(status));
        }
        if self.bytes < bytes_min {
            let text = format!("the responses have only {} of {bytes_min} bytes", self.bytes);
            return Err(io::Error::other(text));
        }
        Ok(())
    }
}

impl<M: Message, F: FnMut(u64) -> M> Requests for Calls<F> {
    fn operations(&self) -> &'static [&'static str] {
        &["call"]
    }

    fn encode(&mut self, number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        (self.request)(number).encode_raw(message);
        (self.path, 0)
    }

    fn receive(&mut self, reply: Reply<Tag>, _pool: &mut Pool<Tag>, recorder: &mut Recorder) {
        // The recorder ends the calls if the store is full or refuses them all.
        record(&reply, recorder);
        let Tag::Request { number, .. } = reply.tag else { return };
        match reply.result {
            // A discarded response keeps its gRPC prefix, which has its size.
            Ok(start) => self.outcome.bytes += message_size(&start).unwrap_or(0) as u64,
            Err(status) => self.outcome.failed.push((number, status)),
        }
    }
}
