//! Checks the outcome of a request against the versions of the auth store that can have been
//! current when it was applied.
//!
//! The revision of a write, or the index of an auth change, gives its position in the log, which
//! lies between two observations of the auth store. A refusal has no position, so any version since
//! the request was sent may explain it.

use ringbolt_engine::Reason;

use super::coverage::Situation;
use super::model::AuthModel;
use super::{AuthChecker, Position, Version};
use crate::sim::model::Model;
use crate::sim::oracle::{Call, Verdict};

impl AuthChecker {
    /// The possible contents of the auth store, from version `floor` on.
    fn since(&self, floor: Version) -> impl Iterator<Item = &AuthModel> {
        self.versions.range(floor..).flat_map(|(_, known)| &known.stores)
    }

    /// The lowest and the highest version that the auth store can have had when some log entry was
    /// applied. `precedes` tells whether an observed position is certainly before that entry, and
    /// `includes` whether it is certainly at or after it.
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

    /// Whether some possible version of the auth store allows the write `call`, which took the keys
    /// from revision `before` to revision `after`.
    pub(in crate::sim) fn permits(
        &self,
        call: &Call,
        keys: &Model,
        before: i64,
        after: i64,
    ) -> bool {
        // The auth store is unknown between a fence (the revision jump after a loss) and the first
        // observation after it, so allow the write.
        if before < self.start.revision {
            return true;
        }
        let (low, high) =
            self.bounds(call.auth_floor, |at| at.revision < after, |at| at.revision > before);
        let mut stores = self.since(low).take_while(|store| store.version <= high);
        stores.any(|store| decide(store, call, keys, before).is_ok())
    }

    /// Checks that the caller of a successful write had the permission for it; see
    /// [`AuthChecker::permits`].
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
    /// The write was denied although it is allowed, or it got past the permission check although it
    /// is forbidden.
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
            // These refusals come before the permission check, so they say nothing about it.
            Reason::NoSpace
            | Reason::CannotCreateFile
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

    /// Checks that the acknowledged auth change `id` has taken effect at log `index`.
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

    /// Checks that the refused auth change `id` had no effect. Returns whether the auth store
    /// explains the refusal; if not, another cause must.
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

/// Whether the auth store `store` allows the write `call` when the keys are at revision `at`.
fn decide(store: &AuthModel, call: &Call, keys: &Model, at: i64) -> Result<(), Reason> {
    let leased = |id: i64| keys.leased(id, at).into_iter().map(|kv| kv.key).collect();
    store.authorize(&call.principal, &call.request, &leased)
}
