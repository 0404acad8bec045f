//! Measures the time without an acknowledged write when the leader fails.
//!
//! The client keeps a put in flight on each of the two followers. If a put fails or has no response
//! after [`FAILOVER_RETRY`], it sends another. A late response still counts, so the result depends
//! neither on a server's request timeout nor on whether it drops or queues writes without a leader.

use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::PutResponse;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;

use crate::client::{Connection, header_block};
use crate::driver::Estimate;
use crate::driver::messages::put;
use crate::limits::{FAILOVER_RETRY, FAILOVER_S_MAX, FAILOVER_TAIL, FAILOVER_WARM_UP};
use crate::load::VALUE_BYTES;
use crate::load::workload::key;
use crate::measures::results::{Results, plain};
use crate::measures::setup::Setup;
use crate::report::rounds::Spread;
use crate::server::cluster::{Cluster, Leader};
use crate::values::random;

/// The interval at which retries are checked while no response arrives.
const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 1_000_000 };

const FAULTS: [(&str, Signal); 3] = [
    ("failover, leader killed", Signal::KILL),
    ("failover, leader stopped by SIGTERM", Signal::TERM),
    ("failover, leader frozen", Signal::STOP),
];

/// A trial lasts for an election and a restart.
pub fn estimate(setup: &Setup) -> Estimate {
    let faults = FAULTS.iter().filter(|(name, _)| setup.is_selected(name)).count();
    Estimate::seconds(1).repeated(1, 3).times(2 * faults).times(setup.options.trials)
}

/// Runs the trials of each selected fault on both clusters alternately.
pub fn measure(setup: &Setup, results: &mut Results) -> io::Result<()> {
    let faults: Vec<_> = FAULTS.iter().filter(|(name, _)| setup.is_selected(name)).collect();
    if faults.is_empty() || setup.options.trials == 0 {
        return Ok(());
    }
    let mut clusters = setup.start_both()?;
    for (name, signal) in faults {
        let mut gaps_ms = [Vec::new(), Vec::new()];
        for _ in 0..setup.options.trials {
            for (cluster, gaps_ms) in clusters.iter_mut().zip(&mut gaps_ms) {
                let gap = setup.calmest(name, cluster.is_ours(), || trial(setup, cluster, *signal));
                let gap = gap.map_err(|error| cluster.explain(&error))?;
                gaps_ms.push(gap.as_secs_f64() * 1e3);
            }
        }
        for (cluster, gaps_ms) in clusters.iter().zip(gaps_ms) {
            add_gaps(results, name, cluster.is_ours(), &gaps_ms);
        }
    }
    Ok(())
}

/// Adds the median and the range of one server's trials to the results.
pub(super) fn add_gaps(results: &mut Results, name: &str, is_ours: bool, gaps_ms: &[f64]) {
    let spread = Spread::of(gaps_ms.iter().copied());
    let values = spread.map_or([f64::NAN; 3], |it| [it.median, it.lowest, it.highest]);
    let gaps = ["median", "shortest", "longest"].into_iter().zip(values);
    let figure = |(kind, ms)| plain(&format!("ms without a write, {kind}"), ms);
    results.add_all(name, is_ours, gaps.map(figure));
}

/// Signals the leader, returns the longest time between two acknowledgements, and then brings the
/// old leader back.
fn trial(setup: &Setup, cluster: &mut Cluster, signal: Signal) -> io::Result<Duration> {
    let leader = cluster.wait_for_leader()?;
    let mut writer = Writer::warmed_up(cluster, leader, VALUE_BYTES, FAILOVER_WARM_UP)?;
    let member = &mut cluster.members[leader.index];
    let window = setup.stalls.window();
    member.signal(signal)?;
    if !(writer.write_past_term(leader.term)? && writer.write_for(FAILOVER_TAIL)?) {
        return Err(io::Error::other(format!("no failover in {FAILOVER_S_MAX} s")));
    }
    drop(window);

    if signal == Signal::STOP {
        member.signal(Signal::CONT)?;
    } else {
        member.kill();
        member.spawn()?;
    }
    // The member recovers now, so that it does not disturb the other cluster's trial.
    cluster.wait_for_leader()?;
    Ok(writer.longest_gap())
}

/// The client of a trial.
pub(super) struct Writer {
    /// A connection to each follower, and the time when its next put is due.
    followers: Vec<(Connection, Instant)>,
    headers: Vec<u8>,
    value_bytes: usize,
    acknowledged_at: Instant,
    longest_gap: Duration,
    /// The highest Raft term in an acknowledgement.
    term: u64,
}

impl Writer {
    /// Connects to the followers of `leader` and writes for `time`. Only later gaps count.
    pub(super) fn warmed_up(
        cluster: &Cluster,
        leader: Leader,
        value_bytes: usize,
        time: Duration,
    ) -> io::Result<Writer> {
        let now = Instant::now();
        let members = cluster.members.iter().enumerate();
        let followers = members.filter(|(index, _)| *index != leader.index);
        let followers = followers.map(|(_, member)| Ok((Connection::open(&member.tcp())?, now)));
        let mut writer = Writer {
            followers: followers.collect::<io::Result<_>>()?,
            headers: header_block("/etcdserverpb.KV/Put"),
            value_bytes,
            acknowledged_at: now,
            longest_gap: Duration::ZERO,
            term: 0,
        };
        if !writer.write_for(time)? || writer.term != leader.term {
            return Err(io::Error::other("the leader failed before the trial's fault"));
        }
        writer.longest_gap = Duration::ZERO;
        Ok(writer)
    }

    /// Writes until the first acknowledgement in a later term. Returns false at the time limit.
    pub(super) fn write_past_term(&mut self, term: u64) -> io::Result<bool> {
        self.write_until(|writer| writer.term > term)
    }

    /// Writes until the first acknowledgement after `time`. Returns false at the time limit.
    pub(super) fn write_for(&mut self, time: Duration) -> io::Result<bool> {
        let end = Instant::now() + time;
        self.write_until(|writer| writer.acknowledged_at >= end)
    }

    /// The longest time between two acknowledgements, or from the last one to a time limit.
    pub(super) fn longest_gap(&self) -> Duration {
        self.longest_gap
    }

    fn write_until(&mut self, is_done: impl Fn(&Writer) -> bool) -> io::Result<bool> {
        let begin = Instant::now();
        while !is_done(self) {
            if begin.elapsed().as_secs() >= FAILOVER_S_MAX {
                self.longest_gap = self.longest_gap.max(self.acknowledged_at.elapsed());
                return Ok(false);
            }
            self.send_due()?;
            self.receive()?;
        }
        Ok(true)
    }

    fn send_due(&mut self) -> io::Result<()> {
        let now = Instant::now();
        for (connection, due) in &mut self.followers {
            if now >= *due && connection.has_window(2 * (self.value_bytes + key(0).len())) {
                let request = put(key(0), &random(self.value_bytes));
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
