//! Checks users, roles and permissions.
//!
//! The auth store goes through a sequence of [`Version`]s. The checker sees the store at every
//! publication, response and restart, and verifies that:
//! - each new version follows from the last by changes that clients have sent, each used once,
//! - a version has the same content, and the same place in the log, on every member and in every
//!   incarnation, whether it came from the log, a checkpoint or a snapshot,
//! - each change and each write has the outcome that the model gives at its position in the log
//!   (see `decisions`).
//!
//! A denied write cannot explain any revision, so the oracle reports any effect that it has.

pub mod coverage;
mod decisions;
mod model;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use ringbolt_engine::auth::{AuthChange, Principal};
use ringbolt_engine::state::State;

use super::oracle::Verdict;
use coverage::{AuthCoverage, Situation};
use model::AuthModel;
pub use model::Version;

/// Whether the clients of this seed use users and roles. In the other seeds, all requests are for
/// keys and leases.
#[must_use]
pub fn is_used_by(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// A place in the log: the applied index, and the revision of the keys there.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    index: u64,
    revision: i64,
}

/// The auth store that a member has at one place in the log.
#[derive(Clone, Debug)]
pub struct Shown {
    at: Position,
    store: AuthModel,
}

impl Shown {
    /// Copies the auth store of a state.
    #[must_use]
    pub fn of(state: &State) -> Shown {
        let at = Position { index: state.applied().0, revision: state.mvcc.revision().0 };
        Shown { at, store: AuthModel::of(&state.auth) }
    }
}

/// What is known about one version of the auth store.
#[derive(Default)]
struct Known {
    /// The possible contents. Only a version that was never seen can have several.
    stores: Vec<AuthModel>,
    /// The first and the last log position at which this version was seen.
    seen: Option<(Position, Position)>,
}

/// A change of users or roles that was sent, and whose client has no result yet.
struct Open {
    principal: Principal,
    change: AuthChange,
    /// The change has certainly taken effect.
    is_applied: bool,
}

/// The memo of `search`. For each set of calls: the auth stores that result from applying them in
/// different orders, and whether the target can be reached from each.
type Visited = BTreeMap<BTreeSet<u64>, Vec<(AuthModel, bool)>>;

/// Checks the auth store of one keyspace.
pub struct AuthChecker {
    versions: BTreeMap<Version, Known>,
    /// The changes without a result, by the oracle's call id.
    open: BTreeMap<u64, Open>,
    /// Where the known history begins. It moves when a cluster loses history and jumps its revision
    /// (a fence).
    start: Position,
    /// A cluster may refuse changes with `NotCapable` until its members have agreed on a format
    /// level.
    pub(crate) is_cluster: bool,
    pub(crate) coverage: AuthCoverage,
}

impl Default for AuthChecker {
    fn default() -> AuthChecker {
        let store = AuthModel::new();
        AuthChecker {
            versions: BTreeMap::from([(store.version, Known { stores: vec![store], seen: None })]),
            open: BTreeMap::new(),
            start: Position::default(),
            is_cluster: false,
            coverage: AuthCoverage::default(),
        }
    }
}

impl AuthChecker {
    /// The newest auth store that any member has shown.
    fn latest(&self) -> &AuthModel {
        &self.versions.values().next_back().expect("there is always a version").stores[0]
    }

    /// The newest version of the auth store. A request that is sent now is authorized against this
    /// version or a later one.
    #[must_use]
    pub fn version(&self) -> Version {
        self.latest().version
    }

    /// Counts a situation, such as a restart, only if some role exists that a bug could lose in it.
    pub(crate) fn count_with_roles(&mut self, situation: Situation) {
        if !self.latest().roles.is_empty() {
            self.coverage.count(situation);
        }
    }

    /// Records that a change was sent as the call `id`.
    pub(super) fn change_called(&mut self, id: u64, principal: &Principal, change: &AuthChange) {
        let (principal, change) = (principal.clone(), change.clone());
        self.open.insert(id, Open { principal, change, is_applied: false });
    }

    /// Checks the auth store that a member shows, and adds it to the history if it is new.
    ///
    /// # Errors
    /// The store contradicts the history, or no changes explain it.
    pub fn observe(&mut self, Shown { at, store }: &Shown) -> Verdict {
        if at.index < self.start.index {
            return Ok(());
        }
        let (version, index) = (store.version, at.index);
        let before = self.versions.range(..version).rev().find_map(|(_, known)| known.seen);
        let mut later = self.versions.range(version..).filter(|(other, _)| **other != version);
        let after = later.find_map(|(_, known)| known.seen);
        if let Some((_, last)) = before.filter(|(_, last)| last.index >= index) {
            return Err(format!(
                "{version:?} at index {index}, and an older one at {}",
                last.index
            ));
        }
        if let Some((first, _)) = after.filter(|(first, _)| first.index <= index) {
            return Err(format!(
                "{version:?} at index {index}, and a newer one at {}",
                first.index
            ));
        }
        if version > self.version() {
            self.explain(store)?;
        }
        let known = self.versions.entry(version).or_default();
        if !known.stores.contains(store) {
            return Err(format!("index {index} has {store:?}, not one of {:?}", known.stores));
        }
        known.stores.retain(|other| other == store);
        let (first, last) = known.seen.get_or_insert((*at, *at));
        if index < first.index {
            *first = *at;
        } else if index > last.index {
            *last = *at;
        }
        Ok(())
    }

