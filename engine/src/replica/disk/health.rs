//! Decides what a leader does when its own disk or a peer's disk hangs or is full.
//!
//! A member with such a disk still sends and answers heartbeats, so Raft alone would not replace it
//! as the leader. This module decides whether the leader hands over and to whom, which writes a
//! quorum can still store, and which follower gets a snapshot. It reads the clock, and changes only
//! its own fields. `wiring` gathers the facts and acts on the decisions.
//!
//! Invariants:
//! - HE1 A leader hands over only if the voters with healthier disks are a quorum without it. So a
//!   cluster whose disks are equally slow keeps its leader, and a cluster whose disks are equally
//!   full can still commit the deletes that free space.
//! - HE2 A leader steps down without a successor only after a handover has failed during the same
//!   stall.

use std::cell::Cell;
use std::time::Duration;

use ringbolt_consensus::{Need, Role, Status};
use ringbolt_io::MonoTime;
use ringbolt_io::planted::{self, Planted};

use crate::limits::{DISK_RECOVERY_TIMEOUTS, HAND_OVER_RETRY_TIMEOUTS};
use crate::peer::frame::{DiskHealth, Room};
use crate::replica::disk::monitor::DiskMonitor;
use crate::types::MemberId;
use crate::wal::Wal;

#[derive(Default)]
pub(in crate::replica) struct Health {
    /// What the peers were last told of this member's disk.
    told: Cell<DiskHealth>,
    /// On the leader, the state of the fullest disk in the quorum that has the most space.
    quorum_room: Cell<Room>,
    /// Whether the other voters that have disk space for writes are too few for a quorum.
    is_needed: Cell<bool>,
    /// Whether hung or exhausted disks leave no quorum that can store an entry.
    is_stuck: Cell<bool>,
    /// Like `is_stuck`, but it also counts a disk on which writes still wait for space.
    lacks_disks: Cell<bool>,
    /// The commit index at the previous tick.
    commit: Cell<u64>,
    /// The term in which this leader last began a hand-over, and when.
    yielded: Cell<(u64, MonoTime)>,
}

/// Another voter that is connected and holds all that it has acknowledged.
#[derive(Clone, Copy)]
pub(super) struct Voter {
    pub(super) id: MemberId,
    pub(super) disk: DiskHealth,
    /// When its disk was last known to hang.
    pub(super) hung_at: Option<MonoTime>,
    /// On a leader, the index up to which it has the log.
    pub(super) matched: Option<u64>,
}

/// What a leader knows at a tick.
pub(super) struct Facts<'a> {
    pub(super) raft: Status,
    pub(super) disk: &'a DiskMonitor,
    pub(super) ready: &'a [Voter],
    pub(super) voters_count: usize,
    pub(super) election_timeout: Duration,
    pub(super) clock: &'a dyn Fn() -> MonoTime,
}

/// How a leader with a bad disk gives up its role.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Yield {
    /// The leader transfers its leadership to this voter. The string is the cause.
    To(MemberId, &'static str),
    StepDown,
}

impl Health {
    /// Whether the peers have not yet been told this state of this member's `disk`. If so, the
    /// caller must tell them.
    pub(super) fn must_tell(&self, disk: DiskHealth) -> bool {
        self.told.replace(disk) != disk
    }

    pub(in crate::replica) fn told(&self) -> DiskHealth {
        self.told.get()
    }

    /// Records the commit index at the end of a tick.
    pub(super) fn note_commit(&self, commit: u64) {
        self.commit.set(commit);
    }

    /// Derives `is_needed` for a voter.
    pub(super) fn note_need(&self, is_voter: bool, ready: &[Voter], voters_count: usize) {
        let with_room = ready.iter().filter(|voter| voter.disk.room < Room::Awaited).count();
        self.is_needed.set(is_voter && with_room <= voters_count / 2);
    }

    /// Whether the other voters that have disk space for writes are too few for a quorum. The
    /// deletes that end the shortage may then depend on this member's disk.
    pub(in crate::replica) fn is_needed(&self) -> bool {
        self.is_needed.get()
    }

