//! Chooses the size of each trial of a search, from the verdicts so far. A size is a number of
//! nodes, or a rate.
//!
//! A trial *holds* if it passes, and *misses* if it fails. The size grows until a trial misses, and
//! is then bisected. No single trial is decisive: a size counts as missed after two misses, and the
//! result must hold twice. One disturbance can cause two misses in a row, so the size above the
//! result is tried again at the end, until it has missed three times or has held in most of its
//! trials.

use std::collections::BTreeMap;

use super::whole;

/// The search ends when the smallest size that failed is at most this factor above the largest that
/// passed.
const PRECISION: f64 = 1.1;
/// Up to this size a step multiplies by four. Above it, a trial that is far too large costs
/// so much time that a step only doubles.
const QUADRUPLING_SIZE_MAX: u64 = 64_000;
/// How many trials of a size must agree before its verdict counts.
const CONFIRMATIONS: u32 = 2;

/// The verdicts of a search.
pub struct Bracket {
    first: u64,
    /// The largest size that may be tried.
    ceiling: u64,
    tallies: BTreeMap<u64, Tally>,
}

#[derive(Clone, Copy, Default)]
struct Tally {
    held: u32,
    missed: u32,
}

impl Bracket {
    /// Returns a search that starts at the size `first` and stays at or below `ceiling`.
    pub fn new(first: u64, ceiling: u64) -> Bracket {
        Bracket { first, ceiling, tallies: BTreeMap::new() }
    }

    /// Returns the size of the next trial, or `None` if the search has converged. If there is time
    /// for only one more trial, that one confirms the result instead of refining it.
    pub fn next(&self, is_last: bool) -> Option<u64> {
        let is_disputed =
            |tally: &Tally| tally.held == tally.missed || tally.held == 0 && tally.missed == 1;
        let disputed = self.tallies.iter().find(|(_, tally)| is_disputed(tally));
        let unconfirmed = self.held().filter(|_| !self.is_confirmed());
        let last = unconfirmed.filter(|_| is_last);
        let bound = self.missed().filter(|size| self.tallies[size].missed <= CONFIRMATIONS);
        last.or(disputed.map(|(size, _)| *size)).or(self.untried()).or(unconfirmed).or(bound)
    }

    /// Records the verdict of a trial.
    pub fn record(&mut self, size: u64, is_held: bool) {
        let tally = self.tallies.entry(size).or_default();
        tally.held += u32::from(is_held);
        tally.missed += u32::from(!is_held);
    }

    /// Excludes the sizes above `size` from further trials.
    pub fn set_ceiling(&mut self, size: u64) {
        self.ceiling = size;
    }

    /// Returns the result: the largest size that held in most of its trials.
    pub fn held(&self) -> Option<u64> {
        let below = self.tallies.range(..self.missed().unwrap_or(u64::MAX));
        below.rev().find(|(_, tally)| tally.held > tally.missed).map(|(size, _)| *size)
    }

    /// Returns the smallest size that missed in most of its trials.
    pub fn missed(&self) -> Option<u64> {
        self.tallies.iter().find(|(_, tally)| tally.missed > tally.held).map(|(size, _)| *size)
    }

    /// Returns true if the result has held twice.
    pub fn is_confirmed(&self) -> bool {
        self.held().is_some_and(|size| self.tallies[&size].held >= CONFIRMATIONS)
    }

    /// Returns true if a missed size is close above the result.
    pub fn is_narrow(&self) -> bool {
        self.held().zip(self.missed()).is_some_and(|(held, missed)| is_close(held, missed))
    }

    fn untried(&self) -> Option<u64> {
        let size = match (self.held(), self.missed()) {
            (None, None) => self.first,
            (None, Some(missed)) => (missed / 4).max(1),
            (Some(held), None) if held * 4 <= QUADRUPLING_SIZE_MAX => held * 4,
            (Some(held), None) => held * 2,
            (Some(held), Some(missed)) if is_close(held, missed) => return None,
            (Some(held), Some(missed)) => round((held as f64 * missed as f64).sqrt()),
        };
        let is_capped = size > self.ceiling;
        if is_capped && self.held().is_some_and(|held| is_close(held, self.ceiling)) {
            return None;
        }
        Some(size.min(self.ceiling)).filter(|size| *size > 0 && !self.tallies.contains_key(size))
    }
}

fn is_close(lower: u64, upper: u64) -> bool {
    upper <= whole(lower as f64 * PRECISION).max(lower + 1)
}

/// Rounds to three significant digits.
fn round(size: f64) -> u64 {
    let unit = 10u64.pow(whole(size).max(1).ilog10().saturating_sub(2));
    whole((size / unit as f64).round()) * unit
}

#[cfg(test)]
mod tests {
    use super::Bracket;

    /// Searches with `holds(number of the trial, size)`, and returns the number of trials.
    fn search(bracket: &mut Bracket, holds: impl Fn(usize, u64) -> bool) -> usize {
        let mut trials = 0;
        while let Some(size) = bracket.next(false) {
            bracket.record(size, holds(trials, size));
            trials += 1;
            assert!(trials < 40);
        }
        trials
    }

    #[test]
    fn the_result_is_within_a_tenth_of_the_capacity_even_if_any_one_verdict_is_wrong() {
        for capacity in [1, 2, 30, 2_500, 4_000, 37_000, 300_000] {
            for wrong in 0..25 {
                let mut bracket = Bracket::new(4_000, 5_000_000);
                search(&mut bracket, |trial, size| (size <= capacity) != (trial == wrong));
                let held = bracket.held().unwrap();
                assert!(held <= capacity && held * 11 >= capacity * 10, "{held} of {capacity}");
                assert!(bracket.is_confirmed() && bracket.is_narrow());
            }
        }
    }

    #[test]
    fn two_misses_in_a_row_do_not_cap_the_result() {
        let mut bracket = Bracket::new(4_000, 5_000_000);
        search(&mut bracket, |trial, size| size <= 300_000 && !(3..5).contains(&trial));
        assert!(bracket.held().is_some_and(|held| held > 270_000));
    }

    #[test]
    fn a_server_that_holds_nothing_has_no_result() {
        let mut bracket = Bracket::new(4_000, 5_000_000);
        search(&mut bracket, |_, _| false);
        assert_eq!((bracket.held(), bracket.missed()), (None, Some(1)));
    }

    #[test]
    fn a_ceiling_leaves_a_lower_bound() {
        let mut bracket = Bracket::new(4_000, 5_000_000);
        bracket.set_ceiling(50_000);
        assert_eq!(search(&mut bracket, |_, _| true), 4);
        assert_eq!((bracket.held(), bracket.is_narrow()), (Some(50_000), false));
    }

    #[test]
    fn the_last_trial_confirms_the_result() {
        let mut bracket = Bracket::new(4_000, 5_000_000);
        bracket.record(4_000, true);
        assert_eq!((bracket.next(false), bracket.next(true)), (Some(16_000), Some(4_000)));
    }
}
