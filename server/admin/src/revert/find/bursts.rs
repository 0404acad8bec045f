//! Groups deletions into *bursts*, each of which may be one accident. The revision before a burst
//! holds each of its primary keys (those without a lease or a controller) with the content that was
//! deleted.

use std::collections::{HashMap, HashSet};

use super::changes::{Change, Kind, Moment, Role};
use crate::revert::kubernetes::Registry;
use crate::revert::limits::{BURST_PAUSE_MAX, BURST_PAUSE_REVISIONS_MAX, COMPANIONS_MAX};

/// Deletions that follow each other closely.
pub struct Burst {
    pub first: Moment,
    pub last: Moment,
    /// In the order of revisions, except that those with [`Role::Primary`] come first.
    pub deletions: Vec<Change>,
    /// The lowest revision at which every key in `deletions` has the content that was deleted.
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
    /// Whether the burst deletes a key that has neither a lease nor a controller.
    pub fn is_primary(&self) -> bool {
        self.deletions[0].role == Role::Primary
    }

    /// The number of keys.
    pub fn count(&self) -> u64 {
        self.deletions.iter().map(|it| it.count).sum()
    }

    /// Of the deletions of cluster-scoped objects in `all`, those that are close to this burst and
    /// can be restored from the same revision as it.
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

/// Returns the bursts, and the deletions with [`Role::Companion`], each oldest first. A deletion
/// that began before the searched history is dated at `oldest`.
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

/// Drops the later steps of each object's deletion ([`Kind::Ending`]). If the deletion began before
/// the searched history, its first such step is kept instead, and dated at `oldest`.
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

/// Drops the edits, after noting each key's last edit in `written` of its deletion. An object that
/// is deleted along with its namespace is dated at the start of the namespace's deletion.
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

/// Groups deletions into bursts, from the newest backwards. Two bursts are then split where one of
/// the keys was written, and not in the middle of a series of deletions.
fn group(deletions: Vec<Change>, oldest: Moment) -> Vec<Burst> {
    let mut bursts: Vec<Burst> = Vec::new();
    for deletion in deletions.into_iter().rev() {
        let (at, written) = (deletion.at, deletion.written.max(oldest.revision));
        let joins = |it: &&mut Burst| {
            // A range deletion is a command of its own, so single deletions before it do not join
            // its burst.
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
