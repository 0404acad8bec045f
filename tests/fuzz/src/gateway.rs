//! Fuzzes the JSON gateway's parsers with the bytes of one connection: an HTTP/1 request with its
//! body or its WebSocket frames, and the JSON in them.
//!
//! - FJ1 The JSON values of a body do not depend on how its bytes arrive.
//! - FJ2 A value is rejected with `InvalidArgument`, or becomes a message that the handlers accept.
//! - FJ3 The JSON of a message, converted as a response, is valid and converts to itself again.

use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use ringbolt_server::api::gateway::json::{Decoder, Encoder, Progress, Splitter};
use ringbolt_server::api::gateway::routes::{ROUTES, Route};
use ringbolt_server::codec::grpc::{Code, Status};
use ringbolt_server::codec::http::target;
use ringbolt_server::codec::http1::parse::take_head;
use ringbolt_server::codec::http1::websocket;

const TEXT_BYTES_MAX: usize = 1 << 16;

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let mut received = input.to_vec();
    let Ok(Some((request, mut body))) = take_head(&mut received) else { return };
    let Some(route) = target::below_gateway(request.path.as_bytes()).and_then(Route::find) else {
        return;
    };
    let data = if websocket::is_upgrade(&request) && websocket::accept(&request).is_ok() {
        websocket::Decoder::default().receive(&received).data
    } else {
        body.take(&mut received).unwrap_or_default()
    };
    let values = split(&data, usize::MAX);
    assert_eq!(values, split(&data, 3), "FJ1");
    for text in values {
        check(&route.request(), &text);
        // Response types are read from JSON only to give the encoder its input.
        check(&route.response(), &text);
    }
}

fn split(data: &[u8], part_bytes: usize) -> Vec<Vec<u8>> {
    let (mut splitter, mut values) = (Splitter::new(TEXT_BYTES_MAX), Vec::new());
    for mut part in data.chunks(part_bytes) {
        while !part.is_empty() {
            let Ok(value) = splitter.take(&mut part) else { return values };
            values.extend(value);
        }
    }
    values.extend(splitter.finish());
    values
}

fn check(descriptor: &MessageDescriptor, text: &[u8]) {
    let message = match decode(descriptor, text) {
        Ok(message) => message,
        Err(status) => return assert_eq!(status.code, Code::InvalidArgument, "FJ2"),
    };
    if descriptor.name() == "TxnRequest" {
        let mode = ringbolt_proto::method::Mode::Unary;
        let txn: Result<ringbolt_proto::etcdserverpb::TxnRequest, Status> =
            ringbolt_server::codec::grpc::unmarshal(message.clone().into(), mode);
        assert!(txn.is_ok(), "FJ2");
    }
    // The encoder rejects packed fields, which no response has.
    if descriptor.name() != "WatchRequest" {
        let json = encode(descriptor, message);
        assert_eq!(encode(descriptor, decode(descriptor, &json).expect("FJ3")), json, "FJ3");
    }
}

fn decode(descriptor: &MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, Status> {
    let mut decoder = Decoder::new(descriptor, text)?;
    Ok(decoder.run(usize::MAX)?.expect("every step consumes text"))
}

fn encode(descriptor: &MessageDescriptor, message: Vec<u8>) -> Vec<u8> {
    let (mut encoder, mut json) = (Encoder::new(descriptor, message.len()), Vec::new());
    encoder.feed(Bytes::from(message));
    assert_eq!(encoder.run(&mut json, usize::MAX), Ok(Progress::Done), "FJ3");
    json
}

/// The seed corpus: a request to every route, and streams over chunks and over a WebSocket.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let common = r#"{"key":"YQ==","name":"YWJj","ID":"7","lease":1e2,"peerURLs":["http://a:1"],
        "sortOrder":"DESCEND","perm":{"permType":1},"header":{"revision":-1},
        "kvs":[{"value":"-_8"}],
        "compare":[{"target":"MOD","mod_revision":0}],"unknown":[{"a":null},true,"\u00e9"],
        "success":[{"request_txn":{"failure":[{"requestPut":{"key":"YQ","prev_kv":true}}]}}]}"#;
    let watch = r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}}"#;
    let sized = |route: &Route| {
        format!("POST /v3/{} HTTP/1.0\r\nContent-Length: 9999\r\n\r\n{common}", route.path)
    };
    let mut seeds: Vec<Vec<u8>> = ROUTES.iter().map(|route| sized(route).into_bytes()).collect();
    let chunk = format!("{:x}\r\n{watch}\r\n", watch.len());
    let head = "POST /v3beta/watch HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    seeds.push(format!("{head}{chunk}{chunk}0\r\n\r\n").into_bytes());
    let head = "GET /v3/watch HTTP/1.0\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAECAwQFBgcICQoLDA0ODw==\r\n\r\n";
    let frames = b"\x01\x81\0\0\0\0{\x89\x80\0\0\0\0\x80\x81\0\0\0\0}\x88\x80\0\0\0\0";
    seeds.push([head.as_bytes(), frames].concat());
    seeds
}

/// The dictionary: JSON tokens, and the names of all fields.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let tokens = ["null", "true", "\\u0000", "\\ud800", "\\\"", "1e999", "-0", "[{", "}]", "=="];
    let mut words: Vec<String> = tokens.map(str::to_owned).into();
    let pool = ROUTES[0].request().parent_pool().clone();
    for message in pool.all_messages() {
        words.extend(message.fields().map(|field| format!("\"{}\":", field.name())));
    }
    words.sort_unstable();
    words.dedup();
    words.into_iter().map(String::into_bytes).collect()
}
