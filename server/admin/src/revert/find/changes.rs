//! Keeps those events of a history that tell where a burst of deletions begins and ends, and hands
//! the puts on to `edits`.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::{self, KeyRange, Mvcc};
use ringbolt_proto::mvccpb::KeyValue;

use super::edits::Edits;
use super::{Detail, Query};
use crate::backup::events_after;
use crate::revert::kubernetes::{CLAIMS, DEFINITIONS, NAMESPACES, VOLUMES};
use crate::revert::limits::CHANGES_MAX;
use crate::revert::object::{Metadata, claim_of, renewal_ns};
use crate::revert::parsed::Parsed;
use crate::revert::policy::{Version, is_lock, needs_consent};
use crate::revert::scope::Scope;

/// A place in the history.
#[derive(Clone, Copy)]
pub struct Moment {
    pub revision: i64,
    /// Unit: nanoseconds since the Unix epoch.
    pub time_ns: Option<u64>,
}

/// An event, without its values.
#[derive(Clone)]
pub struct Change {
    pub at: Moment,
    pub key: Bytes,
    pub kind: Kind,
    pub role: Role,
    /// The first revision that has the content which was deleted.
    pub written: i64,
    /// The number of keys. Above 1 for the deletion of a range, which begins with `key`.
    pub count: u64,
    /// Whether a revert leaves the key alone without `--include-leased`.
    pub needs_consent: bool,
}

/// What has happened to the key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A key is deleted, or an object gets its `deletionTimestamp`.
    Deletion,
    /// A key was deleted somewhere in a part of the history that is no longer available. The change
    /// is dated at the start of that part.
    Missing,
    /// An object with a `deletionTimestamp` is updated or deleted.
    Ending,
    /// An object changes in more than its status, or a namespace is created.
    Edit,
    /// An encrypted object with finalizers is updated, which may begin its deletion.
    Hidden,
}

/// What the key means to a burst.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A selected key that only a user brings back.
    Primary,
    /// A selected key with a lease or a controller. Such keys are deleted all the time.
    Managed,
    /// A cluster-scoped object that may belong to a selected namespace. See
    /// [`Scope::is_companion`].
    Companion,
}

/// The changes so far, in any order. One may be added twice.
pub struct Changes<'a> {
    pub scope: &'a Scope,
    /// The keys of the Lease objects that the apiservers renew. Their renewal times serve as a
    /// clock that dates the revisions.
    pub clock_range: KeyRange,
    /// The renewal times of the apiservers' Lease objects, by revision. `None` where a Lease is
    /// encrypted or deleted.
    clock: BTreeMap<i64, Option<u64>>,
    list: Vec<Change>,
    /// The highest key in the last change, by which `push` recognizes the next key of a range
    /// deletion.
    last_key: Bytes,
    /// The changes up to this revision were too many to keep.
    pub dropped: i64,
    pub edits: Edits,
}

