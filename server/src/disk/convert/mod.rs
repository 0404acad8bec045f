//! Converts etcd's data directory when the server starts on it, and can undo that.
//!
//! An operator moves to Ringbolt by starting it with etcd's command line. The directory may hold
//! the only copy of the data, so the conversion must be safe to kill at any point, and must leave a
//! way back to etcd. Its steps are:
//!
//! ```text
//! lock ─► ask the peers ─► read ─► check memory and disk ─► write the store ─► replace member/
//! ```
//! Only the last two steps change the directory, and `data_dir` has a diagram of its states. `undo`
//! takes these two steps backwards. So does `to_etcd`, after it has written new files for etcd.
//!
//! Invariants:
//! - CV1 A conversion writes no file of etcd, and a refusal leaves the directory as it was.
//!   The folder that an earlier conversion has kept is only moved.
//! - CV2 At no time can both etcd and Ringbolt start.
//! - CV3 An unfinished store is never used, because etcd may have run since. The next start removes
//!   it, and converts again.
//! - CV4 `undo` discards no write of Ringbolt unless the operator accepts that.
//! - CV5 No move in either direction lowers the Raft term. Otherwise clients such as Patroni would
//!   take the member for stale. And after another conversion, a member that was never undone could
//!   win an election and erase the writes that etcd has made in between.
//! - CV6 `to_etcd` gives etcd every entry, the term and the vote. The store is set aside only after
//!   etcd's files were read back and found equal to it. An entry becomes committed only if the
//!   other members are removed too.
//! - CV7 `undo` is refused once the cluster has run with etcd and Ringbolt members together.
//!
//! `tests/suites/convert.sh` checks these with the real etcd.

mod database;
mod limits;
mod locks;
pub mod new_writes;
mod peers;
mod progress;
pub mod resources;
pub mod source;
pub mod to_etcd;
pub mod undo;

pub use progress::Progress;

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use ringbolt_engine::lease::ttl_min_s;
use ringbolt_engine::state::StateConfig;
use ringbolt_engine::state::etcd::Dialect;
use ringbolt_engine::store::{KEYSPACES_REFUSED, NewStore};

use self::locks::Locks;
use self::resources::Needs;
use self::source::{Loaded, Source};
use crate::config::Config;
use crate::config::keyspace::Fsync;
use crate::config::notice::Fields;
use crate::config::number::GoDuration;
use crate::disk::data_dir::etcd::{Converted, WalPlace};
use crate::disk::data_dir::staging::Staging;
use crate::disk::data_dir::{self, DirectoryState, MEMBER, claim, etcd, kept, teardown, wal_dir};
use crate::log;
use crate::net::tls::Tls;
use crate::process::fatal::quoted;

/// etcd's files, locked for a conversion.
pub struct Conversion {
    source: Source,
    _locks: Locks,
}

/// Checks what can be checked without a lock, and finds etcd's files.
///
/// # Errors
/// The settings do not allow a conversion, or a part of etcd's data is missing.
pub fn check(config: &Config) -> Result<Source, String> {
    if config.default_keyspace().fsync == Fsync::Memory {
        return Err(format!(
            "data directory {} belongs to etcd, and --fsync=memory would lose its data at the next \
             stop; start with another --fsync, or with another --data-dir",
            config.data_dir.display()
        ));
    }
    let is_forced = config.cluster.force_new_cluster;
    let source = locks::locate(&config.data_dir, config.wal_dir.as_deref(), is_forced)?;
    if source.wal == WalPlace::Missing {
        database::check_wal_is_lost(&source.member_dir)?;
    }
    Ok(Source { max_learners: config.cluster.max_learners, ..source })
}

/// The command `ringbolt convert` with `action`, for the directories of `config`.
#[must_use]
pub fn command(config: &Config, action: &str) -> String {
    let wal = wal_dir::root(config).map(|wal| format!(" --wal-dir {}", quoted(wal)));
    let data_dir = quoted(&config.data_dir);
    format!("ringbolt convert {action} --data-dir {data_dir}{}", wal.unwrap_or_default())
}

