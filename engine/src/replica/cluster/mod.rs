//! The modules that a replica needs only if it has peers.
//!
//! As in the parent module, a *part* makes decisions and cannot reach the replica. Its *wiring*
//! gathers the facts and acts on the decisions.
//!
//! | part | decides | its wiring |
//! |---|---|---|
//! | `fallout` | whether a follower is stuck behind its leader | this file |
//! | `clocks` | whether a peer's wall clock has drifted | this file |
//! | `commit` | when an idle member stores its commit index | `inbox` |
//! | `jump` | when a restored store's term and revision move ahead | `duties` |
//! | `hashes` | which member is corrupt | `inbox` |
//! | `log_lines` | which of etcd's log lines tell a change | `leadership`, `members` |
//!
//! | other wiring | job |
//! |---|---|
//! | `inbox` | passes frames from peers to Raft, and sends Raft's messages and the status |
//! | `forward` | forwards proposals from a follower to the leader |
//! | `members` | checks and applies membership changes, and saves the file `members` |
//! | `duties` | proposes the leader's own commands |
//! | `leadership` | handles fast failover, leadership transfer and this member's removal |
//! | `leases`, `renewals` | pass requests to the `lessor`, and pipeline a keep-alive stream |
//! | `catch_up` | sends old entries or a snapshot to a follower that is behind |
//! | `snapshot` | receives and installs such a snapshot on the follower |
//! | `mixed` | runs this member in a cluster with etcd members |
//!
//! Outside `mixed`, the modules ask `LogFormat` and `Protocol` what a mixed cluster allows.

mod catch_up;
mod clocks;
mod commit;
mod duties;
mod fallout;
mod forward;
mod hashes;
mod inbox;
mod jump;
mod leadership;
mod leases;
pub(super) mod log_lines;
mod members;
mod mixed;
mod renewals;
mod snapshot;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_consensus::Report;
use ringbolt_io::local::{Notify, Promise};
use ringbolt_io::{Io, MonoTime, WallTime};

use super::capacity::intake::Intake;
use super::disk::health::Health;
use super::disk::latency::Recent;
use super::history::histories::Histories;
use super::turn::{Core, View};
use super::{Replica, ReplicaConfig};
use crate::error::Reason;
use crate::limits::{DETECTOR_WRITE_TIME_DIVISOR, PEER_STATUS_INTERVAL};
use crate::peer::frame::Status;
use crate::peer::{Network, Pace, PeerStatus, Watched};
use crate::state::State;
use crate::store::member_record::MemberRecord;
use crate::types::MemberId;

pub(super) use hashes::Hashes;
pub(super) use inbox::is_blank;
pub use leases::between_entries;
pub(super) use members::{has_saved_list, raft_membership, warn_if_even};
pub use mixed::{MixedStatus, NotFinished};
pub use renewals::Renewals;
pub(super) use snapshot::Offer;
pub(super) use snapshot::disk_room::DiskRoom;

/// What a replica knows about its cluster, apart from Raft's own state.
pub(super) struct Cluster {
    pub(super) network: Rc<Network>,
    pub(super) record: MemberRecord,
    pub(super) histories: RefCell<Histories>,
    pub(super) health: Health,
    pub(super) intake: Intake,
    fallout: fallout::Fallout,
    pub(super) commit: commit::CommitRecord,
    pub(super) mixed: mixed::Mixed,
    /// The size of the files that are set aside.
    pub(super) set_aside_bytes: Cell<u64>,
    pub(super) peers: RefCell<BTreeMap<MemberId, PeerState>>,
    /// The size of the largest entry that this member and all known peers can store.
    pub(super) entry_bytes_max: Cell<usize>,
    status_sent: Cell<MonoTime>,
    /// Counts the lease requests that the leader is serving for peers: each holds a clone.
    lease_tasks: Rc<()>,
    /// Counts the unanswered keep-alives of all streams: each holds a clone.
    renewals: Rc<()>,
    pub(super) is_removed: Cell<bool>,
    removal_waiters: RefCell<Vec<Promise<()>>>,
    /// Set if the member list must be announced at the end of the turn.
    pub(super) members_changed: Cell<bool>,
    pub(super) counters: RefCell<Counters>,
    pub(super) duty_due: Notify,
    pub(super) jump: jump::PendingJump,
    pub(super) failover: leadership::Failover,
    /// The ticks since this member last knew a leader.
    leaderless_ticks: Cell<u32>,
}

/// The events that `Status` counts.
#[derive(Default)]
pub(super) struct Counters {
    /// The last leader seen, and its term.
    leader: (u64, u64),
    pub(super) leader_changes: u64,
    pub(super) snapshots_installed: u64,
    pub(super) late_heartbeats: u64,
    pub(super) learners_promoted: u64,
    pub(super) disk_hand_overs: u64,
}

