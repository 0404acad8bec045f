//! Writes the response of a gateway call.
//!
//! ```text
//! unary    {…}                           error  {"code":5, "message":"…"}
//! stream   {"result":{…}}\n for each     error  {"error":{"code":5,"message":"…"}}\n
//! ```
//! An error sets the HTTP status only if no message has been sent yet.

use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use ringbolt_engine::Reason;
use ringbolt_io::Io;
use ringbolt_io::local::until_cancelled;
use ringbolt_proto::method::Mode;
use serde_json::Value;

use super::Output;
use super::json::{Encoder, Progress};
use super::limits::{MESSAGES_PER_YIELD, SINGLE_CHUNK_BYTES_MAX, SLICE_BYTES};
use super::routes::Route;
use crate::budget::{Charge, Need, Owner, Refusal};
use crate::codec::grpc::{Code, Status};
use crate::codec::http::{Fields, JSON, Response};
use crate::limits::{PACE_INTERVAL, RESPONSE_EXEMPT_BYTES};
use crate::rpc::error::status_of;
use crate::rpc::{CallReceiver, GATEWAY_COMMON_NAME_TEXT, HttpClient};

const RESULT_START: &[u8] = b"{\"result\":";
const RESULT_END: &[u8] = b"}\n";

/// The response to one call.
pub struct Reply<'a, O> {
    io: &'a Io,
    client: &'a HttpClient,
    output: &'a mut O,
    route: &'static Route,
    /// The header fields that the server adds. They are taken when the head is sent.
    fields: Option<Fields>,
    /// The call has been opened, and its method has a response stream.
    is_stream: bool,
    /// Converted text that is not sent yet.
    text: Vec<u8>,
    /// The unsent bytes of the current piece: a message whose size was announced to the output, so
    /// that it is framed as one unit.
    piece_left: usize,
    /// A part of a message has been sent, but not its end (GW3).
    is_mid_message: bool,
    /// The current message is large and is buffered whole, so memory has been reserved for it.
    is_reserved: bool,
}

impl<'a, O: Output> Reply<'a, O> {
    /// Creates the response to a request to `route`. Nothing is sent yet.
    pub fn new(
        io: &'a Io,
        client: &'a HttpClient,
        route: &'static Route,
        fields: Fields,
        output: &'a mut O,
    ) -> Self {
        Reply {
            io,
            client,
            output,
            route,
            fields: Some(fields),
            is_stream: false,
            text: Vec::new(),
            piece_left: 0,
            is_mid_message: false,
            is_reserved: false,
        }
    }

    /// Sends the messages of `receiver` until the call ends, and returns its status. The end of a
    /// unary response is left for [`Reply::end`].
    pub async fn forward(&mut self, receiver: &mut CallReceiver) -> Result<(), Status> {
        let (mode, drain) = (self.route.method().mode, &self.client.drain);
        self.is_stream = mode != Mode::Unary;
        let descriptor = self.route.response();
        loop {
            for _ in 0..MESSAGES_PER_YIELD {
                let chunk = match mode {
                    Mode::Bidi if drain.is_stopping() => None,
                    Mode::Bidi => until_cancelled(drain.stopping(), receiver.next_chunk()).await,
                    Mode::Unary | Mode::ServerStream => Some(receiver.next_chunk().await),
                };
                let chunk = chunk.ok_or_else(|| status_of(Reason::Stopped))?; // GW5
                let Some(chunk) = chunk else { return Ok(()) };
                if let (Some(size), first) = chunk? {
                    self.message(&descriptor, receiver, size, first).await?;
                }
            }
            self.io.yield_foreground().await;
        }
    }

    /// Ends the response with the outcome of the call.
    pub async fn end(mut self, outcome: Result<(), Status>) {
        match (outcome, self.fields.take()) {
            (Err(_), _) if self.is_mid_message => return,
            (Ok(()), Some(fields)) if self.is_stream => {
                self.output.start(Response { fields, chunked: true, ..Response::empty(200) });
            }
            (Ok(()), Some(fields)) => {
                let response = Response { body: self.text.into(), ..success(fields) };
                return self.output.respond(response).await;
            }
            (Ok(()), None) => {}
            (Err(status), Some(_)) if status.message == GATEWAY_COMMON_NAME_TEXT => {
                let response = Response::plain(400, format!("{GATEWAY_COMMON_NAME_TEXT}\n"));
                return self.output.respond(response).await;
            }
            (Err(status), Some(mut fields)) if !self.is_stream => {
                if status.code == Code::Unauthenticated {
                    fields
                        .push(("Www-Authenticate", status.message.replace(char::is_control, " ")));
                }
                return self.output.respond(error_response(&status, fields)).await;
            }
            (Err(status), fields) => {
                if let Some(fields) = fields {
                    let head = error_response(&status, fields);
                    self.output.start(Response { body: Bytes::new(), chunked: true, ..head });
                }
                let (code, message) = (status.code.number(), Value::from(&*status.message));
                self.text =
                    format!("{{\"error\":{{\"code\":{code},\"message\":{message}}}}}\n").into();
            }
        }
        if self.flush().await.is_ok() {
            self.output.finish().await;
        }
    }

