//! Publishes new revisions in steps of bounded work, however many events or groups they have.
//!
//! ```text
//!  ┌─► match: add events to the rings ──► `published` advances ──► wake the touched groups ─┐
//!  └──────────────────────────────────── one round ─────────────────────────────────────────┘
//! ```
//! A round covers whole revisions, and usually takes one step. Both of its phases can pause.
//! Watchers are created, pulled and cancelled in between, and see nothing above `published`.

use std::collections::VecDeque;
use std::rc::Rc;

use ringbolt_io::planted::{self, Planted};

use super::encode::Change;
use super::gaps::Gaps;
use super::history::sub_revision;
use super::{Batch, Hub};
use crate::limits::WATCH_NARROW_WATCHERS_MAX;
use crate::mvcc::{EventRef, Mvcc};
use crate::types::Revision;

/// The cost model. One unit of work is a lookup in the index, or the waking of one watcher.
const READ_WORK: usize = 2;
const ENCODE_WORK: usize = 12;
const GROUP_WORK: usize = 8;
const BYTES_PER_WORK: usize = 128;

/// The progress of a round.
#[derive(Default)]
pub(super) struct Round {
    /// The main and sub revision of the next event, while matching is paused within a revision.
    pub paused_at: Option<(Revision, u32)>,
    /// The groups to wake. Some may have been removed since.
    pub touched: VecDeque<usize>,
    /// The number of watchers that this round may still wake at once. The streams of further
    /// watchers run after the pending requests.
    narrow_left: usize,
    /// The last revision that was published without matching.
    skipped_to: Revision,
}

impl Round {
    pub(super) fn is_waking(&self) -> bool {
        self.paused_at.is_none() && !self.touched.is_empty()
    }
}

impl Hub {
    /// Publishes the events up to the store's current revision, for about `work` units. Watchers
    /// are only marked dirty; they pull the events later.
    ///
    /// Returns true if more steps are needed. The caller must then pin the published revision, and
    /// report that with [`Hub::set_pinned`].
    pub fn publish_step(&mut self, mvcc: &Mvcc, mut work: usize) -> bool {
        self.applied = mvcc.revision();
        if self.watchers.is_empty() {
            (self.published, self.round) = (self.applied, Round::default());
        } else if !self.round.is_waking() {
            let has_jumped =
                self.published < mvcc.jumped_to && !planted::is(Planted::WatchGapAtSnapshot);
            if self.published >= self.applied {
                (self.published, self.round.paused_at) = (self.applied, None);
            } else if has_jumped || mvcc.is_unloaded {
                self.skip_matching();
            } else {
                self.match_events(mvcc, &mut work);
            }
            self.round.narrow_left = WATCH_NARROW_WATCHERS_MAX;
        }
        if self.round.is_waking() {
            self.wake_touched(work);
        }
        !self.has_published(self.applied)
    }

    /// Publishes all events at once.
    #[cfg(test)]
    pub(crate) fn publish(&mut self, mvcc: &Mvcc) {
        while self.publish_step(mvcc, usize::MAX) {}
    }

    /// Publishes all revisions without matching their events. Each watcher then reads them from
    /// history, which also detects if they are compacted (WH5), as they may be after a snapshot
    /// install.
    #[cold]
    pub(crate) fn skip_matching(&mut self) {
        for (id, group) in &mut self.groups {
            group.touch(id, self.published.next(), &mut self.round.touched);
        }
        (self.published, self.gaps) = (self.applied, Gaps::default());
        (self.round.paused_at, self.round.skipped_to) = (None, self.applied);
    }

    fn match_events(&mut self, mvcc: &Mvcc, work: &mut usize) {
        let paused_at = self.round.paused_at.take();
        let from = paused_at.unwrap_or((self.published.next(), 0));
        // A round that has paused within a revision ends with that revision, so that its watchers
        // do not also wait for later ones.
        let mut last = paused_at.map_or(self.applied, |(revision, _)| revision);
        let (mut matched, mut revision) = (Vec::new(), from.0);
        for event in mvcc.events_at(from) {
            if event.main > last {
                break;
            }
            if *work == 0 && event.main == revision {
                self.round.paused_at = Some((revision, sub_revision(&event)));
                return;
            }
            if *work == 0 {
                last = revision;
                break;
            }
            revision = event.main;
            matched.clear();
            self.index.matching(event.key, &mut matched);
            let added = if matched.is_empty() { 0 } else { self.add(&event, &matched, mvcc) };
            *work = work.saturating_sub(READ_WORK + self.index.lookups_max() + added);
        }
        self.published = last;
        self.evict();
    }

