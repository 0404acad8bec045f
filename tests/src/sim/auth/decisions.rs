//! Checks the outcome of a request against the versions at which it can have been decided.
//!
//! A write's revision and a change's index give its place in the log, which lies between two
//! observations of the store. A refusal has no place, so any version since the call may explain it.

use ringbolt_engine::Reason;

use super::coverage::Situation;
use super::model::AuthModel;
use super::{AuthChecker, Position, Version};
use crate::sim::model::Model;
use crate::sim::oracle::{Call, Verdict};

impl AuthChecker {
    /// The possible stores from version `floor` on.
    fn since(&self, floor: Version) -> impl Iterator<Item = &AuthModel> {
        self.versions.range(floor..).flat_map(|(_, known)| &known.stores)
    }

    /// The lowest and the highest version that the store can have had around an entry, given which
    /// places certainly precede that entry and which certainly include it.
    fn bounds(
        &self,
        floor: Version,
        precedes: impl Fn(Position) -> bool,
        includes: impl Fn(Position) -> bool,
    ) -> (Version, Version) {
        let seen = self.versions.range(floor..).filter_map(|(it, known)| Some((*it, known.seen?)));
        let low = seen.clone().rfind(|(_, (first, _))| precedes(*first));
        let high = seen.clone().find(|(_, (_, last))| includes(*last));
        (low.map_or(floor, |(low, _)| low), high.map_or(self.version(), |(high, _)| high))
    }

    /// Whether the permissions allow a write that found the keys at revision `before`, and left
    /// them at `after`.
    pub(in crate::sim) fn permits(
        &self,
        call: &Call,
        keys: &Model,
        before: i64,
        after: i64,
    ) -> bool {
        // The versions between a fence and its first observation are unknown.
        if before < self.start.revision {
            return true;
        }
        let (low, high) =
            self.bounds(call.auth_floor, |at| at.revision < after, |at| at.revision > before);
        let mut stores = self.since(low).take_while(|store| store.version <= high);
        stores.any(|store| decide(store, call, keys, before).is_ok())
    }

    /// Checks a write that has succeeded; see [`AuthChecker::permits`].
    pub(in crate::sim) fn check_allowed(
        &mut self,
        call: &Call,
        keys: &Model,
        before: i64,
        after: i64,
    ) -> Verdict {
        if !self.permits(call, keys, before, after) {
            return Err(format!("{:?} may not do this in {:?}", call.principal, self.latest()));
        }
        if before < after && self.latest().check_admin(&call.principal).is_err() {
            self.coverage.count(Situation::Allowed);
        }
        Ok(())
    }

    /// Checks a refused write. Returns whether the permissions explain the refusal; if not, another
    /// cause must.
    ///
    /// # Errors
    /// The write was denied although it is allowed, or was examined although it is forbidden.
    pub(in crate::sim) fn check_refused(
        &mut self,
        call: &Call,
        reason: Reason,
        keys: &Model,
    ) -> Result<bool, String> {
        let (expected, situation) = match reason {
            Reason::PermissionDenied | Reason::UserEmpty | Reason::UserNotFound => {
                (Err(reason), Some(Situation::Denied))
            }
            Reason::AuthOldRevision => (Err(reason), Some(Situation::StaleCredentials)),
            // Admission decides these, before the permissions are looked at.
            Reason::NoSpace
            | Reason::RequestTooLarge
            | Reason::Compacted
            | Reason::UnsafeForEtcd => return Ok(false),
            _ => (Ok(()), None),
        };
        let is_expected = self.since(call.auth_floor).any(|store| {
            (call.floor..=keys.revision()).any(|at| decide(store, call, keys, at) == expected)
        });
        if !is_expected {
            return Err(format!("{:?} got {reason:?} in {:?}", call.principal, self.latest()));
        }
        situation.into_iter().for_each(|situation| self.coverage.count(situation));
        Ok(situation.is_some())
    }

    /// Checks that the change `id` has taken effect at `index`.
    pub(in crate::sim) fn check_changed(&mut self, id: u64, floor: Version, index: u64) -> Verdict {
        let open = self.open.remove(&id).expect("a change is open until it returns");
        let (low, high) = self.bounds(floor, |at| at.index < index, |at| at.index >= index);
        let is_next = |next: AuthModel| {
            next.version <= high && self.since(next.version).any(|store| *store == next)
        };
        let fits =
            |store: &AuthModel| store.changed(&open.principal, &open.change).is_ok_and(is_next);
        if !self.since(low).any(fits) {
            return Err(format!("the change is not in the log between {low:?} and {high:?}"));
        }
        self.coverage.count(Situation::Change);
        Ok(())
    }

    /// Checks that the change `id` had no effect. Returns whether the store explains its refusal;
    /// if not, another cause must.
    ///
    /// # Errors
    /// The change has taken effect.
    pub(in crate::sim) fn check_unchanged(
        &mut self,
        id: u64,
        floor: Version,
        reason: Reason,
    ) -> Result<bool, String> {
        let open = self.open.remove(&id).expect("a change is open until it returns");
        if open.is_applied {
            return Err("a refused change has taken effect".to_owned());
        }
        let refuses =
            |store: &AuthModel| store.changed(&open.principal, &open.change) == Err(reason);
        Ok(self.since(floor).any(refuses) || (self.is_cluster && reason == Reason::NotCapable))
    }
}

/// The decision on a write when the keys are at revision `at`.
fn decide(store: &AuthModel, call: &Call, keys: &Model, at: i64) -> Result<(), Reason> {
    let leased = |id: i64| keys.leased(id, at).into_iter().map(|kv| kv.key).collect();
    store.authorize(&call.principal, &call.request, &leased)
}
