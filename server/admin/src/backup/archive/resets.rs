//! Where a cluster began a new history or lost writes, judged by the names of its objects. Both are
//! a *reset*: what follows may lack what came before, however new it is and whatever its revision.
//!
//! ```text
//!   history 7a                 history 7a, fenced       history c3
//!   F ── S ── S ── S           F    F    F              F ── S
//!                  ▲           (all empty)
//!                  the last state with keys, before both resets
//! ```
//!
//! The history id and the newest fence show most resets. The others are inferred from two
//! neighbours in time: those of a store without an id, and a return to a copy of its directory.

use std::cmp::Reverse;

use ringbolt_proto::ringboltpb::Position;

use super::catalog::{Chains, Link};
use super::limits::{CLOCK_SKEW_NS, LAST_STATES_NAMED_MAX, SETTLING_NS};
use super::name::{Object, timestamp};
use super::order::Order;

/// The resets of one cluster.
pub struct Resets<'a> {
    chains: &'a Chains,
    /// For each reset, the [`Order`] of the last object before it. Ascending.
    orders: Vec<Order>,
    states: Vec<LastState>,
    /// The objects that can be restored, oldest first.
    restorable: Vec<usize>,
}

/// The last state with keys that can be restored from before one reset, or several in a row.
#[derive(Clone, Debug)]
pub struct LastState {
    /// The backup object that ends in this state.
    pub number: usize,
    /// The kind of the first reset after this state.
    pub cause: Cause,
    /// The other backup objects that pruning must keep with this state: the objects from which the
    /// reset is inferred, and a segment that spans the reset and so may hold writes made between
    /// this state and the reset.
    pub companions: Vec<usize>,
    /// The first object after the reset, if the store may have started without its data there and
    /// has not been restored since.
    emptied: Option<usize>,
}

/// The kind of a reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The cluster was founded, restored, imported, converted or forced.
    NewHistory,
    /// Writes may have been lost: the history has a new fence (a jump of the revision), or went
    /// back to an earlier state.
    Loss,
}

impl<'a> Resets<'a> {
    /// Finds the resets between the objects that can be restored.
    #[must_use]
    pub fn of(chains: &'a Chains) -> Resets<'a> {
        let (objects, routes) = (chains.objects(), chains.routes(|_, _| true));
        let mut order = Vec::from_iter((0..objects.len()).filter(|it| routes.is_certain(*it)));
        // Of objects with one state the full backup comes last, because it needs no others.
        order.sort_by_key(|it| (chains.order(*it), objects[*it].is_full(), *it));
        let mut is_continued = vec![false; objects.len()];
        for &number in &order {
            for (previous, link) in chains.predecessors(number) {
                let (before, after) = (&objects[previous].end, &objects[number].end);
                is_continued[previous] |= link != Link::Doubtful
                    && recorded(before, after).or(inferred(before, after)).is_none();
            }
        }
        let mut resets =
            Resets { chains, orders: Vec::new(), states: Vec::new(), restorable: Vec::new() };
        let mut with_keys = None;
        for (place, &last) in order.iter().enumerate() {
            if !objects[last].is_empty() {
                with_keys = Some(last);
            }
            let later = if is_continued[last] { &[] } else { &order[place + 1..] };
            let Some((cause, first, companions)) = reset_after(chains, last, later) else {
                continue;
            };
            resets.orders.push(chains.order(last));
            if cause == Cause::NewHistory {
                resets.note_new_history(&objects[first]);
            }
            resets.states.extend(with_keys.take().map(|number| LastState {
                number,
                cause,
                companions,
                emptied: is_emptied(&objects[number].end, cause, &objects[first]).then_some(first),
            }));
        }
        resets.restorable = order;
        resets
    }

    /// The last state before each reset, oldest first.
    #[must_use]
    pub fn states(&self) -> &[LastState] {
        &self.states
    }

    /// How many resets came before the end of an object.
    #[must_use]
    pub fn count_before(&self, number: usize) -> usize {
        self.orders.partition_point(|last| *last < self.chains.order(number))
    }

    /// The states that the store has lost by being emptied, and that a restore may therefore be
    /// meant to bring back, newest first. There are none once the store has been restored, or has
    /// been in use for [`SETTLING_NS`] since. Of many states, these are the newest few and the one
    /// with the most keys.
    #[must_use]
    pub fn emptied(&self) -> Vec<&LastState> {
        let Some((_, first)) = self.last_emptying() else { return Vec::new() };
        if self.last_write_ns().saturating_sub(self.chains.order(first).time_ns) >= SETTLING_NS {
            return Vec::new();
        }
        let mut states = Vec::from_iter(self.states.iter().rev().filter(|it| it.emptied.is_some()));
        let largest = states.iter().copied().min_by_key(|it| Reverse(self.keys_of(it)));
        states.truncate(LAST_STATES_NAMED_MAX);
        states.extend(largest.filter(|it| states.iter().all(|other| other.number != it.number)));
        states
    }

    /// The newest state that the store has lost by being emptied, and the first object after that.
    /// Only this object shows for how long the store has been in use since.
    #[must_use]
    pub fn last_emptying(&self) -> Option<(usize, usize)> {
        self.states.iter().rev().find_map(|state| Some((state.number, state.emptied?)))
    }

    /// Whether an object has ended less than [`SETTLING_NS`] before the newest one.
    #[must_use]
    pub fn is_recent(&self, number: usize) -> bool {
        let newest_ns = self.restorable.last().map_or(0, |it| self.chains.order(*it).time_ns);
        newest_ns.saturating_sub(self.chains.order(number).time_ns) < SETTLING_NS
    }

    /// The number of keys in a state, if its name has it.
    #[must_use]
    pub fn keys_of(&self, state: &LastState) -> Option<u64> {
        self.chains.objects()[state.number].end.keys
    }

    /// The flag of `backup restore` that selects the end of an object. That is its time, which
    /// includes the leases and users from after its last write. If a clock has gone back, it is the
    /// revision, unless that was used again after a reset.
    #[must_use]
    pub fn restore_flag(&self, number: usize) -> String {
        let objects = self.chains.objects();
        let Position { revision, time_ns, .. } = objects[number].end;
        let is_later = |other: usize| self.count_before(other) > self.count_before(number);
        let is_reused = |other: usize| objects[other].holds(revision) && is_later(other);
        match self.chains.has_unique_time(number) || (0..objects.len()).any(is_reused) {
            true => format!("--to-time {}", timestamp(time_ns)),
            false => format!("--to-revision {revision}"),
        }
    }

    /// The logical time of the first backup that has the newest revision.
    fn last_write_ns(&self) -> u64 {
        let revision = |number: &usize| self.chains.objects()[*number].end.revision;
        let idle = self.restorable.chunk_by(|a, b| revision(a) == revision(b)).next_back();
        idle.map_or(0, |numbers| self.chains.order(numbers[0]).time_ns)
    }

    /// Notes that a new history has begun with `first`. If it has brought the keys of an earlier
    /// state back, an operator has restored the store, and that state is no longer missed.
    fn note_new_history(&mut self, first: &Object) {
        for state in &mut self.states {
            let before = &self.chains.objects()[state.number].end;
            if !is_emptied(before, Cause::NewHistory, first)
                && !has_lost_most_keys(before, &first.end)
            {
                state.emptied = None;
            }
        }
    }
}

impl Cause {
    /// The words for reports.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Cause::NewHistory => "new history",
            Cause::Loss => "loss",
        }
    }
}

