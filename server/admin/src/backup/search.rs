//! Finds and replays a route to the state that a restore asks for, around objects that turn out to
//! be unusable.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use ringbolt_engine::state::{RollingHash, State};
use ringbolt_proto::ringboltpb::Position;

use super::archive::limits::DETOURS_MAX;
use super::archive::{
    Chains, Identities, Link, Object, ReadError, Resets, Routes, has_hash, is_same_state, timestamp,
};
use super::coverage::Coverage;
use super::replay::{Failure, Observer, Stop, replay};
use super::source::{Source, seconds};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The newest one in the backups.
    Newest,
    /// The one right after the write that made this revision.
    Revision(i64),
    /// The one at this time. Unit: nanoseconds since the Unix epoch.
    Time(u64),
    /// The one after an entry.
    Entry {
        /// The entry's Raft index.
        index: u64,
        /// The rolling hash after it, or the [`fingerprint`].
        hash: u64,
    },
}

/// A restored state, and the numbers of the objects that it was built from.
pub struct Reached {
    /// The state.
    pub state: State,
    /// A full backup, then segments.
    pub route: Vec<usize>,
    /// When the cluster had this state. Unit: nanoseconds since the Unix epoch.
    pub time_ns: u64,
}

/// The backups of one cluster, and what has been learned about them by reading.
pub struct Search<'a> {
    /// One message for each unusable object that was met.
    pub problems: Vec<String>,
    /// How many of the unusable objects in `problems` were deleted after the backups were listed,
    /// for example by pruning.
    pub deleted_count: usize,
    source: &'a Source,
    identities: &'a Identities,
    chains: &'a Chains,
    unusable: BTreeSet<usize>,
    /// Pairs of an object and a segment that seemed to continue it, but does not.
    false_links: BTreeSet<(usize, usize)>,
    lacks_key: bool,
    resets_max: usize,
}

impl<'a> Search<'a> {
    /// Starts with the assumption that all objects are intact.
    #[must_use]
    pub fn new(source: &'a Source, identities: &'a Identities, chains: &'a Chains) -> Search<'a> {
        let (unusable, false_links) = (BTreeSet::new(), BTreeSet::new());
        let problems = Vec::new();
        Search {
            problems,
            deleted_count: 0,
            source,
            identities,
            chains,
            unusable,
            false_links,
            lacks_key: false,
            resets_max: usize::MAX,
        }
    }

    /// Looks for a revision only among the states that follow at most this many resets.
    #[must_use]
    pub fn after_at_most(self, resets_max: usize) -> Search<'a> {
        Search { resets_max, ..self }
    }

    /// Builds the state of `goal`.
    ///
    /// # Errors
    /// The store failed; or no intact route leads there, and the text says what can be restored.
    pub fn reach(&mut self, goal: Goal) -> Result<Reached, String> {
        let mut targets = self.targets(goal)?;
        let candidates = targets.len();
        while self.unusable.len() + self.false_links.len() <= DETOURS_MAX {
            let routes = self.routes(goal);
            let Some(route) = targets.iter().find_map(|target| routes.to(*target)) else { break };
            let Some(reached) = self.attempt_goal(&route, goal)? else { continue };
            let state = &reached.state;
            let revision = state.mvcc.revision().0;
            match goal {
                Goal::Revision(wanted) if wanted != revision => {
                    return Err(format!(
                        "there never was a revision {wanted}: a fence skipped it and went on at \
                         {revision}; choose another"
                    ));
                }
                Goal::Entry { hash, .. }
                    if hash != state.rolling_hash().value() && hash != fingerprint(state) =>
                {
                    targets.retain(|target| route.last() != Some(target));
                }
                _ => return Ok(reached),
            }
        }
        let cause = match (self.problems.first(), targets.first()) {
            (Some(problem), _) => problem.clone(),
            (None, Some(target)) if targets.len() == candidates => self.missing_before(*target),
            (None, _) => self.not_covered(goal),
        };
        Err(self.with_advice(&cause, goal))
    }

