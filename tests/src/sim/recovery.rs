//! Checks the state of a reopened store, in two steps.
//!
//! ```text
//! open ─► `check_stored` ─► revision fence, if history may be lost ─► `check_recovered`
//! ```
//!
//! - Every observed change that is too old for the mode to lose is present, at its revision and
//!   with the same events.
//! - Lost revisions form a tail: all earlier ones are present.
//! - Recovered revisions that were never published follow in order. Each is the complete effect of
//!   exactly one unacknowledged request or lease expiry.
//! - If an observed revision is lost, the current and the compacted revision jump above all
//!   observed ones. This jump is the *fence*. If no loss is possible, they jump only after an
//!   interrupted write, which can look like damage.

use ringbolt_io::MonoTime;
use ringbolt_proto::mvccpb::event::EventType;
use ringbolt_proto::mvccpb::{Event, KeyValue};

use super::auth::Shown;
use super::oracle::{Oracle, Status, Verdict};
use super::store::Mode;

/// The state that a store recovered from disk, before it makes any change of its own.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The recovered revisions.
    pub status: Status,
    /// Events from the compacted revision on.
    pub events: Vec<(i64, Vec<Event>)>,
    /// Every live key.
    pub state: Vec<KeyValue>,
    /// The users and roles, if the store has any.
    pub auth: Option<Shown>,
    /// The last applied index and the rolling hash at it, if the store has one.
    pub hash: Option<(u64, u64)>,
}

/// The state of a store when it begins to serve.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// The revisions, after any jump for lost history (a fence).
    pub status: Status,
    /// When `open` was called.
    pub open_called_at: MonoTime,
    /// Every live key.
    pub state: Vec<KeyValue>,
    /// Every lease as (id, TTL in seconds).
    pub leases: Vec<(i64, i64)>,
}

/// How the previous process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// There was no previous incarnation.
    Fresh,
    /// Clean shutdown.
    Closed,
    /// kill -9.
    Killed,
    /// Loss of power.
    PowerLost,
    /// Any ending, followed by damage to the last write, or by `recover --accept-loss`.
    Damaged,
}

/// Whether the revision may or must jump before the store serves.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fence {
    allowed: bool,
    required: bool,
}

impl Oracle {
    /// Allows the next start to fence, but not to lose anything.
    pub(super) fn allow_fence(&mut self) {
        self.fence.allowed = true;
    }

    /// Checks the state recovered from disk. The previous incarnation ended as `before`, at `ended`
    /// on its own clock.
    ///
    /// # Errors
    /// The state contradicts the history or the mode's durability guarantee.
    pub fn check_stored(&mut self, shown: &Stored, before: Ending, ended: MonoTime) -> Verdict {
        // First find the requests that created the revisions published before the crash. The second
        // `settle` below does so for the recovered revisions.
        self.settle()?;
        let lossless = Oracle::is_lossless(self.mode, before);
        if let Some(auth) = &shown.auth {
            self.auth.recovered(auth, lossless).map_err(|found| format!("auth store: {found}"))?;
        }
        self.fence.allowed |= !lossless;
        if self.is_fenced(&shown.status) {
            // An earlier process jumped the revision (a fence) and died before it served.
            self.jump(&shown.status)?;
        } else if lossless {
            self.extend(shown, self.model.revision(), ended)?;
            if shown.status.compacted < self.compacted_floor {
                return Err(format!("compacted went back to {}", shown.status.compacted));
            }
        } else {
            self.shorten(shown, before, ended)?;
        }
        let state = self.model.state(self.model.revision());
        if state != shown.state {
            return Err(difference(&state, &shown.state));
        }
        self.compacted_floor = shown.status.compacted;
        self.check_compaction(shown.status.compacted)?;
        self.settle()?;
        self.unknown.clear();
        // Recovery makes everything that it recovered durable.
        self.published.clear();
        self.published.push((MonoTime(0), shown.status.revision));
        self.stopped = None;
        Ok(())
    }

