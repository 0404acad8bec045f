//! Runs a step once, and then checks the directory that a power cut after each of its calls leaves.

use std::collections::BTreeSet;

use super::disk::{self, Changes, Disk, Image};
use super::trace::{self, Call};
use crate::support::Harness;

const RECORDINGS_MAX: usize = 10;

/// Whether the step had reported its success when the power was cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    During,
    After,
}

/// Examines the directory after a cut, and may change it.
pub type Check<'a> = &'a dyn Fn(Moment) -> Result<(), String>;

/// One run of a step.
#[derive(Clone)]
pub struct Recording<'a> {
    harness: &'a Harness,
    step: &'a dyn Fn(),
    before: Disk,
    /// The calls up to its success.
    pub calls: Vec<Call>,
}

/// Whether to try the longer list of losses, as with `TIER=full`.
pub fn is_full_tier() -> bool {
    std::env::var("TIER").is_ok_and(|tier| tier == "full")
}

impl<'a> Recording<'a> {
    /// Records `step`, which runs `trace::program` once.
    pub fn of(harness: &'a Harness, step: &'a dyn Fn()) -> Recording<'a> {
        Recording::on(Disk::load(&harness.path), harness, step)
    }

    /// Records `step`, starting from the disk `before`. Replaying the calls must give the real
    /// files, which proves that no kind of call is overlooked. strace misses a call that the
    /// program's exit interrupts, so after a mismatch the step is recorded again.
    fn on(before: Disk, harness: &'a Harness, step: &'a dyn Fn()) -> Recording<'a> {
        let mut different = Vec::new();
        while different.len() < RECORDINGS_MAX {
            before.store(&Changes::new(), &harness.path);
            step();
            let (mut disk, mut calls) = (before.clone(), trace::take(&harness.path));
            calls.retain(|call| disk.apply(call).is_some());
            let (replayed, real) = (disk.image(&Changes::new()), disk::read(&harness.path));
            let mut paths = replayed.keys().chain(real.keys());
            let Some(path) = paths.find(|path| replayed.get(*path) != real.get(*path)) else {
                let calls = calls.into_iter().take_while(|call| !matches!(call, Call::Stop));
                return Recording { harness, step, before, calls: calls.collect() };
            };
            different.push(path.clone());
        }
        panic!("the replay differs from the real files in {different:?}");
    }

    /// Asserts that every cut passes `check`.
    pub fn assert_survives(&self, check: Check<'_>) {
        let changes_name =
            |call: &Call| matches!(call, Call::MakeFolder(_) | Call::Rename(..) | Call::Remove(_));
        let mut result = self.cut_everywhere(check);
        if is_full_tier() {
            result =
                result.and_then(|count| Ok(count + self.cut_after_kills(check, changes_name)?));
        }
        let count = result.unwrap_or_else(|failure| panic!("{failure}"));
        println!("{} calls, {count} states", self.calls.len());
    }

    /// Cuts the power after each call, and loses all or none of what is unsynced, or all but the
    /// last change. The full tier also loses and keeps each change alone. Returns the number of
    /// different states, or the first that fails.
    pub fn cut_everywhere(&self, check: Check<'_>) -> Result<usize, String> {
        self.cut(check, |unsynced| {
            let without = |at: &usize| &unsynced - &Changes::from([*at]);
            let mut losses = vec![unsynced.clone(), Changes::new()];
            losses.extend(unsynced.last().map(without));
            if is_full_tier() {
                losses.extend(unsynced.iter().flat_map(|at| [without(at), Changes::from([*at])]));
            }
            losses
        })
    }

    /// Kills the step before each rename and each sync, and loses nothing. These are few enough
    /// states for a large store. Returns their number, or the first that fails.
    pub fn kill_between_steps(&self, check: Check<'_>) -> Result<usize, String> {
        let (mut disk, mut count) = (self.before.clone(), 0);
        for call in &self.calls {
            if matches!(call, Call::Rename(..) | Call::Sync(_)) {
                disk.store(&Changes::new(), &self.harness.path);
                check(Moment::During)
                    .map_err(|error| format!("a kill before {call:?}: {error}"))?;
                count += 1;
            }
            disk.apply(call);
        }
        Ok(count)
    }

    /// Kills the step after each chosen call, and runs it again. Then cuts the power after each
    /// call of that second run, for as long as the chosen call's change is still unsynced.
    pub fn cut_after_kills(
        &self,
        check: Check<'_>,
        is_chosen: impl Fn(&Call) -> bool,
    ) -> Result<usize, String> {
        let (mut disk, mut count) = (self.before.clone(), 0);
        for call in &self.calls {
            let earlier = disk.unsynced();
            disk.apply(call);
            let last = &disk.unsynced() - &earlier;
            if is_chosen(call) {
                let losses =
                    |unsynced| Vec::from_iter(last.is_subset(&unsynced).then(|| last.clone()));
                let cut = Recording::on(disk.clone(), self.harness, self.step).cut(check, losses);
                count += cut.map_err(|failure| format!("after a kill at {call:?}: {failure}"))?;
            }
        }
        Ok(count)
    }

    /// As `cut_everywhere`, with the `losses` that are chosen from the unsynced changes.
    fn cut(
        &self,
        check: Check<'_>,
        losses: impl Fn(Changes) -> Vec<Changes>,
    ) -> Result<usize, String> {
        let (mut disk, mut seen) = (self.before.clone(), BTreeSet::<(Moment, Image)>::new());
        for (index, call) in self.calls.iter().enumerate() {
            disk.apply(call);
            let moment = if index + 1 < self.calls.len() { Moment::During } else { Moment::After };
            for lost in losses(disk.unsynced()) {
                // A spare segment is created in the background, and would multiply the states.
                let mut image = disk.image(&lost);
                image.retain(|path, _| !path.to_string_lossy().ends_with(".wal.partial"));
                if seen.insert((moment, image)) {
                    disk.store(&lost, &self.harness.path);
                    check(moment).map_err(|error| self.describe(index, &disk, &lost, &error))?;
                }
            }
        }
        Ok(seen.len())
    }

    fn describe(&self, index: usize, disk: &Disk, lost: &Changes, error: &str) -> String {
        let calls = self.calls[index.saturating_sub(7)..=index].iter();
        let calls =
            String::from_iter(calls.map(|call| format!("  {:.160}\n", format!("{call:?}"))));
        let (unsynced, image) = (disk.unsynced(), disk.image(lost));
        format!(
            "{error}\nThe cut after call {index} lost {lost:?} of {unsynced:?}. The last calls:\n\
             {calls}It left: {:?}",
            image.keys()
        )
    }
}
