//! The table of the other keyspaces, which is a part of the state of `default`.
//!
//! ```text
//!            Run               Found                Serve
//! unknown ────────► announced ───────► founding ───────────► served
//!    │                                     ▲────── Found ──────┘ ▲    (every copy is gone)
//!    └───────────────────────── Serve ───────────────────────────┘    (older than the table)
//! ```
//!
//! * KT1: a keyspace is founded only by the founders in its record, and serves clients only once it
//!   is recorded as served. So a member without its files can tell a new keyspace from a lost one.
//! * KT2: the record of a served keyspace stays when no member runs it, until the table is full.
//!
//! ```text
//! table   u32 count, then for each keyspace, by name:
//!           text name, u64 generation, i64 revision
//!           u8 founding (0 or 1), and if so the founders as a versioned member list (`format.rs`)
//!           u32 count, u64 for each member that runs it
//!           u32 count, u64 id in the keyspace and u64 id in `default` for each alias
//! change  text name, u8 step (0 Run, 1 Leave, 2 Found, 3 Serve), two u64: its fields, or 0
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, BytesMut};

use super::format::{put_list, take_list};
use super::members::{Member, Members};
use crate::codec::{Reader, put_count, put_text};
use crate::limits::{COUNTER_MAX, KEYSPACE_FENCE_REVISIONS, KEYSPACE_RECORDS_MAX, MEMBERS_MAX};
use crate::types::{MemberId, Revision};

/// The keyspaces other than `default`, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyspaces(BTreeMap<String, KeyspaceRecord>);

/// What `default` knows about another keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceRecord {
    /// How often the keyspace has been founded. It is founded again if every copy of it is lost.
    pub generation: u64,
    /// The member list with which the keyspace is founded. It is cleared once the keyspace is
    /// recorded as served.
    pub founders: Option<Members>,
    /// A revision that it has reached. While it is founded again after a loss, the revision to
    /// which it must jump before it serves.
    pub revision: Revision,
    /// The members that had it in their settings at their last start. Some may have been removed.
    runners: BTreeSet<MemberId>,
    /// The id in `default` of each member that has another id in the keyspace, as after a restore.
    pub aliases: BTreeMap<MemberId, MemberId>,
}

/// A change to the record of one keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceChange {
    /// The keyspace.
    pub name: String,
    /// What has happened to it.
    pub step: KeyspaceStep,
}

/// An event in the life of a keyspace. A step with a `generation` has no effect if the record has a
/// different generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each step describes its fields")]
pub enum KeyspaceStep {
    /// `member` runs the keyspace, and has the id `alias` in it.
    Run { member: MemberId, alias: MemberId },
    /// This member has started without the keyspace.
    Leave(MemberId),
    /// No member holds the keyspace, and the current members are to found it.
    Found { generation: u64 },
    /// The keyspace may serve clients, and has reached `revision`.
    Serve { generation: u64, revision: Revision },
}

impl KeyspaceRecord {
    /// Whether clients may have written to it since its last founding.
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.generation > 0 && self.founders.is_none()
    }

    /// Whether `member` had the keyspace in its settings at its last start.
    #[must_use]
    pub fn is_run_by(&self, member: MemberId) -> bool {
        self.runners.contains(&member)
    }

    /// The revision that it must have reached before it serves; 0 for any.
    #[must_use]
    pub fn fence(&self) -> Revision {
        if self.founders.is_some() { self.revision } else { Revision(0) }
    }

    fn step(&mut self, step: KeyspaceStep, members: &Members) {
        match step {
            KeyspaceStep::Run { member, alias } if members.get(member).is_some() => {
                self.runners.insert(member);
                if alias != member {
                    self.aliases.insert(alias, member);
                }
                if self.aliases.len() > MEMBERS_MAX {
                    self.aliases.retain(|_, member| members.get(*member).is_some());
                }
            }
            KeyspaceStep::Leave(member) => {
                self.runners.retain(|id| *id != member && members.get(*id).is_some());
                // If no member is left to run a keyspace that is still being founded, cancel the
                // founding. A later one uses the members of its own time.
                if self.runners.is_empty() && self.founders.take().is_some() {
                    self.generation *= u64::from(self.revision.0 > 0);
                }
            }
            KeyspaceStep::Found { generation } if generation == self.generation => {
                if generation > 0 {
                    let fence = self.revision.0 + KEYSPACE_FENCE_REVISIONS;
                    self.revision = Revision(fence.min(COUNTER_MAX.cast_signed()));
                }
                let blank = |one: &Member| Member { client_urls: Vec::new(), ..one.clone() };
                let mut founders = Members::of(members.iter().map(blank));
                founders.version = members.version;
                (self.generation, self.founders) = (generation + 1, Some(founders));
                self.aliases.clear();
            }
            KeyspaceStep::Serve { generation, revision } if generation == self.generation => {
                (self.generation, self.founders) = (generation.max(1), None);
                self.revision = self.revision.max(revision);
            }
            _ => {}
        }
    }
}

