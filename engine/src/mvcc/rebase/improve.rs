//! Decides where in key order a different base is worth trying ([`Trial`]).
//!
//! The pass adds up the memory that the changed values take, in key order. Whenever the sum reaches
//! the size of a base, the value at hand is the *seed* of a trial. So the work follows the memory
//! that could be saved, and not the number of values. Trials that fail, or save too little for
//! their work, make the next ones rarer.

use std::collections::VecDeque;
use std::ops::{ControlFlow, RangeInclusive};

use super::blend::blended_base;
use super::trial::Trial;
use super::walk::Walk;
use super::{Seeds, searched_bytes};
use crate::Revision;
use crate::limits::{REBASE_REACH_RECORDS, REBASE_SEARCHED_PER_SAVED_MAX, REBASE_WALK_RECORDS};
use crate::mvcc::Mvcc;
use crate::mvcc::boundaries::{is_across, key_of, origin_of};
use crate::mvcc::choice::{Candidates, Choice};
use crate::mvcc::revision_log::{Bookmark, NO_RECORD, RecordId};
use crate::mvcc::search_mode::rebased_patch_bytes_max;
use crate::patch::{Backoff, is_patchable};

/// A seed looks for a better base among this many versions on each side.
const CANDIDATES_PER_SIDE: usize = 16;
/// Each failed trial in a row raises the sum that starts the next trial by the size of one value,
/// up to this many times.
const FAILURES_MAX: usize = 128;

/// The progress of the stage.
#[derive(Debug)]
pub(super) struct Improve {
    /// The revisions whose records count as changed. A key's newest record also does if its base
    /// has changed.
    changed: RangeInclusive<Revision>,
    seeds: Seeds,
    walk: Option<Walk>,
    /// The versions within reach of a trial, in key order, each with whether it has changed.
    window: VecDeque<(Bookmark, bool)>,
    next: usize,
    summed_bytes: usize,
    failures: usize,
    backoff: Backoff,
    trial: Option<Trial>,
    /// What [`searched_bytes`] was when the trial began.
    searched_before_bytes: u64,
}

impl Improve {
    pub(super) fn new(changed: RangeInclusive<Revision>, seeds: Seeds) -> Improve {
        Improve {
            changed,
            seeds,
            walk: Some(Walk::default()),
            window: VecDeque::new(),
            next: 0,
            summed_bytes: 0,
            failures: 0,
            backoff: Backoff::default(),
            trial: None,
            searched_before_bytes: 0,
        }
    }

    /// Returns false at the end.
    pub(super) fn step(&mut self, mvcc: &mut Mvcc) -> bool {
        if let Some(mut trial) = self.trial.take() {
            if trial.step(mvcc, |index| self.window.get(index).map(|(version, _)| *version)) {
                self.trial = Some(trial);
            } else {
                self.finish(mvcc, trial);
            }
        } else if self.next < self.ready_count() {
            self.searched_before_bytes = searched_bytes(mvcc);
            self.trial = self.next_seed(mvcc).and_then(|seed| self.trial_for(mvcc, seed));
        } else {
            return self.advance_window(mvcc);
        }
        true
    }

    /// The revision below which all records have been seen once this pass has ended, if that was
    /// `before` when it began.
    pub(super) fn settled_below(&self, before: Revision) -> Revision {
        let has_no_gap = self.seeds == Seeds::All && *self.changed.start() <= before;
        if has_no_gap { *self.changed.end() } else { before }
    }

    fn finish(&mut self, mvcc: &mut Mvcc, trial: Trial) {
        let saved_bytes = trial.finish(mvcc);
        let work_bytes = searched_bytes(mvcc) - self.searched_before_bytes;
        if saved_bytes * REBASE_SEARCHED_PER_SAVED_MAX > work_bytes {
            self.failures = 0;
        }
    }

    /// The number of versions in the window that can be a seed, because the window has all the
    /// versions after them that a trial may reach.
    fn ready_count(&self) -> usize {
        let reach = if self.walk.is_some() { REBASE_REACH_RECORDS } else { 0 };
        self.window.len().saturating_sub(reach)
    }

