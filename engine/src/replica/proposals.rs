//! The proposal queue, from submission until the entry is applied.
//!
//! ```text
//! push ──► waiting ──take_batch, push_in_flight──► in flight ──take_in_flight──► applied
//!             └── deadline passed: dropped without effect
//! ```
//!
//! Q1: the waiting and in-flight proposals together are limited to `PROPOSALS_WAITING_MAX` entries,
//! `PROPOSALS_BYTES_MAX` bytes and `PROPOSALS_SCAN_KEYS_MAX` scanned keys. Internal proposals
//! (lease revocations, alarms) have a further reserve, so clients cannot starve them. `admission`
//! enforces these limits.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Promise;

use super::stage::StageTimes;
use crate::error::{Error, Reason};
use crate::limits::{TURN_BYTES_MAX, TURN_ENTRIES_MAX};
use crate::state::quota::frees_space;
use crate::state::{Command, Reply};
use crate::types::LeaseId;
use crate::wal::ENTRY_OVERHEAD_BYTES;

/// The deadline of internal proposals, which never expire.
pub(super) const NEVER: MonoTime = MonoTime(u64::MAX);

/// The reply from applying a command, or the reason why the proposal failed.
pub type ProposalResult = Result<Reply, Error>;

/// A proposal that has not been passed to Raft yet.
pub(super) struct Waiting {
    pub(super) command: Command,
    pub(super) encoded: Bytes,
    /// The size of `encoded`, which stays valid after `take_batch` has moved the bytes out.
    pub(super) bytes: usize,
    /// The estimated keys and versions that applying the command scans; 0 if negligible.
    pub(super) scan_keys: u64,
    pub(super) promise: Promise<ProposalResult>,
    pub(super) queued: MonoTime,
    /// The proposal is dropped if it has not reached Raft by this time.
    pub(super) deadline: MonoTime,
}

/// A proposal that is in the Raft log and not yet applied.
pub(super) struct InFlight {
    index: u64,
    term: u64,
    pub(super) command: Command,
    /// The size of the encoded command.
    bytes: usize,
    scan_keys: u64,
    deadline: MonoTime,
    /// `None` once the proposer has received a timeout.
    pub(super) promise: Option<Promise<ProposalResult>>,
    pub(super) times: StageTimes,
}

/// The proposals of one group commit.
pub(super) struct Batch {
    pub(super) proposals: Vec<Waiting>,
    /// Their encoded commands, in the same order.
    pub(super) payloads: Vec<Bytes>,
    /// Whether only the per-turn limits ended the batch, so that another turn can take more.
    pub(super) has_more: bool,
}

/// All pending proposals of a replica, with the totals that admission control needs.
#[derive(Default)]
pub(super) struct Proposals {
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    scan_keys: u64,
    timed_out: u64,
}