    /// Finds every order of the pending changes that leads from the newest auth store to `target`,
    /// and records the versions along the way. Fails if there is no such order.
    fn explain(&mut self, target: &AuthModel) -> Verdict {
        let mut visited = Visited::new();
        if !self.search(self.latest().clone(), target, BTreeSet::new(), &mut visited) {
            return Err(format!("no changes lead from {:?} to {target:?}", self.latest()));
        }
        let ends = visited.iter().filter(|(_, stores)| stores.iter().any(|it| it.0 == *target));
        for (id, open) in &mut self.open {
            open.is_applied |= ends.clone().all(|(used, _)| used.contains(id));
        }
        match (self.version().is_enabled, target.version.is_enabled) {
            (false, true) => self.coverage.count(Situation::Enabled),
            (true, false) => self.coverage.count(Situation::Disabled),
            _ => {}
        }
        for (store, _) in visited.into_values().flatten().filter(|(_, leads)| *leads) {
            let stores = &mut self.versions.entry(store.version).or_default().stores;
            if !stores.contains(&store) {
                stores.push(store);
            }
        }
        Ok(())
    }

    /// Whether some order of the pending changes that are not yet `used` leads from `from` to
    /// `target`. Ten changes have millions of orders, but most give the same store, so `visited`
    /// lets each store be searched only once.
    fn search(
        &self,
        from: AuthModel,
        target: &AuthModel,
        used: BTreeSet<u64>,
        visited: &mut Visited,
    ) -> bool {
        if from.version.revision + from.changes_min_to(target) > target.version.revision {
            return false;
        }
        if let Some((_, leads)) = visited.get(&used).into_iter().flatten().find(|it| it.0 == from) {
            return *leads;
        }
        let mut leads = from == *target;
        for (id, open) in &self.open {
            if from.version >= target.version || open.is_applied || used.contains(id) {
                continue;
            }
            let next = from.changed(&open.principal, &open.change);
            if let Some(next) = next.ok().filter(|next| next.version > from.version) {
                leads |= self.search(next, target, &used | &BTreeSet::from([*id]), visited);
            }
        }
        visited.entry(used).or_default().push((from, leads));
        leads
    }

    /// Checks the auth store that a single member has recovered. If the restart `is_lossless`, it
    /// must be the newest version. Otherwise it must include every change that preceded a surviving
    /// write.
    ///
    /// # Errors
    /// A change is lost, or the store contradicts the history.
    pub(super) fn recovered(&mut self, shown: &Shown, is_lossless: bool) -> Verdict {
        let (version, newest) = (shown.store.version, self.version());
        if is_lossless && version < newest {
            return Err(format!("{version:?} is recovered, and {newest:?} was applied"));
        }
        // The entries that the restart appends reuse the log indexes of lost entries, so the index
        // proves nothing. Only a surviving later write proves that a version must have survived.
        if let Some(kept) = self.newest_before(shown.at.revision).filter(|kept| version < *kept) {
            return Err(format!("{version:?} is recovered, with a write that followed {kept:?}"));
        }
        self.versions.retain(|other, _| *other <= version);
        self.observe(shown)?;
        let seen = self.versions.get_mut(&version).and_then(|known| known.seen.as_mut());
        seen.expect("it was seen just now").1 = shown.at;
        // The changes in flight have died with the process.
        self.open.clear();
        self.count_with_roles(Situation::Restart);
        Ok(())
    }

    /// The newest version that was seen before the keys reached `revision`.
    fn newest_before(&self, revision: i64) -> Option<Version> {
        let is_before =
            |known: &Known| known.seen.is_some_and(|(first, _)| first.revision < revision);
        self.versions.iter().rfind(|(_, known)| is_before(known)).map(|(version, _)| *version)
    }

    /// Restarts the history from the auth store that a cluster shows after a fence (the revision
    /// jump after a loss). Every change before the revision `flushed` must have survived.
    ///
    /// # Errors
    /// A flushed change is lost.
    pub(super) fn restart_at_fence(&mut self, shown: &Shown, flushed: Option<i64>) -> Verdict {
        let kept = flushed.and_then(|flushed| self.newest_before(flushed));
        let version = shown.store.version;
        if let Some(kept) = kept.filter(|kept| version < *kept) {
            return Err(format!("{version:?} is behind a fence, although {kept:?} was flushed"));
        }
        let known = Known { stores: vec![shown.store.clone()], seen: Some((shown.at, shown.at)) };
        (self.versions, self.start) = (BTreeMap::from([(version, known)]), shown.at);
        // A change whose entry was lost may be proposed again.
        self.open.values_mut().for_each(|open| open.is_applied = false);
        Ok(())
    }
}
