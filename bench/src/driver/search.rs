//! Finds the highest load that a server holds: doubles the load until a trial misses, then bisects.

/// The outcome of one trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The server held the load.
    Held,
    /// It did not, but one hiccup of the machine could explain that. The load is tried once more.
    Missed,
    /// The load is clearly too high.
    Overloaded,
}

/// The state of a search. The caller runs the trials, and may stop at any time.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    first: u64,
    lowest: u64,
    highest: u64,
    percent: u64,
    held: Option<u64>,
    missed: Option<u64>,
    retry: Option<u64>,
}

impl Search {
    /// Begins at `first`, stays within `range`, and ends when the limit is known to `percent`.
    pub fn new(first: u64, range: std::ops::RangeInclusive<u64>, percent: u64) -> Search {
        let (lowest, highest) = range.into_inner();
        assert!(0 < lowest && lowest <= highest);
        let first = first.clamp(lowest, highest);
        Search { first, lowest, highest, percent, held: None, missed: None, retry: None }
    }

    /// Returns the load of the next trial, or `None` at the end.
    pub fn next_load(&self) -> Option<u64> {
        self.retry.or(match (self.held, self.missed) {
            (None, None) => Some(self.first),
            (Some(held), None) => {
                (held < self.highest).then(|| held.saturating_mul(2).min(self.highest))
            }
            (None, Some(missed)) => (missed > self.lowest).then(|| (missed / 2).max(self.lowest)),
            (Some(held), Some(missed)) => {
                let gap = missed.saturating_sub(held);
                (gap > (held.saturating_mul(self.percent) / 100).max(1)).then(|| held + gap / 2)
            }
        })
    }

    /// Takes the outcome of the trial with the load from [`Search::next_load`].
    pub fn record(&mut self, load: u64, verdict: Verdict) {
        let is_retry = self.retry.take().is_some();
        match verdict {
            Verdict::Held => self.held = Some(load),
            Verdict::Missed if !is_retry => self.retry = Some(load),
            Verdict::Missed | Verdict::Overloaded => self.missed = Some(load),
        }
    }

    /// Returns the highest load that was held.
    pub fn held(&self) -> Option<u64> {
        self.held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(mut trial: impl FnMut(u64) -> Verdict) -> Option<u64> {
        let mut search = Search::new(1000, 10..=1_000_000, 5);
        for _ in 0..40 {
            let Some(load) = search.next_load() else { return search.held() };
            search.record(load, trial(load));
        }
        panic!("the search does not end");
    }

    #[test]
    fn the_limit_is_found_to_five_percent() {
        for limit in [10, 333, 1000, 77_777, 1_000_000] {
            let found = find(|load| if load <= limit { Verdict::Held } else { Verdict::Missed });
            assert!(found.is_some_and(|found| found <= limit && found * 105 >= limit * 100));
        }
        assert_eq!(find(|_| Verdict::Overloaded), None);
    }

    #[test]
    fn one_unlucky_trial_does_not_end_the_climb() {
        let mut trials = 0;
        let found = find(|_| {
            trials += 1;
            if trials == 2 { Verdict::Missed } else { Verdict::Held }
        });
        assert_eq!(found, Some(1_000_000));
    }
}
