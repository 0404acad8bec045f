//! Clients that list a large store and read the answer slowly: what they cost the server's memory
//! and its other clients.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use prost::Message;
use ringbolt_proto::etcdserverpb::RangeRequest;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::bulk::fill;
use crate::client::{Connection, Endpoint, Response, header_block};
use crate::interference::{Note, merged, slowdown_note, with_throttled_foreground};
use crate::limits::{
    SETTLE_S, SLOW_LISTS_BASELINE_S, SLOW_LISTS_BYTES_MAX, SLOW_LISTS_RATIO_MAX, SLOW_LISTS_S_MAX,
    SLOW_READ_BYTES_MAX, SLOW_READ_MB_PER_S_MIN, SLOW_READ_PAUSE,
};
use crate::measures::{VALUE_BYTES, to_f64};
use crate::restart::force_checkpoint;
use crate::server::Server;

const NOT_MET: &str = "NOT MET";
/// Said of what the machine does not allow.
pub const NOT_MEASURED: &str = "NOT MEASURED";
const LISTERS: usize = 10;
/// What each of them reads.
const BYTES_PER_S: u64 = 1_000_000;
/// More than the frames before the list itself.
const LIST_STARTED_BYTES: u64 = 4096;
const PREFIX: &str = "/large";
/// How the list is asked for.
pub const METHODS: &[(&str, &str)] = &[
    ("slow lists, unary Range", "/etcdserverpb.KV/Range"),
    ("slow lists, RangeStream", "/etcdserverpb.KV/RangeStream"),
];

/// Ten clients that list `keys` keys by one of the `METHODS`, until each has read a whole list. The
/// server is a fresh one: memory that earlier lists gave back would hide what these take.
pub fn measure(server: &Server, keys: usize, (name, path): (&str, &str)) -> io::Result<Vec<Note>> {
    fill(server, PREFIX, keys)?;
    // Or one comes due in the middle of it.
    force_checkpoint(server)?;
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let endpoint = server.unix();
    // The witness's own history takes memory, too: the quiet run says how much each put takes.
    let empty = server.resident_bytes()?;
    let (baseline, ()) = foreground_latency_during(&endpoint, || {
        std::thread::sleep(Duration::from_secs(SLOW_LISTS_BASELINE_S));
        Ok(())
    })?;
    let before = server.resident_bytes()?;
    let (during, stats) = foreground_latency_during(&endpoint, || read_slowly(server, path, keys))?;
    let history = history_bytes(before.saturating_sub(empty), baseline.len(), &during);
    let extra = peak_without_history(&stats.resident_bytes, history).saturating_sub(before);
    let ((label, slower), ratio) = slowdown_note(name, ("p99", 0.99), &baseline, &during);
    let memory = format!(
        "{} MiB beside {} MiB of the witness's history, {}",
        extra >> 20,
        history >> 20,
        upper_bound_text(
            extra <= SLOW_LISTS_BYTES_MAX,
            &format!("{} MiB", SLOW_LISTS_BYTES_MAX >> 20)
        )
    );
    let slower = format!(
        "{slower}, {}",
        upper_bound_text(ratio <= SLOW_LISTS_RATIO_MAX, &format!("{SLOW_LISTS_RATIO_MAX:.2}"))
    );
    Ok(vec![
        (format!("{name}: read by {LISTERS} clients"), stats.line()),
        (format!("{name}: extra server memory"), memory),
        (label, slower),
    ])
}

/// All that the witness saw while `job` ran, and what the job gives.
fn foreground_latency_during<T>(
    endpoint: &Endpoint,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Histogram<u64>, T)> {
    let from = Instant::now();
    let (windows, outcome) = with_throttled_foreground(endpoint, job)?;
    Ok((merged(&windows, from, Instant::now()), outcome))
}

/// What the puts of `strained` add when `puts` quiet ones added `bytes`.
fn history_bytes(bytes: u64, puts: u64, during: &Histogram<u64>) -> u64 {
    bytes * during.len() / puts.max(1)
}

