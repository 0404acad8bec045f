//! The command line, and the man page and completions that are generated from it.

use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::ops::ControlFlow;
use std::process::ExitCode;

use clap::error::ContextKind;
use clap::{CommandFactory, Parser, Subcommand};
use ringbolt_connect::flags::{ConnectionOptions, subcommands_first};
use ringbolt_connect::manual::{Shell, completion};
use ringbolt_server::config::secret::{hide_in_urls, print_usage_error};

use crate::kine;

const NAME: &str = "ringbolt-admin";

/// Shows the health and load of a Ringbolt cluster, backs it up, and moves data from and to kine
#[derive(Parser)]
#[command(name = NAME, version, long_version = ringbolt_server::version::RELEASE_AND_COMMIT)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Tell within three seconds whether a cluster is healthy, and if not, why
    ///
    /// One endpoint is enough. The exit status is 0 if the cluster is healthy, 3 if it is degraded,
    /// 4 if it has no quorum, and 1 if nothing could be learned. A member has 2s to answer, unless
    /// you set --command-timeout.
    Status(Box<crate::status::Options>),
    /// Take, list, verify, restore and prune backups
    #[command(subcommand)]
    Backup(Box<crate::backup::Command>),
    /// List the recent edits and deletions of keys, each with the command that undoes it
    Changes(Box<crate::revert::changes::Options>),
    /// Put keys or a Kubernetes namespace back as they were, while the cluster serves
    Revert(Box<crate::revert::Options>),
    /// Show the members of a cluster, and the prefixes and clients that load them
    Top(Box<crate::top::Options>),
    /// Tell whether an etcd cluster can move to Ringbolt, what it needs there, and what changes
    ///
    /// It reads a running etcd or a snapshot, changes nothing, and prints no stored value. It is
    /// safe beside a production etcd. The exit status is 0 if the cluster is ready to move, 3 if
    /// something stands in the way, 4 if the endpoints run Ringbolt already, and 1 if the
    /// assessment has failed.
    Assess(Box<crate::assess::Options>),
    /// End a move from etcd, once every member runs Ringbolt. There is no way back afterwards
    Finish(Box<ConnectionOptions>),
    /// Make a data directory from another store
    #[command(subcommand)]
    Import(kine::Import),
    /// Write a data directory or a snapshot to another store
    #[command(subcommand)]
    Export(kine::Export),
    /// Print the completion script for a shell
    Completion {
        /// The shell to generate the script for
        shell: Shell,
    },
    /// Print the man page, as roff
    Man,
}

/// Runs the command line of this process. Exits with 2 for wrong arguments, and 1 for a failure.
/// `status`, `top` and `assess` also tell the state of the cluster by their exit status.
pub fn run() -> ExitCode {
    let arguments = match Arguments::try_parse_from(words()) {
        Ok(arguments) => arguments,
        Err(error) => {
            print_usage_error(&error);
            return ExitCode::from(exit_code(&error));
        }
    };
    run_command(arguments.command).unwrap_or_else(|error| {
        let _closed = writeln!(io::stderr(), "{NAME}: {}", hide_in_urls(&error));
        ExitCode::FAILURE
    })
}

fn run_command(command: Command) -> Result<ExitCode, String> {
    let result = match command {
        Command::Status(options) => return crate::status::run(*options),
        Command::Top(options) => return crate::top::run(*options),
        Command::Assess(options) => return crate::assess::run(*options),
        Command::Backup(command) => crate::backup::run(*command),
        Command::Changes(options) => crate::revert::changes::run(*options),
        Command::Revert(options) => crate::revert::run(*options),
        Command::Finish(connection) => crate::finish::run(*connection),
        Command::Import(kine::Import::Kine(options)) => kine::import::run(options),
        Command::Export(kine::Export::Kine(options)) => kine::export::run(options),
        Command::Completion { shell } => print(completion(Arguments::command(), shell)),
        Command::Man => man_page().map_err(|error| error.to_string()).and_then(|page| print(&page)),
    };
    result.map(|()| ExitCode::SUCCESS)
}

/// The command line of this process, with the subcommand in the second place.
pub fn words() -> Vec<OsString> {
    subcommands_first(&Arguments::command(), std::env::args_os().collect())
}

/// The exit status for an error in the command line. A wrong value of a connection flag gives 1 and
/// not 2, like a wrong value of its environment variable.
fn exit_code(error: &clap::Error) -> u8 {
    let connection = <ConnectionOptions as clap::Args>::augment_args(clap::Command::new(NAME));
    let given = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let name = given.trim_start_matches('-').split([' ', '=', '[']).next();
    let is_connection_flag = connection.get_arguments().any(|flag| flag.get_long() == name);
    match error.kind() {
        clap::error::ErrorKind::ValueValidation if is_connection_flag => 1,
        _ if error.use_stderr() => 2,
        _ => 0,
    }
}

/// Writes to standard output. A reader that has gone, such as `head`, is no error.
///
/// # Errors
/// Any other I/O error.
pub fn print(text: impl AsRef<[u8]>) -> Result<(), String> {
    print_or_stop(text).map(drop)
}

/// Like [`print`], for output in many pieces. Tells whether the reader has gone.
///
/// # Errors
/// As [`print`].
pub fn print_or_stop(text: impl AsRef<[u8]>) -> Result<ControlFlow<()>, String> {
    match io::stdout().write_all(text.as_ref()).and_then(|()| io::stdout().flush()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(format!("cannot write to standard output: {error}")),
    }
}

/// One page with a section for each command.
fn man_page() -> io::Result<Vec<u8>> {
    let mut command = Arguments::command().disable_help_subcommand(true);
    command.build();
    let (mut page, man) = (Vec::new(), clap_mangen::Man::new(command.clone()));
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    render_commands(&command, &mut page)?;
    Ok(page)
}

fn render_commands(parent: &clap::Command, page: &mut Vec<u8>) -> io::Result<()> {
    for command in parent.get_subcommands() {
        if command.has_subcommands() {
            render_commands(command, page)?;
            continue;
        }
        let title = command.get_bin_name().unwrap_or_default().trim_start_matches(NAME).trim();
        writeln!(page, ".SH {}", title.to_uppercase())?;
        let (mut sections, man) = (Vec::new(), clap_mangen::Man::new(command.clone()));
        man.render_description_section(&mut sections)?;
        man.render_options_section(&mut sections)?;
        let sections = String::from_utf8_lossy(&sections);
        for line in sections.lines().filter(|line| !line.starts_with(".SH ")) {
            writeln!(page, "{line}")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringbolt_test_support::reference;

    use super::*;

    #[test]
    fn flags_may_precede_each_subcommand() {
        let words = "a --user top --debug backup -d run run --once".split(' ').map(Into::into);
        let words = subcommands_first(&Arguments::command(), words.collect());
        assert_eq!(words.join(" ".as_ref()), "a backup run --user top --debug -d run --once");
    }

    #[test]
    fn bash_completes_below_subcommands() {
        let script = completion(Arguments::command(), Shell::Bash)
            + "COMP_WORDS=(ringbolt-admin backup run --onc) COMP_CWORD=3
               $(compgen -A function _ringbolt) ringbolt-admin --onc run; echo $COMPREPLY";
        let _alone = crate::CHILD_PROCESSES.write();
        let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
        assert_eq!(output.stdout, b"--once\n");
    }

    #[test]
    fn reference_is_current() {
        reference::assert_current("ringbolt-admin.md", &reference::commands(Arguments::command()));
    }
}
