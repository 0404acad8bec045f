//! Detects that this member's disk hangs or is full, so that the member can refuse writes or hand
//! over leadership.
//!
//! The disk is stalled while work waits for it and nothing completes. A stall is counted in ticks
//! and not by the clock, so that a paused process or a long apply is not mistaken for one.
//!
//! The free space is summed up in one state, `Room`, and no other module has a state for a full
//! disk. `note_space` advances it, and the member reports it to its peers:
//!
//! ```text
//!        no spare space       no write fits        SPACE_WAIT_MAX
//! Ample ───────────────► Short ───────────► Awaited ────────────► Exhausted
//!   ▲                      │                   │                     │
//!   └────── Regained ◄─────┴───────────────────┴─────────────────────┘
//!    later                       the spare space is back
//! ```
//!
//! Most shortages end with the next checkpoint, so writes wait for up to `SPACE_WAIT_MAX` before
//! they are refused. That timer runs once for each shortage: a small write that still fits in the
//! last blocks does not restart it.
//!
//! Invariant DM1: the state is `Awaited` or `Exhausted` if and only if the WAL admits no writes.

use std::time::Duration;

use ringbolt_io::MonoTime;

use crate::limits::{DISK_MEMORY_TIMEOUTS, SPACE_WAIT_MAX};
use crate::peer::frame::{DiskHealth, Room};
use crate::wal::Ticket;

/// The last durable WAL append and the applied index. As long as the disk works, at least one of
/// the two advances.
pub(in crate::replica) type Progress = (Ticket, u64);

#[derive(Default)]
pub(in crate::replica) struct DiskMonitor {
    election_timeout: Duration,
    /// The progress at the previous tick, if work was waiting for the disk then.
    waiting_at: Option<Progress>,
    stall: Duration,
    /// The longest stall that is remembered, and when it ended.
    longest: (Duration, MonoTime),
    room: Room,
    /// When `room` took its value.
    room_since: MonoTime,
    /// When a write first had to wait in the current shortage.
    blocked_since: Option<MonoTime>,
    /// Whether `blocked_since` was at least `SPACE_WAIT_MAX` ago.
    has_waited: bool,
    /// The writes that were refused in the current shortage.
    refusals: u64,
}

/// What the WAL's space looks like at one moment.
#[derive(Clone, Copy)]
pub(in crate::replica) struct SpaceSample {
    /// The spare segments or the checkpoint reserve are incomplete.
    pub(in crate::replica) is_short: bool,
    /// The smallest write still fits.
    pub(in crate::replica) admits_writes: bool,
    /// The oldest queued write does not fit.
    pub(in crate::replica) holds_write: bool,
}

impl DiskMonitor {
    pub(in crate::replica) fn new(election_timeout: Duration) -> DiskMonitor {
        DiskMonitor { election_timeout, ..DiskMonitor::default() }
    }

    /// Notes a tick of `interval`. `waiting_at` is `None` if no work waits for the disk.
    pub(in crate::replica) fn tick(
        &mut self,
        now: MonoTime,
        interval: Duration,
        waiting_at: Option<Progress>,
    ) {
        let is_stuck = waiting_at.is_some() && waiting_at == self.waiting_at;
        self.waiting_at = waiting_at;
        self.stall = if is_stuck { self.stall + interval } else { Duration::ZERO };
        if self.stall >= self.longest.0 || now.since(self.longest.1) > self.memory() {
            self.longest = (self.stall, now);
        }
    }

    /// Advances the state. Returns the number of refused writes if a shortage has ended.
    pub(in crate::replica) fn note_space(&mut self, now: MonoTime, sample: SpaceSample) -> u64 {
        let SpaceSample { is_short, admits_writes, holds_write } = sample;
        let mut refusals = 0;
        if !admits_writes || holds_write {
            self.blocked_since.get_or_insert(now);
        } else if !is_short {
            self.blocked_since = None;
            refusals = std::mem::take(&mut self.refusals);
        }
        self.has_waited = self.blocked_since.is_some_and(|at| now.since(at) >= SPACE_WAIT_MAX);
        let lasted = now.since(self.room_since);
        let room = match self.room {
            _ if !admits_writes && self.has_waited => Room::Exhausted,
            _ if !admits_writes => Room::Awaited,
            _ if is_short => Room::Short,
            Room::Regained if lasted > self.memory() => Room::Ample,
            before => before.min(Room::Regained),
        };
        assert_eq!(room < Room::Awaited, admits_writes, "DM1: {room:?} after {:?}", self.room);
        if room != self.room {
            (self.room, self.room_since) = (room, now);
        }
        refusals
    }

    /// Whether a write has had to wait for space, and that shortage has not ended.
    #[inline]
    pub(in crate::replica) fn is_blocked(&self) -> bool {
        self.blocked_since.is_some()
    }

    /// Whether a write that finds no space is refused at once.
    #[inline]
    pub(in crate::replica) fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Counts a refused write. Returns whether it is the first of this shortage.
    pub(in crate::replica) fn count_refusal(&mut self) -> bool {
        self.refusals += 1;
        self.refusals == 1
    }

    /// Whether the current shortage makes this member refuse writes.
    pub(in crate::replica) fn is_refusing(&self) -> bool {
        self.refusals > 0 || self.room == Room::Exhausted
    }

    /// How long a stall or a shortage is remembered.
    fn memory(&self) -> Duration {
        self.election_timeout * DISK_MEMORY_TIMEOUTS
    }

    /// For how long work has waited for the disk without any progress.
    pub(in crate::replica) fn stall(&self) -> Duration {
        self.stall
    }

    /// The state of the free space, and for how long it has been the same.
    pub(in crate::replica) fn room(&self, now: MonoTime) -> (Room, Duration) {
        (self.room, now.since(self.room_since))
    }

    pub(in crate::replica) fn health(&self) -> DiskHealth {
        DiskHealth {
            stall: self.longest.0,
            is_hung: self.stall >= self.election_timeout,
            room: self.room,
            ..DiskHealth::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_worsens_with_time_and_is_remembered() {
        let mut disk = DiskMonitor::new(Duration::from_secs(1));
        for (second, is_short, admits_writes, room) in [
            (0, false, true, Room::Ample),
            (1, true, true, Room::Short),
            (2, true, false, Room::Awaited),
            (3, true, false, Room::Awaited),
            (4, true, false, Room::Exhausted),
            (5, false, true, Room::Regained),
            (35, false, true, Room::Regained),
            (36, false, true, Room::Ample),
        ] {
            let sample = SpaceSample { is_short, admits_writes, holds_write: false };
            disk.note_space(MonoTime(0) + Duration::from_secs(second), sample);
            assert_eq!(disk.health().room, room, "at {second} s");
        }
    }

    /// A large write waits while small ones still fit. They do not end the shortage.
    #[test]
    fn writes_wait_once_in_a_shortage() {
        let mut disk = DiskMonitor::new(Duration::from_secs(1));
        for (second, is_short, holds_write, has_waited) in [
            (0, true, false, false),
            (5, true, true, false),
            (6, true, false, false),
            (7, true, false, true),
            (8, true, true, true),
            (9, false, false, false),
            (10, true, true, false),
        ] {
            let sample = SpaceSample { is_short, admits_writes: true, holds_write };
            disk.note_space(MonoTime(0) + Duration::from_secs(second), sample);
            assert_eq!(disk.has_waited(), has_waited, "at {second} s");
        }
    }
}
