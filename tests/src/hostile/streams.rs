//! Open but idle streams. The memory budget bounds them only if it counts (*charges*) at least the
//! memory that each uses.

use std::thread::sleep;
use std::time::Duration;

use super::Attack;
use super::many_clients::{MANY_CONNECTIONS, request_watch};
use super::server::{Server, resident_bytes};
use super::transport::until_closed;
use crate::rig::wire::Wire;

/// Allowed memory growth per open stream.
pub const STREAM_BYTES_MAX: u64 = 4096;
/// The least that the memory budget counts for an open call.
const STREAM_BYTES_MIN: u64 = 1024;
/// Connections for each kind of stream.
const CONNECTIONS: u64 = 30;
/// Streams per connection.
const STREAMS: u32 = 500;
/// Growth of a fresh server under any load, from buffers that it touches for the first time.
pub const UNCHARGED_BYTES_MAX: u64 = 12 << 20;
/// Time for memory freed by growing tables to return to the system.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The memory budget of the server that `many-streams` runs against.
const SMALL_BUDGET_BYTES: u64 = 128 << 20;
const WATCH: &str = "etcdserverpb.Watch/Watch";
/// The kinds of stream that are tested: the method of each, and whether its streams create a
/// watcher.
const KINDS: [(&str, bool); 4] = [
    (WATCH, false),
    (WATCH, true),
    ("etcdserverpb.Lease/LeaseKeepAlive", false),
    ("etcdserverpb.KV/Put", false),
];

/// The attacks in this module.
#[must_use]
pub fn attacks() -> Vec<Attack> {
    let streams: u64 = KINDS.iter().map(|_| CONNECTIONS * u64::from(STREAMS)).sum();
    let many = Attack {
        growth_bytes_max: SMALL_BUDGET_BYTES,
        latency: MANY_CONNECTIONS,
        ..Attack::small("many-streams", "--memory-budget", watch_streams_stay_within_the_budget)
    };
    let idle = Attack {
        growth_bytes_max: UNCHARGED_BYTES_MAX + streams * STREAM_BYTES_MAX,
        ..Attack::small("idle-streams", "--memory-budget", idle_streams_are_charged_what_they_take)
    };
    vec![many, idle]
}

/// Opens enough idle watch streams to use up the memory budget. It checks nothing itself: the
/// attack's limits on memory growth and probe latency decide.
fn watch_streams_stay_within_the_budget(server: &Server) -> Result<String, String> {
    let connections = SMALL_BUDGET_BYTES / STREAM_BYTES_MIN / u64::from(STREAMS);
    let wires = (0..connections).map(|_| open_streams(server, WATCH, false));
    let _open = wires.collect::<Result<Vec<Wire>, String>>()?;
    sleep(SETTLE_TIME);
    let charged = charged_bytes(server)? >> 20;
    Ok(format!("{connections} × {STREAMS} streams requested, {charged} MiB charged"))
}

fn idle_streams_are_charged_what_they_take(server: &Server) -> Result<String, String> {
    // Keep all streams open, or a later kind would reuse memory freed by an earlier one.
    let (mut wires, mut summary) = (Vec::new(), Vec::new());
    for (method, with_watcher) in KINDS {
        let before = (resident_bytes(server.process.id()), charged_bytes(server)?);
        for _ in 0..CONNECTIONS {
            wires.push(open_streams(server, method, with_watcher)?);
        }
        sleep(SETTLE_TIME);
        let taken = resident_bytes(server.process.id()).saturating_sub(before.0);
        let charged = charged_bytes(server)?.saturating_sub(before.1);
        if charged < CONNECTIONS * u64::from(STREAMS) * STREAM_BYTES_MIN {
            return Err(format!("streams of {method} were refused: {charged} bytes are charged"));
        }
        if taken > charged + UNCHARGED_BYTES_MAX {
            return Err(format!("streams of {method} take {taken} bytes, {charged} are charged"));
        }
        summary.push(format!("{} of {}", taken >> 20, charged >> 20));
    }
    Ok(format!("MiB taken of those charged: {}", summary.join(", ")))
}

fn open_streams(server: &Server, method: &str, with_watcher: bool) -> Result<Wire, String> {
    let mut wire = server.connect()?.with_preface()?;
    for stream in (0..STREAMS).map(|index| 2 * index + 1) {
        if with_watcher {
            request_watch(&mut wire, stream, "idle", "");
        } else {
            wire.call(stream, method, &[]);
        }
    }
    wire.ping()?;
    Ok(wire)
}

/// The total charged to the memory budget, from the server's metrics.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a count of bytes")]
fn charged_bytes(server: &Server) -> Result<u64, String> {
    let mut wire = server.connect_tcp()?;
    wire.out.extend(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    wire.flush()?;
    let page = until_closed(&mut wire)?;
    let held = page.lines().filter(|line| line.starts_with("ringbolt_memory_held_bytes"));
    Ok(held.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as u64)
}
