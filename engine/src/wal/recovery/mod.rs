//! The steps of crash recovery. `wal::open` runs them in this order:
//!
//! - `load` opens the listed segments; `scan` reads them and `search` finds their batches.
//! - `scan::walk` follows the checksum chain to find the end of the WAL.
//! - `cached` checks that direct reads confirm what came from the page cache.
//! - `unlisted` checks that no other segment continues it.
//! - `replay` turns the batches into the log's outline, hard state and a checkpoint record.
//! - `tail` decides whether the batches after the end may have been acknowledged.
//! - `resume` prepares for appends, with a segment from `allocate`; `holes` allocates the segments
//!   again if a copy has made them sparse.
//!
//! None of these steps keeps the data of entries. `feed` passes the committed entries to the caller
//! during the scan, and `reread` later reads any others that are needed.
//!
//! See `docs/decisions/recovery.md`.

pub mod allocate;
pub mod boot_id;
pub mod cached;
pub mod context;
pub mod feed;
mod holes;
pub mod load;
pub mod replay;
pub mod reread;
pub mod resume;
pub mod scan;
pub mod search;
pub mod tail;
pub mod unlisted;
