//! Many clients, and clients that never read. Memory use must stay bounded per client and in total.

use std::env;
use std::io::ErrorKind;
use std::thread::sleep;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};

use super::messages::send_paced;
use super::server::Server;
use super::{Attack, Latency};
use crate::rig::wire::{Wire, kind};

/// Number of keys in the listed range. `HOSTILE_KEYS` overrides it.
const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 256;
/// Transactions in flight while the range is filled.
const TXNS_AHEAD: u32 = 16;
/// Puts per transaction.
const PUTS: usize = 100;
const LISTERS: usize = 10;
const LISTER_BYTES_PER_S: usize = 1_000_000;
const LIST_TIME: Duration = Duration::from_secs(8);
const IDLE: usize = 19_000;
const IDLE_TIME: Duration = Duration::from_secs(3);
const CREATED_TIME: Duration = Duration::from_secs(10);

/// Each probe put queues behind transactions of a hundred puts each.
const FILLING: Latency = Latency { p50_us_more: 20_000, ..Latency::SHORT };
/// A hundred full lists start at once. The server reads each up to its buffer limit, and a put
/// waits for the chunks queued before it.
const LISTING: Latency = Latency { p50_us_more: 50_000, p99_us_max: 250_000, ..Latency::SHORT };
/// As `LISTING`, with four lists per transaction. Most of the transactions wait for memory.
const LISTING_IN_TXNS: Latency = Latency { p50_us_more: 25_000, ..LISTING };
/// Every event goes to 10 000 watchers, and a put may wait for one round of deliveries.
const FAN_OUT: Latency = Latency { p99_us_max: 250_000, ..Latency::SHORT };
/// Thousands of connections or streams open and close at once.
pub(super) const MANY_CONNECTIONS: Latency =
    Latency { slowest_us_max: 1_200_000, ..Latency::SHORT };

/// The attacks in this module. `fill` must run before the list attacks.
#[must_use]
pub fn attacks() -> Vec<Attack> {
    let attack = |name, limit, megabytes: u64, latency: Latency, run| Attack {
        name,
        limit,
        growth_bytes_max: megabytes << 20,
        latency,
        run,
    };
    let lists = "LIST_BUFFER_BYTES_MAX, --memory-budget";
    vec![
        // The memory for the keys is counted under `fill`, so later growth is due to the clients
        // alone.
        attack("fill", "none: writes the keys for the list attacks", 1_024, FILLING, fill),
        attack("slow-listers", lists, 64, Latency::SHORT, slow_listers),
        attack("silent-listers", lists, 192, LISTING, silent_listers),
        attack("silent-txns", "--memory-budget", 512, LISTING_IN_TXNS, silent_txns),
        // 128 MiB until buffers shrink, then up to 12 KiB for each of 10 000 streams: its state,
        // a shrunken queue and one response. This bound and the next add 30 % for the allocator.
        attack("silent-watchers", "--memory-budget", 320, FAN_OUT, silent_watchers),
        // Each of 1 000 streams may hold a queue and one more chunk, of 64 KiB each.
        attack("large-events", "STREAM_QUEUE_BYTES_MAX", 162, FAN_OUT, large_events),
        attack("large-gets", "STREAM_QUEUE_BYTES_MAX", 128, FAN_OUT, large_gets),
        attack(
            "idle-connections",
            "the limit of open files",
            477,
            MANY_CONNECTIONS,
            idle_connections,
        ),
        attack("idle-watchers", "the limit of open files", 477, MANY_CONNECTIONS, idle_watchers),
    ]
}

fn keys() -> usize {
    env::var("HOSTILE_KEYS").ok().and_then(|text| text.parse().ok()).unwrap_or(KEYS)
}

