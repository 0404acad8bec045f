//! What is known about each type of file system.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Stat, StatFs, major, minor};

use crate::disk::FileSystemKind;

/// The magic number of ext2, ext3 and ext4.
const EXT4: u64 = 0xef53;
const XFS: u64 = 0x5846_5342;
/// The magic number of every FUSE file system, and of virtiofs.
const FUSE: u64 = 0x6573_5546;

/// The file systems that are reported by name, by their statfs(2) magic number, and whether they
/// copy on write. Source: linux/magic.h and the file systems' own headers.
const KINDS: [(u64, &str, bool); 13] = [
    (EXT4, "ext4", false),
    (XFS, "xfs", false),
    (0x9123_683e, "btrfs", true),
    (0x2fc1_2fc1, "zfs", true),
    (0xca45_1a4e, "bcachefs", true),
    (0x3434, "nilfs2", true),
    (0xf2f5_2010, "f2fs", true),
    (0x794c_7630, "overlayfs", false),
    (0x0102_1994, "tmpfs", false),
    (FUSE, "fuse", false),
    (0x6969, "nfs", false),
    (0xff53_4d42, "cifs", false),
    (0xfe53_4d42, "cifs", false),
];

/// The type of the file system that holds `path`.
pub(super) fn kind_of(path: &Path) -> io::Result<FileSystemKind> {
    let magic = magic(&rustix::fs::statfs(path)?);
    let known = KINDS.iter().find(|(number, ..)| *number == magic);
    let (_, name, copies_on_write) = known.copied().unwrap_or((0, "another", false));
    Ok(FileSystemKind { name, copies_on_write, mount: mount_instance(path).unwrap_or(0) })
}

/// Whether a direct write with RWF_DSYNC to this file is known to be durable when it completes.
/// Add a file system only together with power-cut tests on it.
pub(super) fn honours_dsync(fd: &OwnedFd, status: &Stat) -> bool {
    is_ext4_or_xfs(fd, status)
}

/// Whether this file is known to keep its inode number while it is open. On FUSE and CIFS, a file
/// can get another number without having changed.
pub(super) fn keeps_inode_number(fd: impl AsFd, status: &Stat) -> bool {
    is_ext4_or_xfs(fd, status)
}

fn is_ext4_or_xfs(fd: impl AsFd, status: &Stat) -> bool {
    // 9p reports the type of its server's file system, but it has no block device.
    let has_block_device = major(status.st_dev) != 0;
    has_block_device && rustix::fs::fstatfs(fd).is_ok_and(|it| matches!(magic(&it), EXT4 | XFS))
}

/// Whether `path` is on XFS.
pub(super) fn is_xfs(path: &Path) -> io::Result<bool> {
    Ok(magic(&rustix::fs::statfs(path)?) == XFS)
}

/// Whether `path` exists on a FUSE file system.
pub(super) fn is_fuse(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|status| magic(&status) == FUSE)
}

fn magic(status: &StatFs) -> u64 {
    // `f_type` is signed on some architectures, and magic numbers have 32 bits.
    u64::from_le_bytes(status.f_type.to_le_bytes()) & 0xffff_ffff
}

/// Returns a number that identifies the current mount of the device that holds `path`: the inode
/// number of the file system's directory in sysfs, which the kernel creates anew at each mount.
/// Unlike a mount id, it is the same in all containers and bind mounts.
fn mount_instance(path: &Path) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    let (major, minor) = (major(device), minor(device));
    let block = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let name = block.file_name()?;
    let directory = |kind| fs::metadata(Path::new("/sys/fs").join(kind).join(name)).ok();
    ["ext4", "xfs", "f2fs"].into_iter().find_map(directory).map(|found| found.ino())
}