/// The reset between `last` and the first of the `later` objects that really came after it: its
/// cause, that object, and the objects that must stay because of it.
fn reset_after(
    chains: &Chains,
    last: usize,
    later: &[usize],
) -> Option<(Cause, usize, Vec<usize>)> {
    let objects = chains.objects();
    let before = &objects[last].end;
    let ancestors = std::cell::LazyCell::new(|| chains.ancestors(last));
    let leaves_it = |next: &Object| {
        next.lineage.forked_from.is_some_and(|hash| {
            let mut states = objects.iter().zip(ancestors.iter());
            states.any(|(object, leads_there)| *leads_there && object.end.rolling_hash == hash)
        })
    };
    // Whether `next` only seems to come after `last`, because the clocks of two members differ or a
    // clock went back.
    let is_earlier = |next: usize| {
        let after = &objects[next].end;
        let is_close =
            before.history_id != 0 && after.time_ns.abs_diff(before.time_ns) <= CLOCK_SKEW_NS;
        let is_behind = after.index < before.index && after.revision <= before.revision;
        is_behind && (ancestors[next] || is_close)
    };
    for &next in later {
        let object = &objects[next];
        if leaves_it(object) && recorded(before, &object.end).is_none() {
            return Some((
                inferred(before, &object.end).unwrap_or(Cause::Loss),
                next,
                vec![last, next],
            ));
        }
        match recorded(before, &object.end) {
            Some(_) if object.end.index < before.index && ancestors[next] => {}
            Some(cause) => return Some((cause, next, Vec::from_iter(object.after.map(|_| next)))),
            None if is_earlier(next) => {}
            None => {
                return inferred(before, &object.end).map(|cause| (cause, next, vec![last, next]));
            }
        }
    }
    None
}

/// The reset that the history ids and the fences show between two positions.
fn recorded(before: &Position, after: &Position) -> Option<Cause> {
    if before.history_id == 0 && after.is_upgraded {
        return (after.fenced > before.revision).then_some(Cause::Loss);
    }
    if before.history_id != after.history_id {
        return Some(Cause::NewHistory);
    }
    (before.fenced != after.fenced).then_some(Cause::Loss)
}

/// The reset that must lie between two positions, if no ordinary log could lead from one to the
/// other: they go back, or the revision jumps.
fn inferred(before: &Position, after: &Position) -> Option<Cause> {
    let has_gone_back = after.index < before.index
        || after.term < before.term
        || after.revision < before.revision
        || (after.index == before.index && after.rolling_hash != before.rolling_hash);
    // Only a fence advances the revision by more than one.
    let has_fence = after.revision > before.revision
        && after.revision.abs_diff(before.revision) > after.index.saturating_sub(before.index);
    match before.history_id {
        0 if has_gone_back && !has_fence => Some(Cause::NewHistory),
        _ => (has_gone_back || has_fence).then_some(Cause::Loss),
    }
}

/// Whether the store may have started without its data at a reset. `first` is the first backup
/// after the reset, and clients may have written any number of keys before it was taken.
fn is_emptied(before: &Position, cause: Cause, first: &Object) -> bool {
    let after = &first.end;
    // An entry makes at most one revision, so a store that is further ahead has started with data.
    let may_be_founded = cause == Cause::NewHistory
        && (after.fenced, after.is_upgraded) == (0, false)
        && after.revision.cast_unsigned() <= after.index + 1;
    // Only an operator begins a new history above the old one, by a restore or by force.
    let is_deliberate = cause == Cause::NewHistory && after.fenced > before.revision;
    let has_shrunk = match after.keys {
        Some(_) => has_lost_most_keys(before, after),
        None => cause == Cause::Loss,
    };
    first.is_empty() || (first.is_full() && (may_be_founded || (has_shrunk && !is_deliberate)))
}

fn has_lost_most_keys(before: &Position, after: &Position) -> bool {
    before.keys.zip(after.keys).is_some_and(|(before, after)| after.saturating_mul(2) < before)
}
