//! The compares of a transaction, in steps of bounded work.
//!
//! A compare holds if it holds for every key in its range. An empty range compares like a missing
//! key: its numbers are zero, and any value compare fails. Source: etcd `rpc.proto` `Compare`.

use std::cmp::Ordering;

use ringbolt_proto::etcdserverpb::Compare;
use ringbolt_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use super::read::Budget;
use crate::mvcc::{KeyRange, Mvcc, ScanAction, ScanCursor, Values, VersionRef};
use crate::types::Revision;

/// The position in a list of compares.
#[derive(Debug, Default)]
pub(super) struct CompareCursor {
    /// The number of compares that hold so far.
    held: usize,
    /// If the scan of the next compare's range has begun: the rest of that range, and whether a key
    /// was found so far.
    scan: Option<Box<(ScanCursor, bool)>>,
}

impl CompareCursor {
    /// Compares more keys at revision `at`, and subtracts the work from `left`. Returns whether all
    /// compares hold, or `None` if more steps are needed.
    pub(super) fn step(
        &mut self,
        compares: &[Compare],
        mvcc: &Mvcc,
        at: Revision,
        left: &mut Budget,
    ) -> Option<bool> {
        while let Some(compare) = compares.get(self.held) {
            left.unspent()?;
            let holds = self.step_one(compare, mvcc, at, left)?;
            left.spend(1, 0);
            if !holds {
                return Some(false);
            }
            self.held += 1;
        }
        Some(true)
    }

    fn step_one(
        &mut self,
        compare: &Compare,
        mvcc: &Mvcc,
        at: Revision,
        left: &mut Budget,
    ) -> Option<bool> {
        let reads_values = compare.target == CompareTarget::Value as i32;
        if compare.range_end.is_empty() && !reads_values && at == mvcc.revision() {
            return Some(holds_for(compare, mvcc.version(&compare.key, at).as_ref()));
        }
        let whole = || (KeyRange::from_wire(&compare.key, &compare.range_end).into(), false);
        let (scan, mut found_key) = self.scan.take().map_or_else(whole, |rest| *rest);
        let mut all = true;
        let values = if reads_values { Values::Full } else { Values::KeysOnly };
        let remaining = mvcc.scan_step(scan, at, values, &mut left.keys, &mut |version| {
            if reads_values {
                if left.bytes == 0 {
                    return ScanAction::Pause;
                }
                left.bytes = left.bytes.saturating_sub(version.value.len());
            }
            found_key = true;
            all = holds_for(compare, Some(&version));
            if all { ScanAction::Continue } else { ScanAction::Stop }
        });
        self.scan = remaining.map(|rest| Box::new((rest, found_key)));
        self.scan.is_none().then(|| if found_key { all } else { holds_for(compare, None) })
    }
}

fn holds_for(compare: &Compare, version: Option<&VersionRef<'_>>) -> bool {
    use CompareTarget as Target;
    use TargetUnion as Union;
    let union = compare.target_union.as_ref();
    let order = match Target::try_from(compare.target) {
        Ok(Target::Value) => {
            let Some(version) = version else { return false };
            match union {
                Some(Union::Value(wanted)) => version.value.compare(wanted.into()),
                _ => version.value.len().cmp(&0),
            }
        }
        Ok(target) => {
            // `target` selects the field. A `target_union` of another type counts as zero.
            let wanted = match (target, union) {
                (Target::Version, Some(Union::Version(number)))
                | (Target::Create, Some(Union::CreateRevision(number)))
                | (Target::Mod, Some(Union::ModRevision(number)))
                | (Target::Lease, Some(Union::Lease(number))) => *number,
                _ => 0,
            };
            let found = version.map_or(0, |version| match target {
                Target::Version => version.version,
                Target::Create => version.create.0,
                Target::Mod => version.mod_.0,
                Target::Lease | Target::Value => version.lease.0,
            });
            found.cmp(&wanted)
        }
        Err(_) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Err(_) => true,
    }
}
