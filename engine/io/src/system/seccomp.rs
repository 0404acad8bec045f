//! Finds the optional system calls for which a seccomp filter would kill the process.
//!
//! A systemd unit without `SystemCallErrorNumber=` kills a service for a forbidden call, and a unit
//! that was hardened for etcd may forbid calls that only we make. No handler can catch that, and an
//! unprivileged process cannot read its filter. So a child process tries each call first. Avoiding
//! the calls under every filter would cost all containers their thread priorities.

use std::sync::LazyLock;

use libc::c_long;
use procfs::FromRead;
use procfs::process::Status;
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{DumpableBehavior, Pid, WaitOptions, set_dumpable_behavior, waitpid};

/// A feature that the process can do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    CpuPriority,
    IoPriority,
    Pinning,
    IoUring,
}

impl Feature {
    const ALL: [Feature; 4] =
        [Feature::CpuPriority, Feature::IoPriority, Feature::Pinning, Feature::IoUring];

    fn calls(self) -> &'static [c_long] {
        match self {
            Feature::CpuPriority => &[libc::SYS_getpriority, libc::SYS_setpriority],
            Feature::IoPriority => &[libc::SYS_ioprio_set],
            Feature::Pinning => &[libc::SYS_sched_setaffinity],
            // glommio needs `membarrier`.
            Feature::IoUring => &[
                libc::SYS_io_uring_setup,
                libc::SYS_io_uring_register,
                libc::SYS_io_uring_enter,
                libc::SYS_membarrier,
            ],
        }
    }

    /// Whether the process would be killed for using this feature. The first call forks, which
    /// takes long in a large process, so the creation of the first driver makes that call.
    pub(crate) fn is_fatal(self) -> bool {
        static FATAL: LazyLock<Vec<Feature>> = LazyLock::new(fatal_features);
        FATAL.contains(&self)
    }
}

/// Whether the calling thread has a seccomp filter. `None` if `/proc` does not tell.
pub(crate) fn has_filter() -> Option<bool> {
    let status = Status::from_file("/proc/thread-self/status").ok()?;
    Some(status.seccomp == Some(libc::SECCOMP_MODE_FILTER))
}

/// Tries the features under the filter of the calling thread.
pub(crate) fn fatal_features() -> Vec<Feature> {
    // Most filters only return errors, and one child is enough to show that.
    if has_filter() == Some(false) || !kills_child(&Feature::ALL) {
        return Vec::new();
    }
    Feature::ALL.into_iter().filter(|feature| kills_child(&[*feature])).collect()
}

/// Whether a child is killed for the calls of `features`. False if no child can be made.
fn kills_child(features: &[Feature]) -> bool {
    const NONE: c_long = 0;
    // A child without an exit signal can be waited for even if SIGCHLD is ignored.
    // SAFETY: without flags this is a fork. The child makes only system calls, so it needs no lock
    // that another thread may have held.
    // JUSTIFICATION: `Command` has to run a program, and an image may have none.
    let child = unsafe { libc::syscall(libc::SYS_clone, NONE, NONE, NONE, NONE, NONE) };
    if child == 0 {
        let _leaves_no_core_file = set_dumpable_behavior(DumpableBehavior::NotDumpable);
        // SAFETY: with zeros as arguments, each call fails or affects only this child.
        // JUSTIFICATION: the filter sees only the real call.
        unsafe {
            for call in features.iter().flat_map(|feature| feature.calls()) {
                libc::syscall(*call, NONE, NONE, NONE, NONE, NONE, NONE);
            }
            libc::_exit(0);
        }
    }
    let child = i32::try_from(child).ok().filter(|pid| *pid > 0).and_then(Pid::from_raw);
    let any_child = WaitOptions::from_bits_retain(libc::__WALL.cast_unsigned());
    let ended = retry_on_intr(|| waitpid(Some(child.ok_or(Errno::CHILD)?), any_child));
    matches!(ended, Ok(Some((_, status))) if status.terminating_signal() == Some(libc::SIGSYS))
}
