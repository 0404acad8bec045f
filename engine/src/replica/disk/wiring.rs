//! Keeps the members informed of each other's disks, and reacts when one hangs, fills or is gone.
//!
//! At every tick, this module samples this member's disk and reports any change to the peers. It
//! passes their reports to `health`, `latency` and `checkpoint_queue`, and carries out their
//! decisions, for example by handing over leadership.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::local::Notify;

use super::gone;
use super::health::{self, Facts, Voter, Yield};
use super::latency::{self, Follower};
use crate::error::Reason;
use crate::limits::{DIRECTORY_GONE_LOG_INTERVAL, DISK_MEMORY_TIMEOUTS, LEASE_QUORUM_TICKS};
use crate::peer;
use crate::peer::frame::{DiskHealth, Room};
use crate::replica::checkpoint_queue::{Place, place};
use crate::replica::cluster::DiskRoom;
use crate::replica::turn::Core;
use crate::replica::{Mode, Replica};
use crate::types::MemberId;

impl Replica {
    /// Samples the disk after a tick of `interval`, and acts on the result.
    pub(in crate::replica) fn tick_health(&self, interval: Duration) {
        let core = &mut *self.core.borrow_mut();
        let Some(wal) = &core.wal else { return };
        // Whether proposals wait for the disk. If there is space, a proposal waits only for a
        // segment or a manifest that is being written.
        let is_held_up = core.node.accepts_proposals()
            && self.proposals.borrow().waiting_bytes() > 0
            && !self.proposals.borrow().has_change()
            && !wal.is_short_of_space()
            && self.cluster.health.quorum_room() < Room::Awaited
            && !(self.cluster.health.is_quorum_short()
                && self.proposals.borrow().in_flight_bytes() > 0);
        // A committed entry can wait for the disk only before its first slice, while the revision
        // ceiling is being raised.
        let can_apply = core.apply.queue.front().is_some_and(|next| next.begun.is_none())
            && self.state.borrow().is_loaded();
        let is_waiting = !core.writes.is_empty() || can_apply || is_held_up;
        let waiting_at = is_waiting.then(|| (wal.durable(), core.apply.index));
        self.disk.borrow_mut().tick(self.io.now(), interval, waiting_at);
        self.space(wal).relieve(&self.state.borrow(), self.cluster.health.is_needed());
        if !core.node.is_leader() {
            self.checkpointer.loan.forgive();
        }
        self.report_disk(core);
        self.update_quorum_room(core);
        let (stall, is_hung) = (self.disk.borrow().stall(), self.disk.borrow().health().is_hung);
        if is_hung && self.cluster.network.should_warn("hung disk") {
            let keyspace = &self.config.cluster.keyspace;
            tracing::warn!(keyspace, ?stall, "the disk completes no write; check the device");
        }
        let view = self.view.get();
        // Pause the lease clock unless renewals can be answered. That takes a quorum's
        // confirmation, and all committed entries applied here.
        let can_renew = view.sole_voter
            || (core.node.can_confirm(LEASE_QUORUM_TICKS)
                && (!is_hung || view.applied >= view.commit));
        self.lessor.borrow_mut().set_paused(!can_renew);
        if view.is_leader && !view.sole_voter {
            self.cluster.intake.note_caught_up();
            self.yield_if_unfit(core);
        }
        self.cluster.health.note_commit(view.commit);
    }

