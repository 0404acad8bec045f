//! Reads an etcd member's data for a conversion. etcd's database lags behind its WAL, so the
//! member's state is the database plus the committed entries of the WAL. Nothing here takes a lock,
//! and only `raise_term` writes.

use std::cell::OnceCell;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bcrypt::Version;
use bytes::Bytes;
use ringbolt_engine::advice;
use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::import::{cluster, consistent_index, import};
use ringbolt_engine::etcd_files::log::{Append, Database, Files, Log, Replayed, Settings};
use ringbolt_engine::replica::Identity;
use ringbolt_engine::state::Members;
use ringbolt_engine::store::NewStore;
use ringbolt_engine::types::Term;
use ringbolt_io::error_text;

use crate::disk::data_dir::etcd::WalPlace;
use crate::disk::etcd_db::EtcdFile;
use crate::process::fatal::io_error_text;

/// The bcrypt cost for the passwords that etcd 3.4 has logged in clear text. It is etcd's default,
/// whatever `--bcrypt-cost` says, so that every member computes the same hash.
const BCRYPT_COST: u32 = 10;

/// Where an etcd member has its files.
#[derive(Clone, Debug)]
pub struct Source {
    /// `member` in the data directory.
    pub member_dir: PathBuf,
    /// `member/wal`, or etcd's `--wal-dir`.
    pub wal_dir: PathBuf,
    /// How that directory was chosen.
    pub wal: WalPlace,
    /// etcd's `--max-learners`. The replay needs it, because etcd logs the addition of a learner
    /// beyond the limit, and then skips that entry.
    pub max_learners: usize,
}

/// The data of an etcd member, ready to be written.
pub struct Loaded {
    /// Everything that is known to be committed, and the log's entries after that.
    pub store: NewStore,
    /// The version of etcd, such as `3.5`.
    pub version: String,
    /// The number of log entries that were applied to the database's state.
    pub replayed: u64,
    /// What the operator should know. Each names its file.
    pub warnings: Vec<String>,
}

impl Source {
    /// The member's ids, the newest member list that it knows to be committed, and whether it can
    /// start in a mixed cluster with etcd. Reads the whole log, but none of the keys.
    ///
    /// # Errors
    /// As [`Source::load`].
    pub fn members(&self) -> Result<(Identity, Members, bool), String> {
        self.with_files(|files, failure| {
            let log = Log::read(files, &mut |_| ())?;
            let (_, database) = open_database(&log, files, failure)?;
            let identity = log.identity();
            let plan = log.plan(&database, self.max_learners)?;
            Ok((identity, plan.members().clone(), plan.can_mix()))
        })
    }

    /// Reads the database and replays the log. `min_lease_ttl_s` is the minimum that etcd's flags
    /// imply. `progress` gets the bytes done and the total.
    ///
    /// # Errors
    /// A file is missing, damaged, unreadable or too new, or the member is not in its cluster. The
    /// text has the file, the cause and the next step.
    pub fn load(
        &self,
        min_lease_ttl_s: i64,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Loaded, String> {
        self.with_files(|files, failure| {
            let size = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
            let log_size: u64 = files.segments()?.iter().map(|path| size(path)).sum();
            let total = log_size + size(&files.snap_dir.join("db"));
            let log = Log::read(files, &mut |done| progress(done, total))?;
            let (file, database) = open_database(&log, files, failure)?;
            let (path, identity) = (&file.path, log.identity());
            let plan = log.plan(&database, self.max_learners)?;
            // The database is read twice, in file order and in key order. Each counts half.
            let (total, mut read) = (log_size + file.size(), 0);
            let cached = file.file.read_through(file.size(), &mut |piece| {
                read += piece.len() as u64;
                progress(log_size + read / 2, total);
            });
            cached.map_err(|error| io_error_text(path, &error))?;
            let imported = import(&file, &mut |done| progress(log_size + (read + done) / 2, total));
            let mut imported = imported.map_err(|problem| unusable(path, &problem))?;
            let settings = Settings { min_lease_ttl_s, hash_password };
            let versions = plan.can_mix().then(|| imported.take_versions());
            let Replayed { mut state, hard_state, entries, applied_count, mut warnings } =
                match versions {
                    Some(versions) => plan.replay_mixed(imported.state, settings, versions)?,
                    None => plan.replay(imported.state, settings)?,
                };
            state.config.max_learners = self.max_learners;
            warnings.extend(imported.warnings.iter().map(|warning| at(path, warning)));
            progress(total, total);
            Ok(Loaded {
                store: NewStore { identity, state, hard_state, entries },
                version: format!("3.{}", database.minor_version),
                replayed: applied_count,
                warnings,
            })
        })
    }

    /// Durably appends a hard state whose term is above `used`. The caller holds etcd's locks. An
    /// interruption leaves at most a torn write, which etcd ignores.
    ///
    /// # Errors
    /// The log is damaged, or cannot be written.
    pub fn raise_term(&self, used: Term) -> Result<(), String> {
        let Append { path, offset, bytes } =
            self.with_files(|files, _| Ok(Log::read(files, &mut |_| ())?.raise_term(used)))?;
        let append = || {
            let file = fs::OpenOptions::new().write(true).open(&path)?;
            // Cut off the remains of a torn write first, so that they cannot end up behind the new
            // record.
            file.set_len(offset)?;
            file.sync_all()?;
            file.write_all_at(&bytes, offset)?;
            file.sync_all()
        };
        append().map_err(|error| io_error_text(&path, &error))
    }

    fn with_files<T>(
        &self,
        work: impl FnOnce(Files<'_>, &OnceCell<String>) -> Result<T, String>,
    ) -> Result<T, String> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().display().to_string());
        let names: io::Result<Vec<_>> =
            fs::read_dir(&self.wal_dir).and_then(|entries| entries.map(name).collect());
        let names = names.map_err(|error| io_error_text(&self.wal_dir, &error))?;
        let failure = OnceCell::new();
        let files = Files {
            wal_dir: &self.wal_dir,
            wal_names: &names,
            snap_dir: &self.member_dir.join("snap"),
            open: &|path| Ok(Box::new(Watched::open(path, &failure)?)),
        };
        work(files, &failure).map_err(|damage| failure.get().cloned().unwrap_or(damage))
    }
}

