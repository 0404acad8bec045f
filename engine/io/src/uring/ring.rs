//! A safe wrapper around one io_uring: setup, submissions that own their memory, and completions.
//!
//! ```text
//! queue(request) ─► slab + SQE ─► enter ─► CQE ─► reap ─► finish(CQE) ─► request and its memory
//! ```
//! - R1 An SQE points only into heap memory that its request owns, and the request stays in the
//!   slab until its last CQE. Memory that the kernel uses is therefore never freed early.
//! - R2 The descriptor in an SQE stays open until the last CQE, because the request holds it.
//! - R3 The ring is dropped only when no request is left in flight (`drain`).

use std::io;

use io_uring::{EnterFlags, IoUring, Probe, cqueue, opcode, squeue, types};
use rustix::event::Timespec;
use slab::Slab;

use super::request::Request;
use crate::limits::{RING_COMPLETIONS, RING_SUBMISSIONS};
use crate::system::clock::NO_WAIT;

/// The user data of submissions whose completion is ignored. No slab index is this large.
const IGNORED: u64 = u64::MAX;

/// Why io_uring could not be set up: the step that failed and its error.
#[derive(Debug)]
pub(crate) struct SetupError {
    pub(crate) step: &'static str,
    pub(crate) error: io::Error,
}

/// A copy of one CQE.
#[derive(Clone, Copy, Debug)]
pub(super) struct Completion {
    pub(super) request: usize,
    /// The return value of the equivalent system call, or the negated errno.
    result: i32,
    flags: u32,
}

impl Completion {
    /// Converts the raw result to an `io::Result`.
    pub(super) fn result(&self) -> io::Result<usize> {
        match usize::try_from(self.result) {
            Ok(count) => Ok(count),
            Err(_) => Err(io::Error::from_raw_os_error(-self.result)),
        }
    }

    /// Whether the same request will produce more completions (multishot).
    pub(super) fn more(&self) -> bool {
        cqueue::more(self.flags)
    }

    /// The id of the provided buffer that holds the received data.
    pub(super) fn buffer(&self) -> Option<u16> {
        cqueue::buffer_select(self.flags)
    }
}

/// An io_uring and its requests in flight.
pub(super) struct Ring {
    uring: IoUring,
    requests: Slab<Request>,
    /// Completions already taken from the completion queue but not yet returned by `reap`.
    backlog: Vec<Completion>,
}

impl Ring {
    /// Sets up a ring and checks that it has the required Linux 6.1 features.
    pub(super) fn new() -> Result<Ring, SetupError> {
        let uring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_clamp()
            .setup_cqsize(RING_COMPLETIONS)
            .dontfork()
            .build(RING_SUBMISSIONS)
            .map_err(|error| SetupError { step: "io_uring_setup", error })?;
        let parameters = uring.params();
        let features = parameters.is_feature_nodrop()
            && parameters.is_feature_ext_arg()
            && parameters.is_feature_fast_poll();
        if !features {
            return Err(missing("NODROP, EXT_ARG and FAST_POLL"));
        }
        let mut probe = Probe::new();
        uring
            .submitter()
            .register_probe(&mut probe)
            .map_err(|error| SetupError { step: "io_uring_register", error })?;
        let needed = [
            opcode::Write::CODE,
            opcode::Read::CODE,
            opcode::Fsync::CODE,
            opcode::RecvMulti::CODE,
            opcode::Send::CODE,
            opcode::SendMsg::CODE,
            opcode::Connect::CODE,
            opcode::PollAdd::CODE,
            opcode::AsyncCancel::CODE,
        ];
        if !needed.iter().all(|code| probe.is_supported(*code)) {
            return Err(missing("one of the operations of Linux 6.1"));
        }
        // A seccomp filter can forbid `io_uring_enter` while it allows setup and register.
        uring.submit().map_err(|error| SetupError { step: "io_uring_enter", error })?;
        if let Some(cpus) = crate::threads::kernel_worker_cpus() {
            // If this fails, the workers may run on any CPU of the cpuset.
            let _ = uring.submitter().register_iowq_aff(&cpu_set(&cpus));
        }
        Ok(Ring { uring, requests: Slab::with_capacity(256), backlog: Vec::new() })
    }

    pub(super) fn uring(&self) -> &IoUring {
        &self.uring
    }

    /// Queues a request for the next `enter` and returns its index.
    pub(super) fn queue(&mut self, request: Request) -> usize {
        let slot = self.requests.vacant_entry();
        let index = slot.key();
        let entry = slot.insert(request).entry().user_data(user_data(index));
        self.push(&entry);
        index
    }

    /// Asks the kernel to cancel a request. The request still gets its final completion.
    pub(super) fn cancel(&mut self, index: usize) {
        assert!(self.requests.contains(index), "only a request in flight can be cancelled");
        self.push(&opcode::AsyncCancel::new(user_data(index)).build().user_data(IGNORED));
    }

    fn push(&mut self, entry: &squeue::Entry) {
        loop {
            // SAFETY: by R1 and R2, the request owns the memory and descriptor that the entry
            // refers to.
            // JUSTIFICATION: the kernel dereferences the entry's pointers, which the compiler
            // cannot check.
            if unsafe { self.uring.submission().push(entry) }.is_ok() {
                return;
            }
            // The submission queue is full, so submit it. If that fails, the kernel may need the
            // completion queue drained first.
            if let Err(error) = self.uring.submit() {
                assert!(is_transient(&error), "io_uring_enter failed unexpectedly: {error}");
                self.take_completions();
            }
        }
    }

