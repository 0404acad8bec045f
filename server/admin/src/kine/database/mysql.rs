//! kine's table in MySQL or MariaDB.

use std::path::Path;

use bytes::Bytes;
use mysql_async::prelude::Queryable;
use mysql_async::{ClientIdentity, Conn, DriverError, Error, OptsBuilder, SslOpts, Value};
use ringbolt_connect::tls::{ServerCheck, Source, tool_config};
use tokio::runtime::Runtime;

use super::{Access, COLUMNS, Database, Fetch, INDEXES, NO_TABLE, Visitor};
use super::{connect_error, require_empty, root_cause, select, selected};
use crate::kine::endpoint::TlsFlags;
use crate::kine::endpoint::mysql::{Server, TlsUse};
use crate::kine::limits::{CONNECT_TIMEOUT, INSERT_BYTES_MAX, INSERT_ROWS_MAX, KEEPALIVE_IDLE};
use crate::kine::row::Row;

const TABLE_COLUMNS: &str = "id BIGINT UNSIGNED AUTO_INCREMENT, \
    name VARCHAR(630) CHARACTER SET ascii, created INTEGER, deleted INTEGER, \
    create_revision BIGINT UNSIGNED, prev_revision BIGINT UNSIGNED, lease INTEGER, \
    value MEDIUMBLOB, old_value MEDIUMBLOB, PRIMARY KEY (id)";
const ER_BAD_DB_ERROR: u16 = 1049;
const ER_NO_SUCH_TABLE: u16 = 1146;

/// A session.
pub struct Mysql {
    /// `None` only while it is dropped.
    connection: Option<Conn>,
    runtime: Runtime,
}

impl Mysql {
    /// Logs in and selects the database.
    pub fn open(server: &Server, access: Access) -> Result<Mysql, String> {
        let tls = (server.tls_use != TlsUse::Never && server.socket.is_none())
            .then(|| tls_options(&server.tls))
            .transpose()?;
        let runtime = crate::runtime()?;
        let connection = runtime.block_on(async {
            match tokio::time::timeout(CONNECT_TIMEOUT, connect(server, tls)).await {
                Ok(connection) => connection.map_err(|error| connect_error(&cause(&error))),
                Err(_) => Err(connect_error("timed out")),
            }
        })?;
        let mut mysql = Mysql { connection: Some(connection), runtime };
        let database = format!("`{}`", server.database.replace('`', "``"));
        let (runtime, connection) = mysql.parts();
        match runtime.block_on(connection.query_drop(format!("USE {database}"))) {
            Err(Error::Server(it)) if it.code == ER_BAD_DB_ERROR && access == Access::Write => {
                mysql.run(&format!("CREATE DATABASE {database}"))?;
                mysql.run(&format!("USE {database}"))?;
            }
            result => result.map_err(|error| connect_error(&cause(&error)))?,
        }
        Ok(mysql)
    }

    fn parts(&mut self) -> (&Runtime, &mut Conn) {
        (&self.runtime, self.connection.as_mut().expect("the session is open"))
    }

    fn run(&mut self, statement: &str) -> Result<(), String> {
        let (runtime, connection) = self.parts();
        runtime.block_on(connection.query_drop(statement)).map_err(error)
    }

    fn insert_batch(&mut self, batch: Vec<Row>) -> Result<(), String> {
        let places = vec!["(?, ?, ?, ?, ?, ?, ?, ?, ?)"; batch.len()].join(", ");
        let values = |row: Row| -> [Value; 9] {
            [
                row.id.into(),
                row.name.to_vec().into(),
                row.created.into(),
                row.deleted.into(),
                row.create_revision.into(),
                row.prev_revision.into(),
                row.lease.into(),
                row.value.to_vec().into(),
                row.old_value.to_vec().into(),
            ]
        };
        let values = Vec::from_iter(batch.into_iter().flat_map(values));
        let (runtime, connection) = self.parts();
        let insert = format!("INSERT INTO kine ({COLUMNS}) VALUES {places}");
        runtime.block_on(connection.exec_drop(insert, values)).map_err(error)
    }
}

