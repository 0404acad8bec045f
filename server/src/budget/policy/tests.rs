//! What the server does at each level of the budget.

use super::*;

const MIB: usize = 1 << 20;
/// Watchers hold a fifth of the budget, which leaves a room that all thresholds divide.
const IDLE: Fill = Fill { budget_bytes: 300 * MIB, watcher_bytes: 60 * MIB, used_bytes: 0 };
const ROOM: usize = 240 * MIB;
const SMALL_RESERVATION: usize = ROOM / SMALL_RESERVATION_DIVISOR;
/// The least that calls or unsent responses must take to count as the cause of a shortage.
const MUCH: usize = ROOM / 4 + 1;
const NEVER: usize = usize::MAX;

/// From how many bytes on the server reacts, how it reacts, and the decision that says so.
type Row<T> = (usize, &'static str, fn(T) -> bool);

/// The reactions to the used part of the room. At 80 %, all rows before those of 7/8 apply.
const AS_THE_ROOM_FILLS: &[Row<Fill>] = &[
    (ROOM / 4, "buffers shrink", Fill::must_shrink_buffers),
    (ROOM / 4, "the relay keeps no copies", |it| !it.allows_relay_copies()),
    (ROOM / 4, "the relay forwards requests singly", |it| !it.allows_relay_batches()),
    (ROOM / 2 - 2 * MIB, "2 MiB more must wait", |it| !it.fits_reservation(2 * MIB, 2 * MIB)),
    (ROOM / 2, "busy connections are not read", Fill::must_pause_busy_connections),
    (ROOM / 2, "large lists queue", Fill::must_queue_large_lists),
    (ROOM / 2, "unread input is not parked", |it| !it.allows_parking()),
    (ROOM / 2, "large reservations wait", |it| !it.fits_reservation(SMALL_RESERVATION + 1, 0)),
    (ROOM / 3 * 2, "small reservations wait", |it| !it.fits_reservation(SMALL_RESERVATION, 0)),
    (ROOM / 3 * 2, "uploads take turns", |it| it.upload_bytes_max() == RESPONSE_EXEMPT_BYTES),
    (ROOM / 4 * 3 - MIB, "1 MiB that cannot wait is refused", |it| !it.has_capacity(MIB)),
    (ROOM / 4 * 3, "waiting responses keep waiting", |it| !it.has_output_room(MUCH)),
    (ROOM / 4 * 3 + 1, "shedding goes on", |it| it.bytes_to_shed() > 0),
    (ROOM / 8 * 7, "shedding is about to begin", |it| Overload::after(None, it).is_some()),
    (ROOM / 8 * 7, "small results wait", |it| it.are_calls_excessive(MUCH)),
    (ROOM / 8 * 7, "responses wait", |it| it.is_output_excessive(|| MUCH)),
    (ROOM / 8 * 7, "slow HTTP/1 readers are ended", Fill::must_end_slow_readers),
    (ROOM / 8 * 7, "large holders get no watcher", |it| !it.admits_watcher(SMALL_HOLDER_BYTES + 1)),
    (ROOM / 8 * 7, "most get no watch stream", |it| !it.admits_watch_stream(SMALL_HOLDER_BYTES)),
    (ROOM - HANDOFF_BUDGET_BYTES + 1, "connections move singly", |it| it.adoptions_max() == 0),
    (ROOM, "new connections are temporary", |it| !it.admits_connection()),
    (ROOM, "large holders get no new calls", Fill::refuses_large_holders),
    (ROOM, "partial HTTP/1 requests are ended", Fill::refuses_partial_requests),
    (ROOM, "no client gets a watcher", |it| !it.admits_watcher(SMALL_HOLDER_BYTES)),
    (ROOM, "no client gets a stream", |it| !it.admits_watch_stream(SMALL_HOLDER_EXHAUSTED_BYTES)),
    (NEVER, "exempt sizes are refused", |it| !it.has_capacity(RESPONSE_EXEMPT_BYTES)),
    (NEVER, "results wait although calls hold little", |it| it.are_calls_excessive(MUCH - 1)),
    (NEVER, "responses wait although little is unsent", |it| it.is_output_excessive(|| MUCH - 1)),
    (NEVER, "watchers are shed for the sake of calls", |it| it.must_shed_watchers(60 * MIB)),
];

/// The reactions to the memory of the watchers, in a budget of 800 bytes.
const AS_WATCHERS_GROW: &[Row<Fill>] = &[
    (500, "large holders get no watcher", |it| !it.admits_watcher(SMALL_HOLDER_BYTES + 1)),
    (600, "no client gets a watcher", |it| !it.admits_watcher(0)),
    (600, "no client gets a stream", |it| !it.admits_watch_stream(0)),
    (600, "a keyspace with many watchers sheds some", |it| it.must_shed_watchers(101)),
    (600, "the room is at its minimum", |it| it.used_and_room().1 == 200),
    (NEVER, "a keyspace with few watchers sheds some", |it| it.must_shed_watchers(100)),
    (NEVER, "buffers shrink", Fill::must_shrink_buffers),
];

/// The reactions to the memory of all clients, if the free memory allows them 800 bytes.
const AS_CLIENTS_GROW: &[Row<usize>] = &[
    (201, "the process is measured often", |held| resize_interval(held, 800) < RESIZE_INTERVAL),
    (901, "clients may be evicted", |held| may_evict(held, 800)),
];

/// Checks each row at every threshold of its table, one byte before it, and at both extremes.
fn check<T>(rows: &[Row<T>], input: impl Fn(usize) -> T) {
    assert!(rows.is_sorted_by_key(|row| row.0), "the table is read from the top");
    let thresholds = rows.iter().map(|row| row.0).filter(|bytes| *bytes != NEVER);
    for bytes in thresholds.flat_map(|bytes| [0, bytes - 1, bytes, 2 * bytes]) {
        for (from, reaction, decide) in rows {
            assert_eq!(decide(input(bytes)), bytes >= *from, "at {bytes} bytes: {reaction}");
        }
    }
}

#[test]
fn each_reaction_begins_at_its_threshold() {
    check(AS_THE_ROOM_FILLS, |used_bytes| Fill { used_bytes, ..IDLE });
    check(AS_WATCHERS_GROW, |watcher_bytes| Fill { budget_bytes: 800, watcher_bytes, ..IDLE });
    check(AS_CLIENTS_GROW, |held_bytes| held_bytes);
}

#[test]
fn amounts_follow_the_size_of_the_budget() {
    assert_eq!(IDLE.upload_bytes_max(), 90 * MIB);
    assert_eq!(IDLE.watcher_bytes_to_shed(), 300 * MIB / 64);
    let budget_bytes = 40 * RESPONSE_EXEMPT_BYTES;
    assert_eq!([10, 11].map(|count| are_reads_excessive(count, budget_bytes)), [false, true]);
    let shrinks =
        |used_bytes| Fill { budget_bytes: 1 << 30, used_bytes, ..IDLE }.must_shrink_buffers();
    assert_eq!([128 * MIB - 1, 128 * MIB].map(shrinks), [false, true]);
}

/// Each case is a sequence of checks, as the used bytes and how many checks in a row find them.
#[test]
fn a_longer_overload_spares_fewer_clients() {
    let (high, everyone) = (ROOM / 8 * 7, usize::MAX);
    for (checks, spared_bytes) in [
        (&[(high, 9)][..], everyone),
        (&[(high, 10)], SMALL_HOLDER_BYTES),
        (&[(high, 9), (high - 1, 1), (high, 9)], everyone),
        (&[(ROOM, 4), (high, 1), (ROOM, 4)], everyone),
        (&[(ROOM, 5)], SMALL_HOLDER_BYTES),
        (&[(high, 5), (ROOM, 5)], SMALL_HOLDER_EXHAUSTED_BYTES),
    ] {
        let used = checks.iter().flat_map(|&(used, count)| std::iter::repeat_n(used, count));
        let overload =
            used.map(|used_bytes| Fill { used_bytes, ..IDLE }).fold(None, Overload::after);
        assert_eq!(overload.map(Overload::spared_bytes), Some(spared_bytes), "{checks:?}");
    }
}
