//! Uploads and shedding under a small memory budget, with a client that keeps to flow control.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::client::Client;
use super::{Fixture, MESSAGE_BYTES_MAX, fixture};
use crate::budget::{BudgetShare, Charge, Need, Owner, Refusal};
use crate::codec::grpc::framing::prefix;
use crate::codec::http2::StreamId;
use crate::codec::http2::frame::{kind, put_settings, put_window_update};
use crate::limits::{PACE_INTERVAL, READ_PAUSE_MAX, WORKING_BYTES_LOW_MEMORY_MAX};

/// The status with which the mock service answers a Range.
const SERVED: &str = "5";
const ROUND_TRIP: Duration = Duration::from_millis(20);

fn with_budget(bytes: usize) -> Fixture {
    Fixture { share: BudgetShare::new(bytes), ..fixture() }
}

/// Sends a Range request of `size` bytes on each stream, a frame of each in turn as gRPC libraries
/// do. Returns the round trips that it has waited for credit, and the highest use of the budget.
async fn upload(
    client: &mut Client,
    share: &BudgetShare,
    streams: impl Iterator<Item = u32>,
    size: usize,
) -> (usize, usize) {
    let request = [&prefix(size)[..], &vec![7; size]].concat();
    let mut sent: BTreeMap<u32, usize> = streams.map(|stream| (stream, 0)).collect();
    sent.keys().for_each(|stream| client.call(*stream, "KV/Range", &[]));
    let (mut trips, mut used_max, mut total) = (0, 0, 0);
    let credit = |client: &Client, stream: u32| {
        client.responses.get(&stream).map_or(0, |it| it.window_increment) as usize
    };
    while sent.values().any(|at| *at < request.len()) {
        let before = total;
        for (stream, at) in &mut sent {
            let own = client.initial_window as usize + credit(client, *stream);
            let window = own.saturating_sub(*at).min(65_535 + credit(client, 0) - total);
            let part = &request[*at..][..window.min(16_384).min(request.len() - *at)];
            client.payload(*stream, part, *at + part.len() == request.len());
            (*at, total) = (*at + part.len(), total + part.len());
        }
        if total == before {
            client.round_trip(ROUND_TRIP).await;
            (trips, used_max) = (trips + 1, used_max.max(share.fill().used_and_room().0));
        }
    }
    for stream in sent.into_keys() {
        assert_eq!(client.response(stream).await.status().0, SERVED, "stream {stream}");
    }
    (trips, used_max)
}

impl Client {
    /// Flushes, and takes what the server sends within `time`.
    async fn round_trip(&mut self, time: Duration) {
        self.flush().await;
        self.io.clone().timeout(time, self.until(|_| false)).await;
    }
}

/// A request above the stream's window gets the credit for all of its rest at once, even if it is
/// larger than the whole budget.
#[test]
fn a_large_request_waits_for_one_round_trip() {
    for budget in [64 << 20, MESSAGE_BYTES_MAX - 1] {
        let fixture = with_budget(budget);
        let share = fixture.share.clone();
        fixture.run(move |client| async move {
            let mut client = client.handshake();
            client.round_trip(ROUND_TRIP).await;
            assert_eq!(upload(&mut client, &share, 1..2, MESSAGE_BYTES_MAX).await.0, 1);
        });
    }
}

/// Behind a proxy that forwards frames in order, one stream without credit blocks all others. So 20
/// MB of requests all get their credit at once, and keep their reservations while they arrive one
/// after the other.
#[test]
fn all_uploads_that_fit_get_credit() {
    let fixture = fixture();
    let share = fixture.share.clone();
    fixture.run(move |client| async move {
        let (mut client, streams) = (client.handshake(), (1..400).step_by(2));
        for stream in streams.clone() {
            client.call(stream, "KV/Range", &[]);
            client.payload(stream, &prefix(MESSAGE_BYTES_MAX), false);
        }
        client.round_trip(ROUND_TRIP).await;
        for stream in streams.clone() {
            let credit = client.initial_window + client.responses[&stream].window_increment;
            assert!(credit as usize > MESSAGE_BYTES_MAX, "stream {stream}");
        }
        for stream in streams.take(10) {
            client.payload(stream, &vec![7; MESSAGE_BYTES_MAX], true);
            client.round_trip(PACE_INTERVAL / 2).await;
        }
        assert!(share.usage()[Owner::Calls as usize] > 190 * MESSAGE_BYTES_MAX);
    });
}

