//! What happens to ordinary writes while the disk is short of space.
//!
//! Most shortages end with the next checkpoint, so writes first wait for up to `SPACE_WAIT_MAX`.
//! After that they are refused at once, until there is space again. The first refusal and the end
//! of the refusals are logged.

use std::path::Path;

use ringbolt_io::MonoTime;

use crate::limits::SPACE_WAIT_MAX;

/// Whether the disk can take an ordinary write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// The write may be appended.
    Available,
    /// The write must wait for a checkpoint or for the removal of unused files.
    Awaited,
    /// The write must be refused.
    Exhausted,
}

/// The current shortage of disk space, if there is one.
#[derive(Default)]
pub(super) struct Shortage {
    since: Option<MonoTime>,
    refused: u64,
}

impl Shortage {
    /// Whether a shortage has begun or a write was refused, and `end` has not been called since.
    pub fn is_open(&self) -> bool {
        self.since.is_some() || self.has_refused()
    }

    /// Whether a write was refused, and `end` has not been called since.
    pub fn has_refused(&self) -> bool {
        self.refused > 0
    }

    /// The verdict on a write that finds no space at `now`.
    pub fn judge(&mut self, now: MonoTime) -> Space {
        let since = *self.since.get_or_insert(now);
        if now.since(since) < SPACE_WAIT_MAX { Space::Awaited } else { Space::Exhausted }
    }

    /// Counts a refused write. `cause` says what the disk that holds `directory` lacks space for.
    pub fn count_refusal(&mut self, directory: &Path, cause: &str) {
        self.refused += 1;
        if self.refused == 1 {
            tracing::warn!(
                directory = %directory.display(),
                cause,
                "refusing writes for lack of disk space; free some, or delete keys and compact"
            );
        }
    }

    /// Counts a write that was refused because creating a file gives `error`, on a disk with room.
    pub fn count_fault(&mut self, error: &str) {
        self.refused += 1;
        if self.refused == 1 {
            tracing::warn!(
                error,
                "refusing writes because a file cannot be created; check the data and WAL \
                 directories, their permissions and the limits of the process"
            );
        }
    }

    /// There is space again.
    pub fn end(&mut self) {
        let refused = std::mem::take(self).refused;
        if refused > 0 {
            tracing::info!("refused-writes" = refused, "disk space is available; accepting writes");
        }
    }
}