impl Database for Mysql {
    fn begin_read(&mut self) -> Result<(), String> {
        self.run("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")?;
        self.run("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
    }

    fn end_read(&mut self) -> Result<(), String> {
        self.run("COMMIT")?;
        self.run("SET autocommit = 1")
    }

    /// MySQL commits each change of the schema at once, so a failed export leaves an empty table.
    fn begin_write(&mut self) -> Result<(), String> {
        let indexes = INDEXES.map(|(kind, name, on)| format!(", {kind} {name} ({on})")).concat();
        self.run(&format!("CREATE TABLE IF NOT EXISTS kine ({TABLE_COLUMNS}{indexes})"))?;
        require_empty(self)?;
        // Reset the id counter. The inserts raise it to their highest id, but would not lower it.
        self.run("ALTER TABLE kine AUTO_INCREMENT = 1")?;
        self.run("SET SESSION sql_mode = 'STRICT_ALL_TABLES'")?;
        self.run("START TRANSACTION")
    }

    fn insert(&mut self, rows: &mut dyn Iterator<Item = Row>) -> Result<(), String> {
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for row in rows {
            let size = row.name.len() + row.value.len() + row.old_value.len();
            let is_full = batch.len() == INSERT_ROWS_MAX || batch_bytes + size > INSERT_BYTES_MAX;
            if is_full && !batch.is_empty() {
                self.insert_batch(std::mem::take(&mut batch))?;
                batch_bytes = 0;
            }
            batch.push(row);
            batch_bytes += size;
        }
        if batch.is_empty() { Ok(()) } else { self.insert_batch(batch) }
    }

    fn commit(&mut self, _last_id: i64) -> Result<(), String> {
        self.run("COMMIT")
    }

    fn number(&mut self, query: &str) -> Result<i64, String> {
        let (runtime, connection) = self.parts();
        let row = runtime.block_on(connection.query_first(query)).map_err(error)?;
        row.map_or(Ok(0), |row| number(&row, 0))
    }

    fn scan(&mut self, fetch: Fetch, visit: Visitor<'_>) -> Result<(), String> {
        let (runtime, connection) = self.parts();
        runtime.block_on(async {
            let query = select(fetch, str::to_owned, str::to_owned);
            let mut rows = connection.query_iter(query).await.map_err(error)?;
            while let Some(row) = rows.next().await.map_err(error)? {
                visit(selected(|index| number(&row, index), |index| bytes(&row, index))?)?;
            }
            Ok(())
        })
    }

    fn other_sessions(&mut self) -> i64 {
        let query = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                     WHERE db = DATABASE() AND id <> CONNECTION_ID()";
        self.number(query).unwrap_or(0)
    }

    fn folds_names(&mut self) -> Result<bool, String> {
        Ok(self.number("SELECT RIGHT(COLLATION(name), 3) = '_ci' FROM kine LIMIT 1")? != 0)
    }
}

impl Drop for Mysql {
    /// Without a goodbye the server would log an aborted connection.
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        let goodbye =
            async { tokio::time::timeout(CONNECT_TIMEOUT, connection.disconnect()).await };
        let _best_effort = self.runtime.block_on(goodbye);
    }
}

async fn connect(server: &Server, tls: Option<SslOpts>) -> Result<Conn, Error> {
    let options = OptsBuilder::default()
        .ip_or_hostname(&server.host)
        .tcp_port(server.port)
        .socket(server.socket.as_ref())
        // The driver would otherwise move to the socket that the server names.
        .prefer_socket(false)
        .tcp_keepalive(Some(KEEPALIVE_IDLE))
        .user(server.user.as_ref())
        .pass(server.password.as_ref())
        .enable_cleartext_plugin(server.allows_cleartext_password);
    match Conn::new(options.clone().ssl_opts(tls)).await {
        Err(Error::Driver(DriverError::NoClientSslFlagFromServer))
            if server.tls_use == TlsUse::Preferred =>
        {
            Conn::new(options).await
        }
        result => result,
    }
}

/// Converts the TLS flags into the options from which the driver makes its own TLS configuration.
fn tls_options(flags: &TlsFlags) -> Result<SslOpts, String> {
    // Load the files once here to check them, because the driver's errors would not name the file.
    let source = |flag, path: Option<&Path>| path.map(|path| Source { flag, path: path.into() });
    let ca = source("ca-file", flags.ca_file.as_deref());
    let chain = source("cert-file", flags.cert_file.as_deref());
    let key = source("key-file", flags.key_file.as_deref());
    tool_config(ServerCheck::Nothing, ca.as_ref(), chain.as_ref().zip(key.as_ref()))?;
    let _already_installed = rustls::crypto::aws_lc_rs::default_provider().install_default();

    let roots = match ca {
        _ if flags.skip_verify => Vec::new(),
        Some(ca) => vec![ca.path.into()],
        None => {
            let system = rustls_native_certs::load_native_certs().certs;
            system.into_iter().map(|certificate| certificate.to_vec().into()).collect()
        }
    };
    let own = chain.zip(key).map(|(it, key)| ClientIdentity::new(it.path.into(), key.path.into()));
    // The driver needs some root even if it verifies nothing.
    Ok(SslOpts::default()
        .with_disable_built_in_roots(!roots.is_empty())
        .with_root_certs(roots)
        .with_client_identity(own)
        .with_danger_accept_invalid_certs(flags.skip_verify))
}

fn number(row: &mysql_async::Row, index: usize) -> Result<i64, String> {
    match row.get_opt::<Option<i64>, _>(index) {
        Some(Ok(number)) => Ok(number.unwrap_or(0)),
        _ => Err(other_type(row, index)),
    }
}

fn bytes(row: &mysql_async::Row, index: usize) -> Result<Bytes, String> {
    match row.as_ref(index) {
        Some(Value::Bytes(bytes)) => Ok(Bytes::copy_from_slice(bytes)),
        Some(Value::NULL) => Ok(Bytes::new()),
        _ => Err(other_type(row, index)),
    }
}

fn other_type(row: &mysql_async::Row, index: usize) -> String {
    let column = row.columns_ref().get(index).map(|column| column.name_str()).unwrap_or_default();
    format!("the column {column} holds what kine does not write; check that this is its database")
}

fn cause(error: &Error) -> String {
    match error {
        Error::Server(error) => error.message.clone(),
        error => root_cause(error),
    }
}

fn error(error: Error) -> String {
    match &error {
        Error::Server(error) if error.code == ER_NO_SUCH_TABLE => NO_TABLE.into(),
        _ => format!("{}; see the database server's log, then run this again", cause(&error)),
    }
}
