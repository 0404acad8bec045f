//! Finds the deletions and edits in a scope, for a user who knows no revision.
//!
//! Events come from `watch`, a snapshot or backups. `changes` keeps those that matter to deletions,
//! and `bursts` groups them. `edits` does both for the puts whose `meaning` is not routine. The
//! `listing` shows each group with its command.

mod bursts;
mod changes;
mod edits;
mod listing;
mod meaning;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::{HashMap, HashSet};
use std::path::Path;

use bytes::Bytes;
use ringbolt_engine::mvcc::Mvcc;
use ringbolt_proto::mvccpb::KeyValue;

use super::cluster::{Cluster, Failure};
use super::limits::{ETCD_REVISIONS_MAX, SEARCH_AGE_DEFAULT};
use super::object::is_terminating;
use super::scope::Scope;
use super::view::View;
use crate::backup::{ClusterBackups, Stage, warn};
use bursts::Burst;
pub use changes::Change;
use changes::{Changes, Moment, Role};
use edits::Batch;
use meaning::Origin;

/// What to search for, and how to show it.
#[derive(Clone, Copy)]
pub struct Query<'a> {
    pub scope: &'a Scope,
    pub detail: Detail,
    /// Whether a batch that only creates keys is listed. A batch that also edits a key always is.
    pub shows_creations: bool,
    /// The user's command line lets a revert reset or delete keys.
    pub overwrites: bool,
    /// The file that `--cert-key` names, or a `--key` in its place.
    pub certificate_key: Option<&'a Path>,
}

/// How much a listing shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// The newest changes, and the largest deletions.
    Newest,
    /// Every change, with all its keys.
    Complete,
    /// Like [`Detail::Complete`], but also with lease renewals, Kubernetes events and the writes of
    /// controllers.
    Routine,
}

/// The result of a search.
pub struct Found<'a> {
    query: Query<'a>,
    /// Oldest first.
    batches: Vec<Batch>,
    /// For each key, the revision at which a user has last edited or deleted it.
    newest: HashMap<Bytes, i64>,
    /// Whether there are routine writes, which only [`Detail::Routine`] shows.
    pub hides_routine: bool,
    /// Oldest first.
    bursts: Vec<Burst>,
    companions: Vec<Change>,
    /// The deletions of namespaces that are not selected. Each needs a search of its own.
    namespaces: Vec<Change>,
    /// The first revision that the search has seen.
    oldest: Moment,
    /// The last revision of a backup or snapshot, if the cluster has later ones.
    end: Option<i64>,
    /// What was searched.
    place: &'static str,
    /// Where deletions before `oldest` can be found.
    advice: &'static str,
}

/// The selected keys that exist at the revision where an available part of the history begins.
/// Comparing them with an earlier state finds the deletions in the gap before it.
#[derive(Default)]
struct Start {
    revision: i64,
    keys: HashSet<Bytes>,
}

const OTHER_SOURCE: &str = "the history before that is compacted, so add --from with the location \
                            of backups, or a snapshot file";
const OWN_SNAPSHOT: &str = "a longer search would stall etcd, so run `etcdctl snapshot save FILE` \
                            on one endpoint, and add --from FILE";
const OLDER_SOURCE: &str = "the history before that is compacted, so give older backups or an \
                            older snapshot with --from";

impl<'a> Found<'a> {
    /// Searches the cluster's history.
    pub fn in_cluster(query: Query<'a>, cluster: &Cluster) -> Result<Self, String> {
        let mut changes = Changes::new(query);
        let live = View::live(cluster)?;
        let (mut oldest, mut advice) = (live.oldest()?, OTHER_SOURCE);
        if live.revision - oldest > ETCD_REVISIONS_MAX && cluster.is_etcd() {
            (oldest, advice) = (live.revision - ETCD_REVISIONS_MAX, OWN_SNAPSHOT);
        }
        let oldest = watch::read(cluster, oldest, live, &mut changes)?;
        Ok(Found::new(query, changes, oldest, "the cluster's history", advice))
    }

    /// Searches the history that a snapshot holds, and compares its keys with `live`.
    pub fn in_snapshot(query: Query<'a>, mvcc: &Mvcc, live: View<'_>) -> Result<Self, Failure> {
        let mut changes = Changes::new(query);
        changes.add_history(mvcc, mvcc.compacted(), None);
        Start::of(live, query.scope)?.add_missing(View::loaded(mvcc), None, &mut changes)?;
        let found = Found::new(query, changes, mvcc.compacted().0, "the snapshot", OLDER_SOURCE);
        Ok(Found { end: Some(mvcc.revision().0).filter(|end| *end < live.revision), ..found })
    }

