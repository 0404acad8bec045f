//! kine's table in PostgreSQL.

use std::path::PathBuf;
use std::pin::pin;

use bytes::Bytes;
use futures_util::TryStreamExt;
use ringbolt_connect::tls::{Source, tool_config};
use tokio::runtime::Runtime;
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{Access, COLUMNS, Database, Fetch, NO_TABLE, Visitor};
use super::{connect_error, create_indexes, require_empty, root_cause, select, selected};
use crate::kine::endpoint::postgres::Server;
use crate::kine::row::Row;

const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS kine (id BIGSERIAL PRIMARY KEY, \
    name text COLLATE \"C\", created INTEGER, deleted INTEGER, create_revision BIGINT, \
    prev_revision BIGINT, lease INTEGER, value bytea, old_value bytea)";
const CREATE_OWN_INDEX: &str =
    "CREATE INDEX IF NOT EXISTS kine_list_query_index ON kine (name, id DESC, deleted)";
/// Lifts the statement timeout. One that suits kine's queries would cancel a statement that reads
/// or writes the whole table.
const NO_TIMEOUT: &str = "SET LOCAL statement_timeout = 0";

/// A session.
pub struct Postgres {
    client: Client,
    runtime: Runtime,
}

/// Why there is no session.
enum Failure {
    NoDatabase(String),
    Other(String),
}

impl Postgres {
    /// Logs in, and applies the URL's settings to the session.
    pub fn open(server: &Server, access: Access) -> Result<Postgres, String> {
        let source = |flag, path: &Option<PathBuf>| path.clone().map(|path| Source { flag, path });
        let ca = source("ca-file", &server.tls.ca_file);
        let chain = source("cert-file", &server.tls.cert_file);
        let key = source("key-file", &server.tls.key_file);
        let mut tls = tool_config(server.check, ca.as_ref(), chain.as_ref().zip(key.as_ref()))?;
        tls.alpn_protocols = vec![b"postgresql".to_vec()];
        let runtime = crate::runtime()?;
        let client = runtime.block_on(session(server, &MakeRustlsConnect::new(tls), access))?;
        Ok(Postgres { client, runtime })
    }

    fn run(&self, statements: &str) -> Result<(), String> {
        self.runtime.block_on(self.client.batch_execute(statements)).map_err(error)
    }
}

impl Database for Postgres {
    fn begin_read(&mut self) -> Result<(), String> {
        self.run(&format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {NO_TIMEOUT}"))
    }

    fn end_read(&mut self) -> Result<(), String> {
        self.run("COMMIT")
    }

    fn begin_write(&mut self) -> Result<(), String> {
        self.run(&format!("BEGIN; {NO_TIMEOUT}; {CREATE_TABLE}; LOCK kine IN EXCLUSIVE MODE"))?;
        require_empty(self)?;
        let narrow = "SELECT COUNT(*) FROM pg_attribute WHERE attrelid = 'kine'::regclass \
                      AND attname LIKE ANY ('{id,%_revision}') AND atttypid <> 'bigint'::regtype";
        if self.number(narrow)? > 0 {
            return Err("the empty table kine has 32-bit revisions; drop it".into());
        }
        self.run(&(create_indexes() + CREATE_OWN_INDEX))
    }

    fn insert(&mut self, rows: &mut dyn Iterator<Item = Row>) -> Result<(), String> {
        use Type as T;
        // In the binary format a text is encoded like a bytea, so `name` is sent as one.
        let types =
            [T::INT8, T::BYTEA, T::INT4, T::INT4, T::INT8, T::INT8, T::INT4, T::BYTEA, T::BYTEA];
        let copy = async {
            let sink =
                self.client.copy_in(&format!("COPY kine ({COLUMNS}) FROM STDIN BINARY")).await?;
            let mut writer = pin!(BinaryCopyInWriter::new(sink, &types));
            for row in rows {
                let lease = i32::try_from(row.lease).expect("the export limits TTLs");
                let columns: [&(dyn ToSql + Sync); 9] = [
                    &row.id,
                    &&row.name[..],
                    &i32::from(row.created),
                    &i32::from(row.deleted),
                    &row.create_revision,
                    &row.prev_revision,
                    &lease,
                    &&row.value[..],
                    &&row.old_value[..],
                ];
                writer.as_mut().write(&columns).await?;
            }
            writer.finish().await
        };
        self.runtime.block_on(copy).map(drop).map_err(error)
    }

    fn commit(&mut self, last_id: i64) -> Result<(), String> {
        self.run(&format!("SELECT setval(pg_get_serial_sequence('kine', 'id'), {last_id})"))?;
        // Without statistics the planner would scan the table for kine's first queries.
        self.run("ANALYZE kine; COMMIT")
    }

    fn number(&mut self, query: &str) -> Result<i64, String> {
        let messages = self.runtime.block_on(self.client.simple_query(query)).map_err(error)?;
        let text = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok().flatten(),
            _ => None,
        });
        text.map_or(Ok(0), str::parse).map_err(|_| format!("`{query}` gives no number"))
    }

    fn scan(&mut self, fetch: Fetch, visit: Visitor<'_>) -> Result<(), String> {
        let query = select(fetch, |it| format!("{it}::bigint"), |it| format!("({it})::bytea"));
        self.runtime.block_on(async {
            let rows = self.client.query_raw(&query, [0i64; 0]).await.map_err(error)?;
            let mut rows = pin!(rows);
            while let Some(row) = rows.try_next().await.map_err(error)? {
                let number = |index| Ok(row.try_get::<_, Option<i64>>(index)?.unwrap_or(0));
                let bytes = |index| {
                    let text =
                        row.try_get::<_, Option<&str>>(index).map(|it| it.map(str::as_bytes));
                    let bytes = text.or_else(|_| row.try_get(index))?;
                    Ok(Bytes::copy_from_slice(bytes.unwrap_or_default()))
                };
                visit(selected(number, bytes).map_err(error)?)?;
            }
            Ok(())
        })
    }

    fn other_sessions(&mut self) -> i64 {
        let query = "SELECT COUNT(*) FROM pg_stat_activity WHERE datname = current_database() \
                     AND pid <> pg_backend_pid() AND usename IS NOT NULL";
        self.number(query).unwrap_or(0)
    }
}

