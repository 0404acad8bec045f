//! Patches: a value written as literal bytes and copies from one other value, its *base*.
//!
//! The store keeps patches in memory and in checkpoints (`mvcc/sharing.rs`), and the log carries
//! them in updates (`state/patched.rs`). See `docs/decisions/shared-values.md`.

mod backoff;
mod checksum;
mod compose;
mod consensus;
mod format;
mod matcher;
#[cfg(test)]
mod tests;

pub(crate) use backoff::Backoff;
pub(crate) use checksum::append_checksum;
pub(crate) use compose::compose;
pub(crate) use consensus::consensus;
pub use format::{Patch, Pieces};
pub use matcher::Matcher;

use crate::limits::{PATCH_SIZE_DIVISOR, PATCHED_VALUE_BYTES_MAX, PATCHED_VALUE_BYTES_MIN};

/// Whether a value of this size may be stored as a patch, or serve as a base.
#[inline]
pub(crate) fn is_patchable(value_bytes: usize) -> bool {
    (PATCHED_VALUE_BYTES_MIN..=PATCHED_VALUE_BYTES_MAX).contains(&value_bytes)
}

/// Whether a base of `base_bytes` is worth trying for a value. A much larger one would cost more
/// than the value once it outlives its own key.
pub(crate) fn is_candidate(base_bytes: usize, value_bytes: usize) -> bool {
    is_patchable(base_bytes) && (value_bytes / 2..=value_bytes / 2 * 3).contains(&base_bytes)
}

/// The size of the largest patch that is better than storing the value whole, as a possible new
/// base.
pub(crate) fn worthwhile_bytes(value_bytes: usize) -> usize {
    value_bytes / PATCH_SIZE_DIVISOR
}
