//! `ringbolt dev`: a throw-away store, alone or for the duration of a command.
//!
//! ```text
//! ringbolt dev ─┬─► ringbolt dev-store      the server, in a session of its own
//!               └─► ringbolt dev-command    becomes the user's command
//! ```
//! The first process only supervises the other two. So the command inherits nothing of the server:
//! no descriptors, limits, CPU affinity or signal handlers. Neither a terminal's Ctrl-C nor a
//! signal to the process group reaches the store, which therefore serves while the command cleans
//! up. If the supervisor is killed, the store removes its files and ends, and the kernel sends
//! SIGTERM to the command.
//!
//! `ringbolt dev reset` is a separate process, which asks the store to restore its `baseline`.

mod baseline;
mod command;
mod directories;
mod limits;
mod reset;
mod store;
mod supervisor;

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use ringbolt_connect::text::printable;

use crate::cli::{self, dev::Options};
use crate::config::Personality;

/// Runs `ringbolt dev` or one of its two children, if `words` are the command line of one.
#[must_use]
pub fn run(words: &[OsString]) -> Option<ExitCode> {
    let [program, role, rest @ ..] = words else { return None };
    if Personality::of(&program.to_string_lossy()) == Personality::Etcd {
        return None;
    }
    match role.to_str()? {
        "dev" => Some(with_options(rest, supervisor::run)),
        "help" if rest.first()? == "dev" => Some(print_help()),
        store::ROLE => Some(with_options(rest, store::run)),
        command::ROLE => command::exec(rest),
        _ => None,
    }
}

fn with_options(words: &[OsString], run: fn(&Options) -> ExitCode) -> ExitCode {
    match cli::dev::parse(words) {
        Ok(options) if options.wants_help => print_help(),
        Ok(Options { reset: Some(reset), .. }) => reset::run(reset.endpoint.as_deref()),
        Ok(options) => run(&options),
        Err(error) => {
            complain(&error);
            ExitCode::from(2)
        }
    }
}

fn print_help() -> ExitCode {
    let _closed = std::io::stdout().write_all(cli::dev::HELP.as_bytes());
    ExitCode::SUCCESS
}

/// Prints an error. Standard error may be a terminal that has closed, so this cannot fail.
fn complain(error: &str) {
    let line = format!("ringbolt dev: {}\n", printable(error));
    let _closed = std::io::stderr().write_all(line.as_bytes());
}

/// The command that starts this program again, as the child `role`.
fn child(role: &str) -> Command {
    // Without /proc, only the name under which the program was started is known.
    let as_started = || std::env::args_os().next().unwrap_or_default().into();
    let mut command = Command::new(std::env::current_exe().unwrap_or_else(|_| as_started()));
    command.arg0("ringbolt").arg(role);
    command
}
