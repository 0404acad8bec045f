//! gRPC message framing: splits a stream's payload into length-prefixed messages, and decodes them.
//!
//! ```text
//! | compressed (0 or 1) | length, big-endian (4) | message …
//! ```

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use flate2::bufread::MultiGzDecoder;
use ringbolt_engine::limits::TXN_MESSAGE_DEPTH_MAX;
use ringbolt_proto::method::Mode;
use ringbolt_proto::schema::Described;
use ringbolt_proto::wire::{self, Sanitized, WireError};

use super::request::Encoding;
use super::status::{Code, Status};
use crate::limits::STREAM_WINDOW_BYTES;

/// Size of the prefix of each message: the compression flag and the length.
pub const PREFIX_BYTES: usize = 5;

/// A complete request message, still compressed if the client compressed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether `bytes` is compressed with the call's `grpc-encoding`.
    pub compressed: bool,
    /// The message without its prefix.
    pub bytes: Bytes,
}

impl Message {
    /// Copies the message into its own allocation, so that it does not keep the whole read buffer
    /// alive.
    #[must_use]
    pub fn detach(self) -> Message {
        Message { bytes: Bytes::copy_from_slice(&self.bytes), ..self }
    }
}

/// Reassembles the messages of one stream from DATA frames. A message within one frame is not
/// copied.
#[derive(Debug, Default)]
pub struct Assembler {
    /// The prefix and the received part of an incomplete message.
    partial: Vec<u8>,
    /// An invalid prefix was seen, so later message boundaries are unknown.
    broken: bool,
}

impl Assembler {
    /// Consumes payload and passes each completed message to `emit`. After an invalid prefix or a
    /// message above `size_max`, it emits one error and ignores all further payload.
    pub fn feed(
        &mut self,
        mut bytes: Bytes,
        size_max: usize,
        mut emit: impl FnMut(Result<Message, Status>),
    ) {
        while !self.broken && !bytes.is_empty() {
            let outcome = if self.partial.is_empty() {
                self.split_front(&mut bytes, size_max)
            } else {
                self.split_partial(&mut bytes, size_max)
            };
            match outcome {
                Ok(None) => {}
                Ok(Some(message)) => emit(Ok(message)),
                Err(status) => {
                    self.broken = true;
                    self.partial = Vec::new();
                    emit(Err(status));
                }
            }
        }
    }

    /// The status for a stream that ends now, without the message that it must carry. The codes and
    /// texts were observed from etcd.
    #[must_use]
    pub fn truncation_status(&self) -> Status {
        match self.partial.len() {
            0 => Status::new(
                Code::Internal,
                "cardinality violation: received no request message from non-client-streaming RPC",
            ),
            1..PREFIX_BYTES => Status::new(Code::Unknown, "EOF"),
            _ => Status::new(Code::Unknown, "unexpected EOF"),
        }
    }

    /// Memory allocated for the incomplete message, in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.partial.capacity()
    }

    /// The size of the incomplete message with its prefix, once that prefix has arrived.
    #[must_use]
    pub fn expected_bytes(&self) -> Option<usize> {
        let (_, size) = parse_prefix(&self.partial, usize::MAX).ok()??;
        Some(PREFIX_BYTES + size)
    }

    /// How much of [`Assembler::expected_bytes`] has arrived.
    #[must_use]
    pub fn received_bytes(&self) -> usize {
        self.partial.len()
    }

    /// Resizes the buffer of the incomplete message, but not below what has arrived.
    pub fn set_capacity(&mut self, bytes: usize) {
        self.partial.reserve_exact(bytes.saturating_sub(self.partial.len()));
        self.partial.shrink_to(bytes);
    }

    /// Appends to a message of `whole` bytes. The buffer grows as data arrives, because the
    /// announced size is not trusted, and it ends at exactly that size.
    fn append(&mut self, bytes: &[u8], whole: usize) {
        let (needed, window) = (self.partial.len() + bytes.len(), STREAM_WINDOW_BYTES as usize);
        if needed > self.partial.capacity() {
            let limit = if needed <= window { whole.min(window) } else { whole };
            self.set_capacity((2 * needed).min(limit));
        }
        self.partial.extend_from_slice(bytes);
    }

    fn split_front(
        &mut self,
        bytes: &mut Bytes,
        size_max: usize,
    ) -> Result<Option<Message>, Status> {
        let parsed = parse_prefix(bytes, size_max)?;
        match parsed {
            Some((compressed, size)) if bytes.len() >= PREFIX_BYTES + size => {
                let mut bytes = bytes.split_to(PREFIX_BYTES + size);
                bytes.advance(PREFIX_BYTES);
                Ok(Some(Message { compressed, bytes }))
            }
            _ => {
                self.append(bytes, PREFIX_BYTES + parsed.map_or(0, |(_, size)| size));
                bytes.clear();
                Ok(None)
            }
        }
    }

    fn split_partial(
        &mut self,
        bytes: &mut Bytes,
        size_max: usize,
    ) -> Result<Option<Message>, Status> {
        let whole = match parse_prefix(&self.partial, size_max)? {
            None => PREFIX_BYTES,
            Some((_, size)) => PREFIX_BYTES + size,
        };
        let taken = bytes.len().min(whole - self.partial.len());
        self.append(&bytes[..taken], whole);
        bytes.advance(taken);
        match parse_prefix(&self.partial, size_max)? {
            Some((compressed, size)) if self.partial.len() == PREFIX_BYTES + size => {
                let mut bytes = Bytes::from(std::mem::take(&mut self.partial));
                bytes.advance(PREFIX_BYTES);
                Ok(Some(Message { compressed, bytes }))
            }
            _ => Ok(None),
        }
    }
}

