//! Carries one gateway call over a WebSocket: each JSON message is one WebSocket message.
//!
//! Both directions send frames, because a ping needs a response. One future writes them all.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use ringbolt_io::local::{Notify, until_cancelled};

use super::http1::{Reader, Writer};
use super::policy::Decision;
use super::server::{Handler, HttpServer};
use crate::api::gateway::{Input, Output};
use crate::codec::grpc::Status;
use crate::codec::http::{Request, Response};
use crate::codec::http1::websocket::{self, CLOSE_GOING_AWAY, CLOSE_NORMAL, Decoder};
use crate::rpc::{HttpClient, StreamClosed};

/// Serves the call of an accepted upgrade until it ends. `reader` yields the raw bytes.
pub(super) async fn serve<H: Handler>(
    server: &HttpServer<H>,
    client: &HttpClient,
    upgrade: &Request,
    reader: &mut Reader<'_>,
    writer: &mut Writer<'_>,
) {
    let mut request = Request { method: "POST".to_owned(), ..upgrade.clone() };
    if let Some(token) = websocket::token(upgrade) {
        request.fields.insert(0, ("authorization".to_owned(), token.to_owned()));
    }
    let queue = Queue::default();
    // The close frame follows the response, and a shutdown must wait for it too.
    let _delays_shutdown = client.drain.hold_stream();
    let call = async {
        let mut input = Messages { reader, queue: &queue, decoder: Decoder::default() };
        let mut output = Frames { queue: &queue, is_mid_message: false };
        let decision = Decision::Gateway(Vec::new());
        server.respond(client, &request, decision, &mut input, &mut output).await;
        let own = if client.drain.is_stopping() { CLOSE_GOING_AWAY } else { CLOSE_NORMAL };
        queue.send(websocket::close_frame(queue.close.get().unwrap_or(own))).await;
    };
    until_cancelled(queue.write_all(writer), call).await;
}

/// The frames that wait for the socket: at most one of the response, and one pong.
#[derive(Default)]
struct Queue {
    frames: RefCell<Vec<Bytes>>,
    pong: RefCell<Vec<Bytes>>,
    queued: Notify,
    written: Notify,
    /// The status code with which the client's side has ended.
    close: Cell<Option<u16>>,
}

impl Queue {
    /// Queues a frame and waits until it is written.
    async fn send(&self, frame: Vec<Bytes>) {
        self.frames.borrow_mut().extend(frame);
        self.queued.notify();
        while !self.frames.borrow().is_empty() {
            self.written.notified().await;
        }
    }

    /// Writes the queued frames. Completes only when the socket fails.
    async fn write_all(&self, writer: &mut Writer<'_>) -> Result<(), StreamClosed> {
        loop {
            self.queued.notified().await;
            let frames = self.frames.borrow().clone();
            let count = frames.len();
            writer.write([self.pong.take(), frames].concat()).await?;
            self.frames.borrow_mut().drain(..count);
            self.written.notify();
        }
    }
}

/// The client's messages, as a request body that never ends.
struct Messages<'a, 'b> {
    reader: &'a mut Reader<'b>,
    queue: &'a Queue,
    decoder: Decoder,
}

impl Input for Messages<'_, '_> {
    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        while self.queue.close.get().is_none() {
            let Ok(Some(bytes)) = self.reader.read().await else { break };
            let received = self.decoder.receive(&bytes);
            self.queue.close.set(received.close);
            if let Some(payload) = received.ping {
                self.queue.pong.replace(websocket::pong_frame(payload));
                self.queue.queued.notify();
            }
            if !received.data.is_empty() {
                return Ok(Some(received.data.into()));
            }
        }
        Err(Status::canceled())
    }

    async fn closed(&mut self) {
        while self.read().await.is_ok() {}
    }
}

/// Sends each line of the response body as a message. A WebSocket has no status or header fields.
struct Frames<'a> {
    queue: &'a Queue,
    is_mid_message: bool,
}

impl Frames<'_> {
    async fn send_text(&mut self, text: Bytes, is_final: bool) {
        if self.queue.close.get().is_none() {
            let is_first = !std::mem::replace(&mut self.is_mid_message, !is_final);
            self.queue.send(websocket::text_frame(is_first, is_final, text)).await;
        }
    }
}

impl Output for Frames<'_> {
    async fn respond(&mut self, response: Response) {
        self.send_text(response.body, true).await;
    }

    fn start(&mut self, _: Response) {}

    async fn send(&mut self, _: Option<usize>, part: Bytes) -> Result<(), StreamClosed> {
        let is_final = part.ends_with(b"\n");
        self.send_text(part.slice(..part.len() - usize::from(is_final)), is_final).await;
        Ok(())
    }

    async fn finish(&mut self) {
        if self.is_mid_message {
            self.send_text(Bytes::new(), true).await;
        }
    }
}
