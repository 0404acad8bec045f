//! Executes a script of client steps and checks the responses.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use ringbolt_io::{Address, Io};
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{CompactionResponse, WatchRequest, WatchResponse};
use ringbolt_proto::method::{METHODS, Mode};
use ringbolt_proto::mvccpb::event::EventType;

use super::client::{Client, Response};
use super::samples;
use crate::script::Script;

/// Maximum steps per input. More would be slower without finding more.
const STEPS_MAX: usize = 64;
/// Virtual timeout of a call.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Virtual timeout of a call after raw bytes were sent, which may have begun a frame that swallows
/// the call. If the server does receive the call, its own timeout is shorter.
const UNSURE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Total virtual time that one input may sleep.
const SLEEP_MAX: Duration = Duration::from_secs(30);

/// One client and the state needed to check its responses.
pub struct Session {
    io: Io,
    client: Client,
    watch: Option<u32>,
    keep_alive: Option<u32>,
    revision: i64,
    /// The highest revision delivered to each watcher, by watch id.
    shown: BTreeMap<i64, i64>,
    slept: Duration,
    /// Raw bytes were sent, so the server may close the connection.
    any_frames: bool,
    /// A watcher with filters was created.
    any_filters: bool,
    leases_granted: bool,
}

impl Session {
    /// Connects to the member at `address`.
    pub async fn connect(io: Io, address: &Address) -> Session {
        let client = Client::connect(&io, address).await;
        Session {
            io,
            client,
            watch: None,
            keep_alive: None,
            revision: 0,
            shown: BTreeMap::new(),
            slept: Duration::ZERO,
            any_frames: false,
            any_filters: false,
            leases_granted: false,
        }
    }

    /// Runs a script and returns whether a lease may have been granted.
    pub async fn play(mut self, steps: &[u8]) -> bool {
        let mut script = Script::new(steps);
        for _ in 0..STEPS_MAX {
            if script.is_over() || self.client.closed {
                break;
            }
            self.step(&mut script).await;
            assert!(!self.client.closed || self.any_frames, "FR1: the connection is closed");
        }
        self.read_for(Duration::from_secs(1)).await;
        self.leases_granted
    }

    async fn step(&mut self, script: &mut Script<'_>) {
        match script.byte() % 16 {
            0 => {
                let method = &METHODS[usize::from(script.byte()) % METHODS.len()];
                let message = script.long_slice();
                // Streaming calls, including a health watch, never end by themselves.
                if method.mode == Mode::Bidi || method.path.ends_with("Health/Watch") {
                    self.open_call(method.path, message).await;
                } else {
                    self.unary(method.path, message).await;
                }
            }
            1 => {
                let message = script.long_slice();
                self.watch(message).await;
            }
            2 => {
                let wait = Duration::from_millis(u64::from(script.short() % 6000));
                self.slept += wait;
                if self.slept <= SLEEP_MAX {
                    self.read_for(wait).await;
                }
            }
            3 => {
                self.any_frames = true;
                self.client.raw(script.slice());
            }
            4 | 5 => self.watch(&samples::watch(script)).await,
            6 => {
                let message = samples::keep_alive(script);
                let path = "/etcdserverpb.Lease/LeaseKeepAlive";
                let stream = *self.keep_alive.get_or_insert_with(|| self.client.call(path));
                self.client.message(stream, &message, false);
            }
            what => {
                let (path, message) = samples::unary(what, script);
                self.unary(path, &message).await;
            }
        }
    }

