//! Reads etcd's write-ahead log, and applies the entries that its database does not contain yet.
//!
//! ```text
//!   segments ──► Log::read ──► Log::plan ──► Plan::replay ──► state, uncommitted entries
//!                                 ▲               ▲
//!              database's index and members    database's state
//! ```
//!
//! * EL1: every entry that etcd may have acknowledged is either applied or handed on to Raft.
//! * EL2: only entries that are known to be committed are applied.
//! * EL3: an entry becomes the same command on every member, whatever each had applied.
//! * EL4: nothing is guessed. A directory whose outcome in etcd cannot be told is refused.
//!
//! The log is read twice, so that only the position of each entry stays in memory. `NewLog`
//! writes a log, for a member that goes back to etcd.

mod format;
mod plan;
mod replay;
mod scan;
mod snap;
mod undecidable;
mod write;

use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::error_text;

pub use crate::state::etcd::request::Settings;
pub use plan::{Database, Plan};
pub use replay::Replayed;
pub use scan::{Append, Log};
pub use write::{FIRST_SEGMENT, NewLog};

use super::ReadAt;
use crate::advice;

/// The error for damage to etcd's files, with the next step.
fn damaged(cause: &str) -> String {
    format!("{cause}; restore a single member from a copy or a snapshot. {}", advice::replace("ID"))
}

/// Opens a file for reading.
pub type Open<'a> = dyn Fn(&Path) -> io::Result<Box<dyn ReadAt + 'a>> + 'a;

/// The files of one etcd member.
#[derive(Clone, Copy)]
pub struct Files<'a> {
    /// The WAL directory.
    pub wal_dir: &'a Path,
    /// The names of the files in it, in any order. Those that are not segments are ignored.
    pub wal_names: &'a [String],
    /// The directory `member/snap`.
    pub snap_dir: &'a Path,
    /// Opens a file of either directory.
    pub open: &'a Open<'a>,
}

impl<'a> Files<'a> {
    /// The paths of the segments, oldest first.
    ///
    /// # Errors
    /// There is no segment, or one is missing between two others.
    pub fn segments(&self) -> Result<Vec<PathBuf>, String> {
        let numbered = self.wal_names.iter().filter_map(|name| Some((sequence(name)?, name)));
        let mut numbered: Vec<_> = numbered.collect();
        numbered.sort_unstable();
        let directory = self.wal_dir.display();
        if numbered.is_empty() {
            return Err(format!("{directory}: no WAL segment; pass the --wal-dir that etcd had"));
        }
        if let Some(pair) = numbered.windows(2).find(|pair| pair[1].0 - pair[0].0 != 1) {
            let (before, after) = (pair[0].1, pair[1].1);
            return Err(damaged(&format!(
                "{directory}: segment {after} is not the successor of {before}"
            )));
        }
        Ok(numbered.iter().map(|(_, name)| self.wal_dir.join(name)).collect())
    }

    fn open(&self, path: &Path) -> Result<Box<dyn ReadAt + 'a>, String> {
        (self.open)(path).map_err(|error| format!("{}: {}", path.display(), error_text(&error)))
    }
}

/// The first number of a name of the form `<sequence>-<first index>.wal`.
fn sequence(name: &str) -> Option<u64> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(index, 16).and(u64::from_str_radix(sequence, 16)).ok()
}

#[cfg(test)]
mod tests;
