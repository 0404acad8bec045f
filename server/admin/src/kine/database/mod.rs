//! kine's table in SQLite, PostgreSQL and MySQL, behind one blocking interface.
//!
//! Keys and values reach SQL only as bound parameters. Errors do not name the database; the
//! command adds that.

mod mysql;
mod postgres;
mod sqlite;

use std::error::Error;
use std::io;

use bytes::Bytes;

use super::endpoint::Endpoint;
use super::row::{Row, STORED_COMPACT_KEY};

/// The columns in the order of [`Row`].
const COLUMNS: &str =
    "id, name, created, deleted, create_revision, prev_revision, lease, value, old_value";
/// The indexes that kine has in every database.
const INDEXES: [(&str, &str, &str); 5] = [
    ("INDEX", "kine_name_index", "name"),
    ("INDEX", "kine_name_id_index", "name, id"),
    ("INDEX", "kine_id_deleted_index", "id, deleted"),
    ("INDEX", "kine_prev_revision_index", "prev_revision"),
    ("UNIQUE INDEX", "kine_name_prev_revision_uindex", "name, prev_revision"),
];
const NO_TABLE: &str = "the database has no table kine; give the URL that kine or k3s runs with";
const HAS_ROWS: &str = "the table kine has rows, which an export does not overwrite; give a new \
                        file or database, or drop the table";

/// Takes the rows of a scan; an error ends the scan.
pub type Visitor<'a> = &'a mut dyn FnMut(Row) -> Result<(), String>;

/// What a command does with the table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The command changes and creates nothing.
    Read,
    /// The command writes to the table, and may create the database.
    Write,
}

/// Which values a scan fetches. The others are left empty.
#[derive(Clone, Copy)]
pub enum Fetch {
    /// Only the values of [`STORED_COMPACT_KEY`], because that key's version is stored in its
    /// value.
    Metadata,
    /// All values.
    Values,
    /// The values and the old values.
    Everything,
}

/// A connection. Dropping it rolls back what is not committed.
pub trait Database {
    /// Starts a read-only transaction in which all queries see the same rows.
    fn begin_read(&mut self) -> Result<(), String>;

    /// Ends that transaction; later queries see what has been written since.
    fn end_read(&mut self) -> Result<(), String>;

    /// Starts a transaction on the empty table, which it creates if needed.
    fn begin_write(&mut self) -> Result<(), String>;

    /// Inserts rows with their ids.
    fn insert(&mut self, rows: &mut dyn Iterator<Item = Row>) -> Result<(), String>;

    /// Makes the rows durable. kine's next write gets the id after `last_id`.
    fn commit(&mut self, last_id: i64) -> Result<(), String>;

    /// Runs a query for one number; `NULL` or no row is 0.
    fn number(&mut self, query: &str) -> Result<i64, String>;

    /// Streams all rows in the order of their ids.
    fn scan(&mut self, fetch: Fetch, visit: Visitor<'_>) -> Result<(), String>;

    /// How many other sessions use the database, as far as this account can see them.
    fn other_sessions(&mut self) -> i64;

    /// Why the rows may not be all that kine has written.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Whether the existing rows' names are compared without regard to case and trailing spaces.
    fn folds_names(&mut self) -> Result<bool, String> {
        Ok(false)
    }

    /// kine's current revision; 0 for an empty table.
    fn last_id(&mut self) -> Result<i64, String> {
        self.number("SELECT MAX(id) FROM kine")
    }
}

/// Connects to the database.
pub fn open(endpoint: &Endpoint, access: Access) -> Result<Box<dyn Database>, String> {
    Ok(match endpoint {
        Endpoint::Sqlite(path) => Box::new(sqlite::Sqlite::open(path, access)?),
        Endpoint::Postgres(server) => Box::new(postgres::Postgres::open(server, access)?),
        Endpoint::Mysql(server) => Box::new(mysql::Mysql::open(server, access)?),
    })
}

/// The name by which MySQL's default collation compares `name`.
pub fn folded(name: &[u8]) -> Vec<u8> {
    let end = name.iter().rposition(|&byte| byte != b' ').map_or(0, |at| at + 1);
    name[..end].to_ascii_lowercase()
}

/// The query of a scan. `number` and `bytes` give a column the type that the driver expects:
/// tables that older versions of kine made have other types.
fn select(fetch: Fetch, number: fn(&str) -> String, bytes: fn(&str) -> String) -> String {
    let versions = format!("CASE WHEN name = '{STORED_COMPACT_KEY}' THEN value END");
    let (value, old_value) = match fetch {
        Fetch::Metadata => (&*versions, "NULL"),
        Fetch::Values => ("value", "NULL"),
        Fetch::Everything => ("value", "old_value"),
    };
    let numbers = ["id", "created", "deleted", "create_revision", "prev_revision", "lease"];
    let (numbers, values) = (numbers.map(number), [value, old_value].map(bytes));
    format!("SELECT {}, name, {} FROM kine ORDER BY kine.id", numbers.join(", "), values.join(", "))
}

/// Builds a row from the result of [`select`]; the functions take a column's index.
fn selected<E>(
    number: impl Fn(usize) -> Result<i64, E>,
    bytes: impl Fn(usize) -> Result<Bytes, E>,
) -> Result<Row, E> {
    Ok(Row {
        id: number(0)?,
        created: number(1)? != 0,
        deleted: number(2)? != 0,
        create_revision: number(3)?,
        prev_revision: number(4)?,
        lease: number(5)?,
        name: bytes(6)?,
        value: bytes(7)?,
        old_value: bytes(8)?,
    })
}

/// The statements that create [`INDEXES`] where they are missing, in SQLite and PostgreSQL.
fn create_indexes() -> String {
    let create = |(kind, name, on)| format!("CREATE {kind} IF NOT EXISTS {name} ON kine ({on});");
    INDEXES.map(create).concat()
}

fn require_empty(database: &mut dyn Database) -> Result<(), String> {
    match database.number("SELECT 1 FROM kine LIMIT 1")? {
        0 => Ok(()),
        _ => Err(HAS_ROWS.into()),
    }
}

/// The innermost cause of a driver's error. The layers above it only name their kind.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let root = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    let tls = root.downcast_ref::<io::Error>().and_then(|error| error.get_ref()?.downcast_ref());
    tls.map_or_else(|| ringbolt_io::error_text(&root), ringbolt_connect::tls::error_text)
}

fn connect_error(cause: &str) -> String {
    format!("cannot connect: {cause}; check the URL, the password and the TLS settings")
}
