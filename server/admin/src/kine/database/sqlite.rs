//! kine's table in an SQLite file.

use std::fs::{self, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, params};
use rustix::process::{FlockType, fcntl_getlk};

use super::{Access, COLUMNS, Database, Fetch, NO_TABLE, Visitor};
use super::{create_indexes, require_empty, select, selected};
use crate::kine::row::Row;

const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS kine (id INTEGER PRIMARY KEY AUTOINCREMENT, \
    name TEXT, created INTEGER, deleted INTEGER, create_revision INTEGER, prev_revision INTEGER, \
    lease INTEGER, value BLOB, old_value BLOB)";
const CREATE_OWN_INDEX: &str = "CREATE INDEX IF NOT EXISTS \
    kine_id_compact_rev_key_with_prev_revision_index ON kine (id, name, prev_revision) \
    WHERE name != 'compact_rev_key' AND prev_revision != 0";
const COUNT_KINE_TABLES: &str =
    "SELECT COUNT(*) FROM sqlite_schema WHERE type = 'table' AND name = 'kine'";
/// Litestream adds its tables to a database that it replicates, also to kine's.
const COUNT_USER_TABLES: &str = "SELECT COUNT(*) FROM sqlite_schema \
    WHERE name NOT GLOB 'sqlite_*' AND name NOT GLOB '_litestream_*'";
const FOREIGN: &str = "the file has other tables and no table kine, so it is another program's \
                       database; give a new file";
const REPAIR: &str = "restore the file from a backup, or salvage it with sqlite3's .recover";
/// Where the file's header has its write version, and the version that means WAL mode.
const WRITE_VERSION_OFFSET: u64 = 18;
const WRITE_VERSION_WAL: u8 = 2;

/// An open database file.
pub struct Sqlite {
    connection: Connection,
    path: PathBuf,
    lacks_wal: bool,
    /// Dropped after the connection.
    new_file: NewFile,
}

/// A file that this process has created, and removes again unless it commits.
struct NewFile(Option<PathBuf>);

impl Sqlite {
    /// Opens the file, unless another process has it open.
    pub fn open(path: &Path, access: Access) -> Result<Sqlite, String> {
        let new_file = match access {
            Access::Read => NewFile(None),
            Access::Write => create(path)?,
        };
        // SQLite looks for the WAL beside the target of a symbolic link.
        let path = fs::canonicalize(path).map_err(io_error)?;
        let lacks_wal = lacks_wal(&path);
        if lacks_wal && access == Access::Read {
            require_no_index(&path)?;
        }
        Ok(Sqlite { connection: connect(&path, access)?, path, lacks_wal, new_file })
    }

    fn run(&self, statements: &str) -> Result<(), String> {
        self.connection.execute_batch(statements).map_err(error)
    }
}

