//! Every decision that depends on how full the memory budget is, as pure functions of a [`Fill`].
//!
//! Watchers live as long as their clients like, so they have a limit of their own and raise no
//! pressure. The part of the budget that they leave is the *room*. As the room fills, senders are
//! made to wait, and then calls are ended (*shed*). Each row adds to those above it:
//!
//! | room used | `Pressure` | what the server does |
//! |---|---|---|
//! | 1/4 | `ShrinkBuffers` | It shrinks buffers, and keeps no second copies between shards. |
//! | 1/2 | `Wait` | Large requests and results wait, and busy connections are not read. |
//! | 2/3 | | Smaller reservations wait too, and a connection uploads little at a time. |
//! | 3/4 | | It refuses memory that cannot wait. Shedding ends when the use is back here. |
//! | 7/8 | `Shed` | It sheds the largest holders, and small results and responses may wait. |
//! | all | `Exhausted` | New connections are temporary, and large holders get no new calls. |
//!
//! The functions of `Fill` are in the same order, and `policy/tests.rs` has each one's threshold.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::limits::{
    HANDOFF_BUDGET_BYTES, RESIZE_BUSY_INTERVAL, RESIZE_INTERVAL, RESPONSE_EXEMPT_BYTES,
    SHED_CHECKS, SHED_CHECKS_EXHAUSTED, SHRINK_BUFFERS_BYTES_MAX, SMALL_HOLDER_BYTES,
    SMALL_HOLDER_EXHAUSTED_BYTES, SMALL_RESERVATION_DIVISOR,
};

/// How full the budget of the whole process is at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Fill {
    pub(super) budget_bytes: usize,
    pub(super) watcher_bytes: usize,
    /// What is charged for everything but watchers.
    pub(super) used_bytes: usize,
}

/// How full the room is, named by the server's reaction. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pressure {
    Normal,
    ShrinkBuffers,
    Wait,
    Shed,
    Exhausted,
}

impl Fill {
    /// The bytes charged for everything but watchers, and the room for them, for metrics.
    #[must_use]
    pub fn used_and_room(self) -> (usize, usize) {
        (self.used_bytes, self.room())
    }

    /// How many connections a shard may adopt before it lets their tasks charge their first reads.
    #[must_use]
    pub fn adoptions_max(self) -> usize {
        self.room().saturating_sub(self.used_bytes) / HANDOFF_BUDGET_BYTES
    }

    /// Whether send queues, socket writes, upload windows, Range buffers and watch responses take
    /// their small sizes.
    #[inline]
    #[must_use]
    pub fn must_shrink_buffers(self) -> bool {
        self.pressure() >= Pressure::ShrinkBuffers
    }

    /// Whether the relay may hold memory on two shards to save time: a draft beside its request, or
    /// the charge of a response whose receipt is delayed.
    #[inline]
    #[must_use]
    pub fn allows_relay_copies(self) -> bool {
        self.pressure() < Pressure::ShrinkBuffers
    }

    /// Whether the relay forwards a stream's small requests in batches. Requests that stay with
    /// their connection hold back the client, and count for it when the largest holders are shed.
    #[inline]
    #[must_use]
    pub fn allows_relay_batches(self) -> bool {
        self.pressure() < Pressure::ShrinkBuffers
    }

    /// Whether a connection with many calls in progress is not read, and its calls not dispatched.
    #[inline]
    #[must_use]
    pub fn must_pause_busy_connections(self) -> bool {
        self.pressure() >= Pressure::Wait
    }

    /// Whether a large list must reserve the memory for its chunks before it begins.
    #[inline]
    #[must_use]
    pub fn must_queue_large_lists(self) -> bool {
        self.pressure() >= Pressure::Wait
    }

    /// Whether input that a call has not read may be credited back to its connection's window.
    #[inline]
    #[must_use]
    pub fn allows_parking(self) -> bool {
        self.pressure() < Pressure::Wait
    }

