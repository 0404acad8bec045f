//! Replaces the bases that no stored version has as its value, because they hold deleted bytes.
//!
//! The survey finds each such base's *heir*, the version that is most like it. That becomes the
//! successor of the base, so the other patches stay about as small as they were.
//!
//! A value that has its base from across a boundary is moved in the same way.

use std::ops::ControlFlow;

use super::move_value;
use super::walk::Walk;
use crate::mvcc::Mvcc;
use crate::mvcc::bases::{BaseId, Stored};
use crate::mvcc::boundaries::{crosses, key_of};
use crate::mvcc::choice::patch_of;
use crate::mvcc::revision_log::RecordId;
use crate::patch::worthwhile_bytes;

/// Returns false at the end of the survey.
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

/// Moves the next value that has a retired base. Returns false once there is none.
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
        make_successor(mvcc, heir, retired);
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

/// Two patches of one base can differ by the size of both, so this may be larger than usual.
fn against_successor(mvcc: &mut Mvcc, record: RecordId, retired: BaseId) -> Option<Stored> {
    let base = mvcc.log.bases.successor(retired)?;
    if mvcc.boundaries.separate(key_of(mvcc, record), mvcc.log.bases.origin(base)) {
        return None;
    }
    let (bytes, value) = (mvcc.log.bases.bytes(base), mvcc.log.value(record).contiguous());
    let bytes_max = 3 * worthwhile_bytes(value.len());
    let patch = patch_of(&mut mvcc.sharing.matcher, bytes, &value, bytes_max)?;
    Some(Stored::Shared { base, patch })
}

fn make_successor(mvcc: &mut Mvcc, record: RecordId, retired: BaseId) {
    let base =
        mvcc.log.bases.insert(mvcc.log.value(record).to_bytes(), key_of(mvcc, record).clone());
    mvcc.log.bases.set_successor(retired, base);
    move_value(mvcc, record, Stored::Shared { base, patch: None });
}
