//! Measures the time without an acknowledged write when the leader fails.
//!
//! The client keeps a put in flight on each of the two followers. If a put fails or has no response
//! after [`FAILOVER_RETRY`], it sends another. A late response still counts, so the result depends
//! neither on a server's request timeout nor on whether it drops or queues writes without a leader.

use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_bench::{
    Cluster, Connection, Figure, Leader, VALUE_BYTES, header_block, key, method, put, random,
};
use ringbolt_proto::etcdserverpb::PutResponse;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;

use super::{Subject, ms};
use crate::limits::{FAILOVER_RETRY, FAILOVER_S_MAX, FAILOVER_TAIL, FAILOVER_WARM_UP};
use crate::targets::{Quantity, cost};

/// The longest time between two acknowledgements.
pub const GAP: Quantity = cost("without a write", "ms");

/// The interval at which retries are checked while no response arrives.
const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 1_000_000 };

/// Sends `signal` to the leader while a client writes.
pub fn trial(subject: &mut Subject, signal: Signal) -> io::Result<Vec<Figure>> {
    let leader = subject.leader;
    let mut writer = Writer::warmed_up(&subject.cluster, leader)?;
    let _watched = subject.stalls.window();
    subject.server_mut().signal(signal)?;
    writer.write_until(|writer| writer.term > leader.term)?;
    writer.write_for(FAILOVER_TAIL)?;
    Ok(vec![GAP.of(ms(writer.longest_gap))])
}

/// The client of a trial.
struct Writer {
    /// A connection to each follower, and the time when its next put is due.
    followers: Vec<(Connection, Instant)>,
    headers: Vec<u8>,
    acknowledged_at: Instant,
    longest_gap: Duration,
    /// The highest Raft term in an acknowledgement.
    term: u64,
}

impl Writer {
    /// Connects to the followers of `leader` and writes for a moment. Only later gaps count.
    fn warmed_up(cluster: &Cluster, leader: Leader) -> io::Result<Writer> {
        let now = Instant::now();
        let members = cluster.members.iter().enumerate();
        let followers = members.filter(|(index, _)| *index != leader.index);
        let followers = followers.map(|(_, member)| Ok((Connection::open(&member.tcp())?, now)));
        let mut writer = Writer {
            followers: followers.collect::<io::Result<_>>()?,
            headers: header_block(method::PUT),
            acknowledged_at: now,
            longest_gap: Duration::ZERO,
            term: 0,
        };
        writer.write_for(FAILOVER_WARM_UP)?;
        if writer.term != leader.term {
            return Err(io::Error::other("the leader failed before the trial's fault"));
        }
        writer.longest_gap = Duration::ZERO;
        Ok(writer)
    }

    /// Writes until the first acknowledgement after `time`.
    fn write_for(&mut self, time: Duration) -> io::Result<()> {
        let end = Instant::now() + time;
        self.write_until(|writer| writer.acknowledged_at >= end)
    }

    fn write_until(&mut self, is_done: impl Fn(&Writer) -> bool) -> io::Result<()> {
        let begin = Instant::now();
        while !is_done(self) {
            if begin.elapsed().as_secs() >= FAILOVER_S_MAX {
                return Err(io::Error::other(format!("no failover in {FAILOVER_S_MAX} s")));
            }
            self.send_due()?;
            self.receive()?;
        }
        Ok(())
    }

    fn send_due(&mut self) -> io::Result<()> {
        let now = Instant::now();
        for (connection, due) in &mut self.followers {
            if now >= *due && connection.has_window(2 * (VALUE_BYTES + key(0).len())) {
                let request = put(key(0), &random(VALUE_BYTES));
                connection.call(&self.headers, &request.encode_to_vec());
                *due = now + FAILOVER_RETRY;
            }
            connection.flush()?;
        }
        Ok(())
    }

    /// Waits up to one tick for responses and records the acknowledgements among them.
    fn receive(&mut self) -> io::Result<()> {
        let sockets = self.followers.iter().map(|(socket, _)| PollFd::new(socket, PollFlags::IN));
        let mut sockets: Vec<PollFd> = sockets.collect();
        poll(&mut sockets, Some(&TICK))?;
        let ready: Vec<bool> = sockets.iter().map(|socket| !socket.revents().is_empty()).collect();
        let mut responses = Vec::new();
        for ((connection, due), is_ready) in self.followers.iter_mut().zip(ready) {
            if is_ready {
                connection.receive(&mut responses)?;
            }
            for response in responses.drain(..) {
                let response = PutResponse::decode(&response.message[..]);
                // A failed call has an empty message, and therefore no header.
                let Some(header) = response.map_err(io::Error::other)?.header else { continue };
                let now = Instant::now();
                self.longest_gap = self.longest_gap.max(now - self.acknowledged_at);
                self.term = self.term.max(header.raft_term);
                (self.acknowledged_at, *due) = (now, now);
            }
        }
        Ok(())
    }
}
