//! Finds etcd's files, and locks them so that no etcd uses them meanwhile.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Instant;

use ringbolt_io::process;
use rustix::fs::{FlockOperation, flock};

use super::limits::{LOCK_PAUSE, LOCK_TIME_MAX};
use super::source::Source;
use crate::data_dir::etcd::{self, DB, KEPT, MEMBER};
use crate::data_dir::pairing::{Listing, is_etcd_segment};
use crate::fatal::{io_error_text, quoted};

/// etcd's default for `--max-learners`.
const MAX_LEARNERS_DEFAULT: usize = 1;

/// The locks that etcd holds while it runs. They end when this is dropped.
pub struct Locks {
    _files: Vec<File>,
}

/// Finds etcd's files in `data_dir`, set aside or not. `wal_dir` is etcd's `--wal-dir`.
///
/// # Errors
/// The bbolt file or the WAL is missing.
pub fn locate(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Source, String> {
    etcd::refuse_two_folders(data_dir)?;
    let member_dir = data_dir.join(if etcd::is_kept(data_dir) { KEPT } else { MEMBER });
    let inner = member_dir.join("wal");
    let wal = wal_dir.map_or(inner.clone(), |given| {
        etcd::below_member(data_dir, given).map_or(given.into(), |rest| member_dir.join(rest))
    });
    let (shown, db) = (data_dir.display(), member_dir.join(DB));
    if !Listing::of(&wal)?.has_etcd_wal() {
        let next = match wal_dir {
            None => "give the --wal-dir that etcd had",
            Some(_) if Listing::of(&inner)?.has_etcd_wal() => {
                "mount that disk, or leave out --wal-dir if etcd ran without it"
            }
            Some(_) => "mount that disk, or correct --wal-dir",
        };
        return Err(format!(
            "data directory {shown} belongs to etcd, but {} has no WAL of etcd; {next}. If the WAL \
             is lost, make a new data directory with: ringbolt snapshot restore --skip-hash-check \
             --data-dir NEW {}",
            wal.display(),
            quoted(&db)
        ));
    }
    if !db.try_exists().map_err(|error| io_error_text(&db, &error))? {
        return Err(format!(
            "data directory {shown} belongs to etcd, but {} is missing; restore the directory from \
             a copy or from a snapshot",
            db.display()
        ));
    }
    Ok(Source { member_dir, wal_dir: wal, max_learners: MAX_LEARNERS_DEFAULT })
}

/// etcd's WAL segments.
///
/// # Errors
/// The directory cannot be listed.
pub fn segments(source: &Source) -> Result<Vec<PathBuf>, String> {
    let names = Listing::of(&source.wal_dir)?.names.into_iter();
    Ok(names.filter(|name| is_etcd_segment(name)).map(|name| source.wal_dir.join(name)).collect())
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
        let locked = segments(source)?.into_iter().map(|path| (lock_segment(&path), path));
        let all = std::iter::once((lock_db(&db), db)).chain(locked);
        let all = all.map(|(file, path)| file.map_err(|error| (error, path)));
        match all.collect::<Result<Vec<File>, _>>() {
            Ok(files) => return Ok(Locks { _files: files }),
            // A running etcd deletes old segments.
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
