//! Reads events from the revision log, for a watcher that has fallen behind its group's ring.
//!
//! ```text
//! small revisions       ──► encoded into one batch, up to the byte limit of the pull
//! an oversized revision ──► `StreamedEvents`, read from the store while the response is sent
//! ```
//! Streaming keeps a single copy of a large event, even if thousands of slow clients wait for it.

use std::ops::{ControlFlow, Range};

use ringbolt_proto::mvccpb::Event;

use super::batch::{BatchBuilder, BatchLength};
use super::encode::Change;
use super::{Batch, Spec};
use crate::limits::{WATCH_HISTORY_EVENTS_MAX, WATCH_HISTORY_SCAN_MAX};
use crate::mvcc::{Deferred, EventRef, Mvcc};
use crate::types::Revision;

/// The result of reading history for one watcher.
pub(super) enum History {
    Nothing,
    /// The encoded events of one or more whole revisions.
    Encoded(Batch),
    /// A revision that is too large to buffer, or to scan in one step. It may turn out to have no
    /// event for this watcher.
    Streamed(Revision),
}

/// Reads the events that match `spec` in the revisions `from..until`, with bounded work. Returns
/// the revision at which the next read must start, and the events found.
pub(super) fn read(
    spec: &Spec,
    mvcc: &Mvcc,
    Range { start: from, end: until }: Range<Revision>,
    bytes_max: usize,
) -> (Revision, History) {
    let (mut batch, mut last) = (BatchBuilder::default(), from);
    // The batch's length and last revision before the revision `last` was added.
    let mut before = (BatchLength::default(), from);
    let (mut reached, mut revision, mut is_streamed) = (until, from, false);
    // Count the events scanned, both in total and within the current revision.
    let (mut events, mut scanned, mut scanned_in_revision) = (mvcc.events(from), 0, 0);
    while let Some(event) = events.next() {
        if event.main >= until {
            break;
        }
        let is_new_revision = event.main != std::mem::replace(&mut revision, event.main);
        scanned_in_revision = if is_new_revision { 0 } else { scanned_in_revision + 1 };
        let is_long = scanned_in_revision == WATCH_HISTORY_SCAN_MAX && !is_streamed;
        let is_wanted = spec.matches(&event);
        let is_full = is_streamed
            || batch.size() >= bytes_max
            || batch.length().events >= WATCH_HISTORY_EVENTS_MAX;
        // When the batch is full, scan on to the next matching event and resume there. A compaction
        // of the revisions in between then does not cancel the watcher.
        let is_next = is_wanted && event.main != last;
        let is_lookahead_spent = is_streamed && scanned_in_revision == WATCH_HISTORY_SCAN_MAX;
        if (is_full && is_next)
            || (is_new_revision && scanned >= WATCH_HISTORY_SCAN_MAX)
            || is_lookahead_spent
        {
            reached = event.main;
            break;
        }
        scanned += 1;
        if !is_wanted && !is_long {
            continue;
        }
        if event.main != last {
            before = (batch.length(), last);
            last = event.main;
        }
        let change = Change::of(&event, spec.prev_kv, mvcc, mvcc.compacted());
        let is_large = batch.size() + change.field_bytes() > bytes_max;
        if is_long || is_large {
            is_streamed = before.0.events == 0;
            if is_streamed {
                // Skip the remainder of the revision, which may have a million more events.
                events = mvcc.events(last.next());
                continue;
            }
            // Take this revision out of the batch again. The next read will stream it on its own.
            reached = event.main;
            batch.truncate(before.0);
            last = before.1;
            break;
        }
        batch.push(change.message());
    }
    let found = match (is_streamed, batch.size() == 0) {
        (true, _) => History::Streamed(last),
        (false, true) => History::Nothing,
        (false, false) => History::Encoded(batch.finish(last)),
    };
    (reached, found)
}

/// The number and the encoded size of a sequence of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventsSize {
    /// The number of events.
    pub events: usize,
    /// Their total size, encoded as `WatchResponse.events` fields.
    pub bytes: usize,
}

/// The progress of a size measurement, which [`StreamedEvents::measure_step`] advances.
#[derive(Debug)]
pub struct SizeCursor {
    /// The events counted so far.
    pub size: EventsSize,
    /// The sub revision of the first event counted.
    first: u32,
    /// The sub revision at which the measurement continues.
    sub: u32,
}

