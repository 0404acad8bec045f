//! Keeps the puts of a history that created or edited a key, and groups those of one command.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;

use super::changes::Moment;
use super::meaning::{Form, Meaning, Origin, meaning};
use crate::revert::kubernetes::Registry;
use crate::revert::limits::{BURST_PAUSE_MAX, EDIT_PAUSE_MAX, EDIT_PAUSE_REVISIONS_MAX, EDITS_MAX};
use crate::revert::object::Writer;
use crate::revert::parsed::Parsed;

/// A put, without its values.
pub struct Edit {
    pub at: Moment,
    pub key: Bytes,
    pub is_creation: bool,
    /// Whether the key has a lease, before or after the put.
    pub is_leased: bool,
    pub origin: Origin,
    form: Form,
    writer: Option<Writer>,
    /// The object names no writer, so `writer` is the program that wrote just before and after it.
    is_enclosed: bool,
    /// The time in the backups' log, or else that of the last renewal of an apiserver's Lease.
    clock_ns: Option<u64>,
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
    pub fn add(
        &mut self,
        registry: &Registry,
        at: Moment,
        old: Option<&Parsed<'_>>,
        new: &Parsed<'_>,
    ) {
        let Some(Meaning { origin, form, writer }) = meaning(registry, old, new) else { return };
        if origin != Origin::User && !self.keeps_all {
            self.hides_routine = true;
            return;
        }
        let (key, is_creation) = (Bytes::copy_from_slice(&new.kv.key), new.kv.version == 1);
        let is_leased = new.kv.lease != 0 || old.is_some_and(|old| old.kv.lease != 0);
        let edit = Edit {
            at,
            key: key.clone(),
            is_creation,
            is_leased,
            origin,
            form,
            writer,
            is_enclosed: false,
            clock_ns: None,
        };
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
            edit.clock_ns = known_ns;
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
        self.last().at.revision
    }

    /// The program that the objects name as their writer.
    pub fn writer(&self) -> Option<&Writer> {
        self.0.iter().filter(|edit| !edit.is_enclosed).find_map(|edit| edit.writer.as_ref())
    }

    /// Whether only its place in the history suggests that the edit belongs to this batch.
    pub fn is_guess(&self, edit: &Edit) -> bool {
        self.first().at.revision < self.last_revision()
            && (edit.is_enclosed || edit.form == Form::Unreadable)
    }

    /// Whether a guess is too weak to act on before the user has seen the plan. It is strong enough
    /// only to reset an object that was written in the middle of a program's run, in a namespace
    /// that the program is known to have written to.
    pub fn is_doubtful(&self, registry: &Registry) -> bool {
        let (guesses, known): (Vec<_>, Vec<_>) = self.0.iter().partition(|it| self.is_guess(it));
        let namespaces: HashSet<_> =
            known.iter().filter_map(|edit| registry.namespace_of(&edit.key)).collect();
        guesses.iter().any(|edit| {
            let is_near =
                registry.namespace_of(&edit.key).is_some_and(|it| namespaces.contains(it));
            edit.is_creation || !edit.is_enclosed || !is_near
        })
    }

    /// Whether a user made it, as opposed to a controller or a lease renewal.
    pub fn is_by_user(&self) -> bool {
        self.first().origin == Origin::User
    }

    /// Whether it changes a key that existed.
    pub fn has_update(&self) -> bool {
        self.0.iter().any(|edit| !edit.is_creation)
    }

    fn last(&self) -> &Edit {
        &self.0[self.0.len() - 1]
    }

    fn is_unreadable(&self) -> bool {
        self.0.iter().all(|edit| edit.form == Form::Unreadable)
    }
}

