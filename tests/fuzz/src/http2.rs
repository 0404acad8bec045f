//! Fuzzes the server side of one HTTP/2 connection with arbitrary bytes in arbitrary chunks,
//! interleaved with server actions.
//!
//! ```text
//! input: | mode (1) | …
//!        even mode: client bytes; bit 1 prepends a valid preface; higher bits seed the splits
//!        odd mode:  a script of `act` steps and their operands
//! ```
//!
//! - FH1 The same bytes give the same events and the same output, however they were split.
//! - FH2 Requests have increasing odd stream ids. A stream's data and end follow its request, and
//!   no data follows its end. No event follows the end of the connection.
//! - FH3 The output consists of whole frames within the client's frame size, and never exceeds the
//!   client's flow-control windows.
//! - FH4 Buffered output is bounded by the submitted data plus the responses to control frames.

mod client;
mod seeds;

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_io::MonoTime;
use ringbolt_server::codec::http2::frame::{PREFACE, kind};
use ringbolt_server::codec::http2::{ErrorCode, Event, Http2, Limits, StreamId};

pub use self::seeds::{seeds, words};

use self::client::{Client, frame};
use crate::hpack;
use crate::script::Script;

/// Source of DATA payloads in both directions.
static PAYLOAD: [u8; 1 << 16] = [0xa5; 1 << 16];
/// The header block shared by all scripted requests.
static PUT: LazyLock<Vec<u8>> = LazyLock::new(|| hpack::request("/etcdserverpb.KV/Put"));

/// A valid start of a connection: the preface and empty SETTINGS.
#[must_use]
pub fn beginning() -> Vec<u8> {
    [&PREFACE[..], &frame(kind::SETTINGS, 0, 0, &[])].concat()
}

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let mut script = Script::new(input);
    let how = script.byte();
    if how & 1 == 0 {
        splits(how, script.rest());
    } else {
        run_script(script);
    }
}

fn splits(how: u8, bytes: &[u8]) {
    let mut all = if how & 2 == 0 { vec![] } else { beginning() };
    all.extend(bytes);
    let mut whole = Connection::new();
    whole.receive(&all);
    let mut chunks = Connection::new();
    let mut cut = usize::from(how >> 2) + 1;
    let mut rest = &all[..];
    while !rest.is_empty() {
        let (chunk, later) = rest.split_at(cut.min(rest.len()));
        chunks.receive(chunk);
        rest = later;
        cut = (cut * 7 + 3) % 61 + 1;
    }
    assert_eq!(whole.seen, chunks.seen, "FH1");
    assert_eq!(whole.output().concat(), chunks.output().concat(), "FH1");
}

/// The connection under test and the state needed to check it.
struct Connection {
    http: Http2,
    now: MonoTime,
    seen: Vec<Event>,
    client: Client,
    /// Streams that have a request and were not reset.
    open: BTreeMap<StreamId, Open>,
    last: StreamId,
    /// Total bytes submitted for sending.
    submitted_bytes: usize,
}

#[derive(Default)]
struct Open {
    /// The client has ended the stream.
    ended: bool,
    /// The server has ended the stream. Its last data may still wait for the flow-control window.
    responded: bool,
    unconsumed: usize,
}

