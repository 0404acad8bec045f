//! The state to go back to: a revision of the cluster's history, of a backup or of a snapshot.

use std::path::{Path, PathBuf};

use ringbolt_engine::mvcc::Mvcc;
use ringbolt_proto::ringboltpb::Position;
use ringbolt_server::cli::snapshot;

use super::Options;
use super::cluster::{Cluster, Failure};
use super::find::{Found, Query};
use super::identity::{self, Label};
use super::spool::temporary_directory;
use super::view::View;
use crate::backup::archive::{Archive, Decryption, Location, StoreOptions, now_ns};
use crate::backup::{self, ClusterBackups, ClusterChoice, Goal, warn};

const SEARCH_CLUSTER: &str = "To search the cluster's own history for later changes, give only \
                              the flags that select keys";

/// The flags that name the state to go back to.
#[derive(clap::Args)]
#[command(next_help_heading = "Source")]
pub struct SourceOptions {
    /// The revision to go back to. Without it or --to-time, the recent changes are listed; from a
    /// snapshot, its newest revision is used
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// The time to go back to, such as 2027-01-15T08:00:00Z, or 10m for that long ago; only
    /// from a backup
    #[arg(long, value_name = "TIME", value_parser = backup::parse_time)]
    #[arg(conflicts_with = "to_revision")]
    pub to_time: Option<u64>,
    /// How far back the backups are searched for changes [default: a day before the backups end]
    #[arg(long, value_name = "TIME", value_parser = backup::parse_time, requires = "from")]
    since: Option<u64>,
    /// Where to read the old values: backups in a directory or at s3://BUCKET/PREFIX, or the path
    /// of a snapshot file [default: the cluster's history]
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    /// Accept the backup or snapshot of another cluster, or of this one from before a restore
    #[arg(long)]
    pub allow_other_cluster: bool,
    #[command(flatten)]
    cluster: ClusterChoice,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    store: StoreOptions,
}

/// The keys of a backup or a snapshot, in memory.
pub struct Stored {
    pub mvcc: Mvcc,
    pub label: Label,
    /// Whether it is known to have the cluster's history id.
    pub has_own_history: bool,
}

