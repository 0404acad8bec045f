//! File tests: direct and buffered I/O, durable writes, short reads, ENOSPC, locks and directories.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use super::{on_each_driver, temporary_directory};
use crate::buffer::AlignedBuffer;
use crate::bulk::{BulkWriter, read_all};
use crate::disk::{Durability, OpenFlags};
use crate::limits::{BULK_CHUNK_BYTES, DIRECT_ALIGN_BYTES};

const BLOCK: usize = DIRECT_ALIGN_BYTES;
const FRESH: OpenFlags = OpenFlags { create: true, exclusive: true, write: true, direct: true };

fn filled(len: usize, byte: u8) -> AlignedBuffer {
    let mut buffer = AlignedBuffer::zeroed(len);
    buffer.fill(byte);
    buffer
}

/// Writes a file of `size` zeros with a `BulkWriter`, and discards the file if a write fails.
pub(super) async fn write_zeros(io: &crate::Io, target: &Path, size: usize) -> std::io::Result<()> {
    let mut writer = BulkWriter::create(io, target).await?;
    if let Err(error) = writer.write(&vec![0; size]).await {
        writer.discard().await?;
        return Err(error);
    }
    writer.finish().await.map(drop)
}

/// Four concurrent durable direct writes can all be read back, in whatever order they complete.
#[test]
fn durable_direct_writes_overlap_and_read_back() {
    on_each_driver(|io, directory| async move {
        let file = io.disk().open(&directory.join("log"), FRESH).await.unwrap();
        assert_eq!(file.size_at_open(), 0);
        let writes: Vec<_> = (0u8..4)
            .map(|number| {
                let offset = u64::from(number) * BLOCK as u64;
                file.write_at(filled(BLOCK, number + 1), offset, Durability::Disk)
            })
            .collect();
        for write in writes {
            write.await.0.unwrap();
        }
        file.sync().await.unwrap();
        let (count, buffer) = file.read_at(AlignedBuffer::zeroed(4 * BLOCK), 0).await;
        assert_eq!(count.unwrap(), 4 * BLOCK);
        for (block, number) in buffer.chunks(BLOCK).zip(1u8..) {
            assert!(block.iter().all(|byte| *byte == number));
        }
    });
}

/// A read across the end of the file is short, and a read beyond the end returns 0 bytes.
#[test]
fn reads_are_short_at_the_end() {
    on_each_driver(|io, directory| async move {
        let file = io.disk().open(&directory.join("f"), FRESH).await.unwrap();
        file.write_at(filled(2 * BLOCK, 7), 0, Durability::System).await.0.unwrap();
        file.truncate(BLOCK as u64 + 10).await.unwrap();
        let (count, _) = file.read_at(AlignedBuffer::zeroed(8 * BLOCK), 0).await;
        assert_eq!(count.unwrap(), BLOCK + 10);
        let (count, _) = file.read_at(AlignedBuffer::zeroed(BLOCK), 2 * BLOCK as u64).await;
        assert_eq!(count.unwrap(), 0);
        assert_eq!(io.disk().size(&directory.join("f")).await.unwrap(), Some(BLOCK as u64 + 10));
        assert_eq!(io.disk().size(&directory.join("none")).await.unwrap(), None);
    });
}

/// A buffered file accepts unaligned writes, and dropping the future does not cancel the write.
#[test]
fn a_write_completes_after_its_future_is_dropped() {
    on_each_driver(|io, directory| async move {
        let path = directory.join("f");
        let file = io.disk().open(&path, OpenFlags::CREATE).await.unwrap();
        assert!(!file.is_direct());
        drop(file.write_at(filled(5000, 3), 0, Durability::Disk));
        drop(file);
        loop {
            let file = io.disk().open(&path, OpenFlags::READ).await.unwrap();
            let (count, buffer) = file.read_at(AlignedBuffer::zeroed(6000), 0).await;
            if count.unwrap() == 5000 {
                assert!(buffer[..5000].iter().all(|byte| *byte == 3));
                break;
            }
        }
    });
}

