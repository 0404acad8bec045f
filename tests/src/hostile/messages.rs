//! Well-formed calls that demand too many resources.

use std::io::Write;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};

use super::server::Server;
use super::{Attack, Latency};
use crate::rig::wire::{Wire, flag, kind};

const GROWTH_BYTES: u64 = 64 << 20;
/// Maximum number of watchers requested on one stream.
const WATCHES: usize = 300_000;
/// The server must accept at least this many of the [`WATCHES`] watchers requested on one stream.
const WATCHES_MIN: usize = 10_000;
const KEY_BYTES: usize = 1024;

/// The attacks in this module.
#[must_use]
pub fn attacks() -> Vec<Attack> {
    let attack = |name, limit, growth_bytes_max, run| Attack {
        name,
        limit,
        growth_bytes_max,
        latency: Latency::SHORT,
        run,
    };
    vec![
        attack("nested-txn", "the decoder's depth, --max-txn-ops", GROWTH_BYTES, nested_txn),
        attack("huge-keys", "--max-request-bytes", GROWTH_BYTES, huge_keys),
        attack("gzip-bomb", "--max-request-bytes, unpacked", GROWTH_BYTES, gzip_bomb),
        Attack {
            // About 80 000 watchers are removed at once when the attack ends.
            latency: Latency { slowest_us_max: 1_200_000, ..Latency::SHORT },
            ..attack("many-watches", "--memory-budget", 256 << 20, many_watches)
        },
        attack("stalled-uploads", "--memory-budget", 2 * GROWTH_BYTES, stalled_uploads),
        attack(
            "small-change",
            "a queued message does not pin its read buffer",
            32 << 20,
            queued_small_messages,
        ),
    ]
}

fn field(number: u8, inner: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    let mut size = inner.len();
    while size >= 128 {
        out.push(u8::try_from(size % 128).unwrap_or(0) | 128);
        size /= 128;
    }
    out.push(u8::try_from(size).unwrap_or(0));
    out.extend(inner);
    out
}

const TOO_MANY: &str = "etcdserver: too many operations in txn request";
const TOO_DEEP: &str = "exceeded maximum recursion depth";

/// Nesting depths, each with the status code and message suffix that etcd 3.7.3 returns.
const NESTED: [(usize, &str, &str); 8] = [
    (10, "0", ""),
    (100, "0", ""),
    (128, "0", ""),
    (129, "3", TOO_MANY),
    (1_000, "3", TOO_MANY),
    (4_999, "3", TOO_MANY),
    (5_000, "13", TOO_DEEP),
    (50_000, "13", TOO_DEEP),
];

/// Nested transactions. Each level is a `success` operation (field 2) that holds a txn (field 4).
fn nested_txn(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    for (index, (depth, status, text)) in NESTED.into_iter().enumerate() {
        let mut txn = Vec::new();
        for _ in 0..depth {
            txn = field(2, &field(4, &txn));
        }
        let stream = u32::try_from(index).unwrap_or(0) * 2 + 1;
        wire.call(stream, "etcdserverpb.KV/Txn", &[]);
        send_paced(&mut wire, stream, false, &txn)?;
        let outcome = wire.outcome(stream)?;
        let (code, message) = outcome.split_once(' ').unwrap_or((&outcome, ""));
        if code != status || !message.ends_with(text) || message.is_empty() != text.is_empty() {
            return Err(format!("a txn of {depth} levels got {outcome:?}, not {status} {text:?}"));
        }
    }
    Ok(format!("{} depths up to 50 000 match etcd", NESTED.len()))
}

