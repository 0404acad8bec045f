//! Sends a workload's requests in a closed or an open loop.
//!
//! In a closed loop each client sends its next request when it has a response. In an open loop
//! request `n` is due at `n / rate`, whatever the responses do, and its latency counts from then. A
//! stall therefore shows in every request that it delays.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use super::{Length, Pacer, Pool, Recorder, Reply, float, guard, interrupted};
use crate::client::{Code, Status, Target};
use crate::limits::{BEHIND_CHECKS, BEHIND_TIME_MIN, DRAIN_TIME_MAX, POLL_TIME_MAX};
use crate::report::model::Run;

/// The time between two checks of the backlog.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many requests are sent, and when.
#[derive(Clone, Copy, Debug)]
pub struct Pacing {
    /// The number of connections, from the pool's first on, that carry the requests.
    pub connections: usize,
    /// The most requests in flight.
    pub clients: usize,
    /// Requests per second, for an open loop.
    pub rate: Option<u32>,
    /// No more than this many requests are sent.
    pub total: u64,
    /// No request is due after this time.
    pub duration: Option<Duration>,
    /// What an open loop does when it falls behind.
    pub when_behind: WhenBehind,
    /// An open loop waits at least this long for the next request to be due, and so sends batches.
    pub sleep_min: Duration,
}

/// What an open loop does about requests that are overdue.
#[derive(Clone, Copy, Debug)]
pub enum WhenBehind {
    /// Sends all overdue requests, however long that takes.
    CatchUp,
    /// Skips the requests that are overdue by more than this duration.
    Skip(Duration),
    /// Sends the overdue requests, but gives up if the loop is behind its schedule by this
    /// duration, or keeps falling further behind.
    GiveUp(Duration),
}

/// What a reply belongs to.
#[derive(Clone, Copy)]
pub enum Tag {
    /// A request from [`Requests::encode`].
    Request {
        /// The position of the request's operation in [`Requests::operations`].
        operation: usize,
        /// The number of requests before this one.
        number: u64,
        /// The time from which the request's latency counts.
        due: Instant,
    },
    /// A call or stream that the workload has started itself, with its own number.
    Other(usize),
}

/// The requests of a workload.
pub trait Requests {
    /// Names the operations. The first is the *headline*, whose figures are the run's main result.
    fn operations(&self) -> &'static [&'static str];

    /// Appends the request with this number to `message`. Returns its method and its operation.
    fn encode(&mut self, number: u64, message: &mut Vec<u8>) -> (&'static str, usize);

    /// Takes any reply, and records it.
    fn receive(&mut self, reply: Reply<Tag>, _pool: &mut Pool<Tag>, recorder: &mut Recorder) {
        record(&reply, recorder);
    }

    /// Returns false while too many events are awaited to send another request.
    fn is_ready(&self) -> bool {
        true
    }

    /// Returns the number of events that are still expected. The run waits for them.
    fn events_awaited(&self) -> u64 {
        0
    }

    /// Checks and removes what the workload has left on the server, other than its keys.
    fn conclude(&mut self, _target: &Target, _run: &mut Run) -> io::Result<()> {
        Ok(())
    }
}

/// Records the reply to a request as a success or a failure.
pub fn record(reply: &Reply<Tag>, recorder: &mut Recorder) {
    match (reply.tag, &reply.result) {
        (Tag::Request { operation, due, .. }, Ok(_)) => {
            recorder.success(operation, due, reply.received)
        }
        (Tag::Request { operation, .. }, Err(status)) => recorder.failure(operation, status),
        (Tag::Other(_), _) => {}
    }
}

/// The results of [`measure`].
pub struct Window {
    /// The figures, and why the window ended early.
    pub run: Run,
    /// True if that reason is only that the rate was too high.
    pub is_overloaded: bool,
    /// Why the client was the bottleneck, if it was.
    pub saturation: Option<String>,
}

