//! Runs a load with what kube-apiserver adds to its writes: watchers with `prev_kv` on the prefix,
//! and periodic compactions.
//!
//! Unlike those of the `watch` workload, these watchers have a thread of their own and only scan
//! their events, so that they take little time from the load whose latency is measured.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::{CompactionRequest, WatchCreateRequest};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::client::{Connection, Endpoint, header_block, method};
use crate::driver::float;
use crate::driver::messages::{PREFIX, PREFIX_END, current_revision, request_watch};
use crate::limits::{FANOUT_READ_BYTES, RESPONSE_S_MAX, WATCHERS_POLL_INTERVAL};
use crate::load::events::Scanner;
use crate::load::{Load, Outcome, result_of};
use crate::report::model::{Better, Figure, Run};

/// The placeholder for the number of expected events while the load is still running.
const UNKNOWN: u64 = u64::MAX;

/// The clients that run beside a load.
#[derive(Clone, Copy, Debug)]
pub struct Background {
    /// Number of watchers, each on its own connection.
    pub watchers: usize,
    /// Time between two compactions, if there are any.
    pub compact_every: Option<Duration>,
}

/// The results of a load and of the clients beside it.
pub struct Report {
    /// The results of the load.
    pub load: Outcome,
    /// What the watchers received.
    pub delivery: Delivery,
    /// The results of the compactions.
    pub compactions: Compactions,
}

/// The events of all watchers together.
#[derive(Default)]
pub struct Delivery {
    /// Events received in order.
    pub events: u64,
    /// Events of acknowledged writes that did not arrive.
    pub missing: u64,
    /// Events that lack `prev_kv` although their key had a value.
    pub without_previous: u64,
    /// The time from the end of the load to the last event.
    pub lag: Duration,
    first_error: Option<String>,
}

/// The compaction calls of a run.
#[derive(Default)]
pub struct Compactions {
    /// Number of accepted calls.
    pub accepted: u64,
    /// Number of failed calls.
    pub failed: u64,
    first_error: Option<String>,
}

/// Runs `load` while `should_continue` holds, then waits for the watchers' last events.
pub fn run(
    endpoint: &Endpoint,
    load: &mut Load,
    background: Background,
    should_continue: impl Fn(Duration) -> bool,
) -> io::Result<Report> {
    run_on(endpoint, || Connection::open(endpoint), load, background, should_continue)
}

/// Like [`run`], on the connections to `endpoint` that `connect` returns.
pub fn run_on(
    endpoint: &Endpoint,
    connect: impl Fn() -> io::Result<Connection> + Copy + Send,
    load: &mut Load,
    background: Background,
    should_continue: impl Fn(Duration) -> bool,
) -> io::Result<Report> {
    let watchers = (0..background.watchers).map(|_| Watcher::open(connect()?));
    let watchers = watchers.collect::<io::Result<Vec<_>>>()?;
    let expected = AtomicU64::new(UNKNOWN);
    let (stop, stopped) = channel();
    std::thread::scope(|scope| {
        let following = scope.spawn(|| follow(watchers, &expected));
        let compacting = scope.spawn(move || match background.compact_every {
            Some(interval) => compact_periodically(connect()?, interval, &stopped),
            None => Ok(Compactions::default()),
        });
        let outcome = load.run_on(endpoint, connect, should_continue);
        let ended = Instant::now();
        drop(stop);
        let calls = outcome.as_ref().map_or(0, |outcome| outcome.latency_us.len());
        expected.store(if load.workload.is_write() { calls } else { 0 }, Ordering::Relaxed);
        let (followed, compactions) = (result_of(following), result_of(compacting));
        let (load, (delivery, last_read)) = (outcome?, followed?);
        let delivery = Delivery { lag: last_read.saturating_duration_since(ended), ..delivery };
        Ok(Report { load, delivery, compactions: compactions? })
    })
}

