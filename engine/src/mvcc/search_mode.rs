//! The limits of the search for bases that differ between a running server and an import.

use crate::limits::{
    IMPORT_BLEND_DIVISOR, IMPORT_GAIN_DIVISOR, IMPORT_TRIAL_BASES_MAX, REBASE_BLEND_BYTES_MAX,
    REBASE_BLEND_DIVISOR, REBASE_GAIN_DIVISOR, REBASE_PATCH_EIGHTHS, REBASE_TRIAL_BYTES_MAX,
};
use crate::patch::worthwhile_bytes;

/// Whether clients use the store while it searches for bases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SearchMode {
    /// Each step must be short, and a rewrite must be worth the fragmentation of the heap.
    #[default]
    Serving,
    /// A step may take long, but all searches together decide how long the import takes. So the
    /// import keeps more of the patches that it has found.
    Import,
}

impl SearchMode {
    /// The largest patch that is stored for a new value. An import takes what a rebase would take,
    /// because it would otherwise search for the same patch twice.
    #[inline]
    pub(super) fn new_patch_bytes_max(self, value_bytes: usize) -> usize {
        match self {
            SearchMode::Serving => worthwhile_bytes(value_bytes),
            SearchMode::Import => rebased_patch_bytes_max(value_bytes),
        }
    }

    /// The size to which `bytes` must at least shrink for a rewrite to be worthwhile.
    pub(super) fn improved_bytes(self, bytes: usize) -> usize {
        let divisor = match self {
            SearchMode::Serving => REBASE_GAIN_DIVISOR,
            SearchMode::Import => IMPORT_GAIN_DIVISOR,
        };
        bytes - bytes.div_ceil(divisor)
    }

    /// A value with a larger patch than this may get a blended base.
    pub(super) fn unblended_patch_bytes_max(self, value_bytes: usize) -> usize {
        match self {
            SearchMode::Serving => value_bytes / REBASE_BLEND_DIVISOR,
            SearchMode::Import => value_bytes / IMPORT_BLEND_DIVISOR,
        }
    }

    /// The most bytes of values that are blended in one step.
    pub(super) fn blend_bytes_max(self) -> usize {
        match self {
            SearchMode::Serving => REBASE_BLEND_BYTES_MAX,
            SearchMode::Import => usize::MAX,
        }
    }

    /// The trial of a base ends when it has patches of this size.
    pub(super) fn trial_bytes_max(self, base_bytes: usize) -> usize {
        match self {
            SearchMode::Serving => REBASE_TRIAL_BYTES_MAX,
            SearchMode::Import => REBASE_TRIAL_BYTES_MAX.max(IMPORT_TRIAL_BASES_MAX * base_bytes),
        }
    }
}

/// The largest patch that a rebase makes.
pub(super) fn rebased_patch_bytes_max(value_bytes: usize) -> usize {
    value_bytes / 8 * REBASE_PATCH_EIGHTHS
}
