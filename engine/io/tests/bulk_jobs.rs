//! These tests have their own binary because one counts the open files of the whole process.

use std::path::Path;
use std::process::{Command, Stdio};

use ringbolt_io::bulk::BulkWriter;
use ringbolt_io::{Engine, Executor, make_driver};
use ringbolt_test_support::skip;

const ROUNDS: usize = 20;

/// Bulk jobs must not leak file descriptors. Leaking one per checkpoint would leave none
/// for clients and the WAL after a few weeks.
#[test]
fn bulk_jobs_leave_no_file_open() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (driver, _) = make_driver(Engine::Auto, 0).expect("some engine works");
    let executor = Executor::new(driver);
    let (io, path) = (executor.io(), directory.path().join("file"));
    executor.run(async move {
        let mut open = Vec::new();
        for _ in 0..ROUNDS {
            for size in [1 << 20, 5000] {
                let mut writer = BulkWriter::create(&io, &path).await.expect("created");
                writer.write(&vec![1; size]).await.expect("written");
                writer.finish().await.expect("finished");
            }
            open.push(Path::new("/proc/self/fd").read_dir().expect("a list").count());
        }
        // Allow some growth: a job starts a new thread if the previous one is not idle yet.
        assert!(open[ROUNDS - 1] < open[0] + ROUNDS / 2, "{open:?}");
    });
}

/// Runs the test above while each thread stalls for longer than glommio's default time slice, as a
/// bulk thread does on a busy machine. The time limit only ends a hang.
#[test]
fn a_job_ends_although_its_thread_stalls() {
    if skip::lacks_strace() {
        return;
    }
    let status = Command::new("strace")
        .args(["-f", "-o", "/dev/null", "--trace=io_uring_enter"])
        .args(["--inject=io_uring_enter:delay_exit=110000:when=1..4", "timeout", "120"])
        .arg(std::env::current_exe().expect("a program has a path"))
        .arg("bulk_jobs_leave_no_file_open")
        .stdout(Stdio::null())
        .status();
    assert!(status.expect("strace runs").success());
}
