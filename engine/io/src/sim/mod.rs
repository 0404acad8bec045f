//! Deterministic simulation: machines with disks, clocks and a network, in one thread and in
//! virtual time.
//!
//! A [`World`] holds machines. A machine runs one process with one or more shards, each an
//! [`crate::Executor`] on a simulated driver. Events are processed in (time, sequence) order, all
//! randomness derives from the seed, and every event is folded into a trace hash. Two runs with the
//! same seed are identical.
//!
//! # Fault model
//!
//! Disk. Each machine has one file system.
//! - M1 A read sees every completed write. A write, sync or file system call takes effect when it
//!   completes. Concurrent operations complete in any order.
//! - M2 `Durability::Disk` makes only that write durable (like FUA), plus the file size if the
//!   write extended the file. `sync` makes durable the writes that completed before it was
//!   submitted. `Durability::System` writes stay in the page cache.
//! - M3 kill -9 loses no completed write. A write, sync or call in flight can still take effect for
//!   a while after the process has died. Until then its file stays open and keeps its lock.
//! - M4 In a power loss, each non-durable sector (512 B or 4 KiB) is independently lost, kept, set
//!   to an intermediate version, or torn (a prefix of one version and a suffix of another). Some
//!   power losses lose all such sectors or none. Writes in flight count as not durable.
//! - M5 Directory changes (create, rename, remove, mkdir) are durable only after a `sync_dir` of
//!   each directory they touch. A rename is atomic. A directory whose own entry is lost is lost
//!   with all of its contents. An unsynced change of file size survives or not independently.
//! - M6 [`DiskFaults`] enables ENOSPC, failed reads, writes and syncs, slow and hung operations and
//!   misdirected writes. The data of a failed sync may never become durable, even though later
//!   syncs succeed. [`World::damage`] corrupts the disk by flipping a bit or zeroing a block.
//! - M7 Direct I/O that does not cover whole aligned blocks panics.
//! - M8 The boot id at [`BOOT_ID_PATH`] changes with each power loss.
//!
//! Network. Machine m has the address 10.0.0.(m+1). A connection delivers in order or breaks. On a
//! cut link, data waits until the link is healed, as with TCP retransmission. The connections of a
//! killed process close immediately. After a power loss, the remote ends notice nothing until they
//! send to the restarted machine. A connect to a machine whose process is down is refused.
//! [`LinkShape`] adds latency to a link, loses packets, or limits its bandwidth and send buffers.
//! A machine acknowledges segments while it has power, even if its process is paused.
//!
//! Clocks. Each machine has its own monotonic and wall clock, which can drift or jump.
//! Monotonic time restarts after a power loss. Work takes time: a shard is busy for a moment after
//! each turn, and completions accumulate meanwhile.
//!
//! Processes. `crash` kills a process between two turns. `crash_after_ops(n)` kills it with the
//! n-th operation in flight and drops the later operations of that turn. `pause` suspends it.
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//! use ringbolt_io::sim::{CrashKind, SimConfig, World};
//!
//! let mut world = World::new(7, SimConfig::default());
//! let machine = world.add_machine();
//! world.make_dir(machine, "/data".as_ref());
//! world.start(machine, |io| {
//!     let inner = io.clone();
//!     io.spawn("writer", async move { inner.sleep(Duration::from_secs(3)).await });
//! });
//! world.run_for(Duration::from_secs(1));
//! world.crash(machine, CrashKind::Power);
//! world.start(machine, |_io| ());
//! ```

mod clock;
mod core;
mod disk;
mod driver;
pub mod limits;
mod net;
mod rng;
mod segments;
#[cfg(test)]
mod tests;
mod trace;
mod world;

pub use core::WriteHook;
pub use disk::{BOOT_ID_PATH, Damage, DiskFaults, FaultCounts, FileBytes, Hang};
pub use net::{Bandwidth, LinkShape};
pub use rng::Rng;
pub use world::{MachineId, World, WorldClock};

/// How a simulated process is terminated, without a chance to clean up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// kill -9: the OS keeps running, so every completed write survives.
    Process,
    /// Power loss: only durable data is guaranteed to survive.
    Power,
}

/// The parameters of a world. Each latency is an inclusive (min, max) range in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimConfig {
    /// The disk's sector size: 512 or 4096.
    pub sector_bytes: usize,
    /// Latency of a write to the page cache.
    pub write_ns: (u64, u64),
    /// Latency of a durable write.
    pub durable_write_ns: (u64, u64),
    /// Latency of a file sync.
    pub sync_ns: (u64, u64),
    /// Latency of a file read.
    pub read_ns: (u64, u64),
    /// Latency of any other file system call.
    pub call_ns: (u64, u64),
    /// One-way network latency between two machines.
    pub net_ns: (u64, u64),
    /// How long a turn keeps its shard busy.
    pub turn_ns: (u64, u64),
    /// Maximum CPU time simulated between two clock reads within a turn. Most delays are far
    /// shorter. 0 disables them.
    pub work_ns: u64,
    /// Whether the trace hash includes written data. This finds more nondeterminism but is slower.
    pub trace_contents: bool,
}

impl Default for SimConfig {
    /// Models a fast NVMe disk and a local network.
    fn default() -> SimConfig {
        SimConfig {
            sector_bytes: 512,
            write_ns: (5_000, 60_000),
            durable_write_ns: (15_000, 400_000),
            sync_ns: (20_000, 1_500_000),
            read_ns: (10_000, 200_000),
            call_ns: (5_000, 300_000),
            net_ns: (20_000, 300_000),
            turn_ns: (1_000, 20_000),
            work_ns: 0,
            trace_contents: true,
        }
    }
}
