//! Attacks below the level of HTTP/2 frames: garbage, HTTP/1.1 request smuggling, and clients that
//! send or read very slowly.

use std::io::ErrorKind;
use std::thread::sleep;
use std::time::Duration;

use super::server::Server;
use super::{Attack, Latency};
use crate::rig::wire::Wire;

const END_TIME: Duration = Duration::from_secs(5);
/// Number of clients that never read.
const READERS: u32 = 50;
/// The server must apply backpressure before a client that never reads has sent this many calls.
const READER_CALLS_MAX: u32 = 60_000;
/// A write that blocks this long shows that the server has stopped reading.
const NOT_READ_TIME: Duration = Duration::from_millis(500);

/// The attacks in this module.
#[must_use]
pub fn attacks() -> Vec<Attack> {
    let attack = Attack::small;
    vec![
        attack("garbage", "REQUEST_LINE_BYTES_MAX", garbage),
        attack("smuggling", "one body length, or 400 or 501 and a close", smuggling),
        // The timeouts themselves are covered by the server's unit tests, on a simulated clock.
        attack("slow-loris", "HANDSHAKE_TIME_MAX", slow_loris),
        // The growth limit covers 50 clients with half a megabyte of responses each, their calls,
        // and allocator overhead.
        slow_reader_attack(),
    ]
}

fn slow_reader_attack() -> Attack {
    Attack {
        name: "slow-reader",
        limit: "OUTPUT_BACKPRESSURE_BYTES",
        growth_bytes_max: 160 << 20,
        latency: Latency::SHORT,
        run: slow_reader,
    }
}

/// Reads until the server closes the connection.
pub(super) fn until_closed(wire: &mut Wire) -> Result<String, String> {
    let mut all = Vec::new();
    loop {
        match wire.read_some(END_TIME) {
            Ok(Some(bytes)) => all.extend(bytes),
            Ok(None) | Err(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => break,
            Err(kind) => return Err(format!("the connection stays open ({kind})")),
        }
    }
    Ok(String::from_utf8_lossy(&all).into_owned())
}

fn garbage(server: &Server) -> Result<String, String> {
    let noise: Vec<u8> = (0..20_000_u32).map(|index| (index * 7 % 251).to_le_bytes()[0]).collect();
    let cases: [&[u8]; 5] = [
        &noise,
        b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n",
        b"GARBAGE\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        &[b'A'; 20_000],
    ];
    for (index, bytes) in cases.iter().enumerate() {
        for tcp in [false, true] {
            let mut wire = if tcp { server.connect_tcp()? } else { server.connect()? };
            wire.out.extend(*bytes);
            // End the line, or the server would wait for more bytes after the partial TLS hello.
            wire.out.extend(b"\r\n");
            let _closed_already = wire.flush();
            let response =
                until_closed(&mut wire).map_err(|error| format!("case {index}: {error}"))?;
            if response.contains(" 200 ") {
                return Err(format!("case {index} was served: {response}"));
            }
        }
    }
    Ok(format!("{} kinds of garbage, each closed", cases.len()))
}

/// Requests with an ambiguous body length. Each is followed by a second request that the server
/// must never serve.
fn smuggling(server: &Server) -> Result<String, String> {
    let hidden = "GET /version HTTP/1.1\r\nHost: x\r\n\r\n";
    let header_sets = [
        "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "Content-Length: 5, 6\r\n",
        "Content-Length: +5\r\n",
        "Content-Length: 0x5\r\n",
        "Content-Length : 5\r\n",
        "Transfer-Encoding: chunked, identity\r\n",
        "Transfer-Encoding: xchunked\r\n",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
        "X: a\r\n Content-Length: 5\r\n",
        "X: a\rContent-Length: 5\r\n",
    ];
    for headers in header_sets {
        let mut wire = server.connect_tcp()?;
        let first = format!("POST /health HTTP/1.1\r\nHost: x\r\n{headers}\r\n0\r\n\r\n");
        wire.out.extend(first.as_bytes());
        wire.out.extend(hidden.as_bytes());
        wire.flush()?;
        let response = until_closed(&mut wire).map_err(|error| format!("{headers:?}: {error}"))?;
        let count = response.matches("HTTP/1.1 ").count();
        let refused =
            response.starts_with("HTTP/1.1 400 ") || response.starts_with("HTTP/1.1 501 ");
        if count > 1 || response.contains("etcdserver") || !refused {
            return Err(format!("{headers:?} got {count} responses: {response}"));
        }
    }
    // An HTTP/2 preface after an HTTP/1.1 request is just another bad request.
    let mut wire = server.connect_tcp()?;
    wire.out.extend(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\nPRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    wire.flush()?;
    let response = until_closed(&mut wire)?;
    if response.matches("HTTP/1.1 ").count() != 2 {
        return Err(format!("HTTP/2 in the middle of HTTP/1.1: {response}"));
    }
    Ok(format!("{} ambiguous requests: 400 or 501, then closed", header_sets.len()))
}

/// 600 clients that send a partial request and then one byte at a time.
fn slow_loris(server: &Server) -> Result<String, String> {
    let beginnings: [&[u8]; 4] = [
        b"P",
        b"GET /hea",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0",
        b"POST /v3/kv/put HTTP/1.1\r\n",
    ];
    let mut wires = Vec::new();
    for index in 0..600 {
        let mut wire = server.connect()?;
        wire.out.extend(beginnings[index % beginnings.len()]);
        wire.flush()?;
        wires.push(wire);
    }
    for _ in 0..5 {
        sleep(Duration::from_millis(300));
        for wire in &mut wires {
            wire.out.push(b'X');
            // The server has already closed connections on which the byte was invalid.
            let _closed_already = wire.flush();
        }
    }
    // An incomplete request line is still valid, so these connections must stay open.
    for (index, wire) in wires.iter_mut().enumerate().filter(|(index, _)| index % 4 == 1) {
        match wire.read_some(Duration::from_millis(1)) {
            Err(ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            end => return Err(format!("half request {index} was not held: {end:?}")),
        }
    }
    Ok(format!("{} half requests held", wires.len()))
}

/// Clients that keep sending requests without reading, until the server applies backpressure.
fn slow_reader(server: &Server) -> Result<String, String> {
    let mut wires = Vec::new();
    for client in 0..READERS {
        let mut wire = server.connect()?.with_max_windows()?;
        wire.set_write_timeout(NOT_READ_TIME)?;
        let mut sent = 0;
        loop {
            for _ in 0..100 {
                wire.call(sent * 2 + 1, "grpc.health.v1.Health/Check", &[]);
                wire.message(sent * 2 + 1, b"", true);
                sent += 1;
            }
            // The server has stopped reading, which bounds its memory.
            if wire.flush().is_err() {
                break;
            }
            if sent >= READER_CALLS_MAX {
                return Err(format!("all {sent} calls of client {client} were taken"));
            }
        }
        wires.push((wire, sent));
    }
    let most = wires.iter().map(|(_, sent)| *sent).max().unwrap_or(0);
    Ok(format!("at most {most} calls were taken from each of {READERS} that do not read"))
}
