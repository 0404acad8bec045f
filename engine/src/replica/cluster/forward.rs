//! Forwards proposals from a follower to the leader, so that each is applied at most once.
//!
//! When a link breaks, the follower cannot know which of its commands have arrived. So it sends
//! each command with the current term and a sequence number. The leader appends the command only in
//! that term, and only if the number is new, so the follower can safely send it again on a new
//! link.
//!
//! When the follower applies the entry, it finds the waiting caller by the entry's envelope. If it
//! applies an entry of a later term first, the command is certainly lost, and the follower proposes
//! it again. An etcd leader makes no such checks, so a command is never sent to etcd twice.

use bytes::Bytes;
use ringbolt_io::MonoTime;
use ringbolt_io::planted::{self, Planted};

use crate::error::Reason;
use crate::limits::{PROPOSALS_BYTES_MAX, PROPOSALS_RESERVED, PROPOSALS_WAITING_MAX};
use crate::peer::frame::Frame;
use crate::peer::{LinkEnd, Network};
use crate::replica::Replica;
use crate::replica::disk::space::refusal;
use crate::replica::proposals::{Proposal, Source};
use crate::replica::turn::Core;
use crate::state::quota::adds_data;
use crate::state::{Command, Envelope, LogEntry};
use crate::types::MemberId;

impl Replica {
    /// On a follower, sends the waiting proposals to the leader.
    pub(in crate::replica) fn forward(&self, now: MonoTime) {
        let view = self.view.get();
        let leader = MemberId(view.leader);
        // Wait while events are unread: one may be a new link, on which older commands must be
        // repeated first.
        let network = &self.cluster.network;
        if network.active_since(leader).is_none() || network.has_events() {
            return;
        }
        let is_repeatable =
            network.protocol(leader).may_resend() || planted::is(Planted::ProposalResentToEtcd);
        loop {
            let commands =
                self.proposals.borrow_mut().take_to_forward(view.term, now, is_repeatable);
            if commands.is_empty() || !send_forward(network, leader, view.term, commands) {
                return;
            }
        }
    }

    /// On a new link to the leader, repeats what may have been lost with the old one.
    pub(super) fn resume_forwarding(&self, core: &Core, peer: MemberId) {
        let term = core.node.term();
        if self.cluster.counters.borrow().leader != (peer.0, term) {
            return;
        }
        self.lessor.borrow_mut().drop_askers();
        let outstanding = self.proposals.borrow().forwarded_in(term);
        for command in outstanding {
            if !send_forward(&self.cluster.network, peer, term, vec![command]) {
                return;
            }
        }
    }

    /// On the leader, queues the commands of a follower.
    pub(super) fn receive_forwarded(
        &self,
        core: &Core,
        from: MemberId,
        term: u64,
        commands: Vec<(u64, Bytes)>,
    ) {
        if !core.node.is_leader() || term != core.node.term() || self.members().get(from).is_none()
        {
            return;
        }
        let queued = self.io.now();
        let deadline = queued + self.config.request_timeout();
        for (sequence, encoded) in commands {
            let Some(envelope) = Envelope::of(&encoded) else { continue };
            let Envelope { run, request, .. } = envelope;
            {
                let mut peers = self.cluster.peers.borrow_mut();
                let last = &mut peers.entry(from).or_default().forwarded;
                if last.0 == run && last.1 >= sequence {
                    continue;
                }
                *last = (run, sequence);
            }
            match self.admit_forwarded(core, &encoded) {
                Ok(command) => {
                    let waiting = Proposal::new(command, envelope, encoded, queued);
                    let waiting = Proposal { deadline, ..waiting };
                    self.proposals.borrow_mut().push_from(Source::Peer(from), waiting);
                }
                Err(reason) => {
                    self.cluster.network.reply(from, run, &Frame::Rejected(request, reason));
                }
            }
        }
    }

    /// The follower has checked the request against its limits and the quota. The leader checks its
    /// own resources, and that every member can apply the command.
    pub(super) fn admit_forwarded(&self, core: &Core, encoded: &Bytes) -> Result<Command, Reason> {
        let logged =
            LogEntry::decode_valid(encoded.clone()).map_err(|_| Reason::ProposalDropped)?;
        let format = self.cluster.record.log_format();
        // This happens if the follower has already applied the end of the mixed mode, and this new
        // leader has not yet.
        if !format.may_append(&logged) {
            return Err(Reason::ProposalDropped);
        }
        let command = logged.into_outline();
        let (proposals, state) = (self.proposals.borrow(), self.state.borrow());
        let wal = core.wal.as_ref().ok_or(Reason::ProposalDropped)?;
        if encoded.len() > wal.entry_bytes_max().min(self.cluster.entry_bytes_max.get()) {
            return Err(Reason::RequestTooLarge);
        }
        if command.level() > state.format_level && format.may_log_settings() {
            return Err(Reason::NotCapable);
        }
        // Each follower enforces its own limits, so these are reached only by proposals that the
        // followers have given up on.
        let ((count, bytes), members) = (proposals.of_peers(), self.members().len());
        if count / members >= PROPOSALS_WAITING_MAX + PROPOSALS_RESERVED
            || bytes / members >= PROPOSALS_BYTES_MAX.saturating_add(self.config.max_request_bytes)
        {
            return Err(Reason::TooManyRequests);
        }
        let (ahead, bytes) = (proposals.waiting_bytes(), encoded.len());
        if adds_data(&command) && !self.space(wal).admits(&state, ahead, bytes) {
            self.space(wal).count_refusal(bytes);
            return Err(refusal(wal));
        }
        Ok(command)
    }

    /// Refuses a proposal that has not reached Raft, whichever member took the request.
    pub(in crate::replica) fn refuse(&self, waiting: Proposal, reason: Reason) {
        let Source::Peer(peer) = waiting.source else { return waiting.fail(reason) };
        let Some(Envelope { run, .. }) = Envelope::of(&waiting.encoded) else { return };
        self.cluster.network.reply(peer, run, &Frame::Rejected(waiting.request, reason));
    }

    /// Queues the proposals again that are certainly not in the log and never will be.
    pub(in crate::replica) fn retry_lost(&self) {
        let lost = self.proposals.borrow_mut().take_lost();
        for mut waiting in lost.into_iter().rev() {
            let envelope = self.envelope(waiting.principal.clone());
            waiting.request = envelope.request;
            waiting.encoded = waiting.command.encode_with(Some(&envelope));
            if let Err(reason) = self.adapt(&mut waiting) {
                self.refuse(waiting, reason);
                continue;
            }
            self.proposals.borrow_mut().push_front(waiting);
            self.signals.turn.notify();
        }
    }
}

fn send_forward(
    network: &Network,
    leader: MemberId,
    term: u64,
    commands: Vec<(u64, Bytes)>,
) -> bool {
    assert!(commands.is_sorted_by(|a, b| a.0 < b.0), "the leader skips a lower number");
    let is_sent = network.send(leader, &Frame::Forward(term, commands));
    if !is_sent {
        // A later frame would make the leader skip this one, so start over on a new link.
        let error = "the leader does not read its proposals";
        network.disconnect(leader, LinkEnd::Stalled, error);
    }
    is_sent
}
