//! Measures how clients that slowly read a large list affect the server's memory and a foreground
//! client's latency.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use prost::Message;
use ringbolt_proto::etcdserverpb::RangeRequest;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::client::{Connection, Endpoint, Response, header_block};
use crate::driver::float;
use crate::limits::{
    SETTLE_S, SLOW_LISTS_BASELINE_S, SLOW_LISTS_BYTES_MAX, SLOW_LISTS_RATIO_MAX, SLOW_LISTS_S_MAX,
    SLOW_READ_BYTES_MAX, SLOW_READ_MB_PER_S_MIN, SLOW_READ_PAUSE,
};
use crate::load::VALUE_BYTES;
use crate::load::fill::fill;
use crate::measures::interference::{merged, slowdown_note, with_throttled_foreground};
use crate::measures::restart::force_checkpoint;
use crate::measures::results::Note;
use crate::server::Server;

const NOT_MET: &str = "NOT MET";
/// Marks a measure that the machine's limits prevent.
pub const NOT_MEASURED: &str = "NOT MEASURED";
const LISTERS: usize = 10;
/// Read rate of each lister.
const BYTES_PER_S: u64 = 1_000_000;
/// A lister that has read this much has received more than just the frames that precede the list.
const LIST_STARTED_BYTES: u64 = 4096;
const PREFIX: &str = "/large";
/// The unary and the streaming way to list.
pub const METHODS: &[ListMethod] = &[
    ListMethod { name: "slow lists, unary Range", path: "/etcdserverpb.KV/Range" },
    ListMethod { name: "slow lists, RangeStream", path: "/etcdserverpb.KV/RangeStream" },
];

/// A gRPC method that lists keys, and the name of its measure in the report.
pub struct ListMethod {
    name: &'static str,
    path: &'static str,
}

