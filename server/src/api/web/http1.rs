//! Serves one HTTP/1 connection.
//!
//! The connection is one task that reads a request head, responds, and repeats. Pipelined requests
//! wait in the receive buffer, which holds at most one request head and one read, so the socket
//! applies backpressure to a pipelining client. The gateway reads a request's body while it writes
//! the response. All buffers are charged to the memory budget.

use std::pin::{Pin, pin};

use bytes::Bytes;
use ringbolt_io::Io;
use ringbolt_io::limits::SEND_SLICES_MAX;

use super::limits::{DISCARDED_BYTES_MAX, IDLE_TIME_MAX, REQUEST_TIME_MAX, WRITE_TIME_MAX};
use super::policy::Decision;
use super::server::{Handler, HttpServer};
use crate::api::gateway::{Input, Output};
use crate::budget::{Charge, Owner, Refusal};
use crate::codec::grpc::{Code, Status};
use crate::codec::http::{Request, Response};
use crate::codec::http1::limits::{BODY_BYTES_MAX, HEAD_BYTES_MAX};
use crate::codec::http1::parse::{ParseError, take_head};
use crate::codec::http1::response::{CHUNK_END, LAST_CHUNK, chunk_start, encode_error};
use crate::codec::http1::websocket;
use crate::limits::{CLOSE_TIME_MAX, SMALL_HOLDER_EXHAUSTED_BYTES};
use crate::net::socket::Socket;
use crate::rpc::connection::LINGER;
use crate::rpc::{HttpClient, StreamClosed};
use ringbolt_engine::http_body::Body;

/// Why a connection ends: with an error response, or silently.
type End = Option<ParseError>;

/// Serves the connection until it ends. `received` holds the bytes already read.
pub(super) async fn serve<H: Handler>(
    server: &HttpServer<H>,
    socket: &Socket,
    received: Vec<u8>,
    client: &HttpClient,
) {
    let io = &server.io;
    let mut reader = Reader::new(io, socket, received, client);
    let end = loop {
        if let Err(end) = exchange(server, &mut reader, client).await {
            break end;
        }
    };
    let Some(error) = end else { return };
    // The connection closes whether or not this write succeeds.
    let _ = io.timeout(WRITE_TIME_MAX, socket.write(vec![encode_error(error)])).await;
    if matches!(error.status, 413 | 431) {
        // The client is still sending. Closing now could destroy the error response.
        io.timeout(LINGER, reader.discard_all()).await;
    }
}

/// Reads one request and responds to it.
async fn exchange<H: Handler>(
    server: &HttpServer<H>,
    reader: &mut Reader<'_>,
    client: &HttpClient,
) -> Result<(), End> {
    let mut request = reader.head().await?;
    request.keep_alive &= !client.drain.is_stopping();
    let mut decision = server.decide(&request, client);
    let is_gateway = matches!(decision, Decision::Gateway(_));
    if !is_gateway && matches!(reader.body, Body::Sized(size) if size > BODY_BYTES_MAX) {
        return Err(Some(413.into()));
    }
    let expects_continue = request.has_token("expect", "100-continue");
    if !expects_continue && request.field("expect").is_some_and(|value| !value.is_empty()) {
        request.keep_alive = false;
        (decision, reader.body) = (Decision::Respond(Response::empty(417)), Body::Sized(0));
    }
    let mut writer = Writer::new(reader, &request, is_gateway);
    if let Decision::Gateway(fields) = &decision
        && websocket::is_upgrade(&request)
    {
        match websocket::accept(&request) {
            Ok(accepted) => {
                writer.write(vec![accepted]).await.map_err(|StreamClosed| None)?;
                reader.body = Body::Sized(usize::MAX);
                Box::pin(super::websocket::serve(server, client, &request, reader, &mut writer))
                    .await;
                // Let the client send its own close frame first.
                server.io.timeout(LINGER, reader.discard_all()).await;
                return Err(None);
            }
            Err(response) => decision = Decision::Respond(response.with_fields(fields.clone())),
        }
    }
    if expects_continue && !request.is_http10 && !reader.body.has_ended() {
        let interim = Bytes::from_static(b"HTTP/1.1 100 Continue\r\n\r\n");
        writer.write(vec![interim]).await.map_err(|StreamClosed| None)?;
    }
    if !is_gateway {
        reader.discard_body(BODY_BYTES_MAX).await?;
    }
    server.respond(client, &request, decision, reader, &mut writer).await;
    if writer.keeps_alive == Some(true) {
        return reader.discard_body(DISCARDED_BYTES_MAX).await.map_err(|_| None);
    }
    if writer.keeps_alive.is_some() && !writer.is_close_delimited {
        // A client may send its whole body before it reads the response, which closing now could
        // destroy.
        let _ = reader.discard_body(DISCARDED_BYTES_MAX).await;
    }
    Err(None)
}

