//! Tracks which kinds of damage have hit which regions.

use std::collections::BTreeMap;

use super::checker::Verdict;
use super::damage::{Injection, Kind};
use super::fixture::Files;
use super::layout::Region;

/// Damage that a disk can do to any part of a file. The other kinds have equivalent effects.
const REQUIRED_KINDS: [Kind; 5] =
    [Kind::Flip, Kind::Zero, Kind::Swap, Kind::Truncate, Kind::Missing];

/// The pairs of (file region, kind of damage) that every run must cover: each required kind in each
/// region that startup reads.
#[must_use]
pub fn required() -> Vec<(Region, Kind)> {
    let all = Region::READ.into_iter().flat_map(|region| REQUIRED_KINDS.map(|kind| (region, kind)));
    // Zeroing the padding changes nothing.
    all.filter(|pair| *pair != (Region::BatchPadding, Kind::Zero)).collect()
}

/// Counts (refused, started) outcomes per region and kind of damage.
#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeMap<(Region, Kind), (u64, u64)>);

impl Coverage {
    /// Counts an injection into the undamaged `files` for every region in which it changes a byte.
    /// A failed case has no verdict but still counts as covered.
    pub fn count(&mut self, files: &Files, injection: &Injection, verdict: Option<Verdict>) {
        for region in injection.regions(files) {
            let (refused, started) = self.0.entry((region, injection.damage.kind())).or_default();
            match verdict {
                Some(Verdict::Refused) => *refused += 1,
                Some(_) => *started += 1,
                None => {}
            }
        }
    }

    /// Indexes into [`required`] of the pairs that are not covered yet.
    #[must_use]
    pub fn missing(&self) -> Vec<usize> {
        let all = required().into_iter().enumerate();
        all.filter(|(_, pair)| !self.0.contains_key(pair)).map(|(number, _)| number).collect()
    }

    /// The (refused, started) counts of a pair; `None` if it is not covered.
    #[must_use]
    pub fn of(&self, region: Region, kind: Kind) -> Option<(u64, u64)> {
        self.0.get(&(region, kind)).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::corrupt::damage::Damage;
    use crate::corrupt::fixture::Fixture;
    use crate::rig::rng::Rng;

    /// Every required pair can be targeted in one of the first few fixtures.
    #[test]
    fn every_required_pair_can_be_targeted() {
        let mut coverage = Coverage::default();
        assert_eq!(coverage.missing().len(), required().len());
        for seed in 1..50 {
            let missing = coverage.missing();
            if missing.is_empty() {
                return;
            }
            let fixture = Fixture::new(seed);
            for number in missing {
                let mut rng = Rng::new(seed);
                if let Some(injection) =
                    Injection::target(&fixture.files, required()[number], &mut rng)
                {
                    coverage.count(&fixture.files, &injection, None);
                }
            }
        }
        panic!("{coverage:?}");
    }

    /// A zeroed block counts for both the header and the records in it. Damage that changes no byte
    /// counts for no region.
    #[test]
    fn damage_counts_for_every_region_it_changes() {
        let fixture = Fixture::new(1);
        let (file, _) =
            fixture.files.iter().find(|(name, _)| name.ends_with(".wal")).expect("a WAL segment");
        let regions = |damage| Injection { file: file.clone(), damage }.regions(&fixture.files);
        let zeroed = regions(Damage::Zero { block: 0 });
        assert_eq!(zeroed, BTreeSet::from([Region::BatchHeader, Region::BatchRecords]));
        let itself = Damage::Swap { block: 0, other: file.clone(), with: 0 };
        assert_eq!(regions(itself), BTreeSet::new());
        let missing = regions(Damage::Missing);
        assert!(missing.is_superset(&zeroed) && missing.contains(&Region::BatchPadding));
        assert_eq!(regions(Damage::Grow { count: 1 }).len(), 1);
    }
}