    /// Submits the queued requests now instead of at the next `enter`.
    pub(super) fn submit(&mut self) {
        if self.uring.submission().is_empty() {
            return;
        }
        if let Err(error) = self.uring.submit() {
            assert!(is_transient(&error), "io_uring_enter failed unexpectedly: {error}");
        }
    }

    /// Enters the kernel once: submits the queued requests and blocks until a completion arrives or
    /// `wait` expires. A zero `wait` only polls, and skips the system call if there is nothing to
    /// submit or collect.
    pub(super) fn enter(&mut self, wait: Option<Timespec>) {
        let wait = if self.backlog.is_empty() { wait } else { Some(NO_WAIT) };
        let result = match wait {
            Some(NO_WAIT) => {
                let submission = self.uring.submission();
                let idle =
                    submission.is_empty() && !submission.taskrun() && !submission.cq_overflow();
                drop(submission);
                if idle {
                    return;
                }
                self.uring.submit()
            }
            Some(wait) => {
                let nanos = u32::try_from(wait.tv_nsec).expect("less than a second");
                let seconds = u64::try_from(wait.tv_sec).expect("waits are not negative");
                let wait = types::Timespec::new().sec(seconds).nsec(nanos);
                let arguments = types::SubmitArgs::new().timespec(&wait);
                self.submit_and_wait(&arguments)
            }
            None => self.submit_and_wait(&types::SubmitArgs::new()),
        };
        if let Err(error) = result {
            assert!(is_transient(&error), "io_uring_enter failed unexpectedly: {error}");
        }
    }

    /// Submits and blocks until there is a completion. A ring always has requests in flight (the
    /// wakeup poll at least), so without `IORING_ENTER_NO_IOWAIT` (Linux 6.15) the kernel
    /// accounts an idle shard as iowait. Source: io_uring_enter(2).
    fn submit_and_wait(&self, arguments: &types::SubmitArgs<'_, '_>) -> io::Result<usize> {
        let mut flags = EnterFlags::empty();
        flags.set(EnterFlags::NO_IOWAIT, self.uring.params().is_feature_no_iowait());
        self.uring.submitter().submit_with_args_and_flags(1, arguments, flags)
    }

    /// Appends all available completions to `reaped`.
    pub(super) fn reap(&mut self, reaped: &mut Vec<Completion>) {
        self.take_completions();
        reaped.append(&mut self.backlog);
    }

    fn take_completions(&mut self) {
        for entry in self.uring.completion() {
            if let Some(request) = index(entry.user_data()) {
                let (result, flags) = (entry.result(), entry.flags());
                self.backlog.push(Completion { request, result, flags });
            }
        }
    }

    /// Returns the request that a completion belongs to, leaving it in flight.
    pub(super) fn request(&self, completion: &Completion) -> &Request {
        self.requests.get(completion.request).expect("a completion belongs to a request in flight")
    }

    /// Removes and returns a request after its final completion.
    pub(super) fn finish(&mut self, completion: &Completion) -> Request {
        assert!(!completion.more(), "a request finishes with its last completion");
        self.requests.remove(completion.request)
    }

    /// Cancels all requests except disk I/O, waits until every request has completed, and discards
    /// the results (R3).
    pub(super) fn drain(&mut self) {
        let waiting: Vec<usize> = self
            .requests
            .iter()
            .filter_map(|(index, request)| (!request.is_disk_io()).then_some(index))
            .collect();
        for index in waiting {
            self.cancel(index);
        }
        let mut reaped = Vec::new();
        while !self.requests.is_empty() {
            self.reap(&mut reaped);
            if reaped.is_empty() {
                self.enter(None);
            }
            for completion in reaped.drain(..) {
                if !completion.more() {
                    drop(self.finish(&completion));
                }
            }
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.drain();
    }
}

/// Whether an error of `io_uring_enter` is temporary: a signal, an expired timeout, a full
/// completion queue or a lack of kernel resources.
fn is_transient(error: &io::Error) -> bool {
    let transient = [libc::EINTR, libc::ETIME, libc::EBUSY, libc::EAGAIN, libc::ENOMEM];
    error.raw_os_error().is_some_and(|number| transient.contains(&number))
}

/// The CPUs for the kernel's workers, which run the requests that would block.
fn cpu_set(cpus: &[usize]) -> libc::cpu_set_t {
    // SAFETY: a `cpu_set_t` is an array of integers, and `CPU_SET` checks its index.
    // JUSTIFICATION: the io-uring crate takes libc's type, which has no safe constructor.
    unsafe {
        let mut set = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        set
    }
}

fn missing(what: &str) -> SetupError {
    let text = format!("the kernel lacks {what}");
    SetupError { step: "probing io_uring", error: io::Error::new(io::ErrorKind::Unsupported, text) }
}

fn user_data(index: usize) -> u64 {
    u64::try_from(index).expect("an index fits 64 bits")
}

fn index(user_data: u64) -> Option<usize> {
    if user_data == IGNORED {
        return None;
    }
    Some(usize::try_from(user_data).expect("user data comes from indexes"))
}
