//! The owners, namespaces and definitions that the objects of a plan need, but would not find.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_server::cli::progress;

use super::cluster::Failure;
use super::kubernetes::{NAMESPACES, built_in_resource, is_transient};
use super::limits::NEEDS_MAX;
use super::object::{Metadata, Owner, is_cluster_scoped, is_terminating};
use super::plan::Views;
use super::spool::Spool;
use super::{Options, command};
use crate::text::{KeySample, key_text};

/// What is missing.
#[derive(Default)]
pub struct Needs {
    /// One text for each missing object.
    pub risks: Vec<String>,
    pub warnings: Vec<String>,
    /// The command-line flags that would add the missing objects to the plan, without resetting
    /// any.
    pub flags: Vec<String>,
    /// The objects that the garbage collector is certain to delete.
    pub orphans: KeySample,
}

struct Search<'a> {
    options: &'a Options,
    views: Views<'a>,
    /// By UID, what is known of the owners.
    owners: HashMap<u64, Presence>,
    /// The resources of each group that has an owner.
    groups: HashMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    /// The needed keys that were looked up or reported.
    seen: HashSet<Bytes>,
    /// The objects that the flags would add. They have needs of their own.
    added: Vec<KeyValue>,
    /// Pods and similar short-lived objects that had lost their owners before the source's
    /// revision.
    stale: KeySample,
    needs: Needs,
}

/// Whether an owner exists after the revert.
#[derive(Clone, PartialEq)]
enum Presence {
    Unchecked,
    Present,
    /// The owner does not exist after the revert, but the revert's source has it under this key.
    Missing(Bytes),
    /// The owner exists neither after the revert nor in the revert's source, where this would be
    /// its key. Another store may hold the owner.
    NotFound(Bytes),
}

impl Needs {
    /// Finds what the plan's objects need but would not find. It writes nothing, and makes no call
    /// for owners that the plan itself writes.
    pub fn of(options: &Options, views: Views<'_>, spool: &Spool) -> Result<Needs, String> {
        let (owners, groups, seen, added, stale, needs) = Default::default();
        let mut search = Search { options, views, owners, groups, seen, added, stale, needs };
        for write in spool.objects() {
            let owners = write?.metadata.into_iter().flat_map(|it| it.owners);
            search.owners.extend(owners.map(|owner| (owner.uid, Presence::Unchecked)));
        }
        for write in spool.objects() {
            if let Some(object) = write?.metadata {
                search.owners.entry(object.uid).and_modify(|it| *it = Presence::Present);
            }
        }
        let [mut unreadable, mut denied]: [KeySample; 2] = Default::default();
        for write in progress::count("checking owners", None).wrap_iter(spool.objects()) {
            let write = write?;
            if write.metadata.is_none() {
                unreadable.add(&write.key);
            }
            let mut result = search.check(&write.key, write.metadata.as_ref());
            while let Some(kv) = search.added.pop() {
                result = result.and(search.check(&kv.key, Metadata::of(&kv.value).as_ref()));
            }
            match result {
                Err(failure) if failure.is_denied() => denied.add(&write.key),
                result => result?,
            }
        }
        let warnings = [
            unreadable.after(
                "these objects are encrypted or in an unknown encoding, so their owners cannot be \
                 read, and may be missing",
            ),
            denied.after("this user may not read the owners, namespaces or definitions of"),
            search
                .stale
                .after("Kubernetes deletes the objects whose owners were already gone then"),
        ];
        search.needs.warnings.extend(warnings.into_iter().flatten());
        Ok(search.needs)
    }
}

