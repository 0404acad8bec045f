//! Connects the replica's loop to its peers.
//!
//! Before each Raft step, this module takes the frames and link events that have arrived. It passes
//! Raft's messages to the step, without the entries that this member has no room for, and handles
//! the other frames itself. After the step, it sends Raft's messages. It also sends this member's
//! *status*, which tells the peers about its log, its disk and its limits.

use ringbolt_consensus::{Inputs, Loss, Message, MessageKind};
use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

use super::members::has_saved_list;
use crate::limits::{
    COMMIT_REST_TICKS, PEER_STATUS_INTERVAL, RAFT_LOG_FOLLOWER_DIVISOR, REVISIONS_UNKNOWN_MAX,
    WAL_RECORD_BYTES_MAX,
};
use crate::peer::frame::{Frame, Refusal, Room, Status};
use crate::peer::{Event, LinkEnd, Network, Standing, await_loss};
use crate::replica::capacity::intake::{Facts, follower_bytes, log_bytes_max};
use crate::replica::disk::space::wal_bytes;
use crate::replica::lessor::Question;
use crate::replica::proposals::Source;
use crate::replica::turn::{Core, View};
use crate::replica::{Mode, Observation, Replica};
use crate::state::{Command, FORMAT_LEVEL};
use crate::store::storage;
use crate::types::{MemberId, Revision};
use crate::wal::{BLOCK_BYTES, Batch};

impl Replica {
    /// Handles the peers' events, and adds their Raft messages to `inputs`. An event that acts on
    /// the Raft node at once must not overtake a message that waits for the step, so it is left for
    /// the next turn.
    pub(in crate::replica) fn receive(&self, core: &mut Core, inputs: &mut Inputs, now: MonoTime) {
        let is_independent = |event: &Event| {
            matches!(event, Event::Frame(Frame::Raft(_) | Frame::Forward(..)) | Event::Etcd(_))
        };
        let (network, mut ahead) = (&self.cluster.network, 0);
        while let Some((from, event)) =
            network.pop_if(|event| inputs.messages.is_empty() || is_independent(event))
        {
            match event {
                Event::Frame(Frame::Raft(mut message)) => {
                    (message.from, message.to) = (from.0, self.identity.member_id.0);
                    if self.is_from_own_history(&message)
                        && self.admit_message(core, &mut message, ahead)
                    {
                        ahead += wal_bytes(&message.entries);
                        inputs.messages.push(message);
                    }
                }
                Event::Frame(frame) => self.receive_frame(core, from, frame, now),
                Event::Connected(run, claim) => {
                    if !self.receive_claim(core, from, run, claim) {
                        continue;
                    }
                    network.send(from, &Frame::Status(self.own_status(core)));
                    core.node.report_connected(from.0);
                    self.resume_forwarding(core, from);
                }
                Event::Disconnected(end) => {
                    if core.node.report_disconnected(from.0) {
                        network.spawn("peer-loss", await_loss(network.clone(), from, end));
                    }
                }
                Event::Lost => {
                    if core.node.report_lost(from.0) {
                        self.cluster.failover.begin(self.io.now(), self.config.election_timeout());
                    }
                }
                Event::Refused(refusal, claim) => self.on_refusal(core, from, refusal, claim),
                // Ignore this while there is a leader, which knows by itself what the peer has
                // acknowledged.
                Event::Outrun(_) if self.has_leader() => {}
                Event::Outrun(held) => {
                    self.cluster.histories.borrow_mut().note_outrun(from, held);
                    network.disconnect(from, LinkEnd::Rejected, "a copy of it has more entries");
                }
                Event::Etcd(event) => {
                    self.receive_from_etcd(core, (from, event), inputs, &mut ahead)
                }
            }
        }
    }

    fn receive_frame(&self, core: &mut Core, from: MemberId, frame: Frame, now: MonoTime) {
        match frame {
            Frame::Status(status) => self.receive_status(core, from, status),
            Frame::Refusal(refusal @ (Refusal::Foreign | Refusal::WentBack), _, claim) => {
                self.on_refusal(core, from, refusal, claim);
            }
            // Drop frames that were queued before the peer's link was closed for having another
            // history.
            _ if self.cluster.histories.borrow().run_of(from).is_none() => {}
            Frame::Echo(sent_ns, clock) => {
                let took = now.since(MonoTime(sent_ns));
                if let Some(peer) = self.cluster.peers.borrow_mut().get_mut(&from) {
                    peer.round_trips.push(took);
                }
                self.observe(&Observation::RoundTrip { peer: from, took });
                let is_default = !self.follows_default();
                self.cluster.compare_clock(&self.io, from, MonoTime(sent_ns), clock, is_default);
            }
            // Only a follower adopts a peer's list; a leader gets it from its own log. A deposed
            // leader that took a newer list could count old acknowledgements as a quorum of it.
            Frame::Members(members)
                if members.version > self.members().version
                    && !core.node.is_leader()
                    && self.cluster.record.log_format().may_adopt_members() =>
            {
                self.learn_members(core, &members);
            }
            Frame::Forward(term, commands) => self.receive_forwarded(core, from, term, commands),
            Frame::Rejected(request, reason) => self.proposals.borrow_mut().reject(request, reason),
            Frame::LeaseRequest { request, lease, renews, term } => {
                let confirmed = term.filter(|term| core.node.is_confirmed_by(from.0, *term));
                self.serve_lease_request(from, request, Question { id: lease, renews, confirmed });
            }
            Frame::LeaseResponse(request, ttl_s) => {
                if let Some(promise) = self.lessor.borrow_mut().take_asker(request) {
                    promise.fulfil(ttl_s);
                }
            }
            _ => {}
        }
    }

