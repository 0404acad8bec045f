//! Matches the events of one watcher with the acknowledged writes, by revision. Either of the two
//! can arrive first.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringbolt_proto::mvccpb::Event;
use ringbolt_proto::mvccpb::event::EventType;

/// What an event or an acknowledgement has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// An event arrived this long after the intended send time of its write.
    Lag(Duration),
    /// The watcher has passed the revision of an acknowledged write without its event.
    Missed(i64),
    /// The event of this revision is repeated or out of order.
    Disordered(i64),
    /// The event of this revision replaces or deletes a value, but has no `prev_kv`.
    WithoutPrevious(i64),
}

/// The state of one watcher. Each write makes one revision, and is matched with the first event of
/// that revision.
pub struct Watcher {
    /// False if the watch has not asked for `prev_kv`.
    needs_previous: bool,
    last_revision: i64,
    /// The intended send times of the acknowledged writes whose events have not arrived.
    awaited: BTreeMap<i64, Instant>,
    /// The arrival times of the events whose writes are not acknowledged.
    early: BTreeMap<i64, Instant>,
}

impl Watcher {
    /// Returns a watcher that has received nothing.
    pub fn new(needs_previous: bool) -> Watcher {
        let (awaited, early) = Default::default();
        Watcher { needs_previous, last_revision: 0, awaited, early }
    }

    /// Notes that a write to the watched resource, intended for `due`, has made `revision`.
    pub fn acknowledge(&mut self, revision: i64, due: Instant, findings: &mut Vec<Finding>) {
        match self.early.remove(&revision) {
            Some(arrival) => findings.push(Finding::Lag(arrival.saturating_duration_since(due))),
            None if revision <= self.last_revision => findings.push(Finding::Missed(revision)),
            None => drop(self.awaited.insert(revision, due)),
        }
    }

    /// Notes an event that arrived at `now`.
    pub fn receive(&mut self, event: &Event, now: Instant, findings: &mut Vec<Finding>) {
        let (revision, created) =
            event.kv.as_ref().map_or((0, 0), |kv| (kv.mod_revision, kv.create_revision));
        if revision <= self.last_revision {
            return findings.push(Finding::Disordered(revision));
        }
        self.pass(revision - 1, findings);
        self.last_revision = revision;
        let is_added = event.r#type() == EventType::Put && created == revision;
        if self.needs_previous && !is_added && event.prev_kv.is_none() {
            findings.push(Finding::WithoutPrevious(revision));
        }
        match self.awaited.remove(&revision) {
            Some(due) => findings.push(Finding::Lag(now.saturating_duration_since(due))),
            None => drop(self.early.insert(revision, now)),
        }
    }

    /// Notes that no further event may have a revision up to `revision`.
    pub fn pass(&mut self, revision: i64, findings: &mut Vec<Finding>) {
        self.last_revision = self.last_revision.max(revision);
        while let Some(passed) = self.awaited.first_entry().filter(|one| *one.key() <= revision) {
            findings.push(Finding::Missed(passed.remove_entry().0));
        }
    }

    /// Returns the number of events that are awaited.
    pub fn awaited(&self) -> usize {
        self.awaited.len()
    }

    /// Returns the intended send time of the write whose event must arrive next.
    pub fn oldest_due(&self) -> Option<Instant> {
        self.awaited.values().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::mvccpb::KeyValue;

    use super::*;

    fn event(kind: EventType, create_revision: i64, mod_revision: i64, previous: bool) -> Event {
        let kv = Some(KeyValue { create_revision, mod_revision, ..KeyValue::default() });
        Event { r#type: kind.into(), kv, prev_kv: previous.then(KeyValue::default) }
    }

    fn added(revision: i64) -> Event {
        event(EventType::Put, revision, revision, false)
    }

    #[test]
    fn lag_ends_at_the_event_whether_it_precedes_or_follows_the_acknowledgement() {
        let (mut watcher, mut findings, due) = (Watcher::new(true), Vec::new(), Instant::now());
        let [short, long] = [3, 8].map(Duration::from_millis);
        watcher.receive(&added(5), due + short, &mut findings);
        watcher.acknowledge(6, due, &mut findings);
        watcher.acknowledge(5, due, &mut findings);
        assert_eq!((watcher.awaited(), watcher.oldest_due()), (1, Some(due)));
        watcher.receive(&added(6), due + long, &mut findings);
        assert_eq!(findings, [Finding::Lag(short), Finding::Lag(long)]);
        assert_eq!(watcher.awaited(), 0);
    }

    #[test]
    fn skipped_repeated_and_late_events_are_found() {
        let (mut watcher, mut findings, now) = (Watcher::new(true), Vec::new(), Instant::now());
        watcher.acknowledge(5, now, &mut findings);
        watcher.receive(&added(7), now, &mut findings);
        watcher.acknowledge(6, now, &mut findings);
        watcher.receive(&added(7), now, &mut findings);
        watcher.receive(&added(6), now, &mut findings);
        use Finding::{Disordered, Missed};
        assert_eq!(findings, [Missed(5), Missed(6), Disordered(7), Disordered(6)]);
    }

    #[test]
    fn a_progress_notification_must_not_overtake_an_event() {
        let (mut watcher, mut findings, now) = (Watcher::new(false), Vec::new(), Instant::now());
        watcher.receive(&event(EventType::Put, 2, 4, false), now, &mut findings);
        watcher.acknowledge(5, now, &mut findings);
        watcher.acknowledge(7, now, &mut findings);
        watcher.pass(6, &mut findings);
        watcher.receive(&added(6), now, &mut findings);
        assert_eq!(findings, [Finding::Missed(5), Finding::Disordered(6)]);
        assert_eq!(watcher.awaited(), 1);
    }

    #[test]
    fn only_an_added_object_may_lack_prev_kv() {
        let (mut watcher, mut findings) = (Watcher::new(true), Vec::new());
        let events = [
            added(2),
            event(EventType::Put, 2, 3, true),
            event(EventType::Put, 2, 4, false),
            event(EventType::Delete, 0, 5, true),
            event(EventType::Delete, 6, 6, false),
        ];
        events.iter().for_each(|event| watcher.receive(event, Instant::now(), &mut findings));
        assert_eq!(findings, [Finding::WithoutPrevious(4), Finding::WithoutPrevious(6)]);
    }
}
