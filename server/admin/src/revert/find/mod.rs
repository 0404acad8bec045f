//! Finds the bursts of deletions in a scope, for a user who knows no revision.
//!
//! Events come from `watch`, a snapshot or backups. `changes` keeps those that matter, `bursts`
//! groups them, and `listing` shows each burst with its command.

mod bursts;
mod changes;
mod listing;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::HashSet;

use bytes::Bytes;
use ringbolt_engine::mvcc::Mvcc;
use ringbolt_proto::mvccpb::KeyValue;

use super::cluster::{Cluster, Failure};
use super::limits::{ETCD_REVISIONS_MAX, SEARCH_AGE_DEFAULT};
use super::object::is_terminating;
use super::scope::Scope;
use super::view::View;
use crate::backup::{History, Stage};
use bursts::Burst;
pub use changes::Change;
use changes::{Changes, Moment, Role};

/// The result of a search.
pub struct Found {
    /// Oldest first.
    bursts: Vec<Burst>,
    companions: Vec<Change>,
    /// The deletions of namespaces that are not selected. Each needs a search of its own.
    namespaces: Vec<Change>,
    /// The first revision that the search has seen.
    oldest: Moment,
    /// What was searched.
    place: &'static str,
    /// Where deletions before `oldest` can be found.
    advice: &'static str,
}

/// The selected keys at the revision where a part of the history begins.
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

impl Found {
    /// Searches the cluster's history.
    pub fn in_cluster(scope: &Scope, cluster: &Cluster) -> Result<Found, String> {
        let mut changes = Changes::new(scope);
        let live = View::live(cluster)?;
        let (mut oldest, mut advice) = (live.oldest()?, OTHER_SOURCE);
        if live.revision - oldest > ETCD_REVISIONS_MAX && cluster.is_etcd() {
            (oldest, advice) = (live.revision - ETCD_REVISIONS_MAX, OWN_SNAPSHOT);
        }
        let oldest = watch::read(cluster, oldest, live, &mut changes)?;
        Ok(Found::new(changes, oldest, "the cluster's history", advice))
    }

    /// Searches the history that a snapshot holds, and compares its keys with `live`.
    pub fn in_snapshot(scope: &Scope, mvcc: &Mvcc, live: View<'_>) -> Result<Found, Failure> {
        let mut changes = Changes::new(scope);
        changes.add_history(mvcc, mvcc.compacted(), None);
        Start::of(live, scope)?.add_missing(View::loaded(mvcc), None, &mut changes)?;
        Ok(Found::new(changes, mvcc.compacted().0, "the snapshot", OLDER_SOURCE))
    }

    /// Searches backups. Where they have no history, and between their end and `live`, it compares
    /// the keys on both sides.
    pub fn in_backups(
        scope: &Scope,
        history: History<'_>,
        since_ns: Option<u64>,
        live: View<'_>,
    ) -> Result<Found, String> {
        let age_ns = SEARCH_AGE_DEFAULT.as_secs() * 1_000_000_000;
        let since_ns = since_ns.unwrap_or(history.end_ns().saturating_sub(age_ns));
        let mut changes = Changes::new(scope);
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
        Ok(Found::new(changes, later.revision, "the backups", advice))
    }

    /// Whether more than managed keys were deleted.
    pub fn has_primary(&self) -> bool {
        self.bursts.iter().any(Burst::is_primary)
    }

    /// The deletions of selected keys, from the newest burst to the oldest.
    pub fn deletions(&self) -> impl Iterator<Item = &Change> {
        self.bursts.iter().rev().flat_map(|it| &it.deletions)
    }

    /// Those of [`Found::deletions`] that no lease or controller explains.
    pub fn primary_deletions(&self) -> impl Iterator<Item = &Change> {
        self.deletions().filter(|it| it.role == Role::Primary)
    }

    fn new(
        mut changes: Changes<'_>,
        oldest: i64,
        place: &'static str,
        mut advice: &'static str,
    ) -> Found {
        if changes.dropped > oldest {
            advice = "there are too many changes to search further back, so select fewer keys";
        }
        let oldest = changes.moment(oldest.max(changes.dropped).max(1));
        let (bursts, companions) =
            bursts::find(changes.take(oldest.revision), &changes.scope.registry, oldest);
        let is_namespace = |it: &Change| changes.scope.registry.namespace_of(&it.key).is_some();
        let (namespaces, companions) = companions.into_iter().partition(is_namespace);
        Found { bursts, companions, namespaces, oldest, place, advice }
    }
}

impl Start {
    fn of(view: View<'_>, scope: &Scope) -> Result<Start, Failure> {
        let mut keys = HashSet::new();
        visit_active(scope, view, |kv| _ = keys.insert(Bytes::copy_from_slice(&kv.key)))?;
        Ok(Start { revision: view.revision, keys })
    }

    /// Adds the keys that have gone since `earlier`, if there is a gap between the two.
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

/// Visits the selected keys and the companions whose deletion has not begun.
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
