//! Whether a backup or a snapshot holds this cluster's data.
//!
//! Clusters that were started with the same flags have the same cluster id and member ids, so those
//! can only disprove it. There are three proofs, and a revert writes only with one of them:
//!
//! 1. The backups have the cluster's history id. Snapshots and etcd have no such id.
//! 2. The cluster still has the source's revision, with the same versions of the selected keys.
//! 3. A key has the same value and the same revisions in the source and in the cluster.
//!
//! A key that contradicts the source outweighs any proof, because the copy of a data directory
//! keeps the history id and the old keys.

use std::fmt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use ringbolt_engine::mvcc::{KeyRange, Mvcc};
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_proto::ringboltpb::Position;

use super::cluster::{Cluster, Failure};
use super::limits::{SAMPLE_KEYS, SAMPLE_KEYS_MAX};
use super::plan::Views;
use super::report::keys;
use super::scope::Scope;
use super::source::Stored;
use super::view::View;
use crate::backup::archive::{Chains, Resets};
use crate::backup::seconds;
use crate::text::key_text;

/// What a refusal shows of a store, so that the user can recognize it.
#[derive(Clone, Copy, Default)]
pub struct Label {
    revision: i64,
    keys: Option<u64>,
    /// When it was saved. Unit: nanoseconds since the Unix epoch.
    time_ns: Option<u64>,
}

/// Compares the keys of a source with those of the cluster.
struct Comparison<'a> {
    source: View<'a>,
    /// The newest revision of the backup or snapshot.
    newest: View<'a>,
    /// The cluster at the source's revision if `is_exact`, and otherwise as it is now.
    cluster: View<'a>,
    is_exact: bool,
    has_common_version: bool,
}

/// Why a comparison has ended early.
enum Stop {
    /// The source is another cluster's, for this reason.
    Contradiction(String),
    Failure(Failure),
}

impl Label {
    /// The label of the state at the end of a backup object.
    pub fn of_backup(end: &Position) -> Label {
        Label { revision: end.revision, keys: end.keys, time_ns: Some(end.time_ns) }
    }

    /// The label of a snapshot. Only its file has a time.
    pub fn of_snapshot(path: &Path, mvcc: &Mvcc) -> Label {
        let time = path.metadata().and_then(|it| it.modified()).ok();
        let time_ns =
            time.and_then(|it| it.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok());
        Label { time_ns, ..Label::default() }.at(View::loaded(mvcc))
    }

    /// This label with the revision and the keys of `view`.
    pub fn at(self, view: View<'_>) -> Label {
        Label { revision: view.revision, keys: view.count(&KeyRange::everything()).ok(), ..self }
    }
}

impl fmt::Display for Label {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "revision {}", self.revision)?;
        self.keys.map_or(Ok(()), |count| write!(out, ", {}", keys(count)))?;
        self.time_ns.map_or(Ok(()), |time_ns| write!(out, ", saved at {}", seconds(time_ns)))
    }
}

/// Refuses the backups of a cluster with another id.
pub fn check_cluster_id(chains: &Chains, cluster: &Cluster) -> Result<(), String> {
    let (its, ours) = (chains.cluster_id(), cluster.id);
    let Some(newest) = chains.newest(|_| true).filter(|_| its != ours) else { return Ok(()) };
    let label = Label::of_backup(&chains.objects()[newest].end);
    Err(refusal(&format!("its cluster id is {its:x}, not {ours:x}"), label, cluster))
}

/// Refuses a state of the backups, which was read up to `end`, if it is of another history.
pub fn check_history(
    label: Label,
    end: &Position,
    chains: &Chains,
    cluster: &Cluster,
) -> Result<(), String> {
    let its = end.history_id;
    let Some(ours) = cluster.history_id.filter(|ours| ![0, *ours].contains(&its)) else {
        return Ok(());
    };
    let mut text = refusal(&format!("its history id is {its:x}, not {ours:x}"), label, cluster);
    let objects = chains.objects();
    if let Some(own) = chains.newest(|number| objects[number].end.history_id == ours) {
        text += &format!(
            "\nThe newest backup of this cluster's own history has {}. To go back to that \
             state instead, give {} as the only revision or time",
            Label::of_backup(&objects[own].end),
            Resets::of(chains).restore_flag(own)
        );
    }
    Err(text)
}

/// Refuses a snapshot whose `members` are all unknown to the cluster.
pub fn check_members(label: Label, members: &[u64], cluster: &Cluster) -> Result<(), String> {
    match cluster.member_ids() {
        Some(ours) if !members.is_empty() && !members.iter().any(|id| ours.contains(id)) => {
            Err(refusal("it has none of this cluster's members", label, cluster))
        }
        _ => Ok(()),
    }
}