#[derive(Default)]
pub(super) struct PeerState {
    /// The peer's latest status frame.
    pub(super) status: Option<Status>,
    /// When that status arrived, and this member's commit index at that time.
    pub(super) status_arrival: (MonoTime, u64),
    pub(super) round_trips: Recent,
    clock: clocks::PeerClock,
    /// When its disk was last known to hang.
    pub(super) hung_at: Option<MonoTime>,
    /// The version of the member list that the peer has saved to its file. It is also taken from a
    /// status that arrives before this member knows that list.
    pub(super) saved_version: u64,
    /// The peer's process id and the sequence number of the last command that it forwarded, to skip
    /// duplicates.
    forwarded: (u64, u64),
    /// Set while old entries or a snapshot are being read for the peer.
    is_catching_up: bool,
}

impl Cluster {
    pub(super) fn new(network: Rc<Network>, record: MemberRecord, histories: Histories) -> Cluster {
        Cluster {
            network,
            record,
            histories: RefCell::new(histories),
            health: Health::default(),
            intake: Intake::default(),
            fallout: fallout::Fallout::default(),
            commit: commit::CommitRecord::default(),
            mixed: mixed::Mixed::default(),
            set_aside_bytes: Cell::new(0),
            peers: RefCell::default(),
            entry_bytes_max: Cell::new(usize::MAX),
            status_sent: Cell::default(),
            lease_tasks: Rc::default(),
            renewals: Rc::default(),
            is_removed: Cell::new(false),
            removal_waiters: RefCell::default(),
            members_changed: Cell::new(false),
            counters: RefCell::default(),
            duty_due: Notify::default(),
            jump: jump::PendingJump::default(),
            failover: leadership::Failover::default(),
            leaderless_ticks: Cell::new(0),
        }
    }

    /// Checks a peer's wall clock for drift. `peer` is the time in its response to a request sent
    /// at `asked`, if it has sent one. All keyspaces of a process have the same clock, so only the
    /// one that `is_default` warns.
    fn compare_clock(
        &self,
        io: &Io,
        id: MemberId,
        asked: MonoTime,
        peer: WallTime,
        is_default: bool,
    ) {
        let mut peers = self.peers.borrow_mut();
        let Some(clock) = peers.get_mut(&id).map(|it| &mut it.clock) else { return };
        let reading = clocks::Reading { asked, peer, own: io.wall(), now: io.now() };
        let Some(drift_s) = clock.observe(reading).filter(|_| is_default) else { return };
        let direction = if drift_s > 0.0 { "ahead of" } else { "behind" };
        tracing::warn!(
            "remote-peer-id" = %id,
            "remote-peer-name" = self.record.get().members.get(id).map_or("", |it| &it.name),
            "clock-drift" = format!("{:.3}s", drift_s.abs()),
            "high clock drift: the peer's clock is {direction} this member's. Certificates, tokens \
             and restores to a time depend on these clocks; check the time synchronization of both \
             machines"
        );
    }

    /// Begins the first election at once if the `other_voters` are all linked, and no voter has
    /// ever had a leader. Returns whether it has. If other hosts can reach this member, the
    /// election timeout stays in force, so that a cluster there that counts it as a member has time
    /// to dial it.
    pub(super) fn begin_first_election(
        &self,
        config: &ReplicaConfig,
        own: Report,
        other_voters: &[MemberId],
        now: MonoTime,
    ) -> bool {
        let is_new = |report: Report| report.term <= 1 && !report.is_recovering;
        let is_ready = |id: &MemberId| {
            self.network.has_link(*id) && self.peer_status(*id, |it| it.report).is_some_and(is_new)
        };
        let is_due =
            !config.cluster.is_reachable && is_new(own) && other_voters.iter().all(is_ready);
        if is_due {
            self.failover.begin(now, config.election_timeout());
        }
        is_due
    }

    /// Tells the failure detector which leader to watch. A member watches its leader only if it
    /// could take part in a quick election.
    fn update_detector(&self, config: &ReplicaConfig, view: View, core: &Core) {
        let (leader, election) = (MemberId(view.leader), config.election_timeout());
        let is_voting = !view.is_leader && !view.is_learner && !view.is_recovering;
        // An idle member keeps its last measurements, so a few slow writes must not decide.
        let write_time = core.write_times.least().unwrap_or_default();
        let is_disk_quick =
            !self.health.told().is_hung && write_time <= election / DETECTOR_WRITE_TIME_DIVISOR;
        let is_on = config.cluster.detects_lost_machines && !self.network.admits_etcd();
        let round_trip = self.peers.borrow().get(&leader).and_then(|it| it.round_trips.least());
        let pace = round_trip
            .filter(|_| is_on && is_voting && is_disk_quick)
            .and_then(|round_trip| Pace::new(config.heartbeat_interval, election, round_trip));
        self.network.detector.watch(pace.map(|pace| Watched { leader, term: view.term, pace }));
    }

