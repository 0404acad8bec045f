//! Opens what the user has named as a snapshot, and gives a plain bbolt file to read.

use std::fmt::{self, Display};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::bbolt::read::Layout;
use ringbolt_io::error_text;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::unpack::{self, Format, SIGNATURE_BYTES, Scratch};
use crate::disk::etcd_db::EtcdFile;
use crate::limits::SNAPSHOT_LOCK_POLL_INTERVAL;

/// A snapshot as the command line names it.
#[derive(Debug)]
pub(super) struct Input {
    /// `-` is standard input.
    pub(super) path: PathBuf,
    /// How long to wait for the file's lock; `None` is without end.
    pub(super) lock_wait: Option<Duration>,
}

impl Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_stdin() { f.write_str("standard input") } else { self.path.display().fmt(f) }
    }
}

impl Input {
    /// An input that is refused at once if it is locked.
    pub(super) fn without_waiting(path: &Path) -> Input {
        Input { path: path.into(), lock_wait: Some(Duration::ZERO) }
    }

    /// Returns a bbolt file that has all its pages. Input that is compressed or cannot seek goes
    /// into an unnamed file in `scratch` first.
    pub(super) fn open(&self, scratch: Scratch<'_>) -> Result<EtcdFile, String> {
        let unreadable = |error: io::Error| format!("cannot read it: {}", error_text(&error));
        let opened = match self.is_stdin() {
            true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
            false => File::open(&self.path),
        };
        let mut file = opened.map_err(unreadable)?;
        let metadata = file.metadata().map_err(unreadable)?;
        if metadata.is_dir() {
            return Err("it is a directory; name a snapshot file, or start Ringbolt on etcd's \
                        data directory, which converts it"
                .to_owned());
        }
        let can_seek = metadata.is_file() && file.stream_position().is_ok_and(|at| at == 0);
        let mut start = Vec::new();
        (&file).take(SIGNATURE_BYTES).read_to_end(&mut start).map_err(unreadable)?;
        let plain = match (Format::of(&start), can_seek) {
            (Format::Plain, true) => self.lock(file)?,
            (Format::Zip, true) => unpack::unzip(file, scratch)?,
            (format, _) => unpack::stream(format, &mut start.as_slice().chain(file), scratch)?,
        };
        let plain = EtcdFile::new(plain).map_err(unreadable)?;
        let layout = Layout::read(&plain).map_err(|error| unpack::explain(&start, error))?;
        layout.check_complete(plain.size())?;
        Ok(plain)
    }

    fn is_stdin(&self) -> bool {
        self.path == Path::new("-")
    }

    /// Takes bbolt's shared lock. A running etcd holds the exclusive one, and reuses pages while
    /// they are being read.
    fn lock(&self, file: File) -> Result<File, String> {
        // A file system without locks cannot hold the database of a running etcd.
        let is_held = || flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::AGAIN);
        let started = Instant::now();
        if is_held() {
            super::warn(format_args!("{self}: waiting for the lock that another process holds"));
        }
        while is_held() {
            if self.lock_wait.is_some_and(|wait| started.elapsed() >= wait) {
                return Err("it is locked, probably by a running etcd; stop that, or take a \
                            snapshot with `etcdctl snapshot save`"
                    .to_owned());
            }
            std::thread::sleep(SNAPSHOT_LOCK_POLL_INTERVAL);
        }
        Ok(file)
    }
}