    /// The routes that avoid all known problems and do not pass `goal` before their last object.
    #[must_use]
    pub fn routes(&self, goal: Goal) -> Routes {
        self.chains.routes(|previous, number| {
            let can_follow = |previous: usize| {
                let end = &self.chains.objects()[previous].end;
                let is_before_goal = match goal {
                    Goal::Newest => true,
                    Goal::Revision(revision) => end.revision < revision,
                    Goal::Time(time_ns) => end.time_ns <= time_ns,
                    Goal::Entry { index, .. } => end.index < index,
                };
                is_before_goal && !self.false_links.contains(&(previous, number))
            };
            !self.unusable.contains(&number) && previous.is_none_or(can_follow)
        })
    }

    /// Replays a route. `None` means that it has met a problem, which later routes avoid.
    ///
    /// # Errors
    /// The store failed.
    pub fn attempt(&mut self, route: &[usize], stop: Stop) -> Result<Option<State>, String> {
        self.observe(route, stop, &mut |_| ControlFlow::Continue(()))
    }

    /// Like [`Search::attempt`], and shows each entry to `observer`.
    ///
    /// # Errors
    /// The store failed.
    pub fn observe(
        &mut self,
        route: &[usize],
        stop: Stop,
        observer: Observer<'_>,
    ) -> Result<Option<State>, String> {
        let objects: Vec<&Object> = route.iter().map(|at| &self.chains.objects()[*at]).collect();
        let Failure { step, error, is_mismatch } =
            match replay(self.source, self.identities, &objects, stop, observer, false) {
                Ok(state) => return Ok(Some(state)),
                Err(failure) => failure,
            };
        self.lacks_key |= matches!(error, ReadError::Key(_));
        let text = match error {
            ReadError::Fatal(text) => return Err(text),
            ReadError::Key(text) | ReadError::Object(text) => text,
            ReadError::Deleted => {
                self.deleted_count += 1;
                "was deleted meanwhile".to_owned()
            }
        };
        let link = is_mismatch.then(|| Link::of(&objects[step - 1].end, objects[step])).flatten();
        match link {
            Some(Link::Inside | Link::Doubtful) => {
                self.false_links.insert((route[step - 1], route[step]))
            }
            _ => self.unusable.insert(route[step]),
        };
        if link != Some(Link::Doubtful) {
            self.problems.push(format!("{} {text}", self.url(route[step])));
        }
        Ok(None)
    }

    /// True if reading has shown that this object cannot be used.
    #[must_use]
    pub fn is_unusable(&self, number: usize) -> bool {
        self.unusable.contains(&number)
    }

    /// True if an object could not be read for lack of the right private key.
    #[must_use]
    pub fn lacks_key(&self) -> bool {
        self.lacks_key
    }

    /// Describes the hole that leaves a segment without a route.
    #[must_use]
    pub fn missing_before(&self, mut number: usize) -> String {
        let is_sound = |(_, link): &(usize, Link)| *link != Link::Doubtful;
        while let Some((previous, _)) = self.chains.predecessors(number).find(is_sound) {
            number = previous;
        }
        let (objects, after) = (self.chains.objects(), self.url(number));
        let Some(start) = objects[number].after else {
            return format!("no log leads from {after} to the state that was asked for");
        };
        let earlier = objects.iter().filter(|other| other.end.time_ns <= start.time_ns);
        match earlier.max_by_key(|other| other.end.time_ns) {
            Some(before) if before.end.index < start.index => format!(
                "the log of entries {} to {} (up to revision {}) is missing, between {} and \
                 {after}",
                before.end.index + 1,
                start.index,
                start.revision,
                before.name,
            ),
            _ => format!("the full backup or the log before {after} is missing"),
        }
    }