    /// Derives `is_stuck` and `lacks_disks` for a voter. If voters are merely missing, Raft's own
    /// check of the quorum decides, because a connection may be back in a moment.
    pub(super) fn note_disks(&self, ready: &[Voter], voters_count: usize) {
        let lack_quorum = |room: Room| {
            let disks = ready.iter().map(|voter| voter.disk).chain([self.told()]);
            let working = disks.filter(|disk| !disk.is_hung && disk.room < room).count();
            working <= ready.len() && working <= voters_count / 2
        };
        self.is_stuck.set(lack_quorum(Room::Exhausted));
        self.lacks_disks.set(ready.len() >= voters_count / 2 && lack_quorum(Room::Awaited));
    }

    /// Whether hung or full disks leave no quorum that can store a write which adds data.
    pub(in crate::replica) fn lacks_disks(&self) -> bool {
        self.lacks_disks.get()
    }

    /// Whether hung or exhausted disks leave no quorum that can store an entry. Such a quorum
    /// still answers heartbeats, so its leader may lead for hours without committing anything.
    pub(in crate::replica) fn is_stuck(&self) -> bool {
        self.is_stuck.get()
    }

    /// Updates `quorum_room` from the voters' disks. Returns whether it has improved.
    pub(super) fn note_voters(&self, ready: &[Voter], voters_count: usize) -> bool {
        let mut rooms: Vec<_> = ready.iter().map(|voter| voter.disk.room).collect();
        rooms.sort_unstable();
        // The leader counts towards the quorum, so the `voters_count / 2` peers with the most room
        // complete it. If fewer peers are ready, the one with the fullest disk decides.
        let room = rooms.into_iter().take(voters_count / 2).max().unwrap_or_default();
        room < self.quorum_room.replace(room)
    }

    /// The state of the fullest disk in the quorum that has the most space. From `Awaited` on, no
    /// quorum can store a write that adds data. If the leader sent it anyway, it would use up the
    /// space that the followers keep for deletes and compactions.
    #[inline]
    pub(in crate::replica) fn quorum_room(&self) -> Room {
        self.quorum_room.get()
    }

    /// Whether even the quorum with the most disk space is short of it, or was recently.
    #[inline]
    pub(in crate::replica) fn is_quorum_short(&self) -> bool {
        self.quorum_room.get() != Room::Ample
    }

    /// Whether a quorum can store a write of `bytes` that adds data, while `ahead` bytes are on
    /// their way. A follower that is short may have one spare segment left, and reports that it is
    /// full only afterwards. It could neither store nor skip a larger burst, and so no delete would
    /// commit.
    #[inline]
    pub(in crate::replica) fn quorum_takes(&self, wal: &Wal, ahead: usize, bytes: usize) -> bool {
        !self.is_quorum_short()
            || (self.quorum_room() < Room::Awaited
                && (ahead == 0 || !wal.is_large(2 * (ahead + bytes))))
    }

    /// What to send to a follower with this `disk` and the log up to `matched`, if Raft has `need`.
    pub(in crate::replica) fn catch_up(
        &self,
        disk: DiskHealth,
        matched: Option<u64>,
        need: Option<Need>,
        snapshot_bytes: impl Fn() -> u64,
    ) -> Option<Need> {
        // Send a snapshot instead of entries if the follower's state has outgrown its disk or
        // memory, but the current state would fit. It has no room for the entries that lead up to
        // the deletes.
        let must_skip = disk.snapshot_bytes_max > 0
            && matched < Some(self.commit.get())
            && snapshot_bytes() <= disk.snapshot_bytes_max;
        let need = if must_skip { Need::Snapshot } else { need? };
        // Send no snapshot to a hung disk: a transfer that hangs would keep this member from
        // removing compacted history.
        (!disk.is_hung || need != Need::Snapshot).then_some(need)
    }

    /// Decides whether the leader gives up its role now, because its disk hangs or is full.
    pub(super) fn judge(&self, own: &Facts<'_>) -> Option<Yield> {
        let is_hung = own.disk.health().is_hung;
        let decision = if is_hung { self.judge_stall(own) } else { self.judge_space(own) }?;
        assert_eq!(own.raft.role, Role::Leader, "HE1: only a leader knows a successor's log");
        match decision {
            Yield::To(..) => self.yielded.set((own.raft.term, (own.clock)())),
            Yield::StepDown => assert_eq!(self.yielded.get().0, own.raft.term, "HE2"),
        }
        Some(decision)
    }

