//! Checks that the kernel does not account an idle shard as iowait.

use std::time::Duration;

use io_uring::{EnterFlags, IoUring};

use super::seccomp::{install_filter, instruction};
use super::{lacks_io_uring, on_driver};
use crate::select::Engine;

/// Makes `io_uring_enter` fail on the calling thread whenever it waits without `NO_IOWAIT`.
fn refuse_waits_as_iowait() {
    const LOAD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    const IS: u32 = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    const HAS: u32 = libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K;
    const RETURN: u32 = libc::BPF_RET | libc::BPF_K;
    // The offset of an argument's low 32 bits in `seccomp_data`.
    let argument = |index: u32| 16 + 8 * index + if cfg!(target_endian = "big") { 4 } else { 0 };
    let (min_complete, flags) = (argument(2), argument(3));
    install_filter(&[
        instruction(LOAD, (0, 0), 0),
        instruction(IS, (0, 5), u32::try_from(libc::SYS_io_uring_enter).unwrap()),
        instruction(LOAD, (0, 0), min_complete),
        instruction(IS, (3, 0), 0),
        instruction(LOAD, (0, 0), flags),
        instruction(HAS, (1, 0), EnterFlags::NO_IOWAIT.bits()),
        instruction(RETURN, (0, 0), libc::SECCOMP_RET_ERRNO | libc::EPERM.unsigned_abs()),
        instruction(RETURN, (0, 0), libc::SECCOMP_RET_ALLOW),
    ]);
}

/// The kernel reports iowait only for the whole machine, so a seccomp filter checks the flag
/// instead, on waits with and without a timeout. The driver panics if the filter rejects a wait.
/// Kernels before 6.15 do not know the flag, and the same waits must work there without it.
#[test]
fn no_ring_wait_counts_as_iowait() {
    if lacks_io_uring() {
        return;
    }
    let test = || {
        let ring = IoUring::new(1).unwrap();
        if ring.params().is_feature_no_iowait() {
            refuse_waits_as_iowait();
            let refused = ring.submit_and_wait(1).unwrap_err();
            assert_eq!(refused.raw_os_error(), Some(libc::EPERM), "the filter works");
        }
        on_driver(Engine::Uring, |io, directory| async move {
            io.sleep(Duration::from_millis(5)).await;
            // The directory syncs run on a helper thread while no timer is pending, so the shard
            // waits without a timeout.
            for _ in 0..20 {
                io.disk().sync_dir(&directory).await.unwrap();
            }
        });
    };
    std::thread::spawn(test).join().expect("the test passes");
}
