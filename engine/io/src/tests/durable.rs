//! Tests of how a write becomes durable. A seccomp filter makes `fdatasync` fail, which shows
//! whether a write depends on that call.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{MemfdFlags, OFlags};

use super::seccomp::refuse_call;
use super::{engines, on_driver};
use crate::buffer::AlignedBuffer;
use crate::disk::{Durability, OpenFlags};
use crate::limits::DIRECT_ALIGN_BYTES as BLOCK;
use crate::system::open_file::OpenFile;

/// A file on a file system that is neither ext4 nor xfs, and a path to it. It needs no mount.
fn file_in_memory() -> (OwnedFd, PathBuf) {
    let fd = rustix::fs::memfd_create("test", MemfdFlags::CLOEXEC).unwrap();
    let path = format!("/proc/self/fd/{}", fd.as_raw_fd());
    (fd, path.into())
}

/// Runs `test` on a new thread. `fdatasync` fails with EIO there, and on the threads it spawns.
fn with_failing_sync(test: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            refuse_call(libc::SYS_fdatasync, libc::EIO);
            test();
        });
    });
}

/// FUSE ignores RWF_DSYNC on a direct write, so an unknown file system must get an `fdatasync`.
#[test]
fn a_durable_write_on_an_unknown_file_system_waits_for_fdatasync() {
    for engine in engines() {
        let test = |io: crate::Io, _| async move {
            let (_fd, path) = file_in_memory();
            let file = io.disk().open(&path, OpenFlags::WAL).await.unwrap();
            assert!(!file.is_direct());
            file.write_at(AlignedBuffer::zeroed(BLOCK), 0, Durability::System).await.0.unwrap();
            let (result, _) =
                file.write_at(AlignedBuffer::zeroed(BLOCK), 0, Durability::Disk).await;
            assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::EIO));
        };
        with_failing_sync(|| on_driver(engine, test));
    }
}

/// ext4 and xfs use the fast path: a durable write is direct, and needs no second system call.
#[test]
fn a_durable_write_on_ext4_or_xfs_is_one_direct_write() {
    for engine in engines() {
        let test = |io: crate::Io, directory: std::rc::Rc<PathBuf>| async move {
            let path = directory.join("log");
            let how = OpenFlags { create: true, ..OpenFlags::WAL };
            let file = io.disk().open(&path, how).await.unwrap();
            let name = io.disk().file_system(&path).await.unwrap().name;
            assert_eq!(file.is_direct(), matches!(name, "ext4" | "xfs"), "on {name}");
            let (result, _) =
                file.write_at(AlignedBuffer::zeroed(BLOCK), 0, Durability::Disk).await;
            assert_eq!(result.is_ok(), file.is_direct(), "on {name}");
            let (again, _) = OpenFile::open(&path, how).unwrap();
            let flags = rustix::fs::fcntl_getfl(&again).unwrap();
            assert_eq!(flags.contains(OFlags::DIRECT), file.is_direct(), "on {name}");
        };
        with_failing_sync(|| on_driver(engine, test));
    }
}

/// Linux reports a failed writeback to only one `fdatasync`, which may be that of another write. So
/// after one failed sync, every later durable write of the file must fail too.
#[test]
fn after_a_failed_sync_no_write_of_that_file_is_durable() {
    let (_fd, path) = file_in_memory();
    let (file, _) = OpenFile::open(&path, OpenFlags::WAL).unwrap();
    file.write(b"first", 0, Durability::Disk).unwrap();
    with_failing_sync(|| drop(file.write(b"second", 5, Durability::Disk).unwrap_err()));
    let error = file.write(b"third", 11, Durability::Disk).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EIO));
}
