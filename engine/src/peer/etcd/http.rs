//! One HTTP/1.1 connection to or from etcd. The engine cannot use the server's HTTP code, which is
//! in a higher layer, so this is the small part of HTTP that etcd's peer protocol needs. Errors are
//! texts for the log.

use std::fmt::Write;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use httparse::{EMPTY_HEADER, Status};
use ringbolt_io::{Io, error_text};

use crate::http_body::{Body, consume};
use crate::limits::{HTTP_HEAD_BYTES_MAX, PEER_SILENCE_MAX, SNAPSHOT_BYTES_PER_S_MIN};
use crate::peer::transport::Transport;

/// More header fields than etcd and a proxy send.
const FIELDS_MAX: usize = 64;
/// The field of a message whose body comes in chunks.
pub(crate) const CHUNKED: &str = "Transfer-Encoding: chunked\r\n";

/// The first line and the fields of a request or a response.
#[derive(Clone, Debug, Default)]
pub(crate) struct Head {
    /// Empty in a response, as is `path`.
    pub(crate) method: String,
    pub(crate) path: String,
    /// 0 in a request.
    pub(crate) status: u16,
    fields: Vec<(String, String)>,
}

/// A whole response.
#[derive(Clone, Debug, Default)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The header fields, except those of the framing.
    pub fields: Vec<(&'static str, String)>,
    /// The body.
    pub body: Bytes,
}

/// A transport with its receive buffer, and the position in the current body.
pub(crate) struct Http {
    io: Io,
    pub(super) transport: Rc<dyn Transport>,
    received: Vec<u8>,
    body: Body,
}

impl Response {
    pub(crate) fn new(status: u16, body: impl Into<Bytes>) -> Response {
        Response { status, fields: Vec::new(), body: body.into() }
    }
}

impl Head {
    /// The value of a field; empty if there is none.
    pub(crate) fn field(&self, name: &str) -> &str {
        let found = self.fields.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map_or("", |(_, value)| value)
    }

    /// The value of a field that holds an id.
    pub(crate) fn id(&self, name: &str) -> Option<u64> {
        u64::from_str_radix(self.field(name), 16).ok()
    }

    /// Parses a head, and returns its size too. `None` if it is incomplete.
    fn parse(bytes: &[u8]) -> Result<Option<(Head, usize)>, httparse::Error> {
        let (mut fields, mut head) = ([EMPTY_HEADER; FIELDS_MAX], Head::default());
        let parsed = if bytes.starts_with(b"HTTP") {
            let mut response = httparse::Response::new(&mut fields);
            let parsed = response.parse(bytes)?;
            head.status = response.code.unwrap_or(0);
            parsed
        } else {
            let mut request = httparse::Request::new(&mut fields);
            let parsed = request.parse(bytes)?;
            head.method = request.method.unwrap_or_default().to_owned();
            head.path = request.path.unwrap_or_default().to_owned();
            parsed
        };
        let Status::Complete(size) = parsed else { return Ok(None) };
        let fields = fields.iter().filter(|field| !field.name.is_empty());
        let owned = fields.map(|it| (it.name.to_owned(), String::from_utf8_lossy(it.value).into()));
        head.fields = owned.collect();
        Ok(Some((head, size)))
    }

    fn body(&self) -> Result<Body, String> {
        match (self.field("Transfer-Encoding"), self.field("Content-Length")) {
            ("chunked", "") => Ok(Body::ChunkSize),
            ("", "") => Ok(Body::Sized(0)),
            ("", length) => length.parse().map(Body::Sized).map_err(|_| "invalid HTTP".into()),
            _ => Err("invalid HTTP".into()),
        }
    }
}

impl Http {
    pub(super) fn new(io: &Io, transport: Rc<dyn Transport>, received: Vec<u8>) -> Http {
        Http { io: io.clone(), transport, received, body: Body::Sized(0) }
    }

