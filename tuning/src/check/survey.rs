//! Reads the keys of one member at one revision, and watches its writes for a moment.
//!
//! Keys are listed without values. The values of a small store are all read; of a large one, every
//! n-th of each prefix. After each call the survey pauses for as long as the call took.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use ringbolt_client::{Code, Status};
use ringbolt_health::{Call, Client};
use ringbolt_proto::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchRequest, WatchResponse, request_op, response_op, watch_request,
};
use ringbolt_proto::method::Name;

use super::prefixes::{Prefixes, Row};
use crate::output;
use crate::text::unsigned;

const PAGE_KEYS: i64 = 5000;
/// The values that one read-only transaction fetches; a quarter of etcd's default limit.
const VALUES_PER_CALL: usize = 32;
/// Fetching one value costs the member as much as sending this many bytes.
const VALUE_COST_BYTES: u64 = 1024;
/// The watch ends early once it has received this much.
const WATCH_BYTES_MAX: u64 = 128 * 1024 * 1024;
const TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The options for the list of prefixes.
#[derive(clap::Args)]
#[group(id = "survey")]
pub struct Options {
    /// Number of prefixes to list for each of keys, bytes, versions and writes. 0 reads no keys.
    #[arg(long, value_name = "COUNT", default_value_t = 5)]
    pub top: usize,
    /// Looks only at the keys that start with this text.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: std::ffi::OsString,
    /// Number of key segments that make up a prefix: /registry/pods/ has two.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    depth: u8,
    /// The character that separates the segments of a key.
    #[arg(long, default_value = "/", value_parser = parse_separator)]
    separator: u8,
    /// Roughly how many bytes of values to read. In a larger store, sizes are estimated from a
    /// sample.
    #[arg(long, value_name = "SIZE", default_value = "128MiB")]
    #[arg(value_parser = ringbolt_connect::quantity::size::bytes::<u64>)]
    read_bytes: u64,
    /// The longest time for reading keys. After it, the keys so far are reported.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_time)]
    scan_time: Duration,
    /// How long to watch the keys, to count the writes to each prefix. 0 skips the watch.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_time)]
    watch_time: Duration,
}

/// The result.
#[derive(Default, serde::Serialize)]
pub struct Survey {
    pub revision: u64,
    /// The keys that were read, and those that exist.
    pub keys_read: u64,
    pub keys: u64,
    pub prefixes: usize,
    pub watched_s: Option<f64>,
    pub top: Vec<Row>,
    /// Why keys or writes are missing.
    #[serde(skip)]
    pub failures: Vec<String>,
}

struct Surveyor<'a> {
    client: &'a mut Client,
    options: &'a Options,
    prefixes: Prefixes,
    survey: Survey,
}

/// Surveys a store of `db_size_bytes`. What was counted before a failure is kept.
pub fn run(client: &mut Client, options: &Options, db_size_bytes: u64) -> Survey {
    let prefixes = Prefixes::new(options.separator, options.depth.into());
    let mut surveyor = Surveyor { client, options, prefixes, survey: Survey::default() };
    let scanned = surveyor.scan(db_size_bytes);
    let watched = if options.watch_time.is_zero() { Ok(()) } else { surveyor.watch() };
    let Surveyor { prefixes, mut survey, .. } = surveyor;
    survey.failures.extend(scanned.err().map(|cause| format!("Not all keys were read: {cause}")));
    survey.failures.extend(watched.err().map(|cause| format!("The watch has failed: {cause}")));
    Survey {
        prefixes: prefixes.count(),
        top: prefixes.top(options.top, survey.watched_s),
        ..survey
    }
}

