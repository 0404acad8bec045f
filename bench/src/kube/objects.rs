//! What the client knows about the stored objects, and the writes that wait to be sent.
//!
//! A write compares the mod revision that the previous write to its object returned, so an object
//! has at most one write in flight. Later ones wait here and keep their intended times.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use hashbrown::hash_map::Entry;
use hashbrown::{HashMap, HashSet};

/// The resources that are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Resource {
    /// The Lease object of a node, which is a plain key.
    Lease,
    /// A Node.
    Node,
    /// A Pod.
    Pod,
    /// An Event. It is written once, with an etcd lease, and is not watched.
    Event,
}

/// One key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Object {
    /// The Kubernetes resource that the object belongs to.
    pub resource: Resource,
    /// The object's number within its resource.
    pub id: u64,
}

/// The transactions of the apiserver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Puts a key that must not exist.
    Create,
    /// Puts a key whose mod revision is unchanged, or else reads it. Revision 0 creates it.
    Update,
    /// Deletes a key whose mod revision is unchanged, or else reads it.
    Delete,
}

/// One transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// The intended send time.
    pub due: Instant,
    /// Whether the transaction creates, updates or deletes the object.
    pub verb: Verb,
    /// The object whose key the transaction writes.
    pub object: Object,
}

/// The end of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The write succeeded and created this revision.
    Written(i64),
    /// The compare failed. The key has this mod revision, or 0 if the response has no key.
    Conflict(i64),
    /// The call failed, before or after the write took effect.
    Unknown,
}

/// The state of all objects.
#[derive(Default)]
pub struct Objects {
    /// The mod revisions of the stored leases, nodes and pods, by id.
    revisions: [HashMap<u64, i64>; 3],
    /// The objects whose last write has an unknown outcome.
    uncertain: HashSet<Object>,
    /// The objects with a write that is ready or in flight, and the writes that wait for it.
    busy: HashMap<Object, VecDeque<Write>>,
    ready: VecDeque<Write>,
    unfinished: usize,
}

impl Resource {
    /// The resources whose objects are updated and watched. `resource as usize` is the position.
    pub const WATCHED: [Resource; 3] = [Resource::Lease, Resource::Node, Resource::Pod];
}

impl Objects {
    /// Queues a write behind the earlier ones to its object.
    pub fn submit(&mut self, write: Write) {
        self.unfinished += 1;
        match self.busy.entry(write.object) {
            Entry::Occupied(waiting) => waiting.into_mut().push_back(write),
            Entry::Vacant(idle) => {
                idle.insert(VecDeque::new());
                self.ready.push_back(write);
            }
        }
    }

    /// Takes a write that can be sent, with the mod revision to compare. The caller passes it to
    /// [`Objects::finish`] later.
    pub fn take_ready(&mut self) -> Option<(Write, i64)> {
        let write = self.ready.pop_front()?;
        let revisions = self.revisions.get(write.object.resource as usize);
        let revision = revisions.and_then(|revisions| revisions.get(&write.object.id));
        Some((write, revision.copied().unwrap_or(0)))
    }

    /// Records the outcome of a write, and releases the next write to its object.
    pub fn finish(&mut self, Write { verb, object, .. }: Write, outcome: Outcome) {
        self.unfinished -= 1;
        match self.busy.get_mut(&object).and_then(VecDeque::pop_front) {
            Some(next) => self.ready.push_front(next),
            None => drop(self.busy.remove(&object)),
        }
        let Some(revisions) = self.revisions.get_mut(object.resource as usize) else { return };
        match (verb, outcome) {
            // A create does not read the key if its compare fails, so the key's revision is unknown
            // then too.
            (_, Outcome::Unknown) | (Verb::Create, Outcome::Conflict(_)) => {
                self.uncertain.insert(object);
                return;
            }
            (Verb::Delete, Outcome::Written(_)) | (_, Outcome::Conflict(0)) => {
                revisions.remove(&object.id)
            }
            (_, Outcome::Written(revision) | Outcome::Conflict(revision)) => {
                revisions.insert(object.id, revision)
            }
        };
        self.uncertain.remove(&object);
    }

    /// Returns true if the last write to the object has an unknown outcome.
    pub fn is_uncertain(&self, object: Object) -> bool {
        self.uncertain.contains(&object)
    }

    /// Returns the number of writes that were submitted and not finished.
    pub fn unfinished(&self) -> usize {
        self.unfinished
    }

