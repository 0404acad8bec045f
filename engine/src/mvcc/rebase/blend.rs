//! Chooses the values from which a new base is made, if no single value is a good base for them.
//! See `patch/consensus.rs`.
//!
//! Such a base is no version's own value, so it is an orphan from the start. Each defragmentation
//! therefore makes it anew from the values that are stored then, and no deleted bytes survive in
//! it.

use bytes::Bytes;

use crate::limits::REBASE_BLEND_VALUES_MAX;
use crate::mvcc::Mvcc;
use crate::mvcc::boundaries::key_of;
use crate::mvcc::owned::owned;
use crate::mvcc::revision_log::RecordId;
use crate::patch::{consensus, is_candidate};

/// Makes a new base from the value of `seed` and those of the first few `others`. Returns `None`
/// unless it gives them clearly smaller patches than the value of `seed` does.
pub(super) fn blended_base(
    mvcc: &mut Mvcc,
    seed: RecordId,
    others: impl IntoIterator<Item = RecordId>,
) -> Option<Bytes> {
    let (size, origin) = (mvcc.log.value(seed).len(), key_of(mvcc, seed));
    let count_max = REBASE_BLEND_VALUES_MAX.min(mvcc.sharing.mode.blend_bytes_max() / size);
    // Each key has one vote, or its versions could outvote all other keys.
    let mut keys = vec![mvcc.log.get(seed).key];
    let mut values = Vec::new();
    for other in others {
        let version = mvcc.log.get(other);
        if values.len() < count_max
            && is_candidate(version.value.len(), size)
            && !keys.contains(&version.key)
            && !mvcc.boundaries.separate(origin, key_of(mvcc, other))
        {
            keys.push(version.key);
            values.push(version.value);
        }
    }
    let base = mvcc.log.value(seed).contiguous();
    let values = values.iter().map(|value| value.contiguous());
    consensus(&mut mvcc.sharing.matcher, &base, values).map(|bytes| owned(&bytes))
}