    /// Adds to the cause of a refusal what can be restored instead. That is never a state after the
    /// goal, which may hold the accident that the user wants to undo.
    #[must_use]
    pub fn with_advice(&self, cause: &str, goal: Goal) -> String {
        if self.lacks_key {
            return cause.to_owned();
        }
        let (routes, objects) = (self.routes(Goal::Newest), self.chains.objects());
        let is_before_goal = |end: &Position| match goal {
            Goal::Newest => true,
            Goal::Revision(revision) => end.revision <= revision,
            Goal::Time(time_ns) => end.time_ns <= time_ns,
            Goal::Entry { index, .. } => end.index <= index,
        };
        let ends = (0..objects.len())
            .filter(|number| routes.is_certain(*number))
            .map(|at| &objects[at].end);
        let Some(oldest) = ends.clone().min_by_key(|end| end.time_ns) else {
            return format!("{cause}; nothing at this location can be restored");
        };
        let Some(newest) =
            self.chains.newest(|at| routes.is_certain(at) && is_before_goal(&objects[at].end))
        else {
            let (revision, time) = (oldest.revision, seconds(oldest.time_ns));
            return format!(
                "{cause}; every state that can be restored is later, from revision {revision} of \
                 {time} on; see `backup list`"
            );
        };
        let (revision, time) = (objects[newest].end.revision, seconds(objects[newest].end.time_ns));
        let which = if ends.clone().all(is_before_goal) { "" } else { " before that" };
        format!(
            "{cause}; the highest revision that can be restored{which} is {revision}, of {time}: \
             give --to-revision {revision}, or see `backup list`"
        )
    }

    /// The objects in which the goal lies, best first.
    fn targets(&self, goal: Goal) -> Result<Vec<usize>, String> {
        let objects = self.chains.objects();
        let mut targets = match goal {
            Goal::Newest => self.ending_like(self.chains.newest(|_| true)),
            Goal::Time(time_ns) => return self.targets_at(time_ns),
            Goal::Revision(revision) => self.matching(|object| object.holds(revision)),
            Goal::Entry { index, hash } => self.matching(|object| match object.after {
                Some(start) if index < object.end.index => start.index < index,
                _ if !has_hash(&object.end) => object.end.index == index,
                _ => (object.end.index, object.end.rolling_hash) == (index, hash),
            }),
        };
        targets.sort_by_key(|number| Reverse(self.chains.order(*number)));
        // A full backup takes less reading than the log. But for a revision the log is preferred,
        // because a full backup may hold leases or users that were changed after that write.
        let prefers_log = matches!(goal, Goal::Revision(_));
        targets.sort_by_key(|number| objects[*number].is_full() == prefers_log);
        if prefers_log {
            // If the revision was used again after a reset, restore its latest use.
            let resets = Resets::of(self.chains);
            targets.retain(|number| resets.count_before(*number) <= self.resets_max);
            let latest = targets.iter().map(|number| resets.count_before(*number)).max();
            targets.retain(|number| Some(resets.count_before(*number)) == latest);
        }
        if prefers_log && !targets.iter().all(|number| self.chains.is_superseded(*number)) {
            targets.retain(|number| !self.chains.is_superseded(*number));
        }
        Ok(targets)
    }

    /// The objects in which the state at `time_ns` lies: the segments that span that time, or else
    /// the objects that end in a state which is known to have lasted until then.
    fn targets_at(&self, time_ns: u64) -> Result<Vec<usize>, String> {
        Coverage::of(self.chains).require_state(time_ns)?;
        let objects = self.chains.objects();
        let Some(last) = self.chains.last_at(time_ns) else {
            return Ok(Vec::new());
        };
        let continues = |number: &usize| {
            let mut links = self.chains.predecessors(*number);
            links.any(|(previous, link)| previous == last && link != Link::Doubtful)
        };
        let mut spanning: Vec<usize> = (0..objects.len()).filter(continues).collect();
        // Prefer segments that start by that time. A segment that starts later may be of a later
        // history that passes through the same state.
        let starts_later = |number: &usize| objects[*number].after.map(|it| it.time_ns > time_ns);
        if spanning.iter().any(|number| starts_later(number) == Some(false)) {
            spanning.retain(|number| starts_later(number) == Some(false));
        }
        if !spanning.is_empty() {
            return Ok(spanning);
        }
        let same = self.ending_like(Some(last));
        let has_lasted = same.iter().any(|number| objects[*number].end.time_ns >= time_ns);
        Ok(if has_lasted { same } else { Vec::new() })
    }

