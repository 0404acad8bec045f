//! Compares the source with the cluster, and decides what happens to each key.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use indicatif::ProgressBar;
use ringbolt_engine::mvcc::{End, KeyRange};
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_server::cli::progress;

use super::cluster::{Cluster, Failure};
use super::dependents::Dependents;
use super::find::Found;
use super::formats::Formats;
use super::kubernetes::{CLAIMS, NAMESPACES, Registry};
use super::limits::{LEASES_CACHED_MAX, ROWS_MAX};
use super::named::NamedKeys;
use super::needs::Needs;
use super::object::is_same_object;
use super::parsed::Parsed;
use super::policy::{Action, Policy, Version};
use super::risks::Risks;
use super::scope::is_excepted_by;
use super::spool::{Spool, Write};
use super::view::{Cursor, View};
use super::{Options, namespace, report};
use crate::text::{KeySample, key_text};

const STILL_TERMINATING: &str = "these objects are being deleted, and are not back; repeat the \
                                 command when they are gone, or stop that with --overwrite";

/// The states that a plan compares.
#[derive(Clone, Copy)]
pub struct Views<'a> {
    pub source: View<'a>,
    /// For an undo, the cluster before the revert.
    pub before: Option<View<'a>>,
    pub live: View<'a>,
}

/// The writes of a revert, and the figures to show.
#[derive(Default)]
pub struct Plan {
    pub spool: Spool,
    pub registry: Registry,
    /// The number of keys for each resource or prefix, by [`Action`].
    pub rows: BTreeMap<String, [u64; Action::ALL.len()]>,
    /// The writes to keys with a lease. Those keys have rows of their own.
    pub leased_writes: u64,
    pub written_ranges: Vec<KeyRange>,
    /// The warnings that `--apply` needs `--force` for.
    pub risks: Vec<String>,
    pub needs: Needs,
    /// For each range of objects in a namespace that is missing or being deleted, the number of
    /// keys that it should have afterwards.
    pub expected_keys: Vec<(KeyRange, u64)>,
    pub warnings: Vec<String>,
    /// Whether the plan resets a namespace that is being deleted, and so stops that deletion.
    pub stops_deletion: bool,
    pub named: NamedKeys,
    /// The values of `--except` that match no selected key.
    pub unused_exceptions: KeySample,
    /// A key that was deleted after the source's revision comes back, or an earlier run has brought
    /// it back. Keys with a lease or a controller do not count.
    pub restores_deleted_key: bool,
    /// The objects that the plan leaves as they are, although their deletion has begun since the
    /// source's revision.
    terminating: KeySample,
    /// The keys that the plan leaves as they are, although they were deleted and created anew.
    recreated: KeySample,
    /// Whether controllers may act on the writes at once: the plan selects an object that no
    /// controller manages, and no namespace, owner or definition is missing.
    wakes_controllers: bool,
}

struct Planner<'a> {
    options: &'a Options,
    cluster: &'a Cluster,
    /// The namespaces that the revert creates, or for an undo has created.
    created_namespaces: Vec<&'a [u8]>,
    /// The values of `--prefix` that are also a complete name, such as `web`, and so may select
    /// `web-api` by accident. Empty for an undo.
    whole_names: BTreeSet<&'a [u8]>,
    /// The values of `--except` that have matched no key so far. An undo has none.
    unused_exceptions: Vec<&'a [u8]>,
    /// The keys that an undo leaves, although the revert had a write for them.
    rewritten: u64,
    leases: HashMap<i64, bool>,
    risks: Risks,
    formats: Formats,
    dependents: Dependents,
    bar: ProgressBar,
    plan: Plan,
}

impl Views<'_> {
    /// The version that a key without a lease has after the revert.
    pub fn after(self, options: &Options, key: &Bytes) -> Result<Option<KeyValue>, Failure> {
        let live = self.live.get(key)?;
        if !options.scope.contains(key) {
            return Ok(live);
        }
        let old = self.source.get(key)?;
        Ok(if options.action(old.as_ref(), live.as_ref()).is_write() { old } else { live })
    }
}

