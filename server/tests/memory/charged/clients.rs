//! Clients that send all their calls at once, and accept only the start of each response.

use std::io::{ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use ringbolt_client::{Connection, header_block};
use ringbolt_proto::method::Mode;

use super::loads::Load;
use crate::support::Server;

/// The flow-control window of each stream, until the clients resume reading.
const STALLED_WINDOW_BYTES: u32 = 1024;
/// A phase ends when nothing has happened for this long, or when its time is up. On a busy
/// machine it may end early, which makes the load lighter and cannot fail the test.
const QUIET_TIME: Duration = Duration::from_millis(40);
const STALL_TIME_MAX: Duration = Duration::from_secs(1);
const READ_TIME_MAX: Duration = Duration::from_millis(100);

pub struct Clients(Vec<Client>);

struct Client {
    connection: Connection,
    socket: UnixStream,
    open_calls: usize,
}

impl Clients {
    /// Connects, and queues the calls of `load`.
    pub fn start(server: &Server, load: &Load) -> Clients {
        let headers = header_block(load.method.path);
        let mut requests = load.requests.iter().cycle();
        let connect = |_| {
            let socket = server.connect();
            let own = socket.try_clone().expect("a descriptor");
            let connection = Connection::over(own.into(), None, "x").expect("no handshake");
            let mut client = Client { connection, socket, open_calls: load.calls };
            client.set_window(STALLED_WINDOW_BYTES);
            let connection = &mut client.connection;
            connection.truncate_responses();
            connection.set_nonblocking().expect("a socket");
            for request in requests.by_ref().take(load.calls) {
                if load.method.mode == Mode::Bidi {
                    let stream = connection.open_stream(&headers);
                    (0..load.messages).for_each(|_| connection.send_message(stream, request));
                } else {
                    connection.call(&headers, request);
                }
            }
            client
        };
        Clients((0..load.connections).map(connect).collect())
    }

    /// Sends the calls, while the responses pile up.
    pub fn stall(&mut self, server: &Server) {
        self.run(server, STALL_TIME_MAX);
    }

    /// Opens the windows of all streams at once, and reads for a moment.
    pub fn resume_reading(&mut self, server: &Server) {
        self.0.iter_mut().for_each(|client| client.set_window(i32::MAX.cast_unsigned()));
        self.run(server, READ_TIME_MAX);
    }

    /// Sends and receives until all calls have ended, or the server has come to rest.
    fn run(&mut self, server: &Server, time_max: Duration) {
        let (start, mut active, mut peak_bytes) = (Instant::now(), Instant::now(), 0);
        while !self.0.is_empty() && active.elapsed() < QUIET_TIME && start.elapsed() < time_max {
            let mut has_moved = false;
            // The server may close the connection of a client that holds too much.
            self.0.retain_mut(|client| {
                client.step().is_ok_and(|moved| {
                    has_moved |= moved;
                    client.open_calls > 0
                })
            });
            if !has_moved {
                std::thread::sleep(Duration::from_millis(2));
                let before = std::mem::replace(&mut peak_bytes, server.peak_bytes());
                has_moved = before < peak_bytes || is_running(server);
            }
            if has_moved {
                active = Instant::now();
            }
        }
    }
}

/// Whether a thread of the server computes, or waits for a core or the disk.
fn is_running(server: &Server) -> bool {
    let process = procfs::process::Process::new(server.pid().cast_signed());
    let threads = process.and_then(|process| process.tasks()).expect("it is alive");
    threads.flatten().any(|thread| thread.stat().is_ok_and(|it| matches!(it.state, 'R' | 'D')))
}

impl Client {
    /// Sends SETTINGS_INITIAL_WINDOW_SIZE, unless that would land inside an unfinished frame.
    fn set_window(&mut self, bytes: u32) {
        if self.connection.flush().is_ok() {
            let frame = [&[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4][..], &bytes.to_be_bytes()].concat();
            let _may_be_full_or_closed = self.socket.write_all(&frame);
        }
    }

    /// Writes and reads once. Returns whether any bytes have moved.
    fn step(&mut self) -> std::io::Result<bool> {
        let or_blocked = |result: std::io::Result<()>| match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            other => other.map(|()| true),
        };
        let (unsent_bytes, mut ended) = (self.connection.unsent_bytes(), Vec::new());
        or_blocked(self.connection.flush())?;
        let has_sent = self.connection.unsent_bytes() < unsent_bytes;
        let has_received = or_blocked(self.connection.receive(&mut ended))?;
        self.open_calls = self.open_calls.saturating_sub(ended.len());
        Ok(has_sent || has_received)
    }
}
