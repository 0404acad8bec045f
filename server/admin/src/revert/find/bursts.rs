//! Groups deletions into bursts. The revision before a burst holds each of its primary keys with
//! the content that was deleted.

use std::collections::{HashMap, HashSet};

use super::changes::{Change, Kind, Moment, Role};
use crate::revert::kubernetes::Registry;
use crate::revert::limits::{BURST_PAUSE_MAX, BURST_PAUSE_REVISIONS_MAX, COMPANIONS_MAX};

/// Deletions that follow each other closely.
pub struct Burst {
    pub first: Moment,
    pub last: Moment,
    /// In order, but the primary ones first.
    pub deletions: Vec<Change>,
    /// The lowest revision that has all their contents.
    pub written: i64,
}

impl Moment {
    /// Whether deletions at the two moments can be of one accident.
    pub fn is_near(self, other: Moment) -> bool {
        match self.time_ns.zip(other.time_ns) {
            Some((a, b)) => u128::from(a.abs_diff(b)) <= BURST_PAUSE_MAX.as_nanos(),
            None => self.revision.abs_diff(other.revision) <= BURST_PAUSE_REVISIONS_MAX,
        }
    }
}

impl Burst {
    /// Whether it has more than managed keys.
    pub fn is_primary(&self) -> bool {
        self.deletions[0].role == Role::Primary
    }

    /// The number of keys.
    pub fn count(&self) -> u64 {
        self.deletions.iter().map(|it| it.count).sum()
    }

    /// Those of the companions that can come back from one revision with this burst.
    pub fn companions<'a>(&self, all: &'a [Change]) -> Vec<&'a Change> {
        let belongs = |it: &&Change| self.is_near(it.at) && it.written < self.first.revision;
        let mut found = Vec::from_iter(all.iter().filter(belongs).take(COMPANIONS_MAX));
        let written = found.iter().map(|it| it.written).fold(self.written, i64::max);
        found.retain(|it| it.at.revision > written);
        found
    }

    fn is_near(&self, at: Moment) -> bool {
        (self.first.revision..self.last.revision).contains(&at.revision)
            || self.first.is_near(at)
            || self.last.is_near(at)
    }
}

/// The bursts and the companions, each oldest first. What began before the history is at `oldest`.
pub fn find(
    changes: Vec<Change>,
    registry: &Registry,
    oldest: Moment,
) -> (Vec<Burst>, Vec<Change>) {
    let mut by_role: [Vec<Change>; 3] = Default::default();
    for deletion in deletions(beginnings(changes, oldest), registry) {
        by_role[deletion.role as usize].push(deletion);
    }
    let [primary, managed, companions] = by_role;
    let (mut bursts, mut others) = (group(primary, oldest), Vec::new());
    for deletion in managed {
        let begun = bursts.partition_point(|it| it.first.revision <= deletion.at.revision);
        match bursts[..begun].last_mut() {
            Some(it) if it.is_near(deletion.at) && deletion.written < it.first.revision => {
                it.deletions.push(deletion)
            }
            _ => others.push(deletion),
        }
    }
    bursts.extend(group(others, oldest));
    bursts.sort_by_key(|it| it.first.revision);
    for burst in &mut bursts {
        let mut keys = HashSet::new();
        burst.deletions.retain(|it| keys.insert(it.key.clone()));
    }
    (bursts, companions)
}

/// Of the later steps of a deletion, keeps one if its beginning is before the history.
fn beginnings(mut changes: Vec<Change>, oldest: Moment) -> Vec<Change> {
    let mut seen = HashSet::new();
    changes.retain_mut(|it| match (it.kind, seen.insert(it.key.clone())) {
        (Kind::Ending, is_first) => {
            it.at = oldest;
            is_first && it.written <= oldest.revision
        }
        _ => true,
    });
    changes.sort_by_key(|it| it.at.revision);
    changes
}

/// Gives each deletion its last edit, and dates what a namespace takes with it by that namespace.
fn deletions(mut changes: Vec<Change>, registry: &Registry) -> Vec<Change> {
    let (mut edits, mut ending) = (HashMap::new(), HashMap::<_, Moment>::new());
    changes.retain_mut(|it| {
        let namespace = registry.namespace_of(&it.key).map(|name| registry.namespace_key(name));
        if namespace.as_ref() == Some(&it.key) {
            ending.remove(&it.key);
            let has_begun = !matches!(it.kind, Kind::Edit | Kind::Hidden);
            ending.extend(has_begun.then(|| (it.key.clone(), it.at)));
        }
        let cause =
            namespace.and_then(|key| ending.get(&key)).filter(|at| it.written <= at.revision);
        if it.kind == Kind::Edit {
            edits.extend(cause.is_none().then(|| (it.key.clone(), it.at.revision)));
            return false;
        }
        it.at = *cause.unwrap_or(&it.at);
        it.written = it.written.max(edits.remove(&it.key).unwrap_or(0));
        true
    });
    changes.sort_by_key(|it| it.at.revision);
    changes
}

/// Goes backwards, so that a burst ends at the write of one of its keys, not amid its deletions.
fn group(deletions: Vec<Change>, oldest: Moment) -> Vec<Burst> {
    let mut bursts: Vec<Burst> = Vec::new();
    for deletion in deletions.into_iter().rev() {
        let (at, written) = (deletion.at, deletion.written.max(oldest.revision));
        let joins = |it: &&mut Burst| {
            // The deletion of a range is a command of its own.
            let precedes_range =
                deletion.count == 1 && it.deletions.last().is_some_and(|it| it.count > 1);
            at.revision == it.first.revision
                || (at.revision > it.written && at.is_near(it.first) && !precedes_range)
        };
        if let Some(burst) = bursts.last_mut().filter(joins) {
            (burst.first, burst.written) = (at, burst.written.max(written));
            burst.deletions.push(deletion);
        } else {
            bursts.push(Burst { first: at, last: at, deletions: vec![deletion], written });
        }
    }
    bursts.iter_mut().for_each(|it| it.deletions.reverse());
    bursts.reverse();
    bursts
}