    fn judge_stall(&self, own: &Facts<'_>) -> Option<Yield> {
        if planted::is(Planted::HungLeaderStays) {
            return None;
        }
        let (stall, timeout) = (own.disk.stall(), own.election_timeout);
        // Require a successor that has stored an entry which this leader has not. That proves a
        // better disk, even if the peer reports nothing about it.
        let index = self.commit.get().max(own.raft.last.min(own.raft.persisted + 1));
        let is_overdue = stall >= timeout * DISK_RECOVERY_TIMEOUTS;
        let to = own.successor(index, |it| {
            it.disk.stall <= stall / 2 || (is_overdue && own.has_worked_for(it, stall / 2))
        })?;
        match self.since_yielded(own) {
            Some(time) if time < timeout / 2 => None,
            Some(time) if time < stall => Some(Yield::StepDown),
            _ => Some(Yield::To(to, "the disk hangs")),
        }
    }

    fn judge_space(&self, own: &Facts<'_>) -> Option<Yield> {
        let timeout = own.election_timeout;
        let good_enough = match own.disk.room((own.clock)()) {
            (Room::Exhausted, _) => Room::Short,
            (Room::Awaited, _) => Room::Ample,
            // Wait a moment first, because a checkpoint often ends a shortage before any write has
            // to wait.
            (Room::Short, lasted) if lasted >= timeout / 2 => Room::Ample,
            _ => return None,
        };
        if self.since_yielded(own).is_some_and(|time| time < timeout * HAND_OVER_RETRY_TIMEOUTS) {
            return None;
        }
        let span = timeout * DISK_RECOVERY_TIMEOUTS;
        let to = own.successor(self.commit.get(), |it| {
            it.disk.room <= good_enough && (it.disk.stall < timeout || own.has_worked_for(it, span))
        })?;
        Some(Yield::To(to, "the disk is full"))
    }

    /// The time since this leader began a hand-over in its current term.
    fn since_yielded(&self, own: &Facts<'_>) -> Option<Duration> {
        let (term, at) = self.yielded.get();
        (term == own.raft.term).then(|| (own.clock)().since(at))
    }
}

impl Facts<'_> {
    /// The best voter that has the log up to `index`, if a quorum of the others `is_healthier`.
    fn successor(&self, index: u64, is_healthier: impl Fn(&Voter) -> bool) -> Option<MemberId> {
        let mut voters: Vec<_> = self.ready.iter().copied().filter(is_healthier).collect();
        if voters.len() <= self.voters_count / 2 {
            return None;
        }
        voters.retain(|voter| voter.matched >= Some(index));
        fittest(voters, self.election_timeout)
    }

    /// Whether the disk of `voter` has not hung for `span`, whatever it did earlier.
    fn has_worked_for(&self, voter: &Voter, span: Duration) -> bool {
        !voter.disk.is_hung && voter.hung_at.is_none_or(|at| (self.clock)().since(at) >= span)
    }
}