/// Refuses a source that the cluster's keys contradict. If nothing proves the source either,
/// returns the reason to write nothing. The user can then still read the plan.
pub fn check_keys(
    stored: &Stored,
    scope: &Scope,
    views: Views<'_>,
    cluster: &Cluster,
) -> Result<Option<String>, String> {
    let label = stored.label.at(views.source);
    match is_proven_by_keys(View::loaded(&stored.mvcc), scope, views) {
        Err(Stop::Contradiction(cause)) => Err(refusal(&cause, label, cluster)),
        Err(Stop::Failure(failure)) => Err(failure.into()),
        // An undo writes only values from the cluster's own history.
        Ok(is_proven) if is_proven || stored.has_own_history || views.before.is_some() => Ok(None),
        Ok(_) => Ok(Some(format!(
            "nothing is written, because --from may hold another cluster's data: the cluster has \
             compacted that revision, and none of the compared keys is unchanged since.\n{}\n\
             Check --from and --endpoints. If both are right, add --allow-other-cluster",
            both_sides(label, cluster)
        ))),
    }
}

fn is_proven_by_keys(newest: View<'_>, scope: &Scope, views: Views<'_>) -> Result<bool, Stop> {
    let Views { source, live, .. } = views;
    if source.revision > live.revision {
        let (its, ours) = (source.revision, live.revision);
        return Err(Stop::Contradiction(format!(
            "its revision {its} is above this cluster's {ours}"
        )));
    }
    let past = live.at(source.revision);
    let is_exact = !past.is_compacted()?;
    let cluster = if is_exact { past } else { live };
    let mut comparison =
        Comparison { source, newest, cluster, is_exact, has_common_version: false };
    let ranges = scope.ranges(&[source, live])?;
    match comparison.run(&ranges) {
        Err(Stop::Failure(failure)) if failure.is_compacted() => {
            (comparison.cluster, comparison.is_exact) = (live, false);
            comparison.run(&ranges)
        }
        result => result,
    }?;
    Ok(comparison.is_proven())
}

impl Comparison<'_> {
    fn is_proven(&self) -> bool {
        self.is_exact || self.has_common_version
    }

    /// Compares the first keys of the whole store too, since the accident may have deleted all the
    /// selected ones.
    fn run(&mut self, selected: &[KeyRange]) -> Result<(), Stop> {
        match self.compare_sample() {
            Err(Stop::Failure(failure)) if failure.is_denied() => {}
            result => result?,
        }
        selected.iter().try_for_each(|range| self.compare_range(range))
    }

    fn compare_sample(&mut self) -> Result<(), Stop> {
        let mut cursor = self.cluster.cursor(&KeyRange::everything());
        for count in 1..=SAMPLE_KEYS_MAX {
            let Some(kv) = cursor.next_version()? else { break };
            self.compare_key(&kv)?;
            if count >= SAMPLE_KEYS && self.is_proven() {
                break;
            }
        }
        Ok(())
    }

    fn compare_range(&mut self, range: &KeyRange) -> Result<(), Stop> {
        let (mut cursor, mut count) = (self.cluster.cursor(range), 0);
        while let Some(kv) = cursor.next_version()? {
            self.compare_key(&kv)?;
            count += 1;
        }
        if self.is_exact && count != self.source.count(range)? {
            let (start, revision) = (key_text(&range.start), self.source.revision);
            return Err(Stop::Contradiction(format!(
                "it has keys at {start} that this cluster did not have at revision {revision}"
            )));
        }
        Ok(())
    }

    fn compare_key(&mut self, ours: &KeyValue) -> Result<(), Stop> {
        let (revision, theirs) = (self.source.revision, self.source.get(&ours.key)?);
        let is_common = theirs.as_ref() == Some(ours);
        let agrees = match theirs {
            _ if ours.create_revision > revision => true,
            Some(old) if ours.mod_revision > revision => {
                old.create_revision == ours.create_revision
            }
            _ => is_common,
        };
        if !agrees {
            let key = key_text(&ours.key);
            return Err(Stop::Contradiction(format!("the key {key} has another past there")));
        }
        self.has_common_version = self.has_common_version
            || is_common
            || self.newest.get(&ours.key)?.as_ref() == Some(ours);
        Ok(())
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failure(failure)
    }
}

fn refusal(cause: &str, source: Label, cluster: &Cluster) -> String {
    format!(
        "--from holds another cluster's data: {cause}.\n{}\nCheck --from and --endpoints. If this \
         cluster was restored, forced or rebuilt since then, add --allow-other-cluster",
        both_sides(source, cluster)
    )
}

fn both_sides(source: Label, cluster: &Cluster) -> String {
    let ours = View::live(cluster).map(|live| Label::default().at(live).to_string());
    format!("  --from:       {source}\n  this cluster: {}", ours.unwrap_or_else(String::from))
}
