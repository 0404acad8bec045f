//! Starts a server in isolation: the terminal's signals and this process's server settings do not
//! reach it, and it does not outlive this process.
//!
//! The parent-death signal has to be set between fork and exec, which takes unsafe code. Instead
//! this program starts itself under another name, sets the signal, and execs the server.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Signal, set_parent_process_death_signal};

/// The `argv[0]` of the launcher. The parent's process id and the server's command line follow.
const NAME: &str = "ringbolt-bench-launcher";
/// Variables with these prefixes configure a server, and could point it at real data.
const VARIABLE_PREFIXES: [&str; 3] = ["ETCD_", "RINGBOLT_", "KINE_"];

/// Returns a command that runs `binary`. The kernel kills it when the spawning thread ends.
pub fn command(binary: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).arg(std::process::id().to_string()).arg(binary);
    command.process_group(0).stdin(Stdio::null());
    for name in withheld_variables() {
        command.env_remove(name);
    }
    command
}

/// Returns the names of the environment variables that a server does not inherit.
pub fn withheld_variables() -> Vec<OsString> {
    let is_setting = |name: &OsString| {
        VARIABLE_PREFIXES
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    };
    std::env::vars_os().map(|(name, _)| name).filter(is_setting).collect()
}

/// Replaces this process with the server if it was started by [`command`]. Otherwise it returns.
pub fn exec_if_launcher() {
    let mut words = std::env::args_os();
    if words.next().is_some_and(|name| name == NAME)
        && let (Some(parent), Some(binary)) = (words.next(), words.next())
    {
        let error = match set_parent_process_death_signal(Some(Signal::KILL)) {
            Err(error) => error.into(),
            Ok(()) if parent != *parent_id().to_string() => {
                io::Error::other("its parent has ended")
            }
            Ok(()) => Command::new(&binary).args(words).exec(),
        };
        eprintln!("cannot run {}: {error}", binary.display());
        std::process::exit(1);
    }
}
