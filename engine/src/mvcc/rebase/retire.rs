//! Replaces the bases that no stored version has as its value, because they hold deleted bytes.
//!
//! The survey finds each such base's *heir*, the version that is most like it. That becomes the
//! successor of the base, so the other patches stay about as small as they were. If even the heir
//! differs much, each other patch would grow by that difference. The successor is then blended from
//! several of the values (`blend.rs`).
//!
//! A value whose base comes from across a boundary between readers (`boundaries.rs`) is moved
//! in the same way.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::blend::blended_base;
use super::move_value;
use super::walk::Walk;
use crate::limits::{REBASE_BLEND_VALUES_MAX, REBASE_GAIN_DIVISOR, REBASE_REACH_RECORDS};
use crate::mvcc::bases::{BaseId, Stored};
use crate::mvcc::boundaries::{crosses, key_of};
use crate::mvcc::choice::{StoredPatch, patch_of};
use crate::mvcc::revision_log::RecordId;
use crate::mvcc::{End, KeyRange, Mvcc};
use crate::patch::worthwhile_bytes;

/// Visits a few records, to find the heir of each base that must be replaced. Returns false at the
/// end of the survey.
pub(super) fn survey_step(mvcc: &mut Mvcc, walk: &mut Walk) -> bool {
    let mut found = Vec::new();
    let has_more = walk.step(mvcc, |record, version| {
        let stored = mvcc.log.stored(record);
        if let Some(base) = stored.base().filter(|base| mvcc.log.bases.is_orphan(*base)) {
            let copied_bytes = version.value.len().saturating_sub(stored.own_bytes().len());
            found.push((base, (version.main, version.sub), copied_bytes));
        }
        ControlFlow::Continue(())
    });
    for (base, version, copied_bytes) in found {
        mvcc.log.bases.offer_heir(base, version, copied_bytes);
    }
    has_more
}

/// Moves the next value whose base is being replaced to that base's successor. Returns false once
/// there is none.
pub(super) fn retire_step(mvcc: &mut Mvcc, walk: &mut Walk) -> bool {
    let mut found = None;
    let has_more = walk.step(mvcc, |record, _| {
        found = retired_base(mvcc, record).map(|base| (record, base));
        if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let Some((record, retired)) = found else { return has_more };
    let heir = mvcc.log.bases.take_heir(retired).and_then(|heir| mvcc.log.record_at(heir));
    let heir = heir.filter(|heir| retired_base(mvcc, *heir) == Some(retired));
    if let Some(heir) = heir {
        match blended_successor(mvcc, heir, record, retired) {
            Some((base, patch)) => set_successor(mvcc, heir, retired, base, patch),
            None => make_successor(mvcc, heir, retired),
        }
    }
    if heir != Some(record) {
        match against_successor(mvcc, record, retired) {
            Some(stored) => move_value(mvcc, record, stored),
            None => make_successor(mvcc, record, retired),
        }
    }
    has_more
}

pub(super) fn retired_base(mvcc: &Mvcc, record: RecordId) -> Option<BaseId> {
    mvcc.log
        .stored(record)
        .base()
        .filter(|base| mvcc.log.bases.is_retired(*base) || crosses(mvcc, record))
}

/// The largest patch that is accepted against a successor. It is more than usual, because two
/// values with the same old base can differ by the size of both their patches.
fn patch_bytes_max(value: &[u8]) -> usize {
    3 * worthwhile_bytes(value.len())
}

fn against_successor(mvcc: &mut Mvcc, record: RecordId, retired: BaseId) -> Option<Stored> {
    let base = mvcc.log.bases.successor(retired)?;
    if mvcc.boundaries.separate(key_of(mvcc, record), mvcc.log.bases.origin(base)) {
        return None;
    }
    let (bytes, value) = (mvcc.log.bases.bytes(base), mvcc.log.value(record).contiguous());
    let patch = patch_of(&mut mvcc.sharing.matcher, bytes, &value, patch_bytes_max(&value))?;
    Some(Stored::Shared { base, patch })
}

/// Blends a better successor than the value of `heir`, and returns it with the heir's patch against
/// it. It is made from the values from `first` on that have the retired base.
fn blended_successor(
    mvcc: &mut Mvcc,
    heir: RecordId,
    first: RecordId,
    retired: BaseId,
) -> Option<(Bytes, StoredPatch)> {
    let own_bytes = |record| mvcc.log.stored(record).own_bytes().len();
    // With the heir's value as the base, each patch grows by about the size of the heir's patch. If
    // that is less than a quarter, blending is not worth its cost.
    if own_bytes(heir) < own_bytes(first) / REBASE_GAIN_DIVISOR {
        return None;
    }
    let rest = KeyRange { start: key_of(mvcc, first).clone(), end: End::Unbounded };
    let keys = mvcc.tree.walk(&mvcc.keys, &rest).take(REBASE_REACH_RECORDS);
    let newest = keys.filter_map(|(id, _)| mvcc.log.last_put(mvcc.keys.get(id).head));
    let voters = newest.filter(|record| mvcc.log.stored(*record).base() == Some(retired));
    let voters = Vec::from_iter(voters.take(REBASE_BLEND_VALUES_MAX));
    let base = blended_base(mvcc, heir, voters)?;
    let value = mvcc.log.value(heir).contiguous();
    let patch = patch_of(&mut mvcc.sharing.matcher, &base, &value, patch_bytes_max(&value))?;
    Some((base, patch))
}

fn make_successor(mvcc: &mut Mvcc, record: RecordId, retired: BaseId) {
    set_successor(mvcc, record, retired, mvcc.log.value(record).to_bytes(), None);
}

/// Makes `bytes` the successor of `retired`, and moves `record` to it with `patch`.
fn set_successor(
    mvcc: &mut Mvcc,
    record: RecordId,
    retired: BaseId,
    bytes: Bytes,
    patch: StoredPatch,
) {
    let base = mvcc.log.bases.insert(bytes, key_of(mvcc, record).clone());
    mvcc.log.bases.set_successor(retired, base);
    move_value(mvcc, record, Stored::Shared { base, patch });
}
