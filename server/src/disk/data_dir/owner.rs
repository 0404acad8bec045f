//! Keeps a command that runs as root from leaving files that the service cannot open.
//!
//! An operator restores or repairs a store with `sudo`, but the server runs as another user. So the
//! new files are given to the owner of the directory. That user may change the directory meanwhile,
//! so no link is followed, and only open files change their owner.

use std::ffi::CString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{CWD, Dir, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, openat};
use rustix::process::geteuid;

use super::limits::OWNED_DEPTH_MAX;
use crate::process::fatal::{io_error_text, quoted};

const FLAGS: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK);

/// A user other than root, with a group.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The user.
    pub uid: u32,
    gid: u32,
}

impl Owner {
    /// The owner of `path`, if this process is root's and that is another user.
    #[must_use]
    pub fn of(path: &Path) -> Option<Owner> {
        let found = path.metadata().ok().filter(|it| geteuid().is_root() && it.uid() != 0)?;
        Some(Owner { uid: found.uid(), gid: found.gid() })
    }

    /// Gives root's files and folders at and below `path` to this owner.
    ///
    /// # Errors
    /// The cause, and the command that does it.
    pub fn give_tree(self, path: &Path) -> Result<(), String> {
        self.give_to_depth(path, OWNED_DEPTH_MAX)
    }

    /// As [`Owner::give_tree`], for `path` alone.
    ///
    /// # Errors
    /// As [`Owner::give_tree`].
    pub fn give_folder(self, path: &Path) -> Result<(), String> {
        self.give_to_depth(path, 0)
    }

    fn give_to_depth(self, path: &Path, depth: usize) -> Result<(), String> {
        let opened = openat(CWD, path, FLAGS, Mode::empty()).map_err(io::Error::from);
        opened.and_then(|file| self.give(&file, depth)).map_err(|error| {
            let (cause, Owner { uid, gid }) = (io_error_text(path, &error), self);
            format!(
                "the files are written, but still root's: {cause}; run: chown -R {uid}:{gid} {}",
                quoted(path)
            )
        })
    }

    fn give(self, file: &OwnedFd, depth: usize) -> io::Result<()> {
        let status = fstat(file)?;
        let kind = FileType::from_raw_mode(status.st_mode);
        if kind == FileType::Directory && depth > 0 {
            for entry in Dir::read_from(file)? {
                let name = CString::from(entry?.file_name());
                if !matches!(name.to_bytes(), b"." | b"..")
                    && let Ok(inner) = openat(file, &name, FLAGS, Mode::empty())
                {
                    self.give(&inner, depth - 1)?;
                }
            }
        }
        // Skip a file with several hard links: it may be a link to one of root's files elsewhere.
        let is_plain =
            kind == FileType::Directory || (kind == FileType::RegularFile && status.st_nlink == 1);
        if status.st_uid == 0 && is_plain {
            fchown(file, Some(Uid::from_raw(self.uid)), Some(Gid::from_raw(self.gid)))?;
        }
        Ok(())
    }
}