    fn attempt_goal(&mut self, route: &[usize], goal: Goal) -> Result<Option<Reached>, String> {
        let objects = self.chains.objects();
        let [start, end] = [0, route.len() - 1].map(|step| &objects[route[step]].end);
        let stop = match goal {
            Goal::Newest => Stop::End,
            Goal::Revision(revision) => Stop::Revision(revision),
            // Replay the whole route, without comparing the entries' times. A member whose clock is
            // ahead may have dated a write after the end of its segment.
            Goal::Time(time_ns) if end.time_ns <= time_ns => Stop::End,
            Goal::Time(time_ns) => Stop::Time(time_ns),
            Goal::Entry { index, .. } => Stop::Index(index),
        };
        // A replay that enters a segment in its middle and stops early may pass no hash that
        // proves the link. So it first runs to the end.
        if let ([.., previous, last], Stop::Revision(_) | Stop::Time(_)) = (route, stop)
            && Link::of(&objects[*previous].end, &objects[*last]) != Some(Link::Exact)
            && self.attempt(route, Stop::End)?.is_none()
        {
            return Ok(None);
        }
        let mut written_ns = start.time_ns;
        let state = self.observe(route, stop, &mut |applied| {
            written_ns = applied.envelope.map_or(written_ns, |envelope| envelope.time_ns);
            ControlFlow::Continue(())
        })?;
        let time_ns = match goal {
            Goal::Newest => end.time_ns,
            Goal::Time(time_ns) => time_ns,
            Goal::Revision(_) | Goal::Entry { .. } => written_ns,
        };
        Ok(state.map(|state| Reached { state, route: route.to_vec(), time_ns }))
    }

    fn not_covered(&self, goal: Goal) -> String {
        let wanted = match goal {
            Goal::Newest => "any state".to_owned(),
            Goal::Revision(revision) => format!("revision {revision}"),
            Goal::Time(time_ns) => format!("the state of {}", timestamp(time_ns)),
            Goal::Entry { index, hash } => format!("entry {index} with the hash {hash:016x}"),
        };
        format!("no backup in {} holds {wanted}", self.source.archive)
    }

    /// The objects that end in the same state as this one.
    fn ending_like(&self, number: Option<usize>) -> Vec<usize> {
        let wanted = number.map(|number| &self.chains.objects()[number].end);
        self.matching(|object| wanted.is_some_and(|wanted| is_same_state(wanted, &object.end)))
    }

    fn matching(&self, matches: impl Fn(&Object) -> bool) -> Vec<usize> {
        let objects = self.chains.objects();
        (0..objects.len()).filter(|number| matches(&objects[*number])).collect()
    }

    fn url(&self, number: usize) -> String {
        format!("{}/{}", self.source.archive, self.chains.objects()[number].name)
    }
}

/// A hash that tells this state from states of other histories at the same index: the rolling hash,
/// or in a mixed cluster a hash of the keys.
#[must_use]
pub fn fingerprint(state: &State) -> u64 {
    if state.rolling_hash() != RollingHash::UNSEEDED {
        return state.rolling_hash().value();
    }
    state.mvcc.revision().0.cast_unsigned().rotate_left(32) ^ u64::from(state.mvcc.hash_now().hash)
}