/// Reads etcd's store as a conversion would, and changes nothing. The inner error is the refusal
/// because the store is in use.
///
/// # Errors
/// Why a conversion would be refused. Disk space and the peers are not checked.
pub fn inspect(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Result<Loaded, String>, String> {
    if data_dir::identify(data_dir, &[], &mut Vec::new())? != DirectoryState::Etcd {
        let what = match etcd::has_been_here(data_dir) {
            true => "is already converted",
            false => "has no folder member/ of etcd; name etcd's --data-dir",
        };
        return Err(format!("{} {what}", data_dir.display()));
    }
    let source = locks::locate(data_dir, wal_dir, false)?;
    let _locks = match locks::lock(&source) {
        Err(refusal) if locks::is_database_locked(&source) => return Ok(Err(refusal)),
        locks => locks?,
    };
    load(&source, progress).map(Ok)
}

impl Conversion {
    /// Locks etcd's files, and removes what an interrupted conversion has left (CV3).
    ///
    /// # Errors
    /// As `check`; or etcd is running here, or the WAL directories do not fit.
    pub fn begin(config: &Config) -> Result<Conversion, String> {
        let data_dir = &config.data_dir;
        // Check the directory's state before reporting an error of this step: a concurrent
        // conversion may have moved etcd's files away, and that is then the real cause.
        let locked = check(config).and_then(|source| locks::lock(&source));
        let found = data_dir::identify(data_dir, &[], &mut Vec::new());
        if found? != DirectoryState::Etcd {
            let shown = data_dir.display();
            return Err(format!(
                "another process has just converted {shown}; unless it serves, start again"
            ));
        }
        let _locks = locked?;
        if teardown::has_leftovers(data_dir) {
            log::info("removing the files of an interrupted start", vec![]);
        }
        roll_back(config)?;
        claim::check(config, DirectoryState::Etcd)?;
        Ok(Conversion { source: check(config)?, _locks })
    }

    /// Converts the directory. Blocks until the new store is durable.
    ///
    /// # Errors
    /// The cause and the next step. etcd can still start, unless the text says otherwise.
    pub fn run(self, config: &Config, tls: &Tls, progress: &Progress) -> Result<(), String> {
        let (data_dir, started) = (&config.data_dir, Instant::now());
        let directory = ("data-dir", data_dir.display().to_string().into());
        log::notable("found etcd's data directory; converting it", vec![directory]);
        let dialect = self.ask_peers(config, tls, progress)?;
        let mut loaded = self.read(config, progress)?;
        if let Some(dialect) = dialect {
            loaded.store.entries.iter_mut().for_each(|it| it.data = dialect.mark(it.data.clone()));
        }
        let needs = Needs::of(&loaded.store, config.memory_budget_bytes);
        needs.check(data_dir, own_wal(config).as_deref())?;
        let quota = config.default_keyspace().quota_bytes;
        let advice = needs.warnings(quota).into_iter().chain(setting_warnings(config));
        for warning in loaded.warnings.iter().cloned().chain(advice) {
            log::warn("a conversion needs attention", vec![("warning", warning.into())]);
        }
        progress.set("hashing", 0, 0);
        let mut fields = summary(&loaded);
        // etcd's `member/` may hold folders that an earlier hand-back has kept. They come out
        // first, so that deleting `member.etcd` later does not delete them too.
        kept::move_out(data_dir)?;
        let record = Converted::next(data_dir, self.source.wal);
        let committed = commit(config, loaded.store, &record, progress);
        let _start_repeats_and_warns = kept::move_in(data_dir, &claim::directories_in_use(config));
        committed?;
        fields.push(("took", GoDuration::from_std(started.elapsed()).to_string().into()));
        log::info("converted etcd's data directory", fields);
        log::tell("converted etcd's data directory");
        log::notable("kept etcd's files", kept_fields(config, &record, dialect.is_some()));
        Ok(())
    }

    /// Checks what runs on the other members. If etcd does, returns the `Dialect` of its release.
    /// With `--force-new-cluster` the peers are asked only after the conversion, when there is a
    /// store in which to record a refusal.
    fn ask_peers(
        &self,
        config: &Config,
        tls: &Tls,
        progress: &Progress,
    ) -> Result<Option<Dialect>, String> {
        if config.cluster.force_new_cluster {
            return Ok(None);
        }
        progress.set("asking the peers", 0, 0);
        let (identity, members, is_mixed) = self.source.members()?;
        let dialect = peers::check_etcd(&members, identity.member_id, tls, is_mixed)?;
        if dialect.is_some() && config.keyspaces.len() > 1 {
            return Err(KEYSPACES_REFUSED.to_owned());
        }
        Ok(dialect)
    }

    fn read(&self, config: &Config, progress: &Progress) -> Result<Loaded, String> {
        let mut reading = |done, total| progress.set("reading etcd's files", done, total);
        if self.source.wal == WalPlace::Missing {
            return database::load(&self.source.member_dir.join(etcd::DB), config, &mut reading);
        }
        let cluster = &config.cluster;
        let ticks = cluster.election_timeout.as_millis() / cluster.heartbeat_interval.as_millis();
        let ticks = usize::try_from(ticks).unwrap_or(usize::MAX);
        self.source.load(ttl_min_s(cluster.heartbeat_interval, ticks), &mut reading)
    }
}

/// The separate WAL directory of the new store.
fn own_wal(config: &Config) -> Option<std::path::PathBuf> {
    wal_dir::path(config, config.default_keyspace())
}

/// Reads etcd's store for a subcommand, which has to assume etcd's default settings.
fn load(source: &Source, progress: &mut dyn FnMut(u64, u64)) -> Result<Loaded, String> {
    source.load(StateConfig::default().min_lease_ttl_s, progress)
}

/// Removes an unfinished store, and gives etcd's folder its name back.
fn roll_back(config: &Config) -> Result<(), String> {
    teardown::clean_for_etcd(&config.data_dir, wal_dir::root(config))
}

/// Writes the store and hands the directory over to it (CV2).
fn commit(
    config: &Config,
    store: NewStore,
    record: &Converted,
    progress: &Progress,
) -> Result<(), String> {
    let mut staging = Staging::begin_conversion(&config.data_dir)?;
    let (progress, total) = (progress.clone(), store.state.checkpoint_bytes());
    let written = staging.write(store, move |done| progress.set("writing the store", done, total));
    written.map_err(|error| format!("{error}; check the disk, then start again or start etcd"))?;
    staging.commit_conversion(record).map_err(|error| match roll_back(config) {
        Ok(()) if etcd::is_present(&config.data_dir) => error,
        _ => format!("{error}. Before etcd starts here, run: {}", command(config, "--undo")),
    })
}

/// Warnings about settings whose effect may surprise the operator.
fn setting_warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    for keyspace in &config.keyspaces[1..] {
        let name = &keyspace.name;
        warnings.push(format!("keyspace {name} starts empty; all of etcd's keys are in default"));
    }
    let owner = config.data_dir.join(MEMBER).metadata().map(|metadata| metadata.uid());
    let user = rustix::process::geteuid().as_raw();
    if let Some(owner) = owner.ok().filter(|owner| *owner != user) {
        warnings.push(format!(
            "etcd's files belong to user {owner} and the new ones to user {user}; before the \
             server runs as user {owner}, run: chown -R {owner} {}",
            quoted(&config.data_dir)
        ));
    }
    warnings
}