fn fill(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_max_windows()?;
    let began = Instant::now();
    let (mut stream, mut done) = (1, 0);
    let count = keys();
    let mut open = Vec::new();
    while done < count || !open.is_empty() {
        if done < count && open.len() < usize::try_from(TXNS_AHEAD).unwrap_or(1) {
            let put = |index: usize| RequestOp {
                request: Some(Request::RequestPut(PutRequest {
                    key: format!("list/{index:09}").into(),
                    value: vec![b'v'; VALUE_BYTES].into(),
                    ..PutRequest::default()
                })),
            };
            let success = (done..(done + PUTS).min(count)).map(put).collect();
            let txn = TxnRequest { success, ..TxnRequest::default() };
            wire.call(stream, "etcdserverpb.KV/Txn", &[]);
            wire.message(stream, &txn.encode_to_vec(), true);
            wire.flush()?;
            open.push(stream);
            done += PUTS;
            stream += 2;
            continue;
        }
        let outcome = wire.outcome(open.remove(0))?;
        if !outcome.starts_with("0 ") {
            return Err(outcome);
        }
    }
    Ok(format!("{count} keys in {:.1} s", began.elapsed().as_secs_f64()))
}

fn request_list(server: &Server) -> Result<Wire, String> {
    let mut wire = server.connect()?.with_max_windows()?;
    let range =
        RangeRequest { key: "list/".into(), range_end: "list0".into(), ..RangeRequest::default() };
    wire.call(1, "etcdserverpb.KV/Range", &[]);
    wire.message(1, &range.encode_to_vec(), true);
    wire.flush()?;
    Ok(wire)
}

