//! Which times the backups reach. Every command that takes a time asks here.
//!
//! The state at a time is known if an object ends at that time, or if the last object before it is
//! followed by more log, or by a backup of the same state. Nothing is known after the last object,
//! not even for a second: a runner stores nothing while the cluster is idle, so the backups of an
//! idle cluster look like those of a dead runner.
//!
//! Only names are read here. A replay may still find that an object is damaged.

use std::fmt;
use std::ops::RangeInclusive;

use ringbolt_proto::ringboltpb::Position;

use super::archive::{Chains, Link, Resets, is_same_state, timestamp};
use super::source::age;

/// The times that the backups of one cluster reach.
pub struct Coverage<'a> {
    chains: &'a Chains,
    /// The periods that can be restored, in ascending order. A gap lies between any two.
    spans: Vec<Span>,
    /// The object with the newest state that can be restored.
    newest: Option<usize>,
}

/// The time from the end of one object to the end of another, given by their numbers.
#[derive(Clone, Copy)]
struct Span {
    first: usize,
    last: usize,
}

/// Where the backups fail to reach a time.
#[derive(Debug)]
pub enum Unreached {
    /// No state can be restored at all.
    Everywhere,
    /// Before this oldest state.
    Before(Moment),
    /// Between these two states.
    Gap(Moment, Moment),
    /// After this newest state.
    After(Moment),
}

/// The time and the revision of a state.
#[derive(Debug)]
pub struct Moment {
    time_ns: u64,
    revision: i64,
}

impl<'a> Coverage<'a> {
    /// Computes the coverage from the objects that can be replayed from a full backup.
    #[must_use]
    pub fn of(chains: &'a Chains) -> Coverage<'a> {
        let (objects, routes) = (chains.objects(), chains.routes(|_, _| true));
        let time_ns = |number: usize| objects[number].end.time_ns;
        let mut restorable = Vec::from_iter((0..objects.len()).filter(|it| routes.reaches(*it)));
        let known_until_ns = known_until(chains, &restorable);
        restorable.sort_by_key(|number| time_ns(*number));
        let is_joined = |one: &usize, next: &usize| known_until_ns[*one] >= time_ns(*next);
        let spans = restorable.chunk_by(is_joined);
        Coverage {
            chains,
            spans: spans.map(|span| Span { first: span[0], last: span[span.len() - 1] }).collect(),
            newest: chains.newest(|number| routes.reaches(number)),
        }
    }

    /// The newest state that can be restored.
    #[must_use]
    pub fn end(&self) -> Option<Position> {
        self.newest.map(|number| self.chains.objects()[number].end)
    }

    /// Checks that the backups reach all of `times_ns`.
    ///
    /// # Errors
    /// The first place where they do not.
    pub fn require(&self, times_ns: RangeInclusive<u64>) -> Result<(), Unreached> {
        let end = self.moment(self.newest.ok_or(Unreached::Everywhere)?);
        let has_begun = |span: &Span| self.moment(span.first).time_ns <= *times_ns.start();
        let (begun, later) = self.spans.split_at(self.spans.partition_point(has_begun));
        let last = begun.last().map(|span| self.moment(span.last));
        let next = later.first().map(|span| self.moment(span.first));
        match (last, next) {
            (Some(last), _) if *times_ns.end() <= last.time_ns => Ok(()),
            (Some(last), Some(next)) => Err(Unreached::Gap(last, next)),
            (None, Some(next)) => Err(Unreached::Before(next)),
            (_, None) => Err(Unreached::After(end)),
        }
    }

    /// Checks that the backups reach `time_ns`, for a command that takes `--to-time`.
    ///
    /// # Errors
    /// The refusal, with the flag for the last state before that time. It never offers a later
    /// state, which may hold the accident that the user wants to undo.
    pub fn require_state(&self, time_ns: u64) -> Result<(), String> {
        let Err(unreached) = self.require(time_ns..=time_ns) else { return Ok(()) };
        let advice = match &unreached {
            Unreached::Everywhere | Unreached::Before(_) => "See `backup list`".to_owned(),
            Unreached::Gap(last, _) => {
                format!("For the state before the gap, give --to-time {}", timestamp(last.time_ns))
            }
            Unreached::After(end) => format!(
                "Either the cluster was idle since then, or its writes were not backed up. For \
                 the state at the end of the backups, give {}",
                self.flag_for_end(end)
            ),
        };
        Err(format!("no backup holds the state of {}: {unreached}. {advice}", timestamp(time_ns)))
    }

    /// The flag that restores the state at `end`. That is normally `--to-time`. If a clock has gone
    /// back, an older state has a later time, so the flag is chosen to select the newest object
    /// instead.
    fn flag_for_end(&self, end: &Moment) -> String {
        let is_later = |span: &Span| self.moment(span.last).time_ns > end.time_ns;
        match self.newest {
            Some(newest) if self.spans.iter().any(is_later) => {
                Resets::of(self.chains).restore_flag(newest)
            }
            _ => format!("--to-time {}", timestamp(end.time_ns)),
        }
    }

    fn moment(&self, number: usize) -> Moment {
        let Position { time_ns, revision, .. } = self.chains.objects()[number].end;
        Moment { time_ns, revision }
    }
}

/// For each of the `restorable` objects, the latest time up to which the backups show what became
/// of its state. The result is indexed by the objects' numbers.
fn known_until(chains: &Chains, restorable: &[usize]) -> Vec<u64> {
    let end = |number: usize| &chains.objects()[number].end;
    let mut until_ns = Vec::from_iter(chains.objects().iter().map(|object| object.end.time_ns));
    for at_index in restorable.chunk_by(|one, other| end(*one).index == end(*other).index).rev() {
        for &number in at_index {
            let twins = at_index.iter().filter(|other| is_same_state(end(**other), end(number)));
            let last_seen_ns = twins.map(|twin| end(*twin).time_ns).max().unwrap_or(0);
            until_ns[number] = until_ns[number].max(last_seen_ns);
            for (previous, link) in chains.predecessors(number) {
                if link != Link::Doubtful {
                    until_ns[previous] = until_ns[previous].max(until_ns[number]);
                }
            }
        }
    }
    until_ns
}

impl fmt::Display for Unreached {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = |at: &Moment| format!("{} (revision {})", timestamp(at.time_ns), at.revision);
        match self {
            Unreached::Everywhere => write!(out, "nothing at this location can be restored"),
            Unreached::Before(first) => write!(out, "the backups begin at {}", state(first)),
            Unreached::Gap(last, next) => {
                write!(out, "the backups have a gap from {} to {}", state(last), state(next))
            }
            Unreached::After(end) => {
                write!(out, "the backups end at {}, {}", state(end), age(end.time_ns))
            }
        }
    }
}
