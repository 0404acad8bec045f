//! The rebase: a background pass that moves values to other bases.
//!
//! ```text
//! begin_defragment ─► Survey ─► Retire ─┐
//! begin ────────────────────────────────┴─► Improve ─► idle
//! ```
//!
//! `Improve` finds bases that save memory (`improve.rs`). A defragmentation first replaces the
//! bases that are no longer the value of any stored version (`retire.rs`). Writes and removals go
//! on between steps. So does a [`Relocation`], which frees the pages that removals and moves have
//! left sparse.
//!
//! A pass may end after any step. Invariants, tested in `mvcc/tests/rebasing.rs`:
//! - VR1: no step changes a value, the logical size or a hash.
//! - VR2: no step of `Improve` raises the stored size.
//! - VR3: `Retire` goes in key order, so that only the few bases near its cursor exist together
//!   with their replacements.
//! - VR4: nothing moves during an export of patches, which would hold the old and the new bases.

mod blend;
mod improve;
mod relocate;
mod retire;
mod trial;
mod walk;

use std::sync::Arc;

use super::Mvcc;
use super::bases::Stored;
use super::boundaries::is_across;
use super::revision_log::{NO_RECORD, RecordId};
use crate::Revision;
use crate::limits::{REBASE_DUE_BYTES_MIN, REBASE_DUE_DIVISOR};
use improve::Improve;
pub use relocate::Relocation;
use retire::{retire_step, retired_base, survey_step};
use walk::Walk;

/// The progress of the passes.
#[derive(Debug, Default)]
pub(super) struct Rebase {
    stage: Option<Stage>,
    /// The last pass has seen the records below this revision.
    seen_below: Revision,
    /// A pass that has run to its end has seen all records below this revision, old versions too.
    settled_below: Revision,
    /// Each export of patches holds a clone, so the reference count tells whether one is running.
    pub(super) exports: Arc<()>,
    /// The bytes by which passes have shrunk superseded versions after `ObsoleteBytes` counted
    /// their size. A compaction frees that much less.
    pub(super) history_saved_bytes: u64,
    rewritten_bytes: u64,
    /// The size of the values that finished trials have searched.
    tried_bytes: u64,
    /// What removals and moves have freed since the last [`Relocation`] began.
    pub(super) freed_bytes: u64,
    /// The stored size that the memory allows. A replay of the log stops for passes to keep to it.
    room_bytes: Option<u64>,
}

#[derive(Debug)]
enum Stage {
    Survey(Walk),
    Retire(Walk),
    Improve(Box<Improve>),
}

/// The versions around which a pass looks for better bases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seeds {
    /// Only the newest version of each key, which is about half the work. A compaction will free
    /// the others anyway.
    Current,
    /// The history too.
    All,
}

/// The result of [`step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebaseStatus {
    /// Work remains.
    More,
    /// The pass waits for the end of an export.
    Blocked,
    /// No pass is in progress.
    Done,
}

/// Whether enough similar values have come or gone since the last pass began.
#[must_use]
pub fn is_due(mvcc: &Mvcc) -> bool {
    let enough = REBASE_DUE_BYTES_MIN.max(mvcc.stored_bytes() / REBASE_DUE_DIVISOR);
    mvcc.log.bases.changed_bytes() >= enough && may_improve(mvcc)
}

/// Tells the store what stored size its memory allows.
pub(crate) fn set_room(mvcc: &mut Mvcc, stored_bytes: Option<u64>) {
    mvcc.rebase.room_bytes = stored_bytes;
}

/// Whether a pass is due, and the store has taken half of the memory that [`set_room`] allows.
pub(crate) fn is_urgent(mvcc: &Mvcc) -> bool {
    mvcc.rebase.room_bytes.is_some_and(|bytes| mvcc.stored_bytes() >= bytes / 2) && is_due(mvcc)
}

/// Lets Secrets share bases for the rest of a replay that has filled the memory, and makes a pass
/// over all values due. The log may come from a release that shared them, and fit in no other way.
pub(crate) fn share_secrets_if_full(mvcc: &mut Mvcc) {
    let is_full = mvcc.rebase.room_bytes.is_some_and(|bytes| mvcc.stored_bytes() > bytes);
    if is_full && !std::mem::replace(&mut mvcc.boundaries.are_secrets_shared, true) {
        mvcc.log.bases.count_change(usize::try_from(mvcc.stored_bytes()).unwrap_or_default());
        (mvcc.rebase.seen_below, mvcc.rebase.settled_below) = (Revision(0), Revision(0));
    }
}

/// Begins a pass over what has changed since the last one, unless a pass is in progress.
pub fn begin(mvcc: &mut Mvcc, seeds: Seeds) {
    if mvcc.rebase.stage.is_none() {
        mvcc.rebase.stage = begin_improve(mvcc, seeds);
    }
}

/// Begins a pass over all values, whether or not they have changed.
pub(super) fn begin_thorough(mvcc: &mut Mvcc) {
    mvcc.rebase.seen_below = Revision(0);
    begin(mvcc, Seeds::All);
}