/// A read in flight. It yields `None` at the end of the stream.
type PendingRead = Pin<Box<dyn Future<Output = Option<Vec<u8>>>>>;

/// The receiving side of the connection.
pub(super) struct Reader<'a> {
    io: &'a Io,
    socket: &'a Socket,
    client: &'a HttpClient,
    /// Bytes that are received but not parsed yet.
    received: Vec<u8>,
    /// The read in flight. It is kept here so that it outlives the futures that wait for it,
    /// because dropping a read may lose its bytes.
    read: Option<PendingRead>,
    /// The unread part of the current request's body.
    body: Body,
    /// Input has ended or was dropped, so no further request can be read.
    has_ended: bool,
    request_bytes: usize,
    /// Covers `received` and `request_bytes`.
    charge: Charge,
}

impl<'a> Reader<'a> {
    fn new(io: &'a Io, socket: &'a Socket, received: Vec<u8>, client: &'a HttpClient) -> Self {
        Reader {
            io,
            socket,
            client,
            received,
            read: None,
            body: Body::Sized(0),
            has_ended: false,
            request_bytes: 0,
            charge: Charge::new(&client.share, Owner::Connections, 0),
        }
    }

    /// Reads the next request head.
    async fn head(&mut self) -> Result<Request, End> {
        self.request_bytes = 0;
        // When the first byte of the head arrived.
        let mut began = None;
        while !self.has_ended {
            if let Some((request, body)) = take_head(&mut self.received)? {
                (self.body, self.request_bytes) = (body, request.memory_bytes());
                self.recharge();
                return Ok(request);
            }
            let now = self.io.now();
            let limit = if self.received.is_empty() {
                IDLE_TIME_MAX
            } else {
                // One timeout covers the whole head, however many reads it takes.
                (*began.get_or_insert(now) + REQUEST_TIME_MAX).since(now)
            };
            self.fill_within(limit).await?;
        }
        Err(None)
    }

    /// Discards the rest of the body, unless more than `bytes_max` of it are left.
    async fn discard_body(&mut self, bytes_max: usize) -> Result<(), End> {
        let mut discarded = 0;
        loop {
            let before = self.received.len();
            self.body.take(&mut self.received).map_err(ParseError::from)?;
            discarded += before - self.received.len();
            if self.body.has_ended() {
                return Ok(());
            } else if discarded > bytes_max {
                return Err(Some(413.into()));
            } else if self.has_ended {
                return Err(None);
            } else if before == self.received.len() || self.received.is_empty() {
                self.fill_within(REQUEST_TIME_MAX).await?;
            }
        }
    }

    /// Discards input until the client closes.
    async fn discard_all(&mut self) {
        self.has_ended = true;
        loop {
            self.received = Vec::new();
            if !self.fill().await {
                return;
            }
        }
    }

    async fn fill_within(&mut self, limit: std::time::Duration) -> Result<(), End> {
        if self.client.share.fill().refuses_partial_requests() {
            // The budget is exhausted, so only a small request, such as a probe, may wait for its
            // remaining bytes.
            self.received.shrink_to_fit();
            if self.received.len() + self.request_bytes > SMALL_HOLDER_EXHAUSTED_BYTES {
                Refusal::Shed.record(&self.client.info.name);
                return Err(None);
            }
        }
        let io = self.io;
        if io.timeout(limit, self.fill()).await == Some(true) { Ok(()) } else { Err(None) }
    }

    /// Appends the next read to `received`. Returns false at the end of the stream.
    async fn fill(&mut self) -> bool {
        self.recharge();
        let read = self.read.get_or_insert_with(|| {
            let socket = self.socket.clone();
            Box::pin(async move {
                let (outcome, bytes) = socket.read(Vec::new()).await;
                matches!(outcome, Ok(1..)).then_some(bytes)
            })
        });
        let bytes = read.await;
        self.read = None;
        let Some(bytes) = bytes else {
            self.has_ended = true;
            return false;
        };
        if self.received.is_empty() {
            self.received = bytes;
        } else {
            self.received.extend_from_slice(&bytes);
        }
        true
    }

    fn recharge(&mut self) {
        self.charge.set(self.received.capacity() + self.request_bytes);
    }
}

