//! The objects that Kubernetes would delete because a plan deletes or replaces their owners. It may
//! do so much later, when the garbage collector next starts.

use std::collections::{BTreeSet, HashMap};

use ringbolt_server::cli::progress;

use super::cluster::{Failure, unless_denied};
use super::kubernetes::{NAMESPACES, Registry, is_transient};
use super::object::Metadata;
use super::parsed::Parsed;
use super::scope::Scope;
use super::view::View;
use crate::text::KeySample;

/// Tracks the existing objects that a plan writes to, in order to find what they own.
#[derive(Default)]
pub struct Dependents {
    /// For the UID of each existing object that the plan writes to, whether the write removes the
    /// object, by deleting it or by replacing it with one that has another UID.
    written: HashMap<u64, bool>,
    /// The namespaces of the removed objects. `None` stands for cluster-scoped objects, which can
    /// own objects in any namespace.
    namespaces: BTreeSet<Option<Vec<u8>>>,
    /// The deleted objects whose UID cannot be read.
    unreadable: KeySample,
}

impl Dependents {
    /// Notes a write that turns `live` into `wanted`.
    pub fn add(&mut self, registry: &Registry, wanted: Option<&Parsed<'_>>, live: &Parsed<'_>) {
        let Parsed { kv, resource: Some(resource), .. } = *live else { return };
        let Some(&Metadata { uid, .. }) = live.metadata() else {
            if wanted.is_none() && !is_transient(resource) && live.is_object() {
                self.unreadable.add(&kv.key);
            }
            return;
        };
        let is_removed = wanted.is_none_or(|it| it.metadata().is_some_and(|it| it.uid != uid));
        let namespace = registry.namespace_of(&kv.key).filter(|_| resource != NAMESPACES);
        self.written.insert(uid, is_removed);
        self.namespaces.extend(is_removed.then(|| namespace.map(<[u8]>::to_vec)));
    }

    /// Names the deleted objects that [`Dependents::risk`] cannot check.
    pub fn warning(&self) -> Option<String> {
        self.unreadable.after(
            "the plan deletes objects that are encrypted or in an unknown encoding. If they are \
             owners, Kubernetes will delete what they own",
        )
    }

    /// Names the objects that would lose their owners, if there are any. To find them, it reads all
    /// objects that a removed one could own.
    pub fn risk(&self, scope: &Scope, live: View<'_>) -> Result<Option<String>, Failure> {
        let Some(first) = self.namespaces.first() else { return Ok(None) };
        let namespaces = self.namespaces.iter().filter(|it| it.is_none() || first.is_some());
        let resources = unless_denied(scope.resources(live, &[]).map(Some))?.unwrap_or_default();
        let (bar, mut lost) = (progress::count("checking dependents", None), KeySample::default());
        for resource in resources.keys().filter(|it| !is_transient(it)) {
            for namespace in namespaces.clone() {
                let parts = Vec::from_iter([&resource[..]].into_iter().chain(namespace.as_deref()));
                let mut cursor = live.cursor(&scope.registry.below(&parts));
                while let Some(kv) = cursor.next_version()? {
                    bar.inc(1);
                    if Metadata::of(&kv.value).is_some_and(|it| self.loses_owners(&it)) {
                        lost.add(&kv.key);
                    }
                }
            }
        }
        Ok(lost
            .after("the plan deletes or replaces owners, so Kubernetes will delete what they own"))
    }

    fn loses_owners(&self, Metadata { uid, owners, .. }: &Metadata) -> bool {
        !owners.is_empty()
            && !self.written.contains_key(uid)
            && owners.iter().all(|it| self.written.get(&it.uid) == Some(&true))
    }
}
