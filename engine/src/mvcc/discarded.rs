//! Frees a store in steps of bounded work.

use super::Mvcc;

/// A store that was replaced or unloaded. Its invariants no longer hold.
#[derive(Debug)]
pub(crate) struct Discarded(Mvcc);

impl From<Mvcc> for Discarded {
    fn from(mvcc: Mvcc) -> Discarded {
        Discarded(mvcc)
    }
}

impl Discarded {
    /// Frees about `count` allocations. Returns false if little is left.
    pub(crate) fn drop_some(&mut self, count: usize) -> bool {
        let Mvcc { log, keys, tree, .. } = &mut self.0;
        log.drop_some(count) || keys.drop_last(count) || tree.drop_some(count)
    }
}