/// Returns the compression flag and the message size, or `None` if the prefix is incomplete.
fn parse_prefix(bytes: &[u8], size_max: usize) -> Result<Option<(bool, usize)>, Status> {
    let Some(([flag, size @ ..], _)) = bytes.split_first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let compressed = match flag {
        0 => false,
        1 => true,
        other => {
            let text = format!("grpc: received unexpected payload format {other}");
            return Err(Status::new(Code::Internal, text));
        }
    };
    let size = usize::try_from(u32::from_be_bytes(*size)).unwrap_or(usize::MAX);
    check_size(size, size_max)?;
    Ok(Some((compressed, size)))
}

/// Checks the size of a request message against the receive limit.
///
/// # Errors
/// `ResourceExhausted`, with grpc-go's text.
pub fn check_size(size: usize, size_max: usize) -> Result<(), Status> {
    if size > size_max {
        let text = format!("grpc: received message larger than max ({size} vs. {size_max})");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}

impl Message {
    /// Size in bytes before decompression, without the prefix.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the message, decompressed if necessary. The error texts are those of grpc-go's
    /// `rpc_util.go`.
    ///
    /// # Errors
    /// The compressed data is corrupt or expands beyond `size_max`, or the call declared no
    /// compression.
    pub fn decompress(self, encoding: Encoding, size_max: usize) -> Result<Bytes, Status> {
        if !self.compressed {
            return Ok(self.bytes);
        }
        if encoding == Encoding::Identity {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err(Status::new(Code::Internal, text));
        }
        let mut out = Vec::new();
        let limit = u64::try_from(size_max).unwrap_or(u64::MAX).saturating_add(1);
        let decoder = MultiGzDecoder::new(&self.bytes[..]);
        let what = match decoder.header() {
            Some(_) => "failed to read decompressed data",
            None => "failed to decompress the message",
        };
        if let Err(error) = decoder.take(limit).read_to_end(&mut out) {
            let why = if self.bytes.is_empty() { "EOF" } else { go_error_text(&error) };
            return Err(Status::new(Code::Internal, format!("grpc: {what}: {why}")));
        }
        if out.len() > size_max {
            let what = "grpc: received message after decompression larger than max";
            return Err(Status::new(Code::ResourceExhausted, format!("{what} {size_max}")));
        }
        Ok(Bytes::from(out))
    }
}

/// Go's text for a gzip error, without the offset that Go includes.
fn go_error_text(error: &io::Error) -> &'static str {
    let text = error.to_string();
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "unexpected EOF",
        _ if text.contains("deflate") => "flate: corrupt input",
        _ if text.contains("checksum") => "gzip: invalid checksum",
        _ => "gzip: invalid header",
    }
}

/// The prefix of an uncompressed message of `size` bytes.
#[must_use]
pub fn prefix(size: usize) -> [u8; PREFIX_BYTES] {
    let size = u32::try_from(size).expect("responses are limited to less than 4 GiB");
    let [a, b, c, d] = size.to_be_bytes();
    [0, a, b, c, d]
}

/// Splits the first message off `messages`, which are whole and have prefixes from [`prefix`].
pub fn split_first(messages: &mut Bytes) -> Bytes {
    messages.advance(1);
    let size = usize::try_from(messages.get_u32()).expect("a message fits the memory");
    messages.split_to(size)
}

/// Decodes a request message as etcd does. Stack use is bounded at any nesting depth, because a
/// nested transaction is decoded only as deep as the engine inspects it.
///
/// # Errors
/// `Internal` with etcd's text if the bytes are not a valid `T`. The text depends on `mode`,
/// because grpc-go unmarshals only unary requests before it calls the handler.
pub fn unmarshal<T>(bytes: Bytes, mode: Mode) -> Result<T, Status>
where
    T: prost::Message + Described + Default,
{
    decode(sanitize::<T>(bytes, mode)?, mode)
}

/// The first step of [`unmarshal`]: checks the encoding, after which the caller can estimate the
/// memory that decoding would take.
///
/// # Errors
/// As [`unmarshal`].
#[inline]
pub fn sanitize<T: Described>(bytes: Bytes, mode: Mode) -> Result<Sanitized, Status> {
    let sanitized = wire::sanitize_and_count(bytes, T::SCHEMA, TXN_MESSAGE_DEPTH_MAX);
    sanitized.map_err(|fault| malformed(fault, mode))
}

/// The second step of [`unmarshal`].
///
/// # Errors
/// As [`unmarshal`].
#[inline]
pub fn decode<T: prost::Message + Default>(message: Sanitized, mode: Mode) -> Result<T, Status> {
    T::decode(message.bytes).map_err(|_| malformed(WireError::Invalid, mode))
}

