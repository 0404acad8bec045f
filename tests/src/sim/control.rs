//! Searches for a planted bug with a control run. A failure counts as finding the bug only if the
//! same run passes without the bug.

use std::ops::Range;

/// The first run that failed with the bug enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The seed of that run.
    pub seed: u64,
    /// The failure with the bug enabled.
    pub failure: String,
    /// The failure of the same run without the bug. If present, the bug is not the cause.
    pub control: Option<String>,
}

/// Runs seeds with the bug until one fails, then repeats that seed without the bug. `run` takes a
/// seed and whether the bug is enabled, and returns the failure, if any.
pub fn search(
    seeds: Range<u64>,
    mut run: impl FnMut(u64, bool) -> Option<String>,
) -> Option<Found> {
    seeds.into_iter().find_map(|seed| {
        let failure = run(seed, true)?;
        Some(Found { seed, failure, control: run(seed, false) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An unrelated failure of the engine or of a checker must not count as finding the bug.
    #[test]
    fn a_failure_without_the_bug_does_not_count() {
        let found = search(1..9, |seed, planted| (planted && seed == 7).then(|| "lost".into()));
        let expected = Found { seed: 7, failure: "lost".into(), control: None };
        assert_eq!(found, Some(expected));
        let found = search(1..9, |seed, _| (seed == 3).then(|| "always".into()));
        assert_eq!(found.expect("it fails").control, Some("always".into()));
        assert_eq!(search(1..9, |_, _| None), None);
    }
}
