//! The revision at which a restored store begins, for `snapshot restore` and `backup restore`.
//!
//! A client that was connected before the restore must either see every change, or get an error
//! that makes it list again. So by default the revision jumps above all that it can have seen.

use ringbolt_engine::Revision;
use ringbolt_engine::limits::CLOCK_REVISION_MIN;
use ringbolt_engine::state::State;
use ringbolt_engine::store::{Jump, clock_revision};
use ringbolt_io::process;

/// Where the revision of a restored store goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewRevision {
    /// To the clock's revision, at the first start, and in any case above this one.
    Above(Revision),
    /// To exactly this revision.
    Exactly(Revision),
    /// Nowhere, and the history stays.
    Unchanged,
}

impl NewRevision {
    /// What `--bump-revision` asks for, if the highest known revision is `known`.
    #[must_use]
    pub fn of(bump: Option<i64>, known: Revision) -> NewRevision {
        match bump {
            None => NewRevision::Above(known),
            Some(0) => NewRevision::Unchanged,
            Some(bump) => NewRevision::Exactly(Revision(known.0.saturating_add(bump))),
        }
    }

    /// Takes the part of the jump that needs no clock, and returns the part that is left.
    pub(super) fn apply(self, state: &mut State) -> Result<Jump, String> {
        let (revision, jump) = match self {
            // The clock's lowest value protects clients even if the first start is made by release
            // 0.5.0. A watcher may resume right after `known`, and must be cancelled too.
            NewRevision::Above(known) => {
                let lowest = known.0.saturating_add(2).max(CLOCK_REVISION_MIN);
                (Revision(lowest), Jump::TermAndRevision)
            }
            NewRevision::Exactly(revision) => (revision, Jump::Term),
            NewRevision::Unchanged => return Ok(Jump::Term),
        };
        state.fence_offline(revision, revision).map(|()| jump)
    }

    /// What the operator has to know about a store that had the revision `old`.
    pub(super) fn explain(self, old: Revision) -> Option<String> {
        matches!(self, NewRevision::Above(_)).then(|| {
            format!(
                "The data is that of revision {old}. Its history was dropped, and the first start \
                 moves the revision further ahead by the clock, so that clients list again. To \
                 keep the history and the revision, restore with --bump-revision=0."
            )
        })
    }

    /// Warns if clients may miss changes after this restore of the revision `old`, or after the
    /// next one.
    pub(super) fn warning(self, old: Revision) -> Option<String> {
        let default = clock_revision(process::wall_now());
        let chosen = match self {
            NewRevision::Above(known) if known >= default => {
                return Some(format!(
                    "revision {known} is ahead of this machine's clock, which gives {default}. \
                     Check the clock. This restore still moves the revision ahead, but another one \
                     may take it back, so restart all clients if you restore again"
                ));
            }
            NewRevision::Above(_) => return None,
            NewRevision::Exactly(revision) => revision,
            NewRevision::Unchanged => old,
        };
        (chosen < default || chosen == old).then(|| {
            format!(
                "this store begins at revision {chosen}, and clients that have seen a higher one \
                 will miss changes until you restart them. Without --bump-revision, it would begin \
                 above {}",
                default.max(old)
            )
        })
    }
}