/// Measures one window. Afterwards no request is in flight.
pub fn measure(
    target: &Target,
    title: &str,
    pool: &mut Pool<Tag>,
    requests: &mut dyn Requests,
    pacing: Pacing,
) -> Window {
    let recorder = Recorder::begin(target, title, requests.operations(), pacing.length());
    let mut state = Loop::with_recorder(pool, requests, pacing, recorder);
    let ending = state.run(|_, _| true);
    let saturation = state.recorder.saturation();
    let drained = match &ending {
        Ok(None) => Ok(()),
        Ok(Some(Stop::Overload(_))) => state.drain(Duration::MAX),
        Ok(Some(Stop::Other(_))) => state.drain(DRAIN_TIME_MAX),
        Err(_) => Ok(()),
    };
    let ending = drained.and(ending);
    state.abandon(ending.as_ref().err());
    let Loop { recorder, sent, delayed, .. } = state;
    let mut run = recorder.finish();
    if delayed > sent / 100 {
        run.warnings.push(format!(
            "{delayed} of {sent} requests waited in the client, since --clients {} or the server \
             allowed no more in flight; the wait counts as latency",
            pacing.clients
        ));
    }
    let is_overloaded = matches!(ending, Ok(Some(Stop::Overload(_))));
    run.error = match ending {
        Ok(stop) => stop.map(|(Stop::Overload(cause) | Stop::Other(cause))| cause),
        Err(error) => Some(error.to_string()),
    };
    Window { run, is_overloaded, saturation }
}

impl Pacing {
    /// Returns a closed loop without an end, with `streams` requests in flight on each connection.
    pub fn closed(connections: usize, streams: usize) -> Pacing {
        Pacing {
            connections,
            clients: connections * streams,
            rate: None,
            total: u64::MAX,
            duration: None,
            when_behind: WhenBehind::CatchUp,
            sleep_min: Duration::ZERO,
        }
    }

    fn length(&self) -> Length {
        let times = [self.duration, self.rate.map(|rate| Duration::from_secs(self.total) / rate)];
        times.into_iter().flatten().min().map_or(Length::Count(self.total), Length::Time)
    }
}

/// Why a loop has ended early although its connections work.
enum Stop {
    Overload(String),
    Other(String),
}

/// A window in progress, for a caller that decides itself when it pauses and when it ends.
pub struct Loop<'a, R: ?Sized> {
    pacing: Pacing,
    /// The schedule of an open loop.
    pacer: Option<Pacer>,
    timeout: Duration,
    pool: &'a mut Pool<Tag>,
    requests: &'a mut R,
    recorder: Recorder,
    /// The connection of each client without a request, and since when it has had none.
    free: VecDeque<(usize, Instant)>,
    sent: u64,
    /// Requests that were due before a client was free.
    delayed: u64,
    backlog: Backlog,
    last_reply: Instant,
    message: Vec<u8>,
    replies: Vec<Reply<Tag>>,
}

impl<'a, R: Requests + ?Sized> Loop<'a, R> {
    /// Begins a window without a progress line.
    pub fn begin(pool: &'a mut Pool<Tag>, requests: &'a mut R, pacing: Pacing) -> Self {
        let operations = requests.operations();
        let recorder = Recorder::begin_quietly(pool.target(), operations, pacing.length());
        Loop::with_recorder(pool, requests, pacing, recorder)
    }

    fn with_recorder(
        pool: &'a mut Pool<Tag>,
        requests: &'a mut R,
        pacing: Pacing,
        recorder: Recorder,
    ) -> Self {
        let catch_up = match pacing.when_behind {
            WhenBehind::Skip(time) => time,
            WhenBehind::CatchUp | WhenBehind::GiveUp(_) => Duration::MAX,
        };
        let start = recorder.start();
        Loop {
            pacing,
            pacer: pacing.rate.map(|rate| Pacer::new(rate.into(), catch_up)),
            timeout: pool.target().timeout,
            pool,
            requests,
            recorder,
            // Requests go to the connections in turn, as far as these have free clients.
            free: (0..pacing.clients).map(|client| (client % pacing.connections, start)).collect(),
            sent: 0,
            delayed: 0,
            backlog: Backlog::default(),
            last_reply: start,
            message: Vec::new(),
            replies: Vec::new(),
        }
    }

    /// Returns the time since the window began.
    pub fn elapsed(&self) -> Duration {
        self.recorder.start().elapsed()
    }

    /// Returns the schedule of an open loop.
    pub fn pacer(&self) -> Option<&Pacer> {
        self.pacer.as_ref()
    }

    /// Returns the workload, between two parts of the window.
    pub fn requests(&mut self) -> &mut R {
        self.requests
    }

    /// Sends requests while `should_continue` holds for the elapsed time and the number sent, or
    /// until the pacing has no more. Some may be in flight afterwards, and the schedule goes on.
    pub fn run_while(&mut self, should_continue: impl Fn(Duration, u64) -> bool) -> io::Result<()> {
        match self.run(should_continue)? {
            Some(Stop::Overload(cause) | Stop::Other(cause)) => Err(io::Error::other(cause)),
            None => Ok(()),
        }
    }