impl Search<'_> {
    fn check(&mut self, key: &[u8], metadata: Option<&Metadata>) -> Result<(), Failure> {
        let scope = &self.options.scope;
        let resource = scope.registry.resource_of(key).unwrap_or_default();
        let namespace = scope.registry.namespace_of(key).filter(|_| resource != NAMESPACES);
        let namespace_key = namespace.map(|name| scope.registry.namespace_key(name));
        let definition = scope.registry.definition_key(resource);
        for (role, needed) in [("namespace", namespace_key), ("definition", definition)] {
            if let Some(needed) = needed.filter(|it| self.seen.insert(it.clone()))
                && self
                    .views
                    .after(self.options, &needed)?
                    .is_none_or(|it| is_terminating(&it.value))
                && let Some(old) = self.views.source.get(&needed)?
            {
                self.report(key, role, &needed, Some(old))?;
            }
        }
        self.check_defined(key)?;
        let owners = metadata.iter().flat_map(|it| &it.owners);
        let owners: Vec<_> =
            owners.map(|it| self.presence(it, namespace)).collect::<Result<_, _>>()?;
        // One owner is enough to keep an object.
        if owners.is_empty() || owners.contains(&Presence::Present) {
            return Ok(());
        }
        if scope.contains(key) && owners.iter().all(|it| matches!(it, Presence::Missing(_))) {
            self.needs.orphans.add(key);
        }
        let is_routine =
            is_transient(resource) || metadata.is_some_and(|it| it.owners[0].kind == b"pod");
        for owner in owners {
            match owner {
                Presence::NotFound(_) if is_routine => self.stale.add(key),
                Presence::NotFound(needed) if self.seen.insert(needed.clone()) => {
                    self.report(key, "owner", &needed, None)?;
                }
                Presence::Missing(needed) if self.seen.insert(needed.clone()) => {
                    self.report(key, "owner", &needed, self.views.source.get(&needed)?)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// If `key` is a CustomResourceDefinition, warns when some of its objects would stay missing.
    /// Deleting a definition deletes its objects in all namespaces, not just the selected ones.
    fn check_defined(&mut self, key: &[u8]) -> Result<(), Failure> {
        let Some(range) = self.options.scope.registry.defined_by(key) else { return Ok(()) };
        let mut cursor = self.views.source.cursor(&range);
        while let Some(kv) = cursor.next_version()? {
            let scope = &self.options.scope;
            if !scope.contains(&kv.key)
                && !scope.excepts(&kv.key)
                && self.views.live.get(&kv.key)?.is_none()
            {
                let (object, flag) =
                    (key_text(&kv.key), format!("--prefix={}", command::word(&range.start)));
                self.needs
                    .warnings
                    .push(format!("{object} stays missing, unlike its CRD; add {flag}"));
                self.needs.flags.push(flag);
                break;
            }
        }
        Ok(())
    }

    fn presence(&mut self, owner: &Owner, namespace: Option<&[u8]>) -> Result<Presence, Failure> {
        if let Some(known) = self.owners.get(&owner.uid).filter(|it| **it != Presence::Unchecked) {
            return Ok(known.clone());
        }
        let is_owner = |kv: &KeyValue| Metadata::of(&kv.value).is_none_or(|it| it.uid == owner.uid);
        let keys = self.possible_keys(owner, namespace)?;
        let mut presence = Presence::NotFound(keys[0].clone());
        for key in keys {
            let after = self.views.after(self.options, &key)?;
            if after.is_some_and(|kv| is_owner(&kv) && !is_terminating(&kv.value)) {
                presence = Presence::Present;
                break;
            }
            if self.views.source.get(&key)?.is_some_and(|kv| is_owner(&kv)) {
                presence = Presence::Missing(key);
                break;
            }
        }
        self.owners.insert(owner.uid, presence.clone());
        Ok(presence)
    }

    /// The keys that an owner may have, the likeliest first. They must be guessed, because an owner
    /// reference tells neither the plural of its kind nor a namespace.
    fn possible_keys(
        &mut self,
        owner: &Owner,
        namespace: Option<&[u8]>,
    ) -> Result<Vec<Bytes>, Failure> {
        let (scope, Owner { group, name, .. }) = (&self.options.scope, owner);
        let mut resources = vec![built_in_resource(&owner.kind)];
        if group.contains(&b'.') {
            if !self.groups.contains_key(group) {
                let mut found = scope.resources(self.views.live, &[group])?;
                found.extend(scope.resources(self.views.source, &[group])?);
                self.groups.insert(group.clone(), found.into_keys().collect());
            }
            if !group.ends_with(b".k8s.io") {
                resources[0] = [&group[..], &resources[0]].join(&b'/');
            }
            resources.extend(self.groups[group].iter().cloned());
        }
        let definition = scope.registry.definition_key(&resources[0]);
        let definition = definition.map(|key| self.views.source.get(&key)).transpose()?.flatten();
        let namespace =
            namespace.filter(|_| !definition.is_some_and(|it| is_cluster_scoped(&it.value)));
        let keys = |resource: Vec<u8>| {
            let inside =
                namespace.map(|namespace| scope.registry.key(&[&resource, namespace, name]));
            inside.into_iter().chain([scope.registry.key(&[&resource, name])])
        };
        Ok(resources.into_iter().flat_map(keys).collect())
    }

    /// Records the risk that `key` needs the object `needed`, with advice on how to get it back.
    /// `old` is that object in the source.
    fn report(
        &mut self,
        key: &[u8],
        role: &str,
        needed: &Bytes,
        old: Option<KeyValue>,
    ) -> Result<(), Failure> {
        if self.needs.risks.len() == NEEDS_MAX {
            return Ok(());
        }
        let scope = &self.options.scope;
        let flag = match scope
            .registry
            .namespace_of(needed)
            .filter(|it| scope.registry.namespace_key(it) == needed)
        {
            Some(name) => format!("--namespace={}", command::word(name)),
            None => format!("--key={}", command::word(needed)),
        };
        let also = if scope.contains(needed) { String::new() } else { format!(" and add {flag}") };
        let advice = match old.filter(|kv| !is_terminating(&kv.value)) {
            None => format!(
                "was deleted before revision {}; to find that deletion, give no revision or \
                 time{also}",
                self.views.source.revision + 1
            ),
            Some(_) if scope.excepts(needed) => "--except leaves out".to_owned(),
            Some(_) if self.views.live.get(needed)?.is_some() => {
                format!(
                    "is being deleted, or was created anew; to reset it, give --overwrite{also}"
                )
            }
            Some(old) => {
                self.added.push(old);
                self.needs.flags.push(flag.clone());
                format!("is missing; add {flag}")
            }
        };
        let (key, needed) = (key_text(key), key_text(needed));
        self.needs.risks.push(format!("{key} needs its {role} {needed}, which {advice}"));
        Ok(())
    }
}
