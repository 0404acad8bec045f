//! Every state that a keyspace has had on any member, as a tree of writes, and the rules by which a
//! store may move in that tree.
//!
//! ```text
//! empty ─► a ─► b ─► c ─► d       the first history
//!   │      │    └──► e            a fork of it: a quorum was started from old copies
//!   │      └──► r ─► f            another history: a restore, which adds the write r
//!   └──► g ─► h                   another history: a second founding
//! ```
//!
//! A *history* begins with a founding, a restore, or the first write after `--force-new-cluster`. A
//! *fence* is the revision jump that a cluster makes after it may have lost writes.
//! - LI1 A store that has served takes no write of another history.
//! - LI2 A store leaves its branch only if a fence explains it. After the operator has reset a
//!   member to an older state, a store may also lose a tail that it does not know to be committed,
//!   because no member can detect that.
//! - LI3 A write is applied on top of the state that the member it was sent to had, or of a later
//!   state on that branch, unless a fence lies between.
//! - LI4 A linearizable read has every write of its history that was acknowledged before, unless a
//!   fence lies between. Where forks are possible, a missing write may belong to another fork, so
//!   the read counts as stale only if the same process applies that write later.

use std::collections::BTreeMap;

use crate::sim::oracle::Verdict;

/// Identifies a write within its keyspace, in the order of sending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteId(pub(super) u32);

/// A write, and the revision at which it was applied.
pub(super) type Step = (WriteId, i64);

/// A state: a node of the tree. The default is the empty state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HistoryId(usize);

#[derive(Default)]
struct Node {
    parent: Position,
    depth: u64,
    step: Step,
    history: Option<HistoryId>,
    /// When the write was acknowledged, on the clock of `Lineage`.
    acknowledged: Option<u64>,
}

struct KnownHistory {
    /// The founding or restore that this history descends from.
    origin: HistoryId,
    /// The history was first seen after a revision jump (fence) that left no writes, so it may be
    /// the continuation of a known history.
    is_provisional: bool,
    /// The history that a provisional one turned out to be.
    same_as: Option<HistoryId>,
    /// The history may branch, because the operator has made a member forget entries, or has forced
    /// a new cluster.
    may_fork: bool,
    /// The write that was acknowledged last.
    acknowledged: Position,
}

/// The states that one store, a keyspace on a volume, has had.
#[derive(Clone, Debug, Default)]
pub(super) struct Trail {
    pub(super) history: Option<HistoryId>,
    /// The state of the running process, or of the last one.
    pub(super) current: Position,
    /// The newest state that the store has had. After a restart, `current` may be behind it.
    furthest: Position,
    /// The newest state on each branch that a start has loaded from the files.
    pub(super) loaded: Vec<Position>,
    pub(super) has_served: bool,
    /// The store was started with `--force-new-cluster`, so its next write begins a new history.
    pub(super) is_forced: bool,
    /// When the last linearizable read of the running process began.
    read_at: u64,
}

/// What the checks need from a member's state, besides its writes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shown {
    /// The revision of its newest fence (a jump after lost writes); less than 1 if there is none.
    pub(super) fence: i64,
    pub(super) is_alone: bool,
}

/// A linearizable read in flight.
pub(super) struct Read {
    pub(super) began: u64,
    expected: Position,
}

/// The tree of all states that one keyspace has had, on any member.
pub(super) struct Lineage {
    nodes: Vec<Node>,
    children: BTreeMap<(Position, Step), Position>,
    histories: Vec<KnownHistory>,
    /// For each write, the state of the member that it was sent to.
    sent_at: Vec<Position>,
    clock: u64,
    /// The number of branches that began within one history without a revision jump (fence).
    pub(super) forks: u64,
}

impl Default for Lineage {
    fn default() -> Lineage {
        Lineage {
            nodes: vec![Node { step: (WriteId(0), 1), ..Node::default() }],
            children: BTreeMap::new(),
            histories: Vec::new(),
            sent_at: Vec::new(),
            clock: 0,
            forks: 0,
        }
    }
}

impl Lineage {
    /// Numbers a write that is sent to a member in the state `at`.
    pub(super) fn send(&mut self, at: Position) -> WriteId {
        let write = self.next_write();
        self.sent_at.push(at);
        write
    }

    pub(super) fn next_write(&self) -> WriteId {
        WriteId(u32::try_from(self.sent_at.len()).expect("a run has few writes"))
    }