    /// Sends what is due by now, and waits for all responses and events, among which may be the
    /// slowest. Returns the results of the window.
    pub fn finish(mut self) -> io::Result<Run> {
        self.pacing.duration = Some(self.elapsed());
        self.run_while(|_, _| true)?;
        Ok(self.recorder.finish())
    }

    fn run(&mut self, should_continue: impl Fn(Duration, u64) -> bool) -> io::Result<Option<Stop>> {
        let mut is_blocked = false;
        loop {
            let now = Instant::now();
            let elapsed = now - self.recorder.start();
            if !should_continue(elapsed, self.sent) {
                return Ok(None);
            }
            if let Err(cause) = self.recorder.tick(now) {
                return Ok(Some(Stop::Other(cause.to_string())));
            }
            // If sending had to wait for a reply, the time until that reply does not count as the
            // client's lateness.
            let unblocked = if is_blocked { self.last_reply } else { self.recorder.start() };
            is_blocked = self.send(now, unblocked);
            let due = self.next_due(now);
            let behind = due.map_or(Duration::ZERO, |due| now.saturating_duration_since(due));
            let answered = self.sent - (self.pacing.clients - self.free.len()) as u64;
            self.recorder.set_answered(answered);
            if let WhenBehind::GiveUp(behind_max) = self.pacing.when_behind
                && (behind > behind_max || self.backlog.grows(elapsed, behind, answered))
            {
                return Ok(Some(Stop::Overload(self.overload(behind, answered))));
            }
            if (due.is_none() || !self.requests.is_ready()) && self.pool.calls() == 0 {
                if due.is_none() && self.requests.events_awaited() == 0 {
                    // Sleep until the next request would have been due. If the window ended with
                    // the last response, the rate of a short run would be too high.
                    let length = self.pacer.as_ref().map_or(Duration::ZERO, Pacer::next_due);
                    let length = length.min(self.pacing.duration.unwrap_or(length));
                    std::thread::sleep(length.saturating_sub(elapsed));
                    return Ok(None);
                }
                if now - self.last_reply > self.timeout {
                    return Ok(Some(Stop::Other(self.report_missing_events())));
                }
            }
            let wake = due.filter(|_| !is_blocked).unwrap_or(now + POLL_TIME_MAX);
            self.receive(wake.max(now + self.pacing.sleep_min))?;
        }
    }

    /// Returns the time at which the next request is due, if there is one.
    fn next_due(&self, now: Instant) -> Option<Instant> {
        let start = self.recorder.start();
        let offset = self.pacer.as_ref().map_or(now - start, Pacer::next_due);
        let is_in_time = self.pacing.duration.is_none_or(|duration| offset < duration);
        (is_in_time && self.sent < self.pacing.total).then(|| start + offset)
    }

    /// Takes the next request from the schedule if it is due, and returns since when.
    fn take_due(&mut self, now: Instant) -> Option<Instant> {
        let (due, start) = (self.next_due(now).filter(|due| *due <= now)?, self.recorder.start());
        self.pacer.as_mut().map_or(Some(due), |pacer| Some(start + pacer.take(now - start)?))
    }

    /// Queues the requests that are due. Returns true if no client can take the next one.
    fn send(&mut self, now: Instant, unblocked: Instant) -> bool {
        loop {
            let front = self.free.front().filter(|_| self.requests.is_ready());
            let front = front.filter(|(connection, _)| self.pool.has_room(*connection));
            let Some(&(connection, freed)) = front else { return true };
            let Some(due) = self.take_due(now) else { return false };
            self.free.pop_front();
            self.message.clear();
            let (path, operation) = self.requests.encode(self.sent, &mut self.message);
            let tag = Tag::Request { operation, number: self.sent, due };
            self.pool.call(connection, path, &self.message, tag);
            self.sent += 1;
            if self.pacing.rate.is_some() {
                let possible = freed.max(unblocked);
                self.delayed += u64::from(possible > due);
                self.recorder.sent(due.max(possible), now);
            }
        }
    }

    fn receive(&mut self, until: Instant) -> io::Result<()> {
        let result = self.pool.poll(until, &mut self.replies);
        for reply in self.replies.drain(..) {
            self.last_reply = reply.received;
            if let Tag::Request { .. } = reply.tag {
                self.free.push_back((reply.connection, reply.received));
            }
            self.requests.receive(reply, self.pool, &mut self.recorder);
        }
        result
    }

