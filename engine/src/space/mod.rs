//! Disk-space management for one keyspace: surviving ENOSPC, and deleting files without stalls.
//!
//! Only a checkpoint lets the WAL release segments, so a full disk must still have space for one.
//!
//! - `reservation` computes how much space the next checkpoint needs and tracks how much it has.
//! - `reserver` preallocates that space in a `*.reserve` file and hands it to the checkpoint.
//! - `headroom` preallocates one segment when the WAL is on a file system of its own.
//! - `disposal` deletes large files gradually.
//! - `fault` keeps an error that is not a full disk, so that it is reported as what it is.
//!
//! The WAL owns these types and drives them; this module does not import it. See
//! `docs/decisions/checkpoints-and-disk-space.md`.

mod disposal;
mod fault;
mod files;
pub mod headroom;
mod reservation;
mod reserver;

pub use disposal::{Disposal, DisposalConfig};
pub use fault::Fault;
pub use files::{is_reserve, is_usable, truncate_file};
pub use reservation::Reservation;
pub use reserver::Reserver;
