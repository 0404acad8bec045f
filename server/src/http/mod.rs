//! HTTP requests and responses as values, whichever version of the protocol carries them.

pub mod target;

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

/// One request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// `GET`, `POST` …
    pub method: String,
    /// Path and query as they were sent.
    pub target: String,
    /// The path, decoded.
    pub path: String,
    /// The field of that name, or the authority of HTTP/2.
    pub host: String,
    /// The other fields, names in lower case.
    pub fields: Vec<(String, String)>,
    /// Whether the connection goes on after the answer.
    pub keep_alive: bool,
    /// HTTP/1.0: no chunks, and a connection that goes on is said.
    pub is_http10: bool,
}

impl Request {
    /// The first field of that name (lower case).
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// Memory it holds, about.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let fields = self.fields.iter().flat_map(|(name, value)| [name, value]);
        let texts = [&self.method, &self.target, &self.path, &self.host].into_iter().chain(fields);
        texts.map(String::len).sum::<usize>() + self.fields.len() * size_of::<(String, String)>()
    }

    /// The path as it was sent.
    #[must_use]
    pub fn raw_path(&self) -> &str {
        self.target.split_once('?').map_or(&self.target, |(path, _)| path)
    }

    /// The query as it was sent.
    #[must_use]
    pub fn raw_query(&self) -> Option<&str> {
        self.target.split_once('?').map(|(_, query)| query)
    }

    /// Names and values of the query, decoded.
    pub fn query(&self) -> impl Iterator<Item = (String, String)> {
        let query = self.raw_query().unwrap_or_default();
        query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (target::decode_query(name), target::decode_query(value))
        })
    }
}

/// The type of plain texts.
pub const PLAIN: &str = "text/plain; charset=utf-8";

/// One answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// Status code.
    pub status: u16,
    /// Fields, without date and length.
    pub fields: Vec<(&'static str, String)>,
    /// The body.
    pub body: Bytes,
    /// Sent in chunks, without a length.
    pub chunked: bool,
}

impl Response {
    /// An answer with a content type.
    #[must_use]
    pub fn new(status: u16, content_type: &str, body: impl Into<Bytes>) -> Response {
        let fields = vec![("Content-Type", content_type.to_owned())];
        Response { status, fields, body: body.into(), chunked: false }
    }

    /// A status and nothing else.
    #[must_use]
    pub fn empty(status: u16) -> Response {
        Response { status, fields: Vec::new(), body: Bytes::new(), chunked: false }
    }

    /// A text that browsers must not guess about, as Go's `http.Error` sends it.
    #[must_use]
    pub fn plain(status: u16, text: impl Into<Bytes>) -> Response {
        let mut response = Response::new(status, PLAIN, text);
        response.fields.push(("X-Content-Type-Options", "nosniff".to_owned()));
        response
    }

    /// A path nobody serves.
    #[must_use]
    pub fn not_found() -> Response {
        Response::plain(404, "404 page not found\n")
    }

    /// A method the path does not take.
    #[must_use]
    pub fn wrong_method(allowed: &str) -> Response {
        let mut response = Response::plain(405, "Method Not Allowed\n");
        response.fields.insert(0, ("Allow", allowed.to_owned()));
        response
    }

    /// The same, compressed and in chunks.
    #[must_use]
    pub fn gzip(mut self) -> Response {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let written = encoder.write_all(&self.body).and_then(|()| encoder.finish());
        if let Ok(compressed) = written {
            self.body = compressed.into();
            self.fields.insert(0, ("Content-Encoding", "gzip".to_owned()));
        }
        self
    }
}
