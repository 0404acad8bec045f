//! The keys that `--key` names. Each must equal its target when the command ends.

use bytes::Bytes;
use ringbolt_proto::mvccpb::KeyValue;

use super::cluster::Failure;
use super::kubernetes::Registry;
use super::object::{Metadata, is_object, is_same_object, is_terminating};
use super::policy::{Action, Version};
use super::view::View;
use crate::backup::warn;
use crate::text::KeySample;

/// What a plan does with the named keys. The command line limits their number.
#[derive(Default)]
pub struct NamedKeys {
    /// The keys that should equal their targets after the writes.
    targets: Vec<(Bytes, Option<KeyValue>)>,
    /// By [`Action`], the keys that the plan leaves although they differ.
    kept: [KeySample; Action::ALL.len()],
}

impl NamedKeys {
    /// Notes the action for a named key.
    pub fn add(&mut self, registry: &Registry, action: Action, [wanted, live]: [Version<'_>; 2]) {
        let Some(KeyValue { key, .. }) = wanted.or(live) else { return };
        if !action.is_write() && !registry.is_equivalent(wanted, live) {
            self.kept[action as usize].add(key);
            return;
        }
        // Copy the bytes, so that the whole page of keys that they were read with is not kept in
        // memory.
        let key = Bytes::copy_from_slice(key);
        let copy = |kv: &KeyValue| KeyValue {
            key: key.clone(),
            value: Bytes::copy_from_slice(&kv.value),
            ..*kv
        };
        self.targets.push((key.clone(), wanted.map(copy)));
    }

    /// One message for each reason why the plan leaves named keys.
    pub fn kept(&self, is_undo: bool) -> impl Iterator<Item = String> {
        Action::ALL.into_iter().filter_map(move |action| {
            let keys =
                self.kept[action as usize].after("keys named with --key are not reverted")?;
            Some(format!("{keys}. The plan keeps keys {}", action.reason(is_undo)?))
        })
    }

    /// Reads the keys again, and names those that differ from their targets.
    pub fn check(&self, registry: &Registry, live: View<'_>) -> Result<Option<String>, Failure> {
        let [mut different, mut updated]: [KeySample; 2] = Default::default();
        for (key, target) in &self.targets {
            let now = live.get(key)?;
            if registry.is_equivalent(target.as_ref(), now.as_ref()) {
                continue;
            }
            // A controller may update any part of an object, as an autoscaler does its replicas.
            let is_updated = target.as_ref().zip(now).is_some_and(|(old, now)| {
                registry.resource_of(key).is_some()
                    && is_object(&old.value, Metadata::of(&old.value).as_ref())
                    && is_same_object(&old.value, &now.value) != Some(false)
                    && !is_terminating(&now.value)
            });
            if is_updated { &mut updated } else { &mut different }.add(key);
        }
        updated
            .after("these objects are reverted, but a controller or a user has updated them since")
            .inspect(|text| warn(text));
        let keys =
            different.after("keys named with --key differ from their targets after the writes");
        Ok(keys.map(|text| text + ". If a client keeps writing them, stop it and try again"))
    }
}
