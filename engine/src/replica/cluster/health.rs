//! What a member does about a hung or full disk, its own or its peers'.
//!
//! A leader with such a disk yields, but only to a healthier voter, and only if a quorum can work
//! without it. Otherwise it stays, so that equally slow disks keep one leader, and equally full
//! ones can be cleaned.

use std::cell::Cell;
use std::time::Duration;

use ringbolt_io::MonoTime;
use ringbolt_io::planted::{self, Planted};

use crate::limits::{DISK_RECOVERY_TIMEOUTS, HAND_OVER_RETRY_TIMEOUTS, LEASE_QUORUM_TICKS};
use crate::peer::frame::{DiskHealth, Room};
use crate::replica::turn::Core;
use crate::replica::{Mode, Replica};
use crate::types::MemberId;
use crate::wal::{Space, Wal};

/// The state behind this file's decisions.
#[derive(Default)]
pub(in crate::replica) struct Health {
    /// What the peers were last told of this member's disk.
    pub(super) told: Cell<DiskHealth>,
    /// The worst room among the best quorum, if a voter has reported that its writes wait.
    quorum_room: Cell<Room>,
    /// The commit index at the previous tick.
    pub(super) commit: Cell<u64>,
    /// The term in which this leader last began a hand-over, and when.
    yielded: Cell<(u64, MonoTime)>,
}

impl Health {
    /// Whether a quorum can store a write that adds data. If the leader sent it anyway, it would
    /// use up the space that the followers keep for deletes and compactions.
    #[inline]
    pub(in crate::replica) fn quorum_space(&self) -> Space {
        match self.quorum_room.get() {
            Room::Exhausted => Space::Exhausted,
            Room::Awaited => Space::Awaited,
            _ => Space::Available,
        }
    }

    /// Whether that quorum is short of space, or was lately.
    #[inline]
    pub(in crate::replica) fn is_quorum_short(&self) -> bool {
        self.quorum_room.get() != Room::Ample
    }

    /// Whether it takes a write of `bytes` that adds data, while `ahead` bytes are on their way. A
    /// follower that is short may have one spare segment left, and tells only afterwards that it is
    /// full. It could neither store nor skip a larger burst, and so no delete would commit.
    #[inline]
    pub(in crate::replica) fn quorum_takes(&self, wal: &Wal, ahead: usize, bytes: usize) -> bool {
        !self.is_quorum_short()
            || (self.quorum_space() == Space::Available
                && (ahead == 0 || !wal.is_large(2 * (ahead + bytes))))
    }
}

impl Replica {
    /// Samples the disk after a tick of `interval`, and acts on the result.
    pub(in crate::replica) fn tick_health(&self, interval: Duration) {
        let core = &mut *self.core.borrow_mut();
        let Some(wal) = &core.wal else { return };
        // With room, a proposal waits only for a segment or a manifest that is being written.
        let is_held_up = core.node.accepts_proposals()
            && self.proposals.borrow().waiting_bytes() > 0
            && !self.proposals.borrow().has_change()
            && !wal.is_short_of_space()
            && self.cluster.health.quorum_space() == Space::Available
            && !(self.cluster.health.is_quorum_short()
                && self.proposals.borrow().in_flight_bytes() > 0);
        // An entry waits for the disk only before its first slice, for the revision ceiling.
        let can_apply = core.to_apply.front().is_some_and(|next| next.begun.is_none())
            && self.state.borrow().is_loaded();
        let is_waiting = !core.writes.is_empty() || can_apply || is_held_up;
        let waiting_at = is_waiting.then(|| (wal.durable(), core.applied));
        self.disk.borrow_mut().tick(self.io.now(), interval, waiting_at);
        self.space(wal).relieve(&self.state.borrow());
        self.report_disk(core);
        self.update_quorum_room(core);
        let (stall, is_hung) = (self.disk.borrow().stall(), self.disk.borrow().health().is_hung);
        if is_hung && self.cluster.network.should_warn("hung disk") {
            let keyspace = &self.config.cluster.keyspace;
            tracing::warn!(keyspace, ?stall, "the disk completes no write; check the device");
        }
        let view = self.view.get();
        // A renewal is confirmed by a quorum, once everything that is committed is applied here.
        let can_renew = view.sole_voter
            || (core.node.has_heard_quorum(LEASE_QUORUM_TICKS)
                && (!is_hung || view.applied >= view.commit));
        self.lessor.borrow_mut().set_paused(!can_renew);
        if view.is_leader && !view.sole_voter {
            self.cluster.intake.note_caught_up();
            match is_hung {
                true => self.yield_for_stall(core, stall),
                false => self.yield_for_space(core),
            }
        }
        self.cluster.health.commit.set(view.commit);
    }

