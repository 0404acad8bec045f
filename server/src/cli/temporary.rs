//! Temporary files of the subcommands and of `ringbolt-admin`.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ringbolt_io::process;
use rustix::fs::{Mode, OFlags};

/// Creates a file without a name, which vanishes with the process.
///
/// # Errors
/// `directory` is missing or cannot be written.
pub fn unnamed_file(directory: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let unnamed = rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR).map(File::from);
    // Some file systems, such as NFS, have no O_TMPFILE.
    unnamed.or_else(|_| {
        let path = directory.join(format!("snapshot-{:016x}.tmp", process::seed()));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(&path).map(|()| file)
    })
}

/// The free space of the file's file system; `None` if that reports no size, as ramfs does.
#[must_use]
pub fn free_bytes(file: &File) -> Option<u64> {
    let space = rustix::fs::fstatvfs(file).ok().filter(|space| space.f_blocks > 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}
