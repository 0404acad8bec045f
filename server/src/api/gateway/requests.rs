//! Reads the request messages of a gateway call from its body.
//!
//! Like a large gRPC request, a large JSON value is read only once memory has been reserved for all
//! of it.

use bytes::{Buf, Bytes};
use prost_reflect::MessageDescriptor;
use ringbolt_engine::Reason;
use ringbolt_io::Io;
use ringbolt_io::local::until_cancelled;

use super::Input;
use super::json::{Decoder, Splitter};
use super::limits::{
    DECODE_STEPS_MAX, MESSAGES_PER_YIELD, READ_TIME_MAX, TEXT_EXPANSION_MAX, UNRESERVED_BYTES_MAX,
};
use super::routes::Route;
use crate::budget::{Charge, Need, Owner, Pace, Refusal};
use crate::codec::grpc::{Code, Status};
use crate::rpc::error::status_of;
use crate::rpc::{CallSender, HttpClient};

/// The request messages of one call.
pub struct Requests<'a, I> {
    io: &'a Io,
    client: &'a HttpClient,
    input: &'a mut I,
    descriptor: MessageDescriptor,
    splitter: Splitter,
    /// The bytes not yet consumed from the most recently received part of the HTTP body.
    unread: Bytes,
    /// Covers the text that is being read or decoded, and a message that waits for the handler.
    charge: Charge,
    /// Checks that the client sends fast enough to keep its reserved memory. Set while `charge` is
    /// such a reservation.
    pace: Option<Pace>,
    /// The `Content-Length` of a body with a single request.
    length: Option<usize>,
}

impl<'a, I: Input> Requests<'a, I> {
    /// Starts at the beginning of the body of a request to `route`.
    pub fn new(io: &'a Io, client: &'a HttpClient, route: &Route, input: &'a mut I) -> Self {
        Requests {
            io,
            client,
            input,
            descriptor: route.request(),
            splitter: Splitter::new(client.message_bytes_max.saturating_mul(TEXT_EXPANSION_MAX)),
            unread: Bytes::new(),
            charge: Charge::new(&client.share, Owner::Calls, 0),
            pace: None,
            length: None,
        }
    }

    /// Reads the request of a method that takes one. As in etcd, an empty body is an empty message,
    /// and text after the first value is ignored. The caller takes over the request's charge.
    pub async fn single(&mut self, length: Option<usize>) -> Result<(Bytes, Charge), Status> {
        self.length = length;
        let text = self.next_text(|_| true).await?;
        self.unread = Bytes::new();
        let message = match text {
            Some(text) => self.decode(text).await?,
            None => Bytes::new(),
        };
        Ok((message, self.take_charge()))
    }

    /// Passes the messages of a request stream to `sender`, if there is one, and then waits until
    /// the client has gone. An error must end the call.
    pub async fn forward_until_closed(&mut self, sender: Option<CallSender>) -> Result<(), Status> {
        if let Some(sender) = sender {
            match self.forward(sender).await {
                // As in etcd, invalid JSON only ends the requests. The responses continue.
                Err(status) if status.code != Code::InvalidArgument => return Err(status),
                _ => {}
            }
            (self.splitter, self.unread) = (Splitter::new(0), Bytes::new());
            self.take_charge();
        }
        self.input.closed().await;
        Ok(())
    }

    async fn forward(&mut self, mut sender: CallSender) -> Result<(), Status> {
        loop {
            for _ in 0..MESSAGES_PER_YIELD {
                // A stream may be idle for any time between two messages.
                let is_timed = |splitter: &Splitter| splitter.memory_bytes() > 0;
                let Some(text) = self.next_text(is_timed).await? else { return Ok(()) };
                let message = self.decode(text).await?;
                self.take_charge();
                self.charge.set(self.unread.len() + message.len());
                // Backpressure: the body is not read while the handler is behind.
                if sender.send(message).await.is_err() {
                    return Ok(());
                }
            }
            self.io.yield_foreground().await;
        }
    }

    /// Reads the next JSON value. `is_timed` tells whether the next read has a timeout.
    async fn next_text(
        &mut self,
        is_timed: impl Fn(&Splitter) -> bool,
    ) -> Result<Option<Vec<u8>>, Status> {
        loop {
            let mut rest = &self.unread[..];
            let text = self.splitter.take(&mut rest)?;
            self.unread.advance(self.unread.len() - rest.len());
            if text.is_some() {
                return Ok(text);
            }
            self.unread = Bytes::new();
            let reserved = self.pace.map_or(0, |_| self.charge.bytes());
            self.charge.set(self.splitter.memory_bytes().max(reserved));
            if self.pace.is_none() && self.splitter.received_bytes() > UNRESERVED_BYTES_MAX {
                self.reserve().await;
            }
            let part =
                if is_timed(&self.splitter) { self.read().await } else { self.input.read().await };
            match part? {
                Some(part) => self.unread = part,
                None => return Ok(self.splitter.finish()),
            }
        }
    }

    /// Backpressure: waits until memory can be reserved for the whole JSON value and its protobuf
    /// form. Without a `Content-Length`, it reserves for the largest value that is allowed.
    async fn reserve(&mut self) {
        let text_bytes_max = self.client.message_bytes_max.saturating_mul(TEXT_EXPANSION_MAX);
        let bytes = self.length.map_or(text_bytes_max, |length| length.min(text_bytes_max));
        self.charge = self.client.share.reserve(self.io, Need::Request, 2 * bytes).await;
        self.splitter.reserve(bytes);
        self.input.expect(bytes);
        self.pace = Some(Pace::new(self.io.now(), self.splitter.received_bytes()));
    }

    /// Reads the next part of a value that has begun.
    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        let (io, share, received) = (self.io, &self.client.share, self.splitter.received_bytes());
        let needed_by_others = async {
            let Some(pace) = &mut self.pace else { return std::future::pending().await };
            while !(pace.is_too_slow(io.now(), received) && share.is_starved(io.now())) {
                io.sleep_until(pace.due()).await;
            }
            Refusal::Shed.record(&self.client.info.name);
        };
        let text = "the request body stalled; send it without a pause";
        let read = until_cancelled(needed_by_others, self.input.read());
        let read = io.timeout(READ_TIME_MAX, read).await;
        let read = read.ok_or_else(|| Status::new(Code::DeadlineExceeded, text))?;
        read.ok_or_else(|| status_of(Reason::TooManyRequests))?
    }

    fn take_charge(&mut self) -> Charge {
        self.pace = None;
        std::mem::replace(&mut self.charge, Charge::new(&self.client.share, Owner::Calls, 0))
    }

    async fn decode(&mut self, text: Vec<u8>) -> Result<Bytes, Status> {
        // The message is at most about twice as large as its text, and usually smaller.
        self.charge.set(self.unread.len() + text.capacity() + text.len());
        let mut decoder = Decoder::new(&self.descriptor, &text)?;
        let message = loop {
            match decoder.run(DECODE_STEPS_MAX)? {
                Some(message) => break message,
                None => self.io.yield_foreground().await,
            }
        };
        Ok(message.into())
    }
}
