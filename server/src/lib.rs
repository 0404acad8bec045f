//! The Ringbolt server: configuration, listeners, protocol codecs and the etcd services.
//!
//! docs/ARCHITECTURE.md gives the order of the modules.

pub mod api;
pub mod budget;
pub mod cli;
pub mod cluster;
pub mod codec;
pub mod config;
pub mod dev;
pub mod disk;
pub mod limits;
pub mod log;
pub mod net;
pub mod process;
pub mod relay;
pub mod rpc;
#[cfg(test)]
mod scratch;
pub mod start;
pub mod trace;
pub mod version;
