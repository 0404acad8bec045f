//! A TCP relay that adds a fixed latency to each direction, as a longer network path does.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::limits::{RELAY_QUEUE_BYTES_MAX, RELAY_READ_BYTES_MAX};

/// A running relay. Dropping it closes its port; a connection lasts until its ends close it.
pub struct Relay {
    listener: TcpListener,
    acceptor: Option<JoinHandle<()>>,
}

impl Relay {
    /// Relays each connection to the loopback port `target`, with half of `round_trip` each way.
    pub fn start(listener: TcpListener, target: u16, round_trip: Duration) -> io::Result<Relay> {
        let accepting = listener.try_clone()?;
        let acceptor = thread::spawn(move || {
            // The default slack would add 50 µs each way. New threads inherit this one.
            let _ = rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN));
            while let Ok((dialer, _)) = accepting.accept() {
                thread::spawn(move || connect(&dialer, target, round_trip / 2));
            }
        });
        Ok(Relay { listener, acceptor: Some(acceptor) })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // The shutdown makes a blocked accept(2) fail.
        if rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both).is_ok() {
            let _ = self.acceptor.take().map(JoinHandle::join);
        }
    }
}

fn connect(dialer: &TcpStream, target: u16, delay: Duration) -> io::Result<()> {
    let target = &TcpStream::connect((Ipv4Addr::LOCALHOST, target))?;
    for stream in [dialer, target] {
        stream.set_nodelay(true)?;
        // The pacing of BBR, if that is the default, would add a delay of its own.
        let _ = rustix::net::sockopt::set_tcp_congestion(stream, "reno");
    }
    thread::scope(|scope| {
        scope.spawn(|| forward(target, dialer, delay));
        forward(dialer, target, delay)
    })
}

/// Copies one direction, and reads on while earlier chunks wait. An empty chunk ends the stream.
fn forward(mut source: &TcpStream, mut sink: &TcpStream, delay: Duration) -> io::Result<()> {
    let mut buffer = vec![0; RELAY_READ_BYTES_MAX];
    let mut queue: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let (mut queued_bytes, mut has_ended) = (0, false);
    loop {
        if let Some((due, chunk)) = queue.front() {
            let left = || due.saturating_duration_since(Instant::now());
            let may_read = !has_ended && queued_bytes < RELAY_QUEUE_BYTES_MAX;
            if !(may_read && is_readable_within(source, left())) {
                thread::sleep(left());
                if chunk.is_empty() {
                    return sink.shutdown(Shutdown::Write);
                }
                sink.write_all(chunk)?;
                queued_bytes -= chunk.len();
                queue.pop_front();
                continue;
            }
        }
        let size = match source.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            result => result.unwrap_or(0),
        };
        queue.push_back((Instant::now() + delay, buffer[..size].to_vec()));
        queued_bytes += size;
        has_ended = size == 0;
    }
}

/// Returns false if no time is left, so that a busy source cannot hold up a chunk that is due.
fn is_readable_within(stream: &TcpStream, time: Duration) -> bool {
    let timeout = Timespec::try_from(time).expect("at most a year");
    !time.is_zero() && poll(&mut [PollFd::new(stream, PollFlags::IN)], Some(&timeout)) == Ok(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_closes_arrive_in_order_and_never_early() -> io::Result<()> {
        let round_trip = Duration::from_millis(20);
        let (front, echo) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
        let mut client = TcpStream::connect(front.local_addr()?)?;
        let _relay = Relay::start(front, echo.local_addr()?.port(), round_trip)?;
        let (server, _) = echo.accept()?;
        thread::spawn(move || io::copy(&mut &server, &mut &server));

        let begin = Instant::now();
        client.write_all(b"x")?;
        client.read_exact(&mut [0])?;
        assert!(begin.elapsed() >= round_trip);

        // More than the queue holds, with a prime period, so that a misplaced chunk shows.
        let sent = Vec::from_iter(0..251).repeat(RELAY_QUEUE_BYTES_MAX / 200);
        let mut received = Vec::new();
        thread::scope(|scope| {
            scope.spawn(|| (&client).write_all(&sent).and(client.shutdown(Shutdown::Write)));
            (&client).read_to_end(&mut received)
        })?;
        assert!(received == sent);
        Ok(())
    }
}