    /// Advances the clock that orders reads, acknowledgements and starts.
    pub(super) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Adds a history that is restored from a backup of the state `at`, with one more write that
    /// identifies it. Returns the trail of a store in that state.
    pub(super) fn restore(&mut self, at: Position) -> Trail {
        let (step, history) = ((self.send(at), self.revision(at) + 1), self.begin(None));
        let current = self.add(at, step, history);
        let (history, loaded) = (Some(history), vec![current]);
        Trail { history, current, furthest: current, loaded, has_served: true, ..Trail::default() }
    }

    /// Records that the history of a store may fork from here on.
    pub(super) fn allow_fork(&mut self, trail: &Trail) {
        if let Some(history) = self.history_of(trail) {
            self.histories[history.0].may_fork = true;
        }
    }

    /// Checks the state that a process has loaded from its files.
    pub(super) fn load(&mut self, trail: &mut Trail, steps: &[Step], shown: Shown) -> Verdict {
        (trail.current, trail.read_at) = (Position::default(), 0);
        self.advance(trail, Position::default(), steps, shown)?;
        if !trail.loaded.iter().any(|earlier| self.contains(*earlier, trail.current)) {
            trail.loaded.retain(|earlier| !self.contains(trail.current, *earlier));
            trail.loaded.push(trail.current);
        }
        Ok(())
    }

    /// Moves a running store to the state that results from applying `steps` to `base`, and checks
    /// that this move is allowed (LI1 to LI4).
    pub(super) fn advance(
        &mut self,
        trail: &mut Trail,
        base: Position,
        steps: &[Step],
        shown: Shown,
    ) -> Verdict {
        let mut to = base;
        for step in steps {
            to = match self.children.get(&(to, *step)) {
                Some(child) => *child,
                None => self.grow(trail, to, *step, shown)?,
            };
        }
        let from = std::mem::replace(&mut trail.current, to);
        let shared = self.common(from, to);
        let is_missed =
            |at: &Position| self.nodes[at.0].acknowledged.is_some_and(|time| time < trail.read_at);
        if let Some(at) = self.ancestors(to).take_while(|at| *at != shared).find(is_missed) {
            return Err(format!(
                "read: {} was acknowledged before a read without it",
                self.name(at)
            ));
        }
        if shared != from && shown.fence <= self.revision(shared) {
            return Err(self.left_branch(from, to));
        }
        if self.contains(trail.furthest, to) {
            return Ok(());
        }
        self.check_history(trail, to)?;
        let shared = self.common(trail.furthest, to);
        if shared != trail.furthest && shown.fence <= self.revision(shared) {
            let is_tail = trail.loaded.last().is_none_or(|loaded| self.contains(to, *loaded));
            if !is_tail || !self.may_fork(trail) {
                return Err(self.left_branch(trail.furthest, to));
            }
        }
        (trail.furthest, trail.history) = (to, self.nodes[to.0].history);
        Ok(())
    }

    /// Adds the state of a store that is the first to apply `step` after `parent`.
    fn grow(
        &mut self,
        trail: &mut Trail,
        parent: Position,
        step: Step,
        shown: Shown,
    ) -> Result<Position, String> {
        let sent_at = self.sent_at[step.0.0 as usize];
        if !self.contains(parent, sent_at) && shown.fence <= self.revision(sent_at) {
            let (sent_at, parent) = (self.name(sent_at), self.name(parent));
            let write = step.0.0;
            return Err(format!("exchange: write {write}, sent after {sent_at}, follows {parent}"));
        }
        let own = self.history_of(trail);
        let inherited = own.filter(|_| trail.has_served).or(self.nodes[parent.0].history).or(own);
        let is_fenced = step.1 > self.revision(parent) + 1;
        let history = match inherited {
            _ if std::mem::take(&mut trail.is_forced) && shown.is_alone && own.is_some() => {
                *trail.history.insert(self.begin(own))
            }
            Some(history) => {
                let mut later = self.children.range((parent, Step::default())..);
                let is_branch = later.next().is_some_and(|((from, _), sibling)| {
                    *from == parent && self.nodes[sibling.0].history == Some(history)
                });
                self.forks += u64::from(is_branch && !is_fenced);
                history
            }
            None => {
                let history = self.begin(None);
                self.histories[history.0].is_provisional = is_fenced;
                history
            }
        };
        Ok(self.add(parent, step, history))
    }

    fn begin(&mut self, forced_from: Option<HistoryId>) -> HistoryId {
        let id = HistoryId(self.histories.len());
        self.histories.push(KnownHistory {
            origin: forced_from.map_or(id, |old| self.histories[old.0].origin),
            is_provisional: false,
            same_as: None,
            may_fork: false,
            acknowledged: Position::default(),
        });
        id
    }