    /// Encodes an event once and adds it to the rings of `groups`. Returns the work done.
    fn add(&mut self, event: &EventRef<'_>, groups: &[usize], mvcc: &Mvcc) -> usize {
        let (quota, compacted) = (self.ring_quota(), self.compacted_for(event.main, mvcc));
        let (mut encodings, mut work) = ([None, None], groups.len());
        for id in groups {
            let group = &mut self.groups[*id];
            if !group.spec.wants(event.kind) {
                continue;
            }
            group.extend_span(event);
            group.touch(*id, event.main, &mut self.round.touched);
            if event.main < group.ring_from {
                continue;
            }
            let prev_kv = group.spec.prev_kv;
            let encoded = encodings[usize::from(prev_kv)].get_or_insert_with(|| {
                let change = Change::of(event, prev_kv, mvcc, compacted);
                let batch = Batch::of_event(event.main, &change);
                work += ENCODE_WORK + batch.size() / BYTES_PER_WORK;
                Rc::new(batch)
            });
            self.rings_bytes += group.add(encoded);
            work += READ_WORK + encoded.copied_bytes() / BYTES_PER_WORK;
            #[cfg(test)]
            {
                self.rings_bytes_peak = self.rings_bytes_peak.max(self.rings_bytes);
            }
            if (self.rings_bytes > 2 * self.rings_bytes_max && group.ring_bytes > quota)
                || group.open_bytes() > self.rings_bytes_max / 2
            {
                self.rings_bytes -= group.discard_ring(event.main);
            }
        }
        work
    }

    /// Wakes at least one of the touched groups.
    fn wake_touched(&mut self, mut work: usize) {
        while let Some(id) = self.round.touched.pop_front() {
            let Some(group) = self.groups.get_mut(id) else { continue };
            let Some(first) = group.touched.take() else { continue };
            let (watchers, sealed, held) = (group.idle.len(), group.open_bytes(), group.ring_bytes);
            self.complete_ring(id);
            self.wake_group(id, first);
            self.trim(id);
            let bytes = sealed + held - self.groups[id].ring_bytes;
            work = work.saturating_sub(GROUP_WORK + watchers + bytes / BYTES_PER_WORK);
            if work == 0 {
                return;
            }
        }
        self.round.touched.shrink_to(WATCH_NARROW_WATCHERS_MAX);
    }

    /// Completes the ring of a touched group once the round's events are matched, so that it has
    /// every event from `ring_from` on (WH4).
    pub(super) fn complete_ring(&mut self, id: usize) {
        let group = &mut self.groups[id];
        group.seal();
        if self.published == self.round.skipped_to {
            // Matching was skipped, perhaps in the middle of the span's revision, so neither the
            // span nor the ring is complete.
            group.span = None;
            self.rings_bytes -= group.discard_ring(self.published);
        }
    }

    /// Marks a group's watchers dirty. `first` is the revision of the group's first new event.
    ///
    /// A group with more watchers than `narrow_left` is a *wide* fan-out, whose streams run after
    /// the pending requests.
    fn wake_group(&mut self, id: usize, first: Revision) {
        let group = &mut self.groups[id];
        group.dirty += group.idle.len();
        let left = self.round.narrow_left.checked_sub(group.dirty);
        self.round.narrow_left = left.unwrap_or(self.round.narrow_left);
        for key in group.idle.drain(..) {
            let watcher = &mut self.watchers[key.index()];
            // An idle watcher has all events before `first` (WH3), but `next` dates from its last
            // pull. Advance it, or a harmless compaction since then could cancel it.
            watcher.next = watcher.next.max(first);
            watcher.dirty = true;
            watcher.queue.set_wide(left.is_none());
            watcher.place = watcher.queue.push(key);
        }
    }
}