async fn session(
    server: &Server,
    tls: &MakeRustlsConnect,
    access: Access,
) -> Result<Client, String> {
    let database = server.config.get_dbname().unwrap_or_default();
    let mut client = connect(server, tls, database).await;
    if access == Access::Write && matches!(client, Err(Failure::NoDatabase(_))) {
        let create = format!("CREATE DATABASE \"{}\"", database.replace('"', "\"\""));
        let maintenance = connect(server, tls, "postgres").await.map_err(Failure::text)?;
        maintenance.batch_execute(&create).await.map_err(error)?;
        client = connect(server, tls, database).await;
    }
    let client = client.map_err(Failure::text)?;
    for (name, value) in &server.settings {
        let parameters: [(&(dyn ToSql + Sync), _); 2] = [(name, Type::TEXT), (value, Type::TEXT)];
        client.query_typed("SELECT set_config($1, $2, false)", &parameters).await.map_err(error)?;
    }
    Ok(client)
}

/// Connects, trying the TLS modes in turn. If none works, it returns the error of the first, which
/// is the most informative.
async fn connect(
    server: &Server,
    tls: &MakeRustlsConnect,
    database: &str,
) -> Result<Client, Failure> {
    let mut first = None;
    for &mode in server.modes {
        let mut config = server.config.clone();
        config.ssl_mode(mode).dbname(database);
        let error = match tokio::time::timeout(server.timeout(), config.connect(tls.clone())).await
        {
            Ok(Ok((client, connection))) => {
                // The task's result can be ignored, because the client gets an error when the
                // connection ends.
                tokio::spawn(connection);
                return Ok(client);
            }
            Ok(Err(error)) => error,
            Err(_) => return Err(Failure::Other("timed out".into())),
        };
        match error.code() {
            Some(&SqlState::INVALID_CATALOG_NAME) => {
                return Err(Failure::NoDatabase(cause(&error)));
            }
            Some(&SqlState::INVALID_PASSWORD) => return Err(Failure::Other(cause(&error))),
            _ => first.get_or_insert_with(|| cause(&error)),
        };
    }
    Err(Failure::Other(first.unwrap_or_default()))
}

impl Failure {
    fn text(self) -> String {
        let (Failure::NoDatabase(cause) | Failure::Other(cause)) = self;
        connect_error(&cause)
    }
}

/// The server's message without its details, which may quote a row.
fn cause(error: &tokio_postgres::Error) -> String {
    error.as_db_error().map_or_else(|| root_cause(error), |error| error.message().to_owned())
}

fn error(error: tokio_postgres::Error) -> String {
    match error.code() {
        Some(&SqlState::UNDEFINED_TABLE) => NO_TABLE.into(),
        _ => format!("{}; see the database server's log, then run this again", cause(&error)),
    }
}
