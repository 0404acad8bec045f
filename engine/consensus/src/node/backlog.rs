//! Judges whether a follower is *up to date*: whether it can soon store the leader's last entry.
//!
//! The leader looks at the entries that it has appended in the last half of an election timeout.
//! The follower must have all older entries. Of the recent ones it may lack as many bytes as it has
//! already stored, because it has just shown that its link and its disk carry that much in so short
//! a time.

use std::collections::VecDeque;

use crate::limits::BACKLOG_BYTES_FREE;
use crate::log::RaftLog;

/// The end of the leader's log at each of the last ticks, as (index, offset), oldest first.
#[derive(Default)]
pub(super) struct RecentEnds(VecDeque<(u64, u64)>);

impl RecentEnds {
    /// Forgets the ticks of an earlier term.
    pub(super) fn restart(&mut self, log: &RaftLog) {
        self.0 = VecDeque::from([(log.last(), log.end_offset())]);
    }

    pub(super) fn tick(&mut self, log: &RaftLog, election_ticks: usize) {
        if self.0.len() >= election_ticks / 2 {
            self.0.pop_front();
        }
        self.0.push_back((log.last(), log.end_offset()));
    }

    /// Whether a follower that has the entries up to `matched` can soon have those up to `index`.
    pub(super) fn is_up_to_date(&self, log: &RaftLog, matched: u64, index: u64) -> bool {
        let (Some(&(old_index, old)), Some(held), Some(wanted)) =
            (self.0.front(), log.offset_after(matched), log.offset_after(index))
        else {
            return false;
        };
        matched >= old_index
            && wanted.saturating_sub(held) <= held.saturating_sub(old) + BACKLOG_BYTES_FREE
    }
}
