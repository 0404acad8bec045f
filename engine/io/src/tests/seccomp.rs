//! Tests of driver selection when io_uring is unavailable, which a seccomp filter on the test's
//! thread simulates.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::{SEED, temporary_directory};
use crate::buffer::AlignedBuffer;
use crate::disk::{Durability, OpenFlags};
use crate::exec::Executor;
use crate::net::{Address, ListenOptions};
use crate::select::{self, Engine};
use crate::system::seccomp::{Feature, fatal_features};

/// Builds one BPF instruction of a seccomp filter.
pub(super) fn instruction(code: u32, jump: (u8, u8), k: u32) -> libc::sock_filter {
    libc::sock_filter { code: u16::try_from(code).unwrap(), jt: jump.0, jf: jump.1, k }
}

/// Makes a system call fail with `error` on the calling thread and the threads it spawns.
pub(super) fn refuse_call(call: libc::c_long, error: i32) {
    answer_call(call, libc::SECCOMP_RET_ERRNO | error.cast_unsigned());
}

fn answer_call(call: libc::c_long, action: u32) {
    let number = u32::try_from(call).unwrap();
    // The system call number is the first field of `seccomp_data`.
    install_filter(&[
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, (0, 0), 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, (0, 1), number),
        instruction(libc::BPF_RET | libc::BPF_K, (0, 0), action),
        instruction(libc::BPF_RET | libc::BPF_K, (0, 0), libc::SECCOMP_RET_ALLOW),
    ]);
}

/// Installs a seccomp filter on the calling thread and the threads it spawns.
pub(super) fn install_filter(program: &[libc::sock_filter]) {
    let filter = libc::sock_fprog {
        len: u16::try_from(program.len()).unwrap(),
        filter: program.as_ptr().cast_mut(),
    };
    // SAFETY: `filter` and the program it points to live until both calls have returned; the kernel
    // copies them.
    // JUSTIFICATION: none of our dependencies has a safe way to install a seccomp filter.
    let codes = unsafe {
        let privileges = libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1u64, 0u64, 0u64, 0u64);
        let mode = u64::from(libc::SECCOMP_MODE_FILTER);
        (privileges, libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const filter))
    };
    assert_eq!(codes, (0, 0), "{}", std::io::Error::last_os_error());
}

fn with_io_uring_refused(error: i32, test: fn()) {
    let thread = std::thread::spawn(move || {
        refuse_call(libc::SYS_io_uring_setup, error);
        test();
    });
    thread.join().expect("the test passes");
}

/// Accepts this test's filter as the cause, or the sysctl on a machine that disables io_uring.
fn names_the_cause(text: &str) -> bool {
    text.contains("seccomp") || text.contains("io_uring_disabled")
}

/// `auto` falls back to epoll and gives the reason. Files, bulk jobs, sockets and timers work.
#[test]
fn auto_falls_back_to_a_working_epoll() {
    with_io_uring_refused(libc::EPERM, || {
        let (driver, why) = select::driver(Engine::Auto, SEED).unwrap();
        assert_eq!(driver.name(), "epoll");
        assert!(why.starts_with("epoll, because io_uring is refused"), "{why}");
        assert!(names_the_cause(&why) && why.contains("EPERM"), "{why}");
        let directory = temporary_directory();
        let path = Rc::new(directory.path().to_path_buf());
        let executor = Executor::new(driver);
        let io = executor.io();
        executor.run(async move {
            let how = OpenFlags { create: true, ..OpenFlags::WAL };
            let file = io.disk().open(&path.join("log"), how).await.unwrap();
            file.write_at(AlignedBuffer::zeroed(4096), 0, Durability::Disk).await.0.unwrap();
            super::files::write_zeros(&io, &path.join("zeros"), 1 << 20).await.unwrap();
            let address = Address::Unix(path.join("s"));
            let listener = io.listen(&address, &ListenOptions::default()).unwrap();
            let client = io.connect(&address).await.unwrap();
            let (server, _) = listener.accept().await.unwrap();
            server.write(vec![Bytes::from_static(b"here")]).await.unwrap();
            assert_eq!(client.read(Vec::new()).await.1, b"here");
            io.sleep(Duration::from_millis(1)).await;
        });
    });
}

/// `uring` fails with an error that names the cause and the remedy.
#[test]
fn uring_names_cause_and_remedy() {
    for error in [libc::EPERM, libc::ENOSYS] {
        with_io_uring_refused(error, || {
            let error = select::driver(Engine::Uring, SEED).err().unwrap().to_string();
            for part in ["io_uring is refused", "io_uring_setup", "--io-engine=epoll"] {
                assert!(error.contains(part), "{error}");
            }
            assert!(names_the_cause(&error), "{error}");
        });
    }
    with_io_uring_refused(libc::EINVAL, || {
        let error = select::driver(Engine::Uring, SEED).err().unwrap().to_string();
        assert!(error.contains("io_uring_setup: EINVAL") && error.contains("Linux 6.1"), "{error}");
        assert_eq!(select::driver(Engine::Auto, SEED).unwrap().0.name(), "epoll");
    });
}

/// Only a call that kills counts as fatal, in each of the three ways in which a filter can kill.
#[test]
fn calls_that_would_kill_are_found_without_dying() {
    // The process remembers its first answer, which must not come from the thread below.
    let _remembered = Feature::IoUring.is_fatal();
    let thread = std::thread::spawn(|| {
        refuse_call(libc::SYS_sched_setaffinity, libc::EPERM);
        assert_eq!(fatal_features(), []);
        answer_call(libc::SYS_setpriority, libc::SECCOMP_RET_KILL_PROCESS);
        assert_eq!(fatal_features(), [Feature::CpuPriority]);
        answer_call(libc::SYS_ioprio_set, libc::SECCOMP_RET_KILL_THREAD);
        answer_call(libc::SYS_io_uring_enter, libc::SECCOMP_RET_TRAP);
        assert_eq!(fatal_features(), [Feature::CpuPriority, Feature::IoPriority, Feature::IoUring]);
    });
    thread.join().expect("the test passes");
}
