//! Shrinks a failing run by shortening it and removing unneeded faults and keyspaces.

use std::time::Duration;

use super::run::Options;

/// Maximum number of runs spent on shrinking.
const TRIES_MAX: usize = 60;

/// Returns the smallest run found that still `fails`. It may fail differently, which is acceptable
/// because any failure is easier to debug in a smaller run.
pub fn shrink(options: &Options, fails: impl Fn(&Options) -> bool) -> Options {
    let (faults, modes) = (Some(options.faults()), Some(options.modes()));
    let mut best = Options { faults, modes, ..options.clone() };
    let mut left = TRIES_MAX;
    let mut try_one = |smaller: Options, best: &mut Options| {
        let tried = left > 0 && fails(&smaller);
        left = left.saturating_sub(1);
        if tried {
            *best = smaller;
        }
        tried
    };
    while best.span > Duration::from_secs(1) {
        let span = Duration::from_secs(best.span.as_secs() / 2);
        if !try_one(Options { span, ..best.clone() }, &mut best) {
            break;
        }
    }
    for fault in best.faults().iter() {
        let faults = Some(best.faults().without(fault));
        try_one(Options { faults, ..best.clone() }, &mut best);
    }
    let mut at = 0;
    while best.modes().len() > 1 && at < best.modes().len() {
        let mut fewer = best.modes();
        fewer.remove(at);
        let gone = try_one(Options { modes: Some(fewer), ..best.clone() }, &mut best);
        at += usize::from(!gone);
    }
    best
}

#[cfg(test)]
mod tests {
    use super::super::faults::{Fault, FaultSet};
    use super::*;

    /// Only the faults and the duration that the failure needs remain.
    #[test]
    fn keeps_what_is_needed() {
        let mut all = FaultSet::NONE;
        for (fault, _) in super::super::faults::NAMES {
            all.insert(fault);
        }
        let span = Duration::from_secs(30);
        let options = Options { seed: 1, span, modes: None, faults: Some(all), pace: None };
        let needs = |options: &Options| {
            let faults = options.faults();
            faults.has(Fault::Pause) && faults.has(Fault::Kill) && options.span.as_secs() >= 7
        };
        let small = shrink(&options, needs);
        assert_eq!(small.faults().iter().collect::<Vec<_>>(), [Fault::Kill, Fault::Pause]);
        assert_eq!(small.span.as_secs(), 7);
    }

    /// Unneeded keyspaces are removed, even if the seed drew them.
    #[test]
    fn keyspaces_that_are_not_needed_go() {
        let span = Duration::from_secs(1);
        let drawn = |seed| Options { seed, span, modes: None, faults: None, pace: None };
        let of_three = |options: &Options| options.modes().len() == 3;
        let options = (0..100).map(drawn).find(of_three).expect("a third of them have three");
        let last = options.modes()[2];
        let small = shrink(&options, |options| options.modes().last() == Some(&last));
        assert_eq!(small.modes, Some(vec![last]));
    }
}