    /// Whether to step a message. Drops the entries of an append that this member cannot store now;
    /// the leader sends them again. `ahead` bytes of this turn's entries are not appended yet.
    pub(super) fn admit_message(&self, core: &Core, message: &mut Message, ahead: usize) -> bool {
        if matches!(message.kind, MessageKind::Vote | MessageKind::PreVote) {
            return !self.members().is_removed(MemberId(message.from));
        }
        let Some(wal) = core.wal.as_ref().filter(|_| !message.entries.is_empty()) else {
            return true;
        };
        let largest = message.entries.iter().map(|entry| entry.data.len()).max().unwrap_or(0);
        let is_too_large = largest > wal.entry_bytes_max();
        if is_too_large && largest < WAL_RECORD_BYTES_MAX {
            // The limit is fixed when the WAL is opened, so raising it takes a restart.
            self.cluster.record.raise_entry_limit(largest as u64, format!(
                "the leader sent an entry of {largest} bytes, above this member's limit; start it \
                 again, with the --max-request-bytes of the other members"
            ));
        }
        let facts = Facts {
            config: &self.config,
            state: &self.state.borrow(),
            memory: self.memory.as_ref(),
            clock: &|| self.io.now(),
            log_bytes: core.node.log_bytes(),
            is_applying: core.apply.index < core.node.hard_state().commit,
            is_mixed: self.is_mixed(),
        };
        if is_too_large || self.cluster.intake.lacks_memory(&facts, message, ahead) {
            message.entries.clear();
        } else {
            let is_needed = self.cluster.health.is_needed();
            self.space(wal).limit_entries(facts.state, &mut message.entries, ahead, is_needed);
        }
        true
    }

    fn receive_status(&self, core: &mut Core, from: MemberId, status: Status) {
        if !self.receive_claim(core, from, status.report.run, status.claim) {
            return;
        }
        let (network, version) = (&self.cluster.network, self.members().version);
        network.reply(from, status.report.run, &Frame::Echo(status.sent_ns, self.io.wall()));
        if status.has_met_etcd == Some(true) {
            self.on_etcd_met();
        }
        if status.members_version < version {
            network.send(from, &Frame::Members(self.members().clone()));
        }
        let Status { report, applied, .. } = status;
        if from.0 == self.view.get().leader {
            self.cluster.fallout.note_leader(applied.0);
        }
        let is_current = status.members_version == version && self.members().get(from).is_some();
        let saved_version = (!status.is_list_unsaved).then_some(status.members_version);
        // Track a peer in a mixed cluster even if its member list is outdated. It gets the list
        // only from the log, so it must be caught up first.
        if status.has_met_etcd.is_some() && self.members().get(from).is_some() {
            self.cluster.peers.borrow_mut().entry(from).or_default();
        }
        if is_current {
            let mut peers = self.cluster.peers.borrow_mut();
            let peer = peers.entry(from).or_default();
            peer.status_arrival = (self.io.now(), self.view.get().commit);
            if peer.status.replace(status).is_some_and(|before| before.disk.is_hung) {
                peer.hung_at = Some(self.io.now());
            }
        }
        if let Some(peer) = self.cluster.peers.borrow_mut().get_mut(&from) {
            peer.saved_version = saved_version.unwrap_or(peer.saved_version);
        }
        if !is_current {
            return;
        }
        core.node.receive_report(from.0, report);
        self.update_limits(core);
        self.update_quorum_room(core);
        if report.term == core.node.term() && !report.is_recovering && !core.node.is_recovering() {
            core.apply.hashes.receive(from, applied);
            self.check_hashes(core);
        }
    }

