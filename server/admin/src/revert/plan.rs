//! Compares the source with the cluster, and decides what happens to each key.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use indicatif::ProgressBar;
use ringbolt_engine::mvcc::KeyRange;
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_server::cli::progress;

use super::cluster::{Cluster, Failure};
use super::kubernetes::{Metadata, NAMESPACES, Registry};
use super::limits::{LEASES_CACHED_MAX, ROWS_MAX};
use super::spool::{Spool, Write};
use super::view::{Cursor, View};
use super::{Options, namespace};
use crate::cli::print;
use crate::text::key_text;

/// The flags that allow more than creating missing keys.
#[derive(clap::Args, Clone, Copy)]
pub struct Policy {
    /// Also reset the keys that have changed since then
    #[arg(long)]
    pub overwrite: bool,
    /// Also delete the keys that did not exist then
    #[arg(long)]
    pub delete_new: bool,
}

/// The states that a plan compares.
#[derive(Clone, Copy)]
pub struct Views<'a> {
    pub source: View<'a>,
    /// For an undo, the cluster before the revert.
    pub before: Option<View<'a>>,
    pub live: View<'a>,
}

/// What happens to a key. Only the first three are writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Reset,
    Delete,
    Same,
    KeepChanged,
    KeepNew,
    LeaseGone,
}

/// The writes of a revert, and the figures to show.
pub struct Plan {
    pub spool: Spool,
    pub registry: Registry,
    /// The number of keys for each resource or prefix, by [`Action`].
    pub rows: BTreeMap<String, [u64; Action::ALL.len()]>,
    pub written_ranges: Vec<KeyRange>,
    pub warnings: Vec<String>,
    /// It resets a namespace that is being deleted.
    pub stops_deletion: bool,
}

struct Planner<'a> {
    options: &'a Options,
    cluster: &'a Cluster,
    /// For an undo, the namespaces that the revert has created.
    created_namespaces: Vec<&'a [u8]>,
    leases: HashMap<i64, bool>,
    bar: ProgressBar,
    plan: Plan,
}

type Version<'a> = Option<&'a KeyValue>;

impl Action {
    pub const ALL: [Action; 7] = {
        use Action::{Create, Delete, KeepChanged, KeepNew, LeaseGone, Reset, Same};
        [Create, Reset, Delete, Same, KeepChanged, KeepNew, LeaseGone]
    };

    /// Whether `--apply` changes the key.
    pub fn is_write(self) -> bool {
        matches!(self, Action::Create | Action::Reset | Action::Delete)
    }

    /// The word for it in the plan.
    pub fn name(self) -> &'static str {
        ["create", "reset", "delete", "same", "keep-changed", "keep-new", "lease-gone"]
            [self as usize]
    }
}

impl Policy {
    const ALL: Policy = Policy { overwrite: true, delete_new: true };

    fn action(self, wanted: Version<'_>, live: Version<'_>) -> Action {
        match (wanted, live) {
            (None, None) => Action::Same,
            (Some(a), Some(b)) if (&a.value, a.lease) == (&b.value, b.lease) => Action::Same,
            (Some(_), None) => Action::Create,
            (Some(_), Some(_)) if self.overwrite => Action::Reset,
            (Some(_), Some(_)) => Action::KeepChanged,
            (None, Some(_)) if self.delete_new => Action::Delete,
            (None, Some(_)) => Action::KeepNew,
        }
    }

    /// An undo touches a key only if the revert had a write for it, whose result still stands.
    fn undo_action(self, source: Version<'_>, before: Version<'_>, live: Version<'_>) -> Action {
        let is_reverts =
            self.action(source, before).is_write() && self.action(source, live) == Action::Same;
        match Policy::ALL.action(before, live) {
            Action::Delete if !is_reverts && source.is_none() => Action::KeepNew,
            action if !is_reverts && action.is_write() => Action::KeepChanged,
            action => action,
        }
    }
}

impl Plan {
    /// Only reads.
    pub fn make(options: &Options, cluster: &Cluster, views: Views<'_>) -> Result<Plan, String> {
        let registry = options.scope.registry.clone();
        let (mut warnings, mut created_namespaces) = (Vec::new(), Vec::new());
        match views.before {
            None => warnings = namespace::check(options, views)?,
            Some(before) => {
                for name in &options.scope.namespaces {
                    let key = registry.namespace_key(name);
                    let uid = |kv: KeyValue| Metadata::of(&kv.value).map(|metadata| metadata.uid);
                    let (old, live) =
                        (views.source.get(&key)?.map(uid), views.live.get(&key)?.map(uid));
                    if before.get(&key)?.is_none() && (live.is_none() || live == old) {
                        created_namespaces.push(name.as_bytes());
                    }
                }
            }
        }
        let all = Vec::from_iter([views.source, views.live].into_iter().chain(views.before));
        let bar = progress::count("comparing keys", Some(0));
        let ranges = options.scope.ranges(&all)?;
        for range in &ranges {
            bar.inc_length(views.source.count(range)? + views.live.count(range)?);
        }
        let (spool, rows, written_ranges, leases) = Default::default();
        let plan = Plan { spool, registry, rows, written_ranges, warnings, stops_deletion: false };
        let mut planner = Planner { options, cluster, created_namespaces, leases, bar, plan };
        for range in &ranges {
            planner.compare(range, views)?;
        }
        planner.plan.warn_of_missing_definitions(&ranges, views)?;
        Ok(planner.plan)
    }

