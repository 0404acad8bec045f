//! Keeps two servers out of one directory, where they would overwrite each other's files. If
//! another process has the lock, this module also finds out which one, so that the operator can be
//! told.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use procfs::process::Process;
use procfs::{Lock, LockType};
use ringbolt_io::process;
use rustix::fs::{major, minor};

use super::limits::LOCK_TIME_MAX;
use super::migration;
use crate::log;
use crate::process::fatal::io_error_text;

/// The lock of a data directory, while another process holds it.
pub struct Occupied {
    marker: File,
    /// The refusal of a start that does not wait any longer.
    pub refusal: String,
}

impl Occupied {
    /// Returns the lock of the store in `data_dir` if another process holds it, and logs that.
    #[must_use]
    pub fn find(data_dir: &Path) -> Option<Occupied> {
        let path = migration::locate(data_dir).marker;
        // NFS grants an exclusive lock only on a file that is open for writing.
        let marker = File::options().read(true).write(true).open(&path).ok()?;
        let occupied = Occupied { marker, refusal: String::new() };
        if occupied.is_free() {
            return None;
        }
        Some(Occupied { refusal: announce(&path, &data_dir_in_use(data_dir)), ..occupied })
    }

    /// Whether the other process has given the lock up. Any other error is for `take` to report.
    #[must_use]
    pub fn is_free(&self) -> bool {
        let is_held = matches!(self.marker.try_lock(), Err(TryLockError::WouldBlock));
        let _closing_unlocks_too = self.marker.unlock();
        !is_held
    }
}

/// The refusal of a data directory that another process has locked.
pub(super) fn data_dir_in_use(data_dir: &Path) -> String {
    format!(
        "data directory {} is in use by another process; stop that, or start with another \
         --data-dir",
        data_dir.display()
    )
}

/// Locks the file `path` until this process exits. If another process holds the lock, this says so
/// at once, and fails with `refusal` unless that process exits within `LOCK_TIME_MAX`.
pub(super) fn take(path: &Path, refusal: &str) -> Result<(), String> {
    let try_for = |time| match process::lock_until_exit(path, time) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(format!("lock {}", io_error_text(path, &error))),
        Ok(()) => Ok(true),
    };
    if try_for(Duration::ZERO)? {
        return Ok(());
    }
    let refusal = announce(path, refusal);
    if try_for(LOCK_TIME_MAX)? { Ok(()) } else { Err(refusal) }
}

/// Logs that the lock on `path` is held. Returns `refusal`, with the holder if that is known.
fn announce(path: &Path, refusal: &str) -> String {
    let holder = holder(path);
    let mut fields = vec![("lock", path.display().to_string().into())];
    fields.extend(holder.as_deref().map(|holder| ("held-by", holder.into())));
    log::warn("the directory is in use by another process; waiting for it to exit", fields);
    holder.map_or(refusal.to_owned(), |holder| format!("{refusal}. It is locked by {holder}"))
}

/// The process that holds the lock on `path`. One in another container or on another host is not
/// visible.
fn holder(path: &Path) -> Option<String> {
    let file = path.metadata().ok()?;
    let wanted = (LockType::FLock, major(file.dev()), minor(file.dev()), file.ino());
    let is_wanted = |it: &Lock| (it.lock_type.clone(), it.devmaj, it.devmin, it.inode) == wanted;
    let pid = procfs::locks().ok()?.into_iter().find(is_wanted)?.pid?;
    Some(format!("process {pid} ({})", Process::new(pid).ok()?.stat().ok()?.comm))
}