fn summary(loaded: &Loaded) -> Fields {
    let NewStore { identity, state, entries, .. } = &loaded.store;
    vec![
        ("etcd-version", loaded.version.as_str().into()),
        ("cluster-id", identity.cluster_id.to_string().into()),
        ("local-member-id", identity.member_id.to_string().into()),
        ("revision", state.mvcc.revision().0.into()),
        ("compact-revision", state.mvcc.compacted().0.into()),
        ("hash", state.mvcc.hash_now().hash.into()),
        ("keys", state.mvcc.keys_count().into()),
        ("leases", state.leases.len().into()),
        ("replayed-entries", loaded.replayed.into()),
        ("pending-entries", entries.len().into()),
    ]
}

fn kept_fields(config: &Config, record: &Converted, is_beside_etcd: bool) -> Fields {
    let kept = quoted(&kept::find(&config.data_dir, &record.kept));
    let outer = wal_dir::root(config).filter(|_| record.wal == WalPlace::Configured);
    // The command first tests that the store is still Ringbolt's. Once etcd has the directory back,
    // the segments in `--wal-dir` are its only log, and must not be deleted.
    let marker = quoted(&data_dir::migration::locate(&config.data_dir).marker);
    let both = outer.map(|wal| format!("test -f {marker} && rm -r {kept} {}/*-*.wal", quoted(wal)));
    let delete = ("delete-with", both.unwrap_or_else(|| format!("rm -r {kept}")).into());
    match record.wal {
        WalPlace::Missing => vec![delete],
        _ if is_beside_etcd => vec![("go-back-with", command(config, "--to-etcd").into()), delete],
        _ => vec![("undo-with", command(config, "--undo").into()), delete],
    }
}
