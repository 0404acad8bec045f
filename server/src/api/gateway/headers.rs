//! Turns the header fields of a gateway request into the metadata and the deadline of its call.

use std::time::Duration;

use bytes::Bytes;
use ringbolt_io::Io;

use crate::codec::grpc::{Code, Status};
use crate::codec::http::Request;
use crate::limits::ECHOED_BYTES_MAX;
use crate::rpc::{Caller, GATEWAY_FIELD, HttpClient, Metadata};

/// Each header field that the server reads as metadata, and its name there.
const METADATA: [(&str, &str); 9] = [
    ("authorization", "authorization"),
    ("grpc-metadata-authorization", "authorization"),
    ("grpc-metadata-token", "token"),
    ("grpc-metadata-hasleader", "hasleader"),
    ("grpc-metadata-client-api-version", "client-api-version"),
    ("grpc-metadata-traceparent", "traceparent"),
    ("grpc-metadata-tracestate", "tracestate"),
    ("traceparent", "traceparent"),
    ("tracestate", "tracestate"),
];

/// The caller on whose behalf `request` runs.
pub fn caller(io: &Io, client: &HttpClient, request: &Request) -> Result<Caller, Status> {
    let mut fields = vec![(GATEWAY_FIELD, Bytes::from_static(b"*/*"))];
    for (field, name) in METADATA {
        if let Some(value) = request.field(field) {
            fields.push((name, Bytes::copy_from_slice(value.as_bytes())));
        }
    }
    let timeout = parse_timeout(request.field("grpc-timeout").unwrap_or_default())?;
    Ok(Caller {
        io: io.clone(),
        service: client.service.clone(),
        client: client.info.clone(),
        metadata: Metadata::forwarded(fields),
        deadline: timeout.map(|timeout| io.now() + timeout),
        share: client.share.clone(),
        message_bytes_max: client.message_bytes_max,
    })
}

/// Parses `Grpc-Timeout`, an integer and a unit. Unlike in gRPC, 0 means no timeout, the integer
/// may have any length, and a negative timeout has already expired.
fn parse_timeout(text: &str) -> Result<Option<Duration>, Status> {
    const UNITS_NS: [(char, i64); 6] = [
        ('n', 1),
        ('u', 1_000),
        ('m', 1_000_000),
        ('S', 1_000_000_000),
        ('M', 60_000_000_000),
        ('H', 3_600_000_000_000),
    ];
    let timeout_ns = UNITS_NS.iter().find_map(|(unit, ns)| {
        Some(text.strip_suffix(*unit)?.parse::<i64>().ok()?.saturating_mul(*ns))
    });
    match timeout_ns {
        None if text.is_empty() => Ok(None),
        None => {
            let text = &text[..text.floor_char_boundary(ECHOED_BYTES_MAX)];
            Err(Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {text}")))
        }
        Some(0) => Ok(None),
        Some(ns) => Ok(Some(Duration::from_nanos(u64::try_from(ns).unwrap_or(0)))),
    }
}