/// OS errors reach the task with their kind and errno intact.
#[test]
fn errors_keep_their_numbers() {
    on_each_driver(|io, directory| async move {
        let disk = io.disk();
        let missing = directory.join("missing");
        let error = disk.open(&missing, OpenFlags::WAL).await.err().unwrap();
        assert_eq!(error.raw_os_error(), Some(libc::ENOENT));
        let error = disk.open(&directory, OpenFlags::WAL).await.err().unwrap();
        assert_eq!(error.raw_os_error(), Some(libc::EISDIR));
        let file = disk.open(&directory.join("f"), FRESH).await.unwrap();
        let error = disk.open(&directory.join("f"), FRESH).await.err().unwrap();
        assert_eq!(error.raw_os_error(), Some(libc::EEXIST));
        let reader = disk.open(&directory.join("f"), OpenFlags::READ).await.unwrap();
        let (result, _) = reader.write_at(filled(BLOCK, 1), 0, Durability::Disk).await;
        assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::EBADF));
        if file.is_direct() {
            let (result, _) = file.write_at(filled(100, 1), 0, Durability::Disk).await;
            assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::EINVAL));
        }
        assert_eq!(disk.remove(&missing).await.unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(disk.read_dir(&missing).await.unwrap_err().kind(), ErrorKind::NotFound);
    });
}

/// Files can be created, listed in sorted order, renamed and removed, and free space is reported.
#[test]
fn names_and_space() {
    on_each_driver(|io, directory| async move {
        let disk = io.disk();
        let deep = directory.join("a/b/c");
        disk.create_dir_all(&deep).await.unwrap();
        disk.create_dir_all(&deep).await.unwrap();
        for name in ["two", "one", "three"] {
            disk.open(&deep.join(name), OpenFlags::CREATE).await.unwrap();
        }
        assert_eq!(disk.read_dir(&deep).await.unwrap(), ["one", "three", "two"]);
        disk.rename(&deep.join("one"), &deep.join("two")).await.unwrap();
        disk.remove(&deep.join("three")).await.unwrap();
        disk.sync_dir(&deep).await.unwrap();
        assert_eq!(disk.read_dir(&deep).await.unwrap(), ["two"]);
        assert!(disk.free_bytes(&deep).await.unwrap() > 0);
    });
}

/// A lock is exclusive until its file is closed.
#[test]
fn locks_exclude_until_closed() {
    on_each_driver(|io, directory| async move {
        let path = directory.join("lock");
        let first = io.disk().open(&path, OpenFlags::CREATE).await.unwrap();
        first.lock().await.unwrap();
        let second = io.disk().open(&path, OpenFlags::CREATE).await.unwrap();
        assert_eq!(second.lock().await.unwrap_err().kind(), ErrorKind::WouldBlock);
        drop(first);
        // A child process of another test can share the descriptor between fork and exec.
        for _ in 0..5000 {
            if second.lock().await.is_ok() {
                return;
            }
            io.sleep(Duration::from_millis(1)).await;
        }
        panic!("still locked");
    });
}

/// A bulk file appears under its final name only after `finish` and reads back intact. A discarded
/// one leaves nothing behind.
#[test]
fn bulk_files_round_trip() {
    on_each_driver(|io, directory| async move {
        let target = directory.join("7.checkpoint");
        let bytes: Vec<u8> = (0u32..900_001).map(|number| (number % 251) as u8).collect();
        let mut writer = BulkWriter::create(&io, &target).await.unwrap();
        for part in bytes.chunks(70_001) {
            writer.write(part).await.unwrap();
        }
        assert_eq!(io.disk().size(&target).await.unwrap(), None);
        assert_eq!(writer.finish().await.unwrap(), bytes.len() as u64);
        assert_eq!(io.disk().read_dir(&directory).await.unwrap(), ["7.checkpoint"]);

        assert!(read_all(&io, &target).await.unwrap() == bytes);

        let mut writer = BulkWriter::create(&io, &directory.join("8.checkpoint")).await.unwrap();
        writer.write(&bytes).await.unwrap();
        writer.discard().await.unwrap();
        assert_eq!(io.disk().read_dir(&directory).await.unwrap(), ["7.checkpoint"]);
    });
}

