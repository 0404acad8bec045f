//! A collector that a test drives export by export.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use bytes::BytesMut;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use ringbolt_client::{PREFIX_BYTES, prefixed};
use ringbolt_server::codec::http2::StreamId;
use ringbolt_server::codec::http2::frame::{FrameHeader, HEADER_BYTES, PREFACE, flag, kind};
use ringbolt_server::codec::http2::hpack::encode::put_field;
use ringbolt_server::limits::FRAME_BYTES_MAX;
use rustix::net::sockopt::{Timeout, set_socket_timeout};

use crate::support::Harness;

const WAIT_TIME_MAX: Option<Duration> = Some(Duration::from_secs(60));

/// Listens on `otlp.sock`.
pub struct Collector(UnixListener);

/// The first request of a connection. Dropping it closes the connection, as a restart does.
pub struct Export {
    pub socket: UnixStream,
    pub spans: Vec<Span>,
}

impl Collector {
    pub fn new(harness: &Harness) -> Collector {
        let listener = UnixListener::bind(harness.path.join("otlp.sock")).expect("a free path");
        set_socket_timeout(&listener, Timeout::Recv, WAIT_TIME_MAX).expect("a socket");
        Collector(listener)
    }

    pub fn next(&self) -> Export {
        let (mut socket, _) = self.0.accept().expect("an export");
        socket.set_read_timeout(WAIT_TIME_MAX).expect("a socket");
        let mut read = |size| {
            let mut bytes = vec![0; size];
            socket.read_exact(&mut bytes).map(|()| bytes).expect("the rest of the request")
        };
        assert_eq!(read(PREFACE.len()), PREFACE);
        let (mut data, mut has_ended) = (Vec::new(), false);
        while !has_ended {
            let header = FrameHeader::parse(&read(HEADER_BYTES)).expect("a whole header");
            let payload = read(header.length);
            if header.kind == kind::DATA {
                data.extend(payload);
                has_ended = header.has(flag::END_STREAM);
            }
        }
        let mut request = ExportTraceServiceRequest::decode(&data[PREFIX_BYTES..]).expect("OTLP");
        Export { socket, spans: request.resource_spans[0].scope_spans.remove(0).spans }
    }

    /// Accepts exports until they have `count` spans.
    pub fn take(&self, count: usize) -> Vec<Span> {
        let mut spans = Vec::new();
        while spans.len() < count {
            spans.extend(self.next().respond("0", b""));
        }
        assert_eq!(spans.len(), count, "{spans:?}");
        spans
    }
}

impl Export {
    pub fn respond(mut self, code: &str, message: &[u8]) -> Vec<Span> {
        let (mut trailers, mut out, data) = (BytesMut::new(), BytesMut::new(), prefixed(message));
        put_field(&mut trailers, b"grpc-status", code.as_bytes());
        let last = (kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, &trailers[..]);
        let frames = data.chunks(FRAME_BYTES_MAX).map(|part| (kind::DATA, 0, part));
        for (kind, flags, payload) in frames.chain([last]) {
            FrameHeader { length: payload.len(), kind, flags, stream: StreamId(1) }.put(&mut out);
            out.extend_from_slice(payload);
        }
        let _may_be_cut_off = self.socket.write_all(&out);
        self.spans
    }
}