/// What `--from` names.
#[derive(Clone, Copy)]
enum Origin<'a> {
    History,
    Snapshot(&'a Path),
    Backups(&'a str),
}

impl SourceOptions {
    /// The revision or time that was given.
    pub fn goal(&self) -> Option<Goal> {
        self.to_revision.map(Goal::Revision).or(self.to_time.map(Goal::Time))
    }

    /// Reads the backups or the snapshot that `--from` names. If no revision or time was given, it
    /// searches for changes instead and returns what it has found. A snapshot's store is returned
    /// in either case.
    pub fn load<'a>(
        &self,
        query: Query<'a>,
        cluster: &Cluster,
    ) -> Result<(Option<Stored>, Option<Found<'a>>), String> {
        Ok(match (self.origin(), self.goal()) {
            (Origin::Backups(url), Some(goal)) => {
                (Some(self.backups(url, cluster, |it| self.keys_at(it, goal, cluster))?), None)
            }
            (Origin::Backups(url), None) => {
                let search = |it: ClusterBackups<'_>| {
                    if let Some(end) = it.end() {
                        let label = Label::of_backup(&end);
                        self.check(|| identity::check_history(label, &end, it.chains, cluster))?;
                    }
                    self.check_since(it, cluster)?;
                    Found::in_backups(query, it, self.since, View::live(cluster)?)
                };
                (None, Some(self.backups(url, cluster, search)?))
            }
            (_, Some(Goal::Time(_))) => {
                return Err("only backups record exact times; leave out --to-time to list the \
                            recent changes, or give --from with the location of backups"
                    .into());
            }
            (Origin::Snapshot(path), goal) => {
                let stored = self.snapshot(path, cluster)?;
                let found = goal
                    .is_none()
                    .then(|| Found::in_snapshot(query, &stored.mvcc, View::live(cluster)?))
                    .transpose()?;
                (Some(stored), found)
            }
            (Origin::History, None) => (None, Some(Found::in_cluster(query, cluster)?)),
            (Origin::History, Some(_)) => (None, None),
        })
    }

    fn origin(&self) -> Origin<'_> {
        let Some(path) = self.from.as_deref() else { return Origin::History };
        let Some(text) = path.to_str() else { return Origin::Snapshot(path) };
        match text.strip_prefix("file://").map(Path::new) {
            Some(file) if file.is_file() => Origin::Snapshot(file),
            _ if text.contains("://") || path.is_dir() => Origin::Backups(text),
            _ => Origin::Snapshot(path),
        }
    }

    fn backups<T>(
        &self,
        url: &str,
        cluster: &Cluster,
        read: impl FnOnce(ClusterBackups<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let identities = self.decryption.identities()?;
        let location = Location { url: url.to_owned(), options: self.store.clone() };
        let backups = backup::Source::open(Archive::open(&location)?)?;
        let own = backups.catalog.chains().map(|it| it.cluster_id()).find(|id| *id == cluster.id);
        let choice = ClusterChoice { cluster_id: self.cluster.cluster_id.or(own) };
        let chains = backup::only_cluster(&backups, choice)?;
        self.check(|| identity::check_cluster_id(chains, cluster))?;
        read(ClusterBackups { source: &backups, identities: &identities, chains })
    }

    fn keys_at(
        &self,
        history: ClusterBackups<'_>,
        goal: Goal,
        cluster: &Cluster,
    ) -> Result<Stored, String> {
        let (mvcc, end) = match (goal, history.end()) {
            (Goal::Time(time_ns), Some(end)) if time_ns > end.time_ns => {
                if self.has_lasted(&end, time_ns, cluster)? {
                    history.keys_at(Goal::Revision(end.revision))?
                } else {
                    history.keys_at(goal).map_err(|cause| format!("{cause}. {SEARCH_CLUSTER}"))?
                }
            }
            _ => history.keys_at(goal)?,
        };
        let revision = self.to_revision.unwrap_or(mvcc.revision().0);
        let label = Label::of_backup(&end).at(View::loaded(&mvcc).at(revision));
        self.check(|| identity::check_history(label, &end, history.chains, cluster))?;
        Ok(Stored { mvcc, label, has_own_history: cluster.history_id == Some(end.history_id) })
    }

    /// Refuses a search of a period that the backups know nothing about.
    fn check_since(&self, history: ClusterBackups<'_>, cluster: &Cluster) -> Result<(), String> {
        match self.since.zip(history.end()) {
            Some((since, end))
                if since > end.time_ns && !self.has_lasted(&end, since, cluster)? =>
            {
                Err(format!(
                    "the backups end at {}, before --since; leave out --since to search them. \
                     {SEARCH_CLUSTER}",
                    backup::seconds(end.time_ns)
                ))
            }
            _ => Ok(()),
        }
    }

    /// Whether the cluster proves that it still had the backups' last state at a later time. The
    /// backups of a quiet cluster end at its last write, although its runner is healthy.
    fn has_lasted(&self, end: &Position, time_ns: u64, cluster: &Cluster) -> Result<bool, Failure> {
        Ok(!self.allow_other_cluster && time_ns <= now_ns() && cluster.revision()? == end.revision)
    }

    fn snapshot(&self, path: &Path, cluster: &Cluster) -> Result<Stored, String> {
        let (state, warnings) = snapshot::load(path, &temporary_directory()).map_err(|error| {
            let is_backup = path.parent().is_some_and(|it| it.ends_with("full"));
            error + if is_backup { ". Give backups by the directory above full/" } else { "" }
        })?;
        warnings.iter().for_each(|warning| warn(warning));
        let (label, mvcc) = (Label::of_snapshot(path, &state.mvcc), state.mvcc);
        let members = Vec::from_iter(state.members.iter().map(|member| member.id.0));
        self.check(|| identity::check_members(label, &members, cluster))?;
        Ok(Stored { mvcc, label, has_own_history: false })
    }

    /// Runs a check of whose data the source holds, unless the user accepts any cluster's.
    fn check(&self, check: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        if self.allow_other_cluster { Ok(()) } else { check() }
    }
}

/// The view to go back to, in `loaded` or else in the cluster's history.
pub fn view<'a>(
    options: &Options,
    loaded: Option<&'a Mvcc>,
    live: View<'a>,
) -> Result<View<'a>, String> {
    let (newest, owner) = loaded.map_or((live, "cluster"), |it| (View::loaded(it), "snapshot"));
    let (last, revision) = (newest.revision, options.source.to_revision.unwrap_or(newest.revision));
    if revision > last {
        return Err(format!(
            "revision {revision} is in the future: the {owner} is at revision {last}; give a lower \
             --to-revision"
        ));
    }
    let source = newest.at(revision);
    if source.is_compacted()? {
        return Err(match options.undo {
            None => format!(
                "revision {revision} is compacted in the {owner}; give an earlier backup or \
                 snapshot with --from"
            ),
            Some(_) => format!(
                "revision {revision} is compacted, so the writes of that revert cannot be told \
                 from others; add --from with a backup or snapshot that holds it"
            ),
        });
    }
    Ok(source)
}
