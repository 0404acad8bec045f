//! The apiserver's compactor. Each round writes a key, and then compacts to the revision of the
//! previous round's write.
//!
//! The apiserver compares that key's version. kine allows this only for the real `compact_rev_key`,
//! which a benchmark must not touch, so the write is an ordinary update.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{CompactionRequest, PutRequest};

use super::apiservers::{Apiservers, Tag, decode};
use super::objects::{Outcome, Verb};
use super::requests::{outcome, transaction};
use super::traffic::COMPACTION;
use crate::client::{Code, Status, method};
use crate::driver::{Recorder, Reply};

/// The compactions of one measurement.
pub struct Compactor {
    key: Bytes,
    interval: Duration,
    /// The intended time of the round that is in progress, or else of the next.
    due: Instant,
    end: Instant,
    is_busy: bool,
    mod_revision: i64,
    /// The revision that the next round compacts to. 0 in the first round, which does not compact.
    previous: i64,
}

impl Compactor {
    /// Returns a compactor whose first round is at `start`.
    pub fn new(prefix: &str, interval: Duration, start: Instant, duration: Duration) -> Compactor {
        let (key, end) = (format!("{prefix}compact_rev_key").into(), start + duration);
        Compactor { key, interval, due: start, end, is_busy: false, mod_revision: 0, previous: 0 }
    }

    /// Returns the time at which [`Compactor::send`] has work.
    pub fn next_due(&self) -> Option<Instant> {
        Some(self.due).filter(|due| !self.is_busy && *due < self.end)
    }

    /// Begins a round if one is due.
    pub fn send(&mut self, apiservers: &mut Apiservers, now: Instant) {
        if self.next_due().is_some_and(|due| due <= now) {
            self.is_busy = true;
            let (key, value) = (self.key.clone(), self.previous.to_string().into());
            let put = PutRequest { key, value, ..PutRequest::default() };
            let txn = transaction(Verb::Update, put, self.mod_revision);
            apiservers.call(apiservers.compactor(), method::TXN, &txn, Tag::CompactKey);
        }
    }

    /// Takes the response to the write or to the compaction.
    pub fn receive(&mut self, reply: Reply<Tag>, apiservers: &mut Apiservers, into: &mut Recorder) {
        let failure = match (reply.tag, reply.result) {
            (Tag::Compact, Ok(_)) => {
                into.success(COMPACTION, self.due, reply.received);
                None
            }
            (Tag::Compact, Err(status)) => Some(status).filter(|one| !one.is_compacted()),
            (_, result) => match decode(result).map(|txn| outcome(&txn)) {
                Ok(Outcome::Written(written)) => {
                    self.mod_revision = written;
                    let revision = std::mem::replace(&mut self.previous, written);
                    if revision > 0 {
                        let request = CompactionRequest { revision, physical: false };
                        apiservers.call(reply.connection, method::COMPACT, &request, Tag::Compact);
                        return;
                    }
                    None
                }
                // An earlier measurement has written the key. Repeat the round with the key's real
                // revision.
                Ok(Outcome::Conflict(revision)) if revision != self.mod_revision => {
                    (self.mod_revision, self.is_busy) = (revision, false);
                    return;
                }
                Ok(_) => Some(Status::new(Code::Aborted, "the compare of a transaction failed")),
                Err(status) => Some(status),
            },
        };
        failure.iter().for_each(|status| into.failure(COMPACTION, status));
        (self.due, self.is_busy) = ((self.due + self.interval).max(reply.received), false);
    }
}