impl<'a> Changes<'a> {
    /// Starts without a change.
    pub fn new(Query { scope, detail, .. }: Query<'a>) -> Changes<'a> {
        let clock_range =
            KeyRange::prefix(&scope.registry.key(&[b"leases/kube-system/apiserver-"]));
        let (clock, list, last_key) = Default::default();
        let edits = Edits::new(detail == Detail::Routine);
        Changes { scope, clock_range, clock, list, last_key, dropped: 0, edits }
    }

    /// Adds the events of a loaded store above the revision `after`.
    pub fn add_history(&mut self, mvcc: &Mvcc, after: Revision, time_ns: Option<u64>) {
        for event in events_after(mvcc, after.max(mvcc.compacted())) {
            let key = event.key;
            if self.scope.contains(key)
                || self.scope.is_companion(key)
                || self.clock_range.contains(key)
            {
                let new = (event.kind == mvcc::Kind::Put).then(|| event.kv());
                let at = Moment { revision: event.main.0, time_ns };
                self.add(at, mvcc.previous(&event).as_ref(), new.as_ref());
            }
        }
    }

    /// Adds an event.
    pub fn add(&mut self, at: Moment, old: Version<'_>, new: Version<'_>) {
        let registry = &self.scope.registry;
        let parsed = [old, new].map(|kv| Some(Parsed::new(registry, kv?)));
        let [old, new] = parsed.each_ref().map(Option::as_ref);
        let Some(version) = old.or(new) else { return };
        if self.clock_range.contains(&version.kv.key) {
            self.clock.insert(at.revision, new.and_then(|it| renewal_ns(&it.kv.value)));
        }
        if let Some(new) = new.filter(|it| self.scope.contains(&it.kv.key)) {
            self.edits.add(registry, at, old, new);
        }
        let kind = match (old, new) {
            (None, _) => {
                (version.resource == Some(NAMESPACES) && version.is_object()).then_some(Kind::Edit)
            }
            (Some(old), _) if old.is_terminating() => Some(Kind::Ending),
            (_, None) => Some(Kind::Deletion),
            (Some(old), Some(new)) => update(old, new),
        };
        kind.into_iter().for_each(|kind| self.push(at, kind, version));
    }

    /// Adds a key that was deleted at `at` or later.
    pub fn add_missing(&mut self, at: Moment, kv: &KeyValue) {
        self.push(at, Kind::Missing, &Parsed::new(&self.scope.registry, kv));
    }

    /// A revision with its approximate time, if the renewal of an apiserver's Lease tells it.
    pub fn moment(&self, revision: i64) -> Moment {
        let tick = self.clock.range(..=revision).next_back().or(self.clock.first_key_value());
        Moment { revision, time_ns: tick.and_then(|(_, time_ns)| *time_ns) }
    }

    /// Takes the changes after the revision `oldest`, each once and in order.
    pub fn take(&mut self, oldest: i64) -> Vec<Change> {
        let mut list = std::mem::take(&mut self.list);
        list.retain(|it| it.at.revision > oldest);
        list.sort_unstable_by_key(|it| (it.at.revision, it.key.clone(), it.at.time_ns.is_none()));
        list.dedup_by(|a, b| (a.at.revision, &a.key) == (b.at.revision, &b.key));
        for change in list.iter_mut().filter(|it| it.at.time_ns.is_none()) {
            change.at = self.moment(change.at.revision);
        }
        list
    }

    fn push(&mut self, at: Moment, kind: Kind, version: &Parsed<'_>) {
        let Parsed { kv, resource, .. } = *version;
        let (key, registry) = (Bytes::copy_from_slice(&kv.key), &self.scope.registry);
        let is_selected = self.scope.contains(&key);
        let role = match kv.lease != 0 || registry.is_managed(&key, version.metadata()) {
            false if is_selected => Role::Primary,
            true if is_selected
                && matches!(kind, Kind::Deletion | Kind::Missing)
                && !is_lock(kv) =>
            {
                Role::Managed
            }
            false if self.scope.is_companion(&key) && can_return(resource, kv) => Role::Companion,
            _ => return,
        };
        // For a Kubernetes object, start from its creation. Its real edits are recorded as separate
        // changes, and updates of its status must not count.
        let has_edits = version.is_object();
        let written = if has_edits { kv.create_revision } else { kv.mod_revision };
        let ascends = std::mem::replace(&mut self.last_key, key.clone()) < key;
        if let Some(last) = self.list.last_mut().filter(|_| ascends && !has_edits)
            && (last.at.revision, last.role, self.scope.row_of(&last.key))
                == (at.revision, role, self.scope.row_of(&key))
        {
            (last.count, last.written) = (last.count + 1, last.written.max(written));
            return;
        }
        if self.list.len() == CHANGES_MAX {
            self.list.sort_unstable_by_key(|it| it.at.revision);
            self.dropped = self.dropped.max(self.list[CHANGES_MAX / 2].at.revision - 1);
            self.list.drain(..CHANGES_MAX / 2);
        }
        let needs_consent = needs_consent(self.scope, kv);
        self.list.push(Change { at, key, kind, role, written, count: 1, needs_consent });
    }
}

/// Whether it makes sense to restore this cluster-scoped object. It does not for a volume that is
/// not retained, which has lost its data, or for an API service that the apiserver registers
/// itself.
fn can_return(resource: Option<&[u8]>, KeyValue { value, .. }: &KeyValue) -> bool {
    match resource {
        Some(VOLUMES) => Metadata::of(value).is_some() && claim_of(value).is_none(),
        Some(b"apiregistration.k8s.io/apiservices") => {
            Metadata::of(value).is_some()
                && !String::from_utf8_lossy(value).contains("/automanaged")
        }
        _ => true,
    }
}

/// What the update of an object that is not being deleted means.
fn update(old: &Parsed<'_>, new: &Parsed<'_>) -> Option<Kind> {
    let resource = old.resource.filter(|_| old.is_object())?;
    match (new.changes_content(old), str::from_utf8(resource).ok()?) {
        _ if new.is_terminating() => Some(Kind::Deletion),
        // Helm updates the record of a release while it deletes the objects. That is no edit, and
        // must not split the burst.
        _ if new.kv.key.split(|byte| *byte == b'/').any(|it| it.starts_with(b"sh.helm.")) => None,
        (Some(has_changed), _) => has_changed.then_some(Kind::Edit),
        (None, "namespaces" | CLAIMS | DEFINITIONS) => Some(Kind::Hidden),
        (None, "configmaps" | "rolebindings" | "roles" | "secrets") => Some(Kind::Edit),
        (None, _) => None,
    }
}