    fn advance_window(&mut self, mvcc: &Mvcc) -> bool {
        let Some(walk) = &mut self.walk else { return false };
        self.next -= self.window.drain(..self.next.saturating_sub(REBASE_REACH_RECORDS)).len();
        let has_more = walk.step(mvcc, |record, version| {
            if is_patchable(version.value.bytes.len()) {
                let (is_current, base) =
                    (version.next == NO_RECORD, mvcc.log.stored(record).base());
                let is_new = self.changed.contains(&version.main);
                let has_changed = match is_current {
                    true => is_new || base.is_some_and(|base| mvcc.log.bases.has_changed(base)),
                    false => is_new && self.seeds == Seeds::All,
                };
                let bookmark = Bookmark { revision: (version.main, version.sub), id: record };
                self.window.push_back((bookmark, has_changed));
            }
            ControlFlow::Continue(())
        });
        self.walk.take_if(|_| !has_more);
        true
    }

    fn next_seed(&mut self, mvcc: &Mvcc) -> Option<RecordId> {
        let end = self.ready_count().min(self.next + REBASE_WALK_RECORDS);
        for &(version, has_changed) in self.window.range(self.next..end) {
            self.next += 1;
            let record = if has_changed { mvcc.log.resolve(version) } else { None };
            let Some(record) = record else { continue };
            self.summed_bytes += mvcc.log.bases.cost_bytes(mvcc.log.stored(record));
            if self.summed_bytes >= (1 + self.failures) * mvcc.log.value(record).len() {
                self.summed_bytes = 0;
                self.failures = FAILURES_MAX.min(self.failures + 1);
                return Some(record);
            }
        }
        None
    }

    /// The trial of a nearby base that is better for the seed, or else of a new base.
    fn trial_for(&mut self, mvcc: &mut Mvcc, seed: RecordId) -> Option<Trial> {
        let (log, index) = (&mvcc.log, self.next - 1);
        let version = log.get(seed);
        let key = &mvcc.keys.get(version.key).bytes;
        let attempt = self.backoff.attempt(key, version.value.len())?;
        let value = version.value.contiguous();
        let bytes_max = mvcc.sharing.mode.improved_bytes(log.bases.cost_bytes(log.stored(seed)));
        let mut choice =
            Choice::new(log, &value, bytes_max.min(rebased_patch_bytes_max(value.len())));
        choice.exclude(version.value.bytes);
        let first = index.saturating_sub(CANDIDATES_PER_SIDE);
        let near = (first..=index + CANDIDATES_PER_SIDE).zip(self.window.range(first..));
        let mut candidates = Candidates::from_iter(near.filter_map(|(at, (other, _))| {
            let other = log.resolve(*other).filter(|other| !is_across(mvcc, key, *other))?;
            Some((choice.estimate(log.value(other), at.abs_diff(index)), other))
        }));
        choice.try_best(&mut mvcc.sharing.matcher, &mut candidates);
        let is_related = log.stored(seed).base().is_some() || choice.is_related != Some(false);
        self.backoff.record(attempt, is_related);
        let best = choice.best.take();
        drop(choice);
        match best.map(|(other, _)| (log.get(other), origin_of(mvcc, other))) {
            Some((it, origin)) => Some(Trial::new(&it, it.value.bytes.clone(), origin, index)),
            None => is_related.then(|| self.trial_of_new_base(mvcc, seed, index)),
        }
    }

    /// The trial of a new base. It is the seed's value, or, if the seed and its neighbours have no
    /// good base, a blend of their values.
    fn trial_of_new_base(&self, mvcc: &mut Mvcc, seed: RecordId, index: usize) -> Trial {
        let log = &mvcc.log;
        let is_costly = |record: &RecordId| {
            let bytes_max = mvcc.sharing.mode.unblended_patch_bytes_max(log.value(*record).len());
            log.stored(*record).own_bytes().len() > bytes_max
        };
        let mut base = None;
        if is_costly(&seed) {
            let distances = 1..=CANDIDATES_PER_SIDE;
            let near = distances.flat_map(|by| [index.checked_sub(by), Some(index + by)]).flatten();
            let near = near.filter_map(|at| log.resolve(self.window.get(at)?.0));
            let voters = Vec::from_iter(near.filter(is_costly));
            base = blended_base(mvcc, seed, voters);
        }
        let version = mvcc.log.get(seed);
        let trial = |base| Trial::new(&version, base, key_of(mvcc, seed), index);
        base.map_or_else(|| trial(version.value.to_bytes()), |base| trial(base).of_blend())
    }
}