    /// Raises CORRUPT if the hashes show a culprit.
    fn check_hashes(&self, core: &Core) {
        let (own, is_leader) = (self.identity.member_id, core.node.is_leader());
        let Some(culprit) = core.apply.hashes.culprit(&self.members(), own, is_leader) else {
            return;
        };
        let alarm = AlarmType::Corrupt as i32;
        let is_raised = self.state.borrow().alarms.iter().any(|it| it == (alarm, culprit));
        if is_raised || self.is_alarm_pending.get() {
            return;
        }
        tracing::error!(
            "member-id" = %culprit,
            "the state of this member differs from that of its peers; replace it with: etcdctl \
             member remove, etcdctl member add; then run: etcdctl alarm disarm"
        );
        let action = AlarmAction::Activate as i32;
        let command = Command::Alarm(AlarmRequest { action, member_id: culprit.0, alarm });
        // The receipt is not needed: the state shows the alarm once it is applied.
        self.is_alarm_pending.set(self.submit_internal(command, Source::Member).is_ok());
    }

    /// Derives two values from the statuses of all members: the size limit for entries, and the
    /// revision fence that Raft proposes if a quorum has lost writes.
    pub(in crate::replica) fn update_limits(&self, core: &mut Core) {
        let own = self.own_status(core);
        let peers = self.cluster.peers.borrow();
        let statuses = || peers.values().flat_map(|peer| &peer.status).chain([&own]);
        let limit = statuses().map(|status| status.entry_bytes_max).min().unwrap_or(u64::MAX);
        self.cluster.entry_bytes_max.set(usize::try_from(limit).unwrap_or(usize::MAX));
        let heard =
            |id: &u64| *id == self.identity.member_id.0 || peers.contains_key(&MemberId(*id));
        if core.node.membership().voters.iter().all(heard) {
            // A watcher may resume at ceiling + 1, and must get `Compacted` too.
            let ceiling = statuses().map(|status| status.ceiling).max().unwrap_or_default();
            let revision = ceiling.next().next();
            core.node.set_fence(Command::Fence { revision, compacted: revision }.encode());
        }
    }

    fn own_status(&self, core: &Core) -> Status {
        let state = self.state.borrow();
        let ceiling = core.wal.as_ref().map(|wal| wal.revision_ceiling()).unwrap_or_default();
        let reached = state.mvcc.revision();
        Status {
            report: core.node.own_report(),
            members_version: self.members().version,
            // A ceiling below the revision comes from a rebuilt manifest, and says nothing. Report
            // one that is safely far ahead.
            ceiling: if ceiling < reached {
                Revision(reached.0 + REVISIONS_UNKNOWN_MAX)
            } else {
                ceiling
            },
            applied: (state.applied().0, state.rolling_hash().value()),
            entry_bytes_max: core.wal.as_ref().map_or(u64::MAX, |wal| wal.entry_bytes_max() as u64),
            sent_ns: self.io.now().0,
            format_level: FORMAT_LEVEL,
            version: self.config.cluster_version(),
            claim: self.claim(core),
            disk: self.cluster.health.told(),
            write_time: core.write_times.median(),
            has_met_etcd: self.has_met_etcd(),
            is_short_of_memory: self.memory.as_ref().is_some_and(|memory| memory.is_full_with(0)),
            is_list_unsaved: !has_saved_list(self, self.identity.member_id, self.members().version),
        }
    }

    /// Sends this member's status to every connected peer.
    pub(in crate::replica) fn send_status(&self, core: &Core) {
        self.cluster.status_sent.set(self.io.now());
        let status = Frame::Status(self.own_status(core));
        for peer in self.cluster.network.connected() {
            self.cluster.network.send(peer, &status);
        }
    }

    /// Writes the commit index to the WAL if that is due, without waiting for the write. It is
    /// skipped on a full disk, which keeps its last space for compactions.
    pub(in crate::replica) fn store_commit(&self) {
        let core = self.core.borrow();
        let (hard_state, persisted) = (core.node.hard_state(), core.node.status().persisted);
        // The start of a sole voter commits its whole log anyway, in the other modes no write
        // should wait for a sync, and a disk that is nearly full needs its space for deletes.
        let is_worth_it = !core.node.is_sole_voter()
            && self.config.mode == Mode::Safe
            && core.wal.as_ref().is_some_and(|wal| !wal.is_short_of_space());
        let is_due = (is_worth_it || self.is_mixed())
            && self.cluster.commit.is_due(hard_state.commit, persisted)
            && !self.lifecycle.has_failed();
        if let Some(wal) = core.wal.as_ref().filter(|wal| is_due && wal.admits_write(0)) {
            self.cluster.commit.note_stored(hard_state.commit);
            wal.append(Batch { must_sync: true, ..storage::batch(&[], hard_state) });
            self.checkpointer.on_append(self.store(wal), BLOCK_BYTES as u64);
        }
    }

