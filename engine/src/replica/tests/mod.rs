//! Tests of a replica on the simulated machine: writes, reads, leases, durability and disk space.

mod checkpoint;
mod checkpoint_queue;
mod cluster;
mod copies;
mod durable;
mod export;
mod failover;
mod forged;
mod fullness;
pub(super) mod harness;
mod keyspaces;
mod links;
mod log_export;
mod memory;
mod memory_limit;
mod offline;
mod preload;
mod readers;
mod restarts;
mod round_trips;
mod set_aside;
mod sharing;
mod sick;
mod slices;
mod space;
mod unload;
mod wal_directory;
