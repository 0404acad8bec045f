//! Chooses the rows that stand for a store in kine's table.
//!
//! kine has one write per revision, and its databases restrict keys. So the table gets the keys as
//! of one revision, the *start*, and the history after it; the start is kine's compacted revision.
//!
//! 1. The start is the store's compacted revision, or the last later one that kine cannot hold.
//! 2. If kine cannot hold the keys as of that revision, the start is the current revision.
//! 3. If current keys share a mod revision, the first keeps it and the others get new revisions
//!    above the current one. The start is the last of those, so every watcher lists again.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_engine::mvcc::{KeyRange, Kind, Values};
use ringbolt_engine::mvcc::{Value, ValueRef};
use ringbolt_engine::state::State;
use ringbolt_engine::{LeaseId, Revision};
use ringbolt_proto::mvccpb::KeyValue;

use crate::kine::database::folded;
use crate::kine::endpoint::Endpoint;
use crate::kine::limits::{MYSQL_NAME_BYTES_MAX, MYSQL_VALUE_BYTES_MAX, TTL_S_MAX};
use crate::kine::row::{
    COMPACT_KEY, Row, STORED_COMPACT_KEY, is_gap_name, join_compact_value, shown,
};

/// The rows of an export. They share keys and values with the state.
pub struct Plan<'a> {
    state: &'a State,
    /// The keys as of the start, in the order of their rows. A value is built only for its row.
    base: Vec<(KeyValue, Value)>,
    /// The last row, if no write has the current revision.
    gap: Option<Row>,
    /// The number of rows.
    pub rows_count: u64,
    /// kine's compacted revision; 0 for none.
    pub start: Revision,
    /// kine's current revision.
    pub last_id: i64,
    /// How many keys get a new revision, by rule 3.
    pub renumbered: u64,
}

/// Checks keys against what a database can hold.
struct Fit<'a> {
    endpoint: &'a Endpoint,
    /// For MySQL, whose collation ignores case and trailing spaces: by folded name, the last key
    /// that was seen with that name.
    spellings: HashMap<Vec<u8>, Bytes>,
}

impl<'a> Plan<'a> {
    /// Fails if the database cannot hold one of the current keys.
    pub fn new(state: &'a State, endpoint: &Endpoint) -> Result<Plan<'a>, String> {
        let (mvcc, revision) = (&state.mvcc, state.mvcc.revision());
        let mut start = first_start(state, endpoint);
        if !can_start_at(state, start, endpoint) {
            start = revision;
        }
        let mut base = Vec::new();
        mvcc.visit(&KeyRange::everything(), start, &mut |version| {
            base.push((version.to_kv(Values::KeysOnly), version.value.to_value()));
            ControlFlow::Continue(())
        });
        let mut fit = Fit::new(endpoint);
        for (kv, value) in &base {
            fit.check(&kv.key, value.get()).map_err(|cause| {
                let key = shown(&kv.key);
                format!("kine cannot hold the key {key}: {cause}; delete it, or export elsewhere")
            })?;
        }
        base.sort_by_key(|(kv, _)| kv.mod_revision);
        let (mut previous, mut last_id) = (0, revision.0);
        for (kv, _) in &mut base {
            if std::mem::replace(&mut previous, kv.mod_revision) == kv.mod_revision {
                last_id += 1;
                kv.mod_revision = last_id;
            }
        }
        if last_id > revision.0 {
            assert_eq!(start, revision, "an earlier start has distinct mod revisions");
            start = Revision(last_id);
            base.sort_by_key(|(kv, _)| kv.mod_revision);
        }
        let mut newest = base.last().map_or(Revision::FIRST.0, |(kv, _)| kv.mod_revision);
        let mut rows_count = 1 + base.len() as u64;
        for event in mvcc.events(start.next()) {
            newest = event.main.0;
            rows_count += 1;
        }
        // kine's revision is its highest id. If the store's last write is a delete that gets no
        // row, add a gap row so that the revision does not fall (KI1).
        let gap = (newest < last_id).then(|| Row::gap(last_id));
        rows_count += u64::from(gap.is_some());
        let renumbered = last_id.abs_diff(revision.0);
        Ok(Plan { state, base, gap, rows_count, start, last_id, renumbered })
    }

    /// The rows, in the order of their ids.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        // No key has the revision 1, so kine's own row can have it, as in a new table.
        let own = Row {
            id: Revision::FIRST.0,
            name: COMPACT_KEY.into(),
            created: true,
            prev_revision: self.start.0,
            ..Row::default()
        };
        let row = |(kv, value): &(KeyValue, Value)| {
            self.put(&KeyValue { value: value.get().to_bytes(), ..kv.clone() })
        };
        let base = self.base.iter().map(row);
        std::iter::once(own).chain(base).chain(self.history()).chain(self.gap.clone())
    }

