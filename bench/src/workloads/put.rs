//! The `put` workload.

use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::{CompactionRequest, HashKvRequest, HashKvResponse, PutResponse};
use serde::Serialize;

use super::data::{Data, DataOptions, Order};
use super::{Plan, Setup};
use crate::client::{Target, method};
use crate::driver::pacing::{Requests, Tag, record};
use crate::driver::{Pool, Recorder, Reply};
use crate::flags;
use crate::report::model::{Better, Figure, Run};

const COMPACT: usize = 1;

/// The flags of `put`.
#[derive(Clone, Debug, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Options {
    #[command(flatten)]
    #[serde(flatten)]
    data: DataOptions,
    /// Takes the keys in order instead of at random.
    #[arg(long)]
    sequential_keys: bool,
    /// Compacts at this interval during the run. It needs --compact.
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    #[serde(skip)]
    compact_interval: Option<Duration>,
    /// Number of revisions that each compaction of --compact-interval keeps.
    #[arg(long, default_value_t = 1000)]
    #[serde(skip)]
    compact_index_delta: u32,
    /// Afterwards, times HashKV and checks that all endpoints have the same hash.
    #[arg(long)]
    #[serde(skip)]
    check_hashkv: bool,
}

struct Puts {
    options: Options,
    data: Data,
    /// The time between compactions, and the time of the last.
    compaction: Option<(Duration, Instant)>,
    compacted: i64,
    is_compacting: bool,
    /// The highest revision that a put has made.
    revision: i64,
}

impl Plan for Options {
    fn prepare(&self, setup: Setup) -> io::Result<Box<dyn Requests>> {
        let data = Data::new(&self.data, setup.keys, Order::of(self.sequential_keys), 1)?;
        let mut interval = self.compact_interval.filter(|interval| !interval.is_zero());
        if interval.take_if(|_| !setup.keys.may_compact).is_some() {
            let text = "--compact-interval has no effect without --compact, since a compaction \
                        removes the history of all keys of the server";
            setup.run.warnings.push(text.to_owned());
        }
        let compaction = interval.map(|interval| (interval, Instant::now()));
        Ok(Box::new(Puts {
            options: self.clone(),
            data,
            compaction,
            compacted: 0,
            is_compacting: false,
            revision: 0,
        }))
    }
}

impl Requests for Puts {
    fn operations(&self) -> &'static [&'static str] {
        if self.compaction.is_some() { &["put", "compact"] } else { &["put"] }
    }

    fn encode(&mut self, _number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        self.data.next_put().encode_raw(message);
        (method::PUT, 0)
    }

    fn receive(&mut self, reply: Reply<Tag>, pool: &mut Pool<Tag>, recorder: &mut Recorder) {
        record(&reply, recorder);
        self.is_compacting &= !matches!(reply.tag, Tag::Other(_));
        match (reply.tag, reply.result, &mut self.compaction) {
            (Tag::Other(_), Ok(_), Some((_, sent))) => {
                recorder.success(COMPACT, *sent, reply.received)
            }
            (Tag::Other(_), Err(status), _) => recorder.failure(COMPACT, &status),
            (Tag::Request { .. }, Ok(message), compaction)
                if compaction.is_some() || self.options.check_hashkv =>
            {
                let header = PutResponse::decode(message).ok().and_then(|response| response.header);
                self.revision = self.revision.max(header.map_or(0, |header| header.revision));
                self.compact_if_due(reply.received, pool);
            }
            _ => {}
        }
    }

    fn conclude(&mut self, target: &Target, run: &mut Run) -> io::Result<()> {
        if !self.options.check_hashkv || run.error.is_some() {
            return Ok(());
        }
        let (mut hashes, mut slowest) = (Vec::new(), Duration::ZERO);
        for (index, endpoint) in target.endpoints.iter().enumerate() {
            let connection = &mut target.connect(index)?;
            // A linearizable read makes the member catch up.
            let _ = crate::driver::messages::current_revision(connection);
            let (begin, request) = (Instant::now(), HashKvRequest { revision: self.revision });
            let response: HashKvResponse = connection
                .request(method::HASH_KV, &request)
                .map_err(|error| io::Error::other(format!("HashKV of {endpoint}: {error}")))?;
            slowest = slowest.max(begin.elapsed());
            hashes.push((response.compact_revision, response.hash));
        }
        run.figures.push(Figure::new("HashKV", "µs", slowest.as_secs_f64() * 1e6, Better::Lower));
        hashes.sort_unstable();
        if hashes.windows(2).any(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1) {
            let text = format!("the endpoints' hashes differ at revision {}", self.revision);
            return Err(io::Error::other(text));
        }
        Ok(())
    }
}

impl Puts {
    /// Keeps at most one compaction in flight.
    fn compact_if_due(&mut self, now: Instant, pool: &mut Pool<Tag>) {
        let Some((interval, sent)) = &mut self.compaction else { return };
        let revision = self.revision - i64::from(self.options.compact_index_delta);
        if !self.is_compacting && now >= *sent + *interval && revision > self.compacted {
            (*sent, self.compacted, self.is_compacting) = (now, revision, true);
            let request = CompactionRequest { revision, physical: false };
            pool.call(0, method::COMPACT, &request.encode_to_vec(), Tag::Other(0));
        }
    }
}