impl Connection {
    fn new() -> Connection {
        let now = MonoTime(1_000_000_000);
        Connection {
            http: Http2::new(Limits::default(), now),
            now,
            seen: vec![],
            client: Client::default(),
            open: BTreeMap::new(),
            last: StreamId::CONNECTION,
            submitted_bytes: 0,
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let was_finished = self.http.ended_by().is_some();
        self.client.record_sent(bytes);
        let mut events = vec![];
        self.http.receive(self.now, &Bytes::copy_from_slice(bytes), &mut events);
        assert!(!was_finished || events.is_empty(), "FH2: after the end: {events:?}");
        for event in &events {
            self.check(event);
        }
        self.seen.extend(events);
        if self.http.ended_by().is_some() {
            self.open.clear();
        }
        // Control frames cause under three bytes of output per input byte; a PING causes one per
        // byte.
        let control_bytes = 3 * self.client.sent_bytes() + 4096;
        let held = self.http.buffered_bytes();
        assert!(
            held <= self.submitted_bytes + control_bytes,
            "FH4: {held} of {} and {control_bytes}",
            self.submitted_bytes
        );
    }

    fn check(&mut self, event: &Event) {
        match event {
            Event::Request { stream, end, .. } => {
                assert!(*stream > self.last && stream.0 % 2 == 1, "FH2: {event:?}");
                self.last = *stream;
                self.open.insert(*stream, Open { ended: *end, ..Open::default() });
            }
            Event::Data { stream, bytes } => {
                assert!(!bytes.is_empty(), "FH2: {event:?}");
                let open = self.open.get_mut(stream).expect("FH2: data without a request");
                assert!(!open.ended, "FH2: {event:?}");
                open.unconsumed += bytes.len();
            }
            Event::End { stream } => {
                let open = self.open.get_mut(stream).expect("FH2: end of a stream without request");
                assert!(!std::mem::replace(&mut open.ended, true), "FH2: {event:?}");
            }
            Event::Reset { stream, .. } => {
                let open = self.open.remove(stream).expect("FH2: reset of no stream");
                self.http.consumed(*stream, open.unconsumed);
            }
            Event::Goaway { .. } => {}
        }
    }

    /// Drains and checks all pending output.
    fn output(&mut self) -> Vec<Bytes> {
        let mut all = vec![];
        while self.http.has_output() {
            let (mut chunks, mut writable) = (vec![], vec![]);
            self.http.poll_output(&mut chunks, &mut writable);
            if chunks.is_empty() {
                break;
            }
            for chunk in &chunks {
                self.client.record_received(chunk);
            }
            all.append(&mut chunks);
        }
        self.client.assert_whole_frames();
        all
    }

    /// Picks a stream that the server has not ended yet.
    fn choose(&self, number: u8) -> Option<StreamId> {
        let from = StreamId((2 * u32::from(number) + 1) % (self.last.0 + 1));
        let mut around = self.open.range(from..).chain(self.open.range(..from));
        around.find(|(_, open)| !open.responded).map(|(stream, _)| *stream)
    }

    fn send(&mut self, stream: StreamId, prefix: &[u8], size: usize, end: bool) {
        let bytes = Bytes::from_static(&PAYLOAD[..size]);
        if self.http.send_data(stream, prefix, bytes, end).is_ok() {
            self.submitted_bytes += prefix.len() + size;
        }
    }

    fn done(&mut self, stream: StreamId) {
        let open = self.open.get_mut(&stream).expect("it was chosen");
        open.responded = true;
        self.http.consumed(stream, std::mem::take(&mut open.unconsumed));
    }
}

fn run_script(mut script: Script<'_>) {
    let mut connection = Connection::new();
    connection.receive(&beginning());
    let mut next = 1;
    while !script.is_over() && connection.http.ended_by().is_none() {
        act(&mut connection, &mut script, &mut next);
    }
    connection.output();
}

fn act(connection: &mut Connection, script: &mut Script<'_>, next: &mut u32) {
    match script.byte() % 16 {
        0 => connection.receive(script.slice()),
        1 => {
            let (kind, flags, stream) = (script.byte() % 12, script.byte(), script.byte());
            connection.receive(&frame(kind, flags, u32::from(stream), script.slice()));
        }
        2 | 3 => {
            let flags = 4 | script.byte() & 1;
            connection.receive(&frame(kind::HEADERS, flags, *next, &PUT));
            *next += 2;
        }
        4 | 5 => {
            let stream = connection.choose(script.byte()).unwrap_or(StreamId(1));
            let flags = script.byte() & 1;
            let payload = &PAYLOAD[..usize::from(script.short()) % 16_385];
            connection.receive(&frame(kind::DATA, flags, stream.0, payload));
        }
        6 => {
            let stream = u32::from(script.byte());
            connection.receive(&frame(
                kind::WINDOW_UPDATE,
                0,
                stream,
                &script.word().to_be_bytes(),
            ));
        }
        7 => {
            let mut setting = vec![0, script.byte() % 7];
            setting.extend(script.word().to_be_bytes());
            connection.receive(&frame(kind::SETTINGS, 0, 0, &setting));
        }
        other => serve(connection, script, other),
    }
}

/// Performs one server action.
fn serve(connection: &mut Connection, script: &mut Script<'_>, what: u8) {
    if what == 8 {
        connection.now = MonoTime(connection.now.0 + u64::from(script.short()) * 100_000_000);
        connection.http.tick(connection.now);
        return;
    }
    if what == 9 {
        return connection.http.shut_down();
    }
    if what == 10 {
        connection.output();
        return;
    }
    let Some(stream) = connection.choose(script.byte()) else { return };
    match what {
        11 => {
            let size = usize::from(script.short()).min(20_000);
            let block = Bytes::from(vec![0x88; size.max(1)]);
            if connection.http.send_block(stream, block, false).is_ok() {
                connection.submitted_bytes += size + 64;
            }
        }
        12 | 13 => {
            let size = usize::from(script.short());
            let end = script.byte() & 3 == 3;
            connection.send(stream, &[0; 5], size, end);
            if end {
                connection.done(stream);
            }
        }
        14 => {
            let size = usize::from(script.short());
            let open = connection.open.get_mut(&stream).expect("it was chosen");
            let size = size.min(open.unconsumed);
            open.unconsumed -= size;
            connection.http.consumed(stream, size);
            let _ = connection.http.has_capacity(stream, size);
        }
        _ => {
            connection.http.reset(stream, ErrorCode::CANCEL);
            connection.done(stream);
        }
    }
}

/// The idle period in the seed scripts.
pub(crate) const SILENCE: Duration = Duration::from_secs(6500);