impl Surveyor<'_> {
    fn scan(&mut self, db_size_bytes: u64) -> Result<(), String> {
        let (begin, progress) = (Instant::now(), output::progress("reading keys", 0));
        let (mut start, end) = bounds(self.options.prefix.as_encoded_bytes());
        loop {
            let range_end = end.clone().into();
            let request =
                RangeRequest { range_end, limit: PAGE_KEYS, keys_only: true, ..self.get(&start) };
            let page: RangeResponse = self.call_and_pause(Name::Range, &request)?;
            if self.survey.revision == 0 {
                self.survey.revision = unsigned(page.header.unwrap_or_default().revision);
                self.survey.keys = unsigned(page.count);
                progress.set_length(self.survey.keys);
            }
            let cost =
                db_size_bytes.saturating_add(self.survey.keys.saturating_mul(VALUE_COST_BYTES));
            let stride = cost.div_ceil(self.options.read_bytes.max(1)).max(1);
            let mut sample = Vec::new();
            for (index, kv) in page.kvs.iter().enumerate() {
                let tally = self.prefixes.tally(&kv.key);
                sample.extend(is_sampled(tally.keys, stride).then_some(&kv.key[..]));
                tally.keys += 1;
                tally.key_bytes += kv.key.len() as u64;
                tally.versions = tally.versions.saturating_add(unsigned(kv.version));
                self.survey.keys_read += 1;
                if sample.len() == VALUES_PER_CALL || index + 1 == page.kvs.len() {
                    self.read_values(&std::mem::take(&mut sample))?;
                    progress.set_position(self.survey.keys_read);
                    let is_finished = !page.more && index + 1 == page.kvs.len();
                    if begin.elapsed() > self.options.scan_time && !is_finished {
                        return Err(
                            "the time is over; raise --scan-time, or give a --prefix".to_owned()
                        );
                    }
                }
            }
            match page.kvs.last() {
                Some(last) if page.more => start = [&last.key[..], &[0]].concat(),
                _ => return Ok(()),
            }
        }
    }

    fn read_values(&mut self, keys: &[&[u8]]) -> Result<(), String> {
        if keys.is_empty() {
            return Ok(());
        }
        let get = |key: &&[u8]| RequestOp {
            request: Some(request_op::Request::RequestRange(self.get(key))),
        };
        let request =
            TxnRequest { success: keys.iter().map(get).collect(), ..TxnRequest::default() };
        let txn: TxnResponse = self.call_and_pause(Name::Txn, &request)?;
        for response in txn.responses.iter().filter_map(|it| it.response.as_ref()) {
            let response_op::Response::ResponseRange(range) = response else { continue };
            for kv in &range.kvs {
                let tally = self.prefixes.tally(&kv.key);
                tally.values += 1;
                tally.value_bytes += kv.value.len() as u64;
            }
        }
        Ok(())
    }

    /// Reads `key` from this member alone, at the survey's revision.
    fn get(&self, key: &[u8]) -> RangeRequest {
        let (key, revision) = (Bytes::copy_from_slice(key), self.survey.revision.cast_signed());
        RangeRequest { key, revision, serializable: true, ..RangeRequest::default() }
    }

    fn call_and_pause<R: Message + Default>(
        &mut self,
        method: Name,
        request: &impl Message,
    ) -> Result<R, String> {
        let begin = Instant::now();
        let response = self.client.call(method, request)?;
        std::thread::sleep(begin.elapsed());
        Ok(response)
    }

    /// Counts the events of one watch, until its time or its bytes are used up.
    fn watch(&mut self) -> Result<(), String> {
        let (start, end) = bounds(self.options.prefix.as_encoded_bytes());
        let (key, range_end) = (start.into(), end.into());
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let request_union = Some(watch_request::RequestUnion::CreateRequest(create));
        let (request, time_max) =
            (WatchRequest { request_union }.encode_to_vec(), self.options.watch_time);
        let call = Call { method: Name::Watch, request, time_max, bytes_max: WATCH_BYTES_MAX };
        let progress = output::progress("counting writes, s", time_max.as_secs().max(1));
        progress.tick();
        let (begin, mut created) = (Instant::now(), None);
        let outcome = self.client.exchange(&call, &mut |message| {
            let response = WatchResponse::decode(Bytes::from(message))?;
            if response.canceled {
                return Err(io::Error::other(Status::new(Code::Canceled, response.cancel_reason)));
            }
            created.get_or_insert_with(Instant::now);
            for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                self.prefixes.tally(&kv.key).writes += 1;
            }
            progress.set_position(begin.elapsed().as_secs());
            Ok(())
        });
        self.survey.watched_s = created.map(|created| created.elapsed().as_secs_f64().max(1e-3));
        let is_limit = |kind| matches!(kind, ErrorKind::TimedOut | ErrorKind::FileTooLarge);
        match outcome {
            Ok(()) => Err("the member has closed it".to_owned()),
            Err(error) if created.is_some() && is_limit(error.kind()) => Ok(()),
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                Err("the member has not confirmed it in time; raise --watch-time".to_owned())
            }
            Err(error) => Err(self.client.explain(&error)),
        }
    }
}

/// Selects the first key of a prefix, and after it one in `stride`. A hash decides, so that keys
/// whose sizes repeat in a pattern do not bias the sample.
fn is_sampled(index: u64, stride: u64) -> bool {
    index == 0 || fastrand::Rng::with_seed(index).u64(..stride) == 0
}

/// The `key` and `range_end` of all keys with this prefix (etcd's rpc.proto, RangeRequest).
fn bounds(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let start = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => (start, [&prefix[..last], &[prefix[last] + 1]].concat()),
        None => (start, vec![0]),
    }
}

fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        [byte] => Ok(*byte),
        _ => Err("give one ASCII character"),
    }
}

/// Parses a duration of at most a day.
fn parse_time(text: &str) -> Result<Duration, String> {
    let time = ringbolt_connect::quantity::duration(text)?;
    if time > TIME_MAX { Err("give at most 24h".to_owned()) } else { Ok(time) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_has_etcds_bounds() {
        assert_eq!(bounds(b""), (vec![0], vec![0]));
        assert_eq!(bounds(b"a\xff"), (b"a\xff".to_vec(), b"b".to_vec()));
        assert_eq!(bounds(b"\xff"), (vec![0xff], vec![0]));
    }

    #[test]
    fn the_sample_has_no_period() {
        assert!((0..1000).all(|index| is_sampled(index, 1)));
        let odd = (0..100_000).filter(|index| index % 2 == 1 && is_sampled(*index, 10)).count();
        assert!((4500..5500).contains(&odd), "{odd}");
    }
}
