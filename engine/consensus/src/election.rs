//! CN9: how long a member lets an election run before it starts the next one.
//!
//! An election takes two flushes in series, the candidate's and then a voter's. On slow disks that
//! is longer than the election timeout, and a fixed timer would cut every election short.
//! A candidate's requests also leave late, so votes split easily. After a split, all members but
//! the best candidate wait longer.

use crate::limits::ELECTION_DOUBLINGS_MAX;

/// Holds back raft-rs's election timer. All times are in ticks.
pub(crate) struct Backoff {
    timeout: usize,
    /// Set if this member should lead only if no other can. It then waits longer before it
    /// campaigns.
    pub(crate) is_reluctant: bool,
    term: u64,
    /// The age of `term`; `None` once it has had a leader.
    leaderless: Option<usize>,
    /// The terms in a row that have lasted for a timeout without a leader.
    failures: u32,
    /// How long the term and the vote took to become durable.
    vote_time: usize,
    /// The time left before the timer may fire.
    delay: usize,
    /// The term in which this member saw a better candidate. If that election fails, this member
    /// waits longer, so that the better candidate tries again first.
    pub(crate) outranked_in: Option<u64>,
    /// The term in which this member saw a candidate with a shorter log. It then waits no random
    /// extra time, or that candidate could come first, and fail, again and again.
    pub(crate) outranks_in: Option<u64>,
}

impl Backoff {
    pub(crate) fn new(timeout: usize, term: u64) -> Backoff {
        Backoff {
            timeout,
            is_reluctant: false,
            term,
            leaderless: None,
            failures: 0,
            vote_time: 0,
            delay: 0,
            outranked_in: None,
            outranks_in: None,
        }
    }

    /// Resets the backoff. Called for a tick after which `term` is known to have a live leader.
    pub(crate) fn reset(&mut self, term: u64) {
        let (is_reluctant, fresh) = (self.is_reluctant, Backoff::new(self.timeout, term));
        // A reluctant member leaves the others time for two attempts. They may need both, because
        // this member ignores requests for votes until its own election timeout has passed.
        let delay = if is_reluctant { 3 * self.timeout } else { 0 };
        *self = Backoff { is_reluctant, delay, ..fresh };
    }

    /// Notes a tick. Returns whether the election timer may run.
    pub(crate) fn tick(&mut self, term: u64, is_vote_durable: bool, random: u64) -> bool {
        if term != self.term {
            self.failures += u32::from(self.leaderless.is_some_and(|age| age >= self.timeout));
            let span = self.span();
            // The random part of the delay grows with the timeout, because a slow vote is split
            // more easily.
            let random = if self.outranks_in == Some(term) { 0 } else { random };
            let spread = random % (span - self.timeout + 1) as u64;
            let spread = usize::try_from(spread).expect("below a usize");
            let reluctance = if self.is_reluctant { self.timeout } else { 0 };
            (self.term, self.leaderless, self.vote_time) = (term, Some(0), 0);
            self.delay = span + spread + reluctance - 1;
        }
        self.leaderless = self.leaderless.map(|age| age + 1);
        if !is_vote_durable {
            self.vote_time += 1;
            return false;
        }
        if self.delay == 0 && self.is_slow_election() && self.outranked_in.take() == Some(term) {
            let longest = self.timeout << ELECTION_DOUBLINGS_MAX;
            // The better candidate's timer may have started one flush after ours, and its requests
            // leave only after another flush.
            self.delay = self.span() + (3 * self.vote_time).min(longest);
        }
        let is_over = self.delay == 0;
        self.delay = self.delay.saturating_sub(1);
        is_over
    }

    /// The election timeout, doubled for each failure.
    fn span(&self) -> usize {
        self.timeout << self.failures.min(ELECTION_DOUBLINGS_MAX)
    }

    /// Whether an election is under way that slow flushes have delayed, and that may still succeed.
    pub(crate) fn is_slow_election(&self) -> bool {
        // Even a fast flush can span one tick, so only more than one counts as slow.
        self.leaderless.is_some() && self.vote_time > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After three failed elections, the timeout of 10 ticks has grown to 80.
    #[test]
    fn a_member_with_a_longer_log_than_the_candidate_tries_first() {
        for (outranks_in, expected) in [(None, 80 + 50), (Some(5), 80)] {
            let mut backoff = Backoff::new(10, 1);
            for term in 2..5 {
                while !backoff.tick(term, true, 0) {}
            }
            backoff.outranks_in = outranks_in;
            assert_eq!((1..).find(|_| backoff.tick(5, true, 50)), Some(expected));
        }
    }
}