/// Begins a pass that replaces every base that is not the value of a stored version, which removes
/// the last bytes of what was deleted or overwritten, and then compacted. It also looks for better
/// bases for all values that no complete pass has seen.
pub fn begin_defragment(mvcc: &mut Mvcc) {
    abandon(mvcc);
    mvcc.sharing.known = None;
    mvcc.rebase.seen_below = mvcc.rebase.settled_below;
    mvcc.rebase.stage = match mvcc.bases_count() {
        0 => begin_improve(mvcc, Seeds::All),
        _ => Some(Stage::Survey(Walk::default())),
    };
}

/// Does a short piece of the pass: a walk over some records, or the search for a few patches.
pub fn step(mvcc: &mut Mvcc) -> RebaseStatus {
    if mvcc.rebase.stage.is_some() && Arc::strong_count(&mvcc.rebase.exports) > 1 {
        return RebaseStatus::Blocked;
    }
    let Some(mut stage) = mvcc.rebase.stage.take() else { return RebaseStatus::Done };
    let has_more = match &mut stage {
        Stage::Survey(walk) => survey_step(mvcc, walk),
        Stage::Retire(walk) => retire_step(mvcc, walk),
        Stage::Improve(improve) => improve.step(mvcc),
    };
    mvcc.rebase.stage = if has_more { Some(stage) } else { stage_after(mvcc, &stage) };
    RebaseStatus::More
}

/// Runs the pass to its end, in a store that is not being exported.
pub fn complete(mvcc: &mut Mvcc) {
    while step(mvcc) == RebaseStatus::More {}
}

/// Abandons the pass in progress.
pub fn abandon(mvcc: &mut Mvcc) {
    mvcc.rebase.stage = None;
    mvcc.log.bases.end_retirement();
}

/// Whether a defragmentation is still replacing the bases that hold deleted bytes.
#[must_use]
pub fn is_retiring(mvcc: &Mvcc) -> bool {
    matches!(mvcc.rebase.stage, Some(Stage::Survey(_) | Stage::Retire(_)))
}

/// The mean size of a base, which is about what one step of a defragmentation can add to the stored
/// size.
pub(crate) fn mean_base_bytes(mvcc: &Mvcc) -> u64 {
    let totals = mvcc.log.bases.totals();
    totals.base_bytes / totals.bases.max(1)
}

/// The size of all patches and bases that passes have stored.
#[must_use]
pub fn rewritten_bytes(mvcc: &Mvcc) -> u64 {
    mvcc.rebase.rewritten_bytes
}

/// The size of all values for which puts and passes have searched a patch.
pub(super) fn searched_bytes(mvcc: &Mvcc) -> u64 {
    mvcc.rebase.tried_bytes + mvcc.sharing.matcher.searched_bytes()
}

/// Whether a new version of `key` may use the base of `record`. It may not across a boundary
/// between readers. It may use a base that a defragmentation is replacing only if the pass has
/// yet to reach the key.
#[inline]
pub(super) fn may_share(mvcc: &Mvcc, key: &[u8], record: RecordId) -> bool {
    if is_across(mvcc, key, record) {
        return false;
    }
    let Some(Stage::Retire(walk)) = &mvcc.rebase.stage else { return true };
    retired_base(mvcc, record).is_none() || walk.is_before(key)
}

fn stage_after(mvcc: &mut Mvcc, stage: &Stage) -> Option<Stage> {
    match stage {
        Stage::Survey(_) => {
            mvcc.log.bases.retire_orphans();
            Some(Stage::Retire(Walk::default()))
        }
        Stage::Retire(_) => {
            mvcc.log.bases.end_retirement();
            begin_improve(mvcc, Seeds::All)
        }
        Stage::Improve(improve) => {
            mvcc.rebase.settled_below = improve.settled_below(mvcc.rebase.settled_below);
            None
        }
    }
}

fn may_improve(mvcc: &Mvcc) -> bool {
    mvcc.whole_below_bytes() == 0 && mvcc.bases_count() + mvcc.log.bases.changed_bytes() > 0
}

fn begin_improve(mvcc: &mut Mvcc, seeds: Seeds) -> Option<Stage> {
    may_improve(mvcc).then(|| {
        mvcc.log.bases.begin_pass();
        let since = std::mem::replace(&mut mvcc.rebase.seen_below, mvcc.written);
        Stage::Improve(Box::new(Improve::new(since..=mvcc.written, seeds)))
    })
}

/// Stores the value of `record` against another base.
fn move_value(mvcc: &mut Mvcc, record: RecordId, stored: Stored) {
    let (version, new_bytes) = (mvcc.log.get(record), stored.own_bytes().len());
    if version.next != NO_RECORD {
        let saved = mvcc.log.stored(record).own_bytes().len().saturating_sub(new_bytes);
        mvcc.rebase.history_saved_bytes += saved as u64;
    }
    let rewritten = if new_bytes == 0 { version.value.len() } else { new_bytes };
    mvcc.rebase.rewritten_bytes += rewritten as u64;
    mvcc.rebase.freed_bytes += mvcc.log.bases.cost_bytes(mvcc.log.stored(record)) as u64;
    mvcc.log.set_stored(record, stored);
}