impl Database for Sqlite {
    fn begin_read(&mut self) -> Result<(), String> {
        self.run("BEGIN")?;
        if self.number(COUNT_KINE_TABLES)? == 0 {
            return Err(NO_TABLE.into());
        }
        // SQLite has no checksums, and a scan of a damaged tree can silently leave out rows.
        let check = self.connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0));
        let verdict: String = check.map_err(error)?;
        match verdict.lines().last().unwrap_or_default() {
            "ok" => Ok(()),
            finding => Err(format!("the file is damaged: {}; {REPAIR}", finding.escape_debug())),
        }
    }

    fn end_read(&mut self) -> Result<(), String> {
        self.run("COMMIT")?;
        // Reconnect, because a connection that has opened the file as immutable never notices a
        // change. The old connection is closed first, because `is_locked` would release its locks.
        self.connection = Connection::open_in_memory().map_err(error)?;
        self.connection = connect(&self.path, Access::Read)?;
        Ok(())
    }

    fn begin_write(&mut self) -> Result<(), String> {
        // The indexes are sorted in memory, so that no directory for temporary files is needed.
        self.run("PRAGMA synchronous = EXTRA; PRAGMA temp_store = MEMORY; BEGIN IMMEDIATE")?;
        if self.number(COUNT_KINE_TABLES)? == 0 && self.number(COUNT_USER_TABLES)? > 0 {
            return Err(FOREIGN.into());
        }
        self.run(CREATE_TABLE)?;
        require_empty(self)
    }

    fn insert(&mut self, rows: &mut dyn Iterator<Item = Row>) -> Result<(), String> {
        let insert = format!("INSERT INTO kine ({COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)");
        let mut insert = self.connection.prepare(&insert).map_err(error)?;
        for row in rows {
            // kine binds a name as text, whatever its bytes, and a blob never equals a text.
            let name = ValueRef::Text(&row.name);
            let (create, previous) = (row.create_revision, row.prev_revision);
            let (value, old_value) = (&row.value[..], &row.old_value[..]);
            let Row { id, created, deleted, lease, .. } = row;
            insert
                .execute(params![
                    id, name, created, deleted, create, previous, lease, value, old_value
                ])
                .map_err(error)?;
        }
        // Building an index from all rows is much faster than updating it for each row.
        self.run(&(create_indexes() + CREATE_OWN_INDEX))
    }

    fn commit(&mut self, last_id: i64) -> Result<(), String> {
        self.run(&format!(
            "UPDATE sqlite_sequence SET seq = {last_id} WHERE name = 'kine'; COMMIT"
        ))?;
        self.new_file.0 = None;
        Ok(())
    }

    fn number(&mut self, query: &str) -> Result<i64, String> {
        let number = self.connection.query_row(query, [], |row| row.get::<_, Option<i64>>(0));
        Ok(number.optional().map_err(error)?.flatten().unwrap_or(0))
    }

    fn scan(&mut self, fetch: Fetch, visit: Visitor<'_>) -> Result<(), String> {
        let query = select(fetch, str::to_owned, str::to_owned);
        let mut query = self.connection.prepare(&query).map_err(error)?;
        let mut rows = query.query([]).map_err(error)?;
        while let Some(row) = rows.next().map_err(error)? {
            let number = |index| Ok(row.get::<_, Option<i64>>(index)?.unwrap_or(0));
            visit(selected(number, |index| row.get_ref(index).map(bytes)).map_err(error)?)?;
        }
        Ok(())
    }

    fn other_sessions(&mut self) -> i64 {
        0
    }

    fn warning(&self) -> Option<String> {
        self.lacks_wal.then(|| {
            format!(
                "the file is in WAL mode, and {} is missing. That is right after a clean stop of \
                 kine. If the file was copied or mounted alone, its newest writes are not in this \
                 import: import it again with that file beside it",
                beside(&self.path, "-wal").display()
            )
        })
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // Keep the file if it is in use: a kine that has started meanwhile may have written to it.
        if let Some(path) = self.0.as_ref().filter(|path| require_unused(path).is_ok()) {
            // On a full disk SQLite leaves its journal, for which `create` would refuse next time.
            let _best_effort = (journal(path).map(fs::remove_file), fs::remove_file(path));
        }
    }
}

/// Older files declare `name` as `INTEGER`, which stores a key such as `12` as a number.
fn bytes(value: ValueRef<'_>) -> Bytes {
    match value {
        ValueRef::Null => Bytes::new(),
        ValueRef::Integer(number) => number.to_string().into(),
        ValueRef::Real(number) => number.to_string().into(),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Bytes::copy_from_slice(bytes),
    }
}

/// Creates the file if it is missing, readable only by its owner: it will hold Secrets.
fn create(path: &Path) -> Result<NewFile, String> {
    // Refuse a WAL or journal whose database has been moved away. SQLite would delete it, and with
    // it the last writes to that database.
    if let Some(journal) = journal(path).filter(|_| !path.exists()) {
        let journal = journal.display();
        return Err(format!("{journal} is left of an earlier database; move it to that database"));
    }
    match File::options().write(true).create_new(true).mode(0o600).open(path) {
        Ok(_) => Ok(NewFile(Some(path.into()))),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(NewFile(None)),
        Err(error) => Err(io_error(error)),
    }
}

fn connect(path: &Path, access: Access) -> Result<Connection, String> {
    require_unused(path)?;
    // Even a reader creates -wal and -shm files and leaves them, unless the file is immutable. To
    // read a WAL, exclusive mode keeps its index in memory instead. A read-only file cannot take
    // the lock for that mode, so it takes none, like an immutable one. `end_read` notices a kine
    // that has started meanwhile.
    let (mode, flags) = match access {
        Access::Read if journal(path).is_none() => {
            ("immutable=1", OpenFlags::SQLITE_OPEN_READ_ONLY)
        }
        Access::Read => ("mode=ro&vfs=unix-none", OpenFlags::SQLITE_OPEN_READ_ONLY),
        Access::Write => ("mode=rw", OpenFlags::SQLITE_OPEN_READ_WRITE),
    };
    let uri =
        format!("file:{}?{mode}", percent_encode(path.as_os_str().as_bytes(), NON_ALPHANUMERIC));
    // Only one thread at a time can use a `Connection`, so SQLite need not lock it for each call.
    let flags = flags | OpenFlags::SQLITE_OPEN_URI | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(uri, flags).map_err(error)?;
    if access == Access::Read {
        connection
            .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
            .map_err(error)?;
        connection.execute_batch("PRAGMA locking_mode = EXCLUSIVE").map_err(error)?;
    }
    Ok(connection)
}

