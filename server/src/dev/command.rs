//! Starts the user's command.
//!
//! A child of the supervisor prepares itself and then becomes the command. What it prepares cannot
//! be set from outside a process.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode};

use ringbolt_io::error_text;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

/// The first argument of that child. The supervisor's process id and the command follow.
pub const ROLE: &str = "dev-command";

/// etcdctl's variables that would make it use TLS on the store's socket, or find another cluster.
const CONFLICTING_VARIABLES: [&str; 7] = [
    "ETCDCTL_CACERT",
    "ETCDCTL_CERT",
    "ETCDCTL_KEY",
    "ETCDCTL_INSECURE_TRANSPORT",
    "ETCDCTL_INSECURE_SKIP_TLS_VERIFY",
    "ETCDCTL_DISCOVERY_SRV",
    "ETCDCTL_DISCOVERY_SRV_NAME",
];

/// The variables of this process that would keep a client from reaching the store.
pub fn conflicting_variables() -> Vec<&'static str> {
    CONFLICTING_VARIABLES.into_iter().filter(|name| std::env::var_os(name).is_some()).collect()
}

/// Starts `command` with the supervisor's streams and environment, and with `endpoint`. Call this
/// on the main thread, because the command gets its SIGTERM when the calling thread ends.
pub fn spawn(command: &[OsString], endpoint: &str) -> io::Result<Child> {
    let mut child = super::child(ROLE);
    child.arg(std::process::id().to_string()).args(command);
    for name in conflicting_variables() {
        child.env_remove(name);
    }
    child.env("ETCDCTL_ENDPOINTS", endpoint).spawn()
}

/// The body of the child. It returns only on a failure, with the status that a shell would give.
pub fn exec(words: &[OsString]) -> Option<ExitCode> {
    let [supervisor, program, arguments @ ..] = words else { return None };
    let supervisor = Pid::from_raw(supervisor.to_str()?.parse::<u32>().ok()?.try_into().ok()?)?;
    let _best_effort = set_parent_process_death_signal(Some(Signal::TERM));
    if getppid() != Some(supervisor) {
        super::complain("the store has ended before the command could start");
        return Some(ExitCode::FAILURE);
    }
    // mimalloc turns huge pages off when it is loaded, and the command would inherit that.
    let _best_effort = rustix::thread::disable_transparent_huge_pages(false);
    let error = Command::new(program).args(arguments).exec();
    let (code, step) = match error.kind() {
        ErrorKind::NotFound => (127, "check its name and your PATH"),
        _ => (126, "check that it is an executable file"),
    };
    super::complain(&format!("cannot run {}: {}; {step}", program.display(), error_text(&error)));
    Some(ExitCode::from(code))
}
