//! The workload: several writers with calls in flight, one reader and one watcher.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_client::method::{COMPACT, DELETE_RANGE, PUT, RANGE, TXN, WATCH};
use ringbolt_client::{Connection, Endpoint, Response as Received, header_block};
use ringbolt_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, DeleteRangeResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use ringbolt_proto::mvccpb::event::EventType;

use super::ledger::{Change, Ledger, PREFIX, PREFIX_END, SIMILAR, change_of, value_of};
use super::medium::pick;
use crate::rig::rng::Rng;

/// The number of connections that write. Half of them use TCP.
const WRITERS: u64 = 4;
/// Concurrent calls per writer.
const IN_FLIGHT: usize = 4;
/// Keys per writer.
const KEYS: u64 = 40;
/// Value sizes. The largest span several WAL blocks.
const SIZES: [usize; 8] = [24, 64, 256, 256, 256, 1024, 6000, 24_000];
/// Value sizes of a heavy load, which fills segments and triggers checkpoints.
const SIZES_HEAVY: [usize; 3] = [10_000, 30_000, 55_000];
const HEAVY_ONE_IN: u64 = 5;
/// Value size of the key that a writer updates.
const UPDATED_BYTES: usize = 2000;
/// Revisions of history that a compaction keeps.
const KEPT_REVISIONS: i64 = 300;
/// How often a waiting client checks the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The server's client endpoints.
#[derive(Clone)]
pub struct Endpoints {
    /// TCP address, as `host:port`.
    pub address: String,
    /// Path of the Unix socket.
    pub socket: PathBuf,
}

impl Endpoints {
    /// Connects over TCP or over the Unix socket.
    ///
    /// # Errors
    /// An I/O error.
    pub fn connect(&self, tcp: bool) -> Result<Connection, String> {
        let Endpoints { address, socket } = self.clone();
        let endpoint = if tcp { Endpoint::Tcp(address) } else { Endpoint::Unix(socket) };
        Connection::open(&endpoint).map_err(|error| error.to_string())
    }
}

/// The running client threads.
pub struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the clients. `cycle` must be unique, so that no value is ever written twice.
    #[must_use]
    pub fn start(endpoints: &Endpoints, ledger: &Arc<Ledger>, cycle: &str, seed: u64) -> Load {
        let sizes = if seed.is_multiple_of(HEAVY_ONE_IN) { &SIZES_HEAVY[..] } else { &SIZES[..] };
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut threads = Vec::new();
        for id in 0..WRITERS {
            let writer = Writer {
                id,
                ledger: ledger.clone(),
                rng: Rng::new(seed ^ (id + 1)),
                sizes,
                tag: format!("{cycle}-{id}"),
                number: 0,
                updated_revision: 0,
                waiting: HashMap::new(),
                acknowledged: acknowledged.clone(),
            };
            let (endpoints, stop) = (endpoints.clone(), stop.clone());
            threads.push(spawn(move || {
                // The connection fails when the server exits. Writes acknowledged until then count.
                let _ended = writer.run(&endpoints, &stop);
            }));
        }
        let (at, with, until) = (endpoints.clone(), ledger.clone(), stop.clone());
        threads.push(spawn(move || drop(read(&at, &with, &until, seed))));
        let (at, with, until) = (endpoints.clone(), ledger.clone(), stop.clone());
        threads.push(spawn(move || drop(watch(&at, &with, &until))));
        Load { stop, acknowledged, threads }
    }

    /// Number of calls acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Stops the clients, which exit at the latest with the server. Returns the number of
    /// acknowledged calls.
    pub fn stop(self, ledger: &Ledger) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            if thread.join().is_err() {
                ledger.fail("a client panicked".to_owned());
            }
        }
        self.acknowledged.load(Ordering::Relaxed)
    }
}

/// The effect that a call has if it succeeds.
enum Intent {
    Put(Vec<(String, String)>, bool),
    /// The key and tag, which are written only if the compare holds.
    Update(String, String),
    Delete(String),
    Compact,
}

struct Writer {
    id: u64,
    ledger: Arc<Ledger>,
    rng: Rng,
    sizes: &'static [usize],
    tag: String,
    number: u64,
    /// The last known mod revision of the key that this writer updates.
    updated_revision: i64,
    waiting: HashMap<u32, (Intent, i64)>,
    acknowledged: Arc<AtomicU64>,
}

impl Writer {
    fn run(mut self, endpoints: &Endpoints, stop: &AtomicBool) -> Result<(), String> {
        let mut client = endpoints.connect(self.id.is_multiple_of(2))?;
        loop {
            while self.waiting.len() < IN_FLIGHT && !stop.load(Ordering::Relaxed) {
                self.send(&mut client);
            }
            if self.waiting.is_empty() {
                return Ok(());
            }
            let (responses, state) = poll(&mut client);
            // A stopped or failed server may never respond.
            if state == Ok(false) && stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            responses.iter().try_for_each(|response| self.end(response))?;
            state?;
        }
    }

