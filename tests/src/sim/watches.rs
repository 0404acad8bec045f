//! The watch checker. It verifies order, uniqueness, completeness, atomicity, resumption without
//! gaps, previous values and progress notifications, and that only compaction cancels a watcher.
//!
//! One comparison covers most of this. A batch must hold exactly the model's matching events, from
//! the first undelivered revision to the last revision in the batch.

use ringbolt_proto::mvccpb::Event;

use super::model::Model;
use super::store::{Message, WatchSpec};

/// Checks one watcher of a client across all its reconnects.
#[derive(Clone, Debug)]
pub struct WatchChecker {
    /// The watcher's range and filters.
    pub spec: WatchSpec,
    /// The first undelivered revision; `None` until the watcher is created, and after a compaction
    /// cancels it.
    pub next: Option<i64>,
    /// Number of events delivered.
    pub events_count: u64,
}

impl WatchChecker {
    /// A checker for a watcher that starts at `start`, or after the current revision if `None`.
    #[must_use]
    pub fn new(spec: WatchSpec, start: Option<i64>) -> WatchChecker {
        WatchChecker { spec, next: start, events_count: 0 }
    }

    /// Checks the `revision` in a creation response. `floor` is the highest revision observed
    /// before the request.
    ///
    /// # Errors
    /// The revision is below `floor` or has not been published.
    pub fn created(&mut self, revision: i64, floor: i64, model: &Model) -> Result<(), String> {
        if revision < floor || revision > model.revision() {
            let now = model.revision();
            return Err(format!("created at revision {revision}, not in {floor}..={now}"));
        }
        self.next = Some(self.next.unwrap_or(revision + 1));
        Ok(())
    }

    /// Checks a message delivered to the watcher. `compacted` is the result of
    /// [`Oracle::requested_compaction`].
    ///
    /// [`Oracle::requested_compaction`]: super::oracle::Oracle::requested_compaction
    ///
    /// # Errors
    /// The violated guarantee.
    pub fn received(
        &mut self,
        message: &Message,
        model: &Model,
        compacted: i64,
    ) -> Result<(), String> {
        let next = self.next.ok_or("a message before the creation response")?;
        match message {
            Message::Events { header, events } => {
                let last = events.last().map_or(0, revision_of);
                if last < next {
                    return Err(format!("{events:?} again: {next} is the next revision"));
                }
                if *header < last || *header > model.revision() {
                    return Err(format!("a header of {header} over events up to {last}"));
                }
                self.compare(events, next, last, model, compacted)?;
                self.next = Some(last + 1);
                self.events_count += events.len() as u64;
            }
            Message::Progress(revision) => {
                if *revision > model.revision() {
                    return Err(format!("progress to {revision}, which was never published"));
                }
                self.compare(&[], next, *revision, model, compacted)?;
                self.next = Some(next.max(revision + 1));
            }
            Message::Compacted(at) => {
                if *at > compacted || next >= *at {
                    return Err(format!(
                        "cancelled at {at}, waiting for {next}, compacted is {compacted}"
                    ));
                }
                self.next = None;
            }
        }
        Ok(())
    }

    /// Checks that an idle watcher has reached the last revision, by an event or by a progress
    /// notification.
    ///
    /// # Errors
    /// An event or a progress notification was never delivered.
    pub fn finished(&self, model: &Model) -> Result<(), String> {
        match self.next {
            Some(next) if next <= model.revision() => {
                self.compare(&[], next, model.revision(), model, i64::MAX)?;
                Err(format!("silent since {next}, and {} was published", model.revision()))
            }
            _ => Ok(()),
        }
    }

    fn compare(
        &self,
        got: &[Event],
        from: i64,
        to: i64,
        model: &Model,
        compacted: i64,
    ) -> Result<(), String> {
        let expected = model.log(from).take_while(|(revision, _)| *revision <= to);
        let expected =
            expected.flat_map(|(_, events)| events).filter(|event| self.spec.wants(event));
        let mut got = got.iter();
        for event in expected {
            let Some(shown) = got.next() else {
                return Err(format!("{event:?} is missing, {from}..={to}"));
            };
            let same = shown.r#type == event.r#type && shown.kv == event.kv;
            if !same {
                return Err(format!("{shown:?} instead of {event:?}, {from}..={to}"));
            }
            self.check_previous(shown, model, compacted)?;
        }
        match got.next() {
            Some(extra) => Err(format!("{extra:?} is one too many, {from}..={to}")),
            None => Ok(()),
        }
    }

    fn check_previous(&self, event: &Event, model: &Model, compacted: i64) -> Result<(), String> {
        let kv = event.kv.as_ref().ok_or("an event without a key-value")?;
        let before = model.get(&kv.key, kv.mod_revision - 1);
        let creation = kv.create_revision == kv.mod_revision;
        let expected = before.filter(|_| self.spec.prev_kv && !creation);
        let gone = kv.mod_revision - 1 < compacted && event.prev_kv.is_none();
        if event.prev_kv.as_ref() == expected || gone {
            return Ok(());
        }
        Err(format!("previous value {:?} instead of {expected:?} in {event:?}", event.prev_kv))
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use ringbolt_proto::mvccpb::KeyValue;
    use ringbolt_proto::mvccpb::event::EventType;

    use super::super::oracle::{Oracle, Status};
    use super::super::store::Mode;
    use super::*;

    fn put(revision: i64) -> Event {
        let kv = KeyValue {
            key: Bytes::from_static(b"a"),
            value: Bytes::from(revision.to_string()),
            create_revision: 2,
            mod_revision: revision,
            version: revision - 1,
            ..KeyValue::default()
        };
        Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None }
    }

    /// A store at revision 5 that was never asked to compact, and a watcher from revision 2.
    fn watched() -> (Oracle, WatchChecker) {
        let mut oracle = Oracle::new(Mode::Safe, Duration::ZERO, Duration::ZERO);
        let status = Status { revision: 5, compacted: -1, ..Status::default() };
        let events = (2..=5).map(|revision| (revision, vec![put(revision)])).collect();
        oracle.published(&status, events).expect("it follows");
        let all = Bytes::from_static(&[0]);
        let spec = WatchSpec {
            key: all.clone(),
            range_end: all,
            prev_kv: true,
            no_put: false,
            no_delete: false,
            requests_progress: true,
        };
        (oracle, WatchChecker::new(spec, Some(2)))
    }

    /// A watcher may be cancelled only by a compaction that a client requested, whichever compacted
    /// revision the store reports.
    #[test]
    fn an_unrequested_compaction_does_not_excuse_a_cancellation() {
        let (oracle, mut checker) = watched();
        let compacted = oracle.requested_compaction(4);
        checker
            .received(&Message::Compacted(4), oracle.model(), compacted)
            .expect_err("not requested");
        checker.received(&Message::Compacted(4), oracle.model(), 4).expect("a client requested 4");
    }

    /// An event may lack its previous value only after a compaction that a client requested.
    #[test]
    fn an_unrequested_compaction_does_not_excuse_a_missing_prev_kv() {
        let (oracle, mut checker) = watched();
        let message = Message::Events { header: 5, events: (2..=5).map(put).collect() };
        let compacted = oracle.requested_compaction(5);
        let violation =
            checker.received(&message, oracle.model(), compacted).expect_err("it is missing");
        assert!(violation.starts_with("previous value"), "{violation}");
        checker.received(&message, oracle.model(), 5).expect("compacted, it may be gone");
    }
}
