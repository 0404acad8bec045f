//! Selects a shard's driver according to `--io-engine=auto|uring|epoll`.

use std::fmt;
use std::fs;
use std::rc::Rc;
use std::str::FromStr;
use std::sync::{Mutex, Once, PoisonError};
use std::thread;

use crate::driver::Driver;
use crate::epoll::Epoll;
use crate::limits::{RING_SETUP_ATTEMPTS, RING_SETUP_RETRY_INTERVAL};
use crate::system::seccomp::{self, Feature};
use crate::uring::{SetupError, Uring};

/// The I/O engine that the operator requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// io_uring if the system allows it, otherwise epoll.
    #[default]
    Auto,
    /// io_uring; fail if it is unavailable.
    Uring,
    /// epoll, with helper threads for disk I/O.
    Epoll,
}

impl Engine {
    /// The command-line spelling of each choice.
    pub const NAMES: [(&'static str, Engine); 3] =
        [("auto", Engine::Auto), ("uring", Engine::Uring), ("epoll", Engine::Epoll)];
}

impl FromStr for Engine {
    type Err = String;
    fn from_str(name: &str) -> Result<Engine, String> {
        let found = Engine::NAMES.iter().find(|(known, _)| *known == name);
        found.map(|(_, engine)| *engine).ok_or_else(|| {
            format!("unknown io engine {name:?}: it is one of auto, uring and epoll")
        })
    }
}

/// A message for the operator: why no driver could be created, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineError(String);

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for EngineError {}

/// Creates a driver for the calling thread, seeded with the shard's `seed`. Also returns a sentence
/// for the log that says which driver was chosen and why.
///
/// # Errors
/// With `Engine::Uring`, if io_uring is unavailable. Otherwise only if the process is out of file
/// descriptors or memory.
pub fn driver(choice: Engine, seed: u64) -> Result<(Rc<dyn Driver>, String), EngineError> {
    warn_without_priorities();
    if choice == Engine::Epoll {
        return epoll(seed, "epoll, as requested".to_owned());
    }
    let made = uring(seed);
    if choice == Engine::Auto {
        warn_if_mixed(made.as_ref().err().map(String::as_str));
    }
    match (made, choice) {
        (Ok(driver), Engine::Uring) => Ok((Rc::new(driver), "io_uring, as requested".to_owned())),
        (Ok(driver), _) => {
            Ok((Rc::new(driver), "io_uring: the kernel has all required features".to_owned()))
        }
        (Err(cause), Engine::Uring) => {
            Err(EngineError(format!("io_uring is refused: {cause}, or run with --io-engine=epoll")))
        }
        (Err(cause), _) => epoll(seed, format!("epoll, because io_uring is refused: {cause}")),
    }
}

/// Creates an io_uring driver. The error is the cause of the refusal, with its remedy.
fn uring(seed: u64) -> Result<Uring, String> {
    if Feature::IoUring.is_fatal() {
        return Err("a seccomp filter would kill the process for it; allow io_uring_setup, \
                    io_uring_enter, io_uring_register and membarrier in the container's or unit's \
                    seccomp profile"
            .to_owned());
    }
    retry_on_enomem(|| Uring::new(seed), || thread::sleep(RING_SETUP_RETRY_INTERVAL))
        .map_err(|failure| cause(&failure, &Environment::detect()))
}

fn warn_without_priorities() {
    static WARNING: Once = Once::new();
    if Feature::CpuPriority.is_fatal() || Feature::IoPriority.is_fatal() {
        WARNING.call_once(|| {
            tracing::warn!(
                remedy = "allow getpriority, setpriority and ioprio_set in the container's or \
                          unit's seccomp profile",
                "a seccomp filter forbids lowering the priority of background threads, so \
                 checkpoints and TLS handshakes can delay requests"
            );
        });
    }
}

/// The log names only the first shard's engine, but a limit can run out between two shards.
fn warn_if_mixed(refusal: Option<&str>) {
    static OUTCOMES: Mutex<Outcomes> = Mutex::new(Outcomes::NONE);
    let cause = OUTCOMES.lock().unwrap_or_else(PoisonError::into_inner).add(refusal);
    if let Some(cause) = cause {
        tracing::warn!(cause, "some shards use epoll, because io_uring is refused to them");
    }
}

/// What the attempts of this process to create an io_uring driver have given.
struct Outcomes {
    has_success: bool,
    first_refusal: Option<String>,
}

impl Outcomes {
    const NONE: Outcomes = Outcomes { has_success: false, first_refusal: None };

    /// Adds an attempt. Returns the refusal when there are outcomes of both kinds for the first
    /// time.
    fn add(&mut self, refusal: Option<&str>) -> Option<String> {
        if self.has_success && self.first_refusal.is_some() {
            return None;
        }
        self.has_success |= refusal.is_none();
        self.first_refusal = self.first_refusal.take().or(refusal.map(str::to_owned));
        self.first_refusal.clone().filter(|_| self.has_success)
    }
}

/// Retries on ENOMEM, which is temporary right after the previous process was killed. Without the
/// retry, a restarted member would fall back to epoll for its whole run, or fail to start.
fn retry_on_enomem<T>(
    mut attempt: impl FnMut() -> Result<T, SetupError>,
    mut pause: impl FnMut(),
) -> Result<T, SetupError> {
    for _ in 1..RING_SETUP_ATTEMPTS {
        match attempt() {
            Err(failure) if failure.error.raw_os_error() == Some(libc::ENOMEM) => pause(),
            outcome => return outcome,
        }
    }
    attempt()
}

fn epoll(seed: u64, why: String) -> Result<(Rc<dyn Driver>, String), EngineError> {
    match Epoll::new(seed) {
        Ok(driver) => Ok((Rc::new(driver), why)),
        Err(error) => {
            Err(EngineError(format!("epoll could not be set up: {}", crate::error_text(&error))))
        }
    }
}

/// System settings that can explain why io_uring is unavailable.
struct Environment {
    /// The sysctl `kernel.io_uring_disabled`, if it exists (Linux 6.6 and later).
    disabled: Option<u8>,
    /// Whether a seccomp filter is active.
    seccomp: bool,
    release: String,
}

impl Environment {
    fn detect() -> Environment {
        let disabled = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok();
        Environment {
            disabled: disabled.and_then(|text| text.trim().parse().ok()),
            seccomp: seccomp::has_filter() == Some(true),
            release: rustix::system::uname().release().to_string_lossy().into_owned(),
        }
    }

    fn is_kernel_old(&self) -> bool {
        let numbers = self.release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
        numbers.lt([6, 1])
    }
}

/// Describes the likely cause and its remedy, as a clause for a longer message.
fn cause(failure: &SetupError, environment: &Environment) -> String {
    let SetupError { step, error } = failure;
    let number = error.raw_os_error();
    let name = match number {
        Some(libc::EPERM) => "EPERM".to_owned(),
        Some(libc::ENOSYS) => "ENOSYS".to_owned(),
        Some(libc::EINVAL) => "EINVAL".to_owned(),
        Some(libc::ENOMEM) => "ENOMEM".to_owned(),
        _ => crate::error_text(error),
    };
    let release = &environment.release;
    match (number, environment.disabled) {
        (Some(libc::EPERM), Some(level)) if level > 0 => format!(
            "the sysctl kernel.io_uring_disabled is {level} ({step}: {name}); set it to 0{}",
            if level == 1 { ", or add our group to kernel.io_uring_group" } else { "" }
        ),
        (Some(libc::EPERM | libc::ENOSYS | libc::EACCES), _) if environment.seccomp => format!(
            "a seccomp filter forbids it ({step}: {name}); allow io_uring_setup, io_uring_enter \
             and io_uring_register in the container's or unit's seccomp profile"
        ),
        (Some(libc::EPERM | libc::EACCES), _) => {
            format!("a security module forbids it ({step}: {name}); allow io_uring in its policy")
        }
        (Some(libc::ENOSYS), _) => format!(
            "kernel {release} has no io_uring ({step}: {name}); run Linux 6.1 or later with \
             CONFIG_IO_URING"
        ),
        (Some(libc::ENOMEM), _) => format!(
            "no memory may be locked for it ({step}: {name}); raise the memlock limit (ulimit -l, \
             LimitMEMLOCK=)"
        ),
        (Some(libc::EINVAL) | None, _) if environment.is_kernel_old() => {
            format!("kernel {release} is too old ({step}: {name}); run Linux 6.1 or later")
        }
        (Some(libc::EINVAL) | None, _) => format!(
            "kernel {release} or a sandbox rejects a feature of Linux 6.1 ({step}: {name}); try \
             another build of the kernel"
        ),
        _ => format!("{step} failed: {name}; check the resource limits of the process"),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// The shards start concurrently, so a refusal may come before or after a success.
    #[test]
    fn a_mix_of_engines_is_reported_once() {
        let reports = |refusals: &[Option<&str>]| {
            let mut outcomes = Outcomes::NONE;
            Vec::from_iter(refusals.iter().filter_map(|refusal| outcomes.add(*refusal)))
        };
        assert!(reports(&[None, None]).is_empty() && reports(&[Some("a"), Some("a")]).is_empty());
        assert_eq!(reports(&[None, Some("a"), Some("b"), None]), ["a"]);
        assert_eq!(reports(&[Some("a"), None, None, Some("b")]), ["a"]);
    }

    /// ENOMEM is retried a bounded number of times, so that a restart right after a kill gets its
    /// ring. Any other error is returned immediately.
    #[test]
    fn only_enomem_is_retried() {
        let tried = |number: i32, refusals: u32| {
            let (mut attempts, mut pauses) = (0, 0);
            let attempt = || {
                attempts += 1;
                let error = io::Error::from_raw_os_error(number);
                let failure = SetupError { step: "io_uring_setup", error };
                if attempts > refusals { Ok(()) } else { Err(failure) }
            };
            let outcome = retry_on_enomem(attempt, || pauses += 1);
            (outcome.is_ok(), attempts, pauses)
        };
        assert_eq!(tried(libc::ENOMEM, 0), (true, 1, 0));
        assert_eq!(tried(libc::ENOMEM, 3), (true, 4, 3));
        assert_eq!(
            tried(libc::ENOMEM, u32::MAX),
            (false, RING_SETUP_ATTEMPTS, RING_SETUP_ATTEMPTS - 1)
        );
        assert_eq!(tried(libc::EPERM, 3), (false, 1, 0));
    }

    /// The message calls a kernel too old only before 6.1. Some builds of newer kernels refuse
    /// buffer rings too, and must not be called too old.
    #[test]
    fn only_a_kernel_before_6_1_is_too_old() {
        let error = io::Error::from_raw_os_error(libc::EINVAL);
        let failure = SetupError { step: "a buffer ring", error };
        for (release, is_old) in
            [("5.19.0", true), ("6.0.9", true), ("6.1-rc1", false), ("10.0.0-1-generic", false)]
        {
            let release = release.to_owned();
            let text = cause(&failure, &Environment { disabled: None, seccomp: false, release });
            assert_eq!(text.contains("too old"), is_old, "{text}");
            assert!(text.contains("(a buffer ring: EINVAL)"), "{text}");
        }
    }

    /// Each reason for unavailable io_uring gets its own message and remedy.
    #[test]
    fn each_cause_has_its_own_remedy() {
        let cause_of = |number: i32, disabled, seccomp| {
            let error = io::Error::from_raw_os_error(number);
            let environment = Environment { disabled, seccomp, release: "5.10.0-test".to_owned() };
            cause(&SetupError { step: "io_uring_setup", error }, &environment)
        };
        let sysctl = cause_of(libc::EPERM, Some(2), true);
        assert!(sysctl.contains("kernel.io_uring_disabled is 2") && sysctl.contains("set it to 0"));
        assert!(cause_of(libc::EPERM, Some(1), false).contains("kernel.io_uring_group"));
        assert!(cause_of(libc::EPERM, Some(0), true).contains("seccomp"));
        assert!(cause_of(libc::ENOSYS, None, true).contains("seccomp"));
        assert!(cause_of(libc::ENOSYS, None, false).contains("5.10.0-test has no io_uring"));
        assert!(cause_of(libc::EINVAL, None, false).contains("5.10.0-test is too old"));
        assert!(cause_of(libc::ENOMEM, Some(0), false).contains("memlock"));
        assert!(cause_of(libc::EPERM, Some(0), false).contains("security module"));
        assert_eq!("uring".parse(), Ok(Engine::Uring));
        assert!("io_uring".parse::<Engine>().is_err_and(|text| text.contains("epoll")));
    }
}
