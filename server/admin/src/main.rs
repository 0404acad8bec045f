//! `ringbolt-admin`: the health and the load of a cluster, backups, reverts, the move from etcd,
//! and moves from and to kine.
//!
//! It is a program of its own, so that the server links no SQL client, object store or tokio.
//!
//! These are all the places where this program deletes, truncates or overwrites stored data, each
//! with its proof that the data is obsolete or held elsewhere. A new place gets an item
//! (`docs/decisions/recovery.md`).
//! - `Archive::delete` (`backup prune`; `backup run` after a full backup or a failed write): full
//!   backups and log segments. Proof: the operator gave a retention flag, and
//!   `archive/retention.rs` RT1 to RT5 do not keep the object. The newest state, the highest
//!   revision and the last state with keys before each reset stay with their routes. Unknown names
//!   stay. Names are trusted: no object is read. The runner does not prune under a CORRUPT alarm,
//!   or while it cannot read its backup back.
//! - `Directory::leftovers`: a file in `uploads/`. Proof: it has a name of ours, is 10 s old, and
//!   its lock is free, so its writer is dead. It never was a backup.
//! - `Bucket::delete_leftover`: an S3 multipart upload and its marker. Proof: the marker has a name
//!   of ours and is a day old. An abort cannot touch a completed object; a writer that still runs
//!   fails and starts again.
//! - `Drop` of `Unfinished` and `Multipart`; `Multipart::finish`: this process's unfinished upload,
//!   or its marker. Proof: it created them under a random name or upload id.
//! - `TemporaryFile::finish`, `Bucket::put`: an object of the same name. Proof: the name holds the
//!   position, its hash and its time in nanoseconds, so the contents are the same; the new copy is
//!   complete first.
//! - `Staging::clear` (`backup restore`, `import kine`): files in the target directory. Proof: the
//!   directory was empty, or its locked marker says `ringbolt unfinished`, which no server has
//!   served. Any other entry refuses.
//! - `Drop` of `NewFile` (`export kine`): the SQLite file and its journal, after a failure. Proof:
//!   this process created the file exclusively, committed nothing, and no other process has it open
//!   or locked.
//! - `revert --overwrite`, `--delete-new` and `--undo`: keys of a running cluster. Proof: the
//!   operator gave that flag and `--apply`, the key is as the plan saw it, and its version stays in
//!   the cluster's history.
//! - `sqlite::create`: nothing. It refuses a `-wal` or `-journal` without its database, which
//!   SQLite would delete.
//! - `begin_write`, `commit` of the three databases: the counter of kine's ids. Proof: the table
//!   has no row (`require_empty`). No statement deletes or updates one.

mod assess;
mod backup;
mod cli;
mod client;
mod finish;
mod kine;
mod revert;
mod status;
mod text;
mod top;

use std::hash::{BuildHasher, RandomState};

use tokio::runtime::{Builder, Runtime};

/// A restore allocates millions of small values, as the server does.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    cli::run()
}

/// Creates the runtime for a command's network and object store I/O.
///
/// # Errors
/// Its threads cannot be started.
fn runtime() -> Result<Runtime, String> {
    build_runtime(Builder::new_multi_thread().worker_threads(2))
}

fn build_runtime(builder: &mut Builder) -> Result<Runtime, String> {
    let built = builder.enable_all().build();
    built
        .map_err(|error| format!("cannot start threads: {error}; check the limits with: ulimit -a"))
}

/// A number that differs from those of other processes, because the kernel seeds `RandomState`.
/// aws-lc would spend more time on seeding its generator than a small backup takes.
fn random_id() -> u64 {
    RandomState::new().hash_one(0)
}

/// A child process shares all open files until it executes its program, and the kine commands
/// would take it for a running kine. So a test that starts a child holds this lock for writing,
/// and a test with a database holds it for reading.
#[cfg(test)]
static CHILD_PROCESSES: std::sync::RwLock<()> = std::sync::RwLock::new(());