    /// Whether the last body has been read to its end, so that another message can follow.
    pub(super) fn is_idle(&self) -> bool {
        self.body.has_ended()
    }

    pub(crate) fn shutdown(&self) {
        self.transport.shutdown();
    }

    /// Reads the next head. No byte of it may take longer than `silence_max`.
    pub(crate) async fn head(&mut self, silence_max: Duration) -> Result<Head, String> {
        loop {
            if let Some((head, size)) = Head::parse(&self.received).map_err(|_| "invalid HTTP")? {
                consume(&mut self.received, size);
                self.body = head.body()?;
                return Ok(head);
            }
            if self.received.len() > HTTP_HEAD_BYTES_MAX {
                return Err("an HTTP head that is too large".into());
            }
            self.fill(silence_max).await?;
        }
    }

    /// The next bytes of the body; `None` at its end.
    pub(crate) async fn piece(&mut self) -> Result<Option<Vec<u8>>, String> {
        loop {
            if self.body.has_ended() {
                return Ok(None);
            }
            let data = self.body.take(&mut self.received).map_err(|_| "invalid HTTP chunks")?;
            if !data.is_empty() {
                return Ok(Some(data));
            }
            if !self.body.has_ended() {
                self.fill(PEER_SILENCE_MAX).await?;
            }
        }
    }

    /// The rest of the body.
    pub(crate) async fn body(&mut self, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        while let Some(piece) = self.piece().await? {
            body.extend(piece);
            if body.len() > bytes_max {
                return Err("an HTTP body that is too large".into());
            }
        }
        Ok(body)
    }

    /// Reads and drops the rest of the body, or as much of it as arrives.
    pub(super) async fn skip_body(&mut self) {
        while let Ok(Some(_)) = self.piece().await {}
    }

    async fn fill(&mut self, silence_max: Duration) -> Result<(), String> {
        let read = self.transport.read(std::mem::take(&mut self.received));
        let read = self.io.timeout(silence_max, read).await;
        let (result, received) = read.ok_or("the peer has been silent for too long")?;
        self.received = received;
        match result.map_err(|error| error_text(&error))? {
            0 => Err("the connection was closed".into()),
            _ => Ok(()),
        }
    }

    pub(crate) async fn send(&self, buffers: Vec<Bytes>) -> Result<(), String> {
        write(&self.io, &*self.transport, buffers).await
    }

    /// Sends a whole response. `fields` are further lines of its head.
    pub(super) async fn respond(&self, response: Response, fields: &str) -> Result<(), String> {
        let Response { status, fields: own, body } = response;
        let mut head = format!("HTTP/1.1 {status} \r\n{fields}");
        for (name, value) in own {
            let _ = write!(head, "{name}: {value}\r\n");
        }
        if status != 204 {
            let _ = write!(head, "Content-Length: {}\r\n", body.len());
        }
        self.send(vec![(head + "\r\n").into(), body]).await
    }
}

/// Writes `buffers`, unless the peer reads them too slowly.
pub(super) async fn write(
    io: &Io,
    transport: &dyn Transport,
    mut buffers: Vec<Bytes>,
) -> Result<(), String> {
    buffers.retain(|buffer| !buffer.is_empty());
    let bytes: u64 = buffers.iter().map(|buffer| buffer.len() as u64).sum();
    let time_max = 2 * PEER_SILENCE_MAX + Duration::from_secs(bytes / SNAPSHOT_BYTES_PER_S_MIN);
    let written = io.timeout(time_max, transport.write(buffers)).await;
    written.ok_or("the peer does not read")?.map_err(|error| error_text(&error))
}

/// Frames `buffers` as one chunk. Without any, it is the last one.
pub(crate) fn chunk(mut buffers: Vec<Bytes>) -> Vec<Bytes> {
    let size: usize = buffers.iter().map(Bytes::len).sum();
    buffers.insert(0, format!("{size:x}\r\n").into());
    buffers.push(Bytes::from_static(b"\r\n"));
    buffers
}