    /// The number of keys with this action.
    pub fn total(&self, action: Action) -> u64 {
        self.rows.values().map(|counts| counts[action as usize]).sum()
    }

    fn warn_of_missing_definitions(
        &mut self,
        ranges: &[KeyRange],
        views: Views<'_>,
    ) -> Result<(), Failure> {
        for (resource, _) in self.rows.iter().filter(|(_, it)| it[Action::Create as usize] > 0) {
            let is_unselected = |key: &Bytes| !ranges.iter().any(|range| range.contains(key));
            let Some(key) = self.registry.definition_key(resource).filter(is_unselected) else {
                continue;
            };
            match views.live.get(&key) {
                Ok(None) if views.source.get(&key)?.is_some() => self.warnings.push(format!(
                    "the definition of {resource} is gone too, and Kubernetes does not serve its \
                     objects without it; add --prefix {}",
                    key_text(&key)
                )),
                Err(failure) if !failure.is_denied() => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Planner<'_> {
    fn compare(&mut self, range: &KeyRange, views: Views<'_>) -> Result<(), String> {
        let mut cursors = [Some(views.source), views.before, Some(views.live)]
            .map(|view| view.map(|view| view.cursor(range)));
        let (policy, count_before) = (self.options.policy, self.plan.spool.count());
        while let Some(key) = lowest_key(&mut cursors)? {
            let versions = cursors.each_mut().map(|cursor| cursor.as_mut()?.take(&key));
            let [source, before, live] = versions.each_ref().map(Option::as_ref);
            self.bar.inc(u64::from(source.is_some()) + u64::from(live.is_some()));
            if let Some(live) = live {
                self.options.source.check_key(views.source.revision, source, live)?;
            }
            let namespace = self.plan.registry.namespace_of(&key);
            let (wanted, action) = match views.before {
                None => (source, policy.action(source, live)),
                // Controllers have written here since, and no object may outlive its namespace.
                _ if namespace.is_some_and(|name| self.created_namespaces.contains(&name)) => {
                    (before, Policy::ALL.action(before, live))
                }
                _ => (before, policy.undo_action(source, before, live)),
            };
            let lease = wanted.map_or(0, |kv| kv.lease);
            let is_gone = action.is_write() && lease != 0 && !self.has_lease(lease)?;
            let action = if is_gone { Action::LeaseGone } else { action };
            self.count(range, &key, action)?;
            if action.is_write() {
                self.push(key, wanted, live)?;
            }
        }
        if self.plan.spool.count() > count_before {
            self.plan.written_ranges.push(range.clone());
        }
        Ok(())
    }

    fn count(&mut self, range: &KeyRange, key: &[u8], action: Action) -> Result<(), String> {
        let Plan { rows, registry, .. } = &mut self.plan;
        let mut row = key_text(registry.resource_of(key).unwrap_or(&range.start));
        if rows.len() >= ROWS_MAX && !rows.contains_key(&row) {
            row = "(others)".to_owned();
        }
        rows.entry(row).or_default()[action as usize] += 1;
        if self.options.list && action != Action::Same {
            self.bar.suspend(|| print(format!("{:<12}  {}\n", action.name(), key_text(key))))?;
        }
        Ok(())
    }

    fn push(&mut self, key: Bytes, wanted: Version<'_>, live: Version<'_>) -> Result<(), String> {
        let resource = self.plan.registry.resource_of(&key);
        let is_terminating =
            |kv: &KeyValue| Metadata::of(&kv.value).is_some_and(|it| it.is_terminating);
        // Only a missing namespace keeps both its deletion and the controllers from its objects.
        if resource == Some(NAMESPACES) && wanted.is_some() && live.is_some_and(is_terminating) {
            self.plan.stops_deletion = true;
            self.push(key.clone(), None, live)?;
            return self.push(key, wanted, None);
        }
        let object = resource.and(wanted.or(live));
        let write = Write {
            key,
            guard: live.map_or(0, |kv| kv.mod_revision),
            lease: wanted.map_or(0, |kv| kv.lease),
            value_bytes: wanted.map(|kv| kv.value.len() as u64),
            metadata: object.and_then(|kv| Metadata::of(&kv.value)),
        };
        self.plan.spool.push(&write, wanted.map_or(&[], |kv| &kv.value))
    }

    fn has_lease(&mut self, id: i64) -> Result<bool, Failure> {
        if let Some(exists) = self.leases.get(&id) {
            return Ok(*exists);
        }
        if self.leases.len() == LEASES_CACHED_MAX {
            self.leases.clear();
        }
        Ok(*self.leases.entry(id).or_insert(self.cluster.has_lease(id)?))
    }
}

fn lowest_key(cursors: &mut [Option<Cursor<'_>>]) -> Result<Option<Bytes>, Failure> {
    let mut lowest = None;
    for cursor in cursors.iter_mut().flatten() {
        lowest = cursor.peek()?.into_iter().chain(lowest).min();
    }
    Ok(lowest)
}