    /// Checks the state with which the store begins to serve.
    ///
    /// # Errors
    /// A fence is missing or unjustified, or the keys or leases differ from the model.
    pub fn check_recovered(&mut self, shown: &Recovery, before: Ending) -> Verdict {
        let Status { revision, compacted, .. } = shown.status;
        let known = self.model.revision();
        if self.is_fenced(&shown.status) {
            self.jump(&shown.status)?;
        } else if self.fence.required {
            return Err(format!("history is shorter, yet {revision} follows {known}"));
        } else if revision != known {
            return Err(format!("it serves at {revision} and opened at {known}"));
        }
        self.fence = Fence::default();
        self.opened = true;
        self.check_compaction(compacted)?;
        self.compacted_floor = compacted;
        // WAL replay restores compacted history, which the store needs time to free again.
        self.compaction_times = vec![(MonoTime(0), -1), (shown.status.now, compacted)];
        let state = self.model.state(revision);
        if state != shown.state {
            return Err(difference(&state, &shown.state));
        }
        self.floor = self.floor.max(revision);
        let lossless = Oracle::is_lossless(self.mode, before);
        self.leases.recovered(&shown.leases, shown.open_called_at, lossless, self.election)?;
        self.leases.serving_started(shown.status.now);
        // The revision jump (fence) is an ordinary write. If it is lost, the next startup makes it
        // again.
        self.published.push((shown.status.now, revision));
        match state.iter().find(|kv| kv.lease != 0 && self.leases.is_dead(kv.lease)) {
            Some(kv) => Err(format!("{kv:?} is attached to a missing lease")),
            None => Ok(()),
        }
    }

    /// Whether all acknowledged writes must survive this ending in this mode.
    pub(super) fn is_lossless(mode: Mode, before: Ending) -> bool {
        match (before, mode) {
            (Ending::Damaged, _) => false,
            (Ending::Fresh, _) | (_, Mode::Safe) => true,
            (Ending::Closed | Ending::Killed, Mode::NoFsync) => true,
            (Ending::PowerLost, Mode::NoFsync) | (_, Mode::Memory) => false,
        }
    }

    /// Checks a recovery that may have lost the newest revisions, but no write that is old enough
    /// to have been flushed. Rolls the model back to the recovered revision.
    fn shorten(&mut self, shown: &Stored, before: Ending, ended: MonoTime) -> Verdict {
        let kept = match (self.mode, before) {
            (Mode::Memory, _) | (_, Ending::Damaged) => 1,
            _ => {
                let alive_until = self.stopped.map_or(ended, |stopped| stopped.min(ended));
                let old = |at: &MonoTime| at.0 == 0 || *at + self.flush_bound <= alive_until;
                let safe = self.published.iter().filter(|(at, _)| old(at));
                safe.map(|(_, revision)| *revision).max().unwrap_or(1)
            }
        };
        let revision = shown.status.revision;
        if revision < kept {
            let lost = self.published.iter().find(|(_, at)| *at > revision);
            return Err(format!(
                "revision {revision} after {kept} was flushed; power lost at {ended:?}, first lost \
                 at {lost:?}"
            ));
        }
        if revision < self.model.revision() {
            self.fence.required = true;
            self.unclaimed.split_off(&(revision + 1));
            self.model.truncate(revision);
        }
        self.fence.required |= self.mode == Mode::Memory && self.opened;
        self.extend(shown, self.model.revision(), ended)
    }

