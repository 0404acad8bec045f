//! Revision reservation: the manifest holds a ceiling that no issued revision exceeds.
//!
//! If acknowledged history is lost, the replica restarts above the ceiling (a revision fence), so
//! no revision is issued twice. The ceiling rises in large blocks to keep manifest writes rare.

use crate::limits::REVISIONS_RESERVED_BLOCK;
use crate::types::Revision;

/// The revision ceiling, raised in two steps around a manifest write: `request`, then `confirm`.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionCeiling {
    durable: Revision,
    requested: Revision,
}

impl RevisionCeiling {
    /// Starts from the ceiling in the manifest.
    pub fn new(durable: Revision) -> RevisionCeiling {
        RevisionCeiling { durable, requested: durable }
    }

    /// The highest revision that may be issued.
    pub fn durable(self) -> Revision {
        self.durable
    }

    /// The ceiling to store in the next manifest.
    pub fn requested(self) -> Revision {
        self.requested
    }

    /// Requests a ceiling of at least `up_to`, rounded up to a whole block. Returns the value to
    /// `confirm`, or `None` if the durable ceiling is high enough.
    pub fn request(&mut self, up_to: Revision) -> Option<Revision> {
        if up_to <= self.durable {
            return None;
        }
        let block = REVISIONS_RESERVED_BLOCK;
        let rounded = Revision(up_to.0.saturating_add(block - 1) / block * block);
        self.requested = self.requested.max(rounded);
        Some(self.requested)
    }

    /// Records that a manifest with `ceiling` is durable.
    pub fn confirm(&mut self, ceiling: Revision) {
        self.durable = self.durable.max(ceiling);
    }
}
