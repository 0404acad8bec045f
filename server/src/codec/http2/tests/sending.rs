//! Tests of send-side flow control and stream scheduling.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use ringbolt_io::MonoTime;

use super::super::frame::{StreamId, kind, setting};
use super::{Client, Http2, connected, frames, summary};
use crate::limits::{
    BLOCKED_STREAMS_SLACK, FRAME_SENT_BYTES_MAX, OUTPUT_PENDING_BYTES_MAX, OUTPUT_SLICES_MAX,
    STREAM_QUEUE_BYTES_MAX,
};

const NOW: MonoTime = MonoTime(0);

fn payload(size: usize) -> Bytes {
    Bytes::from(vec![7; size])
}

/// Payload is limited by both the stream window and the connection window, to the byte.
#[test]
fn waits_for_both_windows() {
    let (mut http, mut client) = connected();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 10)]);
    client.get(1);
    client.send(&mut http, NOW);
    http.send_data(StreamId(1), b"abc", payload(12), true).unwrap();
    assert_eq!(summary(&mut http), ["settings ack", "data 1 10"]);
    client.window(1, 3);
    client.send(&mut http, NOW);
    assert_eq!(summary(&mut http), ["data 1 3"]);
    client.window(1, 100_000);
    client.send(&mut http, NOW);
    assert_eq!(summary(&mut http), ["data 1 2 end"]);

    client.get(3);
    client.window(3, 1_000_000);
    client.send(&mut http, NOW);
    http.send_data(StreamId(3), b"", payload(100_000), true).unwrap();
    let left = 65_535 - 15;
    let sent: usize = frames(&mut http).iter().map(|(header, _)| header.length).sum();
    assert_eq!(sent, left);
    client.window(0, 1_000_000);
    client.send(&mut http, NOW);
    let sent: usize = frames(&mut http).iter().map(|(header, _)| header.length).sum();
    assert_eq!(sent, 100_000 - left);
}

/// A buffer whose reference count the test can observe.
struct Shared(Arc<Vec<u8>>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A client that reads all but the last byte of a response must not keep the whole buffer alive
/// while it is charged for one byte.
#[test]
fn an_unsent_tail_does_not_retain_its_response() {
    let (mut http, mut client) = connected();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 9_999)]);
    client.get(1);
    client.send(&mut http, NOW);
    let response = Arc::new(vec![7; 10_000]);
    http.send_data(StreamId(1), b"", Bytes::from_owner(Shared(response.clone())), true).unwrap();
    assert_eq!(summary(&mut http), ["settings ack", "data 1 9999"]);
    assert_eq!(Arc::strong_count(&response), 1);
    client.window(1, 1);
    client.send(&mut http, NOW);
    assert_eq!(summary(&mut http), ["data 1 1 end"]);
}

/// The unsent tail of a response must not keep the whole buffer alive when several streams exhaust
/// the connection window. Until a tail is copied, its whole buffer counts in `buffered_bytes`.
#[test]
fn unsent_tails_of_several_streams_do_not_retain_their_responses() {
    const SIZE: usize = 8 * FRAME_SENT_BYTES_MAX + 1;
    let (mut http, mut client) = connected();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 30)]);
    let streams = [1, 3, 5];
    let responses = streams.map(|stream| {
        client.get(stream);
        client.send(&mut http, NOW);
        let response = Arc::new(vec![7; SIZE]);
        http.send_data(StreamId(stream), b"", Bytes::from_owner(Shared(response.clone())), true)
            .unwrap();
        response
    });
    let window = u32::try_from(3 * (SIZE - 1) - 65_535).unwrap();
    client.window(0, window);
    client.send(&mut http, NOW);
    let mut sent = 0;
    while sent < 3 * (SIZE - 1) {
        assert!(http.buffered_bytes() >= SIZE, "the last response is retained in full");
        sent += frames(&mut http).iter().map(|(header, _)| header.length).sum::<usize>();
    }
    assert!(frames(&mut http).is_empty());
    assert_eq!(responses.map(|response| Arc::strong_count(&response)), [1; 3]);
    assert_eq!(http.buffered_bytes(), 3);
}

/// A stream whose window became negative waits until it is positive again.
#[test]
fn shrunk_window() {
    let (mut http, mut client) = connected();
    client.get(1);
    client.send(&mut http, NOW);
    http.send_data(StreamId(1), b"", payload(100), false).unwrap();
    assert_eq!(summary(&mut http), ["data 1 100"]);
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 50)]);
    client.send(&mut http, NOW);
    http.send_data(StreamId(1), b"", payload(10), true).unwrap();
    assert_eq!(summary(&mut http), ["settings ack"]);
    client.window(1, 50);
    client.send(&mut http, NOW);
    assert!(summary(&mut http).is_empty());
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 70)]);
    client.send(&mut http, NOW);
    assert_eq!(summary(&mut http), ["settings ack", "data 1 10 end"]);
}