    /// Checks that the history up to `known` is unchanged, and adds later revisions to the model.
    fn extend(&mut self, shown: &Stored, known: i64, ended: MonoTime) -> Verdict {
        let Status { revision, compacted, .. } = shown.status;
        if revision < known {
            return Err(format!("revision {revision} after {known} was observed"));
        }
        let expected = visible(self.model.log(compacted), compacted, known);
        let actual = shown.events.iter().map(|(at, events)| (*at, events.as_slice()));
        let actual = visible(actual, compacted, known);
        if expected != actual {
            let lost = expected.iter().find(|due| !actual.contains(due));
            let extra = actual.iter().find(|due| !expected.contains(due));
            return Err(format!("first event lost: {lost:?}, first one too many: {extra:?}"));
        }
        for (at, events) in shown.events.iter().filter(|(at, _)| *at > known) {
            self.model.push(*at, events.clone())?;
            self.unclaimed.insert(*at, ended);
        }
        let known = self.model.revision();
        if known != revision {
            return Err(format!("events up to {known}, but the revision is {revision}"));
        }
        Ok(())
    }

    /// Whether the store has made a fence (a revision jump after a possible loss). That shows as a
    /// compaction at the current revision that no client requested.
    fn is_fenced(&self, status: &Status) -> bool {
        status.compacted == status.revision && !self.compactions.contains(&status.compacted)
    }

    fn jump(&mut self, status: &Status) -> Verdict {
        let Status { revision, compacted, .. } = *status;
        let highest = self.highest.max(self.floor);
        if !self.fence.allowed {
            return Err(format!("a fence to {revision}, and nothing can be missing"));
        }
        if revision <= highest {
            return Err(format!("a fence to {revision}, and {highest} was observed"));
        }
        self.fence.required = false;
        self.model.jump(revision);
        self.compactions.insert(compacted);
        Ok(())
    }
}

/// The events from the compacted revision up to `known`. Tombstones at the compacted revision are
/// skipped, because the store may have dropped them.
fn visible<'a>(
    log: impl Iterator<Item = (i64, &'a [Event])>,
    compacted: i64,
    known: i64,
) -> Vec<(i64, &'a Event)> {
    let events = log.flat_map(|(at, events)| events.iter().map(move |event| (at, event)));
    let kept = |at: i64, event: &Event| {
        at > compacted || (at == compacted && event.r#type() == EventType::Put)
    };
    events.filter(|(at, event)| *at <= known && kept(*at, event)).collect()
}

/// Describes the first difference between two states.
pub(crate) fn difference(expected: &[KeyValue], actual: &[KeyValue]) -> String {
    let missing = expected.iter().find(|kv| !actual.contains(kv));
    let extra = actual.iter().find(|kv| !expected.contains(kv));
    format!(
        "{} keys instead of {}; first missing {missing:?}, first wrong {extra:?}",
        actual.len(),
        expected.len()
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::super::oracle::RECLAIM_TIME_MAX;
    use super::*;

    /// After a kill right after a compaction, WAL replay restores the compacted history. The
    /// restarted store gets the usual time to free it.
    #[test]
    fn replayed_history_gets_time_to_be_reclaimed() {
        let mut oracle = Oracle::new(Mode::Safe, Duration::ZERO, Duration::ZERO);
        let kv = |revision: i64| KeyValue {
            key: Bytes::from_static(b"a"),
            value: Bytes::from(vec![b'.'; 10_000]),
            create_revision: 2,
            mod_revision: revision,
            version: revision - 1,
            ..KeyValue::default()
        };
        let put =
            |at: i64| Event { r#type: EventType::Put.into(), kv: Some(kv(at)), prev_kv: None };
        let now = MonoTime(0) + Duration::from_secs(1);
        let status = Status { revision: 101, compacted: 101, now };
        let written = (2..=101).map(|revision| (revision, vec![put(revision)])).collect();
        oracle.compactions.insert(101);
        oracle.published(&status, written).expect("they follow");
        let shown =
            Recovery { status, open_called_at: now, state: vec![kv(101)], leases: Vec::new() };
        oracle.check_recovered(&shown, Ending::Killed).expect("nothing is missing");
        oracle.check_bytes(1_000_000, now).expect("it begins just now");
        oracle.check_bytes(1_000_000, now + RECLAIM_TIME_MAX).expect_err("it is held");
        oracle.check_bytes_idle(1_000_000).expect_err("it is held by an idle store");
    }
}
