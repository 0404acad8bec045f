//! Code shared by the real (io_uring and epoll) drivers.

pub(crate) mod accounts;
pub(crate) mod clock;
pub(crate) mod cpu_yield;
mod file_systems;
pub(crate) mod files;
pub(crate) mod handles;
pub(crate) mod helpers;
pub(crate) mod inherited;
pub(crate) mod open_file;
pub(crate) mod pool;
pub(crate) mod purge;
pub(crate) mod record_lock;
mod reflinks;
pub(crate) mod seccomp;
pub(crate) mod sockets;
#[cfg(target_env = "gnu")]
mod static_glibc;
pub(crate) mod wake;
