//! Sends a response that exists as a prost message: a transaction, a put or delete with `prev_kv`,
//! or a range that is sorted or has one large value.
//!
//! Its keys and values share their bytes with the store, which accounts for them. If a compaction
//! removes them while the client is stalled, only the response keeps them alive. The response is
//! then charged for its unsent bytes, or the call fails if they do not fit in the memory budget.
//!
//! The `prev_kvs` of a large delete are read from the revision log. The client cannot ask for them
//! again, so the larger they are, the longer they are pinned (protected from compaction).

use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::limits::EXPORT_BYTES_PER_S_MIN;
use ringbolt_engine::mvcc::{Deleted, Payload};
use ringbolt_engine::state::Pin;
use ringbolt_engine::{Reason, Revision};
use ringbolt_io::MonoTime;

use super::encoder::ChunkEncoder;
use super::{is_compacted, is_wanted};
use crate::api::services::Keyspace;
use crate::budget::{Charge, Pace};
use crate::codec::grpc::{Code, Status};
use crate::limits::{COMPACTION_CHECK_INTERVAL, LIST_PIN_TIME_MAX};
use crate::rpc::chunked::ChunkSource;
use crate::rpc::error::status_of;

const TOO_SLOW: &str = "ringbolt: the keys are deleted, but their values were compacted before the \
    client had read them";

/// A response that is encoded while it is sent.
pub struct MessageSource<'a> {
    keyspace: &'a Keyspace,
    encoder: ChunkEncoder,
    charge: Charge,
    /// The initial charge, for the `KeyValue` structs. The charge never falls below it.
    charge_bytes_min: usize,
    pin: Rc<Pin>,
    /// Protects the `prev_kvs` that `encoder` has yet to read from compaction.
    deleted_pin: Option<Pin>,
    pace: Pace,
}

impl<'a> MessageSource<'a> {
    /// `charge` holds the response's `cost` estimate. `pin` protects the oldest revision in the
    /// response from compaction.
    pub fn new(
        keyspace: &'a Keyspace,
        encoder: ChunkEncoder,
        charge: Charge,
        pin: Rc<Pin>,
    ) -> MessageSource<'a> {
        let pace = Pace::new(keyspace.io.now(), encoder.size());
        MessageSource {
            keyspace,
            encoder,
            charge_bytes_min: charge.bytes(),
            charge,
            pin,
            deleted_pin: None,
            pace,
        }
    }

    /// Pins the revision before a delete, so that its `prev_kvs` stay readable while they are sent.
    /// `held` is the pin that was taken before the write was proposed, if it could be a large
    /// delete.
    pub fn keeping_deleted(self, held: Option<Pin>) -> MessageSource<'a> {
        let state = self.keyspace.replica.state();
        let transfer = Duration::from_secs(self.encoder.size() as u64 / EXPORT_BYTES_PER_S_MIN);
        let until = self.keyspace.io.now() + LIST_PIN_TIME_MAX + transfer;
        let before = self.encoder.unread().next().map(|it| Revision(it.revision().0 - 1));
        let is_held = held.is_some_and(|pin| pin.is_live());
        let kept = before.filter(|at| is_held || *at >= state.mvcc.compacted());
        MessageSource { deleted_pin: kept.map(|at| state.pin(at, until)), ..self }
    }
}

impl ChunkSource for MessageSource<'_> {
    const STALL_CHECK_INTERVAL: Option<Duration> = Some(COMPACTION_CHECK_INTERVAL);

    fn size(&self) -> usize {
        self.encoder.size()
    }

    async fn next_chunk(&mut self) -> Result<Option<Payload>, Status> {
        let chunk = self.encoder.next_chunk();
        if chunk.is_some() || self.encoder.unread().next().is_none() {
            return Ok(chunk);
        }
        if self.deleted_pin.as_ref().is_none_or(|pin| is_compacted(self.keyspace, pin)) {
            return Err(Status::new(Code::DeadlineExceeded, TOO_SLOW));
        }
        self.encoder.read_deleted(&self.keyspace.replica.state().mvcc);
        Ok(self.encoder.next_chunk())
    }

    fn on_progress(&self, client: &str, now: MonoTime) {
        self.deleted_pin.iter().chain([&*self.pin]).for_each(|it| it.note_progress(client, now));
    }

    fn on_stall(&mut self, unsent_bytes: usize) -> Result<(), Status> {
        if self.pace.is_too_slow(self.keyspace.io.now(), unsent_bytes)
            && is_wanted(self.keyspace, &self.charge)
        {
            return Err(status_of(Reason::TooManyRequests));
        }
        if !is_compacted(self.keyspace, &self.pin) {
            return Ok(());
        }
        let held_bytes =
            unsent_bytes - self.encoder.unread().map(Deleted::field_bytes).sum::<usize>();
        let (charged, needed) = (self.charge.bytes(), held_bytes.max(self.charge_bytes_min));
        if needed > charged && !self.keyspace.share.fill().has_capacity(needed - charged) {
            return Err(status_of(Reason::TooManyRequests));
        }
        self.charge.set(needed);
        Ok(())
    }
}

/// Pins revision `at` for a response that has already been read. If `at` is compacted, its versions
/// may have left the store, so the pin starts out released.
pub fn pin(keyspace: &Keyspace, at: Revision) -> Rc<Pin> {
    let pin = super::pin(keyspace, at);
    if at < keyspace.replica.state().mvcc.compacted() {
        pin.release();
    }
    Rc::new(pin)
}
