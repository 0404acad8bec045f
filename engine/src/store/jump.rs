//! How far the revision and the Raft term jump after a restore.
//!
//! No backup knows the writes and elections that came after it, or the earlier restores of it.
//! Only the clock has seen all of them. So a restored cluster begins at the *clock's revision*, a
//! number that grows faster than a store writes, and takes its term from the same number.
//!
//! The members are restored at different times, and must get equal data. A restore therefore reads
//! no clock. It leaves marker files, and the first leader makes the jump before any member serves a
//! client (`replica/cluster/jump.rs`).

use std::path::Path;

use ringbolt_io::{Io, WallTime};

use super::marker;
use crate::limits::{
    CLOCK_EPOCH_S, CLOCK_REVISION_MAX, CLOCK_REVISION_MIN, CLOCK_REVISION_STEP,
    CLOCK_REVISIONS_PER_S, CLOCK_REVISIONS_PER_TERM,
};
use crate::types::{Revision, Term};

/// What the first leader of a restored store has to raise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Jump {
    /// Only the term, because the operator has chosen the revision.
    Term,
    /// The term and the revision.
    TermAndRevision,
}

impl Jump {
    /// Every kind of jump.
    pub const ALL: [Jump; 2] = [Jump::TermAndRevision, Jump::Term];

    /// The empty file in the keyspace's directory that asks for this jump.
    #[must_use]
    pub fn file(self) -> &'static str {
        match self {
            Jump::Term => "members.restored-term",
            Jump::TermAndRevision => "members.restored",
        }
    }

    /// The jump that a restore into `directory` has asked for.
    pub(crate) async fn load(io: &Io, directory: &Path) -> Option<Jump> {
        for jump in Jump::ALL {
            if marker::exists(io, directory, jump.file()).await {
                return Some(jump);
            }
        }
        None
    }

    /// Removes the marker file. One that stays has no effect on a store that has served.
    pub(crate) async fn forget(self, io: &Io, directory: &Path) {
        marker::set(io, directory, self.file(), false).await;
    }

    /// The term in which the leader of `term` has to be elected again; `None` if it has jumped.
    pub(crate) fn next_term(self, term: Term, revision: Revision, now: WallTime) -> Option<Term> {
        let target = match self {
            Jump::Term => clock_revision(now),
            Jump::TermAndRevision => beyond(revision, clock_revision(now)),
        };
        let has_jumped = revision_of(term).0 >= CLOCK_REVISION_MIN;
        (!has_jumped).then(|| Term((target.0 / CLOCK_REVISIONS_PER_TERM).cast_unsigned() + 1))
    }

    /// The revision fence that the leader of `term` has to commit. It follows from the term, so a
    /// leader that takes over halfway needs no clock of its own.
    pub(crate) fn fence(self, term: Term, revision: Revision) -> Option<Revision> {
        Some(revision_of(term)).filter(|fence| self == Jump::TermAndRevision && *fence > revision)
    }
}

/// The revision at which a store begins if it is restored at the time `now`.
#[must_use]
pub fn clock_revision(now: WallTime) -> Revision {
    let per_ms = CLOCK_REVISIONS_PER_S / 1000;
    let ms = (now.0 / 1_000_000).saturating_sub(CLOCK_EPOCH_S * 1000).cast_signed();
    Revision((ms * per_ms).clamp(CLOCK_REVISION_MIN, CLOCK_REVISION_MAX))
}

/// The revision to jump to. A store that is already ahead of the `clock` moves on by at least one
/// whole step. The result grows with the clock too, but falls by a step or two whenever the clock
/// catches up. A rule without that fall would have to put every store that was restored recently
/// ahead of the clock, and the restore of an older file would then go back.
fn beyond(revision: Revision, clock: Revision) -> Revision {
    let steps = match revision.0 - clock.0 {
        ..0 => 0,
        ahead => ahead / CLOCK_REVISION_STEP + 2,
    };
    Revision(clock.0 + steps * CLOCK_REVISION_STEP)
}

fn revision_of(term: Term) -> Revision {
    Revision(term.0.cast_signed().saturating_mul(CLOCK_REVISIONS_PER_TERM))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 24 * 60 * 60;

    /// The revision and the term after the jump, `seconds` after the clock's epoch.
    fn jump(revision: i64, seconds: i64) -> (i64, u64) {
        let now = WallTime(CLOCK_EPOCH_S.saturating_add_signed(seconds) * 1_000_000_000);
        let (jump, revision) = (Jump::TermAndRevision, Revision(revision));
        let term = jump.next_term(Term(2), revision, now).unwrap();
        let fence = jump.fence(term, revision).unwrap();
        assert_eq!((jump.next_term(term, fence, now), jump.fence(term, fence)), (None, None));
        (fence.0, term.0)
    }

    #[test]
    fn a_later_restore_of_the_same_file_ends_above_what_a_store_can_write_meanwhile() {
        let today = (400 * DAY_S).cast_signed();
        let (restored, _) = jump(CLOCK_REVISION_MIN, today);
        let bumped = restored + 7 * CLOCK_REVISION_STEP / 2;
        for revision in [CLOCK_REVISION_MIN, restored + 50, bumped] {
            let (first, second) = (jump(revision, today + 1), jump(revision, today + 61));
            assert!(first.0 > revision + 1, "{revision}");
            assert_eq!((second.0 - first.0, second.1 - first.1), (12_000_000, 12_000));
        }
    }

    #[test]
    fn a_wrong_clock_still_moves_the_revision_ahead_and_keeps_it_below_15_digits() {
        let (restored, term) = jump(CLOCK_REVISION_MIN, (400 * DAY_S).cast_signed());
        for seconds in [-CLOCK_EPOCH_S.cast_signed(), 0, (200 * 365 * DAY_S).cast_signed()] {
            for revision in [CLOCK_REVISION_MIN, restored] {
                let (fence, _) = jump(revision, seconds);
                assert!((revision + CLOCK_REVISION_STEP..10_i64.pow(14)).contains(&fence));
            }
            assert!(jump(restored, seconds).1 > term);
        }
    }
}