/// A file that records its first I/O error, so that this error and its advice can be reported. The
/// engine's readers would report it as damage, and advise giving the files up.
struct Watched<'a> {
    file: EtcdFile,
    path: PathBuf,
    failure: &'a OnceCell<String>,
}

impl<'a> Watched<'a> {
    fn open(path: &Path, failure: &'a OnceCell<String>) -> io::Result<Watched<'a>> {
        let file = EtcdFile::open(path).inspect_err(|error| record(failure, path, error))?;
        Ok(Watched { file, path: path.into(), failure })
    }
}

impl ReadAt for Watched<'_> {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset).inspect_err(|it| record(self.failure, &self.path, it))
    }
}

fn record(failure: &OnceCell<String>, path: &Path, error: &io::Error) {
    let text = match error.kind() {
        // A missing or short file really is damage, so the reader's own error stands.
        ErrorKind::NotFound | ErrorKind::UnexpectedEof => return,
        ErrorKind::OutOfMemory => at(path, &error_text(error)),
        _ => io_error_text(path, error),
    };
    failure.get_or_init(|| text);
}

/// Opens the database that the log continues.
fn open_database<'a>(
    log: &Log<'_>,
    files: Files<'_>,
    failure: &'a OnceCell<String>,
) -> Result<(Watched<'a>, Database), String> {
    let open = |path: &Path| Watched::open(path, failure).map_err(|it| io_error_text(path, &it));
    let db = files.snap_dir.join("db");
    let applied = consistent_index(&open(&db)?).map_err(|problem| unusable(&db, &problem))?;
    let path = log.database_path(applied)?;
    let file = open(&path)?;
    let database = cluster(&file).map_err(|problem| unusable(&path, &problem))?.into();
    Ok((file, database))
}

/// Like etcd 3.4, this uses the first 72 bytes of a longer password.
fn hash_password(password: &[u8], salt: [u8; 16]) -> Result<Bytes, String> {
    let parts = bcrypt::hash_with_salt(password, BCRYPT_COST, salt);
    let parts = parts.map_err(|_| "its password cannot be hashed".to_owned())?;
    Ok(parts.format_for_version(Version::TwoA).into())
}

fn at(path: &Path, problem: &str) -> String {
    format!("{}: {problem}", path.display())
}

/// The error for an unusable database. The advice in `problem` considers only that file, so the
/// advice for a cluster member is appended.
fn unusable(path: &Path, problem: &str) -> String {
    format!("{}. {}", at(path, problem), advice_for_cluster())
}

/// What follows the advice to restore a database.
pub(super) fn advice_for_cluster() -> String {
    format!("Do not restore a cluster member from a copy. {}", advice::replace("ID"))
}