/// Interleaved requests of three times the budget are all served within it, although their first
/// windows alone would exceed it.
#[test]
fn a_burst_waits_instead_of_failing() {
    const BUDGET: usize = 6 << 20;
    for (count, size) in [(200, MESSAGE_BYTES_MAX), (900, 20_000)] {
        let fixture = with_budget(BUDGET);
        let share = fixture.share.clone();
        fixture.run(move |client| async move {
            let mut client = client.handshake();
            let streams = (0..count).map(|index| 1 + 2 * index);
            let (_, used_max) = upload(&mut client, &share, streams, size).await;
            assert!((BUDGET / 4..BUDGET).contains(&used_max), "{used_max}");
            client.round_trip(ROUND_TRIP).await;
            assert_eq!(client.initial_window, 65_535, "the windows are wide again");
        });
    }
}

/// A sender that announces a request and stalls loses its reservation to the next one, and can
/// still finish later.
#[test]
fn a_stalled_sender_does_not_keep_the_room() {
    let fixture = with_budget(4 << 20);
    let share = fixture.share.clone();
    fixture.run(move |client| async move {
        let _others = Charge::new(&share, Owner::Output, (2 << 20) - 150_000);
        let mut client = client.handshake();
        client.call(1, "KV/Range", &[]);
        client.payload(1, &prefix(MESSAGE_BYTES_MAX), false);
        client.round_trip(PACE_INTERVAL / 2).await;
        assert!(share.usage()[Owner::Calls as usize] > MESSAGE_BYTES_MAX);
        client.round_trip(PACE_INTERVAL).await;
        assert!(share.usage()[Owner::Calls as usize] < MESSAGE_BYTES_MAX / 10);
        assert_eq!(upload(&mut client, &share, 3..4, MESSAGE_BYTES_MAX).await.0, 1);
        client.payload(1, &vec![7; MESSAGE_BYTES_MAX], true);
        assert_eq!(client.response(1).await.status().0, SERVED);
    });
}

/// Sends the beginning of a large request on each stream, and never the rest.
fn start_stalled_requests(client: &mut Client, streams: [u32; 3]) {
    for stream in streams {
        client.call(stream, "KV/Range", &[]);
        client.payload(stream, &[&prefix(MESSAGE_BYTES_MAX)[..], &[7; 60_000]].concat(), false);
    }
}

/// If uploads stall while others of their connection wait for memory, that is counted as a refusal.
/// A proxy that forwards frames in order stalls like this, so the operator has to learn of it.
#[test]
fn a_stall_behind_waiting_uploads_is_counted() {
    with_budget(4 * MESSAGE_BYTES_MAX).run(|client| async move {
        let (mut client, before) = (client.handshake(), Refusal::Upload.count());
        start_stalled_requests(&mut client, [1, 3, 5]);
        client.round_trip(3 * PACE_INTERVAL).await;
        assert!(Refusal::Upload.count() > before);
    });
}

/// What stalled senders have sent is kept only until another call has to wait for that memory.
#[test]
fn stalled_requests_give_way_to_a_waiting_one() {
    let fixture = with_budget(4 << 20);
    let share = fixture.share.clone();
    fixture.run(move |client| async move {
        let mut client = client.handshake();
        start_stalled_requests(&mut client, [1, 3, 5]);
        client.round_trip(5 * PACE_INTERVAL).await;
        assert!(!client.responses[&1].ended);
        let _overdraft = share.try_overdraw(Need::Request, 1, client.io.now());
        share.reserve(&client.io, Need::Request, (2 << 20) - 100_000).await;
        assert_eq!(client.response(1).await.status().1, "etcdserver: too many requests");
    });
}

