//! The history of keys in the backups: that of the log, and that inside each full backup.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::Mvcc;
use ringbolt_proto::ringboltpb::Position;

use super::archive::{Chains, Identities, Object, Resets};
use super::choice::state_at;
use super::coverage::Coverage;
use super::replay::Stop;
use super::search::{Goal, Search};
use super::source::{Source, warn};

/// The backups of one cluster.
#[derive(Clone, Copy)]
pub struct ClusterBackups<'a> {
    pub source: &'a Source,
    pub identities: &'a Identities,
    pub chains: &'a Chains,
}

/// Where [`ClusterBackups::walk`] has come to. Unit of the times: nanoseconds since the Unix epoch.
#[derive(Clone, Copy)]
pub enum Stage {
    /// A full backup is loaded.
    Full,
    /// An entry of the log has made the revisions above `after`.
    Entry { after: Revision, time_ns: Option<u64> },
    /// The log of this full backup has ended.
    End { time_ns: u64 },
}

impl ClusterBackups<'_> {
    /// Builds a store in which the keys as of `goal` can be read. A revision that the log does not
    /// lead to is read from the MVCC history of the next full backup, unless it is compacted there.
    /// A time that the backups do not reach is refused. Also returns the end of the last object
    /// that was read.
    pub fn keys_at(self, goal: Goal) -> Result<(Mvcc, Position), String> {
        let (objects, is_current) = (self.chains.objects(), self.current_objects());
        let from_log = || state_at(self.source, self.identities, self.chains, goal);
        let from_log =
            || from_log().map(|it| (it.state.mvcc, objects[it.route[it.route.len() - 1]].end));
        let Goal::Revision(revision) = goal else { return from_log() };
        let from_full = |full: Option<usize>| {
            let Some(full) = full else { return Ok(None) };
            let mut search = Search::new(self.source, self.identities, self.chains);
            let state = search.attempt(&[full], Stop::End)?.ok_or(search.problems.concat())?;
            let has_revision = state.mvcc.compacted().0 <= revision;
            Ok::<_, String>(has_revision.then_some((state.mvcc, objects[full].end)))
        };
        let log_or = |full| from_log().or_else(|error| from_full(full).ok().flatten().ok_or(error));
        let numbers = || (0..objects.len()).filter(|number| is_current[*number]);
        let next_full = numbers().find(|at| is_full_after(&objects[*at], revision));
        if numbers().any(|number| objects[number].holds(revision)) {
            return log_or(next_full);
        }
        match from_full(next_full) {
            Ok(found) => found.map_or_else(|| log_or(self.full_before_restore(revision)), Ok),
            Err(error) => from_log().or(Err(error)),
        }
    }

    /// The newest state that can be restored.
    pub fn end(self) -> Option<Position> {
        Coverage::of(self.chains).end()
    }

    /// When the backups end.
    pub fn end_ns(self) -> u64 {
        self.end().map_or(0, |end| end.time_ns)
    }

    /// Replays each full backup with its log, from the newest back to the last one before
    /// `since_ns`. `visit` may see a revision twice. Returns whether older backups were left
    /// unread.
    pub fn walk(self, since_ns: u64, visit: &mut dyn FnMut(&Mvcc, Stage)) -> Result<bool, String> {
        let (objects, is_current) = (self.chains.objects(), self.current_objects());
        let mut search = Search::new(self.source, self.identities, self.chains);
        let (mut reached, mut reached_ns) = (i64::MAX, u64::MAX);
        let has_older = loop {
            let routes = search.routes(Goal::Revision(reached));
            let start =
                |at: usize| objects[at].after.map_or(objects[at].end.revision, |it| it.revision);
            let counts = |at: usize| is_current[at] && routes.is_certain(at) && start(at) < reached;
            let Some(route) = self.chains.newest(counts).and_then(|at| routes.to(at)) else {
                break false;
            };
            if reached_ns <= since_ns {
                break true;
            }
            let mut first = Some(Stage::Full);
            let state = search.observe(&route, Stop::End, &mut |it| {
                let (after, time_ns) = (it.revision_before, it.envelope.map(|it| it.time_ns));
                visit(&it.state.mvcc, first.take().unwrap_or(Stage::Entry { after, time_ns }));
                ControlFlow::Continue(())
            })?;
            if let Some(state) = state {
                let [full, last] = [0, route.len() - 1].map(|step| &objects[route[step]].end);
                visit(&state.mvcc, Stage::End { time_ns: last.time_ns });
                (reached, reached_ns) = (full.revision, full.time_ns);
            }
        };
        if reached == i64::MAX {
            let missing =
                || format!("{} has no full backup; see `backup list`", self.source.archive);
            return Err(search.problems.into_iter().next().unwrap_or_else(missing));
        }
        search.problems.iter().for_each(|problem| warn(problem));
        Ok(has_older)
    }

    /// The first full backup after `revision`, in the latest of the earlier histories that has one.
    fn full_before_restore(self, revision: i64) -> Option<usize> {
        let (objects, resets) = (self.chains.objects(), Resets::of(self.chains));
        let current = self.end()?.history_id;
        (0..objects.len())
            .filter(|at| objects[*at].end.history_id != current)
            .filter(|at| is_full_after(&objects[*at], revision))
            .min_by_key(|at| (Reverse(resets.count_before(*at)), objects[*at].end.revision))
    }

    /// For each object, whether it is from after the cluster's last reset.
    fn current_objects(self) -> Vec<bool> {
        let (resets, count) = (Resets::of(self.chains), self.chains.objects().len());
        let before = Vec::from_iter((0..count).map(|number| resets.count_before(number)));
        let most = before.iter().max();
        before.iter().map(|it| Some(it) == most).collect()
    }
}

fn is_full_after(object: &Object, revision: i64) -> bool {
    object.is_full() && object.end.revision > revision
}