impl Keyspaces {
    /// The record of a keyspace.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&KeyspaceRecord> {
        self.0.get(name)
    }

    /// Iterates over the records by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &KeyspaceRecord)> {
        self.0.iter().map(|(name, record)| (name.as_str(), record))
    }

    /// True if the cluster has never had another keyspace.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether applying `change` would have an effect.
    #[must_use]
    pub fn is_changed_by(&self, change: &KeyspaceChange, members: &Members) -> bool {
        let mut changed = self.clone();
        changed.apply(change, members);
        changed != *self
    }

    /// Applies a change. If the table is full, it forgets a keyspace that no member runs, or else
    /// does not record the new one.
    pub(super) fn apply(&mut self, change: &KeyspaceChange, members: &Members) {
        let mut record = self.0.remove(&change.name).unwrap_or_default();
        record.step(change.step, members);
        if record.generation == 0 && record.runners.is_empty() {
            return;
        }
        if self.0.len() >= KEYSPACE_RECORDS_MAX {
            let is_idle = |it: &KeyspaceRecord| !members.iter().any(|one| it.is_run_by(one.id));
            let Some((idle, _)) = self.iter().find(|(_, it)| is_idle(it)) else { return };
            let idle = idle.to_owned();
            self.0.remove(&idle);
        }
        self.0.insert(change.name.clone(), record);
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_count(out, self.0.len());
        for (name, record) in &self.0 {
            put_text(out, name);
            out.put_u64_le(record.generation);
            out.put_i64_le(record.revision.0);
            out.put_u8(u8::from(record.founders.is_some()));
            record.founders.iter().for_each(|founders| put_list(out, founders));
            put_count(out, record.runners.len());
            record.runners.iter().for_each(|id| out.put_u64_le(id.0));
            put_count(out, record.aliases.len());
            for (alias, member) in &record.aliases {
                out.put_u64_le(alias.0);
                out.put_u64_le(member.0);
            }
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Keyspaces, String> {
        let mut table = Keyspaces::default();
        for _ in 0..from.count(29)? {
            let name = from.text()?;
            let mut record = KeyspaceRecord {
                generation: in_range(from.u64()?)?,
                revision: Revision(in_range(from.u64()?)?.cast_signed()),
                founders: from.bool()?.then(|| take_list(from)).transpose()?,
                ..KeyspaceRecord::default()
            };
            record.founders.iter().try_for_each(Members::validate)?;
            for _ in 0..from.count(8)? {
                record.runners.insert(MemberId(from.u64()?));
            }
            for _ in 0..from.count(16)? {
                record.aliases.insert(MemberId(from.u64()?), MemberId(from.u64()?));
            }
            table.0.insert(name, record);
        }
        Ok(table)
    }
}

impl KeyspaceChange {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let (step, first, second) = match self.step {
            KeyspaceStep::Run { member, alias } => (0, member.0, alias.0),
            KeyspaceStep::Leave(member) => (1, member.0, 0),
            KeyspaceStep::Found { generation } => (2, generation, 0),
            KeyspaceStep::Serve { generation, revision } => {
                (3, generation, revision.0.cast_unsigned())
            }
        };
        put_text(out, &self.name);
        out.put_u8(step);
        out.put_u64_le(first);
        out.put_u64_le(second);
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<KeyspaceChange, String> {
        let name = from.text()?;
        let step = match (from.u8()?, from.u64()?, from.u64()?) {
            (0, id, alias) => KeyspaceStep::Run { member: MemberId(id), alias: MemberId(alias) },
            (1, id, 0) => KeyspaceStep::Leave(MemberId(id)),
            (2, generation, 0) => KeyspaceStep::Found { generation },
            (3, generation, revision) => {
                let revision = Revision(in_range(revision)?.cast_signed());
                KeyspaceStep::Serve { generation, revision }
            }
            (other, ..) => return Err(format!("keyspace step {other} is unknown or malformed")),
        };
        Ok(KeyspaceChange { name, step })
    }
}

fn in_range(counter: u64) -> Result<u64, String> {
    Some(counter).filter(|it| *it <= COUNTER_MAX).ok_or("a counter is out of range".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MemberId = MemberId(1);
    const RUN: KeyspaceStep = KeyspaceStep::Run { member: A, alias: MemberId(9) };

    fn members() -> Members {
        Members::of([Member::new(A, vec!["a".into()])])
    }

    fn apply(table: &mut Keyspaces, name: &str, steps: &[KeyspaceStep]) {
        for step in steps {
            let change = KeyspaceChange { name: name.into(), step: *step };
            let mut out = BytesMut::new();
            change.encode(&mut out);
            let bytes = out.split();
            assert_eq!(KeyspaceChange::decode(&mut Reader::new(&bytes)).as_ref(), Ok(&change));
            table.apply(&change, &members());
            table.encode(&mut out);
            assert_eq!(Keyspaces::decode(&mut Reader::new(&out)).as_ref(), Ok(&*table));
        }
    }

    fn serve(generation: u64, revision: i64) -> KeyspaceStep {
        KeyspaceStep::Serve { generation, revision: Revision(revision) }
    }

    /// KT1. If two members both find the keyspace absent, it is founded only once. A late report
    /// from the lost generation does not cancel the jump of the revision.
    #[test]
    fn a_step_of_another_generation_has_no_effect() {
        let (mut table, found) =
            (Keyspaces::default(), |it| KeyspaceStep::Found { generation: it });
        apply(&mut table, "e", &[RUN, found(0), found(0)]);
        assert_eq!((table.0["e"].generation, table.0["e"].fence()), (1, Revision(0)));
        apply(&mut table, "e", &[serve(1, 7), found(0)]);
        assert!(table.0["e"].is_served());
        apply(&mut table, "e", &[found(1), found(1), serve(1, 8)]);
        assert_eq!(table.0["e"].fence(), Revision(7 + KEYSPACE_FENCE_REVISIONS));
    }

    /// KT2: when its last member leaves, the record of a keyspace stays only if the keyspace was
    /// served, and only until the table is full.
    #[test]
    fn only_a_served_keyspace_outlives_its_members() {
        let (mut table, leave) = (Keyspaces::default(), KeyspaceStep::Leave(A));
        apply(&mut table, "typo", &[RUN, KeyspaceStep::Found { generation: 0 }, leave]);
        assert!(table.is_empty());
        apply(&mut table, "old", &[serve(0, 1), RUN, leave]);
        assert!(table.0["old"].is_served());
        (0..=KEYSPACE_RECORDS_MAX).for_each(|name| apply(&mut table, &name.to_string(), &[RUN]));
        assert_eq!((table.0.len(), table.get("old")), (KEYSPACE_RECORDS_MAX, None));
    }

    #[test]
    fn golden_bytes() {
        let (mut table, mut out) = (Keyspaces::default(), BytesMut::new());
        apply(&mut table, "e", &[serve(0, 7), RUN]);
        table.encode(&mut out);
        let (one, word) = (&[1, 0, 0, 0][..], |value: u64| value.to_le_bytes());
        let record = [&word(1)[..], &word(7), &[0], one, &word(1), one, &word(9), &word(1)];
        assert_eq!(out, [one, one, b"e", &record.concat()].concat());
    }
}
