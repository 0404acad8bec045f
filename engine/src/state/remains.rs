//! What a state gives up for a snapshot, and how it is freed.
//!
//! The shard does that itself, in slices. The allocator returns memory that another thread has
//! freed only once its owner looks for it, which is too late under a memory limit.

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
    /// Calls `after_slice` each time that it has freed some.
    pub(crate) async fn free(self, io: &Io, after_slice: impl Fn()) {
        let (mut mvcc, mut leases) = (self.mvcc, self.leases.dismantle());
        while mvcc.drop_some(FREES_PER_SLICE) || leases.nth(FREES_PER_SLICE).is_some() {
            after_slice();
            io.yield_foreground().await;
        }
    }
}
