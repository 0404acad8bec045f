//! `import kine` and `export kine`: moves a store from and to kine's SQL table, which k3s uses.
//!
//! ```text
//! URL ─► endpoint ─► database (SQLite, PostgreSQL, MySQL) ─► rows ─► import ─► data directory
//!                                                         ◄─ rows ◄─ export ◄─ directory, snapshot
//! ```
//! Both directions keep these invariants:
//! - KI1: the store's revision does not fall, and neither does the mod revision of any key.
//! - KI2: a watcher that resumes gets every later event, or the error that it was compacted.
//! - KI3: the report names whatever differs from the source.

mod database;
mod endpoint;
pub mod export;
pub mod import;
mod limits;
mod report;
mod row;
#[cfg(test)]
mod tests;

/// The stores that `import` reads.
#[derive(clap::Subcommand)]
pub enum Import {
    /// Make a data directory from the table of a stopped kine or k3s, with its revisions and TTLs
    Kine(import::Options),
}

/// The stores that `export` writes.
#[derive(clap::Subcommand)]
pub enum Export {
    /// Fill an empty table of kine from a stopped member or a snapshot, with its revisions and TTLs
    Kine(export::Options),
}
