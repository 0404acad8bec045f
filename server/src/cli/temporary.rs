//! The room for the temporary files of the subcommands and of `ringbolt-admin`.

use std::fs::File;

/// The free space of the file's file system; `None` if that reports no size, as ramfs does.
#[must_use]
pub fn free_bytes(file: &File) -> Option<u64> {
    let space = rustix::fs::fstatvfs(file).ok().filter(|space| space.f_blocks > 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}