impl Plan {
    /// Compares the views and builds the plan. It writes nothing to the cluster.
    pub fn make(options: &Options, cluster: &Cluster, views: Views<'_>) -> Result<Plan, String> {
        let registry = options.scope.registry.clone();
        let mut plan = Plan { registry, ..Plan::default() };
        let mut whole_names = BTreeSet::new();
        let mut unused_exceptions = Vec::new();
        if views.before.is_none() {
            unused_exceptions.extend(options.scope.exceptions());
            whole_names = options.scope.whole_names(&[views.source, views.live])?;
            plan.warnings = namespace::check(options, views)?;
        }
        let created_namespaces = namespace::created(&options.scope, views)?;
        let all = Vec::from_iter([views.source, views.live].into_iter().chain(views.before));
        let bar = progress::count("comparing keys", Some(0));
        let ranges = options.scope.ranges(&all)?;
        for range in &ranges {
            bar.inc_length(views.source.count(range)? + views.live.count(range)?);
        }
        let (leases, rewritten, risks, formats, dependents) = Default::default();
        let mut planner = Planner {
            options,
            cluster,
            created_namespaces,
            whole_names,
            unused_exceptions,
            rewritten,
            leases,
            risks,
            formats,
            dependents,
            bar,
            plan,
        };
        for range in &ranges {
            planner.compare(range, views)?;
        }
        planner.finish(views)
    }

    /// The number of keys with this action.
    pub fn total(&self, action: Action) -> u64 {
        self.rows.values().map(|counts| counts[action as usize]).sum()
    }

    /// Whether a controller may replace or remove the object of this write without that counting as
    /// a failure of the revert.
    pub fn is_replaceable(&self, write: &Write) -> bool {
        let metadata = write.metadata.as_ref();
        write.puts_object
            && self.registry.is_managed(&write.key, metadata)
            && (self.wakes_controllers || metadata.is_some_and(|it| it.is_terminating))
    }

    /// Names the objects that will go even if all writes succeed, however late Kubernetes acts.
    pub fn certain_loss(&self) -> Option<String> {
        let orphans = self.needs.orphans.after("without their owners, these objects do not stay");
        orphans.or_else(|| self.terminating.after(STILL_TERMINATING))
    }
}

