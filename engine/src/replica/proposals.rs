//! Holds each proposal from its submission until its entry is applied, so that the result finds the
//! caller.
//!
//! A leader passes the waiting proposals to Raft in batches, and a follower forwards them to the
//! leader. After a change of leader, a proposal that is certainly not in the log is queued again.
//!
//! ```text
//! push ──► waiting ──take_batch, push_in_flight──► in flight ──take_in_flight──► applied
//!          │  └── deadline passed: dropped without effect      │ certainly lost
//!          └──take_to_forward──► forwarded ──take_forwarded──► applied   └─take_lost─► waiting
//! ```
//!
//! Invariants:
//! - PQ1 The waiting and in-flight proposals together are limited to `PROPOSALS_WAITING_MAX`
//!   entries, `PROPOSALS_BYTES_MAX` bytes and `PROPOSALS_SCAN_KEYS_MAX` scanned keys. Internal
//!   proposals (lease revocations, alarms) have a further reserve, so clients cannot starve them.
//!   `admission` enforces these limits. They apply to each member's own proposals, so a leader
//!   accepts all that its followers have admitted.
//! - PQ2 The totals that `admission` reads equal the contents of the queues. This module changes
//!   nothing but those queues.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_consensus::Entry;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Promise;
use ringbolt_io::planted::{self, Planted};

use super::stage::WriteTimes;
use crate::auth::Principal;
use crate::error::{Error, Reason};
use crate::limits::{PEER_WRITE_BYTES, TURN_BYTES_MAX, TURN_ENTRIES_MAX};
use crate::mvcc::KnownPatch;
use crate::state::quota::frees_space;
use crate::state::{Command, Envelope, MemberChange, Members, PatchedTxn, Reply, etcd};
use crate::types::{LeaseId, MemberId};
use crate::wal::ENTRY_OVERHEAD_BYTES;

/// The deadline of internal proposals, which never expire.
const NEVER: MonoTime = MonoTime(u64::MAX);

/// The reply from applying a command, or the reason why the proposal failed.
pub type ProposalResult = Result<Reply, Error>;

/// A result with the times of the stages that the proposal has passed.
pub type TimedResult = (ProposalResult, WriteTimes);

/// Receives the result of a proposal.
pub enum Proposer {
    /// Receives only the result.
    Plain(Promise<ProposalResult>),
    /// Receives the times of the stages too.
    Timed(Promise<TimedResult>),
}

impl Proposer {
    #[inline]
    pub(super) fn fulfil(self, result: ProposalResult, times: WriteTimes) {
        match self {
            Proposer::Plain(promise) => promise.fulfil(result),
            Proposer::Timed(promise) => promise.fulfil((result, times)),
        }
    }
}

/// Who wants a proposal, which decides what happens to it when the leader changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// This member or its client. The proposal goes to whichever member leads.
    Member,
    /// This member as the leader of its current term, such as a lease revocation.
    Leader,
    /// A follower, which has forwarded it for the current term.
    Peer(MemberId),
    /// An etcd member. The proposal goes to whichever member leads, but only once.
    Etcd,
}

/// Counts a proposal of a follower in `Proposals::of_peers` until it is dropped.
pub(super) struct PeerLoad {
    total: Rc<Cell<(usize, usize)>>,
    bytes: usize,
}

impl Drop for PeerLoad {
    fn drop(&mut self) {
        self.total.update(|(count, bytes)| (count - 1, bytes - self.bytes));
    }
}

