//! Imports and exports through real SQLite files. The suite `kine` has the other databases.

use std::fs;
use std::path::PathBuf;
use std::sync::RwLockReadGuard;

use proptest::prelude::*;
use ringbolt_engine::mvcc::{KeyRange, Mvcc, Values};
use ringbolt_engine::state::{ForeignState, State};
use ringbolt_engine::{LeaseId, Revision};
use rusqlite::Connection;
use tempfile::TempDir;

use super::endpoint::{Endpoint, TlsFlags};
use super::report::Report;
use super::{export, import};

/// The path of an SQLite file, in a directory that is removed on drop.
struct File {
    path: PathBuf,
    _directory: TempDir,
    _no_child_process: RwLockReadGuard<'static, ()>,
}

impl File {
    fn new(name: &str) -> File {
        let _directory = TempDir::with_prefix(name).unwrap();
        let _no_child_process = crate::CHILD_PROCESSES.read().unwrap();
        File { path: _directory.path().join("state.db"), _directory, _no_child_process }
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::Sqlite(self.path.clone())
    }
}

/// `rows` are SQL: id, name, created, deleted, create_revision, prev_revision, lease, value.
fn import_rows(test: &str, name_type: &str, rows: &str) -> (State, String) {
    let file = File::new(test);
    let statements = format!(
        "CREATE TABLE kine (id INTEGER PRIMARY KEY, name {name_type}, created, deleted, \
         create_revision, prev_revision, lease, value); INSERT INTO kine VALUES {rows}"
    );
    Connection::open(&file.path).unwrap().execute_batch(&statements).unwrap();
    let (state, report) = import::read(&file.endpoint()).unwrap();
    state.check();
    (state, report.notes())
}

/// Each key as `key=value create/mod/version`.
fn listing(state: &State) -> Vec<String> {
    let kvs = state.mvcc.range(&KeyRange::everything(), state.mvcc.revision(), 0, Values::Full);
    Vec::from_iter(kvs.iter().map(|kv| {
        let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
        format!("{key}={value} {}/{}/{}", kv.create_revision, kv.mod_revision, kv.version)
    }))
}

fn revisions(state: &State) -> (i64, i64) {
    (state.mvcc.revision().0, state.mvcc.compacted().0)
}

/// A store after `transactions`. Each write is a key, and whether it is put or deleted.
fn store(transactions: &[Vec<(&[u8], bool)>]) -> State {
    let mut mvcc = Mvcc::new();
    for (number, writes) in transactions.iter().enumerate() {
        let mut write = mvcc.begin();
        for &(key, is_put) in writes {
            match is_put {
                true => _ = write.put(key, number.to_string().as_bytes(), LeaseId(0)),
                false => _ = write.delete(key),
            }
        }
        write.finish();
    }
    ForeignState { mvcc, ..ForeignState::default() }.into_state().unwrap().0
}

#[test]
fn rows_of_old_and_new_kine_become_keys_and_leases() {
    let rows = "(1, 'compact_rev_key', 1, 0, 0, 4, 0, ''), (4, '/a', 0, 0, 2, 3, 0, 'x'),
        (5, '12', 1, 0, NULL, 0, 0, NULL), (6, 'gap-6', 0, 1, 0, 0, 0, NULL),
        (7, '/e', 1, 0, 0, 0, 3660, 'e'), (8, '/e', 0, 1, 7, 7, 3660, 'e'),
        (9, '/absent', 0, 1, NULL, 0, 0, NULL), (10, '/a', 0, 0, 2, 4, 15, 'y'),
        (11, 'compact_rev_key_apiserver', 1, 0, 0, 0, 0, '1'),
        (12, 'compact_rev_key_apiserver', 0, 0, 11, 11, 0, '2|4'),
        (14, 'gap-14', 0, 1, 0, 0, 0, NULL)";
    let (state, _) = import_rows("forms", "INTEGER", rows);
    assert_eq!(listing(&state), ["/a=y 2/10/3", "12= 5/5/1", "compact_rev_key=4 11/12/2"]);
    assert_eq!(revisions(&state), (14, 4));
    let leases = state.leases.iter().map(|(id, it)| (id.0, it.ttl_s(), it.keys().len()));
    assert_eq!(Vec::from_iter(leases), [(15, 15, 1), (3660, 3660, 0)]);
    let events = state.mvcc.events(Revision(5)).map(|event| event.main.0);
    assert_eq!(Vec::from_iter(events), [5, 7, 8, 10, 11, 12]);
}

