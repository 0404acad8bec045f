//! Reads a large object from an S3 server that does not serve ranges properly.
//!
//! Some servers answer a range request with status 200, and send either the range or the whole
//! object. Such an answer is not used. The object is requested once without a range instead, and
//! its pieces are taken from that stream in order, so only one piece is in memory at a time.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::{Error, GetResult};

use super::super::limits::REQUEST_RETRIES;
use super::s3::Bucket;

/// A piece that can only be read after the pieces before it.
pub struct Deferred {
    pub(super) bucket: Bucket,
    pub(super) name: String,
    pub(super) range: Range<u64>,
}

/// What one [`Deferred`] piece hands on to the next.
#[derive(Default)]
pub struct Download {
    name: String,
    body: Option<Body>,
    /// How often the transfer of this object has broken off.
    breaks: usize,
}

/// The body of a response, of which only the bytes that are asked for are held.
pub(super) struct Body {
    stream: BoxStream<'static, Result<Bytes, Error>>,
    /// Bytes that have arrived and are not used yet, and their offset in the object.
    received: Bytes,
    offset: u64,
}

impl Deferred {
    /// Reads the piece; `None` if the object does not exist. A transfer that breaks off starts
    /// again from the object's beginning, but only a few times for each object.
    pub async fn read(self, download: &mut Download) -> Result<Option<Bytes>, String> {
        let Deferred { bucket, name, range } = self;
        let has_passed = download.body.as_ref().is_some_and(|body| body.offset > range.start);
        if download.name != name || has_passed {
            *download = Download { name: name.clone(), ..Download::default() };
        }
        loop {
            let body = match download.body.take() {
                Some(body) => Some(body),
                None => bucket.get_whole(&name).await?,
            };
            let Some(mut body) = body else { return Ok(None) };
            let bytes = range.end - body.offset;
            match bucket.request("read", &name, bytes, body.take(range.clone())).await {
                Ok(piece) => {
                    download.body = Some(body);
                    return Ok(Some(piece));
                }
                Err(error) if download.breaks == REQUEST_RETRIES => return Err(error),
                Err(_) => download.breaks += 1,
            }
        }
    }
}

impl Body {
    pub(super) fn new(response: GetResult) -> Body {
        let offset = response.range.start;
        Body { stream: response.into_stream(), received: Bytes::new(), offset }
    }

    /// Skips to `range` and returns its bytes, or fewer if the body ends before.
    pub(super) async fn take(&mut self, range: Range<u64>) -> Result<Bytes, Error> {
        let mut piece = BytesMut::new();
        while self.offset < range.end {
            if self.received.is_empty() {
                let Some(received) = self.stream.try_next().await? else { break };
                self.received = received;
            }
            let is_wanted = self.offset >= range.start;
            let left = if is_wanted { range.end } else { range.start } - self.offset;
            let size = self.received.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            if is_wanted {
                piece.extend_from_slice(&self.received[..size]);
            }
            self.received.advance(size);
            self.offset += size as u64;
        }
        Ok(piece.freeze())
    }
}