fn huge_keys(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    let mut summary = Vec::new();
    // Send only the length prefix: the server must reject the message without waiting for it.
    for (index, megabytes) in [3_u32, 64, 2_000].into_iter().enumerate() {
        let stream = u32::try_from(index).unwrap_or(0) * 2 + 1;
        wire.call(stream, "etcdserverpb.KV/Put", &[]);
        let prefix = [&[0][..], &(megabytes << 20).to_be_bytes()].concat();
        wire.frame(kind::DATA, 0, stream, &prefix);
        let outcome = wire.outcome(stream)?;
        if !outcome.starts_with("8 ") {
            return Err(format!("{megabytes} MiB were announced: {outcome}"));
        }
    }
    // The expected statuses are those of etcd 3.7.3.
    let cases = [(1_400_000, "0 "), (1_600_000, "3 etcdserver: request is too large")];
    for (bytes, expected) in cases {
        let mut wire = server.connect()?.with_preface()?;
        let put = PutRequest { key: vec![7; bytes].into(), ..PutRequest::default() };
        wire.call(1, "etcdserverpb.KV/Put", &[]);
        send_paced(&mut wire, 1, false, &put.encode_to_vec())?;
        let outcome = wire.outcome(1)?;
        if outcome != expected {
            return Err(format!("a key of {bytes} bytes got {outcome:?}, not {expected:?}"));
        }
        summary.push(format!("{bytes}: {outcome}"));
    }
    Ok(summary.join("; "))
}

/// Sends a message, respecting the stream's flow-control window.
pub(super) fn send_paced(
    wire: &mut Wire,
    stream: u32,
    compressed: bool,
    message: &[u8],
) -> Result<(), String> {
    let size = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    let all = [&[u8::from(compressed)][..], &size, message].concat();
    let (mut sent, mut window) = (0, 65_535_usize);
    while sent < all.len() {
        let next = (all.len() - sent).min(window).min(16_384);
        if next > 0 {
            let end = sent + next == all.len();
            let flags = if end { flag::END_STREAM } else { 0 };
            wire.frame(kind::DATA, flags, stream, &all[sent..sent + next]);
            wire.flush()?;
            sent += next;
            window -= next;
            continue;
        }
        let frame = wire.next(Duration::from_secs(5)).map_err(|end| format!("{end:?}"))?;
        if frame.kind == kind::WINDOW_UPDATE && frame.stream == stream {
            window += usize::try_from(frame.number(0)).unwrap_or(0);
        }
        if frame.kind == kind::RST_STREAM || frame.kind == kind::GOAWAY {
            return Err(format!("{frame:?}"));
        }
    }
    Ok(())
}

/// Clients announce large requests that together are several times the memory budget. Each sends
/// half of its request if it gets the flow-control credit, and then stalls. They must lose their
/// reserved memory to a client that sends all of its request.
fn stalled_uploads(server: &Server) -> Result<String, String> {
    const CLIENTS: usize = 200;
    const FRAME: [u8; 16_384] = [0; 16_384];
    let mut wires = Vec::new();
    for _ in 0..CLIENTS {
        let mut wire = server.connect()?.with_preface()?;
        wire.call(1, "etcdserverpb.KV/Put", &[]);
        wire.frame(kind::DATA, 0, 1, &[&[0][..], &1_400_000_u32.to_be_bytes()].concat());
        wire.flush()?;
        wires.push(wire);
    }
    let mut credited = 0;
    for index in 0..20 * CLIENTS {
        let wire = &mut wires[index % CLIENTS];
        while let Ok(frame) = wire.next(Duration::from_millis(1)) {
            if frame.kind == kind::WINDOW_UPDATE && frame.stream == 1 {
                (0..40).for_each(|_| wire.frame(kind::DATA, 0, 1, &FRAME));
                wire.flush()?;
                credited += 1;
            }
        }
    }
    let mut wire = server.connect()?.with_preface()?;
    let value = vec![7; 1_000_000].into();
    let put = PutRequest { key: "large".into(), value, ..PutRequest::default() };
    wire.call(1, "etcdserverpb.KV/Put", &[]);
    send_paced(&mut wire, 1, false, &put.encode_to_vec())?;
    match wire.outcome(1)?.as_str() {
        "0 " => Ok(format!("{credited} of {CLIENTS} stalled halfway, and one more was served")),
        outcome => Err(format!("a large put beside stalled ones got {outcome:?}")),
    }
}