impl Proposals {
    /// The number of waiting and in-flight proposals.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.in_flight.len()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The encoded size of the waiting and in-flight proposals.
    pub(super) fn bytes(&self) -> usize {
        self.waiting_bytes + self.in_flight_bytes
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

    pub(super) fn push(&mut self, waiting: Waiting) {
        self.waiting_bytes += waiting.bytes;
        self.scan_keys += waiting.scan_keys;
        self.waiting.push_back(waiting);
    }

    /// Group commit: takes up to `count_max` waiting proposals for one Raft step and one WAL
    /// append, and drops expired ones on the way. `fits(batch_bytes, next)` tells whether the WAL
    /// has capacity for `next` after the batch so far.
    pub(super) fn take_batch(
        &mut self,
        now: MonoTime,
        count_max: usize,
        fits: impl Fn(usize, &Waiting) -> bool,
    ) -> Batch {
        let (mut proposals, mut payloads, mut bytes) = (Vec::new(), Vec::new(), 0);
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
    fn next_fitting(&self, fits: impl Fn(&Waiting) -> bool) -> Option<usize> {
        if fits(self.waiting.front()?) {
            return Some(0);
        }
        self.waiting.iter().position(|next| frees_space(&next.command) && fits(next))
    }

    /// The leases with a pending revoke followed by a pending grant. A grant alone does not count:
    /// it fails while the lease exists, and must not keep that lease from expiring.
    pub(super) fn regranted_leases(&self) -> BTreeSet<LeaseId> {
        let in_flight = self.in_flight.iter().map(|proposal| &proposal.command);
        let commands = in_flight.chain(self.waiting.iter().map(|waiting| &waiting.command));
        let (mut revoked, mut regranted) = (BTreeSet::new(), BTreeSet::new());
        for command in commands {
            match command {
                Command::LeaseRevoke(revoke) => drop(revoked.insert(revoke.id)),
                Command::LeaseGrant(grant) if revoked.contains(&grant.id) => {
                    regranted.insert(LeaseId(grant.id));
                }
                _ => {}
            }
        }
        regranted
    }

    fn remove_waiting(&mut self, position: usize) -> Waiting {
        let waiting = self.waiting.remove(position).expect("the position is within the queue");
        self.waiting_bytes -= waiting.bytes;
        self.scan_keys -= waiting.scan_keys;
        waiting
    }

    fn drop_expired(&mut self, waiting: Waiting, reason: Reason) {
        self.timed_out += 1;
        waiting.promise.fulfil(Err(reason.into()));
    }

    /// Records that Raft appended a proposal from `take_batch` at `index` in `term`.
    #[inline]
    pub(super) fn push_in_flight(
        &mut self,
        waiting: Waiting,
        index: u64,
        term: u64,
        now: MonoTime,
    ) {
        let Waiting { command, bytes, scan_keys, promise, queued, deadline, .. } = waiting;
        let times = StageTimes { queued, proposed: now, ..StageTimes::default() };
        let promise = Some(promise);
        self.in_flight_bytes += bytes;
        self.scan_keys += scan_keys;
        let proposal =
            InFlight { index, term, command, bytes, scan_keys, deadline, promise, times };
        self.in_flight.push_back(proposal);
    }

    /// Removes and returns the proposal of the committed entry at `index` in `term`. Proposals
    /// whose entries another leader has overwritten fail with `LeaderChanged`.
    pub(super) fn take_in_flight(&mut self, index: u64, term: u64) -> Option<InFlight> {
        while let Some(first) = self.in_flight.front() {
            // Terms never decrease along the log, so a proposal of an earlier term is lost even if
            // its index is still ahead.
            if first.index > index && first.term >= term {
                return None;
            }
            let first = self.in_flight.pop_front().expect("the queue is not empty");
            self.in_flight_bytes -= first.bytes;
            self.scan_keys -= first.scan_keys;
            if first.index == index && first.term == term {
                return Some(first);
            }
            if let Some(promise) = first.promise {
                promise.fulfil(Err(Reason::LeaderChanged.into()));
            }
        }
        None
    }

    /// Fails every proposal with `error` and empties the queue.
    pub(super) fn fail_all(&mut self, error: &Error) {
        (self.waiting_bytes, self.in_flight_bytes, self.scan_keys) = (0, 0, 0);
        for waiting in self.waiting.drain(..) {
            waiting.promise.fulfil(Err(error.clone()));
        }
        for proposal in self.in_flight.drain(..) {
            if let Some(promise) = proposal.promise {
                promise.fulfil(Err(error.clone()));
            }
        }
    }

    /// Drops the waiting proposals whose deadline has passed, with `reason`. Sends `Timeout` for
    /// those proposed at or before `cutoff`, whose entries stay in the log. Internal proposals
    /// never expire.
    pub(super) fn expire(&mut self, now: MonoTime, cutoff: MonoTime, reason: Reason) {
        for waiting in std::mem::take(&mut self.waiting) {
            if waiting.deadline > now {
                self.waiting.push_back(waiting);
            } else {
                self.waiting_bytes -= waiting.bytes;
                self.scan_keys -= waiting.scan_keys;
                self.drop_expired(waiting, reason);
            }
        }
        for proposal in &mut self.in_flight {
            if proposal.times.proposed > cutoff {
                return;
            }
            if proposal.deadline != NEVER
                && let Some(promise) = proposal.promise.take()
            {
                self.timed_out += 1;
                promise.fulfil(Err(Reason::Timeout.into()));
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
            let (encoded, scan_keys, queued, deadline) = (Bytes::new(), 0, MonoTime(0), NEVER);
            proposals.push(Waiting {
                command,
                encoded,
                bytes,
                scan_keys,
                promise,
                queued,
                deadline,
            });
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
        assert_eq!(proposals.in_flight(), 2, "both can still be committed");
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