/// A command, from its submission until it is applied.
pub(super) struct Proposal {
    pub(super) command: Command,
    pub(super) principal: Principal,
    pub(super) encoded: Bytes,
    /// The size of `encoded`. For this member's own command with a patch, it is the size without
    /// the patch. It stays valid after `take_batch` has moved the bytes out.
    pub(super) bytes: usize,
    /// The patch to store for the command's value.
    pub(super) known: Option<Box<KnownPatch>>,
    /// The estimated keys and versions that applying the command scans; 0 if negligible.
    pub(super) scan_keys: u64,
    /// Where the result goes. `None` for a peer's proposal, and once the proposer has received a
    /// timeout.
    pub(super) promise: Option<Proposer>,
    pub(super) source: Source,
    pub(super) _peer_load: Option<Box<PeerLoad>>,
    /// The request id in the envelope.
    pub(super) request: u64,
    pub(super) queued: MonoTime,
    /// When it first left the queue. A lost proposal that is queued again keeps this time.
    pub(super) first_proposed: MonoTime,
    /// The proposal is dropped if it has not reached Raft by this time.
    pub(super) deadline: MonoTime,
}

impl Proposal {
    /// A proposal of this member without a promise, a scan cost or a deadline.
    #[inline]
    pub(super) fn new(
        command: Command,
        envelope: Envelope,
        encoded: Bytes,
        queued: MonoTime,
    ) -> Proposal {
        Proposal {
            command,
            principal: envelope.principal,
            bytes: encoded.len(),
            known: None,
            encoded,
            scan_keys: 0,
            promise: None,
            source: Source::Member,
            _peer_load: None,
            request: envelope.request,
            queued,
            first_proposed: WriteTimes::NOT_REACHED,
            deadline: NEVER,
        }
    }

    /// Gives the proposer, if it still waits, the result of a proposal that was not applied here.
    fn end_early(&mut self, result: ProposalResult) {
        if let Some(promise) = self.promise.take() {
            let times = WriteTimes { proposed: self.first_proposed, ..WriteTimes::QUEUED };
            promise.fulfil(result, times);
        }
    }

    pub(super) fn fail(mut self, reason: Reason) {
        self.end_early(Err(reason.into()));
    }

    /// Whether `command` can be applied in place of decoding its `entry`. It cannot if a follower
    /// has sent a patch, because `command` then has only an outline. Nor can it if the entry is in
    /// etcd's format, because etcd's members may refuse an entry whose command would succeed (X2).
    #[inline]
    pub(super) fn has_effect_of(&self, entry: &[u8]) -> bool {
        match PatchedTxn::is_in(entry) {
            true => self.source == Source::Member,
            false => etcd::unwrap(entry).is_none(),
        }
    }
}

/// A proposal that is in the Raft log and not yet applied.
pub(super) struct InFlight {
    pub(super) proposal: Proposal,
    index: u64,
    term: u64,
    /// When it last left the queue.
    pub(super) proposed: MonoTime,
}

impl InFlight {
    #[inline]
    fn new(mut proposal: Proposal, index: u64, term: u64, now: MonoTime) -> InFlight {
        proposal.first_proposed = proposal.first_proposed.min(now);
        InFlight { proposal, index, term, proposed: now }
    }
}

/// A proposal that was sent to the leader. This member does not know which log index it gets.
struct Forwarded {
    sent: InFlight,
    sequence: u64,
    encoded: Bytes,
    /// Whether it may be sent again, and is certainly lost once a later term has begun.
    is_repeatable: bool,
}

/// The proposals of one group commit.
pub(super) struct Batch {
    pub(super) proposals: Vec<Proposal>,
    /// The encoded commands of `proposals`, in the same order.
    pub(super) payloads: Vec<Bytes>,
    /// Whether only the per-turn limits ended the batch, so that another turn can take more.
    pub(super) has_more: bool,
}

/// All pending proposals of a replica, with the totals that admission control needs.
#[derive(Default)]
pub(super) struct Proposals {
    waiting: VecDeque<Proposal>,
    /// Membership changes wait apart, because Raft takes only one at a time.
    changes: VecDeque<Proposal>,
    waiting_bytes: usize,
    in_flight: VecDeque<InFlight>,
    /// By request id.
    forwarded: BTreeMap<u64, Forwarded>,
    last_sequence: u64,
    /// The size of the in-flight and the forwarded proposals.
    in_flight_bytes: usize,
    /// Proposals to queue again, oldest first. Their encoding is gone.
    lost: Vec<Proposal>,
    /// The number and size of the waiting and in-flight proposals that followers have forwarded.
    of_peers: Rc<Cell<(usize, usize)>>,
    scan_keys: u64,
    timed_out: u64,
}

