//! Judges this member's disk: whether it makes progress, and whether it has room.
//!
//! A stall is counted in ticks and not by the clock, so a paused process or a long apply is none.
//! It touches only its own fields.
//!
//! Invariant DM1: the room is `Awaited` or worse exactly while the WAL admits no writes.

use std::time::Duration;

use ringbolt_io::MonoTime;

use crate::limits::{DISK_MEMORY_TIMEOUTS, SPACE_WAIT_MAX};
use crate::peer::frame::{DiskHealth, Room};
use crate::wal::Ticket;

/// The last durable append and the applied index. One of them moves while the disk works.
pub(super) type Progress = (Ticket, u64);

#[derive(Default)]
pub(super) struct DiskMonitor {
    election_timeout: Duration,
    /// The progress at the previous tick, if work was waiting for the disk then.
    waiting_at: Option<Progress>,
    stall: Duration,
    /// The longest stall that is remembered, and when it ended.
    longest: (Duration, MonoTime),
    room: Room,
    /// When `room` took its value.
    room_since: MonoTime,
}

impl DiskMonitor {
    pub(super) fn new(election_timeout: Duration) -> DiskMonitor {
        DiskMonitor { election_timeout, ..DiskMonitor::default() }
    }

    /// Notes a tick of `interval`. `waiting_at` is `None` if no work waits for the disk.
    pub(super) fn tick(&mut self, now: MonoTime, interval: Duration, waiting_at: Option<Progress>) {
        let is_stuck = waiting_at.is_some() && waiting_at == self.waiting_at;
        self.waiting_at = waiting_at;
        self.stall = if is_stuck { self.stall + interval } else { Duration::ZERO };
        if self.stall >= self.longest.0 || now.since(self.longest.1) > self.memory() {
            self.longest = (self.stall, now);
        }
    }

    /// Notes whether the WAL is short of space, and whether it still admits writes.
    pub(super) fn note_space(&mut self, now: MonoTime, is_short: bool, admits_writes: bool) {
        let lasted = now.since(self.room_since);
        let room = match self.room {
            Room::Awaited if !admits_writes && lasted >= SPACE_WAIT_MAX => Room::Exhausted,
            before if !admits_writes => before.max(Room::Awaited),
            _ if is_short => Room::Short,
            Room::Regained if lasted > self.memory() => Room::Ample,
            before => before.min(Room::Regained),
        };
        assert_eq!(room < Room::Awaited, admits_writes, "DM1: {room:?} after {:?}", self.room);
        if room != self.room {
            (self.room, self.room_since) = (room, now);
        }
    }

    /// How long a stall or a shortage is remembered.
    fn memory(&self) -> Duration {
        self.election_timeout * DISK_MEMORY_TIMEOUTS
    }

    /// For how long work has waited for the disk without any progress.
    pub(super) fn stall(&self) -> Duration {
        self.stall
    }

    /// The room, and for how long it has been the same.
    pub(super) fn room(&self, now: MonoTime) -> (Room, Duration) {
        (self.room, now.since(self.room_since))
    }

    pub(super) fn health(&self) -> DiskHealth {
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
            disk.note_space(MonoTime(0) + Duration::from_secs(second), is_short, admits_writes);
            assert_eq!(disk.health().room, room, "at {second} s");
        }
    }
}