    /// Samples the free space, and tells the peers at once of any change in this member's health.
    pub(in crate::replica) fn report_disk(&self, core: &mut Core) {
        let Some(wal) = &core.wal else { return };
        self.space(wal).update(self.io.now(), self.proposals.borrow().first());
        let health = {
            let disk = self.disk.borrow();
            let room = DiskRoom {
                config: &self.config,
                wal,
                checkpointer: &self.checkpointer,
                health: &self.cluster.health,
                is_mixed: self.is_mixed(),
            };
            let is_exhausted = disk.health().room == Room::Exhausted;
            let fitting = is_exhausted.then(|| room.snapshot_bytes_max()).flatten();
            let needed = self.wanted_snapshot_bytes();
            DiskHealth {
                snapshot_bytes_max: fitting.unwrap_or(needed),
                checkpoint: self.checkpointer.phase(),
                ..disk.health()
            }
        };
        let is_short = health.room >= Room::Short;
        // If files cannot be created for another reason than space, report a hung disk. The peers
        // would report a lack of room to their clients as a full disk.
        let health = match is_short && wal.fault().is_some() {
            true => DiskHealth {
                stall: self.config.election_timeout() * DISK_MEMORY_TIMEOUTS,
                is_hung: true,
                checkpoint: health.checkpoint,
                ..DiskHealth::default()
            },
            false => health,
        };
        if self.cluster.health.must_tell(health) {
            core.node.set_reluctant(is_short);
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

    /// Updates what depends on the voters' disks: `Health::quorum_room`, this member's position in
    /// the checkpoint queue, and whether followers may commit ahead of the leader.
    pub(in crate::replica) fn update_quorum_room(&self, core: &mut Core) {
        let (ready, own) = (self.ready_voters(core), self.identity.member_id);
        // Let followers commit ahead of the leader only if all ready followers can store entries.
        // If one follower fails, reads must wait until another has stored what the leader has
        // announced.
        let can_store = ready.iter().all(|it| !it.disk.is_hung && it.disk.room < Room::Short);
        core.node.allow_shortcuts(can_store && !self.is_mixed());
        let followers = ready.iter().filter_map(|voter| {
            let peers = self.cluster.peers.borrow();
            let peer = peers.get(&voter.id)?;
            let disk_lag =
                peer.status.as_ref()?.write_time.saturating_sub(core.write_times.median());
            Some(Follower { id: voter.id.0, round_trip: peer.round_trips.median(), disk_lag })
        });
        core.node.withhold_from(latency::withheld_from(&followers.collect::<Vec<_>>()));
        let all = &core.node.membership().voters;
        self.checkpointer.set_place(match all.contains(&own.0) {
            true => place(own, all.len(), ready.iter().map(|voter| (voter.id, voter.disk))),
            false => Place::default(),
        });
        let health = &self.cluster.health;
        health.note_need(all.contains(&own.0), &ready, all.len());
        health.note_disks(&ready, all.len());
        let voters = if core.node.is_leader() { ready } else { Vec::new() };
        if health.note_voters(&voters, all.len()) {
            self.signals.turn.notify();
        }
        if health.quorum_room() == Room::Exhausted
            && self.cluster.network.should_warn("full quorum")
        {
            tracing::warn!(
                keyspace = self.config.cluster.keyspace,
                "refusing writes: too many other members lack disk space; free some there, or \
                 delete keys and compact"
            );
        }
    }

    /// The other voters that are connected and still hold all log entries that they have
    /// acknowledged.
    pub(super) fn ready_voters(&self, core: &Core) -> Vec<Voter> {
        let (network, peers) = (&self.cluster.network, self.cluster.peers.borrow());
        let ready = |id| {
            network.active_since(id)?;
            let peer = peers.get(&id);
            let disk = match network.protocol(id).sends_status() {
                true => peer?.status.as_ref().filter(|it| !it.report.is_recovering)?.disk,
                false => DiskHealth::default(),
            };
            let hung_at = peer.and_then(|it| it.hung_at);
            Some(Voter { id, disk, hung_at, matched: core.node.matched(id.0) })
        };
        core.node.membership().voters.iter().filter_map(|id| ready(MemberId(*id))).collect()
    }

    /// The best successor, if this member leads.
    pub(in crate::replica) fn fittest(&self, core: &Core) -> Option<MemberId> {
        let voters = core.node.is_leader().then(|| self.ready_voters(core))?;
        health::fittest(voters, self.config.election_timeout())
    }

    fn yield_if_unfit(&self, core: &mut Core) {
        let facts = Facts {
            raft: core.node.status(),
            disk: &self.disk.borrow(),
            ready: &self.ready_voters(core),
            voters_count: core.node.membership().voters.len(),
            election_timeout: self.config.election_timeout(),
            clock: &|| self.io.now(),
        };
        let keyspace = &self.config.cluster.keyspace;
        match self.cluster.health.judge(&facts) {
            None => return,
            Some(Yield::StepDown) => {
                tracing::warn!(keyspace, "stepping down as the leader: the disk hangs");
                core.node.step_down();
            }
            Some(Yield::To(to, cause)) => {
                let fault = core.wal.as_ref().and_then(|wal| wal.fault());
                let cause = fault.map_or(cause.into(), |it| format!("cannot create a file: {it}"));
                tracing::warn!(keyspace, "successor-id" = %to, "handing over leadership: {cause}");
                self.cluster.counters.borrow_mut().disk_hand_overs += 1;
                core.node.transfer_leadership(to.0);
            }
        }
        self.signals.turn.notify();
    }

    /// Takes the member out of service for as long as its directory is gone. See `gone`.
    pub(in crate::replica) async fn watch_directory(self: Rc<Self>) {
        let Some(wal) = self.wal() else { return };
        let (keyspace, network) = (&self.config.cluster.keyspace, &self.cluster.network);
        let refuse_pending = || {
            self.proposals.borrow_mut().fail_all(&Reason::DirectoryGone.into());
            self.reads.borrow_mut().fail_all(&Reason::DirectoryGone.into());
            self.signals.turn.notify();
        };
        while !self.lifecycle.has_failed() {
            let missing = match self.directory.await_proof(&self.io, &wal).await {
                _ if self.lifecycle.has_failed() => return,
                Ok(missing) => missing,
                Err(failure) => {
                    self.lifecycle.fail_in_log(failure.to_string());
                    return self.stop(failure.to_string());
                }
            };
            let log = || gone::log(&self.config, &missing, self.state().mvcc.revision());
            self.lifecycle.note_gone();
            (self.config.on_directory_gone)(true);
            refuse_pending();
            log();
            if let Some(successor) = self.hand_over().await {
                tracing::info!(keyspace, "successor-id" = %successor, "handed over leadership");
            }
            // To its peers, the member is cut off from here on. That needs no support from them,
            // and no leader can offer a snapshot to replace the state.
            peer::pause(network, "the data directory was deleted or moved");
            forget_leader(&self.core, &self.signals.turn);
            refuse_pending();

            let mut back = std::pin::pin!(self.directory.await_return(&self.io));
            while self.io.timeout(DIRECTORY_GONE_LOG_INTERVAL, &mut back).await.is_none() {
                log();
            }

            tracing::info!(keyspace, "the data directory is back; this member resumes");
            {
                let Core { node, campaign, .. } = &mut *self.core.borrow_mut();
                node.set_retired(false);
                *campaign = node.is_sole_voter();
            }
            network.is_paused.set(false);
            (self.config.on_directory_gone)(false);
            self.lifecycle.note_back();
            self.signals.turn.notify();
        }
    }
}

/// Keeps a member without its directory from leading, following or campaigning.
pub(in crate::replica) fn forget_leader(core: &RefCell<Core>, turn: &Notify) {
    let node = &mut core.borrow_mut().node;
    node.set_retired(true);
    node.step_down();
    node.report_lost(node.status().leader);
    turn.notify();
}