impl Proposals {
    /// The number of waiting and in-flight proposals.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.changes.len() + self.in_flight.len() + self.forwarded.len()
    }

    /// The size of the proposals that have left the queue and are not applied.
    pub(super) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// The encoded size of the waiting and in-flight proposals.
    pub(super) fn bytes(&self) -> usize {
        self.waiting_bytes + self.in_flight_bytes
    }

    /// The number and size of this member's own waiting and in-flight proposals.
    #[inline]
    pub(super) fn own(&self) -> (usize, usize) {
        let (count, bytes) = self.of_peers.get();
        (self.len().saturating_sub(count), self.bytes().saturating_sub(bytes))
    }

    /// The number and size of the waiting and in-flight proposals that followers have forwarded.
    pub(super) fn of_peers(&self) -> (usize, usize) {
        self.of_peers.get()
    }

    /// Queues a proposal that another member has sent.
    pub(super) fn push_from(&mut self, source: Source, waiting: Proposal) {
        self.of_peers.update(|(count, bytes)| (count + 1, bytes + waiting.bytes));
        let load = Box::new(PeerLoad { total: self.of_peers.clone(), bytes: waiting.bytes });
        self.push(Proposal { source, _peer_load: Some(load), ..waiting });
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// The scan cost of the waiting and in-flight proposals.
    pub(super) fn scan_keys(&self) -> u64 {
        self.scan_keys
    }

    /// The number of proposals that have timed out so far.
    pub(super) fn timed_out(&self) -> u64 {
        self.timed_out
    }

    pub(super) fn push(&mut self, waiting: Proposal) {
        self.waiting_bytes += waiting.bytes;
        self.scan_keys += waiting.scan_keys;
        self.queue_for(&waiting).push_back(waiting);
    }

    /// Queues a proposal ahead of all others.
    pub(super) fn push_front(&mut self, waiting: Proposal) {
        self.waiting_bytes += waiting.bytes;
        self.scan_keys += waiting.scan_keys;
        self.queue_for(&waiting).push_front(waiting);
    }

    fn queue_for(&mut self, waiting: &Proposal) -> &mut VecDeque<Proposal> {
        if waiting.command.is_change() { &mut self.changes } else { &mut self.waiting }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || self.has_change()
    }

    pub(super) fn has_change(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn take_change(&mut self) -> Option<Proposal> {
        self.changes.pop_front().inspect(|change| self.waiting_bytes -= change.bytes)
    }

    /// Whether an alarm is pending.
    pub(super) fn has_alarm(&self) -> bool {
        let sent = self.in_flight.iter().chain(self.forwarded.values().map(|it| &it.sent));
        let mut all = sent.map(|it| &it.proposal).chain(&self.waiting);
        all.any(|it| matches!(it.command, Command::Alarm(_)))
    }

    /// Takes the next proposals for the leader of `term`, with their sequence numbers.
    pub(super) fn take_to_forward(
        &mut self,
        term: u64,
        now: MonoTime,
        is_repeatable: bool,
    ) -> Vec<(u64, Bytes)> {
        let (mut commands, mut bytes) = (Vec::new(), 0);
        while bytes < PEER_WRITE_BYTES {
            let next = (!self.waiting.is_empty()).then(|| self.remove_waiting(0));
            let Some(mut waiting) = next.or_else(|| self.take_change()) else { break };
            if waiting.deadline <= now {
                self.drop_expired(waiting, Reason::DeadlineExceeded);
                continue;
            }
            self.last_sequence += 1;
            let (sequence, encoded) = (self.last_sequence, std::mem::take(&mut waiting.encoded));
            commands.push((sequence, encoded.clone()));
            bytes += waiting.bytes;
            self.in_flight_bytes += waiting.bytes;
            self.scan_keys += waiting.scan_keys;
            let request = waiting.request;
            let sent = InFlight::new(waiting, 0, term, now);
            self.forwarded.insert(request, Forwarded { sent, sequence, encoded, is_repeatable });
        }
        commands
    }

    /// The outstanding proposals that were forwarded in `term`, in the order of sending.
    pub(super) fn forwarded_in(&self, term: u64) -> Vec<(u64, Bytes)> {
        let current = self.forwarded.values().filter(|it| it.sent.term == term && it.is_repeatable);
        let mut commands: Vec<_> = current.map(|it| (it.sequence, it.encoded.clone())).collect();
        commands.sort_unstable_by_key(|(sequence, _)| *sequence);
        commands
    }

    /// Removes and returns the forwarded proposal with this request id.
    fn take_forwarded(&mut self, request: u64) -> Option<InFlight> {
        self.forwarded.remove(&request).map(|it| it.sent).inspect(|it| self.uncount(it))
    }

    /// Subtracts `sent`, which is no longer in flight or forwarded, from the totals (PQ2).
    fn uncount(&mut self, sent: &InFlight) {
        self.in_flight_bytes -= sent.proposal.bytes;
        self.scan_keys -= sent.proposal.scan_keys;
    }

    fn take_forwarded_if(&mut self, is_wanted: impl Fn(&Forwarded) -> bool) -> Vec<Proposal> {
        let wanted = self.forwarded.iter().filter(|(_, it)| is_wanted(it));
        let requests: Vec<u64> = wanted.map(|(request, _)| *request).collect();
        requests.into_iter().filter_map(|id| Some(self.take_forwarded(id)?.proposal)).collect()
    }

    /// The leader has refused a forwarded proposal.
    pub(super) fn reject(&mut self, request: u64, reason: Reason) {
        if let Some(sent) = self.take_forwarded(request) {
            sent.proposal.fail(reason);
        }
    }

    /// Called when an entry of `term` is applied. What was forwarded in an earlier term is then
    /// lost, and is queued again. If it went to etcd, its fate is unknown, and it fails.
    fn lose_forwarded_before(&mut self, term: u64) {
        for unknown in self.take_forwarded_if(|it| it.sent.term < term && !it.is_repeatable) {
            unknown.fail(Reason::TimeoutLeaderFailed);
        }
        for lost in self.take_forwarded_if(|it| it.sent.term < term) {
            self.put_back(Proposal { known: None, ..lost });
        }
    }

    /// Takes back a proposal that is certainly not in the log. It is tried again if it is this
    /// member's own and its proposer still waits.
    pub(super) fn put_back(&mut self, waiting: Proposal) {
        match waiting.source {
            Source::Member if waiting.promise.is_some() => self.lost.push(waiting),
            _ => waiting.fail(Reason::LeaderChanged),
        }
    }

    pub(super) fn take_lost(&mut self) -> Vec<Proposal> {
        std::mem::take(&mut self.lost)
    }

    /// This member no longer leads. Drops the waiting proposals that were meant for its term. A
    /// lease revocation, above all, must not outlive the deadlines that it was based on.
    pub(super) fn end_term(&mut self) {
        let all: Vec<_> = self.waiting.drain(..).chain(self.changes.drain(..)).collect();
        for waiting in all {
            self.waiting_bytes -= waiting.bytes;
            self.scan_keys -= waiting.scan_keys;
            let is_planted = planted::is(Planted::DeposedLeaderRevokes)
                && matches!(waiting.command, Command::LeaseRevoke(_));
            match matches!(waiting.source, Source::Member | Source::Etcd) || is_planted {
                true => self.push(waiting),
                false => waiting.fail(Reason::LeaderChanged),
            }
        }
    }

    /// Called when a snapshot covers the log up to `index`. Fails the proposals that it may
    /// include, because their outcome is unknown.
    pub(super) fn skip_to(&mut self, index: u64) {
        let mut unknown = self.take_forwarded_if(|_| true);
        let covered;
        (covered, self.in_flight) = self.in_flight.drain(..).partition(|it| it.index <= index);
        for sent in covered {
            self.uncount(&sent);
            unknown.push(sent.proposal);
        }
        unknown.into_iter().for_each(|it| it.fail(Reason::TimeoutLeaderFailed));
    }

    /// This member was removed, and gets no more entries. The request that removed it succeeds.
    pub(super) fn complete_removal(&mut self, own: MemberId, members: &Members) {
        let removal = Command::MemberChange(MemberChange::Remove(own));
        let requests = self.take_forwarded_if(|it| it.sent.proposal.command == removal);
        for mut request in requests {
            request.end_early(Ok(Reply::Members(Box::new(members.clone()))));
        }
        self.fail_all(&Error::Stop);
    }

    /// Group commit: takes up to `count_max` waiting proposals for one Raft step and one WAL
    /// append, and drops expired ones on the way. `fits(batch_bytes, next)` tells whether the WAL
    /// has capacity for `next` after the batch so far.
    pub(super) fn take_batch(
        &mut self,
        now: MonoTime,
        count_max: usize,
        fits: impl Fn(usize, &Proposal) -> bool,
    ) -> Batch {
        let count = self.waiting.len().min(count_max).min(TURN_ENTRIES_MAX);
        let (mut proposals, mut payloads) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut bytes = 0;
        while proposals.len() < count_max.min(TURN_ENTRIES_MAX) && bytes < TURN_BYTES_MAX {
            let Some(position) = self.next_fitting(|next| fits(bytes, next)) else {
                return Batch { proposals, payloads, has_more: false };
            };
            let mut waiting = self.remove_waiting(position);
            if waiting.deadline <= now {
                self.drop_expired(waiting, Reason::DeadlineExceeded);
                continue;
            }
            bytes += waiting.bytes + ENTRY_OVERHEAD_BYTES;
            // Move rather than clone: unshared bytes can enter the log without a copy.
            payloads.push(std::mem::take(&mut waiting.encoded));
            proposals.push(waiting);
        }
        let has_more = !self.waiting.is_empty() && proposals.len() < count_max;
        Batch { proposals, payloads, has_more }
    }

    /// The position of the oldest proposal if it `fits`, or else of the first one that fits and
    /// frees space. Such a proposal may overtake, because the ones before it wait for that space.
    fn next_fitting(&self, fits: impl Fn(&Proposal) -> bool) -> Option<usize> {
        if fits(self.waiting.front()?) {
            return Some(0);
        }
        self.waiting.iter().position(|next| frees_space(&next.command) && fits(next))
    }

    /// The leases with a pending revoke followed by a pending grant. A grant alone does not count:
    /// it fails while the lease exists, and must not keep that lease from expiring.
    pub(super) fn regranted_leases(&self) -> BTreeSet<LeaseId> {
        let in_flight = self.in_flight.iter().map(|it| &it.proposal);
        let (mut revoked, mut regranted) = (BTreeSet::new(), BTreeSet::new());
        for proposal in in_flight.chain(&self.waiting) {
            match &proposal.command {
                Command::LeaseRevoke(revoke) => drop(revoked.insert(revoke.id)),
                Command::LeaseGrant(grant) if revoked.contains(&grant.id) => {
                    regranted.insert(LeaseId(grant.id));
                }
                _ => {}
            }
        }
        regranted
    }

    /// The oldest waiting proposal.
    pub(super) fn first(&self) -> Option<&Proposal> {
        self.waiting.front()
    }

    /// Removes and returns the oldest waiting proposal if it `is_wanted`.
    pub(super) fn take_first_if(
        &mut self,
        is_wanted: impl Fn(&Proposal) -> bool,
    ) -> Option<Proposal> {
        is_wanted(self.waiting.front()?).then(|| self.remove_waiting(0))
    }

    fn remove_waiting(&mut self, position: usize) -> Proposal {
        let waiting = match position {
            0 => self.waiting.pop_front(),
            _ => self.waiting.remove(position),
        };
        let waiting = waiting.expect("the position is within the queue");
        self.waiting_bytes -= waiting.bytes;
        self.scan_keys -= waiting.scan_keys;
        waiting
    }

    fn drop_expired(&mut self, waiting: Proposal, reason: Reason) {
        self.timed_out += 1;
        waiting.fail(reason);
    }

    /// Records that Raft appended a proposal from `take_batch` at `index` in `term`.
    #[inline]
    pub(super) fn push_in_flight(&mut self, next: Proposal, index: u64, term: u64, now: MonoTime) {
        self.in_flight_bytes += next.bytes;
        self.scan_keys += next.scan_keys;
        self.in_flight.push_back(InFlight::new(next, index, term, now));
    }

    /// Takes the proposal of `entry`, if this member has appended it as the leader or has forwarded
    /// it. `own` is this member's id and process id, as its envelopes have them.
    #[inline]
    pub(super) fn take_for(
        &mut self,
        entry: &Entry,
        applied_term: u64,
        own: (MemberId, u64),
    ) -> Option<InFlight> {
        let appended = self.take_in_flight(entry.index, entry.term);
        if self.forwarded.is_empty() {
            return appended;
        }
        if entry.term != applied_term {
            self.lose_forwarded_before(entry.term);
        }
        appended.or_else(|| {
            let envelope = Envelope::of(&entry.data).filter(|it| (it.origin, it.run) == own)?;
            self.take_forwarded(envelope.request)
        })
    }

    /// Removes and returns the proposal of the committed entry at `index` in `term`. Proposals
    /// whose entries another leader has overwritten go to `put_back`.
    fn take_in_flight(&mut self, index: u64, term: u64) -> Option<InFlight> {
        while let Some(first) = self.in_flight.front() {
            // Terms never decrease along the log, so a proposal of an earlier term is lost even if
            // its index is still ahead.
            if first.index > index && first.term >= term {
                return None;
            }
            let first = self.in_flight.pop_front().expect("the queue is not empty");
            self.uncount(&first);
            if first.index == index && first.term == term {
                return Some(first);
            }
            self.put_back(Proposal { known: None, ..first.proposal });
        }
        None
    }

    /// Puts the proposal of a partly applied entry back in flight, until that entry's next slice.
    pub(super) fn keep_in_flight(&mut self, sent: Option<InFlight>, index: u64, term: u64) {
        let Some(sent) = sent else { return };
        self.in_flight_bytes += sent.proposal.bytes;
        self.scan_keys += sent.proposal.scan_keys;
        self.in_flight.push_front(InFlight { index, term, ..sent });
    }

    /// Fails every proposal with `error` and empties the queue.
    pub(super) fn fail_all(&mut self, error: &Error) {
        (self.waiting_bytes, self.in_flight_bytes, self.scan_keys) = (0, 0, 0);
        let waiting =
            self.waiting.drain(..).chain(self.changes.drain(..)).chain(self.lost.drain(..));
        let forwarded = std::mem::take(&mut self.forwarded).into_values().map(|it| it.sent);
        let sent = self.in_flight.drain(..).chain(forwarded).map(|it| it.proposal);
        for mut proposal in waiting.chain(sent) {
            proposal.end_early(Err(error.clone()));
        }
    }

    /// Drops the waiting proposals whose deadline has passed, with `reason`. Sends `Timeout` for
    /// those proposed at or before `cutoff`, whose entries stay in the log. Internal proposals
    /// expire only if they were forwarded.
    pub(super) fn expire(&mut self, now: MonoTime, cutoff: MonoTime, reason: Reason) {
        let bytes: usize = self.waiting.iter().chain(&self.changes).map(|it| it.bytes).sum();
        assert_eq!(bytes, self.waiting_bytes, "PQ2");
        let queues = [std::mem::take(&mut self.waiting), std::mem::take(&mut self.changes)];
        for waiting in queues.into_iter().flatten() {
            if waiting.deadline > now {
                self.queue_for(&waiting).push_back(waiting);
            } else {
                self.waiting_bytes -= waiting.bytes;
                self.scan_keys -= waiting.scan_keys;
                self.drop_expired(waiting, reason);
            }
        }
        for proposal in self.take_forwarded_if(|it| it.sent.proposed <= cutoff) {
            self.drop_expired(proposal, Reason::Timeout);
        }
        for InFlight { proposal, proposed, .. } in &mut self.in_flight {
            if *proposed > cutoff {
                return;
            }
            if proposal.deadline != NEVER && proposal.promise.is_some() {
                self.timed_out += 1;
                proposal.end_early(Err(Reason::Timeout.into()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::etcdserverpb::{
        CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    };

    use super::*;

    fn push(proposals: &mut Proposals, commands: impl IntoIterator<Item = Command>) {
        for (bytes, command) in commands.into_iter().enumerate() {
            let (promise, _) = ringbolt_io::local::receipt();
            let waiting = Proposal::new(command, Envelope::default(), Bytes::new(), MonoTime(0));
            proposals.push(Proposal { bytes, promise: Some(Proposer::Plain(promise)), ..waiting });
        }
    }

    /// If every pending grant counted as a regrant, clients that keep requesting a lease id that is
    /// in use would keep that lease from ever expiring.
    #[test]
    fn only_a_grant_after_a_revoke_is_a_regrant() {
        let mut proposals = Proposals::default();
        let grant = |id| Command::LeaseGrant(LeaseGrantRequest { id, ttl: 60 });
        let revoke = |id| Command::LeaseRevoke(LeaseRevokeRequest { id });
        push(&mut proposals, [grant(7), revoke(7), revoke(8), grant(9)]);
        assert!(proposals.regranted_leases().is_empty());
        push(&mut proposals, [grant(8)]);
        assert_eq!(proposals.regranted_leases(), BTreeSet::from([LeaseId(8)]));
    }

    /// A member proposed at index 11 in term 2, was deposed, lost that entry, and now proposes at
    /// index 9 in term 4. The stale proposal must not hide the new one when index 9 is applied.
    #[test]
    fn a_proposal_of_an_earlier_term_does_not_hide_later_ones() {
        let mut proposals = Proposals::default();
        push(&mut proposals, [(); 2].map(|()| Command::Put(PutRequest::default())));
        for (index, term) in [(11, 2), (9, 4)] {
            let waiting = proposals.remove_waiting(0);
            proposals.push_in_flight(waiting, index, term, MonoTime(0));
        }
        assert!(proposals.take_in_flight(7, 2).is_none());
        assert_eq!(proposals.in_flight.len(), 2, "both can still be committed");
        let applied = proposals.take_in_flight(9, 4).expect("the proposal of term 4");
        assert_eq!((applied.index, applied.term), (9, 4));
        assert_eq!((proposals.len(), proposals.bytes()), (0, 0));
    }

    /// On a full disk, deletes and revocations that do not fit must not block the compaction that
    /// would free space for them.
    #[test]
    fn a_compaction_overtakes_proposals_that_do_not_fit() {
        let mut proposals = Proposals::default();
        let commands =
            [Command::Put(PutRequest::default()), Command::Compact(CompactionRequest::default())];
        push(&mut proposals, commands);
        assert_eq!(proposals.next_fitting(|_| true), Some(0), "FIFO while proposals fit");
        assert_eq!(proposals.next_fitting(|next| next.bytes == 1), Some(1));
        assert_eq!(proposals.next_fitting(|_| false), None);
        assert_eq!(proposals.remove_waiting(1).bytes, 1);
        assert_eq!(proposals.next_fitting(|next| next.bytes == 1), None);
    }
}