/// A small message that decompresses to a gigabyte.
fn gzip_bomb(server: &Server) -> Result<String, String> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    let zeros = vec![0; 1 << 20];
    for _ in 0..1024 {
        encoder.write_all(&zeros).map_err(|error| error.to_string())?;
    }
    let compressed = encoder.finish().map_err(|error| error.to_string())?;
    let mut wire = server.connect()?.with_preface()?;
    wire.call(1, "etcdserverpb.KV/Put", &[("grpc-encoding", b"gzip")]);
    send_paced(&mut wire, 1, true, &compressed)?;
    let outcome = wire.outcome(1)?;
    if outcome.starts_with("8 ") {
        Ok(format!("{} bytes for a gigabyte: {outcome}", compressed.len()))
    } else {
        Err(format!("a gzip bomb got {outcome:?}"))
    }
}

/// Creates watchers on one stream until the server rejects one.
fn many_watches(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_max_windows()?;
    wire.call(1, "etcdserverpb.Watch/Watch", &[]);
    let (mut created, mut payload) = (0, Vec::new());
    let mut requested = 0;
    while requested < WATCHES {
        for _ in 0..20 {
            let mut key = vec![b'w'; KEY_BYTES];
            key.extend(requested.to_be_bytes());
            let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            wire.message(1, &request.encode_to_vec(), false);
            requested += 1;
        }
        wire.flush()?;
        while created < requested {
            let frame = wire.next(Duration::from_secs(10)).map_err(|end| format!("{end:?}"))?;
            if frame.kind == kind::DATA && frame.stream == 1 {
                payload.extend(frame.payload);
            } else if frame.stream == 1 && frame.kind != kind::WINDOW_UPDATE && created > 0 {
                return Err(format!("the stream was ended at {created} watchers"));
            }
            while let Some(message) = take_message(&mut payload) {
                let response = WatchResponse::decode(&message[..]);
                let response = response.map_err(|error| error.to_string())?;
                if response.canceled {
                    let reason = response.cancel_reason;
                    let is_right = created >= WATCHES_MIN && reason.contains("memory budget");
                    let summary = format!("refused at {created} watchers: {reason}");
                    return if is_right { Ok(summary) } else { Err(summary) };
                }
                created += 1;
            }
        }
    }
    Err(format!("{created} watchers with keys of {KEY_BYTES} bytes on one stream"))
}

/// Watchers whose responses are never read, so that backpressure blocks their stream.
const UNREAD_WATCHES: usize = 4_000;
const REFUSED_PUTS: u32 = 6_000;

/// Sends tiny messages to a blocked stream, each in the same write as a large call that is
/// rejected. A queued message must not keep the whole read buffer alive.
fn queued_small_messages(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    wire.call(1, "etcdserverpb.Watch/Watch", &[]);
    let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for _ in 0..UNREAD_WATCHES {
        wire.message(1, &request.encode_to_vec(), false);
    }
    let put = PutRequest { value: vec![7; 15_000].into(), ..PutRequest::default() };
    let put = put.encode_to_vec();
    for index in 0..REFUSED_PUTS {
        let stream = 3 + 2 * index;
        wire.call(stream, "etcdserverpb.KV/Put", &[]);
        wire.message(stream, &put, true);
        wire.message(1, b"", false);
        let outcome = wire.outcome(stream)?;
        if !outcome.starts_with("3 ") {
            return Err(format!("a put without a key got {outcome:?}"));
        }
    }
    Ok(format!("{REFUSED_PUTS} messages waited"))
}

fn take_message(payload: &mut Vec<u8>) -> Option<Vec<u8>> {
    let [_, a, b, c, d] = *payload.first_chunk::<5>()?;
    let size = usize::try_from(u32::from_be_bytes([a, b, c, d])).ok()?;
    let message = payload.get(5..5 + size)?.to_vec();
    payload.drain(..5 + size);
    Some(message)
}
