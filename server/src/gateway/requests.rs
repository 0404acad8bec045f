//! Reads the request messages of a gateway call from its body.

use bytes::{Buf, Bytes};
use prost_reflect::MessageDescriptor;
use ringbolt_engine::Reason;
use ringbolt_io::Io;

use super::Input;
use super::json::{Decoder, Splitter};
use super::limits::{DECODE_STEPS_MAX, MESSAGES_PER_YIELD, READ_TIME_MAX, TEXT_EXPANSION_MAX};
use super::routes::Route;
use crate::budget::{Charge, Owner, Pressure};
use crate::error::status_of;
use crate::grpc::{Code, Status};
use crate::limits::RESPONSE_EXEMPT_BYTES;
use crate::rpc::{CallSender, HttpClient};

/// The request messages of one call.
pub struct Requests<'a, I> {
    io: &'a Io,
    client: &'a HttpClient,
    input: &'a mut I,
    descriptor: MessageDescriptor,
    splitter: Splitter,
    /// The rest of the last part of the body.
    unread: Bytes,
    /// Covers the text that is being read or decoded, and a message that waits for the handler.
    charge: Charge,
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
        }
    }

    /// Reads the request of a method that takes one. As in etcd, an empty body is an empty message,
    /// and text after the first value is ignored.
    pub async fn single(&mut self) -> Result<Bytes, Status> {
        let Some(text) = self.next_text(|_| true).await? else { return Ok(Bytes::new()) };
        self.unread = Bytes::new();
        self.decode(text).await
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
            self.charge.set(0);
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
            self.charge.set(self.splitter.memory_bytes());
            if self.charge.bytes() > RESPONSE_EXEMPT_BYTES
                && self.client.share.pressure() >= Pressure::RejectConnections
            {
                return Err(status_of(Reason::MemoryBudget));
            }
            let part = if is_timed(&self.splitter) {
                let text = "the request body stalled; send it without a pause";
                let part = self.io.timeout(READ_TIME_MAX, self.input.read()).await;
                part.unwrap_or(Err(Status::new(Code::DeadlineExceeded, text)))
            } else {
                self.input.read().await
            };
            match part? {
                Some(part) => self.unread = part,
                None => return Ok(self.splitter.finish()),
            }
        }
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
        self.charge.set(0);
        Ok(message.into())
    }
}
