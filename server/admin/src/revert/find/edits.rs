//! Keeps the puts of a history that created or edited a key, and groups those of one command.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use ringbolt_proto::mvccpb::KeyValue;

use super::changes::Moment;
use super::meaning::{Meaning, Origin, meaning};
use crate::revert::kubernetes::Registry;
use crate::revert::limits::{BURST_PAUSE_MAX, EDIT_PAUSE_MAX, EDITS_MAX};
use crate::revert::object::Writer;
use crate::revert::policy::Version;

/// A put, without its values.
pub struct Edit {
    pub at: Moment,
    pub key: Bytes,
    pub is_creation: bool,
    pub origin: Origin,
    pub writer: Option<Writer>,
}

/// The edits of one transaction, or of one run of a program such as `kubectl apply`. They are in
/// order, have one origin, and are of different keys.
pub struct Batch(pub Vec<Edit>);

/// The edits so far, in any order. One may be added twice.
#[derive(Default)]
pub struct Edits {
    /// Whether the edits of every origin are kept, and not only those of users.
    keeps_all: bool,
    by_revision: BTreeMap<(i64, Bytes), Edit>,
    /// Whether a routine write was not kept.
    pub hides_routine: bool,
    /// The edits up to this revision were too many to keep, or were not read.
    pub dropped: i64,
}

impl Edits {
    /// Starts without an edit.
    pub fn new(keeps_all: bool) -> Edits {
        Edits { keeps_all, ..Edits::default() }
    }

    /// Adds the put of a selected key.
    pub fn add(&mut self, registry: &Registry, at: Moment, old: Version<'_>, new: &KeyValue) {
        let Some(Meaning { origin, writer }) = meaning(registry, old, new) else { return };
        if origin != Origin::User && !self.keeps_all {
            self.hides_routine = true;
            return;
        }
        let (key, is_creation) = (Bytes::copy_from_slice(&new.key), new.version == 1);
        let edit = Edit { at, key: key.clone(), is_creation, origin, writer };
        let kept = self.by_revision.entry((at.revision, key)).or_insert(edit);
        kept.at.time_ns = kept.at.time_ns.or(at.time_ns);
        if self.by_revision.len() > EDITS_MAX
            && let Some(((revision, _), _)) = self.by_revision.pop_first()
        {
            self.dropped = self.dropped.max(revision);
        }
    }

    /// Takes the edits after the revision `oldest`, in order. `clock` dates a revision.
    pub fn take(&mut self, oldest: i64, clock: impl Fn(i64) -> Moment) -> Vec<Edit> {
        let first = oldest.max(self.dropped) + 1;
        let kept = self.by_revision.split_off(&(first, Bytes::new()));
        let mut edits = Vec::from_iter(kept.into_values());
        let mut previous_ns = None;
        for edit in &mut edits {
            let known_ns = edit.at.time_ns.or(clock(edit.at.revision).time_ns);
            // Ignore a writer whose time is long before the edit. A revert puts back an old value,
            // whose `managedFields` name the original writer and time.
            edit.writer.take_if(|writer| {
                let age_ns = known_ns.unwrap_or(0).saturating_sub(writer.time_ns);
                u128::from(age_ns) > BURST_PAUSE_MAX.as_nanos()
            });
            let written_ns = edit.writer.as_ref().map(|writer| writer.time_ns);
            // The time from the apiservers' Leases lags by up to one renewal, so the previous
            // edit's time may be the better estimate.
            edit.at.time_ns = edit.at.time_ns.or(written_ns).or(known_ns.max(previous_ns));
            previous_ns = edit.at.time_ns;
        }
        edits
    }
}

impl Batch {
    /// The first edit.
    pub fn first(&self) -> &Edit {
        &self.0[0]
    }

    /// The revision of the last edit.
    pub fn last_revision(&self) -> i64 {
        self.0[self.0.len() - 1].at.revision
    }

    /// Whether a user made it, as opposed to a controller or a lease renewal.
    pub fn is_by_user(&self) -> bool {
        self.first().origin == Origin::User
    }

    /// Whether it changes a key that existed.
    pub fn has_update(&self) -> bool {
        self.0.iter().any(|edit| !edit.is_creation)
    }
}

/// Groups edits that are in order. The batches are in order too.
pub fn group(edits: Vec<Edit>) -> Vec<Batch> {
    let (by_users, others) = edits.into_iter().partition(|edit| edit.origin == Origin::User);
    let mut batches = split(others, is_same_write);
    for run in split(by_users, is_same_run) {
        // A key that is written twice means that the program ran twice. Nothing tells where the
        // second run begins, so each transaction becomes its own batch.
        let keys = HashSet::<_>::from_iter(run.0.iter().map(|edit| &edit.key));
        if keys.len() == run.0.len() {
            batches.push(run);
        } else {
            batches.extend(split(run.0, is_same_write));
        }
    }
    batches.sort_by_key(|batch| batch.first().at.revision);
    batches
}

fn split(edits: Vec<Edit>, belongs_after: fn(&Edit, &Edit) -> bool) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    for edit in edits {
        match batches.last_mut() {
            Some(Batch(last)) if last.last().is_some_and(|it| belongs_after(it, &edit)) => {
                last.push(edit);
            }
            _ => batches.push(Batch(vec![edit])),
        }
    }
    batches
}

fn is_same_write(earlier: &Edit, later: &Edit) -> bool {
    (earlier.at.revision, earlier.origin) == (later.at.revision, later.origin)
}

fn is_same_run(earlier: &Edit, later: &Edit) -> bool {
    let follows_closely = |(one, other): (&Writer, &Writer)| {
        one.name == other.name
            && u128::from(one.time_ns.abs_diff(other.time_ns)) <= EDIT_PAUSE_MAX.as_nanos()
    };
    is_same_write(earlier, later)
        || earlier.writer.as_ref().zip(later.writer.as_ref()).is_some_and(follows_closely)
}
