//! The amnesia rule (CN7): what a member may do after it has lost acknowledged state.
//!
//! ```text
//! term lost ──every voter has reported──► log lost ──holds the leader's target──► intact
//! (ignores Raft)                          (replicates, but does not vote)
//! ```
//!
//! A member without its term could vote twice in a term, or follow a deposed leader. Any candidate
//! that it voted for has at least that term, so the highest term of all voters is a safe start.
//!
//! A member that knows how far its log can have reached still votes for a candidate whose log
//! reaches as far, since it would have done so with its whole log. Beside etcd, whose leader sends
//! no target, that rule stands alone: the member counts as intact, but votes for a shorter log only
//! if it has heard from every voter that none has a longer one.
//!
//! If too few voters are intact to elect a leader, a recovering member votes after all, but only
//! for a log that is as long as that of every voter. If a whole quorum is recovering, committed
//! entries may be gone, and the winner's first entry is a *fence*, which jumps the revision ahead.
//! A fence is also needed if no intact voter has reached the current membership, because earlier
//! entries were committed by other quorums.

use std::collections::BTreeMap;

use crate::types::{Loss, Membership, Report};

/// This member's loss, and the latest report of each connected peer.
pub(crate) struct Recovery {
    own: u64,
    pub(crate) loss: Loss,
    /// The highest (term, index) that the log can have reached, if known. It holds only for the
    /// loss with which this member has started.
    lost_up_to: Option<(u64, u64)>,
    /// The index that this member must hold before it may vote again: the leader's last index when
    /// it learned of the loss. It covers all that this member had acknowledged.
    pub(crate) target: Option<u64>,
    pub(crate) reports: BTreeMap<u64, Report>,
    /// The log end in each peer's latest request for a vote. etcd sends no reports.
    candidates: BTreeMap<u64, (u64, u64)>,
}

/// Permission to vote for a candidate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permit {
    /// No committed entry is lost.
    Lossless,
    /// Committed entries may be lost, so the winner must append a fence.
    Lossy,
}

impl Recovery {
    pub(crate) fn new(own: u64, loss: Loss, lost_up_to: Option<(u64, u64)>) -> Recovery {
        let lost_up_to = lost_up_to.filter(|_| loss != Loss::Everything);
        let (reports, candidates) = Default::default();
        Recovery { own, loss, lost_up_to, target: None, reports, candidates }
    }

    /// Begins a recovery from a loss of unknown extent.
    pub(crate) fn lose_everything(&mut self) {
        (self.loss, self.lost_up_to, self.target) = (Loss::Everything, None, None);
    }

    pub(crate) fn note_candidate(&mut self, id: u64, log_end: (u64, u64)) {
        if self.lost_up_to.is_some() {
            self.candidates.insert(id, log_end);
        }
    }

    /// Whether every other voter is known to have no longer log than one that ends at `log_end`.
    fn is_longest(&self, membership: &Membership, log_end: (u64, u64)) -> bool {
        let reported = |id| self.reports.get(id).map(|report| report.log_end);
        let mut others = membership.voters.iter().filter(|id| **id != self.own);
        others.all(|id| {
            reported(id).max(self.candidates.get(id).copied()).is_some_and(|end| end <= log_end)
        })
    }

    /// Ends the recovery, because this member holds its target.
    pub(crate) fn finish(&mut self) {
        (self.loss, self.lost_up_to) = (Loss::None, None);
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.loss != Loss::None
    }

    /// The reports of all other voters, if each has sent one.
    fn all_reports(&self, membership: &Membership) -> Option<Vec<Report>> {
        let others = membership.voters.iter().filter(|id| **id != self.own);
        others.map(|id| self.reports.get(id).copied()).collect()
    }

    /// The highest term of any peer, once every voter has reported.
    pub(crate) fn highest_term(&self, membership: &Membership) -> Option<u64> {
        self.all_reports(membership)?;
        Some(self.reports.values().map(|report| report.term).max().unwrap_or(0))
    }

    /// Whether this member may vote for a candidate, or be one, whose log ends at `log_end`.
    pub(crate) fn permit(&self, membership: &Membership, log_end: (u64, u64)) -> Option<Permit> {
        match self.loss {
            Loss::None if self.lost_up_to.is_some_and(|last| log_end < last) => {
                return self.is_longest(membership, log_end).then_some(Permit::Lossless);
            }
            Loss::None => return Some(Permit::Lossless),
            Loss::Everything => return None,
            Loss::Entries if self.lost_up_to.is_some_and(|last| log_end >= last) => {
                return Some(Permit::Lossless);
            }
            Loss::Entries => {}
        }
        let reports = self.all_reports(membership)?;
        let intact = reports.iter().filter(|report| !report.is_recovering).count();
        let is_vouched = reports.iter().any(|it| !it.is_recovering && !it.lacks_members);
        let needs_no_help = is_vouched && intact >= membership.quorum();
        if needs_no_help || reports.iter().any(|report| report.log_end > log_end) {
            return None;
        }
        let is_lossy = !is_vouched || membership.voters.len() - intact >= membership.quorum();
        Some(if is_lossy { Permit::Lossy } else { Permit::Lossless })
    }
}
