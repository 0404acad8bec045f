//! Keeps a conversion from reading files that a running etcd is still changing. It finds etcd's
//! database and WAL, and takes the same locks on them as etcd does. That both detects a running
//! etcd and keeps a new one from using the files.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Instant;

use ringbolt_io::process;
use rustix::fs::{FlockOperation, flock};

use super::limits::{LOCK_PAUSE, LOCK_TIME_MAX};
use super::source::{Source, advice_for_cluster};
use crate::config::keyspace::{self, DEFAULT_NAME};
use crate::disk::data_dir::etcd::{self, DB, WAL, WalPlace};
use crate::disk::data_dir::pairing::{LOCK, Listing, WAL_RECORD, is_etcd_segment};
use crate::disk::data_dir::verdict::WalFacts;
use crate::disk::data_dir::{KEYSPACES, MEMBER, PARTIAL, teardown};
use crate::process::fatal::{io_error_text, quoted};

/// etcd's default for `--max-learners`.
const MAX_LEARNERS_DEFAULT: usize = 1;

/// The locks that etcd holds while it runs. They end when this is dropped.
pub struct Locks {
    _files: Vec<File>,
}

/// Finds the files of etcd that a conversion of `data_dir` reads. `wal_dir` is the server's
/// `--wal-dir`. With `is_forced`, a database without a WAL is enough, as it is for etcd.
///
/// # Errors
/// The bbolt file or the WAL is missing, or it is unknown which of two WALs belongs to it.
pub fn locate(data_dir: &Path, wal_dir: Option<&Path>, is_forced: bool) -> Result<Source, String> {
    let member_dir = teardown::withheld_folder(data_dir).unwrap_or(data_dir.join(MEMBER));
    let has_inner = Listing::of(&member_dir.join(WAL))?.has_etcd_wal();
    let outer = wal_dir.filter(|wal| etcd::below_member(data_dir, wal).is_none());
    // If the separate WAL belongs to a store that an interrupted undo has given up, it does not
    // show that `member/` was swapped, so etcd's segments beside it are still valid.
    let given_up = Listing::of(&data_dir.join(PARTIAL).join(KEYSPACES).join(DEFAULT_NAME))?;
    let is_undone = given_up.has(WAL_RECORD) && teardown::own_wal(&given_up, outer)?.is_some();
    let wal = match outer.map(|outer| is_outdated(data_dir, outer)).transpose()?.flatten() {
        Some(true) if is_undone && !has_inner => WalPlace::Configured,
        Some(true) if has_inner => WalPlace::Inside,
        Some(true) => WalPlace::Missing,
        Some(false) if has_inner => {
            return Err(format!(
                "both {} and --wal-dir hold a WAL of etcd; move away the segments that do not \
                 belong to {}",
                member_dir.join(WAL).display(),
                member_dir.join(DB).display()
            ));
        }
        _ => WalPlace::Configured,
    };
    let has_outer = outer.map(Listing::of).transpose()?.is_some_and(|outer| outer.has_etcd_wal());
    let given = wal_dir.and_then(|wal| etcd::below_member(data_dir, wal));
    let given = given.map(|rest| Listing::of(&member_dir.join(rest))).transpose()?;
    let has_wal = has_inner
        || given.is_some_and(|given| given.has_etcd_wal())
        || (has_outer && wal == WalPlace::Configured);
    if is_forced && !has_wal && member_dir.join(DB).is_file() {
        let wal_dir = member_dir.join(WAL);
        return Ok(Source { member_dir, wal_dir, wal: WalPlace::Missing, max_learners: 0 });
    }
    locate_in(data_dir, member_dir, wal_dir, wal)
}

/// Whether etcd's segments in `wal_dir` are stale. If `wal_dir` also holds the WAL of a store that
/// Ringbolt has served from `data_dir`, then `member/` was swapped since, and the segments are
/// stale if all are older than that store. `None` if there is no such WAL.
fn is_outdated(data_dir: &Path, wal_dir: &Path) -> Result<Option<bool>, String> {
    let directory = keyspace::directory(data_dir, DEFAULT_NAME);
    let ours = WalFacts::read(&wal_dir.join(DEFAULT_NAME), &directory)?;
    if !ours.was_used_here() {
        return Ok(None);
    }
    let modified = |path: PathBuf| path.metadata().and_then(|file| file.modified()).ok();
    let (since, etcds) = (modified(ours.listing.path.join(LOCK)), Listing::of(wal_dir)?);
    let mut segments = etcds.names.iter().filter(|name| is_etcd_segment(name));
    Ok(Some(segments.all(|name| modified(wal_dir.join(name)) <= since)))
}