    fn send(&mut self, client: &mut Connection) {
        let before = self.ledger.highest();
        let (stream, intent) = match self.rng.below(100) {
            0 => {
                let revision = (self.ledger.highest() - KEPT_REVISIONS).max(1);
                self.ledger.record_compact(revision);
                let request = CompactionRequest { revision, ..CompactionRequest::default() };
                (queue(client, COMPACT, &request), Intent::Compact)
            }
            1..=10 => {
                let key = self.key();
                self.ledger.record_delete(&key);
                let request =
                    DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() };
                (queue(client, DELETE_RANGE, &request), Intent::Delete(key))
            }
            11..=25 => {
                let puts: Vec<_> = (0..3).map(|_| self.put()).collect();
                let mut intents: Vec<(String, String)> = Vec::new();
                let mut success = Vec::new();
                for (request, key, tag) in puts {
                    // A transaction must not put the same key twice.
                    if intents.iter().any(|(of, _)| *of == key) {
                        continue;
                    }
                    success.push(RequestOp { request: Some(Request::RequestPut(request)) });
                    intents.push((key, tag));
                }
                let request = TxnRequest { success, ..TxnRequest::default() };
                (queue(client, TXN, &request), Intent::Put(intents, true))
            }
            26..=45 => {
                let (request, intent) = self.update();
                (queue(client, TXN, &request), intent)
            }
            _ => {
                let (request, key, tag) = self.put();
                let intent = Intent::Put(vec![(key, tag)], false);
                (queue(client, PUT, &request), intent)
            }
        };
        self.waiting.insert(stream, (intent, before));
    }

    fn key(&mut self) -> String {
        format!("{PREFIX}{}/{}", self.id, self.rng.below(KEYS))
    }

    fn put(&mut self) -> (PutRequest, String, String) {
        let key = self.key();
        let tag = format!("{}-{}", self.tag, self.number);
        self.number += 1;
        self.ledger.record_put(&key, &tag);
        let value = value_of(&tag, pick(self.sizes, &mut self.rng)).into();
        let request = PutRequest { key: key.clone().into(), value, ..PutRequest::default() };
        (request, key, tag)
    }

    /// Builds an update as Kubernetes makes it, which the log and the store can hold as a patch.
    /// The key has a prefix of its own, because the server seldom looks for a similar value among
    /// keys whose values have nothing in common.
    fn update(&mut self) -> (TxnRequest, Intent) {
        let key = format!("{PREFIX}updated/{}", self.id);
        let tag = format!("{}-{}{SIMILAR}", self.tag, self.number);
        self.number += 1;
        self.ledger.record_put(&key, &tag);
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone().into(),
            target_union: Some(TargetUnion::ModRevision(self.updated_revision)),
            ..Compare::default()
        };
        let value = value_of(&tag, UPDATED_BYTES).into();
        let put = PutRequest { key: key.clone().into(), value, ..PutRequest::default() };
        let get = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
        let [success, failure] = [Request::RequestPut(put), Request::RequestRange(get)]
            .map(|request| vec![RequestOp { request: Some(request) }]);
        (TxnRequest { compare: vec![compare], success, failure }, Intent::Update(key, tag))
    }

    fn end(&mut self, response: &Received) -> Result<(), String> {
        let Some((intent, before)) = self.waiting.remove(&response.stream) else { return Ok(()) };
        if response.error.is_some() {
            // An outdated compaction is rejected. For any other error the outcome is unknown.
            return Ok(());
        }
        let bytes = &response.message[..];
        let wrong = |error: prost::DecodeError| error.to_string();
        let header = match &intent {
            Intent::Put(_, false) => PutResponse::decode(bytes).map_err(wrong)?.header,
            Intent::Put(_, true) => TxnResponse::decode(bytes).map_err(wrong)?.header,
            Intent::Update(..) => {
                let response = TxnResponse::decode(bytes).map_err(wrong)?;
                self.updated_revision = mod_revision_after(&response);
                if !response.succeeded {
                    return Ok(());
                }
                response.header
            }
            Intent::Compact => CompactionResponse::decode(bytes).map_err(wrong)?.header,
            Intent::Delete(_) => {
                let response = DeleteRangeResponse::decode(bytes).map_err(wrong)?;
                if response.deleted == 0 {
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                    return Ok(());
                }
                response.header
            }
        };
        let revision = header.ok_or("a response without a header")?.revision;
        self.ledger.observe(before, revision);
        let changed = |key: String, tag| Change { revision, key, tag };
        let changes: Vec<Change> = match intent {
            Intent::Put(puts, _) => {
                puts.into_iter().map(|(key, tag)| changed(key, Some(tag))).collect()
            }
            Intent::Update(key, tag) => vec![changed(key, Some(tag))],
            Intent::Delete(key) => {
                self.ledger.delete_acknowledged(&key);
                vec![changed(key, None)]
            }
            Intent::Compact => Vec::new(),
        };
        self.ledger.record_changes("a response", changes);
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Queues a unary call, and returns its stream id.
fn queue(client: &mut Connection, path: &str, request: &impl Message) -> u32 {
    client.call(&header_block(path), &request.encode_to_vec())
}

/// Sends the queued requests, and reads once. Returns the responses, which count even if the
/// connection then failed, and whether any byte arrived within `POLL_INTERVAL`.
fn poll(client: &mut Connection) -> (Vec<Received>, Result<bool, String>) {
    client.set_read_timeout(POLL_INTERVAL).expect("the timeout is not zero");
    let _may_have_responded_and_closed = client.flush();
    let mut responses = Vec::new();
    let state = match client.receive(&mut responses) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(error.to_string()),
    };
    (responses, state)
}

