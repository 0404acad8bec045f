//! The revision log as a watcher sees it that is behind its ring.
//!
//! ```text
//! small revisions ──► encoded together, up to what may be held for one client
//! a larger one    ──► not encoded: its client gets it as `Unheld`, which reads it as it is sent
//! ```
//! Thousands of clients may wait for the same large event, and read slowly: the store has it once.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_proto::mvccpb::Event;

use super::{Batch, Spec, encode};
use crate::limits::{WATCH_HISTORY_EVENTS_MAX, WATCH_HISTORY_SCAN_MAX};
use crate::mvcc::{EventRef, Mvcc};
use crate::types::Revision;

/// What a watcher finds.
pub(super) enum History {
    Nothing,
    /// Events of whole revisions.
    Encoded(Batch),
    /// A revision whose events are too many to be held, or to be looked at in one go: there may be
    /// none for this watcher.
    Streamed(Revision),
}

/// Reads the events of `spec` from revision `from` on and before `until`; gives the revision at
/// which the next reading goes on.
pub(super) fn read(
    spec: &Spec,
    mvcc: &Mvcc,
    (from, until): (Revision, Revision),
    bytes_max: usize,
) -> (Revision, History) {
    let mut bytes = Vec::new();
    let mut batch = Batch { last: from, events: Bytes::new(), ends: Vec::new() };
    // What there was before the events of `batch.last`.
    let mut before = (0, 0, from);
    let (mut reached, mut revision, mut is_streamed) = (until, from, false);
    // Events that were looked at, and those of the same revision.
    let (mut events, mut scanned, mut scanned_in_revision) = (mvcc.events(from), 0, 0);
    while let Some(event) = events.next() {
        if event.main >= until {
            break;
        }
        let is_new_revision = event.main != std::mem::replace(&mut revision, event.main);
        scanned_in_revision = if is_new_revision { 0 } else { scanned_in_revision + 1 };
        // What is compacted already nobody keeps for a slow reader.
        let can_stream = event.main > mvcc.compacted();
        let is_long = scanned_in_revision == WATCH_HISTORY_SCAN_MAX && can_stream && !is_streamed;
        let is_wanted = spec.matches(&event);
        let is_full =
            is_streamed || bytes.len() >= bytes_max || batch.ends.len() >= WATCH_HISTORY_EVENTS_MAX;
        // Where it goes on is where the next event is: a compaction of what lies between takes
        // nothing from it.
        let is_next = is_wanted && event.main != batch.last;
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
        if event.main != batch.last {
            before = (bytes.len(), batch.ends.len(), batch.last);
            batch.last = event.main;
        }
        let message = encode::event(&event, spec.prev_kv, mvcc, mvcc.compacted());
        let is_large = can_stream && bytes.len() + encode::field_bytes(&message) > bytes_max;
        if is_long || is_large {
            is_streamed = before.1 == 0;
            if is_streamed {
                // It may have a million more.
                events = mvcc.events(batch.last.next());
                continue;
            }
            // It comes alone next time.
            reached = event.main;
            bytes.truncate(before.0);
            batch.ends.truncate(before.1);
            batch.last = before.2;
            break;
        }
        bytes.extend_from_slice(&encode::field(&message));
        batch.ends.push(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    }
    let found = match (is_streamed, batch.ends.is_empty()) {
        (true, _) => History::Streamed(batch.last),
        (false, true) => History::Nothing,
        (false, false) => History::Encoded(Batch { events: Bytes::from(bytes), ..batch }),
    };
    (reached, found)
}

/// How much comes of a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventsSize {
    /// Events.
    pub events: usize,
    /// Their bytes as `WatchResponse.events` fields.
    pub bytes: usize,
}

/// A count of events that goes in steps.
#[derive(Debug)]
pub struct SizeCursor {
    /// What was counted.
    pub size: EventsSize,
    /// Position of the first of them.
    first: u32,
    /// Position of the next change in the revision.
    sub: u32,
}

/// The events of one revision for one watcher, read from the store one by one while they are sent.
///
/// Whoever has it keeps everything behind [`Unheld::floor`] in the store until the last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamedEvents {
    spec: Spec,
    revision: Revision,
    /// What was compacted when it was pulled: no previous value of that time is shown.
    compacted: Revision,
    /// Position of the next change in the revision.
    sub: u32,
}

impl StreamedEvents {
    pub(super) fn new(spec: Spec, revision: Revision, mvcc: &Mvcc) -> StreamedEvents {
        assert!(revision > mvcc.compacted(), "{revision} may go while it is read");
        StreamedEvents { spec, revision, compacted: mvcc.compacted(), sub: 0 }
    }

    /// The revision whose versions it needs, and all later ones.
    #[must_use]
    pub fn pin_revision(&self) -> Revision {
        Revision(self.revision.0 - 1)
    }

    /// Begins to measure how many of the events that are left take fewer than a number of bytes.
    #[must_use]
    pub fn measure(&self) -> SizeCursor {
        SizeCursor { size: EventsSize::default(), first: self.sub, sub: self.sub }
    }

    /// Goes on with the first event that was counted: what lies before it is not looked at again.
    pub fn seek_to_first(&mut self, measure: &SizeCursor) {
        self.sub = measure.first;
    }

    /// Measures on, for a step of some hundred microseconds. At the end it tells whether there are
    /// events that take the message to `bytes_max` bytes or beyond; the first one never does.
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
            if !self.spec.matches(&event) {
                continue;
            }
            let EventsSize { events, bytes } = measure.size;
            let bytes = bytes + encode::field_bytes(&self.to_event(&event, mvcc));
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

    /// The next event; it shares its bytes with the store.
    pub fn next(&mut self, mvcc: &Mvcc) -> Option<Event> {
        let event = self.remaining(mvcc).next()?;
        let message = self.to_event(&event, mvcc);
        self.sub = sub_revision(&event) + 1;
        Some(message)
    }

    fn to_event(&self, event: &EventRef<'_>, mvcc: &Mvcc) -> Event {
        encode::event(event, self.spec.prev_kv, mvcc, self.compacted)
    }

    fn remaining<'a>(&'a self, mvcc: &'a Mvcc) -> impl Iterator<Item = EventRef<'a>> {
        let changes = mvcc.events_at((self.revision, self.sub));
        changes
            .take_while(|event| event.main == self.revision)
            .filter(|event| self.spec.matches(event))
    }
}

fn sub_revision(event: &EventRef<'_>) -> u32 {
    u32::try_from(event.sub).expect("a log counts its changes in 32 bits")
}
