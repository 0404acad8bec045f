//! The recorded store: reads from whichever member answers, and lists the keys at a gentle pace.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::encoder::Encoder;
use crate::client::{Connection, Status, Target, method};
use crate::driver::{check_interrupt, float, pause, prefix_end, progress};
use crate::limits::{
    RECORD_OUTAGE_MAX, RECORD_PAGE_BYTES, RECORD_PAGE_KEYS_MAX, RECORD_RETRY_PAUSE,
};
use crate::workloads::replay::format::Flaw;

/// The listing keeps a member busy for at most one part in this many of the time.
const DUTY_DIVISOR: u32 = 4;

/// The keys to record, and the member in use.
pub struct Source {
    /// The first key.
    pub key: Bytes,
    /// The end of the range.
    pub range_end: Bytes,
    target: Target,
    member: usize,
    connection: Option<Connection>,
    /// The cluster's id and its revision, as last read.
    seen: Option<(u64, i64)>,
}

impl Source {
    /// Fails unless a member lets this user read the keys below `prefix`.
    pub fn open(target: Target, prefix: &str) -> io::Result<Source> {
        let key = if prefix.is_empty() { "\0" } else { prefix }.to_owned().into();
        let range_end = prefix_end(prefix.as_bytes());
        let mut source = Source { key, range_end, target, member: 0, connection: None, seen: None };
        source.read(&source.first_page(), Duration::ZERO)?;
        Ok(source)
    }

    /// Returns the member in use.
    pub fn member(&self) -> Target {
        self.target.only(self.target.endpoint(self.member))
    }

    /// Turns to the next member, with a new token. Fails only after an interrupt.
    pub fn fail_over(&mut self) -> io::Result<()> {
        (self.member, self.connection) = (self.member + 1, None);
        self.target.expire_token();
        pause(RECORD_RETRY_PAUSE)
    }

    /// Returns a cheap read, which only a member with a leader answers.
    pub fn check(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), count_only: true, ..RangeRequest::default() }
    }

    /// Returns the store's revision. Tries every member, and goes on for `patience`.
    pub fn revision(&mut self, patience: Duration) -> io::Result<i64> {
        Ok(self.read(&self.check(), patience)?.0.header.unwrap_or_default().revision)
    }

    /// Encodes the stored keys, and returns their number and revision. After a compaction it goes
    /// on at the current revision, because a listing that began again might never end.
    pub fn list(&mut self, mb_per_s: u32, encoder: &mut Encoder) -> io::Result<(u64, i64)> {
        let (mut request, bar) = (self.first_page(), progress::bar("listing the keys", 0));
        loop {
            check_interrupt()?;
            let (page, latency) = match self.read(&request, RECORD_OUTAGE_MAX) {
                Err(error)
                    if request.revision > 0
                        && Status::of(&error).is_some_and(Status::is_compacted) =>
                {
                    encoder.note(Flaw::Stale)?;
                    request.revision = 0;
                    continue;
                }
                result => result?,
            };
            let received = Instant::now();
            if request.revision == 0 {
                request.revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            for kv in &page.kvs {
                encoder.put(None, kv, b"")?;
                encoder.end_write()?;
            }
            encoder.writer.flush()?;
            let is_to_the_end = request.range_end == self.range_end;
            if is_to_the_end {
                bar.set_length(bar.position() + page.count.unsigned_abs());
            }
            bar.inc(page.kvs.len() as u64);
            let (keys, bytes) = (page.kvs.len(), page.encoded_len());
            match page.kvs.last().filter(|_| page.more) {
                None if is_to_the_end => return Ok((bar.position(), request.revision)),
                // Start the next resource with a small page again, because its values may be a
                // thousand times as large.
                None => {
                    let (key, revision) = (request.range_end, request.revision);
                    request = RangeRequest { key, revision, ..self.first_page() };
                }
                Some(last) => {
                    let limit = (keys * RECORD_PAGE_BYTES / bytes).min(2 * keys);
                    request.limit = (limit.clamp(1, RECORD_PAGE_KEYS_MAX) as u64).cast_signed();
                    request.key = [&last.key[..], b"\0"].concat().into();
                    let end = encoder.resource_prefix(&last.key).map(prefix_end);
                    let end = end.filter(|end| *end < self.range_end || self.range_end == "\0");
                    request.range_end = end.unwrap_or_else(|| self.range_end.clone());
                }
            }
            let paced = Duration::from_secs_f64(float(bytes as u64) / 1e6 / f64::from(mb_per_s));
            pause(paced.max(DUTY_DIVISOR * latency).saturating_sub(latency + received.elapsed()))?;
        }
    }

    fn first_page(&self) -> RangeRequest {
        let (key, range_end) = (self.key.clone(), self.range_end.clone());
        RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() }
    }

    /// Returns the response, and the time that the successful attempt took.
    fn read(
        &mut self,
        request: &RangeRequest,
        patience: Duration,
    ) -> io::Result<(RangeResponse, Duration)> {
        let (begin, last_member) = (Instant::now(), self.member + self.target.endpoints.len() - 1);
        let mut request = request.clone();
        loop {
            let (sent, is_fresh) = (Instant::now(), self.connection.is_none());
            let error = match self.read_once(&request) {
                Ok(page) => return self.check_store(&page).map(|()| (page, sent.elapsed())),
                Err(error) => error,
            };
            match Status::of(&error) {
                Some(status) if status.is_compacted() => return Err(error),
                // Give up only if the token is fresh. An old token is refused like this too, after
                // any change to a user or a role.
                Some(status) if status.is_permanent() && is_fresh => {
                    return Err(io::Error::other(format!(
                        "the server refuses to read the keys: {status}; give a --user, and a \
                         --prefix that it may read"
                    )));
                }
                _ if self.member >= last_member && begin.elapsed() >= patience => {
                    return Err(error);
                }
                _ => self.fail_over()?,
            }
            // Retry with a single key, because the page may have been too large for the member.
            request.limit = request.limit.min(1);
        }
    }

    fn read_once(&mut self, request: &RangeRequest) -> io::Result<RangeResponse> {
        let connection =
            self.connection.take().map_or_else(|| self.target.connect(self.member), Ok)?;
        self.connection.insert(connection).request(method::RANGE, request)
    }

    fn check_store(&mut self, page: &RangeResponse) -> io::Result<()> {
        let now = page.header.as_ref().map_or((0, 0), |it| (it.cluster_id, it.revision));
        if self.seen.replace(now).is_some_and(|last| last.0 != now.0 || last.1 > now.1) {
            let endpoint = self.target.endpoint(self.member);
            return Err(io::Error::other(format!(
                "{endpoint} has another cluster, or a restored one; check --endpoints"
            )));
        }
        Ok(())
    }
}