    #[inline]
    fn has_fallen_out(&self, view: &Cell<View>) -> bool {
        self.fallout.is_out(|| view.get().applied) && self.follows(view.get())
    }

    /// FO1: whether another member leads. A member that has given up on etcd's snapshot ignores the
    /// heartbeats, and so knows no leader, although there is one.
    fn follows(&self, view: View) -> bool {
        !view.is_leader && (view.leader != 0 || self.mixed.refuses_snapshots())
    }

    /// Lets `fallout` judge the last tick, and logs a change.
    fn tick_fallout(&self, config: &ReplicaConfig, view: View, state: &State, is_serving: bool) {
        let (keyspace, applied) = (&config.cluster.keyspace, view.applied);
        let change = self.fallout.tick(fallout::Facts {
            applied,
            is_applying: state.is_applying(),
            has_given_up: is_serving && self.mixed.refuses_snapshots(),
            interval: if self.follows(view) { config.heartbeat_interval } else { Duration::ZERO },
            // After this time, a linearizable read has timed out anyway.
            patience: config.request_timeout(),
        });
        match change {
            Some(true) => tracing::warn!(
                keyspace,
                applied,
                "this member has stopped applying the cluster's writes, and sends its watchers and \
                 readers to the other members; find the cause with: ringbolt-admin status"
            ),
            Some(false) => tracing::info!(keyspace, applied, "this member applies writes again"),
            None => {}
        }
    }

    /// How many committed entries a peer has not applied, according to its latest status.
    ///
    /// Under load, a status is out of date long before the next one arrives. So a recent status is
    /// compared with the commit index at its arrival. Only a silent peer falls behind `commit`.
    fn peer_lag(&self, id: MemberId, commit: u64, now: MonoTime) -> Option<u64> {
        let (arrived, commit_then) = self.peers.borrow().get(&id)?.status_arrival;
        let is_recent = now.since(arrived) <= PEER_STATUS_INTERVAL * 2;
        let commit = if is_recent { commit_then } else { commit };
        self.peer_status(id, |status| commit.saturating_sub(status.applied.0))
    }

    /// Reads one value of a peer's latest status.
    fn peer_status<T>(&self, id: MemberId, read: impl FnOnce(&Status) -> T) -> Option<T> {
        self.peers.borrow().get(&id)?.status.as_ref().map(read)
    }
}

impl Replica {
    /// The state of every other member.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        let core = self.core.borrow();
        // Report no drift for a disconnected peer, because the last reading says nothing about it.
        let drift_s = |id: MemberId| {
            self.cluster.network.active_since(id)?;
            Some(self.cluster.peers.borrow().get(&id)?.clock.drift_s)
        };
        let commit = self.view.get().commit;
        let lag = |id: MemberId| {
            // etcd sends no status. A new leader's index for a peer is 0 until the peer answers.
            let matched = core.node.matched(id.0).filter(|index| *index > 0);
            let in_log = matched.map(|index| commit.saturating_sub(index));
            self.cluster.peer_lag(id, commit, self.io.now()).or(in_log)
        };
        let status = |id: MemberId| PeerStatus {
            lag: lag(id),
            matched: core.node.matched(id.0),
            clock_drift_s: drift_s(id).unwrap_or(0.0),
            ..self.cluster.network.status(id)
        };
        self.peer_ids().into_iter().map(status).collect()
    }

    /// Why this member's clients should move to another one, if they should: it has stopped its
    /// store, or it is stuck behind its leader. Linearizable reads then fail at once.
    #[inline]
    #[must_use]
    pub fn fallen_out(&self) -> Option<Reason> {
        if self.lifecycle.is_gone() {
            return Some(Reason::DirectoryGone);
        }
        self.cluster.has_fallen_out(&self.view).then_some(Reason::FallenOut)
    }

    fn peer_ids(&self) -> Vec<MemberId> {
        let members = self.members();
        members.iter().map(|member| member.id).filter(|id| *id != self.identity.member_id).collect()
    }

    /// Spawns a task that ends when the replica closes.
    fn spawn<F>(&self, name: &'static str, task: impl FnOnce(Rc<Replica>) -> F)
    where
        F: Future<Output = ()> + 'static,
    {
        if let Some(replica) = self.this.upgrade() {
            self.cluster.network.spawn(name, task(replica));
        }
    }
}