impl Input for Reader<'_> {
    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        let invalid = |text| Status::new(Code::InvalidArgument, text);
        while !self.body.has_ended() {
            let data = self.body.take(&mut self.received).map_err(ParseError::from);
            let data = data.map_err(|_| invalid("malformed chunked encoding"))?;
            if !data.is_empty() {
                self.recharge();
                return Ok(Some(data.into()));
            }
            if !self.body.has_ended() && !self.fill().await {
                return Err(invalid("unexpected EOF"));
            }
        }
        Ok(None)
    }

    async fn closed(&mut self) {
        while let Ok(Some(_)) = self.read().await {}
        while self.body.has_ended() && self.received.len() < HEAD_BYTES_MAX {
            if !self.fill().await {
                return;
            }
        }
        if self.body.has_ended() {
            // The buffer is full of pipelined requests, so no further read can reveal a disconnect.
            // If this response takes long, they are dropped, and the connection closes after the
            // response.
            self.recharge();
            self.io.sleep(REQUEST_TIME_MAX).await;
        }
        self.discard_all().await;
    }
}

/// Writes one response.
pub(super) struct Writer<'a> {
    io: &'a Io,
    socket: &'a Socket,
    client: &'a HttpClient,
    request: &'a Request,
    /// Whether the client may take any time to read, as on a gRPC stream.
    is_patient: bool,
    /// The head of a streamed response, until it is written with the first part.
    head: Option<Bytes>,
    /// The unsent bytes of the current chunk.
    chunk_left: usize,
    /// The body ends where the connection does, because HTTP/1.0 has no chunks.
    is_close_delimited: bool,
    /// Set when the response is complete: whether another request may follow.
    keeps_alive: Option<bool>,
}

impl<'a> Writer<'a> {
    fn new(reader: &Reader<'a>, request: &'a Request, is_patient: bool) -> Self {
        Writer {
            io: reader.io,
            socket: reader.socket,
            client: reader.client,
            request,
            is_patient,
            head: None,
            chunk_left: 0,
            is_close_delimited: false,
            keeps_alive: None,
        }
    }

    /// Writes `parts`, after the head if that is still queued.
    pub(super) async fn write(&mut self, mut parts: Vec<Bytes>) -> Result<(), StreamClosed> {
        parts.splice(0..0, self.head.take());
        let is_low_on_memory = || self.client.share.fill().must_end_slow_readers();
        while !parts.is_empty() {
            let rest = parts.split_off(parts.len().min(SEND_SLICES_MAX));
            let mut write = pin!(self.socket.write(parts));
            let due = self.io.now() + WRITE_TIME_MAX;
            loop {
                match self.io.timeout(CLOSE_TIME_MAX, &mut write).await {
                    Some(Ok(())) => break,
                    // Under severe memory pressure, a slow client gets no more time.
                    None if is_low_on_memory() => {
                        Refusal::Shed.record(&self.client.info.name);
                        return Err(StreamClosed);
                    }
                    None if self.is_patient || self.io.now() < due => {}
                    Some(Err(_)) | None => return Err(StreamClosed),
                }
            }
            parts = rest;
        }
        Ok(())
    }
}

impl Output for Writer<'_> {
    async fn respond(&mut self, response: Response) {
        let parts = response.encode(self.io.wall(), self.request);
        let _charge =
            Charge::new(&self.client.share, Owner::Output, parts.iter().map(Bytes::len).sum());
        if self.write(parts).await.is_ok() {
            self.keeps_alive = Some(response.keeps_alive(self.request));
        }
    }

    fn start(&mut self, head: Response) {
        self.head = Some(head.encode_head(self.io.wall(), self.request));
        self.is_close_delimited = self.request.is_http10;
    }

    fn has_pieces(&self) -> bool {
        !self.request.is_http10
    }

    async fn send(&mut self, total: Option<usize>, part: Bytes) -> Result<(), StreamClosed> {
        if self.is_close_delimited {
            return self.write(vec![part]).await;
        }
        self.chunk_left = total.unwrap_or(self.chunk_left) - part.len();
        let end = (self.chunk_left == 0).then_some(CHUNK_END);
        self.write(total.map(chunk_start).into_iter().chain([part]).chain(end).collect()).await
    }

    async fn finish(&mut self) {
        let parts = if self.is_close_delimited { Vec::new() } else { vec![LAST_CHUNK] };
        if self.write(parts).await.is_ok() {
            self.keeps_alive = Some(self.request.keep_alive && !self.is_close_delimited);
        }
    }
}