/// One watcher's events of one oversized revision, read from the store one at a time as they are
/// sent.
///
/// The caller must pin [`StreamedEvents::pin_revision`] until it has read the last event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamedEvents {
    spec: Spec,
    revision: Revision,
    /// The compacted revision at the time of the pull. It decides which `prev_kv` are sent.
    compacted: Revision,
    /// The sub revision at which reading continues.
    sub: u32,
}

impl StreamedEvents {
    pub(super) fn new(spec: Spec, revision: Revision, mvcc: &Mvcc) -> StreamedEvents {
        assert!(revision >= mvcc.compacted(), "{revision} is compacted and cannot be pinned");
        StreamedEvents { spec, revision, compacted: mvcc.compacted(), sub: 0 }
    }

    /// The revision to pin: the one before the events, which holds their `prev_kv`, unless
    /// that is compacted.
    #[must_use]
    pub fn pin_revision(&self) -> Revision {
        Revision(self.revision.0 - 1).max(self.compacted)
    }

    /// Starts measuring how many of the remaining events fit into one message.
    #[must_use]
    pub fn measure(&self) -> SizeCursor {
        SizeCursor { size: EventsSize::default(), first: self.sub, sub: self.sub }
    }

    /// Skips to the first event that `measure` counted, to avoid rescanning the changes before it.
    pub fn seek_to_first(&mut self, measure: &SizeCursor) {
        self.sub = measure.first;
    }

    /// Continues the measurement for a few hundred microseconds.
    ///
    /// Returns `Break(true)` if the next event would bring the message to `bytes_max` or more, and
    /// `Break(false)` at the end of the revision. The first event is always counted.
    pub fn measure_step(
        &self,
        measure: &mut SizeCursor,
        mvcc: &Mvcc,
        bytes_max: usize,
    ) -> ControlFlow<bool> {
        let changes = mvcc.events_at((self.revision, measure.sub));
        for (scanned, event) in changes.enumerate() {
            if event.main != self.revision {
                break;
            }
            if scanned == WATCH_HISTORY_SCAN_MAX {
                measure.sub = sub_revision(&event);
                return ControlFlow::Continue(());
            }
            if !self.matches(&event, mvcc) {
                continue;
            }
            let EventsSize { events, bytes } = measure.size;
            let bytes = bytes + self.change(&event, mvcc).field_bytes();
            if events > 0 && bytes >= bytes_max {
                return ControlFlow::Break(true);
            }
            if events == 0 {
                measure.first = sub_revision(&event);
            }
            measure.size = EventsSize { events: events + 1, bytes };
        }
        ControlFlow::Break(false)
    }

    /// Returns the next event.
    pub fn next(&mut self, mvcc: &Mvcc) -> Option<Event> {
        Some(self.next_change(mvcc)?.message())
    }

    /// Like [`StreamedEvents::next`], but takes no memory for a large value.
    pub fn next_deferring(&mut self, mvcc: &Mvcc) -> Option<(Event, Deferred)> {
        let mut deferred = Deferred::default();
        let event = self.next_change(mvcc)?.message_with(|version| deferred.key_value(version));
        Some((event, deferred))
    }

    fn next_change<'a>(&mut self, mvcc: &'a Mvcc) -> Option<Change<'a>> {
        let event = self.remaining(mvcc).next()?;
        self.sub = sub_revision(&event) + 1;
        Some(self.change(&event, mvcc))
    }

    fn change<'a>(&self, event: &EventRef<'a>, mvcc: &'a Mvcc) -> Change<'a> {
        Change::of(event, self.spec.prev_kv, mvcc, self.compacted)
    }

    fn remaining<'a>(&self, mvcc: &'a Mvcc) -> impl Iterator<Item = EventRef<'a>> {
        let changes = mvcc.events_at((self.revision, self.sub));
        changes
            .take_while(|event| event.main == self.revision)
            .filter(|event| self.matches(event, mvcc))
    }

    /// Of two changes to a key in the compacted revision, the first may be removed at any time.
    fn matches(&self, event: &EventRef<'_>, mvcc: &Mvcc) -> bool {
        self.spec.matches(event) && mvcc.is_kept(event, self.compacted)
    }
}

fn sub_revision(event: &EventRef<'_>) -> u32 {
    u32::try_from(event.sub).expect("sub revisions are stored as u32")
}