/// Reads keys. Fails if the server refuses, or is silent for `time`.
pub(super) fn range(
    client: &mut Connection,
    request: &RangeRequest,
    time: Duration,
) -> Result<RangeResponse, String> {
    let response = client.set_read_timeout(time).and_then(|()| client.request(RANGE, request));
    response.map_err(|error| error.to_string())
}

/// The mod revision of the key that an update has written, or else read.
fn mod_revision_after(update: &TxnResponse) -> i64 {
    match update.responses.first().and_then(|op| op.response.as_ref()) {
        Some(Response::ResponseRange(range)) => range.kvs.first().map_or(0, |kv| kv.mod_revision),
        _ => update.header.as_ref().map_or(0, |header| header.revision),
    }
}

/// Reads single keys. A value that a read returns counts as acknowledged.
fn read(
    endpoints: &Endpoints,
    ledger: &Ledger,
    stop: &AtomicBool,
    seed: u64,
) -> Result<(), String> {
    let (mut client, mut rng) = (endpoints.connect(false)?, Rng::new(seed ^ 0x4ead));
    while !stop.load(Ordering::Relaxed) {
        let key = format!("{PREFIX}{}/{}", rng.below(WRITERS), rng.below(KEYS));
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let before = ledger.highest();
        let time = Duration::from_secs(5);
        let response = range(&mut client, &request, time)?;
        ledger.observe(before, response.header.ok_or("no header")?.revision);
        for pair in &response.kvs {
            match change_of(pair, false) {
                Ok(change) => ledger.record_changes("a read", [change]),
                Err(error) => ledger.fail(error),
            }
        }
    }
    Ok(())
}

/// Watches all keys from the current revision and records each event.
fn watch(endpoints: &Endpoints, ledger: &Ledger, stop: &AtomicBool) -> Result<(), String> {
    let mut client = endpoints.connect(true)?;
    watch_from(&mut client, 0);
    while !stop.load(Ordering::Relaxed) {
        let (responses, state) = poll(&mut client);
        for response in responses.iter().map(watch_response) {
            for change in changes_of(&response?)? {
                ledger.observe(0, change.revision);
                ledger.record_changes("a watch", [change]);
            }
        }
        state?;
    }
    Ok(())
}

fn watch_from(client: &mut Connection, revision: i64) {
    let create = WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        start_revision: revision,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    client.stream_responses();
    let stream = client.open_stream(&header_block(WATCH));
    client.send_message(stream, &request.encode_to_vec());
}

fn watch_response(received: &Received) -> Result<WatchResponse, String> {
    if received.is_last {
        return Err(format!("a watch ended: {}", received.reason()));
    }
    WatchResponse::decode(&received.message[..]).map_err(|error| error.to_string())
}

fn changes_of(response: &WatchResponse) -> Result<Vec<Change>, String> {
    let mut changes = Vec::new();
    for event in &response.events {
        let pair = event.kv.as_ref().ok_or("an event without a key")?;
        changes.push(change_of(pair, event.r#type == i32::from(EventType::Delete))?);
    }
    Ok(changes)
}

/// The result of reading a range of revisions through a watch.
pub enum WatchedRange {
    /// Every change in the range.
    Whole(Vec<Change>),
    /// The start of the range is compacted, up to this revision.
    Compacted(i64),
}

/// Reads every change in `from..=to`.
///
/// # Errors
/// The watch failed, was cancelled or timed out.
pub fn history(
    endpoints: &Endpoints,
    from: i64,
    to: i64,
    time: Duration,
) -> Result<WatchedRange, String> {
    let mut client = endpoints.connect(false)?;
    watch_from(&mut client, from);
    let (until, mut changes) = (Instant::now() + time, Vec::new());
    while changes.last().map_or(from - 1, |change: &Change| change.revision) < to {
        if Instant::now() >= until {
            return Err(format!("the history from {from} does not reach {to}"));
        }
        let (responses, state) = poll(&mut client);
        for received in &responses {
            let response = watch_response(received)?;
            if response.compact_revision > 0 {
                return Ok(WatchedRange::Compacted(response.compact_revision));
            }
            if response.canceled {
                return Err(format!("a watch was cancelled: {}", response.cancel_reason));
            }
            changes.extend(changes_of(&response)?);
        }
        state?;
    }
    Ok(WatchedRange::Whole(changes))
}