    /// Samples the free space, and tells the peers at once of any change in this member's health.
    pub(super) fn report_disk(&self, core: &mut Core) {
        let Some(wal) = &core.wal else { return };
        let health = {
            let mut disk = self.disk.borrow_mut();
            disk.note_space(self.io.now(), wal.is_short_of_space(), wal.admits_write(0));
            let fitting =
                wal.checkpoint_bytes_max().filter(|_| disk.health().room == Room::Exhausted);
            let needed = self.wanted_snapshot_bytes();
            DiskHealth { snapshot_bytes_max: fitting.unwrap_or(needed), ..disk.health() }
        };
        if self.cluster.health.told.replace(health) != health {
            core.node.set_reluctant(health.room >= Room::Short);
            self.send_status(core);
        }
    }

    /// The size of the largest snapshot that this member asks for because of its memory, or 0.
    fn wanted_snapshot_bytes(&self) -> u64 {
        if self.config.mode == Mode::Memory && !self.state.borrow().is_loaded() {
            return u64::MAX; // Only a snapshot can bring the keys back.
        }
        let wanted =
            self.cluster.intake.wanted_snapshot_bytes(self.memory.as_ref(), || self.io.now());
        if wanted.is_some() && self.cluster.network.should_warn("outgrown memory") {
            tracing::warn!(
                keyspace = self.config.cluster.keyspace,
                "stored-bytes" = self.state.borrow().stored_bytes(),
                "this member lacks the memory to catch up from the log, and waits for a snapshot \
                 that fits; if none comes, give it the memory limit of the others, or delete keys \
                 and compact through them"
            );
        }
        wanted.unwrap_or(0)
    }

    /// Whether the disk has stopped admitting writes since the peers were last told.
    pub(super) fn has_run_full(&self, core: &Core) -> bool {
        self.cluster.health.told.get().room < Room::Awaited
            && core.wal.as_ref().is_some_and(|wal| !wal.admits_write(0))
    }

    /// Derives `Health::quorum_space` from the statuses.
    pub(super) fn update_quorum_room(&self, core: &Core) {
        let voters = if core.node.is_leader() { self.ready_voters(core) } else { Vec::new() };
        let mut rooms: Vec<_> = voters.iter().map(|(_, disk)| disk.room).collect();
        rooms.sort_unstable();
        // The leader is one of the quorum. Without enough peers, the worst of them decides.
        let needed = (core.node.membership().voters.len() / 2).min(rooms.len());
        let room = rooms[..needed].last().copied().unwrap_or_default();
        let before = self.cluster.health.quorum_room.replace(room);
        if room < before {
            self.signals.turn.notify();
        }
        if room == Room::Exhausted && self.cluster.network.should_warn("full quorum") {
            tracing::warn!(
                keyspace = self.config.cluster.keyspace,
                "refusing writes: too many other members lack disk space; free some there, or \
                 delete keys and compact"
            );
        }
    }

    /// What `peer` has last told of its disk.
    pub(super) fn disk_of(&self, peer: MemberId) -> DiskHealth {
        self.cluster.peer_status(peer, |status| status.disk).unwrap_or_default()
    }

    /// The other voters that are connected and hold all that they have acknowledged.
    pub(super) fn ready_voters(&self, core: &Core) -> Vec<(MemberId, DiskHealth)> {
        let voters = core.node.membership().voters.iter().map(|id| MemberId(*id));
        let connected = voters.filter(|id| self.cluster.network.active_since(*id).is_some());
        let disk_of = |id| {
            if !self.cluster.network.protocol(id).sends_status() {
                return Some(DiskHealth::default());
            }
            self.cluster.peer_status(id, |it| (!it.report.is_recovering).then_some(it.disk))?
        };
        connected.filter_map(|id| Some((id, disk_of(id)?))).collect()
    }