    /// Waits for the requests in flight and their events, so that none is applied after the keys
    /// are removed, or counts in the next window.
    pub fn drain(&mut self, time_max: Duration) -> io::Result<()> {
        let begin = Instant::now();
        self.pool.withdraw_held();
        loop {
            let time_max = match interrupted() {
                true => DRAIN_TIME_MAX,
                // The server is healthy then, and a late write would outlive the cleanup.
                false if guard::has_stopped() && self.pool.calls() > 0 => Duration::MAX,
                false => time_max,
            };
            let expects_events =
                self.requests.events_awaited() > 0 && self.last_reply.elapsed() < self.timeout;
            if (self.pool.calls() == 0 && !expects_events) || begin.elapsed() > time_max {
                return Ok(());
            }
            self.receive(Instant::now() + POLL_TIME_MAX)?;
        }
    }

    /// Counts the unanswered requests as failures.
    fn abandon(&mut self, error: Option<&io::Error>) {
        let code = match error.map(io::Error::kind) {
            Some(io::ErrorKind::TimedOut) => Code::DeadlineExceeded,
            Some(_) => Code::Unavailable,
            None => Code::Canceled,
        };
        for tag in self.pool.abandon() {
            let result = Err(Status::new(code, "no response had arrived when the run ended"));
            let reply = Reply { tag, connection: 0, received: Instant::now(), result };
            self.requests.receive(reply, self.pool, &mut self.recorder);
        }
    }

    fn report_missing_events(&mut self) -> String {
        let (count, timeout) = (self.requests.events_awaited(), self.timeout);
        let status = Status::new(Code::DeadlineExceeded, "the event did not arrive");
        self.recorder.failures(0, &status, count);
        format!("{count} events are missing, and none has arrived for {timeout:?}")
    }

    fn overload(&self, behind: Duration, answered: u64) -> String {
        let reached = float(answered) / self.recorder.start().elapsed().as_secs_f64();
        let cause = self.recorder.saturation().unwrap_or_else(|| {
            format!(
                "the server does not answer faster with {} in flight; lower the rate, or raise \
                 --clients",
                self.pacing.clients - self.free.len()
            )
        });
        format!(
            "the rate of {}/s cannot be reached: at {reached:.0}/s the requests are {behind:.1?} \
             behind; {cause}",
            self.pacing.rate.unwrap_or(0)
        )
    }
}

/// Detects that an open loop's rate is too high for the server, and distinguishes that from a
/// stall, after which the loop catches up.
#[derive(Default)]
struct Backlog {
    /// The time since the start, the backlog and the number of responses at the last check.
    checked: (Duration, Duration, u64),
    /// Consecutive checks that found new responses and yet a larger backlog.
    growths: u32,
}

impl Backlog {
    fn grows(&mut self, elapsed: Duration, behind: Duration, answered: u64) -> bool {
        let (at, was_behind, had_answered) = self.checked;
        if elapsed < at + CHECK_INTERVAL {
            return false;
        }
        self.checked = (elapsed, behind, answered);
        let has_grown = behind > was_behind && answered > had_answered;
        self.growths = if has_grown { self.growths + 1 } else { 0 };
        self.growths >= BEHIND_CHECKS && behind > BEHIND_TIME_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which a loop gives up, for its backlog and responses each second.
    fn gives_up(seconds: &[(u64, u64)]) -> Option<u64> {
        let mut backlog = Backlog::default();
        let mut seconds = (1..).zip(seconds);
        let found = seconds.find(|(second, (behind_ms, answered))| {
            backlog.grows(
                Duration::from_secs(*second),
                Duration::from_millis(*behind_ms),
                *answered,
            )
        });
        found.map(|(second, _)| second)
    }

    #[test]
    fn overload_ends_a_run_and_a_stall_does_not() {
        assert_eq!(gives_up(&[(900, 1), (1800, 2), (2700, 3), (3600, 4)]), Some(3));
        assert_eq!(gives_up(&[(1, 1), (2, 2), (3, 3), (4, 4)]), None);
        let stall = [(0, 5), (500, 7), (1500, 7), (2500, 7), (3500, 7), (3600, 9), (0, 40)];
        assert_eq!(gives_up(&stall), None);
    }
}
