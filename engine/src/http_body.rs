//! The incremental decoder of HTTP/1 bodies. It does no I/O.
//!
//! A body has a `Content-Length` or is chunked, never both. Its size has no limit here, because a
//! request stream of the gateway may never end. Source: RFC 9112 6 and 7.

use httparse::Status;

use crate::limits::{HTTP_CHUNK_LINE_BYTES_MAX, HTTP_HEAD_BYTES_MAX};

/// The next expected element of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body {
    /// This many bytes, which are the rest of the body. Every body ends as `Sized(0)`.
    Sized(usize),
    /// A chunk-size line.
    ChunkSize,
    /// This many bytes of chunk data, then a line ending.
    Chunk(usize),
    /// Trailer fields of at most this many bytes, then an empty line.
    Trailers(usize),
}

impl Body {
    /// Whether the whole body has been taken.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        *self == Body::Sized(0)
    }

    /// Takes the bytes of the body from the front of `received` and returns their data, which may
    /// be empty. Bytes after the end of the body stay in `received`.
    ///
    /// # Errors
    /// The HTTP status for malformed chunks. Data before the error is returned first.
    pub fn take(&mut self, received: &mut Vec<u8>) -> Result<Vec<u8>, u16> {
        if let Body::Sized(left) = self
            && *left >= received.len()
        {
            *left -= received.len();
            return Ok(std::mem::take(received));
        }
        let (mut data, mut taken) = (Vec::new(), 0);
        loop {
            match self.step(&received[taken..], &mut data) {
                Ok(size @ 1..) => taken += size,
                Err(status) if data.is_empty() => return Err(status),
                Ok(0) | Err(_) => break,
            }
        }
        consume(received, taken);
        Ok(data)
    }

    /// Decodes one element. Returns its size, which is 0 if it is incomplete or the body has ended.
    fn step(&mut self, bytes: &[u8], data: &mut Vec<u8>) -> Result<usize, u16> {
        let (size, next) = match *self {
            Body::Chunk(0) => match bytes {
                [b'\r', b'\n', ..] => (2, Body::ChunkSize),
                [] | [b'\r'] => return Ok(0),
                _ => return Err(400),
            },
            Body::Sized(left) | Body::Chunk(left) => {
                let size = left.min(bytes.len());
                data.extend_from_slice(&bytes[..size]);
                let is_chunk = matches!(self, Body::Chunk(_));
                (size, if is_chunk { Body::Chunk(left - size) } else { Body::Sized(left - size) })
            }
            Body::ChunkSize => {
                let Some(line) = line(bytes, HTTP_CHUNK_LINE_BYTES_MAX)? else { return Ok(0) };
                let next = match httparse::parse_chunk_size(line) {
                    // `httparse` reads a line without digits as size 0.
                    Ok(_) if !line[0].is_ascii_hexdigit() => return Err(400),
                    Ok(Status::Complete((_, 0))) => Body::Trailers(HTTP_HEAD_BYTES_MAX),
                    Ok(Status::Complete((_, size))) => {
                        Body::Chunk(usize::try_from(size).map_err(|_| 413u16)?)
                    }
                    Ok(Status::Partial) | Err(_) => return Err(400),
                };
                (line.len(), next)
            }
            Body::Trailers(left) => match line(bytes, left)? {
                None => return Ok(0),
                Some(line @ (b"\r\n" | b"\n")) => (line.len(), Body::Sized(0)),
                Some(line) if !line.contains(&b':') => return Err(400),
                Some(line) => (line.len(), Body::Trailers(left - line.len())),
            },
        };
        *self = next;
        Ok(size)
    }
}

/// Removes `size` bytes from the front of `received` and frees their memory. Otherwise each idle or
/// stalled client would keep a buffer of the size of its last read.
pub fn consume(received: &mut Vec<u8>, size: usize) {
    if size > 0 {
        received.drain(..size);
        received.shrink_to_fit();
    }
}

/// The first line of `bytes` with its line ending, or `None` if it is incomplete.
fn line(bytes: &[u8], bytes_max: usize) -> Result<Option<&[u8]>, u16> {
    let size = bytes.iter().position(|byte| *byte == b'\n').map(|end| end + 1);
    if size.unwrap_or(bytes.len()) > bytes_max {
        return Err(431);
    }
    Ok(size.map(|size| &bytes[..size]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A body decodes the same in pieces of any size. Its memory is freed as it is taken, and the
    /// next request stays in the buffer.
    #[test]
    fn incremental_decoding() {
        let chunked = "2;x=y\r\nab\r\n1 \r\nc\r\n0\r\nT: 1\r\n\r\nGET";
        for (start, text) in [(Body::Sized(3), "abcGET"), (Body::ChunkSize, chunked)] {
            for size in 1..=text.len() {
                let (mut body, mut received, mut data) = (start, Vec::new(), Vec::new());
                for piece in text.as_bytes().chunks(size) {
                    received.extend_from_slice(piece);
                    data.extend(body.take(&mut received).expect("a valid body"));
                    assert!(!received.is_empty() || received.capacity() == 0);
                }
                assert!(body.has_ended(), "{size}");
                assert_eq!((&data[..], &received[..]), (&b"abc"[..], &b"GET"[..]), "{size}");
            }
        }
    }

    /// Malformed chunks are rejected, after the data that precedes them.
    #[test]
    fn malformed_chunks() {
        let long_line = format!("\r\n1;{}", "x".repeat(HTTP_CHUNK_LINE_BYTES_MAX));
        let trailers = format!("\r\n0\r\n{}", "T: 1\r\n".repeat(HTTP_HEAD_BYTES_MAX / 6 + 1));
        let rows = [
            ("\r\nzz\r\n", 400),
            ("\r\n\r\n", 400),
            ("\r\n;x\r\n", 400),
            ("\r\n1\nb\r\n", 400),
            ("\r\n1;x\nb\r\n", 400),
            ("\r\n10000000000000000\r\n", 400),
            ("b\r\n", 400),
            ("\r\n0\r\nGET / HTTP/1.1\r\n", 400),
            (long_line.as_str(), 431),
            (trailers.as_str(), 431),
        ];
        for (text, status) in rows {
            let (mut body, mut received) = (Body::ChunkSize, format!("1\r\na{text}").into_bytes());
            assert_eq!(body.take(&mut received), Ok(b"a".to_vec()), "{text:.20}");
            assert_eq!(body.take(&mut received), Err(status), "{text:.20}");
        }
    }
}