    /// The periodic work between members. Elections need fresh statuses, so they go out at every
    /// tick while there is no leader.
    pub(in crate::replica) fn tick_peers(&self) {
        self.core.borrow_mut().node.limit_in_flight(follower_bytes(&self.config));
        let (core, interval) = (self.core.borrow(), self.config.heartbeat_interval);
        self.cluster.network.close_silent(interval);
        self.cluster.update_detector(&self.config, self.view.get(), &core);
        let is_due = self.io.now().since(self.cluster.status_sent.get()) >= PEER_STATUS_INTERVAL;
        if is_due || !self.has_leader() || core.node.is_recovering() {
            self.send_status(&core);
        }
        // Skip these warnings for a copy: it logs its own reason, and their advice would make the
        // operator change its cluster. A copy whose `default` is alone logs no such reason, so it
        // does warn.
        let network = &self.cluster.network;
        let members = network.siblings.reference.borrow().as_ref().map(|it| it.members.len());
        if matches!(network.standing.get(), Standing::Member | Standing::Adopted)
            || members == Some(1)
        {
            if core.node.loss() == Loss::Everything
                || (core.node.is_recovering() && !self.has_leader())
            {
                warn_of_missing_voters(
                    network,
                    &self.list_voters(|id| network.active_since(id).is_none()),
                );
            }
            self.warn_without_leader();
        }
        let is_serving = self.lifecycle.check().is_ok();
        self.cluster.tick_fallout(&self.config, self.view.get(), &self.state(), is_serving);
        if let Some(reason) = self.fallen_out() {
            self.reads.borrow_mut().fail_all(&reason.into());
        }
        // A return to etcd would drop the entries above a stale index, so it is worth more writes.
        let rest = if self.is_mixed() { 1 } else { COMMIT_REST_TICKS };
        if self.cluster.commit.tick(self.view.get().commit) >= rest {
            self.store_commit();
        }
        self.tick_mixed();
        self.tick_history(&core);
    }

    /// Sends Raft's messages.
    pub(in crate::replica) fn send_messages(&self, core: &mut Core, messages: Vec<Message>) {
        for message in messages {
            let to = message.to;
            if self.may_send(core, &message)
                && !self.cluster.network.send(MemberId(to), &Frame::Raft(message))
            {
                core.node.report_unreachable(to);
            }
        }
    }

    /// The end of a turn with peers. `before` is the view of the previous turn.
    pub(in crate::replica) fn refresh_peers(&self, core: &mut Core, before: View) {
        let view = self.view.get();
        let spare = log_bytes_max(&self.config) / RAFT_LOG_FOLLOWER_DIVISOR;
        let members = core.node.membership();
        let matched =
            members.voters.iter().chain(&members.learners).map(|id| core.node.matched(*id));
        core.node.compact(matched.flatten().min().unwrap_or(u64::MAX), spare);
        core.node.compact(u64::MAX, log_bytes_max(&self.config));
        if view.is_leader {
            self.start_catch_ups(core);
        }
        let has_told = self.cluster.health.told().room >= Room::Awaited;
        if !has_told && core.wal.as_ref().is_some_and(|wal| !wal.admits_write(0)) {
            self.report_disk(core);
        }
        if (view.term, view.leader) != (before.term, before.leader) {
            self.update_quorum_room(core);
            self.on_leader_change(core.node.status().role, before, view);
            self.cluster.update_detector(&self.config, view, core);
        }
        // A leader that was cut off may learn of the next term before it hears its successor.
        if before.is_leader && view.term > before.term {
            self.cluster.failover.await_successor(self.io.now(), self.config.election_timeout());
        }
        if before.is_recovering && !view.is_recovering {
            self.spawn("replica-recovered", Replica::finish_recovery);
        }
        if let Some(local) = self.cluster.network.local.borrow_mut().as_mut() {
            (local.is_blank, local.is_intact) = (is_blank(core), !view.is_recovering);
            (local.has_met_etcd, local.in_doubt) = (self.has_met_etcd(), core.node.last_in_doubt());
        }
    }
}

fn warn_of_missing_voters(network: &Network, missing: &str) {
    if !missing.is_empty() && network.should_warn("missing voters") {
        tracing::warn!(
            missing,
            "this member may have lost data, and waits for all other voters; start them, or give \
             them up with: etcdctl member remove (without a quorum: --force-new-cluster)"
        );
    }
}

/// Whether this member has never had an entry from a leader, and does not know of a loss. The entry
/// that founders write themselves has term 1, and leaders start at term 2.
pub(in crate::replica) fn is_blank(core: &Core) -> bool {
    !core.node.is_recovering() && core.node.own_report().log_end.0 <= 1
}
