//! The keys and leases that a state gives up when a snapshot replaces it, and how they are freed.
//!
//! The shard frees them itself, in slices. If another thread did, the allocator would return the
//! memory only once the owning thread looks for it, which is too late under a memory limit.

use ringbolt_io::Io;

use super::State;
use crate::lease::LeaseTable;
use crate::limits::FREES_PER_SLICE;
use crate::mvcc::Discarded;

/// The keys and leases of an old state. Dropping it frees them in one step.
pub(crate) struct Remains {
    pub(super) mvcc: Discarded,
    pub(super) leases: LeaseTable,
}

impl From<State> for Remains {
    fn from(state: State) -> Remains {
        Remains { mvcc: state.mvcc.into(), leases: state.leases }
    }
}

impl From<Discarded> for Remains {
    fn from(mvcc: Discarded) -> Remains {
        Remains { mvcc, leases: LeaseTable::new() }
    }
}

impl Remains {
    /// Frees everything in slices, and calls `after_slice` and yields after each.
    pub(crate) async fn free(self, io: &Io, after_slice: impl Fn()) {
        let (mut mvcc, mut leases) = (self.mvcc, self.leases.dismantle());
        while mvcc.drop_some(FREES_PER_SLICE) || leases.nth(FREES_PER_SLICE).is_some() {
            after_slice();
            io.yield_foreground().await;
        }
    }
}