/// A client that reads nothing loses its largest call with etcd's status, and keeps the others.
#[test]
fn the_largest_calls_are_shed() {
    let fixture = with_budget(1 << 20);
    let share = fixture.share.clone();
    fixture.run(move |client| async move {
        let mut client = client.handshake();
        put_settings(&mut client.out, &[(4, 0)]);
        let sizes = [100, 60_000, 60_001, 60_002, 60_003, 60_004, 60_005];
        for (stream, size) in (1..).step_by(2).zip(sizes) {
            client.call(stream, "Lease/LeaseKeepAlive", &[]);
            client.message(stream, &vec![7; size], false);
        }
        client.round_trip(ROUND_TRIP).await;
        let _others = Charge::new(&share, Owner::Output, 600_000);
        assert_eq!(client.response(13).await.status(), ("2", "etcdserver: too many requests"));
        client.round_trip(Duration::from_secs(5)).await;
        assert!(!client.responses[&1].ended && !client.responses[&3].ended);
    });
}

/// Starts a call that is never answered. Under pressure it is enough to pause the reading.
fn start_endless_call(client: &mut Client, stream: u32) {
    client.call(stream, "KV/Txn", &[]);
    client.message(stream, &vec![7; 2 * WORKING_BYTES_LOW_MEMORY_MAX], true);
}

/// Keeps a call waiting for memory that never comes.
async fn starve(client: &Client, share: &Rc<BudgetShare>, need: Need) -> [Charge; 2] {
    let others = Charge::new(share, Owner::Output, share.fill().used_and_room().1 / 2);
    let overdraft = share.try_overdraw(need, 1, client.io.now()).expect("it is free");
    let (io, share) = (client.io.clone(), share.clone());
    client.io.spawn("waiter", async move { drop(share.reserve(&io, need, 1 << 20).await) });
    client.io.sleep(ROUND_TRIP).await;
    [others, overdraft]
}

/// While the server reads nothing from a connection, the client is not to blame for its stalled
/// requests. They are shed only after the reading has resumed.
#[test]
fn requests_that_the_server_holds_up_are_not_shed() {
    let fixture = with_budget(4 << 20);
    let share = fixture.share.clone();
    fixture.run(move |client| async move {
        let mut client = client.handshake();
        start_endless_call(&mut client, 1);
        start_stalled_requests(&mut client, [3, 5, 7]);
        client.round_trip(5 * PACE_INTERVAL).await;
        let _charges = starve(&client, &share, Need::Request).await;
        client.round_trip(5 * PACE_INTERVAL).await;
        assert!(!client.responses[&3].ended);
        client.frame(kind::RST_STREAM, 0, 1, &[0, 0, 0, 8]);
        assert_eq!(client.response(3).await.status().1, "etcdserver: too many requests");
    });
}

/// Under memory pressure, a busy connection is not read. The exception is when a result waits for
/// the memory of that connection's blocked responses, because only the client's window updates can
/// free it.
#[test]
fn window_updates_are_read_while_a_result_waits() {
    for (need, is_paused) in [(Need::Request, true), (Need::Result, false)] {
        let fixture = with_budget(4 << 20);
        let share = fixture.share.clone();
        fixture.run(move |client| async move {
            let mut client = client.handshake();
            put_settings(&mut client.out, &[(4, 0)]);
            start_endless_call(&mut client, 1);
            client.round_trip(ROUND_TRIP).await;
            let _charges = starve(&client, &share, need).await;
            client.call(3, "KV/Put", &[]);
            client.message(3, b"blocked", true);
            client.round_trip(ROUND_TRIP).await;
            put_window_update(&mut client.out, StreamId(3), 1000);
            client.round_trip(READ_PAUSE_MAX / 2).await;
            assert_eq!(client.responses[&3].ended, !is_paused, "{need:?}");
            assert_eq!(client.response(3).await.messages(), [b"blocked"]);
        });
    }
}
