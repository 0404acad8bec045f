//! A model client that tracks flow control, to check the server's output (FH3).

use std::collections::BTreeMap;

use bytes::BytesMut;
use ringbolt_server::codec::http2::StreamId;
use ringbolt_server::codec::http2::frame::{FrameHeader, HEADER_BYTES, PREFACE, kind};

/// Encodes a frame.
#[must_use]
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + payload.len());
    FrameHeader { length: payload.len(), kind, flags, stream: StreamId(stream) }.put(&mut out);
    out.extend_from_slice(payload);
    out.into()
}

/// The flow-control accounting of a client. It ignores any shrinking of windows, so its limits are
/// upper bounds that a correct server never exceeds.
#[derive(Default)]
pub struct Client {
    sent: Vec<u8>,
    /// Offset of the next unparsed frame in `sent`.
    at: usize,
    granted: u64,
    initial_max: u64,
    granted_of: BTreeMap<u32, u64>,
    received: Vec<u8>,
    data: u64,
    data_of: BTreeMap<u32, u64>,
}

impl Client {
    /// Total bytes that the client has sent.
    pub fn sent_bytes(&self) -> usize {
        self.sent.len()
    }

    /// Records bytes that the client sent, and the window credit that they grant.
    pub fn record_sent(&mut self, bytes: &[u8]) {
        self.sent.extend(bytes);
        self.at = self.at.max(PREFACE.len());
        while let Some(header) = self.sent.get(self.at..).and_then(FrameHeader::parse) {
            let start = self.at + HEADER_BYTES;
            let Some(payload) = self.sent.get(start..start + header.length) else { return };
            match (header.kind, payload) {
                (kind::WINDOW_UPDATE, [a, b, c, d]) => {
                    let more = u64::from(u32::from_be_bytes([*a, *b, *c, *d]) & 0x7fff_ffff);
                    if header.stream.0 == 0 {
                        self.granted += more;
                    } else {
                        *self.granted_of.entry(header.stream.0).or_default() += more;
                    }
                }
                (kind::SETTINGS, _) => {
                    for setting in payload.as_chunks::<6>().0 {
                        let [0, 4, size @ ..] = *setting else { continue };
                        let size = u32::from_be_bytes(size);
                        self.initial_max = self.initial_max.max(u64::from(size));
                    }
                }
                _ => {}
            }
            self.at = start + header.length;
        }
    }

    /// Records bytes that the server sent, and checks frame sizes and windows.
    pub fn record_received(&mut self, bytes: &[u8]) {
        self.received.extend(bytes);
        let mut at = 0;
        while let Some(header) = FrameHeader::parse(&self.received[at..]) {
            assert!(header.length <= 16_384, "FH3: a frame of {}", header.length);
            assert!(header.kind <= kind::CONTINUATION, "FH3: {header:?}");
            if self.received.len() < at + HEADER_BYTES + header.length {
                break;
            }
            if header.kind == kind::DATA {
                self.check_data(header);
            }
            at += HEADER_BYTES + header.length;
        }
        self.received.drain(..at);
    }

    fn check_data(&mut self, header: FrameHeader) {
        let size = u64::try_from(header.length).expect("24 bits");
        self.data += size;
        let allowed = 65_535 + self.granted;
        assert!(self.data <= allowed, "FH3: {} of {allowed} on the connection", self.data);
        let stream = header.stream.0;
        let of = self.data_of.entry(stream).or_default();
        *of += size;
        let granted = self.granted_of.get(&stream).copied().unwrap_or_default();
        let allowed = self.initial_max.max(65_535) + granted;
        assert!(*of <= allowed, "FH3: {of} of {allowed} on stream {stream}");
    }

    /// Asserts that the server's output ends at a frame boundary.
    pub fn assert_whole_frames(&self) {
        assert!(self.received.is_empty(), "FH3: {} bytes of a frame", self.received.len());
    }
}
