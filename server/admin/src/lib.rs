//! `ringbolt-admin`: backups, and moving data from and to kine.
//!
//! It is a program of its own, so that the server links no SQL client, object store or tokio.

pub mod backup;
pub mod cli;
mod client;
mod kine;

/// Creates the runtime for a command's network and object store I/O.
///
/// # Errors
/// Its threads cannot be started.
pub fn runtime() -> Result<tokio::runtime::Runtime, String> {
    let built = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    built
        .map_err(|error| format!("cannot start threads: {error}; check the limits with: ulimit -a"))
}