    /// The best voter that has the log up to `index`, if a quorum of the others `is_healthier`.
    fn successor(
        &self,
        core: &Core,
        index: u64,
        is_healthier: impl Fn(MemberId, DiskHealth) -> bool,
    ) -> Option<MemberId> {
        let mut voters = self.ready_voters(core);
        voters.retain(|(id, disk)| is_healthier(*id, *disk));
        if voters.len() <= core.node.membership().voters.len() / 2 {
            return None;
        }
        voters.retain(|(id, _)| core.node.matched(id.0) >= Some(index));
        self.fittest(core, voters)
    }

    /// Whether the disk of `peer` has not hung for `span`, whatever it did earlier.
    fn has_worked_for(&self, peer: MemberId, span: Duration) -> bool {
        let hung_at = self.cluster.peers.borrow().get(&peer).and_then(|it| it.hung_at);
        !self.disk_of(peer).is_hung && hung_at.is_none_or(|at| self.io.now().since(at) >= span)
    }

    /// Of `voters`, the one with a disk that works and has room, and then with the longest log.
    pub(super) fn fittest(
        &self,
        core: &Core,
        voters: Vec<(MemberId, DiskHealth)>,
    ) -> Option<MemberId> {
        let rank = |(id, disk): (MemberId, DiskHealth)| {
            let faults = (disk.stall >= self.config.election_timeout(), disk.room);
            Some((std::cmp::Reverse(faults), core.node.matched(id.0)?, id))
        };
        voters.into_iter().filter_map(rank).max().map(|(.., id)| id)
    }

    fn yield_for_stall(&self, core: &mut Core, stall: Duration) {
        if planted::is(Planted::HungLeaderStays) {
            return;
        }
        // An entry that is durable there and not here is proof, even if the peer tells nothing.
        let status = core.node.status();
        let index = self.cluster.health.commit.get().max(status.last.min(status.persisted + 1));
        let is_overdue = stall >= self.config.election_timeout() * DISK_RECOVERY_TIMEOUTS;
        let is_healthier = |id, disk: DiskHealth| {
            disk.stall <= stall / 2 || (is_overdue && self.has_worked_for(id, stall / 2))
        };
        let Some(to) = self.successor(core, index, is_healthier) else { return };
        match self.since_yielded(core) {
            Some(time) if time < self.config.election_timeout() / 2 => {}
            Some(time) if time < stall => {
                let keyspace = &self.config.cluster.keyspace;
                tracing::warn!(keyspace, "stepping down as the leader: the disk hangs");
                core.node.step_down();
                self.signals.turn.notify();
            }
            _ => self.yield_to(core, to, "the disk hangs"),
        }
    }

    fn yield_for_space(&self, core: &mut Core) {
        let timeout = self.config.election_timeout();
        let good_enough = match self.disk.borrow().room(self.io.now()) {
            (Room::Exhausted, _) => Room::Short,
            (Room::Awaited, _) => Room::Ample,
            // A checkpoint often ends a shortage before any write has to wait.
            (Room::Short, lasted) if lasted >= timeout / 2 => Room::Ample,
            _ => return,
        };
        if self.since_yielded(core).is_some_and(|time| time < timeout * HAND_OVER_RETRY_TIMEOUTS) {
            return;
        }
        let is_healthier = |id, disk: DiskHealth| {
            disk.room <= good_enough
                && (disk.stall < timeout
                    || self.has_worked_for(id, timeout * DISK_RECOVERY_TIMEOUTS))
        };
        if let Some(to) = self.successor(core, self.cluster.health.commit.get(), is_healthier) {
            self.yield_to(core, to, "the disk is full");
        }
    }

    /// The time since this leader began a hand-over in its current term.
    fn since_yielded(&self, core: &Core) -> Option<Duration> {
        let (term, at) = self.cluster.health.yielded.get();
        (term == core.node.term()).then(|| self.io.now().since(at))
    }

    fn yield_to(&self, core: &mut Core, to: MemberId, cause: &str) {
        let keyspace = &self.config.cluster.keyspace;
        tracing::warn!(keyspace, "successor-id" = %to, "handing over leadership: {cause}");
        self.cluster.health.yielded.set((core.node.term(), self.io.now()));
        self.cluster.count(|counters| counters.disk_hand_overs += 1);
        core.node.transfer_leadership(to.0);
        self.signals.turn.notify();
    }
}
