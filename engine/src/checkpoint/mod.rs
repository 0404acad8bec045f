//! Checkpoint files: the complete state at one Raft index.
//!
//! The state is written as a series of opaque *payloads*. On disk, a payload is split into one or
//! more checksummed *chunks*. See `docs/decisions/checkpoints-and-disk-space.md`.
//!
//! Invariants, with the code that enforces them:
//! - CF1 A file gets its final name only when it is durable. It is written as `.partial`, synced
//!   and renamed, and then the directory is synced: `Writer::finish`, through `BulkWriter`.
//! - CF2 A name is never reused. A checkpoint that the WAL refers to is thus never overwritten, and
//!   a killed process's write cannot land in a new file: `Writer::create`.
//! - CF3 The WAL gets a checkpoint record only after CF1, and other checkpoints are removed only
//!   when that record is durable. The caller keeps this order: `Writer::create`, `Writer::finish`,
//!   `Wal::append_checkpoint`, `remove_stale`.
//! - CF4 `load` passes on a payload only if its chunk checksums match, and succeeds only if the
//!   root hash matches the checkpoint record. If it fails, the caller discards all payloads.
//!
//! Memory use is one chunk while writing, and a few read buffers and their payloads while loading.

mod files;
mod format;
mod load;
mod unpack;
mod write;

pub use files::{is_checkpoint, is_partial, list, remove_stale};
pub use format::{Header, Section};
pub use load::{LoadError, Source, inspect, load, load_prepared};
pub use write::{Writer, Written};

#[cfg(test)]
mod tests;