impl Planner<'_> {
    fn compare(&mut self, range: &KeyRange, views: Views<'_>) -> Result<(), String> {
        let mut cursors = [Some(views.source), views.before, Some(views.live)]
            .map(|view| view.map(|view| view.cursor(range)));
        let (options, count_before) = (self.options, self.plan.spool.count());
        if lowest_key(&mut cursors)?.is_none()
            && self.options.scope.named_ranges().any(|it| it == *range)
        {
            let (start, revision) = (key_text(&range.start), views.source.revision);
            let verb = if range.end == End::Single { "is" } else { "begins with" };
            let mut text = format!("no key {verb} {start}, at revision {revision} or now");
            if self.options.source.goal().is_some() {
                text += "; check it, or give no revision to find its deletion";
            }
            self.plan.warnings.push(text);
        }
        let mut expected = 0;
        while let Some(key) = lowest_key(&mut cursors)? {
            let versions = cursors.each_mut().map(|cursor| cursor.as_mut()?.take(&key));
            let [source, before, live] = versions.each_ref().map(Option::as_ref);
            self.bar.inc(u64::from(source.is_some()) + u64::from(live.is_some()));
            let goes_with_namespace = views.before.is_some() && self.is_in_created_namespace(&key);
            self.unused_exceptions.retain(|exception| !is_excepted_by(exception, &key));
            if self.options.scope.excepts(&key) && !goes_with_namespace {
                continue;
            }
            let (wanted, action) = match views.before {
                None => (source, options.action(source, live)),
                Some(_) => (before, self.undo_action(&key, [source, before, live])),
            };
            let lease = wanted.map_or(0, |kv| kv.lease);
            let needs_lease = action.is_write() || action == Action::KeepLeased;
            let is_gone = needs_lease && lease != 0 && !self.has_lease(lease)?;
            let action = if is_gone { Action::LeaseGone } else { action };
            let is_leased = lease != 0 || live.is_some_and(|kv| kv.lease != 0);
            self.count(&key, action, is_leased)?;
            expected += u64::from(wanted.is_some() && lease == 0);
            // An undo checks a key of `--key` only if the revert has written it.
            if self.options.scope.has_single_key(&key)
                && (views.before.is_none() || options.action(source, before).is_write())
            {
                self.plan.named.add(&self.plan.registry, action, [wanted, live]);
            }
            if action.is_write() {
                self.note_risks(&key, [source, wanted, live], views);
            }
            let parsed = [wanted, live].map(|kv| Some(Parsed::new(&self.plan.registry, kv?)));
            let [wanted, live] = parsed.each_ref().map(Option::as_ref);
            wanted.inspect(|wanted| self.note_wanted(wanted, live, action, views.source.revision));
            if action == Action::KeepChanged && views.before.is_none() {
                wanted.zip(live).inspect(|(old, live)| self.note_kept(old, live));
            }
            if action.is_write() {
                live.inspect(|live| self.dependents.add(&self.plan.registry, wanted, live));
                self.push(key, wanted, live)?;
            }
        }
        if self.plan.spool.count() > count_before {
            self.plan.written_ranges.push(range.clone());
        }
        if expected > 0 && range.end != End::Single && self.is_in_created_namespace(&range.start) {
            self.plan.expected_keys.push((range.clone(), expected));
        }
        Ok(())
    }

    /// Adds the risks and warnings that depend on the whole plan.
    fn finish(self, views: Views<'_>) -> Result<Plan, String> {
        self.bar.finish_and_clear();
        if self.plan.rows.is_empty() && !self.plan.warnings.is_empty() && !self.is_repeated(views) {
            return Err(self.plan.warnings.join("; "));
        }
        let Planner { options, cluster, mut plan, rewritten, risks, formats, dependents, .. } =
            self;
        self.unused_exceptions.iter().for_each(|it| plan.unused_exceptions.add(it));
        if rewritten > 0 {
            plan.warnings.push(format!(
                "the undo leaves {rewritten} of the revert's keys, which others have changed since"
            ));
        }
        if plan.rows.get(CLAIMS).is_some_and(|counts| counts[Action::Create as usize] > 0) {
            let text = "claims come back, but a volume that was deleted with its claim does not";
            plan.warnings.push(text.to_owned());
        }
        plan.risks = risks.warnings(cluster.free_bytes());
        plan.risks.extend(dependents.risk(&options.scope, views.live)?);
        plan.warnings.extend(dependents.warning());
        if views.before.is_none() {
            plan.needs = Needs::of(options, views, &plan.spool)?;
            plan.risks.extend(formats.risks(options, views)?);
            plan.wakes_controllers &= plan.needs.risks.is_empty();
            plan.risks.append(&mut plan.needs.risks);
            plan.warnings.append(&mut plan.needs.warnings);
            let text =
                "these keys were deleted and created anew, and come back only with --overwrite";
            plan.warnings.extend(plan.recreated.after(text));
            plan.warnings.extend(plan.terminating.after(STILL_TERMINATING));
        }
        Ok(plan)
    }

    /// An undo touches a key only if the revert had a write for it, whose result still stands.
    fn undo_action(&mut self, key: &[u8], [source, before, live]: [Version<'_>; 3]) -> Action {
        let action = Policy::ALL.action(&self.options.scope, before, live);
        // If the revert has created the namespace, the undo deletes it, and so must delete all
        // objects in it, including those that other clients wrote.
        if !action.is_write() || self.is_in_created_namespace(key) {
            return action;
        }
        let reverted = self.options.action(source, before);
        // A revert with other flags than this undo's may have written a key with a lease.
        if reverted.is_write() || reverted == Action::KeepLeased {
            // Controllers update a restored object at once. If it still has its UID, it counts as
            // the revert's write.
            let is_object = before.is_none() && self.plan.registry.resource_of(key).is_some();
            let both = source.zip(live).filter(|_| is_object);
            if self.plan.registry.is_equivalent(source, live)
                || both.and_then(|(old, live)| is_same_object(&old.value, &live.value))
                    == Some(true)
            {
                return if reverted.is_write() { action } else { Action::KeepLeased };
            }
            self.rewritten += u64::from(reverted.is_write());
        }
        if source.or(before).is_none() { Action::KeepNew } else { Action::KeepChanged }
    }

    /// Whether this repeats a revert whose `--delete-new` has already deleted all selected keys.
    /// Only the history can tell that from a mistyped name.
    fn is_repeated(&self, views: Views<'_>) -> bool {
        self.options.policy.delete_new
            && Found::in_cluster(self.options.query(), self.cluster).is_ok_and(|found| {
                found.deletions().any(|it| it.at.revision > views.source.revision)
            })
    }

    /// Notes the risks of a write that turns `live` into `wanted`.
    fn note_risks(&mut self, key: &Bytes, versions: [Version<'_>; 3], views: Views<'_>) {
        let [source, wanted, live] = versions;
        self.risks.add(&self.plan.registry, wanted, live);
        if views.before.is_some() {
            self.risks.add_undone(&self.plan.registry, source, live);
        }
        if live.is_some() && self.options.scope.is_neighbour(key, &self.whole_names) {
            self.risks.add_neighbour(key);
        }
    }

    /// Updates `wakes_controllers` and `restores_deleted_key` for a key that should exist. Keys
    /// with a lease or a controller do not count.
    fn note_wanted(
        &mut self,
        wanted: &Parsed<'_>,
        live: Option<&Parsed<'_>>,
        action: Action,
        revision: i64,
    ) {
        let Plan { registry, restores_deleted_key, wakes_controllers, .. } = &mut self.plan;
        if wanted.kv.lease != 0 || registry.is_managed(&wanted.kv.key, wanted.metadata()) {
            return;
        }
        *wakes_controllers |= self.created_namespaces.is_empty() && wanted.is_object();
        let was_deleted = |it: &Parsed<'_>| it.kv.create_revision > revision || it.is_terminating();
        *restores_deleted_key = *restores_deleted_key
            || (live.is_none_or(was_deleted)
                && !wanted.is_terminating()
                && (action.is_write()
                    || registry.is_equivalent(Some(wanted.kv), live.map(|it| it.kv))));
    }

    /// For a changed key that the plan leaves alone, notes a warning if the key is being deleted,
    /// may be, or was deleted and created anew.
    fn note_kept(&mut self, old: &Parsed<'_>, live: &Parsed<'_>) {
        let Plan { registry, terminating, recreated, .. } = &mut self.plan;
        let (key, resource) = (&live.kv.key, live.resource);
        let holds_data = resource == Some(NAMESPACES) || resource == Some(CLAIMS.as_bytes());
        let was_never_deleted = old.kv.create_revision == live.kv.create_revision;
        match live.metadata() {
            metadata if registry.is_managed(key, metadata) => {}
            _ if live.is_terminating() && !old.is_terminating() => terminating.add(key),
            None if holds_data && live.is_object() => self.risks.add_hidden_change(key),
            _ if !old.is_same_object(live).unwrap_or(was_never_deleted) => recreated.add(key),
            _ => {}
        }
    }

    fn is_in_created_namespace(&self, key: &[u8]) -> bool {
        self.plan.registry.namespace_of(key).is_some_and(|it| self.created_namespaces.contains(&it))
    }

    fn count(&mut self, key: &[u8], action: Action, is_leased: bool) -> Result<(), String> {
        let Plan { rows, leased_writes, .. } = &mut self.plan;
        let mut row = key_text(self.options.scope.row_of(key));
        if is_leased {
            row += " (leased)";
            *leased_writes += u64::from(action.is_write());
        }
        if rows.len() >= ROWS_MAX && !rows.contains_key(&row) {
            row = "(others)".to_owned();
        }
        rows.entry(row).or_default()[action as usize] += 1;
        if self.options.list && action != Action::Same {
            self.bar.suspend(|| report::key(self.options, key, action))?;
        }
        Ok(())
    }

    fn push<'v>(
        &mut self,
        key: Bytes,
        wanted: Option<&Parsed<'v>>,
        live: Option<&Parsed<'v>>,
    ) -> Result<(), String> {
        let resource = self.plan.registry.resource_of(&key);
        // To stop a namespace's deletion, delete its key first and create it last. Only while it is
        // missing do both the deletion and the controllers leave its objects alone.
        if resource == Some(NAMESPACES)
            && wanted.is_some()
            && live.is_some_and(Parsed::is_terminating)
        {
            self.plan.stops_deletion = true;
            self.push(key.clone(), None, live)?;
            return self.push(key, wanted, None);
        }
        let metadata = wanted.or(live).and_then(Parsed::metadata);
        let object = wanted.filter(|it| it.is_object());
        if let Some((resource, object)) = resource.zip(object) {
            let values = [&object.kv.value[..], live.map_or(&[], |it| &it.kv.value)];
            self.formats.add(resource, &key, values, metadata.map_or(&[], |it| &it.version));
        }
        let deleted = live.filter(|_| wanted.is_none());
        let write = Write {
            key,
            guard: live.map_or(0, |it| it.kv.mod_revision),
            lease: wanted.map_or(0, |it| it.kv.lease),
            value_bytes: wanted.map(|it| it.kv.value.len() as u64),
            metadata: metadata.cloned(),
            puts_object: object.is_some_and(|it| it.kv.lease == 0),
            deletes_object: deleted.is_some_and(|it| it.kv.lease == 0 && it.is_object()),
            guard_content: live.and_then(Parsed::content),
        };
        self.plan.spool.push(&write, wanted.map_or(&[], |it| &it.kv.value))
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
