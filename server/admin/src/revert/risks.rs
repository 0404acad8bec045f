//! How a plan could do harm beyond its own keys. `--apply` then needs `--force`.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringbolt_connect::quantity::size_text;
use ringbolt_proto::mvccpb::KeyValue;

use super::kubernetes::{CLAIMS, DEFINITIONS, NAMESPACES, Registry, VOLUMES};
use super::object::{Metadata, has_signature, is_object, is_same_object};
use super::policy::Version;
use crate::text::{KeySample, key_text};

/// A write counts twice against the quota, because etcd's database pages can be half empty.
const QUOTA_FACTOR: u64 = 2;
/// What a version counts against the quota beside its key and value.
const VERSION_BYTES: u64 = 100;

const CLAIM: &str =
    "the plan deletes or replaces a claim or its volume, which Kubernetes may erase";
const DEFINITION: &str = "the plan deletes a definition, which hides its objects in all namespaces";
const TERMINATING: &str = "the plan writes a version from during its deletion, so Kubernetes will \
                           delete it, with the objects and volumes that depend on it";
const UNREADABLE: &str = "it is encrypted or in an unknown encoding, so check that the plan writes \
                          no version from during a deletion and no volume without its claim, and \
                          deletes no newer namespace";
const UNKNOWN_PREFIX: &str = "it is an object of Kubernetes, and is written in a safe order only \
                              with the apiserver's --etcd-prefix";
const NEIGHBOUR: &str = "the plan resets or deletes it, although its name only begins like the one \
                         in --prefix; for one key give --key, or else end the prefix with a slash";
const HIDDEN: &str = "it cannot be read and has changed, so its deletion may be under way; \
                      if kubectl shows it as Terminating, wait until it is gone";

const LATER_WORK: &str = "the undo deletes or resets objects that were created or edited after the \
                          revert, and may exist nowhere else; save them first with `kubectl get \
                          -o yaml`";

/// The risks of the writes so far.
#[derive(Default)]
pub struct Risks {
    /// Each kind of risk, with the first key that has it.
    found: BTreeMap<&'static str, Bytes>,
    /// The risks of objects that are missing now. They are reported only if the plan also restores
    /// a volume, since they can harm nothing else.
    with_volume: BTreeMap<&'static str, Bytes>,
    /// The objects whose content an undo would destroy, although the revert has not written it.
    later_work: KeySample,
    puts_volume: bool,
    quota_bytes: u64,
}

impl Risks {
    /// Notes a write that turns `live` into `wanted`.
    pub fn add(&mut self, registry: &Registry, wanted: Option<&KeyValue>, live: Option<&KeyValue>) {
        let Some(KeyValue { key, value, .. }) = wanted.or(live) else { return };
        if wanted.is_some() {
            self.quota_bytes += QUOTA_FACTOR * ((key.len() + value.len()) as u64 + VERSION_BYTES);
        }
        let Some(resource) = registry.resource_of(key) else {
            if has_signature(value) {
                self.found.entry(UNKNOWN_PREFIX).or_insert_with(|| key.clone());
            }
            return;
        };
        let is_storage = resource == CLAIMS.as_bytes() || resource == VOLUMES;
        if !is_storage && resource != NAMESPACES && resource != DEFINITIONS.as_bytes() {
            return;
        }
        self.puts_volume |= resource == VOLUMES && wanted.is_some();
        let risk = match (wanted, live) {
            (None, _) if is_storage => CLAIM,
            (None, _) if resource != NAMESPACES => DEFINITION,
            (_, Some(it)) if is_storage && is_same_object(value, &it.value) == Some(false) => CLAIM,
            _ => match Metadata::of(value) {
                None if is_object(value, None) => UNREADABLE,
                Some(metadata) if metadata.is_terminating && wanted.is_some() => TERMINATING,
                _ => return,
            },
        };
        let loses_namespace = resource == NAMESPACES && risk == TERMINATING;
        let risks =
            if live.is_some() || loses_namespace { &mut self.found } else { &mut self.with_volume };
        risks.entry(risk).or_insert_with(|| key.clone());
    }

    /// Notes the write of an undo over `live`. Nothing is lost if the revert's `source` has the
    /// same content, if a controller creates the object by itself, or if it is being deleted.
    pub fn add_undone(&mut self, registry: &Registry, source: Version<'_>, live: Version<'_>) {
        let Some(KeyValue { key, value, .. }) = live else { return };
        let metadata = Metadata::of(value);
        if !registry.is_equivalent(source, live)
            && !registry.is_managed(key, metadata.as_ref())
            && metadata.is_none_or(|it| !it.is_terminating)
        {
            self.later_work.add(key);
        }
    }

    /// Notes a write to an existing key that the user has probably not meant.
    pub fn add_neighbour(&mut self, key: &Bytes) {
        self.found.entry(NEIGHBOUR).or_insert_with(|| key.clone());
    }

    /// Notes an unreadable namespace or claim that stays as it is now.
    pub fn add_hidden_change(&mut self, key: &Bytes) {
        self.found.entry(HIDDEN).or_insert_with(|| key.clone());
    }

    /// One text for each kind. `free_bytes` is what is left of the quota.
    pub fn warnings(&self, free_bytes: Option<u64>) -> Vec<String> {
        let risks = self.found.iter().chain(self.with_volume.iter().filter(|_| self.puts_volume));
        let quota = free_bytes.filter(|free| *free < self.quota_bytes).map(|free| {
            format!(
                "the plan needs up to {} and the quota leaves {}, so the alarm NOSPACE may stop \
                 all clients; raise --quota-backend-bytes, or save a snapshot for --from and then \
                 compact",
                size_text(self.quota_bytes),
                size_text(free)
            )
        });
        let risks = risks.map(|(risk, key)| format!("{}: {risk}", key_text(key)));
        risks.chain(self.later_work.after(LATER_WORK)).chain(quota).collect()
    }
}