    /// Whether a reservation of `bytes` fits, of which `uncharged_bytes` are not counted as used
    /// yet. Small ones may go further, so that they do not wait for large ones (BU2).
    #[inline]
    pub(super) fn fits_reservation(self, bytes: usize, uncharged_bytes: usize) -> bool {
        let room = self.room();
        let is_small = bytes <= room / SMALL_RESERVATION_DIVISOR;
        let limit = if is_small { self.two_thirds() } else { room / 2 };
        self.used_bytes.saturating_add(uncharged_bytes) < limit
    }

    /// How much one connection may reserve for its uploads. 3/8 of the room keeps it below the half
    /// at which other clients have to wait.
    #[must_use]
    pub fn upload_bytes_max(self) -> usize {
        match self.used_bytes < self.two_thirds() {
            true => self.room() / 8 * 3,
            false => RESPONSE_EXEMPT_BYTES,
        }
    }

    /// Whether there is room for `bytes` of memory that cannot wait. Up to `RESPONSE_EXEMPT_BYTES`
    /// there always is.
    #[inline]
    #[must_use]
    pub fn has_capacity(self, bytes: usize) -> bool {
        bytes <= RESPONSE_EXEMPT_BYTES
            || self.used_bytes.saturating_add(bytes) < self.three_quarters()
    }

    /// Whether responses that wait may be sent, while unsent ones take `output_bytes`.
    #[inline]
    pub(super) fn has_output_room(self, output_bytes: usize) -> bool {
        self.used_bytes < self.three_quarters() || output_bytes <= self.room() / 4
    }

    /// How much shedding has yet to free, once it has begun.
    pub(super) fn bytes_to_shed(self) -> usize {
        self.used_bytes.saturating_sub(self.three_quarters())
    }

    /// Whether the largest holders are shed if this lasts (see [`Overload`]).
    #[inline]
    pub(super) fn is_overloaded(self) -> bool {
        self.pressure() >= Pressure::Shed
    }

    /// Whether a share's calls, which take `call_bytes`, may get no more memory for small results.
    #[inline]
    pub(super) fn are_calls_excessive(self, call_bytes: usize) -> bool {
        self.is_overloaded() && call_bytes > self.room() / 4
    }

    /// Whether further responses must wait, because unsent ones take `output_bytes`. That is a
    /// function, so that an ordinary response does not read a sum that other shards write.
    #[inline]
    pub(super) fn is_output_excessive(self, output_bytes: impl FnOnce() -> usize) -> bool {
        self.is_overloaded() && !self.has_output_room(output_bytes())
    }

    /// Whether an HTTP/1 client that is slow to read its response gets no more time.
    #[must_use]
    pub fn must_end_slow_readers(self) -> bool {
        self.is_overloaded()
    }

    /// Whether a new connection is served for good, and not just temporarily.
    #[must_use]
    pub fn admits_connection(self) -> bool {
        self.pressure() < Pressure::Exhausted
    }

    /// Whether a connection that holds more than `SMALL_HOLDER_BYTES` may take no more.
    #[inline]
    #[must_use]
    pub fn refuses_large_holders(self) -> bool {
        self.pressure() == Pressure::Exhausted
    }

    /// Whether only a small HTTP/1 request, such as a probe, may wait for its remaining bytes.
    #[must_use]
    pub fn refuses_partial_requests(self) -> bool {
        self.pressure() == Pressure::Exhausted
    }

    /// Whether a client that holds `held_bytes` may create another watcher. Watchers may take 5/8
    /// of the budget. A further eighth is kept for clients that hold little.
    #[must_use]
    pub fn admits_watcher(self, held_bytes: usize) -> bool {
        let (eighths, pressure) = match held_bytes <= SMALL_HOLDER_BYTES {
            true => (6, Pressure::Exhausted),
            false => (5, Pressure::Shed),
        };
        self.watcher_bytes < self.budget_bytes / 8 * eighths && self.pressure() < pressure
    }