/// A dropped bulk writer leaves only its partial file, which the next one replaces.
#[test]
fn bulk_jobs_end_half_way() {
    on_each_driver(|io, directory| async move {
        let target = directory.join("9.checkpoint");
        let bytes = vec![5u8; 10 * BULK_CHUNK_BYTES];
        let mut writer = BulkWriter::create(&io, &target).await.unwrap();
        writer.write(&bytes).await.unwrap();
        drop(writer);
        assert_eq!(io.disk().read_dir(&directory).await.unwrap(), ["9.checkpoint.partial"]);
        let mut writer = BulkWriter::create(&io, &target).await.unwrap();
        writer.write(&bytes).await.unwrap();
        writer.finish().await.unwrap();
        assert!(read_all(&io, &target).await.unwrap() == bytes);
        let missing = read_all(&io, &directory.join("none")).await.err().unwrap();
        assert_eq!(missing.raw_os_error(), Some(libc::ENOENT));
    });
}

/// A bulk file has exactly the written bytes and replaces an existing file.
#[test]
fn a_bulk_file_is_exact() {
    on_each_driver(|io, directory| async move {
        let target = directory.join("0001.wal");
        std::fs::write(&target, [1u8; 10]).unwrap();
        let size = 3 * BULK_CHUNK_BYTES as u64 + BLOCK as u64;
        write_zeros(&io, &target, 3 * BULK_CHUNK_BYTES + BLOCK).await.unwrap();
        let content = std::fs::read(&target).unwrap();
        assert_eq!(content.len() as u64, size);
        assert!(content.iter().all(|byte| *byte == 0));
    });
}

/// A small private tmpfs. `mount` returns `None` if the test is not allowed to mount.
struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    fn mount(bytes: &str) -> Option<Tmpfs> {
        let directory = temporary_directory();
        let options = format!("size={bytes}");
        let mounted = std::process::Command::new("mount")
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(directory.path())
            .status();
        mounted.is_ok_and(|status| status.success()).then_some(Tmpfs(directory))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

/// A full disk yields `StorageFull` for a write that fits partly, a write that does not fit at all,
/// and a bulk job. Existing data stays readable.
#[test]
fn a_full_disk_is_storage_full() {
    if Tmpfs::mount("1m").is_none() {
        return ringbolt_test_support::skip::report_needs_root("mounting a tmpfs");
    }
    on_each_driver(|io, _| async move {
        let mount = Tmpfs::mount("1m").unwrap();
        let file = io.disk().open(&mount.path().join("f"), FRESH).await.unwrap();
        let (result, _) = file.write_at(filled(1 << 19, 1), 0, Durability::Disk).await;
        result.unwrap();
        let (result, _) = file.write_at(filled(1 << 20, 2), 1 << 19, Durability::Disk).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::StorageFull);
        let (result, _) = file.write_at(filled(BLOCK, 2), 4 << 20, Durability::Disk).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::StorageFull);
        let error = write_zeros(&io, &mount.path().join("z"), 8 << 20).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        assert_eq!(io.disk().read_dir(mount.path()).await.unwrap(), ["f"]);
        let mut writer = BulkWriter::create(&io, &mount.path().join("c")).await.unwrap();
        let error = loop {
            if let Err(error) = writer.write(&[1; 1 << 16]).await {
                break error;
            }
        };
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        while writer.write(&[1; 1 << 16]).await.is_ok() {}
        writer.discard().await.unwrap();
        assert_eq!(io.disk().read_dir(mount.path()).await.unwrap(), ["f"]);
        let (count, _) = file.read_at(AlignedBuffer::zeroed(1 << 19), 0).await;
        assert_eq!(count.unwrap(), 1 << 19);
        drop(file);
    });
}

/// A file system that reports a size of 0 is not full. The test uses procfs, which behaves like
/// ramfs here and needs no mount.
#[test]
fn a_size_of_zero_is_unknown_not_full() {
    on_each_driver(|io, directory| async move {
        let unknown = crate::limits::FREE_BYTES_UNKNOWN;
        assert_eq!(rustix::fs::statvfs("/proc").unwrap().f_blocks, 0);
        assert_eq!(io.disk().free_bytes("/proc".as_ref()).await.unwrap(), unknown);
        let has_size = rustix::fs::statvfs(&*directory).unwrap().f_blocks > 0;
        assert_eq!(io.disk().free_bytes(&directory).await.unwrap() < unknown, has_size);
    });
}