    async fn unary(&mut self, path: &str, message: &[u8]) {
        self.leases_granted |= path.ends_with("LeaseGrant");
        let stream = self.client.call(path);
        self.client.message(stream, message, true);
        let finished = self.client.until(|client| client.responses[&stream].is_finished);
        // Raw bytes may have started a frame that swallows this call as its payload.
        let is_unsure = self.any_frames;
        let most = if is_unsure { UNSURE_RESPONSE_TIMEOUT } else { RESPONSE_TIMEOUT };
        let finished = self.io.timeout(most, finished).await;
        assert!(is_unsure || finished.is_some(), "FR1: no response to {path} {message:02x?}");
        self.client.closed |= finished.is_none();
        let mut received = self.client.responses.remove(&stream).expect("it was called");
        if self.client.closed {
            return;
        }
        let is_ok = received.status() == Some(b"0");
        assert!(self.any_frames || received.status().is_some(), "FR1: {path} ends without status");
        let owns_header = path.starts_with("/etcdserverpb.") && !path.ends_with("Snapshot");
        while let Some(message) = received.message() {
            // Every etcd response has its header in field 1.
            if is_ok && owns_header && !path.ends_with("RangeStream") {
                let header =
                    CompactionResponse::decode(message).expect("a response decodes").header;
                self.check_revision(path, header.map_or(0, |header| header.revision));
            }
        }
        assert!(received.data.is_empty(), "FR1: a message of {path} is truncated");
        self.check_watch();
    }

    /// Checks that the revision in response headers never decreases (FR2).
    fn check_revision(&mut self, path: &str, revision: i64) {
        if revision > 0 {
            assert!(revision >= self.revision, "FR2: {path}: {revision} after {}", self.revision);
            self.revision = revision;
        }
    }

    async fn open_call(&mut self, path: &str, message: &[u8]) {
        let stream = self.client.call(path);
        self.client.message(stream, message, true);
        self.read_for(Duration::from_millis(5)).await;
        self.client.responses.remove(&stream);
    }

    async fn watch(&mut self, message: &[u8]) {
        let over =
            |client: &Client, stream| client.responses.get(&stream).is_none_or(|a| a.is_finished);
        if self.watch.is_none_or(|stream| over(&self.client, stream)) {
            self.watch = Some(self.client.call("/etcdserverpb.Watch/Watch"));
            self.shown.clear();
        }
        if let Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }) =
            WatchRequest::decode(message)
        {
            self.any_filters |= !create.filters.is_empty();
        }
        let stream = self.watch.expect("it was opened");
        self.client.message(stream, message, false);
        self.read_for(Duration::from_millis(3)).await;
    }

    async fn read_for(&mut self, wait: Duration) {
        let _ = self.io.timeout(wait, self.client.until(|_| false)).await;
        self.check_watch();
    }

    /// Checks that each watcher has received each event once, in revision order (FR3).
    fn check_watch(&mut self) {
        let Some(received) = self.watch.and_then(|stream| self.client.responses.get_mut(&stream))
        else {
            return;
        };
        check_events(received, &mut self.shown, self.any_filters || self.any_frames);
    }
}

/// Checks the order and uniqueness of the received events. A key has at most one event per
/// revision, except in overlaps that etcd's duplicate-key check misses: a put that a later sibling
/// deletes, and an open-ended deletion next to a put. A filter can then hide the event between two
/// equal ones, so `any_filters` allows such a repeat.
fn check_events(received: &mut Response, shown: &mut BTreeMap<i64, i64>, any_filters: bool) {
    while let Some(message) = received.message() {
        let response = WatchResponse::decode(message).expect("a response decodes");
        if response.created || response.canceled {
            shown.remove(&response.watch_id);
        }
        let before = shown.get(&response.watch_id).copied().unwrap_or_default();
        let mut last = (before, Vec::new());
        let mut was_put = false;
        for event in &response.events {
            let kv = event.kv.as_ref().expect("an event has its key");
            let here = (kv.mod_revision, kv.key.to_vec());
            assert!(here.0 >= last.0, "FR3: {here:?} after {last:?} in {response:?}");
            // A revision never spans two responses, unless they are fragments.
            assert!(here.0 > before, "FR3: {here:?} once more in {response:?}");
            let is_put = event.r#type() == EventType::Put;
            let is_other = here != last || was_put != is_put;
            assert!(is_other || any_filters, "FR3: twice in {response:?}");
            (last, was_put) = (here, is_put);
        }
        if !response.fragment {
            shown.insert(response.watch_id, last.0);
        }
    }
}
