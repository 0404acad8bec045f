//! A replica over the simulated world: what it promises about answers, reads, leases and modes.

mod checkpoint;
mod durable;
mod forged;
mod harness;
mod memory;
mod restarts;
mod space;
mod wal_directory;
