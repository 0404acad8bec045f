//! Tests that run on both real drivers: a task must observe the same behaviour on each.

mod durable;
mod files;
mod iowait;
mod limits;
mod seccomp;
mod shards;
mod sockets;

use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::LazyLock;

use ringbolt_test_support::skip;
use tempfile::TempDir;

use crate::exec::{Executor, Io};
use crate::select::{self, Engine, EngineError};

const SEED: u64 = 0x5eed;

/// Whether this machine refuses io_uring, as many containers do. That is reported as a skip.
pub(crate) fn lacks_io_uring() -> bool {
    static REFUSAL: LazyLock<Option<EngineError>> =
        LazyLock::new(|| select::driver(Engine::Uring, SEED).err());
    REFUSAL.as_ref().inspect(|refusal| skip::report(refusal)).is_some()
}

/// The drivers under test.
fn engines() -> Vec<Engine> {
    if lacks_io_uring() { vec![Engine::Epoll] } else { vec![Engine::Epoll, Engine::Uring] }
}

/// Runs a test once per driver, each time on a new thread and in a new directory.
fn on_each_driver<F, T>(test: F)
where
    F: Fn(Io, Rc<PathBuf>) -> T + Clone + Send + 'static,
    T: Future<Output = ()> + 'static,
{
    for engine in engines() {
        let test = test.clone();
        std::thread::spawn(move || on_driver(engine, test)).join().expect("the test passes");
    }
}

/// Runs a test with one driver on the calling thread.
fn on_driver<F, T>(engine: Engine, test: F)
where
    F: Fn(Io, Rc<PathBuf>) -> T,
    T: Future<Output = ()> + 'static,
{
    let directory = temporary_directory();
    let (driver, _) = select::driver(engine, SEED).unwrap();
    let executor = Executor::new(driver);
    let path = Rc::new(directory.path().to_path_buf());
    executor.run(test(executor.io(), path));
}

/// A temporary directory, removed on drop. It is under the build's target directory because the
/// tests need a disk-backed file system, which /tmp often is not.
pub(crate) fn temporary_directory() -> TempDir {
    tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
}
