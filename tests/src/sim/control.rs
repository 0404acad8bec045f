//! Looking for a planted mistake, with a control: what a run says counts against the mistake only
//! when the same run without it says nothing.

use std::ops::Range;

/// The first run that failed with a mistake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its seed.
    pub seed: u64,
    /// What went wrong.
    pub failure: String,
    /// What went wrong in the same run without the mistake, which is then not to blame.
    pub control: Option<String>,
}

/// Runs one seed after the other with a mistake until one fails, and that one without it. `run`
/// takes a seed and whether the mistake is made, and gives what went wrong.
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

    /// Any failure counted as the catch of the mistake, one of the engine or of a checker too.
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