/// The most of evenly spaced `samples`, each without the part of `history` that was there by then.
fn peak_without_history(samples: &[u64], history: u64) -> u64 {
    let own = |(bytes, at): (&u64, u64)| bytes.saturating_sub(history * at / samples.len() as u64);
    samples.iter().zip(0..).map(own).max().unwrap_or(0)
}

/// How many facts tell of a bound that is not kept, or that nobody could look at.
pub fn missed(notes: &[Note]) -> usize {
    let is_miss =
        |(_, text): &&Note| [NOT_MET, NOT_MEASURED].iter().any(|word| text.contains(word));
    notes.iter().filter(is_miss).count()
}

/// Says what a bound is and whether it is kept.
pub fn upper_bound_text(met: bool, max: &str) -> String {
    format!("at most {max}: {}", self::met_text(met))
}

/// The word for it.
pub fn met_text(met: bool) -> &'static str {
    if met { "met" } else { NOT_MET }
}

/// What the listers saw.
#[derive(Default)]
struct ListerStats {
    /// Of the listers that read least and most.
    read_bytes: (u64, u64),
    /// How long after the calls the last lister had the beginning of its list, and the whole.
    last_started: Duration,
    took: Duration,
    /// Listers that have read a whole list.
    done: usize,
    requested: u64,
    rejected: u64,
    first_error: Option<String>,
    /// Of the server, at each pause.
    resident_bytes: Vec<u64>,
}

impl ListerStats {
    fn line(&self) -> String {
        let reason =
            self.first_error.as_ref().map_or(String::new(), |reason| format!(" ({reason})"));
        let per_second = |bytes: u64| to_f64(bytes) / 1e6 / self.took.as_secs_f64();
        let (min, max) = (per_second(self.read_bytes.0), per_second(self.read_bytes.1));
        // A server that sends slower than its slow clients read has a fault of its own.
        let served = min >= SLOW_READ_MB_PER_S_MIN && self.rejected == 0 && self.done == LISTERS;
        format!(
            "{min:.2} to {max:.2} MB/s each, at least {SLOW_READ_MB_PER_S_MIN:.2}: {}; the last \
             began after {:.2} s, {} had a whole list after {:.0} s, {} lists asked for, {} \
             refused{reason}",
            met_text(served),
            self.last_started.as_secs_f64(),
            self.done,
            self.took.as_secs_f64(),
            self.requested,
            self.rejected
        )
    }
}

struct Lister {
    connection: Connection,
    is_done: bool,
    read_bytes: u64,
    /// Bytes that it might have read and lets be.
    forfeited_bytes: u64,
}

/// Each lister reads what it may by now, then all pause; a list that is read whole is asked for
/// again, until every lister has read one.
fn read_slowly(server: &Server, path: &str, keys: usize) -> io::Result<ListerStats> {
    let request = RangeRequest {
        key: Bytes::from(format!("{PREFIX}/")),
        range_end: Bytes::from(format!("{PREFIX}0")),
        ..RangeRequest::default()
    }
    .encode_to_vec();
    let headers = header_block(path);
    let mut stats = ListerStats::default();
    let mut listers = Vec::new();
    for index in 0..LISTERS {
        let endpoint = if index % 2 == 0 { server.tcp() } else { server.unix() };
        let mut lister = Lister::open(&endpoint)?;
        lister.connection.call(&headers, &request);
        lister.connection.flush()?;
        stats.requested += 1;
        listers.push(lister);
    }
    let begin = Instant::now();
    let mut responses: Vec<Response> = Vec::new();
    while stats.done < LISTERS && begin.elapsed() < Duration::from_secs(SLOW_LISTS_S_MAX) {
        let due = bytes_due(begin.elapsed());
        for lister in &mut listers {
            responses.clear();
            lister.read(due, &mut responses)?;
            for response in responses.drain(..) {
                if response.error.is_some() || response.message.is_empty() {
                    stats.rejected += 1;
                    stats.first_error = stats.first_error.take().or(response.error);
                } else if lister.read_bytes < (keys * VALUE_BYTES) as u64 {
                    let text = format!("a list of {keys} keys had {} bytes", lister.read_bytes);
                    return Err(io::Error::other(text));
                } else {
                    lister.is_done = true;
                }
                lister.connection.call(&headers, &request);
                lister.connection.flush()?;
                stats.requested += 1;
            }
        }
        if listers.iter().any(|lister| lister.read_bytes < LIST_STARTED_BYTES) {
            stats.last_started = begin.elapsed();
        }
        stats.done = listers.iter().filter(|lister| lister.is_done).count();
        stats.resident_bytes.push(server.resident_bytes()?);
        std::thread::sleep(SLOW_READ_PAUSE);
    }
    stats.took = begin.elapsed();
    let read = || listers.iter().map(|lister| lister.read_bytes);
    stats.read_bytes = (read().min().unwrap_or(0), read().max().unwrap_or(0));
    Ok(stats)
}

