//! What concerns the process as a whole: its end, reloads, terminal, CPUs and memory limit.

pub mod fatal;
pub(crate) mod memory_limit;
pub(crate) mod pinning;
pub mod reload;
pub mod terminal;