    fn history(&self) -> impl Iterator<Item = Row> {
        let mvcc = &self.state.mvcc;
        let mut tombstones = HashMap::new();
        mvcc.events(self.start.next()).map(move |event| {
            let Some(previous) = mvcc.previous(&event) else {
                assert!(event.is_creation(), "history after the start is complete");
                // The table has a unique index on name and prev_revision. So a key that is created
                // again points to its tombstone, instead of using 0 twice.
                let prev_revision = tombstones.remove(event.key).unwrap_or(0);
                return Row { prev_revision, ..self.put(&event.kv()) };
            };
            let old = self.put(&previous);
            let new = match event.kind {
                Kind::Put => self.put(&event.kv()),
                Kind::Delete => {
                    tombstones.insert(event.key, event.main.0);
                    let (id, name, create_revision) =
                        (event.main.0, old.name, previous.create_revision);
                    Row { id, name, deleted: true, create_revision, ..Row::default() }
                }
            };
            Row { prev_revision: old.id, old_value: old.value, ..new }
        })
    }

    /// The row of a version, without a predecessor.
    fn put(&self, kv: &KeyValue) -> Row {
        let (name, value) = match kv.key == COMPACT_KEY {
            true => (STORED_COMPACT_KEY.into(), join_compact_value(kv.version, &kv.value)),
            false => (kv.key.clone(), kv.value.clone()),
        };
        let created = kv.create_revision == kv.mod_revision;
        let lease = self.state.leases.get(LeaseId(kv.lease));
        let ttl_s = lease.map(|lease| self.state.effective_ttl_s(lease));
        Row {
            id: kv.mod_revision,
            name,
            created,
            create_revision: if created { 0 } else { kv.create_revision },
            lease: ttl_s.filter(|&ttl_s| ttl_s <= TTL_S_MAX).unwrap_or(0),
            value,
            ..Row::default()
        }
    }
}

/// The start by rule 1: the compacted revision, or the last later revision that kine cannot hold,
/// because it has several writes or an unfit key or value.
fn first_start(state: &State, endpoint: &Endpoint) -> Revision {
    let mut start = state.mvcc.compacted().max(Revision(0));
    let (mut fit, mut previous) = (Fit::new(endpoint), start);
    for event in state.mvcc.events(start.next()) {
        if fit.check(event.key, event.value).is_err() || event.main == previous {
            start = event.main;
        }
        previous = event.main;
    }
    start
}

/// Whether kine can hold the keys as of `start`, each with a revision of its own, and all events
/// after it (rule 2).
fn can_start_at(state: &State, start: Revision, endpoint: &Endpoint) -> bool {
    let (mut fit, mut revisions, mut can) = (Fit::new(endpoint), HashSet::new(), true);
    state.mvcc.visit(&KeyRange::everything(), start, &mut |version| {
        can = revisions.insert(version.mod_) && fit.check(version.key, version.value).is_ok();
        if can { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    can && state.mvcc.events(start.next()).all(|event| fit.check(event.key, event.value).is_ok())
}

impl<'a> Fit<'a> {
    fn new(endpoint: &'a Endpoint) -> Fit<'a> {
        Fit { endpoint, spellings: HashMap::new() }
    }

    /// The error is the reason why the database cannot hold this beside the earlier keys.
    fn check(&mut self, key: &Bytes, value: ValueRef<'_>) -> Result<(), String> {
        if key == STORED_COMPACT_KEY || is_gap_name(key) {
            return Err("it uses that name for a row of its own".into());
        }
        match self.endpoint {
            Endpoint::Postgres(_) if key.contains(&0) || str::from_utf8(key).is_err() => {
                Err("in PostgreSQL a key is UTF-8 without zero bytes".into())
            }
            Endpoint::Mysql(_) if !key.is_ascii() || key.len() > MYSQL_NAME_BYTES_MAX => {
                Err(format!("in MySQL a key is ASCII of up to {MYSQL_NAME_BYTES_MAX} bytes"))
            }
            Endpoint::Mysql(_) if value.len() > MYSQL_VALUE_BYTES_MAX => {
                Err(format!("in MySQL a value has up to {MYSQL_VALUE_BYTES_MAX} bytes"))
            }
            Endpoint::Mysql(_) => match self.spellings.insert(folded(key), key.clone()) {
                Some(other) if other != key => Err(format!(
                    "MySQL ignores case and trailing spaces, and takes it for {}",
                    shown(&other)
                )),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}