/// Bytes that a lister may have read some time after it began.
fn bytes_due(since: Duration) -> u64 {
    let ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    ms.saturating_mul(BYTES_PER_S / 1000)
}

impl Lister {
    fn open(endpoint: &Endpoint) -> io::Result<Lister> {
        let mut connection = Connection::open(endpoint)?;
        connection.truncate_responses();
        Ok(Lister { connection, is_done: false, read_bytes: 0, forfeited_bytes: 0 })
    }

    /// Reads what there is, up to `due` bytes in all; never waits. One that had nothing to read for
    /// a while does not make up for it at once.
    fn read(&mut self, due: u64, responses: &mut Vec<Response>) -> io::Result<()> {
        let behind = due - self.forfeited_bytes - self.read_bytes;
        self.forfeited_bytes += behind.saturating_sub(SLOW_READ_BYTES_MAX);
        let due = due - self.forfeited_bytes;
        while self.read_bytes < due {
            let mut ready = [PollFd::new(&self.connection, PollFlags::IN)];
            if poll(&mut ready, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))? == 0 {
                return Ok(());
            }
            let allowance = usize::try_from(due - self.read_bytes).unwrap_or(usize::MAX);
            let count = self.connection.receive_at_most(allowance, responses)?;
            self.read_bytes += u64::try_from(count).unwrap_or(u64::MAX);
        }
        self.connection.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hdrhistogram::Histogram;

    use super::{bytes_due, history_bytes, missed, peak_without_history, upper_bound_text};

    /// A megabyte each second.
    #[test]
    fn a_slow_reader_may_read_a_megabyte_in_a_second() {
        assert_eq!(bytes_due(Duration::ZERO), 0);
        assert_eq!(bytes_due(Duration::from_millis(10)), 10_000);
        assert_eq!(bytes_due(Duration::from_secs(20)), 20_000_000);
    }

    /// Half as many puts add half as much.
    #[test]
    fn history_is_proportional_to_the_put_count() {
        let mut during = Histogram::<u64>::new(3).expect("sound");
        during.record_n(7, 500).expect("in bounds");
        assert_eq!(history_bytes(1000, 1000, &during), 500);
        assert_eq!(history_bytes(1000, 0, &during), 500_000);
    }

    /// All the history of five minutes was taken off a peak of the first seconds.
    #[test]
    fn later_history_hides_no_early_peak() {
        assert_eq!(peak_without_history(&[80, 20, 30, 40], 40), 80);
        assert_eq!(peak_without_history(&[10, 20, 30, 45], 40), 15);
    }

    /// A bound says whether it is kept.
    #[test]
    fn a_bound_reports_whether_it_is_met() {
        assert_eq!(upper_bound_text(true, "64 MiB"), "at most 64 MiB: met");
        assert_eq!(upper_bound_text(false, "1.50"), "at most 1.50: NOT MET");
        let notes = [true, false].map(|met| ("bytes".to_owned(), upper_bound_text(met, "1.50")));
        assert_eq!(missed(&notes), 1);
    }
}
