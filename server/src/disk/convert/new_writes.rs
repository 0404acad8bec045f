//! Finds out whether going back to etcd's old files would lose a write that Ringbolt has accepted.
//!
//! A log entry counts as a new write if a Ringbolt member proposed it, and if it changed keys,
//! history, leases, users or members. The entries that a checkpoint covers can no longer be
//! examined, so the checkpoint's state is compared with etcd's instead.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use aws_lc_rs::digest::{Context, SHA256};
use ringbolt_engine::mvcc::KeyRange;
use ringbolt_engine::state::{Envelope, LogEntry, State};
use ringbolt_engine::types::{MemberId, Revision};
use ringbolt_engine::wal::Entry;

/// The part of a state that is cheap to compare, and that every single write changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Outline {
    revision: Revision,
    compacted: Revision,
    leases: usize,
    /// Whether auth is enabled, and its revision.
    auth: (bool, u64),
    /// Id, peer URLs and learner flag. Each start may publish other names and client URLs.
    members: Vec<(MemberId, Vec<String>, bool)>,
}

/// Identifies the contents of a state. It is equal on members that differ only in entries that
/// changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    outline: Outline,
    /// 16 hexadecimal digits.
    pub hash: String,
}

/// The new writes in a log.
pub struct NewWrites {
    /// The revision before the first new write.
    pub after: Revision,
    /// What the new writes have changed, such as "keys".
    pub subjects: BTreeSet<&'static str>,
}

impl Outline {
    fn of(state: &State) -> Outline {
        let members = state.members.iter();
        Outline {
            revision: state.mvcc.revision(),
            compacted: state.mvcc.compacted(),
            leases: state.leases.len(),
            auth: (state.auth.is_enabled(), state.auth.revision()),
            members: members.map(|it| (it.id, it.peer_urls.clone(), it.is_learner)).collect(),
        }
    }

    fn differences(&self, other: &Outline) -> impl Iterator<Item = &'static str> + use<> {
        let all = [
            (self.revision != other.revision, "keys"),
            (self.compacted != other.compacted, "compaction"),
            (self.leases != other.leases, "leases"),
            (self.auth != other.auth, "users and roles"),
            (self.members != other.members, "members"),
        ];
        all.into_iter().filter_map(|(differs, subject)| differs.then_some(subject))
    }
}

impl Fingerprint {
    /// Computes the fingerprint, which reads all live keys of `state`.
    #[must_use]
    pub fn of(state: &State) -> Fingerprint {
        let (outline, mut digest) = (Outline::of(state), Context::new(&SHA256));
        let mut feed = |bytes: &[u8]| {
            digest.update(&(bytes.len() as u64).to_le_bytes());
            digest.update(bytes);
        };
        feed(format!("{outline:?}").as_bytes());
        state.leases.iter().for_each(|(id, _)| feed(&id.0.to_le_bytes()));
        state.auth.user_names().chain(state.auth.role_names()).for_each(|it| feed(it.as_bytes()));
        state.mvcc.visit(&KeyRange::everything(), state.mvcc.revision(), &mut |version| {
            feed(version.key);
            feed(&version.value.contiguous());
            feed(&version.mod_.0.to_le_bytes());
            feed(&version.lease.0.to_le_bytes());
            ControlFlow::Continue(())
        });
        let hash = digest.finish().as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        Fingerprint { outline, hash }
    }

    /// The revision of the state.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.outline.revision
    }
}

/// Applies all `entries` to `state`, and returns the new writes among them, if any. Uncommitted
/// entries count too, because another member may have committed them.
///
/// # Errors
/// An entry cannot be decoded.
pub fn replay(state: &mut State, entries: &[Entry]) -> Result<Option<NewWrites>, String> {
    let mut found: Option<NewWrites> = None;
    for entry in entries {
        // An entry is Ringbolt's if its envelope (the command's header) names the proposing member.
        // One from etcd's log has an envelope only to carry its user.
        let is_own = Envelope::of(&entry.data).is_some_and(|it| it.origin != MemberId::default());
        let before = is_own.then(|| Outline::of(state));
        apply(state, entry)?;
        let Some(before) = before else { continue };
        for subject in before.differences(&Outline::of(state)) {
            let first = || NewWrites { after: before.revision, subjects: BTreeSet::new() };
            found.get_or_insert_with(first).subjects.insert(subject);
        }
    }
    Ok(found)
}

/// Applies all `entries` to `state`, and returns whether the state had the fingerprint `wanted` at
/// some point.
///
/// # Errors
/// An entry cannot be decoded.
pub fn passes_through(
    state: &mut State,
    entries: &[Entry],
    wanted: &Fingerprint,
) -> Result<bool, String> {
    let mut outline = Outline::of(state);
    let mut has_passed = outline == wanted.outline && Fingerprint::of(state) == *wanted;
    for entry in entries {
        apply(state, entry)?;
        let previous = std::mem::replace(&mut outline, Outline::of(state));
        if !has_passed && outline != previous && outline == wanted.outline {
            has_passed = Fingerprint::of(state) == *wanted;
        }
    }
    Ok(has_passed)
}

fn apply(state: &mut State, entry: &Entry) -> Result<(), String> {
    if entry.index <= state.applied() {
        return Ok(());
    }
    let invalid = |cause: String| format!("entry {}: {cause}", entry.index.0);
    if entry.index != state.applied().next() || entry.term < state.applied_term() {
        return Err(invalid(format!("it does not follow entry {}", state.applied().0)));
    }
    let logged = LogEntry::decode(entry.data.clone()).map_err(invalid)?;
    state.replay(entry.index, entry.term, logged).map(drop).map_err(invalid)
}