/// Ten clients that read a list at 1 MB/s each.
fn slow_listers(server: &Server) -> Result<String, String> {
    let mut wires =
        (0..LISTERS).map(|_| request_list(server)).collect::<Result<Vec<_>, String>>()?;
    let began = Instant::now();
    let mut read = [0; LISTERS];
    while began.elapsed() < LIST_TIME {
        let due = LISTER_BYTES_PER_S * usize::try_from(began.elapsed().as_millis()).unwrap_or(0);
        for (wire, read) in wires.iter_mut().zip(&mut read) {
            if *read >= due / 1000 {
                continue;
            }
            match wire.read_some(Duration::from_millis(100)) {
                Ok(Some(bytes)) => *read += bytes.len(),
                Err(ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                end => return Err(format!("a list ended after {read} bytes: {end:?}")),
            }
        }
        sleep(Duration::from_millis(5));
    }
    // Each client must get a quarter of its target rate, or half of the list if that is less.
    let seconds = usize::try_from(LIST_TIME.as_secs()).unwrap_or(1);
    let least = (LISTER_BYTES_PER_S * seconds / 4).min(keys() * VALUE_BYTES / 2);
    if let Some(least_read) = read.iter().min().filter(|read| **read < least) {
        return Err(format!("{least_read} bytes read by one client (did `fill` run first?)"));
    }
    Ok(format!("{} MB read by {LISTERS} clients", read.iter().sum::<usize>() / 1_000_000))
}

/// A hundred clients that request the list and never read.
fn silent_listers(server: &Server) -> Result<String, String> {
    let mut wires: Vec<Wire> =
        (0..100).map(|_| request_list(server)).collect::<Result<_, String>>()?;
    sleep(IDLE_TIME);
    let pinged = ping_sample(&mut wires, 10)?;
    Ok(format!("{} lists requested and never read, {pinged} clients pinged", wires.len()))
}

/// A hundred clients each request all keys under `list/` four times in one transaction, half of the
/// clients with sorting, and never read the response. A smaller transaction must still be served
/// meanwhile. Only a transaction whose result exceeds the whole memory budget is rejected.
fn silent_txns(server: &Server) -> Result<String, String> {
    let mut wires = Vec::new();
    for index in 0..100 {
        let mut wire = server.connect()?.with_max_windows()?;
        request_lists(&mut wire, &[4], index % 2, 0);
        wire.flush()?;
        wires.push(wire);
    }
    sleep(IDLE_TIME);
    // The second result would take over 200 GB, which is more than the budget (at most a quarter of
    // the RAM), so it must be rejected.
    for (lists, limit, expected) in [(&[4][..], 1_000, "0 "), (&[24; 3], 0, "8 ")] {
        let mut last = server.connect()?.with_max_windows()?;
        request_lists(&mut last, lists, 1, limit);
        let outcome = last.outcome(1)?;
        if !outcome.starts_with(expected) {
            return Err(format!("{lists:?} lists with a limit of {limit} got {outcome:?}"));
        }
    }
    Ok(format!("{} transactions of four lists never read, and one more was served", wires.len()))
}

/// Sends a transaction of lists. `widths` has the number of operations at each level of nesting.
fn request_lists(wire: &mut Wire, widths: &[usize], sort_target: i32, limit: i64) {
    let range = RangeRequest {
        limit,
        key: "list/".into(),
        range_end: "list0".into(),
        sort_target,
        ..RangeRequest::default()
    };
    let (mut request, mut txn) = (Request::RequestRange(range), TxnRequest::default());
    for width in widths {
        txn.success = vec![RequestOp { request: Some(request) }; *width];
        request = Request::RequestTxn(txn.clone());
    }
    wire.call(1, "etcdserverpb.KV/Txn", &[]);
    wire.message(1, &txn.encode_to_vec(), true);
}

pub(super) fn request_watch(wire: &mut Wire, stream: u32, key: &str, range_end: &str) {
    let create = WatchCreateRequest {
        key: key.as_bytes().to_vec().into(),
        range_end: range_end.as_bytes().to_vec().into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    wire.call(stream, "etcdserverpb.Watch/Watch", &[]);
    wire.message(stream, &request.encode_to_vec(), false);
}

/// 10 000 watchers that never read, each on its own stream, on a key that is written repeatedly.
fn silent_watchers(server: &Server) -> Result<String, String> {
    let mut wires = Vec::new();
    for _ in 0..100 {
        let mut wire = server.connect()?.with_max_windows()?;
        for index in 0..100 {
            request_watch(&mut wire, index * 2 + 1, "watched", "");
        }
        await_created(&mut wire, 100)?;
        wires.push(wire);
    }
    let mut writer = server.connect()?.with_max_windows()?;
    let puts = 2_000;
    for index in 0..puts {
        let value = vec![b'e'; 1024].into();
        let put = PutRequest { key: "watched".into(), value, ..PutRequest::default() };
        writer.call(index * 2 + 1, "etcdserverpb.KV/Put", &[]);
        writer.message(index * 2 + 1, &put.encode_to_vec(), true);
        let outcome = writer.outcome(index * 2 + 1)?;
        if outcome != "0 " {
            return Err(format!("a put of the watched key got {outcome:?}"));
        }
    }
    Ok(format!("{puts} events of 1 KiB for 10 000 watchers that do not read"))
}

/// 1 000 watchers that never read, each on its own range, and a few events of maximum size. A copy
/// per watcher would take gigabytes and make the server reject all other clients.
fn large_events(server: &Server) -> Result<String, String> {
    let mut wires = Vec::new();
    for number in 0..10 {
        let mut wire = server.connect()?.with_max_windows()?;
        for index in 0..100 {
            let range_end = format!("large{}", number * 100 + index);
            request_watch(&mut wire, index * 2 + 1, "large", &range_end);
        }
        await_created(&mut wire, 100)?;
        wires.push(wire);
    }
    let mut writer = server.connect()?.with_max_windows()?;
    let puts = 5;
    for index in 0..puts {
        let value = large_value(index).into();
        let put = PutRequest { key: "large".into(), value, ..PutRequest::default() };
        writer.call(index * 2 + 1, "etcdserverpb.KV/Put", &[]);
        send_paced(&mut writer, index * 2 + 1, false, &put.encode_to_vec())?;
        let outcome = writer.outcome(index * 2 + 1)?;
        if outcome != "0 " {
            return Err(format!("a put of the watched key got {outcome:?}"));
        }
        sleep(Duration::from_secs(1));
    }
    Ok(format!("{puts} events of 1.4 MB for 1 000 watchers that do not read"))
}

/// 1 000 gets of one large value whose responses are never read. The server must not hold a copy of
/// the value for each.
fn large_gets(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_max_windows()?;
    // Put the value twice, so that the server can store the second version as a patch (its
    // differences from the first).
    for stream in [1, 3] {
        let value = large_value(stream).into();
        let put = PutRequest { key: "large-get".into(), value, ..PutRequest::default() };
        wire.call(stream, "etcdserverpb.KV/Put", &[]);
        send_paced(&mut wire, stream, false, &put.encode_to_vec())?;
        let outcome = wire.outcome(stream)?;
        if outcome != "0 " {
            return Err(format!("the put got {outcome:?}"));
        }
    }
    let range = RangeRequest { key: "large-get".into(), ..RangeRequest::default() };
    let gets = 1_000;
    for index in 1..=gets {
        wire.call(index * 2 + 3, "etcdserverpb.KV/Range", &[]);
        wire.message(index * 2 + 3, &range.encode_to_vec(), true);
    }
    wire.flush()?;
    sleep(Duration::from_secs(5));
    Ok(format!("{gets} gets of 1.4 MB that are never read"))
}

/// A value of 1.4 MB that differs from the others only in its first bytes.
fn large_value(number: u32) -> Vec<u8> {
    let mut value = number.to_be_bytes().to_vec();
    value.resize(1_400_000, b'v');
    value
}

/// Flushes, then reads until `count` watchers are confirmed as created.
fn await_created(wire: &mut Wire, count: usize) -> Result<(), String> {
    wire.flush()?;
    let mut created = 0;
    while created < count {
        let frame = wire.next(CREATED_TIME).map_err(|end| format!("no watcher: {end:?}"))?;
        if frame.kind == kind::DATA {
            // The frame holds one small message after the gRPC prefix.
            let message = frame.payload.get(5..).unwrap_or_default();
            let response = WatchResponse::decode(message).map_err(|error| error.to_string())?;
            if !response.created || response.canceled {
                return Err(format!("instead of a watcher: {response:?}"));
            }
            created += 1;
        } else if matches!(frame.kind, kind::RST_STREAM | kind::GOAWAY) {
            return Err(format!("instead of a watcher: {frame:?}"));
        }
    }
    Ok(())
}

/// Pings one in `every` connections and returns the number pinged.
fn ping_sample(wires: &mut [Wire], every: usize) -> Result<usize, String> {
    let mut pinged = 0;
    for (index, wire) in wires.iter_mut().enumerate().step_by(every) {
        wire.ping().map_err(|error| format!("connection {index}: {error}"))?;
        pinged += 1;
    }
    Ok(pinged)
}

fn connect_many(server: &Server, mut act: impl FnMut(&mut Wire)) -> Result<Vec<Wire>, String> {
    let mut wires = Vec::new();
    for index in 0..IDLE {
        let mut wire = server.connect().map_err(|error| format!("{index}: {error}"))?;
        wire.greet(&[]);
        act(&mut wire);
        wire.flush().map_err(|error| format!("{index}: {error}"))?;
        wires.push(wire);
    }
    Ok(wires)
}

fn idle_connections(server: &Server) -> Result<String, String> {
    let began = Instant::now();
    let mut wires = connect_many(server, |_| ())?;
    let took = began.elapsed().as_secs_f64();
    sleep(IDLE_TIME);
    let pinged = ping_sample(&mut wires, 100)?;
    Ok(format!("{} connections in {took:.1} s, {pinged} pinged", wires.len()))
}

fn idle_watchers(server: &Server) -> Result<String, String> {
    let began = Instant::now();
    let mut index = 0;
    let mut wires = connect_many(server, |wire| {
        index += 1;
        request_watch(wire, 1, &format!("never/{index}"), "");
    })?;
    let took = began.elapsed().as_secs_f64();
    for (index, wire) in wires.iter_mut().enumerate() {
        await_created(wire, 1).map_err(|error| format!("connection {index}: {error}"))?;
    }
    sleep(IDLE_TIME);
    let pinged = ping_sample(&mut wires, 100)?;
    let count = wires.len();
    Ok(format!("{count} connections with a watcher each in {took:.1} s, {pinged} pinged"))
}