/// HT3: streams are served round-robin, one frame each. Trailers need no window.
#[test]
fn streams_are_served_round_robin() {
    let (mut http, mut client) = connected();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 40_000)]);
    client.window(0, 1_000_000);
    (0..3).for_each(|index| client.get(1 + 2 * index));
    client.send(&mut http, NOW);
    for stream in [1, 3, 5] {
        let stream = StreamId(stream);
        http.send_data(stream, b"", payload(2 * FRAME_SENT_BYTES_MAX), false).unwrap();
        http.send_block(stream, Bytes::from_static(&[0x88]), true).unwrap();
    }
    let expected = [
        "settings ack",
        "data 1 16384",
        "data 3 16384",
        "data 5 16384",
        "data 1 16384",
        "data 3 16384",
        "data 5 16384",
        "headers 1 end",
        "headers 3 end",
        "headers 5 end",
    ];
    assert_eq!(summary(&mut http), expected);
}

/// HT1: even with unlimited windows, a huge response is encoded only as fast as the output is
/// drained, and its producer gets backpressure.
#[test]
fn output_is_bounded() {
    let (mut http, mut client) = connected();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 0x7fff_ffff)]);
    client.window(0, 0x7fff_0000);
    client.get(1);
    client.send(&mut http, NOW);
    let (one, mut sent, mut written) = (StreamId(1), 0, 0);
    while written < 50_000_000 {
        while http.has_capacity(one, STREAM_QUEUE_BYTES_MAX) {
            http.send_data(one, b"", payload(30_000), false).unwrap();
            sent += 30_000;
        }
        let (mut batch, mut writable) = (Vec::new(), Vec::new());
        http.poll_output(&mut batch, &mut writable);
        assert!(batch.len() <= OUTPUT_SLICES_MAX);
        let size: usize = batch.iter().map(Bytes::len).sum();
        let max = OUTPUT_PENDING_BYTES_MAX + FRAME_SENT_BYTES_MAX + 100;
        assert!(size <= max, "{size} bytes at once");
        assert!(sent <= written + max + STREAM_QUEUE_BYTES_MAX + 30_000);
        assert!(size > 0 && !batch.is_empty());
        written += size;
        assert!(writable.is_empty() || writable == [one]);
    }
}

/// A header block larger than one frame is split into CONTINUATION frames.
#[test]
fn large_block() {
    let (mut http, mut client) = connected();
    client.get(1);
    client.send(&mut http, NOW);
    http.send_block(StreamId(1), payload(40_000), true).unwrap();
    let kinds: Vec<_> = frames(&mut http)
        .iter()
        .map(|(header, _)| (header.kind, header.flags, header.length))
        .collect();
    let (headers, continuation) = (kind::HEADERS, kind::CONTINUATION);
    let expected = [(headers, 1, 16_384), (continuation, 0, 16_384), (continuation, 4, 7_232)];
    assert_eq!(kinds, expected);
}

/// When a client lowers the header table size, the next header block must start with a size update.
/// Some clients close the connection otherwise.
#[test]
fn a_smaller_header_table_triggers_a_size_update() {
    let (mut http, mut client) = connected();
    client.settings(&[(setting::HEADER_TABLE_SIZE, 0)]);
    client.settings(&[(setting::HEADER_TABLE_SIZE, 8192)]);
    client.settings(&[(setting::HEADER_TABLE_SIZE, 100)]);
    [1, 3].into_iter().for_each(|stream| client.get(stream));
    client.send(&mut http, NOW);
    http.send_block(StreamId(1), payload(FRAME_SENT_BYTES_MAX), true).unwrap();
    http.send_block(StreamId(3), Bytes::from_static(&[0x88]), true).unwrap();
    let frames = frames(&mut http);
    let blocks: Vec<_> = frames.iter().filter(|(header, _)| header.stream.0 > 0).collect();
    assert_eq!(blocks.iter().map(|(header, _)| header.length).collect::<Vec<_>>(), [16_384, 1, 1]);
    assert_eq!((blocks[0].1[0], &blocks[2].1[..]), (0x20, &[0x88][..]));
}