    fn add(&mut self, parent: Position, step: Step, history: HistoryId) -> Position {
        let (at, depth) = (Position(self.nodes.len()), self.depth(parent) + 1);
        self.nodes.push(Node { parent, depth, step, history: Some(history), acknowledged: None });
        self.children.insert((parent, step), at);
        at
    }

    /// Checks that a store which has served does not move to a state of another history (LI1).
    fn check_history(&mut self, trail: &Trail, to: Position) -> Verdict {
        let own = self.history_of(trail).filter(|_| trail.has_served);
        let other = self.nodes[to.0].history.map(|history| self.resolve(history));
        let Some((own, other)) = own.zip(other).filter(|(own, other)| own != other) else {
            return Ok(());
        };
        if self.histories[other.0].is_provisional {
            self.histories[other.0].same_as = Some(own);
            return Ok(());
        }
        Err(format!("exchange: a member at {} takes {}", self.name(trail.furthest), self.name(to)))
    }

    fn left_branch(&self, from: Position, to: Position) -> String {
        let (from, to) = (self.name(from), self.name(to));
        format!("exchange: a member gives up {from} for {to}, and no fence explains it")
    }

    /// Records that a store has acknowledged `write`, which it must have applied.
    pub(super) fn acknowledge(&mut self, trail: &Trail, write: WriteId) -> Verdict {
        let mut path = self.ancestors(trail.current).take_while(|at| at.0 != 0);
        let found = path.find(|at| self.nodes[at.0].step.0 == write);
        drop(path);
        let at = found.ok_or(format!("read: write {} is acknowledged, not applied", write.0))?;
        self.nodes[at.0].acknowledged = Some(self.tick());
        if let Some(history) = self.history_of(trail) {
            self.histories[history.0].acknowledged = at;
        }
        Ok(())
    }

    /// The write of `history` that was acknowledged last.
    pub(super) fn acknowledged(&self, history: Option<HistoryId>) -> Position {
        history.map(|it| self.histories[self.resolve(it).0].acknowledged).unwrap_or_default()
    }

    pub(super) fn begin_read(&mut self, trail: &Trail) -> Read {
        Read { began: self.tick(), expected: self.acknowledged(trail.history) }
    }

    /// Checks that a read, which has returned the store's current state, includes the writes that
    /// were acknowledged before it (LI4). `leader` is the store that confirmed the read, and must
    /// not be of another history.
    pub(super) fn end_read(
        &self,
        trail: &mut Trail,
        read: &Read,
        shown: Shown,
        leader: Option<&Trail>,
    ) -> Verdict {
        trail.read_at = trail.read_at.max(read.began);
        let (at, expected) = (trail.current, read.expected);
        let is_excused =
            self.may_fork(trail) || trail.is_forced || shown.fence > self.revision(expected);
        if !is_excused && !self.contains(at, expected) {
            return Err(format!("read: {} lacks {}", self.name(at), self.name(expected)));
        }
        match leader.filter(|leader| self.are_rivals(trail, leader)) {
            Some(leader) => {
                let (at, other) = (self.name(at), self.name(leader.current));
                Err(format!("exchange: a member at {at} reads through a leader at {other}"))
            }
            None => Ok(()),
        }
    }

    /// Whether two stores are known to be of different histories.
    pub(super) fn are_rivals(&self, one: &Trail, other: &Trail) -> bool {
        let both = self.certain_history(one).zip(self.certain_history(other));
        both.is_some_and(|(one, other)| one != other)
    }

    /// The founding or restore that a store is known to descend from.
    pub(super) fn origin_of(&self, trail: &Trail) -> Option<HistoryId> {
        let origin = self.resolve(self.histories[self.certain_history(trail)?.0].origin);
        Some(origin).filter(|it| !self.histories[it.0].is_provisional)
    }

    fn certain_history(&self, trail: &Trail) -> Option<HistoryId> {
        let history = self.history_of(trail).filter(|_| trail.has_served);
        history.filter(|it| !self.histories[it.0].is_provisional)
    }

    fn history_of(&self, trail: &Trail) -> Option<HistoryId> {
        trail.history.map(|history| self.resolve(history))
    }

    fn resolve(&self, history: HistoryId) -> HistoryId {
        self.histories[history.0].same_as.map_or(history, |other| self.resolve(other))
    }

    fn may_fork(&self, trail: &Trail) -> bool {
        self.history_of(trail).is_some_and(|history| self.histories[history.0].may_fork)
    }

    /// Whether the state `at` is `earlier`, or follows from it.
    pub(super) fn contains(&self, at: Position, earlier: Position) -> bool {
        let depth = self.depth(earlier);
        self.ancestors(at).find(|it| self.depth(*it) <= depth) == Some(earlier)
    }

