//! Proposals on their way: waiting for a turn, then in the log, then answered.
//!
//! ```text
//! submit ──► waiting ──turn: drain──► in flight ──apply──► answered
//!               └── deadline passed: dropped, nothing happened
//! ```
//!
//! Q1: at most `PROPOSALS_WAITING_MAX` proposals of `PROPOSALS_BYTES_MAX` bytes and
//! `PROPOSALS_SCAN_KEYS_MAX` looks are anywhere on this way, plus a reserve for what the replica itself
//! proposes (lease ends, alarms): clients never starve it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Promise;

use super::stage::StageTimes;
use crate::error::{Error, Reason};
use crate::state::quota::frees_space;
use crate::state::{Command, Reply};
use crate::types::LeaseId;

/// A moment no clock reaches: the deadline of what the replica proposes for itself.
pub(super) const NEVER: MonoTime = MonoTime(u64::MAX);

/// The answer to a proposal.
pub type ProposalResult = Result<Reply, Error>;

/// A proposal nobody has given to consensus yet.
pub(super) struct Waiting {
    pub(super) command: Command,
    pub(super) encoded: Bytes,
    /// Size of the encoded command.
    pub(super) bytes: usize,
    /// Keys and versions that applying it looks at, where they are many.
    pub(super) scan_keys: u64,
    pub(super) promise: Promise<ProposalResult>,
    pub(super) queued: MonoTime,
    /// After this moment it is dropped instead of proposed.
    pub(super) deadline: MonoTime,
}

/// A proposal at its place in the log.
pub(super) struct InFlight {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) command: Command,
    /// Size of the encoded command.
    pub(super) bytes: usize,
    pub(super) scan_keys: u64,
    pub(super) deadline: MonoTime,
    /// `None` once the proposer was told that it takes too long.
    pub(super) promise: Option<Promise<ProposalResult>>,
    pub(super) times: StageTimes,
}

/// All proposals of a replica.
#[derive(Default)]
pub(super) struct Proposals {
    waiting: VecDeque<Waiting>,
    /// Bytes of the commands that wait.
    pub(super) waiting_bytes: usize,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Of all.
    pub(super) scan_keys: u64,
    /// Proposals whose time was over before their answer.
    pub(super) failed: u64,
}

impl Proposals {
    /// Proposals anywhere on the way.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.in_flight.len()
    }

    /// Takes a proposal in, behind all others.
    pub(super) fn push(&mut self, waiting: Waiting) {
        self.waiting_bytes += waiting.bytes;
        self.scan_keys += waiting.scan_keys;
        self.waiting.push_back(waiting);
    }

    /// Where the next proposal stands: the one that waits longest if it `fits`, else the first
    /// that gives space back, if that does. Behind others it could give them none.
    pub(super) fn next_fitting(&self, fits: impl Fn(&Waiting) -> bool) -> Option<usize> {
        if fits(self.waiting.front()?) {
            return Some(0);
        }
        self.waiting.iter().position(|next| frees_space(&next.command) && fits(next))
    }

    /// Leases that are being revoked and granted again. A grant alone is refused while its lease is
    /// there: it must not keep that alive.
    pub(super) fn regranted_leases(&self) -> BTreeSet<LeaseId> {
        let proposal = self.in_flight.iter().map(|proposal| &proposal.command);
        let commands = proposal.chain(self.waiting.iter().map(|waiting| &waiting.command));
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

    /// Takes out the proposal at `place`.
    pub(super) fn remove_waiting(&mut self, position: usize) -> Waiting {
        let waiting = self.waiting.remove(position).expect("a place that was found");
        self.waiting_bytes -= waiting.bytes;
        self.scan_keys -= waiting.scan_keys;
        waiting
    }

    /// Drops a proposal whose time is over; nothing happened.
    pub(super) fn drop_expired(&mut self, waiting: Waiting, reason: Reason) {
        self.failed += 1;
        waiting.promise.fulfil(Err(reason.into()));
    }

    /// Whether any proposal waits for a turn.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Bytes of the commands anywhere on the way.
    pub(super) fn bytes(&self) -> usize {
        self.waiting_bytes + self.in_flight_bytes
    }

    /// Proposals that have their place in the log.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// A proposal has its place in the log, behind all others.
    pub(super) fn push_in_flight(&mut self, proposal: InFlight) {
        self.in_flight_bytes += proposal.bytes;
        self.scan_keys += proposal.scan_keys;
        self.in_flight.push_back(proposal);
    }

    /// The in-flight proposal of the entry (index, term); proposals whose place another leader's
    /// entry took are told so.
    pub(super) fn take_in_flight(&mut self, index: u64, term: u64) -> Option<InFlight> {
        while let Some(first) = self.in_flight.front() {
            if first.index > index {
                return None;
            }
            let first = self.in_flight.pop_front().expect("there is a front");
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

    /// Answers everything with `error` and forgets it.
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

    /// Drops what waits beyond its deadline and says `why`, and tells proposers in flight since
    /// `since` or longer that it takes too long. The entries themselves stay proposed. What the
    /// replica proposed for itself is left alone.
    pub(super) fn expire(&mut self, now: MonoTime, since: MonoTime, reason: Reason) {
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
            if proposal.times.proposed > since {
                return;
            }
            if proposal.deadline != NEVER
                && let Some(promise) = proposal.promise.take()
            {
                self.failed += 1;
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

    /// A lease whose id others asked for all the time was never revoked: each grant that waited was
    /// taken for one behind its end.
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

    /// On a full disk deletes and lease ends that found no place kept every compaction waiting, the
    /// one thing that makes room for them.
    #[test]
    fn a_compaction_overtakes_proposals_that_do_not_fit() {
        let mut proposals = Proposals::default();
        let commands =
            [Command::Put(PutRequest::default()), Command::Compact(CompactionRequest::default())];
        push(&mut proposals, commands);
        assert_eq!(proposals.next_fitting(|_| true), Some(0), "in order while there is a place");
        assert_eq!(proposals.next_fitting(|next| next.bytes == 1), Some(1));
        assert_eq!(proposals.next_fitting(|_| false), None);
        assert_eq!(proposals.remove_waiting(1).bytes, 1);
        assert_eq!(proposals.next_fitting(|next| next.bytes == 1), None);
    }
}