/// Runs ten clients that list `keys` keys with one of the [`METHODS`], until each has read a whole
/// list. The server must be fresh, because memory freed by earlier lists would hide the growth.
pub fn measure(server: &Server, keys: usize, method: &ListMethod) -> io::Result<Vec<Note>> {
    let &ListMethod { name, path } = method;
    fill(server, PREFIX, keys)?;
    // Otherwise a checkpoint could start during the measurement.
    force_checkpoint(server)?;
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let endpoint = server.unix();
    // The foreground puts use memory too. The baseline run measures how much per put.
    let empty = server.resident_bytes()?;
    let (baseline, ()) = foreground_latency_during(&endpoint, || {
        std::thread::sleep(Duration::from_secs(SLOW_LISTS_BASELINE_S));
        Ok(())
    })?;
    let before = server.resident_bytes()?;
    let (during, stats) = foreground_latency_during(&endpoint, || read_slowly(server, path, keys))?;
    let history = history_bytes(before.saturating_sub(empty), baseline.len(), &during);
    let extra = peak_without_history(&stats.resident_bytes, history).saturating_sub(before);
    let ((label, slower), ratio) = slowdown_note(name, "p99", 0.99, &baseline, &during);
    let memory = format!(
        "{} MiB, excluding {} MiB for the foreground puts, {}",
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

/// Runs `job` with a throttled foreground client. Returns all its latencies and the job's result.
fn foreground_latency_during<T>(
    endpoint: &Endpoint,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Histogram<u64>, T)> {
    let from = Instant::now();
    let (windows, outcome) = with_throttled_foreground(endpoint, job)?;
    Ok((merged(&windows, from, Instant::now()), outcome))
}

/// Estimates the memory of the puts in `during`, given that `puts` baseline puts used `bytes`.
fn history_bytes(bytes: u64, puts: u64, during: &Histogram<u64>) -> u64 {
    bytes * during.len() / puts.max(1)
}

/// Returns the peak of evenly spaced memory `samples`, after subtracting `history`, which is
/// assumed to grow linearly.
fn peak_without_history(samples: &[u64], history: u64) -> u64 {
    let own = |(bytes, at): (&u64, u64)| bytes.saturating_sub(history * at / samples.len() as u64);
    samples.iter().zip(0..).map(own).max().unwrap_or(0)
}

/// Returns whether the text of a note meets its targets, or `None` if it has none.
pub fn is_met(text: &str) -> Option<bool> {
    let is_missed = [NOT_MET, NOT_MEASURED].iter().any(|word| text.contains(word));
    (is_missed || text.contains(&format!(": {}", met_text(true)))).then_some(!is_missed)
}

/// Formats an upper bound and whether it is met.
pub fn upper_bound_text(met: bool, max: &str) -> String {
    format!("at most {max}: {}", self::met_text(met))
}

/// Returns the report's word for a met or missed target.
pub fn met_text(met: bool) -> &'static str {
    if met { "met" } else { NOT_MET }
}

/// The results of all listers.
#[derive(Default)]
struct ListerStats {
    /// The minimum and maximum bytes read by one lister.
    read_bytes: (u64, u64),
    /// Time until every lister had received the start of its list.
    last_started: Duration,
    took: Duration,
    /// Number of listers that have read a whole list.
    done: usize,
    requested: u64,
    rejected: u64,
    first_error: Option<String>,
    /// The server's resident memory, sampled once per iteration.
    resident_bytes: Vec<u64>,
}

impl ListerStats {
    fn line(&self) -> String {
        let reason =
            self.first_error.as_ref().map_or(String::new(), |reason| format!(" ({reason})"));
        let per_second = |bytes: u64| float(bytes) / 1e6 / self.took.as_secs_f64();
        let (min, max) = (per_second(self.read_bytes.0), per_second(self.read_bytes.1));
        // The server must keep up with even these slow readers.
        let served = min >= SLOW_READ_MB_PER_S_MIN && self.rejected == 0 && self.done == LISTERS;
        format!(
            "{min:.2} to {max:.2} MB/s each, at least {SLOW_READ_MB_PER_S_MIN:.2}: {}; the last \
             started after {:.2} s, {} had a whole list after {:.0} s, {} lists requested, {} \
             rejected{reason}",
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
    /// Read allowance that was dropped because it exceeded the burst limit.
    forfeited_bytes: u64,
}

/// In each iteration every lister reads its allowance, and then all pause. A lister that finishes a
/// list requests another, until every lister has finished one.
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
                    stats.first_error = stats.first_error.take().or(Some(response.reason()));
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

/// Returns a lister's total read allowance after running for `since`.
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

    /// Reads the available bytes without blocking, up to a total of `due`. Catching up is limited
    /// to `SLOW_READ_BYTES_MAX` at once.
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

    use super::{bytes_due, history_bytes, is_met, peak_without_history, upper_bound_text};

    #[test]
    fn a_slow_reader_may_read_a_megabyte_in_a_second() {
        assert_eq!(bytes_due(Duration::ZERO), 0);
        assert_eq!(bytes_due(Duration::from_millis(10)), 10_000);
        assert_eq!(bytes_due(Duration::from_secs(20)), 20_000_000);
    }

    /// Half as many puts use half as much memory.
    #[test]
    fn history_is_proportional_to_the_put_count() {
        let mut during = Histogram::<u64>::new(3).expect("valid precision");
        during.record_n(7, 500).expect("in bounds");
        assert_eq!(history_bytes(1000, 1000, &during), 500);
        assert_eq!(history_bytes(1000, 0, &during), 500_000);
    }

    /// Only the history written up to a sample is subtracted from it, so an early peak stays
    /// visible.
    #[test]
    fn later_history_hides_no_early_peak() {
        assert_eq!(peak_without_history(&[80, 20, 30, 40], 40), 80);
        assert_eq!(peak_without_history(&[10, 20, 30, 45], 40), 15);
    }

    #[test]
    fn a_bound_reports_whether_it_is_met() {
        assert_eq!(upper_bound_text(true, "64 MiB"), "at most 64 MiB: met");
        assert_eq!(upper_bound_text(false, "1.50"), "at most 1.50: NOT MET");
        let texts = [upper_bound_text(true, "1"), upper_bound_text(false, "1"), "3 lists".into()];
        assert_eq!(texts.map(|text| is_met(&text)), [Some(true), Some(false), None]);
    }
}
