//! Decides whether a follower has *fallen out*: the cluster goes on, and this member does not.
//!
//! Such a member still hears its leader, so to its clients it looks healthy while its watches stay
//! silent. The cause may be a full or hung disk, a lack of memory or a stuck connection. This rule
//! looks only at the effect: the leader has applied entries that this member lacks, and for a while
//! this member has neither applied an entry nor received a part of a snapshot.
//!
//! Time is counted in ticks, so that a paused process does not fall out the moment it continues.
//!
//! Invariants:
//! - FO1 A member falls out only behind a leader, so its clients have a better member to go to.
//! - FO2 A member that has fallen out is back with the first entry or snapshot that it applies.

use std::cell::Cell;
use std::time::Duration;

#[derive(Default)]
pub(in crate::replica) struct Fallout {
    /// How far the leader has come, according to its latest message.
    leader_index: Cell<u64>,
    /// This member's applied index at the last tick.
    applied: Cell<u64>,
    /// For how long this member has been behind without applying anything.
    stall: Cell<Duration>,
    /// The time since the last part of the snapshot that is being received, if there is one.
    snapshot_silence: Cell<Option<Duration>>,
    is_out: Cell<bool>,
}

/// What a member knows about itself at a tick.
#[derive(Clone, Copy)]
pub(super) struct Facts {
    pub(super) applied: u64,
    /// Whether it is in the middle of an entry that it applies in several slices.
    pub(super) is_applying: bool,
    /// Whether it has refused the only snapshot that could catch it up.
    pub(super) has_given_up: bool,
    /// The time since the last tick, or zero without a leader.
    pub(super) interval: Duration,
    /// For how long it may be behind without progress.
    pub(super) patience: Duration,
}

impl Fallout {
    /// Notes an index that the leader has reached.
    pub(super) fn note_leader(&self, index: u64) {
        self.leader_index.set(index);
    }

    pub(super) fn note_snapshot_part(&self) {
        self.snapshot_silence.set(Some(Duration::ZERO));
    }

    /// The parts of a snapshot stop counting as progress when it ends. Otherwise, transfers that
    /// fail again and again would keep the clients here for ever.
    pub(super) fn note_snapshot_end(&self) {
        self.snapshot_silence.set(None);
    }

    /// Advances the time. Returns whether the member is out, if that has changed.
    pub(super) fn tick(&self, own: Facts) -> Option<bool> {
        let has_moved = self.applied.replace(own.applied) != own.applied || own.is_applying;
        let is_stuck = !has_moved && (own.has_given_up || self.leader_index.get() > own.applied);
        self.stall.update(|stall| if is_stuck { stall + own.interval } else { Duration::ZERO });
        self.snapshot_silence.update(|silence| silence.map(|it| it + own.interval));
        let idle = self.stall.get().min(self.snapshot_silence.get().unwrap_or(Duration::MAX));
        let is_out = is_stuck && (self.is_out.get() || own.has_given_up || idle >= own.patience);
        (self.is_out.replace(is_out) != is_out).then_some(is_out)
    }

    /// Whether the member is out, now that it has applied the entries up to `applied` (FO2).
    #[inline]
    pub(super) fn is_out(&self, applied: impl FnOnce() -> u64) -> bool {
        self.is_out.get() && self.applied.get() == applied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter of a script is followed by a tick, and three ticks exhaust the patience. With
    /// `l` the leader goes ahead, `a` applies an entry, `s` is a slice of a long entry, `p` a part
    /// of a snapshot, `f` its failure, and `g` gives up. `#` marks the ticks at which it is out.
    #[test]
    fn a_member_falls_out_only_behind_the_leader_and_without_progress() {
        for (case, script, expected) in [
            ("up to date", "......", "......"),
            ("stuck", "l.....", "..####"),
            ("catching up slowly", "l.a..a..a", "........."),
            ("a long entry", "l.sssss", "......."),
            ("back with an entry", "l...a..", "..##..."),
            ("a snapshot", "l.p.p.p.a", "........."),
            ("a snapshot that hangs", "l.p...", "....##"),
            ("snapshots that fail", "l.ppfppa", "....###."),
            ("given up", ".gg.", ".##."),
        ] {
            let (fallout, mut applied) = (Fallout::default(), 0);
            let tick = |letter| {
                match letter {
                    'l' => fallout.note_leader(100),
                    'a' => applied += 1,
                    'p' => fallout.note_snapshot_part(),
                    'f' => fallout.note_snapshot_end(),
                    _ => {}
                }
                assert!(letter != 'a' || !fallout.is_out(|| applied), "FO2: {case}");
                let (is_applying, has_given_up) = (letter == 's', letter == 'g');
                let (interval, patience) = (Duration::from_secs(1), Duration::from_secs(3));
                fallout.tick(Facts { applied, is_applying, has_given_up, interval, patience });
                if fallout.is_out(|| applied) { '#' } else { '.' }
            };
            assert_eq!(script.chars().map(tick).collect::<String>(), expected, "{case}");
        }
    }
}