    /// Converts and sends a message of `size` bytes, whose first chunk is `first`.
    async fn message(
        &mut self,
        descriptor: &MessageDescriptor,
        receiver: &mut CallReceiver,
        size: usize,
        mut first: Bytes,
    ) -> Result<(), Status> {
        let is_one_piece =
            self.is_stream && size <= SINGLE_CHUNK_BYTES_MAX && self.output.has_pieces();
        self.is_reserved = is_one_piece && size > first.len().max(RESPONSE_EXEMPT_BYTES);
        let mut charge = if self.is_reserved {
            // GW4: wait for memory rather than split the message. Boxed, so that the future of an
            // idle stream stays small.
            Box::pin(self.client.share.reserve(self.io, Need::Result, size)).await
        } else {
            self.charge(if is_one_piece { size } else { first.len() })
        };
        if is_one_piece && first.len() < size {
            let mut whole = Vec::with_capacity(size);
            whole.extend_from_slice(&first);
            while whole.len() < size {
                whole.extend_from_slice(&next_part(receiver).await?);
            }
            first = whole.into();
        }
        let mut encoder = Encoder::new(descriptor, size);
        encoder.feed(first);
        self.text.reserve(SLICE_BYTES.min(size.saturating_mul(2)) + 256);
        if self.is_stream {
            self.text.extend_from_slice(RESULT_START);
        }
        loop {
            match encoder.run(&mut self.text, SLICE_BYTES)? {
                Progress::Done => break,
                Progress::NeedsInput => {
                    let part = next_part(receiver).await?;
                    charge.set(part.len());
                    encoder.feed(part);
                }
                Progress::Full => {
                    let rest = match is_one_piece && self.piece_left == 0 {
                        true => measure(self.io, encoder.clone()).await? + RESULT_END.len(),
                        false => 0,
                    };
                    self.send(rest).await?;
                    self.io.yield_foreground().await;
                }
            }
        }
        if self.is_stream {
            self.text.extend_from_slice(RESULT_END);
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the end of a message.
    async fn flush(&mut self) -> Result<(), Status> {
        if !self.text.is_empty() {
            self.send(0).await?;
        }
        self.is_mid_message = false;
        Ok(())
    }

    /// Sends the converted text. If it begins a piece, `rest` more bytes belong to that piece.
    async fn send(&mut self, rest: usize) -> Result<(), Status> {
        if let Some(fields) = self.fields.take() {
            self.output.start(Response { chunked: true, ..success(fields) });
        }
        let text = std::mem::take(&mut self.text);
        let _charge = self.charge(text.capacity());
        let total = (self.piece_left == 0).then_some(text.len() + rest);
        self.piece_left = total.unwrap_or(self.piece_left) - text.len();
        self.is_mid_message = true;
        // Backpressure: while this send waits, nothing takes the handler's chunks, so the handler
        // waits too.
        let sending = self.output.send(total, text.into());
        let sent = if self.is_reserved {
            Box::pin(until_cancelled(needed_by_others(self.io, self.client), sending)).await
        } else {
            Some(sending.await)
        };
        sent.and_then(Result::ok).ok_or_else(Status::canceled)
    }

    fn charge(&self, bytes: usize) -> Charge {
        Charge::new(&self.client.share, Owner::Output, bytes)
    }
}

/// Completes when the send that runs beside it has taken `PACE_INTERVAL` or longer, and other calls
/// are starved of memory. The slow client then has to give up its reservation.
async fn needed_by_others(io: &Io, client: &HttpClient) {
    loop {
        io.sleep(PACE_INTERVAL).await;
        if client.share.is_starved(io.now()) {
            return Refusal::Shed.record(&client.info.name);
        }
    }
}

/// The next chunk of a message that has begun.
async fn next_part(receiver: &mut CallReceiver) -> Result<Bytes, Status> {
    let truncated = Status::new(Code::Internal, "the response ended in the middle of a message");
    receiver.next_chunk().await.unwrap_or(Err(truncated)).map(|(_, part)| part)
}

/// The size of the text that `encoder`, which has its whole message, has yet to write.
async fn measure(io: &Io, mut encoder: Encoder) -> Result<usize, Status> {
    let (mut scratch, mut size) = (Vec::new(), 0);
    while encoder.run(&mut scratch, SLICE_BYTES)? == Progress::Full {
        size += scratch.len();
        scratch.clear();
        io.yield_foreground().await;
    }
    Ok(size + scratch.len())
}

fn success(mut fields: Fields) -> Response {
    fields.push(("Content-Type", JSON.to_owned()));
    fields.push(("Grpc-Metadata-Content-Type", "application/grpc".to_owned()));
    Response { fields, ..Response::empty(200) }
}

/// The complete response to a request that failed with `status`.
pub fn error_response(status: &Status, fields: Fields) -> Response {
    let (code, message) = (status.code.number(), Value::from(&*status.message));
    let body = format!("{{\"code\":{code}, \"message\":{message}}}");
    Response::new(http_status(status.code), JSON, body).with_fields(fields)
}

/// The HTTP status for a gRPC status code. Source: `google/rpc/code.proto`.
fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Canceled => 499,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    }
}
