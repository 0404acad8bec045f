//! Attacks on the TLS listeners: storms of handshakes, handshakes that stall, and oversized ones.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use rustls::{ClientConnection, StreamOwned};

use super::Attack;
use super::server::Server;

const STORM_TIME: Duration = Duration::from_secs(3);
/// Threads of the storm, and the handshakes that each keeps in progress.
const STORM_THREADS: usize = 4;
const STORM_BATCH: usize = 100;
/// Stalled connections to the client port and to the peer port: well above each port's limit.
const STALLED_CLIENTS: usize = 3000;
const STALLED_PEERS: usize = 300;
/// Connections that each send most of the largest handshake message.
const OVERSIZE_CLIENTS: usize = 1500;
/// How long a real client waits. The server's own timeout of a handshake is three times as long.
const RESPONSE_TIME: Duration = Duration::from_secs(10);

/// The attacks in this module.
#[must_use]
pub fn attacks() -> Vec<Attack> {
    let oversize = Attack::small("handshake-size", "INPUT_CROWDED_BYTES_MAX", oversize);
    vec![
        Attack::small("handshake-storm", "CLIENT_THREADS_MAX", storm),
        Attack::small("handshake-stall", "CLIENT_HANDSHAKES_MAX, PEER_HANDSHAKES_MAX", stall),
        // Each of the listener's 1024 handshakes may hold 64 KiB, and the allocator adds to that.
        Attack { growth_bytes_max: 128 << 20, ..oversize },
    ]
}

/// Replays one ClientHello. Each copy costs the server a key exchange and a signature, and the
/// attacker nothing.
fn storm(server: &Server) -> Result<String, String> {
    let (hello, until) = (client_hello(server)?, Instant::now() + STORM_TIME);
    let replay = || -> io::Result<usize> {
        let mut count = 0;
        while Instant::now() < until {
            for mut socket in open_all(&server.tls_address, STORM_BATCH, &hello)? {
                socket.read_exact(&mut [0])?;
                count += 1;
            }
        }
        Ok(count)
    };
    let count = thread::scope(|scope| {
        let threads = [(); STORM_THREADS].map(|()| scope.spawn(replay));
        fetch_version(server, &server.tls_address)?;
        let counts = threads.map(|thread| thread.join().expect("a replay does not panic"));
        counts.into_iter().sum::<io::Result<usize>>().map_err(|error| format!("a hello: {error}"))
    })?;
    Ok(format!("{count} hellos answered, and a real client served meanwhile"))
}

/// A third of the connections is silent, a third stops inside its hello, and a third after it.
fn stall(server: &Server) -> Result<String, String> {
    let hello = client_hello(server)?;
    for (address, count) in
        [(&server.tls_address, STALLED_CLIENTS), (&server.peer_address, STALLED_PEERS)]
    {
        let mut stalled = Vec::new();
        for sent in [&hello[..], &hello[..hello.len() / 2], &[]] {
            stalled.push(open_all(address, count / 3, sent).map_err(|error| error.to_string())?);
        }
        fetch_version(server, address)?;
    }
    Ok(format!("both ports serve behind {STALLED_CLIENTS} and {STALLED_PEERS} stalled handshakes"))
}

/// Each connection announces a ClientHello of 65 000 bytes, and sends 60 000 of them.
fn oversize(server: &Server) -> Result<String, String> {
    let mut message = vec![0; 60_000];
    message[..4].copy_from_slice(&[1, 0, 0xfd, 0xe8]);
    // Handshake records of 15 000 bytes.
    let records = message.chunks(15_000).map(|part| [&[22, 3, 1, 0x3a, 0x98], part].concat());
    let bytes = records.collect::<Vec<_>>().concat();
    let _open = open_all(&server.tls_address, OVERSIZE_CLIENTS, &bytes)
        .map_err(|error| error.to_string())?;
    fetch_version(server, &server.tls_address)?;
    match server.process.log().contains("the handshake is too large") {
        true => Ok(format!("a real client served behind {OVERSIZE_CLIENTS} oversize hellos")),
        false => Err("no hello was rejected for its size".to_owned()),
    }
}

/// Opens `count` connections and sends `bytes` on each.
fn open_all(address: &str, count: usize, bytes: &[u8]) -> io::Result<Vec<TcpStream>> {
    let open = |_| {
        let mut socket = connect(address)?;
        // The server may have given up on this connection already.
        let _sent_or_closed = socket.write_all(bytes);
        Ok(socket)
    };
    (0..count).map(open).collect()
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(RESPONSE_TIME))?;
    socket.set_write_timeout(Some(RESPONSE_TIME))?;
    Ok(socket)
}

fn session(server: &Server) -> Result<ClientConnection, String> {
    let name = "127.0.0.1".try_into().expect("an IP address");
    ClientConnection::new(server.tls_client.clone(), name).map_err(|error| error.to_string())
}

fn client_hello(server: &Server) -> Result<Vec<u8>, String> {
    let mut hello = Vec::new();
    session(server)?.write_tls(&mut hello).map_err(|error| error.to_string())?;
    Ok(hello)
}

/// A real client: a whole handshake and one request.
fn fetch_version(server: &Server, address: &str) -> Result<(), String> {
    let (session, mut response) = (session(server)?, String::new());
    let exchange = connect(address).and_then(|socket| {
        let mut stream = StreamOwned::new(session, socket);
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)
    });
    exchange.map_err(|error| format!("a real client of {address}: {error}"))?;
    if response.contains("etcdserver") { Ok(()) } else { Err(format!("/version: {response}")) }
}