/// Fails if another process uses the file, or if the path is not a regular file.
fn require_unused(path: &Path) -> Result<(), String> {
    let metadata = fs::metadata(path).map_err(io_error)?;
    if !metadata.is_file() {
        return Err("not a file; give the path of the database, which k3s names state.db".into());
    }
    let user = match holder(path, &metadata) {
        Some(process) => format!("process {process} has the file open"),
        None if is_locked(path) || is_locked(&beside(path, "-shm")) => {
            "another process, perhaps in a container, holds SQLite's lock on the file".into()
        }
        None => return Ok(()),
    };
    Err(format!("{user}, and its next writes would be lost; stop kine or k3s, then run this again"))
}

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// The WAL or the rollback journal beside the database, if there is one.
fn journal(path: &Path) -> Option<PathBuf> {
    ["-wal", "-journal"].into_iter().map(|suffix| beside(path, suffix)).find(|it| it.exists())
}

/// Whether the database is in WAL mode, but has no `-wal` file beside it. The database does not
/// show whether the missing file held writes.
fn lacks_wal(path: &Path) -> bool {
    let mut version = [0];
    let mut read = || File::open(path)?.read_exact_at(&mut version, WRITE_VERSION_OFFSET);
    let is_wal_mode = path.is_file() && read().is_ok() && version == [WRITE_VERSION_WAL];
    is_wal_mode && !beside(path, "-wal").exists()
}

/// Fails if the database, which lacks its WAL, has that WAL's index beside it. A clean stop removes
/// the index first, so this proves that the WAL was left behind.
fn require_no_index(path: &Path) -> Result<(), String> {
    let (index, wal) = (beside(path, "-shm"), beside(path, "-wal"));
    if !index.exists() {
        return Ok(());
    }
    Err(format!(
        "{} is missing, and {} shows that kine did not stop cleanly, so the newest writes are in \
         the missing file; copy it here too. If it is lost, import the older writes after: rm {}",
        wal.display(),
        index.display(),
        ringbolt_io::shell_word(&index.to_string_lossy())
    ))
}

/// Whether another process, of any user or namespace, has a lock on the file. In WAL mode, kine's
/// default, each connection holds one until it closes. This releases the locks of this process.
fn is_locked(path: &Path) -> bool {
    let conflict = |file| fcntl_getlk(file, &FlockType::WriteLock.into());
    path.is_file() && File::open(path).is_ok_and(|file| matches!(conflict(file), Ok(Some(_))))
}

/// The id and name of a visible process that has the file open. Outside WAL mode an idle kine holds
/// no lock, and only this finds it.
fn holder(path: &Path, file: &Metadata) -> Option<String> {
    let is_the_file = |descriptor: PathBuf| {
        // A process in a container sees the file in another directory, so compare the file name and
        // the inode instead of the path.
        fs::read_link(&descriptor).is_ok_and(|target| target.file_name() == path.file_name())
            && fs::metadata(&descriptor)
                .is_ok_and(|it| (it.dev(), it.ino()) == (file.dev(), file.ino()))
    };
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        let mut descriptors = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        let holds = id != std::process::id() && descriptors.any(|it| is_the_file(it.path()));
        holds.then(|| {
            let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            format!("{id} ({})", name.trim_end().escape_debug())
        })
    })
}

fn io_error(error: std::io::Error) -> String {
    format!("{}; check the path and its permissions", ringbolt_io::error_text(&error))
}

fn error(error: rusqlite::Error) -> String {
    let next = match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => "give kine's SQLite file, which k3s names state.db",
        Some(ErrorCode::DatabaseCorrupt) => REPAIR,
        Some(ErrorCode::DatabaseBusy) => "stop kine or k3s, then run this again",
        Some(ErrorCode::DiskFull | ErrorCode::SystemIoFailure) => {
            "check the disk and its free space"
        }
        Some(ErrorCode::CannotOpen) => "check the permissions of the file and its directory",
        Some(ErrorCode::ReadOnly) => {
            "check the permissions; if a -journal file is beside it, start and stop kine once"
        }
        _ => "check that this is kine's database",
    };
    format!("{error}; {next}")
}