    /// The newest state that both follow from.
    fn common(&self, mut one: Position, mut other: Position) -> Position {
        while one != other {
            let deeper = if self.depth(one) > self.depth(other) { &mut one } else { &mut other };
            *deeper = self.nodes[deeper.0].parent;
        }
        one
    }

    /// `at` and the states before it, down to the empty one.
    fn ancestors(&self, at: Position) -> impl Iterator<Item = Position> {
        std::iter::successors(Some(at), |at| (at.0 != 0).then(|| self.nodes[at.0].parent))
    }

    /// The writes of a state, newest first.
    pub(super) fn steps(&self, at: Position) -> impl Iterator<Item = Step> {
        self.ancestors(at).take_while(|at| at.0 != 0).map(|at| self.nodes[at.0].step)
    }

    /// The number of writes in a state.
    pub(super) fn depth(&self, at: Position) -> u64 {
        self.nodes[at.0].depth
    }

    /// The revision of the last write of a state.
    pub(super) fn revision(&self, at: Position) -> i64 {
        self.nodes[at.0].step.1
    }

    /// Describes a state for a message.
    pub(super) fn name(&self, at: Position) -> String {
        let Node { step: (write, revision), history, .. } = &self.nodes[at.0];
        history.map_or("the empty state".to_owned(), |history| {
            format!("write {} (revision {revision}, history {})", write.0, self.resolve(history).0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNFENCED: Shown = Shown { fence: 0, is_alone: false };

    /// Sends a write to a store, which applies and acknowledges it.
    fn write(lineage: &mut Lineage, trail: &mut Trail) {
        let (at, write) = (trail.current, lineage.send(trail.current));
        trail.has_served = true;
        let step = (write, lineage.revision(at) + 1);
        lineage.advance(trail, at, &[step], UNFENCED).expect("it follows");
        lineage.acknowledge(trail, write).expect("it is applied");
    }

    /// Gives a store the whole state of another, as a snapshot does.
    fn install(lineage: &mut Lineage, trail: &mut Trail, from: &Trail, shown: Shown) -> Verdict {
        let mut steps: Vec<_> = lineage.steps(from.current).collect();
        steps.reverse();
        lineage.advance(trail, Position::default(), &steps, shown)
    }

    /// A store with two writes, and a copy of it from after the first.
    fn with_copy() -> (Lineage, Trail, Trail) {
        let (mut lineage, mut trail) = (Lineage::default(), Trail::default());
        write(&mut lineage, &mut trail);
        let copy = trail.clone();
        write(&mut lineage, &mut trail);
        (lineage, trail, copy)
    }

    /// A member that has served must not take a restored state (LI1), even if that state continues
    /// its own and follows a fence. Only a new member may.
    #[test]
    fn only_a_joiner_may_take_a_restored_state() {
        let (mut lineage, trail, mut copy) = with_copy();
        let (restored, fenced) = (lineage.restore(trail.current), Shown { fence: 9, ..UNFENCED });
        assert!(install(&mut lineage, &mut copy, &restored, fenced).is_err());
        install(&mut lineage, &mut Trail::default(), &restored, UNFENCED).expect("it joins");
    }

    /// Without a fence, a store may neither switch to a fork (LI2) nor apply a write that was sent
    /// to a member on that fork (LI3). With a fence, it may switch.
    #[test]
    fn a_fork_replaces_a_state_only_with_a_fence() {
        let (mut lineage, trail, mut fork) = with_copy();
        lineage.allow_fork(&fork);
        write(&mut lineage, &mut fork);
        assert!(install(&mut lineage, &mut trail.clone(), &fork, UNFENCED).is_err());
        let mixed = [(lineage.send(fork.current), 4)];
        assert!(lineage.advance(&mut trail.clone(), trail.current, &mixed, UNFENCED).is_err());
        install(&mut lineage, &mut trail.clone(), &fork, Shown { fence: 9, ..UNFENCED })
            .expect("a fence explains it");
    }

    /// A stale read (LI4) is reported at once where no fork is possible, and otherwise when the
    /// store later applies the write that the read missed.
    #[test]
    fn a_stale_read_is_found() {
        let (mut lineage, trail, mut behind) = with_copy();
        let read = lineage.begin_read(&behind);
        assert!(lineage.end_read(&mut behind, &read, UNFENCED, None).is_err());
        lineage.allow_fork(&behind);
        lineage.end_read(&mut behind, &read, UNFENCED, None).expect("it may be a fork");
        let violation =
            install(&mut lineage, &mut behind, &trail, UNFENCED).expect_err("it is not");
        assert!(violation.starts_with("read: "), "{violation}");
    }
}