/// Groups edits that are in order. The batches are in order too.
pub fn group(edits: Vec<Edit>) -> Vec<Batch> {
    let (mut by_users, others): (Vec<_>, _) =
        edits.into_iter().partition(|edit| edit.origin == Origin::User);
    attribute_enclosed(&mut by_users);
    let mut batches = Vec::new();
    for run in split(by_users, is_same_run) {
        // A key that is written twice means that the program ran twice. Nothing tells where the
        // second run begins, so each transaction becomes its own batch.
        if are_distinct(&run.0) {
            batches.push(run);
        } else {
            batches.extend(split(run.0, is_same_write));
        }
    }
    let mut batches = join_unreadable(batches);
    batches.extend(split(others, is_same_write));
    batches.sort_by_key(|batch| batch.first().at.revision);
    batches
}

/// Attributes the objects that name no writer, such as encrypted Secrets, to the program whose run
/// surrounds them.
fn attribute_enclosed(edits: &mut [Edit]) {
    let is_anonymous = |edit: &Edit| edit.writer.is_none() && edit.form != Form::Plain;
    let others = Vec::from_iter((0..edits.len()).filter(|at| !is_anonymous(&edits[*at])));
    for &[earlier, later] in others.array_windows() {
        if has_same_writer(&edits[earlier], &edits[later]) {
            let writer = edits[earlier].writer.clone();
            for edit in &mut edits[earlier + 1..later] {
                (edit.writer, edit.is_enclosed) = (writer.clone(), true);
            }
        }
    }
}

/// Joins each batch of unreadable objects to the nearer of the runs before and after it, since
/// those objects may have been the first or the last that a program wrote.
fn join_unreadable(batches: Vec<Batch>) -> Vec<Batch> {
    let distance = |earlier: &Batch, later: &Batch| {
        let can_join = earlier.writer().or(later.writer()).is_some()
            && may_be_close(earlier.last(), later.first())
            && are_distinct(earlier.0.iter().chain(&later.0));
        can_join.then(|| later.first().at.revision - earlier.last_revision())
    };
    let (mut joined, mut rest) = (Vec::<Batch>::new(), batches.into_iter().peekable());
    while let Some(mut batch) = rest.next() {
        if batch.is_unreadable() {
            let back = joined.last().and_then(|earlier| distance(earlier, &batch));
            let ahead = rest.peek().and_then(|later| distance(&batch, later));
            let is_nearer = ahead.is_some_and(|ahead| back.is_none_or(|back| ahead < back));
            if let Some(later) = rest.next_if(|_| is_nearer) {
                // The run knows its time, whereas an unreadable object has only an estimate.
                batch.0[0].at.time_ns = later.first().at.time_ns;
                batch.0.extend(later.0);
            } else if let Some(earlier) = back.and(joined.last_mut()) {
                earlier.0.append(&mut batch.0);
                continue;
            }
        }
        joined.push(batch);
    }
    joined
}

fn are_distinct<'a>(edits: impl IntoIterator<Item = &'a Edit>) -> bool {
    let mut keys = HashSet::new();
    edits.into_iter().all(|edit| keys.insert(&edit.key))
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
    let is_unknown = |edit: &Edit| edit.form == Form::Unreadable && !edit.is_enclosed;
    is_same_write(earlier, later)
        || has_same_writer(earlier, later)
        || (is_unknown(earlier) && is_unknown(later) && may_be_close(earlier, later))
}

/// Whether one program has made both edits, with at most a short pause between them.
fn has_same_writer(earlier: &Edit, later: &Edit) -> bool {
    let both = earlier.writer.as_ref().zip(later.writer.as_ref());
    both.is_some_and(|(one, other)| one.name == other.name && is_short(one.time_ns, other.time_ns))
}

/// Whether nothing shows a pause between two edits, of which one has no time of its own.
fn may_be_close(earlier: &Edit, later: &Edit) -> bool {
    later.at.revision - earlier.at.revision <= EDIT_PAUSE_REVISIONS_MAX
        && earlier.clock_ns.zip(later.clock_ns).is_none_or(|(one, other)| is_short(one, other))
}

fn is_short(one_ns: u64, other_ns: u64) -> bool {
    u128::from(one_ns.abs_diff(other_ns)) <= EDIT_PAUSE_MAX.as_nanos()
}