/// A one-byte update of the connection window serves one blocked stream. Otherwise each such frame
/// would cost a scan of all blocked streams.
#[test]
fn a_small_window_update_does_not_scan_all_blocked_streams() {
    const STREAMS: u32 = 1000;
    let (mut http, mut client) = connected();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 1_000_000)]);
    (0..STREAMS).for_each(|index| client.get(1 + 2 * index));
    client.send(&mut http, NOW);
    http.send_data(StreamId(1), b"", payload(65_535), false).unwrap();
    frames(&mut http);
    for index in 0..STREAMS {
        http.send_data(StreamId(1 + 2 * index), b"", payload(10), false).unwrap();
    }
    frames(&mut http);
    assert!(!http.has_output());
    for index in 0..2 * STREAMS {
        client.window(0, 1);
        client.send(&mut http, NOW);
        assert!(http.has_output() && http.ready.is_empty());
        // The stream that has waited longest is served first.
        assert_eq!(summary(&mut http), [format!("data {} 1", 1 + 2 * (index % STREAMS))]);
        assert!(!http.has_output());
    }
    client.window(0, 1_000_000);
    client.send(&mut http, NOW);
    assert_eq!(frames(&mut http).len(), usize::try_from(STREAMS).unwrap());
}

/// Streams that are reset while the connection window is exhausted do not leak list entries.
#[test]
fn closed_streams_do_not_accumulate_in_the_blocked_list() {
    let (mut http, mut client) = connected();
    client.settings(&[(setting::INITIAL_WINDOW_SIZE, 1_000_000)]);
    for index in 0..10 * u32::try_from(BLOCKED_STREAMS_SLACK).unwrap() {
        let stream = 1 + 2 * index;
        client.get(stream);
        client.send(&mut http, NOW);
        http.send_block(StreamId(stream), Bytes::from_static(&[0x88]), false).unwrap();
        http.send_data(StreamId(stream), b"", payload(70_000), true).unwrap();
        frames(&mut http);
        client.reset(stream);
        client.send(&mut http, NOW);
    }
    assert!(
        http.window_blocked.len() <= BLOCKED_STREAMS_SLACK + 3,
        "{} blocked streams",
        http.window_blocked.len()
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// HT2: for any sequence of sends and window updates, each stream's payload arrives complete
    /// and in order, and never exceeds a window.
    #[test]
    fn payload_arrives_within_windows(
        steps in proptest::collection::vec((0_u32..3, 0_usize..40_000, 1_u32..30_000), 1..60),
    ) {
        let (mut http, mut client) = connected();
        let mut streams = [(0_usize, 0_usize, 65_535_i64); 3];
        let mut connection = 65_535_i64;
        (0..3).for_each(|index| client.get(1 + 2 * index));
        client.send(&mut http, NOW);
        type Streams = [(usize, usize, i64); 3];
        let check = |http: &mut Http2, streams: &mut Streams, connection: &mut i64| {
            for (header, bytes) in frames(http) {
                if header.kind != kind::DATA {
                    continue;
                }
                let stream = &mut streams[usize::try_from(header.stream.0 / 2).unwrap()];
                for byte in &bytes {
                    assert_eq!(usize::from(*byte), stream.1 % 251);
                    stream.1 += 1;
                }
                let size = i64::try_from(bytes.len()).unwrap();
                stream.2 -= size;
                *connection -= size;
                assert!(stream.2 >= 0 && *connection >= 0);
            }
        };
        for (index, size, increment) in steps {
            let (id, slot) = (StreamId(1 + 2 * index), usize::try_from(index).unwrap());
            let from = streams[slot].0;
            let bytes: Vec<u8> =
                (from..from + size).map(|at| u8::try_from(at % 251).unwrap()).collect();
            streams[slot].0 += size;
            let (head, rest) = bytes.split_at(size.min(5));
            http.send_data(id, head, Bytes::copy_from_slice(rest), false).unwrap();
            check(&mut http, &mut streams, &mut connection);
            if size % 2 == 0 {
                client.window(id.0, increment);
                streams[slot].2 += i64::from(increment);
            } else {
                client.window(0, increment);
                connection += i64::from(increment);
            }
            client.send(&mut http, NOW);
            check(&mut http, &mut streams, &mut connection);
        }
        let mut more = Client::default();
        more.window(0, 0x1000_0000);
        (0..3).for_each(|index| more.window(1 + 2 * index, 0x1000_0000));
        streams.iter_mut().for_each(|stream| stream.2 += 0x1000_0000);
        connection += 0x1000_0000;
        more.send(&mut http, NOW);
        check(&mut http, &mut streams, &mut connection);
        for (queued, arrived, _) in streams {
            prop_assert_eq!(queued, arrived);
        }
    }
}
