//! Exports the whole state to a client, for a snapshot file or a backup, while writes go on.
//!
//! An export can take long, and a compaction must not free the versions that it has yet to read. So
//! it pins the revision that was compacted when it began. The pin delays only the removal of
//! history for *later* compactions. Even a series of overlapping exports therefore cannot delay a
//! removal for longer than the time limit of one export.
//!
//! ```text
//! begin_export ─► step, wait_for, step, … ─► dropped
//!                   ├─► TooSlow:  the client has stalled, or its pin has expired
//!                   └─► Replaced: a snapshot from the leader has replaced the state
//! ```

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::MonoTime;

use super::time_slice::TimeSlice;
use super::{Observation, Replica};
use crate::checkpoint::Header;
use crate::limits::{
    EXPORT_BYTES_PER_S_MIN, EXPORT_STALL_MAX, EXPORT_STEPS_PER_SLICE_MAX, EXPORTS_MAX,
    PIN_STALL_TIME,
};
use crate::mvcc::{ExportCursor, ExportForm, Mvcc};
use crate::state::Pin;
use crate::store::checkpoint_files::header_of;

/// Why an export cannot begin or go on. The client may try again, here or at another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportError {
    /// `EXPORTS_MAX` exports are in progress.
    TooMany,
    /// The client has stalled, or has kept compacted history from being removed for too long.
    TooSlow,
    /// A snapshot from the leader has replaced the state.
    Replaced,
    /// This member has stopped.
    Stopped,
    /// This member leads, and still lacks writes that a follower may have acknowledged.
    Behind,
}

impl fmt::Display for ExportError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            ExportError::TooMany => "too many snapshots and backups are in progress",
            ExportError::TooSlow => "the client reads too slowly",
            ExportError::Replaced => "the leader has replaced this member's state",
            ExportError::Stopped => "the server has stopped",
            ExportError::Behind => {
                "this leader may lack acknowledged writes until a follower has caught up"
            }
        })
    }
}

/// An export in progress, on the replica's shard. Drop it as soon as the keys have been read.
pub struct Export {
    replica: Rc<Replica>,
    header: Header,
    cursor: ExportCursor,
    pin: Pin,
    /// The latest time at which the store was known to have no later compaction.
    last_uncompacted: MonoTime,
    /// How long a removal may wait for this export.
    time_max: Duration,
    began: MonoTime,
    slice: TimeSlice,
    must_yield: bool,
}

impl Replica {
    /// Pins the keys and their history as this member has applied them, without a read barrier. The
    /// rest of the state is not pinned: copy it from [`Replica::state`] before the next await.
    ///
    /// # Errors
    /// `TooMany`, `Replaced`, `Stopped`.
    pub fn begin_export(
        self: &Rc<Self>,
        form: ExportForm,
        client: &str,
    ) -> Result<Export, ExportError> {
        self.lifecycle.is_open().then_some(()).ok_or(ExportError::Stopped)?;
        if !self.state.borrow().is_loaded() {
            return Err(ExportError::Replaced);
        }
        if self.exports.get() == EXPORTS_MAX {
            return Err(ExportError::TooMany);
        }
        self.exports.update(|count| count + 1);
        let (state, now) = (self.state.borrow(), self.io.now());
        let transfer = Duration::from_secs(state.export_bytes(form) / EXPORT_BYTES_PER_S_MIN);
        let pin = state.pins.pin_export(&state.mvcc, client, now);
        pin.renew(now, now + EXPORT_STALL_MAX);
        Ok(Export {
            replica: self.clone(),
            header: header_of(self.identity, &state),
            cursor: ExportCursor::new(&state.mvcc, form),
            pin,
            last_uncompacted: now,
            time_max: EXPORT_STALL_MAX + transfer,
            began: now,
            slice: TimeSlice::new(now, EXPORT_STEPS_PER_SLICE_MAX),
            must_yield: true,
        })
    }
}

impl Export {
    /// The Raft index and the revisions of the exported state.
    #[must_use]
    pub fn header(&self) -> Header {
        self.header
    }

    /// Returns the next chunk of the checkpoint stream, as [`Mvcc::export`] does, in a time slice.
    ///
    /// # Errors
    /// As [`Export::step`].
    pub async fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Vec<u8>>, ExportError> {
        self.step_with_cursor(|mvcc, cursor| mvcc.export(cursor, max_bytes)).await
    }

    /// Runs a short piece of `work` with background priority. The store that it gets is complete
    /// for any [`ExportCursor`] that was made together with this export.
    ///
    /// # Errors
    /// `TooSlow`, `Replaced`, `Stopped`. The export is over then.
    pub async fn step<T>(&mut self, work: impl FnOnce(&Mvcc) -> T) -> Result<T, ExportError> {
        self.step_with_cursor(|mvcc, _| work(mvcc)).await
    }

    async fn step_with_cursor<T>(
        &mut self,
        work: impl FnOnce(&Mvcc, &mut ExportCursor) -> T,
    ) -> Result<T, ExportError> {
        if self.must_yield {
            self.replica.io.yield_background().await;
            self.slice.begin(self.replica.io.now());
            self.renew_pin();
        }
        self.check()?;
        let result = work(&self.replica.state.borrow().mvcc, &mut self.cursor);
        self.must_yield = self.slice.is_over(self.replica.io.now());
        Ok(result)
    }

    /// Waits for `client`, a future that completes when the client can take more.
    ///
    /// # Errors
    /// `TooSlow` after `EXPORT_STALL_MAX`; otherwise as [`Export::step`].
    pub async fn wait_for<T>(&self, client: impl Future<Output = T>) -> Result<T, ExportError> {
        let (io, mut client) = (&self.replica.io, std::pin::pin!(client));
        let end = io.now() + EXPORT_STALL_MAX;
        while io.now() < end {
            match io.timeout(PIN_STALL_TIME, &mut client).await {
                Some(result) => return Ok(result),
                None => self.check()?,
            }
        }
        Err(ExportError::TooSlow)
    }

    /// Ends an export that the client has received completely, and returns how long it took.
    pub fn finish(self) -> Duration {
        let took = self.replica.io.now().since(self.began);
        self.replica.observe(&Observation::Exported(took));
        took
    }

    fn check(&self) -> Result<(), ExportError> {
        self.replica.lifecycle.is_open().then_some(()).ok_or(ExportError::Stopped)?;
        match self.pin.is_live() {
            true => Ok(()),
            false if self.pin.is_replaced() => Err(ExportError::Replaced),
            false => Err(ExportError::TooSlow),
        }
    }

    /// Extends the pin after progress, within the export's time limit. An expired pin stays live
    /// until a removal runs, so a slow client fails only if it is in the way.
    fn renew_pin(&mut self) {
        let (state, now) = (self.replica.state.borrow(), self.replica.io.now());
        if state.mvcc.compacted() == self.header.compacted {
            self.last_uncompacted = now;
        }
        self.pin.renew(now, (now + EXPORT_STALL_MAX).min(self.last_uncompacted + self.time_max));
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.replica.exports.update(|count| count - 1);
    }
}