/// Of `voters`, the one with a disk that works and has room, and then with the longest log.
pub(super) fn fittest(voters: Vec<Voter>, election_timeout: Duration) -> Option<MemberId> {
    let rank = |Voter { id, disk, matched, .. }| {
        Some((std::cmp::Reverse((disk.stall >= election_timeout, disk.room)), matched?, id))
    };
    voters.into_iter().filter_map(rank).max().map(|(.., id)| id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::disk::monitor::SpaceSample;

    const SECOND: Duration = Duration::from_secs(1);

    fn voter(id: u64, room: Room, stall_s: u32, matched: u64) -> Voter {
        let disk = DiskHealth {
            room,
            stall: SECOND * stall_s,
            is_hung: stall_s > 0,
            ..DiskHealth::default()
        };
        Voter { id: MemberId(id), disk, hung_at: None, matched: Some(matched) }
    }

    /// The leader of three voters has written 8 of its 10 entries.
    fn judge(health: &Health, disk: &DiskMonitor, ready: &[Voter], now_s: u32) -> Option<Yield> {
        let raft = Status {
            role: Role::Leader,
            term: 2,
            leader: 1,
            commit: 8,
            last: 10,
            persisted: 8,
            commit_in_term: true,
        };
        let clock = &|| MonoTime(0) + SECOND * now_s;
        health.judge(&Facts { raft, disk, ready, voters_count: 3, election_timeout: SECOND, clock })
    }

    #[test]
    fn a_leader_yields_only_to_a_healthier_quorum() {
        let [sound, mut hung, mut full] = [SECOND; 3].map(DiskMonitor::new);
        (0..3).for_each(|_| hung.tick(MonoTime(0), SECOND, Some(Default::default())));
        let sample = SpaceSample { is_short: true, admits_writes: false, holds_write: true };
        full.note_space(MonoTime(0), sample);
        let fit = |id, matched| voter(id, Room::Ample, 0, matched);
        let (slow, short) = (voter(2, Room::Ample, 2, 10), voter(2, Room::Short, 0, 10));
        let to = |id, cause| Some(Yield::To(MemberId(id), cause));
        for (case, disk, ready, expected) in [
            ("sound", &sound, vec![fit(2, 10), fit(3, 9)], None),
            ("longest log", &hung, vec![fit(2, 10), fit(3, 9)], to(2, "the disk hangs")),
            ("room first", &hung, vec![short, fit(3, 9)], to(3, "the disk hangs")),
            ("no proof", &hung, vec![fit(2, 8), fit(3, 8)], None),
            ("no quorum", &hung, vec![fit(2, 10)], None),
            ("equally slow", &hung, vec![slow, fit(3, 9)], None),
            ("full", &full, vec![fit(2, 10), fit(3, 9)], to(2, "the disk is full")),
            ("equally full", &full, vec![short, fit(3, 9)], None),
        ] {
            assert_eq!(judge(&Health::default(), disk, &ready, 0), expected, "{case}");
        }
        let (health, ready) = (Health::default(), [fit(2, 10), fit(3, 9)]);
        let steps = [0, 0, 1].map(|now_s| judge(&health, &hung, &ready, now_s));
        assert_eq!(steps, [to(2, "the disk hangs"), None, Some(Yield::StepDown)], "HE2");
    }

    #[test]
    fn the_best_quorum_decides_on_space() {
        use Room::{Ample, Awaited, Exhausted};
        let health = Health::default();
        for (rooms, count, has_grown, best) in [
            (&[Exhausted, Ample][..], 3, false, Ample),
            (&[Exhausted], 5, false, Exhausted),
            (&[Exhausted, Awaited, Ample], 5, true, Awaited),
            (&[], 1, true, Ample),
        ] {
            let ready: Vec<_> = rooms.iter().map(|room| voter(2, *room, 0, 0)).collect();
            assert_eq!(health.note_voters(&ready, count), has_grown, "{rooms:?}");
            assert_eq!(health.quorum_room(), best, "{rooms:?}");
        }
    }

    #[test]
    fn a_quorum_is_stuck_only_because_of_its_disks() {
        let [fit, hung] = [0, 2].map(|stall_s| voter(2, Room::Ample, stall_s, 0));
        let [waiting, full] = [Room::Awaited, Room::Exhausted].map(|room| voter(2, room, 0, 0));
        for (case, own, ready, is_stuck) in [
            ("no connection", fit, &[][..], false),
            ("one works", fit, &[hung, fit], false),
            ("room may come", fit, &[waiting], false),
            ("hung", fit, &[hung], true),
            ("hung and full", fit, &[hung, full], true),
            ("the own disk is needed", hung, &[fit], true),
            ("the own disk is not needed", hung, &[fit, fit], false),
        ] {
            let health = Health::default();
            health.must_tell(own.disk);
            health.note_disks(ready, 3);
            assert_eq!(health.is_stuck(), is_stuck, "{case}");
        }
    }

    #[test]
    fn a_follower_gets_a_snapshot_that_fits_unless_its_disk_hangs() {
        let (health, entries) = (Health::default(), Some(Need::Entries(6)));
        health.note_commit(9);
        for (snapshot_bytes_max, is_hung, matched, expected) in [
            (0, true, 5, entries),
            (99, false, 5, entries),
            (100, false, 9, entries),
            (100, false, 5, Some(Need::Snapshot)),
            (100, true, 5, None),
        ] {
            let disk = DiskHealth { snapshot_bytes_max, is_hung, ..DiskHealth::default() };
            assert_eq!(health.catch_up(disk, Some(matched), entries, || 100), expected, "{disk:?}");
        }
    }
}
