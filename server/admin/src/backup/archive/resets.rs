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

use ringbolt_engine::Revision;
use ringbolt_proto::ringboltpb::Position;

use super::catalog::{Chains, Link};
use super::limits::CLOCK_SKEW_NS;
use super::name::{Object, timestamp};
use super::order::Order;

/// The resets of one cluster.
pub struct Resets<'a> {
    chains: &'a Chains,
    /// For each reset, the [`Order`] of the last object before it. Ascending.
    orders: Vec<Order>,
    states: Vec<LastState>,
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
        let mut resets = Resets { chains, orders: Vec::new(), states: Vec::new() };
        let mut with_keys = None;
        for (place, &last) in order.iter().enumerate() {
            if !is_empty(&objects[last].end) {
                with_keys = Some(last);
            }
            let later = if is_continued[last] { &[] } else { &order[place + 1..] };
            let Some((cause, companions)) = reset_after(chains, last, later) else { continue };
            resets.orders.push(chains.order(last));
            resets.states.extend(with_keys.take().map(|number| LastState {
                number,
                cause,
                companions,
            }));
        }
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

    /// The flag of `backup restore` that selects the end of an object: its revision, unless that
    /// was used again after a reset.
    #[must_use]
    pub fn restore_flag(&self, number: usize) -> String {
        let objects = self.chains.objects();
        let Position { revision, time_ns, .. } = objects[number].end;
        let is_later = |other: usize| self.count_before(other) > self.count_before(number);
        match (0..objects.len()).any(|other| objects[other].holds(revision) && is_later(other)) {
            true => format!("--to-time {}", timestamp(time_ns)),
            false => format!("--to-revision {revision}"),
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

/// The reset between `last` and the first of the `later` objects that really came after it, and
/// the objects that must stay because of it.
fn reset_after(chains: &Chains, last: usize, later: &[usize]) -> Option<(Cause, Vec<usize>)> {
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
            return Some((inferred(before, &object.end).unwrap_or(Cause::Loss), vec![last, next]));
        }
        match recorded(before, &object.end) {
            Some(_) if object.end.index < before.index && ancestors[next] => {}
            Some(cause) => return Some((cause, Vec::from_iter(object.after.map(|_| next)))),
            None if is_earlier(next) => {}
            None => return inferred(before, &object.end).map(|cause| (cause, vec![last, next])),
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

/// If the number of keys is unknown, only a store that was never written to is known to be empty.
fn is_empty(position: &Position) -> bool {
    position.keys.map_or(position.revision <= Revision::FIRST.0, |keys| keys == 0)
}
