//! The state to go back to: a revision of the cluster's history, of a backup or of a snapshot.

use std::path::{Path, PathBuf};

use ringbolt_engine::mvcc::{KeyRange, Mvcc};
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_server::cli::snapshot;

use super::cluster::Cluster;
use super::limits::SAMPLE_KEYS;
use super::spool::temporary_directory;
use super::view::{Store, View};
use super::{Options, namespace};
use crate::backup::archive::{Archive, Decryption, Location, StoreOptions};
use crate::backup::{self, ClusterChoice, Goal, History, warn};
use crate::text::key_text;

/// The flags that name the state to go back to.
#[derive(clap::Args)]
#[command(next_help_heading = "Source")]
pub struct SourceOptions {
    /// The revision to go back to [default for a snapshot: its newest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// The time to go back to, such as 2027-01-15T08:00:00Z; only from a backup
    #[arg(long, value_name = "TIME", value_parser = backup::parse_time)]
    #[arg(conflicts_with = "to_revision")]
    pub to_time: Option<u64>,
    /// Backups at file:///PATH or s3://BUCKET/PREFIX, or the path of a snapshot file
    /// [default: the cluster's history]
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    /// Accept the backup or snapshot of another cluster, or of this one from before a restore
    #[arg(long)]
    allow_other_cluster: bool,
    #[command(flatten)]
    cluster: ClusterChoice,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    store: StoreOptions,
}

impl SourceOptions {
    /// Reads the backup or snapshot that `--from` names.
    pub fn load(&self, cluster: &Cluster) -> Result<Option<Mvcc>, String> {
        let text = self.from.as_deref().and_then(Path::to_str).unwrap_or_default();
        let file = text.strip_prefix("file://").map(Path::new).filter(|path| path.is_file());
        match file.or(self.from.as_deref()) {
            _ if file.is_none() && text.contains("://") => self.backup(text, cluster).map(Some),
            Some(path) if path.is_dir() => Err(format!(
                "{path:?} is a directory; give backups as file:///ABSOLUTE/PATH, or a snapshot file"
            )),
            _ if self.to_time.is_some() => {
                Err("only backups record times; give --to-revision, or \
                                                --from with the location of backups"
                    .into())
            }
            Some(path) => self.snapshot(path, cluster).map(Some),
            None => Ok(None),
        }
    }

    /// Refuses a source that the cluster's version `live` of a key contradicts. Clusters that were
    /// started with the same flags have the same ids, so only their keys tell them apart.
    pub fn check_key(
        &self,
        revision: i64,
        source: Option<&KeyValue>,
        live: &KeyValue,
    ) -> Result<(), String> {
        let agrees = match source {
            _ if self.from.is_none() || live.create_revision > revision => true,
            Some(old) if live.mod_revision > revision => {
                old.create_revision == live.create_revision
            }
            _ => source == Some(live),
        };
        self.require_own(agrees, || {
            format!("the key {} has another past there", key_text(&live.key))
        })
    }

    fn backup(&self, url: &str, cluster: &Cluster) -> Result<Mvcc, String> {
        let goal = self.to_revision.map(Goal::Revision).or(self.to_time.map(Goal::Time));
        let goal = goal.ok_or("give --to-revision or --to-time; `backup log` lists the changes")?;
        let identities = self.decryption.identities()?;
        let location = Location { url: url.to_owned(), options: self.store.clone() };
        let backups = backup::Source::open(Archive::open(&location)?)?;
        let own = backups.catalog.chains().map(|it| it.cluster_id()).find(|id| *id == cluster.id);
        let choice = ClusterChoice { cluster_id: self.cluster.cluster_id.or(own) };
        let chains = backup::only_cluster(&backups, choice)?;
        let (its, ours) = (chains.cluster_id(), cluster.id);
        self.require_own(its == ours, || format!("its cluster id is {its:x}, not {ours:x}"))?;
        History { source: &backups, identities: &identities, chains }.keys_at(goal)
    }

    fn snapshot(&self, path: &Path, cluster: &Cluster) -> Result<Mvcc, String> {
        let (state, warnings) = snapshot::load(path, &temporary_directory()).map_err(|error| {
            let is_backup = path.parent().is_some_and(|it| it.ends_with("full"));
            error + if is_backup { ". Give backups by their location, as file:///PATH" } else { "" }
        })?;
        warnings.iter().for_each(|warning| warn(warning));
        if let Some(ids) = cluster.member_ids().filter(|_| !state.members.is_empty()) {
            let shares_member = state.members.iter().any(|member| ids.contains(&member.id.0));
            self.require_own(shares_member, || "it has none of this cluster's members".into())?;
        }
        Ok(state.mvcc)
    }

    /// Compares the first keys of the store, since the deletion may have left none in the scope.
    fn check_sample(&self, source: View<'_>, live: View<'_>) -> Result<(), String> {
        self.require_own(source.revision <= live.revision, || {
            format!("its revision {} is above this cluster's {}", source.revision, live.revision)
        })?;
        let past = live.at(source.revision.min(live.revision));
        let sampled = if past.is_compacted()? { live } else { past };
        let mut cursor = sampled.cursor(&KeyRange::everything());
        for _ in 0..SAMPLE_KEYS {
            let next = match cursor.next_version() {
                Err(failure) if failure.is_denied() || failure.is_compacted() => None,
                result => result?,
            };
            let Some(kv) = next else { break };
            self.check_key(source.revision, source.get(&kv.key)?.as_ref(), &kv)?;
        }
        Ok(())
    }

    fn require_own(&self, is_own: bool, cause: impl Fn() -> String) -> Result<(), String> {
        if is_own || self.allow_other_cluster {
            return Ok(());
        }
        Err(format!(
            "--from holds another cluster's data: {}. Check --from and --endpoints. If this \
             cluster was restored or rebuilt since then, add --allow-other-cluster",
            cause()
        ))
    }
}

/// The view to go back to, in `loaded` or else in the cluster's history.
pub fn view<'a>(
    options: &Options,
    loaded: Option<&'a Mvcc>,
    live: View<'a>,
) -> Result<View<'a>, String> {
    let (newest, owner) = match loaded {
        Some(mvcc) => {
            (View { store: Store::Loaded(mvcc), revision: mvcc.revision().0 }, "snapshot")
        }
        None => (live, "cluster"),
    };
    let (last, hints) = (newest.revision, || namespace::hints(&options.scope, newest));
    let Some(revision) = options.source.to_revision.or(loaded.map(|_| last)) else {
        return Err(format!("give --to-revision; the cluster is at revision {last}{}", hints()?));
    };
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
                "revision {revision} is compacted in the {owner}; give a later one, or an earlier \
                 backup or snapshot with --from{}",
                hints()?
            ),
            Some(_) => format!(
                "revision {revision} is compacted, so the writes of that revert cannot be told \
                 from others; add --from with a backup or snapshot that holds it"
            ),
        });
    }
    if loaded.is_some() {
        options.source.check_sample(source, live)?;
    }
    if options.source.to_revision.is_none() && options.source.to_time.is_none() {
        let hints = hints()?;
        if !hints.is_empty() {
            warn(&format!("the snapshot is from after a deletion{hints}"));
        }
    }
    Ok(source)
}