#[cold]
fn malformed(fault: WireError, mode: Mode) -> Status {
    let what = match mode {
        Mode::Unary => "grpc: error unmarshalling request",
        Mode::ServerStream | Mode::Bidi => "grpc: failed to unmarshal the received message",
    };
    let why = match fault {
        WireError::Invalid => "proto: cannot parse invalid wire-format data",
        WireError::TooDeep => "proto: exceeded maximum recursion depth",
        WireError::InvalidUtf8 => "string field contains invalid UTF-8",
    };
    Status::new(Code::Internal, format!("{what}: {why}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use proptest::prelude::*;

    use super::*;

    fn framed(messages: &[Vec<u8>]) -> Vec<u8> {
        let mut out = Vec::new();
        for message in messages {
            out.extend(prefix(message.len()));
            out.extend(message);
        }
        out
    }

    proptest! {
        /// The messages do not depend on how the payload is split into frames.
        #[test]
        fn any_split_gives_the_messages(
            messages in proptest::collection::vec(
                proptest::collection::vec(any::<u8>(), 0..40), 0..6),
            cuts in proptest::collection::vec(1_usize..30, 0..40),
        ) {
            let all = Bytes::from(framed(&messages));
            let mut assembler = Assembler::default();
            let mut got = Vec::new();
            let mut rest = all.clone();
            for cut in cuts.into_iter().chain(std::iter::repeat(1000)) {
                if rest.is_empty() {
                    break;
                }
                let chunk = rest.split_to(cut.min(rest.len()));
                assembler.feed(chunk, 1000, |message| got.push(message.unwrap().bytes.to_vec()));
            }
            prop_assert_eq!(got, messages);
            prop_assert!(assembler.partial.is_empty());
        }

        /// Arbitrary payload never causes a panic.
        #[test]
        fn arbitrary_payload(chunks in proptest::collection::vec(
            proptest::collection::vec(any::<u8>(), 0..50), 0..20)) {
            let mut assembler = Assembler::default();
            for chunk in chunks {
                assembler.feed(Bytes::from(chunk), 100, |message| {
                    let _ = message.map(|message| message.decompress(Encoding::Gzip, 100));
                });
            }
        }
    }

    /// An oversized message is rejected once, from its prefix alone, and the error gives both
    /// sizes.
    #[test]
    fn too_large_by_prefix() {
        let mut assembler = Assembler::default();
        let mut got = Vec::new();
        for _ in 0..2 {
            assembler.feed(Bytes::from_static(&[0, 0, 0, 0, 11]), 10, |message| got.push(message));
        }
        let text = "grpc: received message larger than max (11 vs. 10)";
        assert_eq!(got, [Err(Status::new(Code::ResourceExhausted, text))]);
    }

    /// Decompression respects the size limit and requires a declared encoding.
    #[test]
    fn gzip() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&[7; 1000]).unwrap();
        let bytes = Bytes::from(encoder.finish().unwrap());
        let message = Message { compressed: true, bytes };
        assert_eq!(message.clone().decompress(Encoding::Gzip, 1000).unwrap(), vec![7; 1000]);
        let status = message.clone().decompress(Encoding::Gzip, 999).unwrap_err();
        let text = "grpc: received message after decompression larger than max 999";
        assert_eq!(status, Status::new(Code::ResourceExhausted, text));
        let status = message.clone().decompress(Encoding::Identity, 1000).unwrap_err();
        assert_eq!(status.code, Code::Internal);
        let twice = Bytes::from([&message.bytes[..], &message.bytes].concat());
        let twice = Message { compressed: true, bytes: twice };
        assert_eq!(twice.decompress(Encoding::Gzip, 2000).unwrap(), vec![7; 2000]);
    }

    /// Each kind of gzip corruption gets the text that Go reports for it.
    #[test]
    fn broken_gzip() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(b"some text").unwrap();
        let valid = encoder.finish().unwrap();
        let with = |at: usize, byte| {
            let mut bytes = valid.clone();
            bytes[at] = byte;
            bytes
        };
        let (head, body) = ("failed to decompress the message", "failed to read decompressed data");
        for (bytes, what, why) in [
            (vec![], head, "EOF"),
            (valid[..5].to_vec(), head, "unexpected EOF"),
            (with(0, 0), head, "gzip: invalid header"),
            (valid[..12].to_vec(), body, "unexpected EOF"),
            (valid[..valid.len() - 1].to_vec(), body, "unexpected EOF"),
            (with(10, 0xff), body, "flate: corrupt input"),
            (with(valid.len() - 8, !valid[valid.len() - 8]), body, "gzip: invalid checksum"),
            ([&valid[..], &[7; 20]].concat(), body, "gzip: invalid header"),
        ] {
            let message = Message { compressed: true, bytes: bytes.into() };
            let status = message.decompress(Encoding::Gzip, 1000).unwrap_err();
            assert_eq!(status, Status::new(Code::Internal, format!("grpc: {what}: {why}")));
        }
    }
}