    /// Drops the writes that were not taken yet, and returns them.
    pub fn abandon(&mut self) -> Vec<Write> {
        let mut dropped: Vec<Write> =
            self.busy.values_mut().flat_map(|waiting| waiting.drain(..)).collect();
        for write in self.ready.drain(..) {
            self.busy.remove(&write.object);
            dropped.push(write);
        }
        self.unfinished -= dropped.len();
        dropped
    }

    /// Returns the writes after which exactly the `wanted` ids of a watched resource are stored,
    /// unless a compare fails. Deletes come first.
    pub fn changes(&self, resource: Resource, wanted: Range<u64>) -> Vec<(Verb, Object)> {
        let revisions = &self.revisions[resource as usize];
        let object = |id| Object { resource, id };
        let uncertain = self.uncertain.iter().filter(|object| object.resource == resource);
        let unrecorded =
            uncertain.map(|object| &object.id).filter(|id| !revisions.contains_key(*id));
        let surplus = revisions.keys().chain(unrecorded).filter(|id| !wanted.contains(id));
        let lacking = wanted
            .clone()
            .filter(|id| !revisions.contains_key(id) || self.uncertain.contains(&object(*id)));
        let deletes = surplus.map(|id| (Verb::Delete, object(*id)));
        deletes.chain(lacking.map(|id| (Verb::Update, object(id)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(id: u64) -> Object {
        Object { resource: Resource::Pod, id }
    }

    fn write(verb: Verb, id: u64) -> Write {
        Write { due: Instant::now(), verb, object: pod(id) }
    }

    /// Runs one write, and returns the revision that it compared.
    fn run(objects: &mut Objects, verb: Verb, id: u64, outcome: Outcome) -> i64 {
        objects.submit(write(verb, id));
        let (write, revision) = objects.take_ready().unwrap();
        objects.finish(write, outcome);
        revision
    }

    #[test]
    fn a_write_waits_for_the_one_before_it_and_compares_its_revision() {
        let mut objects = Objects::default();
        let writes = [write(Verb::Create, 1), write(Verb::Update, 1), write(Verb::Create, 2)];
        writes.iter().for_each(|write| objects.submit(*write));
        assert_eq!(objects.take_ready(), Some((writes[0], 0)));
        assert_eq!(objects.take_ready(), Some((writes[2], 0)));
        assert_eq!(objects.take_ready(), None);
        objects.finish(writes[0], Outcome::Written(5));
        assert_eq!(objects.take_ready(), Some((writes[1], 5)));
        assert_eq!(objects.unfinished(), 2);
    }

    #[test]
    fn abandoning_keeps_only_the_writes_in_flight() {
        let mut objects = Objects::default();
        let writes = [write(Verb::Create, 1), write(Verb::Update, 1), write(Verb::Create, 2)];
        writes.iter().for_each(|write| objects.submit(*write));
        objects.take_ready();
        assert_eq!(objects.abandon(), writes[1..]);
        objects.finish(writes[0], Outcome::Written(5));
        assert_eq!((objects.take_ready(), objects.unfinished()), (None, 0));
        assert_eq!(run(&mut objects, Verb::Create, 2, Outcome::Written(6)), 0);
    }

    #[test]
    fn changes_repair_unknown_outcomes_and_remove_surplus_objects() {
        let mut objects = Objects::default();
        run(&mut objects, Verb::Create, 0, Outcome::Written(2));
        run(&mut objects, Verb::Create, 1, Outcome::Written(3));
        run(&mut objects, Verb::Update, 1, Outcome::Unknown);
        run(&mut objects, Verb::Create, 9, Outcome::Unknown);
        let expected = [(Verb::Delete, pod(9)), (Verb::Update, pod(1)), (Verb::Update, pod(2))];
        assert_eq!(objects.changes(Resource::Pod, 0..3), expected);
        assert_eq!(run(&mut objects, Verb::Delete, 9, Outcome::Conflict(5)), 0);
        assert_eq!(run(&mut objects, Verb::Update, 1, Outcome::Conflict(4)), 3);
        assert_eq!(objects.changes(Resource::Pod, 0..2), [(Verb::Delete, pod(9))]);
        assert_eq!(run(&mut objects, Verb::Delete, 9, Outcome::Written(6)), 5);
        assert_eq!(objects.changes(Resource::Pod, 0..2), []);
        assert_eq!(run(&mut objects, Verb::Update, 1, Outcome::Written(7)), 4);
    }
}