/// Row 3 is missing, and row 5 creates a key that is live. The import compacts the history at 5,
/// the last such row, and reports both inconsistencies.
#[test]
fn history_starts_at_the_last_inconsistent_row() {
    let rows = "(2, '/a', 1, 0, 0, 0, 0, '1'), (4, '/a', 0, 0, 2, 3, 0, '3'),
        (5, '/a', 1, 0, 0, 4, 0, '4'), (6, '/a', 0, 0, 5, 5, 0, '5')";
    let (state, notes) = import_rows("inconsistent", "TEXT", rows);
    assert_eq!((listing(&state), revisions(&state)), (vec!["/a=5 5/6/2".into()], (6, 5)));
    assert!(notes.contains("earlier ones: 2; the last is 5"), "{notes}");
}

/// The delete at revision 9 was kine's newest row until its compaction removed it. The import must
/// not reuse that revision (KI1), and a watch from it must fail as compacted (KI2).
#[test]
fn a_removed_tombstone_is_neither_missed_nor_reused() {
    let rows = "(1, 'compact_rev_key', 1, 0, 0, 9, 0, ''), (2, '/a', 1, 0, 0, 0, 0, '1')";
    assert_eq!(revisions(&import_rows("removed", "TEXT", rows).0), (10, 10));
}

#[test]
fn a_key_in_the_first_row_is_kept() {
    let rows = "(1, '/a', 1, 0, 0, 0, 0, '1'), (2, '/b', 1, 0, 0, 0, 0, '2')";
    let (state, _) = import_rows("first", "TEXT", rows);
    assert_eq!(listing(&state), ["/a=1 1/3/1", "/b=2 2/2/1"]);
    let rows = "(1, '/a', 1, 0, 0, 0, 0, '1'), (2, '/a', 0, 0, 1, 1, 0, '2')";
    let (state, _) = import_rows("first", "TEXT", rows);
    assert_eq!((listing(&state), revisions(&state)), (vec!["/a=2 1/2/2".into()], (2, 2)));
}

#[test]
fn an_export_keeps_history_after_the_last_shared_revision() {
    let (a, b, c) = (&b"a"[..], &b"b"[..], &b"\xff"[..]);
    let writes = [vec![(a, true)], vec![(b, true)], vec![(a, false), (b, false)], vec![(c, true)]];
    let (file, state) = (File::new("history"), store(&writes));
    let notes = export::write(&state, &file.endpoint()).unwrap().notes();
    assert!(notes.contains("only after revision 4"), "{notes}");
    assert_eq!(listing(&import::read(&file.endpoint()).unwrap().0), listing(&state));
    assert!(export::write(&state, &file.endpoint()).unwrap_err().contains("has rows"));
}

/// A copy without its WAL has the bytes of a database that was closed before those writes, so only
/// the WAL's index can tell the two apart.
#[test]
fn a_database_whose_wal_was_left_behind_is_refused() {
    let (file, copy) = (File::new("running"), File::new("copied"));
    export::write(&store(&[vec![(b"a", true)]]), &file.endpoint()).unwrap();
    let kine = Connection::open(&file.path).unwrap();
    let write = "INSERT INTO kine VALUES (3, 'b', 1, 0, 0, 0, 0, 'new', NULL)";
    kine.execute_batch(&format!("PRAGMA journal_mode = WAL; {write}")).unwrap();
    let import_with = |extension| {
        fs::copy(file.path.with_extension(extension), copy.path.with_extension(extension)).unwrap();
        import::read(&copy.endpoint()).map(|(state, report)| (listing(&state), report.notes()))
    };
    assert!(import_with("db").unwrap().1.contains("state.db-wal is missing"));
    assert!(import_with("db-shm").unwrap_err().contains("did not stop cleanly"));
    assert_eq!(import_with("db-wal").unwrap().0, ["a=0 2/2/1", "b=new 3/3/1"]);
    let index = copy.path.with_extension("db-shm");
    fs::remove_file(&index).unwrap();
    assert!(import_with("db-wal").unwrap().0.len() == 2 && !index.exists(), "it only reads");
}