    /// Searches the history in the backups. Across a gap in that history, and from its end to
    /// `live`, it finds deletions by comparing the keys on both sides.
    pub fn in_backups(
        query: Query<'a>,
        history: ClusterBackups<'_>,
        since_ns: Option<u64>,
        live: View<'_>,
    ) -> Result<Self, String> {
        let scope = query.scope;
        let age_ns = SEARCH_AGE_DEFAULT.as_secs() * 1_000_000_000;
        let since_ns = since_ns.unwrap_or(history.end_ns().saturating_sub(age_ns));
        let mut changes = Changes::new(query);
        let (mut later, mut current) =
            (Start { revision: i64::MAX, ..Start::of(live, scope)? }, Start::default());
        let mut visit = |mvcc: &Mvcc, stage| -> Result<(), Failure> {
            let view = View::loaded(mvcc);
            match stage {
                Stage::Full => {
                    changes.add_history(mvcc, mvcc.compacted(), None);
                    current = Start::of(view.at(mvcc.compacted().0.max(1)), scope)?;
                }
                Stage::Entry { after, time_ns } => changes.add_history(mvcc, after, time_ns),
                Stage::End { time_ns } => {
                    later.add_missing(view, Some(time_ns), &mut changes)?;
                    later = std::mem::take(&mut current);
                }
            }
            Ok(())
        };
        let has_older = history.walk(since_ns, &mut |mvcc, stage| {
            visit(mvcc, stage).expect("the read of a loaded store cannot fail");
        })?;
        let advice = if has_older {
            "to search older backups, give an earlier --since, such as 7d"
        } else {
            OLDER_SOURCE
        };
        let end = history.end().map(|end| end.revision).filter(|end| *end < live.revision);
        Ok(Found { end, ..Found::new(query, changes, later.revision, "the backups", advice) })
    }

    /// Whether a key was deleted that has neither a lease nor a controller.
    pub fn has_primary(&self) -> bool {
        self.bursts.iter().any(Burst::is_primary)
    }

    /// The deletions of selected keys, from the newest burst to the oldest.
    pub fn deletions(&self) -> impl Iterator<Item = &Change> {
        self.bursts.iter().rev().flat_map(|it| &it.deletions)
    }

    /// The deletions of selected keys that have neither a lease nor a Kubernetes controller.
    pub fn primary_deletions(&self) -> impl Iterator<Item = &Change> {
        self.deletions().filter(|it| it.role == Role::Primary)
    }

    /// Whether the store has had revisions before those that were searched.
    pub fn is_partial(&self) -> bool {
        self.oldest.revision > 1
    }

    fn new(
        query: Query<'a>,
        mut changes: Changes<'_>,
        oldest: i64,
        place: &'static str,
        mut advice: &'static str,
    ) -> Found<'a> {
        if changes.dropped > oldest {
            advice = "there are too many changes to search further back, so select fewer keys";
        }
        let oldest = changes.moment(oldest.max(changes.dropped).max(1));
        let (bursts, companions) =
            bursts::find(changes.take(oldest.revision), &changes.scope.registry, oldest);
        let mut edits = std::mem::take(&mut changes.edits);
        if edits.dropped > oldest.revision {
            warn(&format!(
                "there are so many writes that only the edits after revision {} are listed; to \
                 find older edits, select fewer keys",
                edits.dropped
            ));
        }
        let mut list = edits.take(oldest.revision, |revision| changes.moment(revision));
        let deletions = bursts.iter().flat_map(|it| &it.deletions);
        let mut newest = HashMap::from_iter(deletions.map(|it| (it.key.clone(), it.at.revision)));
        // The creation of a key that has been deleted since leaves nothing to undo.
        list.retain(|edit| {
            let is_gone = newest.get(&edit.key).is_some_and(|it| *it > edit.at.revision);
            query.detail == Detail::Routine || !(edit.is_creation && is_gone)
        });
        for edit in list.iter().filter(|it| it.origin == Origin::User) {
            let revision = newest.entry(edit.key.clone()).or_default();
            *revision = edit.at.revision.max(*revision);
        }
        let (batches, hides_routine) = (edits::group(list), edits.hides_routine);
        let is_namespace = |it: &Change| changes.scope.registry.namespace_of(&it.key).is_some();
        let (namespaces, companions) = companions.into_iter().partition(is_namespace);
        Found {
            query,
            batches,
            newest,
            hides_routine,
            bursts,
            companions,
            namespaces,
            oldest,
            end: None,
            place,
            advice,
        }
    }
}

impl Start {
    fn of(view: View<'_>, scope: &Scope) -> Result<Start, Failure> {
        let mut keys = HashSet::new();
        visit_active(scope, view, |kv| _ = keys.insert(Bytes::copy_from_slice(&kv.key)))?;
        Ok(Start { revision: view.revision, keys })
    }

    /// Records as deleted the keys that exist in `earlier` but not at this start, if the history
    /// has a gap between the two.
    fn add_missing(
        &self,
        earlier: View<'_>,
        time_ns: Option<u64>,
        changes: &mut Changes<'_>,
    ) -> Result<(), Failure> {
        if earlier.revision >= self.revision {
            return Ok(());
        }
        let at = Moment { revision: earlier.revision + 1, time_ns };
        visit_active(changes.scope, earlier, |kv| {
            if !self.keys.contains(&kv.key) {
                changes.add_missing(at, kv);
            }
        })
    }
}

/// Visits the selected keys and the cluster-scoped objects that may belong to them, except for
/// objects whose deletion has begun.
fn visit_active(
    scope: &Scope,
    view: View<'_>,
    mut visit: impl FnMut(&KeyValue),
) -> Result<(), Failure> {
    let mut ranges = scope.ranges(&[view])?;
    if !scope.namespaces.is_empty() {
        let outside =
            scope.resources(view, &[])?.into_iter().filter(|(_, it)| scope.is_companion(it));
        ranges.extend(outside.map(|(resource, _)| scope.registry.below(&[&resource])));
    }
    for range in ranges {
        let mut cursor = view.cursor(&range);
        while let Some(kv) = cursor.next_version()? {
            if scope.registry.resource_of(&kv.key).is_none() || !is_terminating(&kv.value) {
                visit(&kv);
            }
        }
    }
    Ok(())
}
