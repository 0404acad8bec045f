//! Decides whether a member of a mixed cluster raises NOSPACE when it is short of memory.
//!
//! The alarm stops writes on all members. etcd keeps its store on disk, so a shortage that only
//! Ringbolt has should not stop etcd's members. A member that is short therefore refuses only its
//! own clients' writes, and exits before the kernel would kill it. It raises NOSPACE if the members
//! that have room are not a quorum, or if no member runs etcd any more.
//!
//! The members with room may be a quorum, but too few of them may be up when this member has to
//! exit. It then stays, raises the alarm, and *holds* it until they are back. This module changes
//! only its own fields.
//!
//! Invariants:
//! - MA1 A member exits only if the others have a quorum without it, and never while it holds the
//!   alarm.
//! - MA2 A member that is still short of memory clears an alarm only if it holds that alarm.

use std::cell::Cell;

use super::roster::{Roster, Seen};

pub(super) const MORE_MEMORY: &str = "raise the memory limit, or put an empty etcd in its place \
    with etcdctl member remove and member add";

#[derive(Default)]
pub(super) struct Alarm {
    is_held: Cell<bool>,
}

/// How a member reacts to being short of memory, besides refusing its own clients' writes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reaction {
    Raise,
    Warn,
    AwaitRelease,
    Stop,
}

impl Alarm {
    /// Chooses the reaction to a shortage of memory. `is_exhausted` measures whether the kernel
    /// would soon kill the process.
    pub(super) fn react(&self, roster: &Roster, is_exhausted: impl FnOnce() -> bool) -> Reaction {
        if !may_have_etcd(roster) || !roster.has_quorum(has_room) {
            Reaction::Raise
        } else if !is_exhausted() {
            Reaction::Warn
        } else if !is_spare(roster) {
            self.is_held.set(true);
            Reaction::Raise
        } else if self.is_held() {
            Reaction::AwaitRelease
        } else {
            Reaction::Stop
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.is_held.get()
    }

    /// Whether to propose the end of the alarm that this member holds, because the others can go on
    /// without it. The alarm counts as held until the state no longer has it.
    pub(super) fn release(&self, roster: &Roster, is_raised: bool) -> bool {
        assert!(self.is_held(), "MA2");
        self.is_held.set(is_raised || !is_spare(roster));
        is_raised && is_spare(roster)
    }
}

fn has_room(peer: &Seen) -> bool {
    peer.is_short_of_memory != Some(true)
}

fn is_spare(roster: &Roster) -> bool {
    roster.has_quorum(|it| has_room(it) && it.since.is_some())
}

fn may_have_etcd(roster: &Roster) -> bool {
    roster.has_met_etcd && !roster.unconfirmed().is_empty()
}

#[cfg(test)]
mod tests {
    use super::Reaction::{AwaitRelease, Raise, Stop, Warn};
    use super::*;

    #[test]
    fn a_shortage_raises_the_alarm_only_if_the_others_cannot_go_on() {
        // The peers, whether memory is exhausted, the reaction, and whether the alarm is then held.
        let rows = [
            ("ee", false, Warn, false),
            ("ed", false, Warn, false),
            ("er", true, Stop, false),
            ("ed", true, Raise, true),
            ("es", true, Raise, false),
            ("rr", true, Raise, false),
            ("el", false, Raise, false),
        ];
        for (peers, is_exhausted, reaction, is_held) in rows {
            let alarm = Alarm::default();
            assert_eq!(alarm.react(&Roster::of(peers), || is_exhausted), reaction, "{peers}");
            assert_eq!(alarm.is_held(), is_held, "{peers}");
        }
    }

    #[test]
    fn the_alarm_is_gone_before_the_member() {
        let alarm = Alarm::default();
        assert_eq!(alarm.react(&Roster::of("ed"), || true), Raise);
        let ticks = [
            ("ed", false, false, AwaitRelease),
            ("ed", true, false, AwaitRelease),
            ("ee", true, true, AwaitRelease),
            ("ee", false, false, Stop),
        ];
        for (peers, is_raised, clears, then) in ticks {
            assert_eq!(alarm.release(&Roster::of(peers), is_raised), clears, "{peers}");
            assert_eq!(alarm.react(&Roster::of("ee"), || true), then, "MA1");
        }
    }
}