impl Report {
    /// Describes the failed calls, the missing events and the failed compactions, if there are any.
    pub fn failure(&self) -> Option<String> {
        let (Delivery { missing, .. }, Compactions { failed, .. }) =
            (&self.delivery, &self.compactions);
        let events = self.delivery.first_error.as_ref();
        let compactions = self.compactions.first_error.as_ref();
        let failures = [
            self.load.failure(),
            events.map(|reason| format!("{missing} events are missing: {reason}")),
            compactions.map(|reason| format!("{failed} compactions failed: {reason}")),
        ];
        failures.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns the results for a report.
    pub fn into_run(self, background: Background) -> Run {
        let has_other_failure = self.delivery.first_error.is_some() || self.compactions.failed > 0;
        let error = self.failure().filter(|_| has_other_failure);
        let mut run = Run { error, ..self.load.run };
        let (has_watchers, compacts) =
            (background.watchers > 0, background.compact_every.is_some());
        let counts = [
            (has_watchers, "received events", self.delivery.events, Better::Neither),
            (has_watchers, "missing events", self.delivery.missing, Better::Lower),
            (compacts, "compactions", self.compactions.accepted, Better::Neither),
        ];
        for (_, name, count, better) in counts.into_iter().filter(|(applies, ..)| *applies) {
            run.figures.push(Figure::new(name, "", float(count), better));
        }
        run
    }

    /// Formats the results, with one line for the load and one for each kind of client beside it.
    pub fn text(&self, background: Background) -> String {
        let mut text = self.load.line();
        if background.watchers > 0 {
            let Delivery { events, missing, without_previous, lag, .. } = &self.delivery;
            text += &format!(
                "\n{} watchers: {events} events, {missing} missing, {without_previous} without \
                 prev_kv, the last {} ms after the load",
                background.watchers,
                lag.as_millis()
            );
        }
        if background.compact_every.is_some() {
            let Compactions { accepted, failed, .. } = &self.compactions;
            text += &format!("\n{accepted} compactions, {failed} failed");
        }
        text
    }
}

struct Watcher {
    connection: Connection,
    scanner: Scanner,
    /// Why the watcher is not read any more.
    error: Option<String>,
}

impl Watcher {
    /// Waits until the server has created the watcher.
    fn open(mut connection: Connection) -> io::Result<Watcher> {
        connection.pass_data();
        let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
        let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        request_watch(&mut connection, create);
        connection.flush()?;
        let mut watcher = Watcher { connection, scanner: Scanner::default(), error: None };
        let mut buffer = vec![0; FANOUT_READ_BYTES];
        while watcher.scanner.tally.created == 0 {
            watcher.read(&mut buffer)?;
        }
        Ok(watcher)
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.connection.read_data(buffer, |bytes| self.scanner.scan(bytes))?;
        self.connection.flush()?;
        self.scanner.tally.failure.map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }
}

/// Reads until every watcher has `expected` events or has failed. Also returns the time of the last
/// read. Each write has its own revision and only rising revisions count, so the number of events
/// shows whether all arrived.
fn follow(mut watchers: Vec<Watcher>, expected: &AtomicU64) -> io::Result<(Delivery, Instant)> {
    let timeout = Timespec::try_from(WATCHERS_POLL_INTERVAL).map_err(io::Error::other)?;
    let (mut buffer, mut last_read) = (vec![0; FANOUT_READ_BYTES], Instant::now());
    loop {
        let count = expected.load(Ordering::Relaxed);
        let is_waiting =
            |one: &&mut Watcher| one.error.is_none() && one.scanner.tally.events < count;
        let waiting: Vec<_> = watchers.iter_mut().filter(is_waiting).collect();
        let is_overdue = last_read.elapsed().as_secs() >= RESPONSE_S_MAX;
        if count != UNKNOWN && (waiting.is_empty() || is_overdue) {
            return Ok((add_up(&watchers, count), last_read));
        }
        let mut sockets: Vec<_> =
            waiting.iter().map(|one| PollFd::new(&one.connection, PollFlags::IN)).collect();
        poll(&mut sockets, Some(&timeout))?;
        let ready: Vec<bool> = sockets.iter().map(|socket| !socket.revents().is_empty()).collect();
        for (watcher, _) in waiting.into_iter().zip(ready).filter(|(_, is_ready)| *is_ready) {
            watcher.error = watcher.read(&mut buffer).err().map(|error| error.to_string());
            last_read = Instant::now();
        }
    }
}

fn add_up(watchers: &[Watcher], expected: u64) -> Delivery {
    let mut all = Delivery::default();
    for watcher in watchers {
        let tally = watcher.scanner.tally;
        let missing = expected.saturating_sub(tally.events);
        all.events += tally.events;
        all.missing += missing;
        all.without_previous += tally.without_previous;
        let silence = (missing > 0).then(|| format!("no event in {RESPONSE_S_MAX} s"));
        all.first_error = all.first_error.or(watcher.error.clone()).or(silence);
    }
    all
}

/// Like kube-apiserver, compacts to the revision of one interval ago, without waiting for the
/// removal. Ends when the sender of `stopped` is dropped.
fn compact_periodically(
    mut connection: Connection,
    interval: Duration,
    stopped: &Receiver<()>,
) -> io::Result<Compactions> {
    let headers = header_block(method::COMPACT);
    let (begin, mut compactions) = (Instant::now(), Compactions::default());
    let (mut due, mut compacted) = (Duration::ZERO, 0);
    loop {
        let revision = current_revision(&mut connection);
        due = due.saturating_add(interval);
        if stopped.recv_timeout(due.saturating_sub(begin.elapsed()))
            != Err(RecvTimeoutError::Timeout)
        {
            return Ok(compactions);
        }
        if revision.as_ref().is_ok_and(|revision| *revision == compacted) {
            continue;
        }
        let result = revision.and_then(|revision| {
            let request = CompactionRequest { revision, physical: false };
            connection.unary(&headers, &request.encode_to_vec()).map(|_| revision)
        });
        match result {
            Ok(revision) => {
                (compacted, compactions.accepted) = (revision, compactions.accepted + 1)
            }
            Err(error) => {
                compactions.failed += 1;
                compactions.first_error.get_or_insert(error.to_string());
            }
        }
    }
}
