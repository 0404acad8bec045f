//! HTTP requests and responses as values, whichever version of the protocol carries them.

pub mod target;

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

/// The request line and header fields of an HTTP request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The method, such as `GET`.
    pub method: String,
    /// The path and query, still percent-encoded.
    pub target: String,
    /// The percent-decoded path.
    pub path: String,
    /// The host of an absolute target or else the `Host` field; `:authority` in HTTP/2.
    pub host: String,
    /// The header fields, with lower-case names. In HTTP/1, `Host` is left out; see `host`.
    pub fields: Vec<(String, String)>,
    /// Whether the client wants the connection to stay open after the response.
    pub keep_alive: bool,
    /// The client uses HTTP/1.0, which has no chunked encoding and needs an explicit keep-alive.
    pub is_http10: bool,
}

impl Request {
    /// The first value of the field `name`, which must be lower case.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// Whether a field `name` lists `token` in its comma-separated value, in any case.
    #[must_use]
    pub fn has_token(&self, name: &str, token: &str) -> bool {
        let values = self.fields.iter().filter(|(field, _)| field == name);
        let mut parts = values.flat_map(|(_, value)| value.split(','));
        parts.any(|part| part.trim().eq_ignore_ascii_case(token))
    }

    /// Approximate heap memory of the request, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let fields = self.fields.iter().flat_map(|(name, value)| [name, value]);
        let texts = [&self.method, &self.target, &self.path, &self.host].into_iter().chain(fields);
        texts.map(String::len).sum::<usize>() + self.fields.len() * size_of::<(String, String)>()
    }

    /// The path without percent-decoding.
    #[must_use]
    pub fn raw_path(&self) -> &str {
        self.target.split_once('?').map_or(&self.target, |(path, _)| path)
    }

    /// The query without percent-decoding, if the target has one.
    #[must_use]
    pub fn raw_query(&self) -> Option<&str> {
        self.target.split_once('?').map(|(_, query)| query)
    }

    /// The decoded name-value pairs of the query.
    pub fn query(&self) -> impl Iterator<Item = (String, String)> {
        let query = self.raw_query().unwrap_or_default();
        query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (target::decode_query(name), target::decode_query(value))
        })
    }
}

/// The content type of plain-text responses.
pub const PLAIN: &str = "text/plain; charset=utf-8";
/// The content type of JSON responses.
pub const JSON: &str = "application/json";

/// The names and values of a response's header fields.
pub type Fields = Vec<(&'static str, String)>;

/// An HTTP response whose body is complete in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The header fields, except `Date` and the framing fields, which the encoder adds.
    pub fields: Fields,
    /// The body. It is not sent in response to `HEAD`.
    pub body: Bytes,
    /// In HTTP/1, send the body without a `Content-Length`, chunked if the client supports that.
    pub chunked: bool,
}

impl Response {
    /// A response with a body and its content type.
    #[must_use]
    pub fn new(status: u16, content_type: &str, body: impl Into<Bytes>) -> Response {
        let fields = vec![("Content-Type", content_type.to_owned())];
        Response { status, fields, body: body.into(), chunked: false }
    }

    /// A response without a body or a content type.
    #[must_use]
    pub fn empty(status: u16) -> Response {
        Response { status, fields: Vec::new(), body: Bytes::new(), chunked: false }
    }

    /// A plain-text response with `nosniff`, as Go's `http.Error` sends it.
    #[must_use]
    pub fn plain(status: u16, text: impl Into<Bytes>) -> Response {
        let mut response = Response::new(status, PLAIN, text);
        response.fields.push(("X-Content-Type-Options", "nosniff".to_owned()));
        response
    }

    /// The 404 response, with Go's text.
    #[must_use]
    pub fn not_found() -> Response {
        Response::plain(404, "404 page not found\n")
    }

    /// The 405 response. `allowed` is the value of its `Allow` field.
    #[must_use]
    pub fn wrong_method(allowed: &str) -> Response {
        let mut response = Response::plain(405, "Method Not Allowed\n");
        response.fields.insert(0, ("Allow", allowed.to_owned()));
        response
    }

    /// Puts `fields` before the response's own header fields.
    #[must_use]
    pub fn with_fields(mut self, fields: Fields) -> Response {
        self.fields.splice(0..0, fields);
        self
    }

    /// Compresses the body with gzip and sets `Content-Encoding`.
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
