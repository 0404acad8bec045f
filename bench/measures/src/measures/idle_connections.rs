//! Measures how thousands of idle connections, each with one watcher, affect the server's memory
//! and an active client's latency.

use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringbolt_bench::{Connection, Endpoint, Figure, Server, request_watch};
use ringbolt_proto::etcdserverpb::WatchCreateRequest;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::OwnedFd;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{RESIDENT, Subject, disturbance, megabytes};
use crate::limits::OTHER_OPEN_FILES_MAX;
use crate::member::wait_until_writes_stop;
use crate::targets::plain;

/// Number of loopback source addresses. Using several avoids running out of ephemeral ports.
const SOURCE_ADDRESSES: u8 = 8;

/// Opens the connections and measures. Half of them use TCP and half a Unix socket, and each
/// watches its own key. There are no figures if the open-file limit is too low.
pub fn measure(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let connections = subject.options.connections as usize;
    if let Err(advice) = raise_file_limit(connections) {
        eprintln!("warning: {advice}");
        return Ok(Vec::new());
    }
    // A new process inherits the raised limit.
    subject.server_mut().stop()?;
    subject.server_mut().start()?;
    let server = subject.server();
    wait_until_writes_stop(server)?;
    let mut quiet = subject.puts_alone()?;
    let began = Instant::now();
    let clients = connect(server, connections)?;
    let took = began.elapsed().as_secs_f64();
    let during = subject.puts_alone()?;
    let resident = server.resident_bytes()?;
    let closed = count_readable(&clients)?;
    if closed > 0 {
        let message =
            format!("{closed} of {connections} idle clients were closed or received data");
        return Err(io::Error::other(message));
    }
    drop(clients);
    std::thread::sleep(Duration::from_secs(1));
    quiet += subject.puts_alone()?;
    let mut figures = vec![RESIDENT.of(megabytes(resident)), plain("s to connect them").of(took)];
    figures.extend(disturbance(&quiet, &during));
    Ok(figures)
}

/// Raises this process's open-file limit enough for `connections`.
fn raise_file_limit(connections: usize) -> Result<(), String> {
    let needed =
        u64::try_from(connections).unwrap_or(u64::MAX).saturating_add(OTHER_OPEN_FILES_MAX);
    let limit = getrlimit(Resource::Nofile);
    let hard = limit.maximum.unwrap_or(u64::MAX);
    if limit.current.unwrap_or(u64::MAX) >= needed {
        return Ok(());
    }
    let more = Rlimit { current: Some(needed), maximum: Some(hard.max(needed)) };
    setrlimit(Resource::Nofile, more).map_err(|error| file_limit_advice(needed, hard, &error))
}

fn file_limit_advice(needed: u64, hard: u64, error: &dyn std::fmt::Display) -> String {
    format!(
        "the idle connections need {needed} open files, and the hard limit is {hard} ({error}); \
         allow them with `sudo prlimit --pid $$ --nofile={needed}:{needed}` and measure again from \
         this shell, or take fewer with `--connections {}`",
        hard.saturating_sub(OTHER_OPEN_FILES_MAX)
    )
}

/// Connects the clients sequentially, waiting for each watcher to be created.
fn connect(server: &Server, connections: usize) -> io::Result<Vec<OwnedFd>> {
    (0..connections)
        .map(|index| {
            let mut connection = dial(server, index)?;
            watch(&mut connection, index)?;
            Ok(connection.into_parts().0)
        })
        .collect()
}

/// Connects the client with this index: over TCP if it is even, else over the Unix socket.
fn dial(server: &Server, index: usize) -> io::Result<Connection> {
    match server.tcp() {
        Endpoint::Tcp(address) if index.is_multiple_of(2) => {
            Connection::open_from(source(index / 2), &address)
        }
        _ => Connection::open(&server.unix()),
    }
}

/// Assigns source addresses round-robin.
fn source(index: usize) -> Ipv4Addr {
    let offset =
        u8::try_from(index % usize::from(SOURCE_ADDRESSES)).expect("fewer than 256 addresses");
    Ipv4Addr::new(127, 0, 0, 2 + offset)
}

fn watch(connection: &mut Connection, index: usize) -> io::Result<()> {
    let key = Bytes::from(format!("/idle/{index:06}"));
    let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
    connection.stream_responses();
    request_watch(connection, create);
    connection.flush()?;
    let mut responses = Vec::new();
    while responses.is_empty() {
        connection.receive(&mut responses)?;
    }
    if responses[0].message.is_empty() {
        return Err(io::Error::other(format!("watcher {index}: {:?}", responses[0].error)));
    }
    connection.flush()
}

/// Counts the sockets that have data or were closed. An idle watcher should see neither.
fn count_readable(clients: &[OwnedFd]) -> io::Result<usize> {
    let mut closed = 0;
    for client in clients {
        let mut ready = [PollFd::new(client, PollFlags::IN)];
        closed += poll(&mut ready, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))?;
    }
    Ok(closed)
}

#[cfg(test)]
mod tests {
    use super::{file_limit_advice, source};

    /// Clients are spread evenly over the source addresses.
    #[test]
    fn clients_are_spread_over_eight_source_addresses() {
        let mut counts = std::collections::HashMap::new();
        for index in 0..9500 {
            *counts.entry(source(index)).or_insert(0) += 1;
        }
        assert_eq!(counts.len(), 8);
        assert!(counts.values().all(|count| *count <= 1188), "{counts:?}");
        assert!(counts.keys().all(|address| address.is_loopback()));
    }

    /// The error for a low open-file limit says how to raise it or to use fewer connections.
    #[test]
    fn file_limit_error_suggests_commands() {
        let text = file_limit_advice(19_768, 4096, &"not permitted");
        assert!(text.contains("--nofile=19768:19768") && text.contains("--connections 3328"));
    }
}