/// Finds etcd's files in `member_dir`, which is `member` or a kept folder of `data_dir`.
///
/// # Errors
/// The bbolt file or the WAL is missing.
pub fn locate_in(
    data_dir: &Path,
    member_dir: PathBuf,
    wal_dir: Option<&Path>,
    place: WalPlace,
) -> Result<Source, String> {
    let (inner, given) = (member_dir.join(WAL), wal_dir.filter(|_| place == WalPlace::Configured));
    let wal = given.map_or(inner.clone(), |given| {
        etcd::below_member(data_dir, given).map_or(given.into(), |rest| member_dir.join(rest))
    });
    let (shown, db) = (data_dir.display(), member_dir.join(DB));
    if !Listing::of(&wal)?.has_etcd_wal() {
        let next = match given {
            None if place == WalPlace::Missing => "--wal-dir has only that of an earlier store",
            None => "give the --wal-dir that etcd had, or a copy of it if this is a copy",
            Some(_) if Listing::of(&inner)?.has_etcd_wal() => {
                "mount that disk, or leave out --wal-dir if etcd ran without it"
            }
            Some(_) => "mount that disk, or correct --wal-dir",
        };
        return Err(format!(
            "data directory {shown} belongs to etcd, but {} has no WAL of etcd; {next}. If the WAL \
             is lost, replace this member. If no cluster is left to join, serve the database alone \
             with --force-new-cluster, or make a new data directory with: ringbolt snapshot \
             restore --skip-hash-check --data-dir NEW {}",
            wal.display(),
            quoted(&db)
        ));
    }
    if !db.try_exists().map_err(|error| io_error_text(&db, &error))? {
        return Err(format!(
            "data directory {shown} belongs to etcd, but {} is missing; restore the directory from \
             a copy or from a snapshot. {}",
            db.display(),
            advice_for_cluster()
        ));
    }
    Ok(Source { member_dir, wal_dir: wal, wal: place, max_learners: MAX_LEARNERS_DEFAULT })
}

/// etcd's segments in `wal_dir`.
fn segments(wal_dir: &Path) -> Result<Vec<PathBuf>, String> {
    let names = Listing::of(wal_dir)?.names.into_iter();
    Ok(names.filter(|name| is_etcd_segment(name)).map(|name| wal_dir.join(name)).collect())
}

/// Takes etcd's lock on each of its segments in `wal_dir`.
///
/// # Errors
/// As `lock`.
pub fn lock_segments(wal_dir: &Path) -> Result<Locks, String> {
    let lock = |path: &PathBuf| lock_segment(path).map_err(|error| refusal(path, &error));
    Ok(Locks { _files: segments(wal_dir)?.iter().map(lock).collect::<Result<_, _>>()? })
}

/// Takes `flock` on the bbolt file, and then a record lock on each segment, in etcd's order. The
/// second kind also detects an etcd that is just replacing its bbolt file.
///
/// # Errors
/// Another process holds one of the locks, or a file cannot be opened.
pub fn lock(source: &Source) -> Result<Locks, String> {
    let until = Instant::now() + LOCK_TIME_MAX;
    loop {
        let db = source.member_dir.join(DB);
        let locked = segments(&source.wal_dir)?.into_iter().map(|path| (lock_segment(&path), path));
        let all = std::iter::once((lock_db(&db), db)).chain(locked);
        let all = all.map(|(file, path)| file.map_err(|error| (error, path)));
        match all.collect::<Result<Vec<File>, _>>() {
            Ok(files) => return Ok(Locks { _files: files }),
            // Retry on `NotFound` too, because a running etcd deletes old segments.
            Err((error, _))
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotFound)
                    && Instant::now() < until =>
            {
                std::thread::sleep(LOCK_PAUSE);
            }
            Err((error, path)) => return Err(refusal(&path, &error)),
        }
    }
}

/// Whether another process holds the lock of the bbolt file.
pub fn is_database_locked(source: &Source) -> bool {
    lock_db(&source.member_dir.join(DB)).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn lock_db(path: &Path) -> io::Result<File> {
    // NFS grants an exclusive lock only on a file that is open for writing.
    let writable = OpenOptions::new().read(true).write(true).open(path);
    let file = writable.or_else(|_| File::open(path))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(file)
}

fn lock_segment(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    process::lock_records(&file)?;
    Ok(file)
}

fn refusal(path: &Path, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock => format!(
            "{} is locked: etcd or another conversion is still running here; stop it first. Find \
             it with: fuser -v {}",
            path.display(),
            quoted(path)
        ),
        ErrorKind::PermissionDenied => format!(
            "{}: permission denied; run as the user of etcd, or give its files to this user with \
             chown -R",
            path.display()
        ),
        _ => io_error_text(path, error),
    }
}
