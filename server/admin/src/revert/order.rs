//! The order in which Kubernetes accepts the writes. Each step ends before the next begins.
//!
//! - The garbage collector deletes an object whose owner is missing, so owners come first.
//! - A volume whose claim is missing may be erased, so volumes follow the claims.
//! - A controller that sees an owner without its objects makes new ones, perhaps with a new
//!   password or volume. The apiserver refuses that while the namespace is missing, so a namespace
//!   is created last and deleted first.
//! - A controller creates a deleted object again while its owner still asks for it, as a Deployment
//!   does its newest ReplicaSet. So deletions follow the puts.

use std::collections::{BTreeSet, HashMap};

use super::kubernetes::{DEFINITIONS, NAMESPACES, Registry, VOLUMES};
use super::object::Owner;
use super::spool::{Spool, Write};

/// An object's *level* orders the writes: it is above the levels of the object's owners. Encrypted
/// objects, whose owners cannot be read, start at this level, after all that may own them.
const ENCRYPTED: u8 = 16;
/// The level of an object whose owner may be an encrypted object.
const AFTER_ENCRYPTED: u8 = ENCRYPTED + 8;
/// The level of volumes.
const AFTER_CLAIMS: u8 = LEVEL_MAX - 1;
/// The highest level. It ends the computation for objects that own each other in a cycle.
const LEVEL_MAX: u8 = 32;

/// Writes that may be sent together. Steps are taken in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Resets or deletes a namespace.
    ChangeNamespace,
    Put(u8),
    Delete(u8),
    CreateNamespace,
}

/// Gives each write of a plan its step.
pub struct Order<'a> {
    pub steps: BTreeSet<Step>,
    registry: &'a Registry,
    /// The level of each object that owns another, by UID. `None` for an owner that is not among
    /// the plan's readable objects.
    owner_levels: HashMap<u64, Option<u8>>,
    /// The plurals of the resources with values that cannot be read.
    encrypted: BTreeSet<Vec<u8>>,
    deletes_namespace: bool,
    puts_object: bool,
    /// Whether the plan deletes an object that a controller may create again.
    deletes_dependent: bool,
}

impl<'a> Order<'a> {
    /// Computes the steps. It rereads the plan until no owner's level rises, which takes one pass
    /// for each generation of owners.
    pub fn of(spool: &Spool, registry: &'a Registry) -> Result<Order<'a>, String> {
        let (steps, owner_levels, encrypted) = Default::default();
        let mut order = Order {
            steps,
            registry,
            owner_levels,
            encrypted,
            deletes_namespace: false,
            puts_object: false,
            deletes_dependent: false,
        };
        for write in spool.writes() {
            order.note(&write?.0);
        }
        let mut has_risen = true;
        while std::mem::take(&mut has_risen) {
            order.steps.clear();
            for write in spool.writes() {
                let (write, _) = write?;
                let level = Some(order.level(&write));
                order.steps.insert(order.step(&write));
                let known = write.metadata.and_then(|it| order.owner_levels.get_mut(&it.uid));
                if let Some(known) = known.filter(|known| **known < level) {
                    (*known, has_risen) = (level, true);
                }
            }
        }
        Ok(order)
    }

    /// When this write of the plan is made.
    pub fn step(&self, write: &Write) -> Step {
        let is_namespace = self.registry.resource_of(&write.key) == Some(NAMESPACES);
        match write.value_bytes {
            _ if is_namespace && write.guard == 0 => Step::CreateNamespace,
            _ if is_namespace => Step::ChangeNamespace,
            Some(_) => Step::Put(self.level(write)),
            // If the plan deletes a namespace, dependents go before their owners. No controller can
            // recreate an object then, and the garbage collector finds no orphans.
            None if self.deletes_namespace => Step::Delete(LEVEL_MAX - self.level(write)),
            None => Step::Delete(self.level(write)),
        }
    }

    /// Whether Kubernetes needs time to see the earlier steps before this one.
    pub fn pauses_before(&self, step: Step) -> bool {
        match (self.steps.range(..step).next_back(), step) {
            (None, _) => false,
            // The garbage collector remembers deleted owners, and deletes an object that it sees
            // before its restored owner. So pause, but only while the namespace is missing: in an
            // existing one, controllers would use the pause to create replacements.
            _ if self.steps.contains(&Step::CreateNamespace) => true,
            // A controller watches each resource separately, and may see a later write first.
            (Some(Step::Put(_)), Step::Delete(_)) => self.puts_object && self.deletes_dependent,
            _ => false,
        }
    }

    fn note(&mut self, write: &Write) {
        let Some(resource) = self.registry.resource_of(&write.key) else { return };
        self.deletes_namespace |= resource == NAMESPACES && write.value_bytes.is_none();
        self.puts_object |= write.puts_object;
        self.deletes_dependent |=
            write.deletes_object && write.metadata.as_ref().is_none_or(|it| !it.owners.is_empty());
        match &write.metadata {
            Some(it) => self.owner_levels.extend(it.owners.iter().map(|owner| (owner.uid, None))),
            None => self.encrypted.extend(resource.split(|byte| *byte == b'/').map(<[u8]>::to_vec)),
        }
    }

    fn level(&self, write: &Write) -> u8 {
        let Some(resource) = self.registry.resource_of(&write.key) else { return 0 };
        if resource == VOLUMES {
            return AFTER_CLAIMS;
        }
        let Some(metadata) = &write.metadata else {
            // Secrets go last, because one may be the token of a ServiceAccount, which must exist
            // first.
            let last = if resource == b"secrets" { 6 } else { 5 };
            return ENCRYPTED + usual_generation(resource).unwrap_or(last);
        };
        let after = |owner: &Owner| match self.owner_levels.get(&owner.uid) {
            Some(Some(level)) => level + 1,
            _ if self.may_be_encrypted(owner) => AFTER_ENCRYPTED,
            _ => 0,
        };
        // Resources that pods and operators read, such as secrets and claims, are written before
        // them.
        let lowest = match resource {
            b"pods" => ENCRYPTED / 2,
            _ => u8::from(usual_generation(resource).is_some()),
        };
        metadata.owners.iter().map(after).fold(lowest, u8::max).min(LEVEL_MAX)
    }

    /// Whether the owner may be of a resource that has encrypted values. A resource's plural is
    /// matched by the owner's kind without its last letter, so that `policy` finds `policies`.
    fn may_be_encrypted(&self, owner: &Owner) -> bool {
        let stem = &owner.kind[..owner.kind.len().saturating_sub(1)];
        self.encrypted.iter().any(|plural| plural.starts_with(stem))
    }
}

/// The place of a resource in the usual chains of owners; `None` if it seldom owns anything.
fn usual_generation(resource: &[u8]) -> Option<u8> {
    match resource {
        _ if resource == DEFINITIONS.as_bytes() => None,
        _ if resource.contains(&b'.') => Some(0),
        b"deployments" | b"statefulsets" | b"daemonsets" | b"cronjobs" | b"ingress" => Some(1),
        b"replicasets" | b"jobs" | b"controllers" => Some(2),
        b"services/specs" => Some(3),
        b"pods" => Some(4),
        _ => None,
    }
}