#[test]
fn an_export_leaves_the_database_of_another_program_alone() {
    let (file, state) = (File::new("foreign"), store(&[vec![(b"a", true)]]));
    let run = |statement| Connection::open(&file.path).unwrap().execute_batch(statement).unwrap();
    run("CREATE TABLE notes (id INTEGER PRIMARY KEY AUTOINCREMENT)");
    let before = fs::read(&file.path).unwrap();
    assert!(export::write(&state, &file.endpoint()).unwrap_err().contains("another program's"));
    assert!(fs::read(&file.path).unwrap() == before);
    run("DROP TABLE notes");
    export::write(&state, &file.endpoint()).unwrap();
}

/// The export names a key that the database cannot hold. It refuses before it connects, so the test
/// needs no server.
#[test]
fn a_key_that_the_database_cannot_hold_is_named() {
    for (url, other, cause) in [
        ("postgres:///k?host=/nonexistent", &b"a\0"[..], "without zero bytes"),
        ("mysql://unix(/nonexistent)/k", "é".as_bytes(), "ASCII"),
        ("mysql://unix(/nonexistent)/k", b"A ", "ignores case"),
        ("/nonexistent/state.db", b"gap-3", "row of its own"),
    ] {
        let endpoint = Endpoint::resolve("--to", Some(url), &TlsFlags::default()).unwrap();
        let state = store(&[vec![(b"a", true)], vec![(other, true)]]);
        let error = export::write(&state, &endpoint).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

const KEYS: [&[u8]; 4] = [b"a", b"b", b"compact_rev_key", b"\xff"];

fn transactions() -> impl Strategy<Value = Vec<Vec<(&'static [u8], bool)>>> {
    let writes =
        |count| prop::collection::btree_map(prop::sample::select(&KEYS[..]), any::<bool>(), count);
    let transaction = prop_oneof![6 => writes(1..2), 1 => writes(2..4)].prop_map(Vec::from_iter);
    prop::collection::vec(transaction, 0..16)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// An export followed by an import lowers no revision (KI1) and loses no event unnoticed (KI2),
    /// for any history and compaction.
    #[test]
    fn a_round_trip_keeps_keys_and_later_events(writes in transactions(), compacted in 0..20i64) {
        let (file, mut before) = (File::new("round-trip"), store(&writes));
        let _may_be_in_the_future = before.mvcc.compact(Revision(compacted));
        let exported = export::write(&before, &file.endpoint()).unwrap();
        let (after, report) = import::read(&file.endpoint()).unwrap();
        let rows = |report: &Report| {
            let table = report.table();
            table.split_whitespace().skip_while(|word| *word != "rows").nth(1).unwrap().to_owned()
        };
        prop_assert_eq!(rows(&exported), rows(&report));
        prop_assert!(!report.notes().contains("do not follow"));
        prop_assert!(after.mvcc.revision() >= before.mvcc.revision());
        let is_renumbered = after.mvcc.compacted() > before.mvcc.revision();
        for key in KEYS {
            let [old, new] = [&before, &after].map(|it| it.mvcc.get(key, it.mvcc.revision()));
            let contents = |kv: &Option<ringbolt_proto::mvccpb::KeyValue>| {
                kv.clone().map(|kv| (kv.value, kv.create_revision))
            };
            prop_assert_eq!(contents(&old), contents(&new));
            let [old, new] = [old, new].map(|kv| kv.map(|kv| kv.mod_revision));
            prop_assert!(new == old || (is_renumbered && new > Some(before.mvcc.revision().0)));
        }
        let [old, new] = [&before, &after].map(|state| {
            let events = state.mvcc.events(after.mvcc.compacted().next());
            Vec::from_iter(events.map(|it| (it.main, it.kind, it.key.clone(), it.value.to_bytes())))
        });
        prop_assert_eq!(old, new);
    }
}
