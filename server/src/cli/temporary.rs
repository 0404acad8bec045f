//! The room for the temporary files of the subcommands and of `ringbolt-admin`.

use std::fs::File;

use ringbolt_io::process;

/// The free space of the file's file system; `None` if that reports no size, as ramfs does.
#[must_use]
pub fn free_bytes(file: &File) -> Option<u64> {
    let space = rustix::fs::fstatvfs(file).ok().filter(|space| space.f_blocks > 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}

/// The memory that this process can still take: what the machine has available without swapping,
/// or what the process has left of its control group's limit. `None` if neither can be read.
#[must_use]
pub fn free_memory_bytes() -> Option<u64> {
    let used = process::anonymous_memory_bytes();
    let unused = process::memory_bytes().map(|limit| limit.saturating_sub(used));
    process::available_memory_bytes().into_iter().chain(unused).min()
}
