//! The private directories of a throw-away store.
//!
//! Even a store in memory keeps a few small files with its identity, and a start syncs them about
//! twenty times. On a disk that takes longer than the rest of the start, so these files go into a
//! second directory in `/dev/shm` if possible.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use ringbolt_io::{error_text, process};
use serde::{Deserialize, Serialize};

use super::limits::SHARED_MEMORY_FREE_BYTES_MIN;
use crate::config::limits::SOCKET_PATH_BYTES_MAX;

const SOCKET: &str = "etcd.sock";
const CONTROL_SOCKET: &str = "dev.sock";
const NAME_PREFIX: &str = "ringbolt-";
const DATA: &str = "data";
const SHARED_MEMORY: &str = "/dev/shm";

/// The directories that this `ringbolt dev` has created.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Directories {
    temporary: Directory,
    in_memory: Option<Directory>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Directory {
    path: PathBuf,
    /// The directory's device and inode, which distinguish it from anything that later takes its
    /// name.
    identity: (u64, u64),
}

impl Directories {
    /// Creates the directories. The socket's is in `TMPDIR`, or in `/tmp` if the path would be too
    /// long for a socket or need escaping in a URL.
    ///
    /// # Errors
    /// The cause and the next step.
    pub fn create() -> Result<Directories, String> {
        let name = format!("{NAME_PREFIX}{:010x}", process::seed() >> 24);
        let preferred = std::path::absolute(std::env::temp_dir()).map(|it| it.join(&name));
        let path = preferred.ok().filter(|path| suits_a_url(&path.join(SOCKET)));
        let path = path.unwrap_or_else(|| Path::new("/tmp").join(&name));
        let temporary = Directory::create(path.clone()).map_err(|error| {
            let step = "set TMPDIR to a writable directory with a short path";
            format!("cannot create {}: {}; {step}", path.display(), error_text(&error))
        })?;
        let has_room = rustix::fs::statvfs(SHARED_MEMORY).is_ok_and(|it| {
            it.f_bavail.saturating_mul(it.f_frsize) >= SHARED_MEMORY_FREE_BYTES_MIN
        });
        let in_memory = has_room.then(|| Path::new(SHARED_MEMORY).join(name));
        Ok(Directories {
            temporary,
            in_memory: in_memory.and_then(|it| Directory::create(it).ok()),
        })
    }

    /// The URL of the store's socket.
    #[must_use]
    pub fn socket_url(&self) -> String {
        format!("unix://{}", self.temporary.path.join(SOCKET).display())
    }

    /// The store's data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.in_memory.as_ref().unwrap_or(&self.temporary).path.join(DATA)
    }

    /// Removes the store's files, and each directory that contains no other files.
    ///
    /// # Errors
    /// What stays behind, and why.
    pub fn remove(&self) -> Result<(), String> {
        let in_memory = self.in_memory.as_ref().map_or(Ok(()), |it| it.remove(&[DATA]));
        let mut own = vec![SOCKET, CONTROL_SOCKET];
        own.extend(self.in_memory.is_none().then_some(DATA));
        self.temporary.remove(&own).and(in_memory)
    }
}

/// The control socket beside `socket`, if that has the path of a throw-away store's socket.
pub fn control_socket(socket: &Path) -> Option<PathBuf> {
    let is_in_ours = socket.parent()?.file_name()?.to_str()?.starts_with(NAME_PREFIX);
    (is_in_ours && socket.ends_with(SOCKET)).then(|| socket.with_file_name(CONTROL_SOCKET))
}

impl Directory {
    /// Creates the directory. This fails if the name exists, so success proves that the directory
    /// is ours.
    fn create(path: PathBuf) -> io::Result<Directory> {
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Directory { identity: identity(&path)?, path })
    }

    fn remove(&self, own_entries: &[&str]) -> Result<(), String> {
        if identity(&self.path).ok() != Some(self.identity) {
            return Ok(());
        }
        for path in own_entries.iter().map(|name| self.path.join(name)) {
            let _reported_below = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
        }
        match fs::remove_dir(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(format!("{} stays: {}", self.path.display(), error_text(&error)))
            }
            _ => Ok(()),
        }
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

/// Whether a socket can have this path, and no client or shell needs it escaped in a list of URLs.
fn suits_a_url(socket: &Path) -> bool {
    let bytes = socket.as_os_str().as_encoded_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-+".contains(byte);
    bytes.len() <= SOCKET_PATH_BYTES_MAX && bytes.iter().all(is_plain)
}