    /// Whether a client that holds `held_bytes` may open a watch stream. A stream takes memory too,
    /// so a few dozen could use up what shedding leaves free, even if each client holds little.
    #[must_use]
    pub fn admits_watch_stream(self, held_bytes: usize) -> bool {
        self.admits_watcher(held_bytes)
            && (held_bytes <= SMALL_HOLDER_EXHAUSTED_BYTES || !self.is_overloaded())
    }

    /// Whether a keyspace whose watchers hold `own_bytes` must end watch streams, because not even
    /// a new client could create a watcher. False if they hold little of the budget, or if the
    /// budget is exhausted anyway.
    #[must_use]
    pub fn must_shed_watchers(self, own_bytes: usize) -> bool {
        !self.admits_watcher(0)
            && self.pressure() < Pressure::Exhausted
            && own_bytes > self.budget_bytes / 8
    }

    /// How much of its watchers a keyspace ends at a time.
    #[must_use]
    pub fn watcher_bytes_to_shed(self) -> usize {
        self.budget_bytes / 64
    }

    #[inline]
    fn pressure(self) -> Pressure {
        match (self.used_bytes, self.room()) {
            (used, room) if used < SHRINK_BUFFERS_BYTES_MAX.min(room / 4) => Pressure::Normal,
            (used, room) if used < room / 2 => Pressure::ShrinkBuffers,
            (used, room) if used < room - room / 8 => Pressure::Wait,
            (used, room) if used < room => Pressure::Shed,
            _ => Pressure::Exhausted,
        }
    }

    /// The room is at least a quarter of the budget: watchers may have been admitted when the
    /// budget was larger, and must not stop all calls.
    #[inline]
    fn room(self) -> usize {
        self.budget_bytes.saturating_sub(self.watcher_bytes).max(self.budget_bytes / 4)
    }

    #[inline]
    fn two_thirds(self) -> usize {
        self.room() / 3 * 2
    }

    #[inline]
    fn three_quarters(self) -> usize {
        self.room() - self.room() / 4
    }
}

/// For how many checks in a row the pressure has been at `Shed` or above, and at `Exhausted`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Overload {
    checks: u32,
    exhausted_checks: u32,
}

impl Overload {
    /// The overload after a check that has found `fill`, or `None` if there is none.
    pub(super) fn after(before: Option<Overload>, fill: Fill) -> Option<Overload> {
        let before = before.unwrap_or_default();
        let is_exhausted = fill.pressure() == Pressure::Exhausted;
        fill.is_overloaded().then(|| Overload {
            checks: before.checks + 1,
            exhausted_checks: if is_exhausted { before.exhausted_checks + 1 } else { 0 },
        })
    }

    /// Clients that hold at most this much are not shed.
    pub(super) fn spared_bytes(self) -> usize {
        match (self.checks >= SHED_CHECKS, self.exhausted_checks >= SHED_CHECKS_EXHAUSTED) {
            (true, true) => SMALL_HOLDER_EXHAUSTED_BYTES,
            (true, false) | (false, true) => SMALL_HOLDER_BYTES,
            (false, false) => usize::MAX,
        }
    }
}

/// Whether the responses to `count` unanswered reads could fill a budget of `budget_bytes`. Small
/// responses do not wait for memory, and all of them may arrive at once.
#[inline]
#[must_use]
pub fn are_reads_excessive(count: usize, budget_bytes: usize) -> bool {
    count * RESPONSE_EXEMPT_BYTES > budget_bytes / 4
}

/// How soon the process is measured again, if clients hold `held_bytes` of the `allowed_bytes` that
/// the free memory allows.
pub(super) fn resize_interval(held_bytes: usize, allowed_bytes: usize) -> Duration {
    if held_bytes > allowed_bytes / 4 { RESIZE_BUSY_INTERVAL } else { RESIZE_INTERVAL }
}

/// Whether clients hold so much more than the free memory allows that they are evicted, if the
/// process is short of memory too (EV1).
pub(super) fn may_evict(held_bytes: usize, allowed_bytes: usize) -> bool {
    held_bytes > allowed_bytes + allowed_bytes / 8
}
