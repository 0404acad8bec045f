//! The history of keys in the backups: that of the log, and that inside each full backup.

use ringbolt_engine::mvcc::Mvcc;

use super::archive::{Chains, Identities, Resets};
use super::replay::Stop;
use super::restore::state_at;
use super::search::{Goal, Search};
use super::source::Source;

/// The backups of one cluster.
#[derive(Clone, Copy)]
pub struct History<'a> {
    pub source: &'a Source,
    pub identities: &'a Identities,
    pub chains: &'a Chains,
}

impl History<'_> {
    /// A store in which the keys of `goal` can be read. For a revision that the log does not lead
    /// to, that is the next full backup, unless it was compacted there.
    pub fn keys_at(self, goal: Goal) -> Result<Mvcc, String> {
        let (objects, is_current) = (self.chains.objects(), self.current_objects());
        let from_log = || state_at(self.source, self.identities, self.chains, goal);
        let from_log = || from_log().map(|reached| reached.state.mvcc);
        let Goal::Revision(revision) = goal else { return from_log() };
        let numbers = || (0..objects.len()).filter(|number| is_current[*number]);
        let from_full = || {
            let is_later =
                |at: &usize| objects[*at].is_full() && objects[*at].end.revision > revision;
            let Some(full) = numbers().find(is_later) else { return Ok(None) };
            let mut search = Search::new(self.source, self.identities, self.chains);
            let state = search.attempt(&[full], Stop::End)?.ok_or(search.problems.concat())?;
            Ok::<_, String>(Some(state.mvcc).filter(|mvcc| mvcc.compacted().0 <= revision))
        };
        if numbers().any(|number| objects[number].holds(revision)) {
            return from_log().or_else(|error| from_full().ok().flatten().ok_or(error));
        }
        match from_full() {
            Ok(mvcc) => mvcc.map_or_else(from_log, Ok),
            Err(error) => from_log().or(Err(error)),
        }
    }

    /// For each object, whether it is from after the cluster's last reset.
    fn current_objects(self) -> Vec<bool> {
        let (resets, count) = (Resets::of(self.chains), self.chains.objects().len());
        let before = Vec::from_iter((0..count).map(|number| resets.count_before(number)));
        let most = before.iter().max();
        before.iter().map(|it| Some(it) == most).collect()
    }
}
