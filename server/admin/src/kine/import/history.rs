//! Turns kine's rows into the changes of a store, and finds where their history is inconsistent.

use std::collections::HashMap;

use bytes::Bytes;
use ringbolt_engine::limits::COUNTER_MAX;
use ringbolt_engine::mvcc::{Change, Kind};
use ringbolt_engine::{LeaseId, Revision};

use crate::kine::database::folded;
use crate::kine::row::{COMPACT_KEY, Row, STORED_COMPACT_KEY, split_compact_value};

/// The newest row of each key, among the rows so far.
pub struct NewestRows {
    newest: HashMap<Bytes, Newest>,
    folds_names: bool,
}

struct Newest {
    id: i64,
    name: Bytes,
    /// The create revision and the version; `None` for a tombstone.
    live: Option<(i64, i64)>,
}

/// What a row means.
pub struct Meaning<'a> {
    /// `None` for a row that changes no key: kine's own, a gap, or a delete of an absent key.
    pub change: Option<Change<'a>>,
    /// Whether the row is consistent with the earlier rows. If not, the imported history can start
    /// no earlier than here.
    pub follows: bool,
    /// The key's name until now, if this row spells it differently and MySQL treats both as the
    /// same.
    pub former_name: Option<Bytes>,
}

impl NewestRows {
    /// `folds_names` is that of the database.
    pub fn new(folds_names: bool) -> NewestRows {
        NewestRows { newest: HashMap::new(), folds_names }
    }

    /// Takes the next row, in the order of ids.
    pub fn next<'a>(&mut self, row: &'a Row) -> Meaning<'a> {
        if row.name == COMPACT_KEY {
            return Meaning { change: None, follows: true, former_name: None };
        }
        let identity = if self.folds_names { folded(&row.name).into() } else { row.name.clone() };
        let before = self.newest.get(&identity);
        let former_name = before.filter(|it| it.live.is_some() && it.name != row.name);
        let former_name = former_name.map(|it| it.name.clone());
        // An etcd store has no write at revision 1, so a row with the id 1 is no valid predecessor.
        let was = before.filter(|it| it.id > Revision::FIRST.0).and_then(|it| it.live);
        let replaces_it = row.prev_revision == before.map_or(0, |it| it.id);
        let (change, follows) = match (row.deleted, was) {
            (true, None) if replaces_it && before.is_none_or(|it| it.live.is_none()) => {
                (None, true)
            }
            (true, _) => (Some(tombstone(row)), replaces_it && was.is_some()),
            (false, _) => {
                let change = put(row, before.and_then(|it| it.live));
                let expected = was.map_or((row.id, 1), |(create, version)| (create, version + 1));
                let is_linked = row.created || (replaces_it && row.create_revision == expected.0);
                (Some(change), is_linked && (change.create.0, change.version) == expected)
            }
        };
        let live = change.filter(|it| it.kind == Kind::Put).map(|it| (it.create.0, it.version));
        self.newest.insert(identity, Newest { id: row.id, name: row.name.clone(), live });
        Meaning { change, follows: follows && former_name.is_none(), former_name }
    }

    /// The name of the key whose newest row is a put with the id 1.
    pub fn key_at_first_revision(&self) -> Option<&Bytes> {
        let is_first = |it: &&Newest| it.id == Revision::FIRST.0 && it.live.is_some();
        self.newest.values().find(is_first).map(|it| &it.name)
    }
}

fn key(row: &Row) -> &[u8] {
    if row.name == STORED_COMPACT_KEY { COMPACT_KEY.as_bytes() } else { &row.name }
}

/// Older versions of kine repeat the last value and lease in a tombstone.
fn tombstone(row: &Row) -> Change<'_> {
    Change {
        main: Revision(row.id),
        sub: 0,
        kind: Kind::Delete,
        create: Revision(0),
        version: 0,
        lease: LeaseId(0),
        key: key(row),
        value: b"",
    }
}

/// The change for a row that puts a key. kine stores no version numbers, so the version is counted
/// from the key's remaining rows. An update is at least version 2.
fn put(row: &Row, was: Option<(i64, i64)>) -> Change<'_> {
    let (create, counted) = match (row.create_revision, was) {
        _ if row.created => (row.id, 1),
        (create, _) if (1..row.id).contains(&create) => (create, was.map_or(2, |it| it.1 + 1)),
        (_, Some((create, version))) => (create, version + 1),
        (_, None) => (row.id, 1),
    };
    let (stored, value) = match row.name == STORED_COMPACT_KEY {
        true => split_compact_value(&row.value),
        false => (None, &row.value[..]),
    };
    let version = stored.filter(|it| (1..COUNTER_MAX.cast_signed() / 2).contains(it));
    Change {
        kind: Kind::Put,
        create: Revision(create),
        version: version.unwrap_or(counted),
        lease: LeaseId(row.lease.max(0)),
        value,
        ..tombstone(row)
    }
}
