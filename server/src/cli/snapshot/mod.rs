//! `ringbolt snapshot restore|status FILE`: etcdutl's two commands, with its flags and exit codes.
//! `ringbolt snapshot save` writes such a file from a stopped store.
//!
//! ```text
//! input ─► unpack (if compressed, or a pipe) ─► digest ─► import ─► restore: a data directory
//!                                                      └► summarize ─► status: figures
//! ```

mod digest;
mod input;
mod load;
mod restore;
mod save;
mod status;
mod unpack;

use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgAction, CommandFactory, Parser, Subcommand, ValueHint};
use ringbolt_io::error_text;

pub use load::{load, load_in_memory, open_in_memory};

use crate::config::number::GoDuration;
use crate::config::secret::{hide_in_urls, print_usage_error};

/// etcdutl's exit code for a format that the command does not have.
const EXIT_BAD_FORMAT: u8 = 4;
/// etcdutl's exit code for missing, surplus or contradictory arguments.
const EXIT_BAD_ARGUMENTS: u8 = 128;

/// Restore or check a snapshot of etcd or Ringbolt, or save one from a stopped store.
#[derive(Debug, Parser)]
#[command(name = "snapshot", bin_name = "ringbolt snapshot")]
#[command(args_override_self = true, disable_help_subcommand = true)]
struct Arguments {
    #[command(subcommand)]
    action: Option<Action>,
    /// The output format of snapshot status: simple, json, table or fields.
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_hint = ValueHint::Other)]
    write_out: String,
    /// How long to wait for an etcd that has the file locked; 0 waits without end.
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s")]
    #[arg(value_parser = GoDuration::parse, value_hint = ValueHint::Other)]
    timeout: GoDuration,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Make the data directory of one member of a new cluster from a snapshot.
    #[command(override_usage = "ringbolt snapshot restore FILE [OPTIONS]")]
    Restore {
        #[command(flatten)]
        file: FileArgument,
        #[command(flatten)]
        options: Box<restore::Options>,
    },
    /// Verify a snapshot, and print its hash, revision, number of keys, size and version.
    #[command(override_usage = "ringbolt snapshot status FILE [OPTIONS]")]
    Status {
        #[command(flatten)]
        file: FileArgument,
        /// Print JSON, whatever --write-out says.
        #[arg(long)]
        json: bool,
    },
    /// Write a snapshot from the data directory of a stopped server.
    #[command(override_usage = "ringbolt snapshot save --data-dir DIR FILE [OPTIONS]")]
    Save(save::Options),
}

/// A list, because a wrong number of files has an exit code of its own.
#[derive(Debug, clap::Args)]
struct FileArgument {
    /// The snapshot or member/snap/db: plain, gzip, zip or zstd; - for standard input.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath, action = ArgAction::Append)]
    files: Vec<PathBuf>,
}

impl FileArgument {
    fn input(self, timeout: GoDuration) -> Result<input::Input, Failure> {
        let Ok([path]) = <[PathBuf; 1]>::try_from(self.files) else {
            let message = "name exactly one snapshot file, or - for standard input".to_owned();
            return Err(Failure { code: EXIT_BAD_ARGUMENTS, message });
        };
        let lock_wait = (timeout.0 != 0).then(|| timeout.to_std());
        Ok(input::Input { path, lock_wait })
    }
}

/// Why a command failed. A plain message has the exit code 1.
#[derive(Debug)]
struct Failure {
    code: u8,
    message: String,
}

impl From<String> for Failure {
    fn from(message: String) -> Failure {
        Failure { code: 1, message }
    }
}

/// The command line, for the man page and the completions.
#[must_use]
pub fn command() -> clap::Command {
    Arguments::command()
}

/// If the whole command line `arguments` calls this command, returns the position of the word
/// `snapshot`. As with etcdutl, the two global flags may come before it.
#[must_use]
pub fn position(arguments: &[String]) -> Option<usize> {
    const FLAGS: [&str; 3] = ["-w", "--write-out", "--timeout"];
    let mut at = 1;
    loop {
        let word = arguments.get(at)?.as_str();
        let has_value = word.split_once('=').is_some_and(|(flag, _)| FLAGS.contains(&flag));
        at += match word {
            "snapshot" => return Some(at),
            "-wsimple" | "-wjson" | "-wtable" | "-wfields" => 1,
            _ if has_value => 1,
            _ if FLAGS.contains(&word) => 2,
            _ => return None,
        };
    }
}

/// Runs the command. `arguments` is the whole command line, for which [`position`] gave `at`.
pub fn run(arguments: &[String], at: usize) -> ExitCode {
    let words = arguments[..at].iter().chain(&arguments[at + 1..]);
    let parsed = match Arguments::try_parse_from(words) {
        Ok(parsed) => parsed,
        Err(error) => {
            print_usage_error(&error);
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    match execute(parsed).and_then(|text| print(&text)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { code, message }) => {
            let _closed = writeln!(std::io::stderr(), "Error: {}", hide_in_urls(&message));
            ExitCode::from(code)
        }
    }
}

/// Returns the text for standard output.
fn execute(arguments: Arguments) -> Result<String, Failure> {
    let Arguments { action, write_out, timeout } = arguments;
    match action {
        None => Ok(command().render_help().to_string()),
        Some(Action::Restore { file, options }) => restore::run(&file.input(timeout)?, &options),
        Some(Action::Status { file, json }) => {
            status::run(&file.input(timeout)?, if json { "json" } else { &write_out })
        }
        Some(Action::Save(options)) => save::run(&options),
    }
}

fn print(text: &str) -> Result<(), Failure> {
    if text.is_empty() {
        return Ok(());
    }
    match writeln!(std::io::stdout(), "{}", text.trim_end_matches('\n')) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write to standard output: {}", error_text(&error)).into())
        }
        _ => Ok(()),
    }
}

fn warn(text: impl Display) {
    let _closed = writeln!(std::io::stderr(), "Warning: {}", hide_in_urls(&text.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_is_found_after_global_flags() {
        let rows = [
            ("snapshot status f", Some(1)),
            ("--write-out=table snapshot status f", Some(2)),
            ("-w json --timeout 1s snapshot status f", Some(5)),
            ("--name snapshot", None),
            ("-w snapshot", None),
            ("-wal-dir snapshot", None),
        ];
        for (line, expected) in rows {
            let words: Vec<_> = format!("ringbolt {line}").split(' ').map(str::to_owned).collect();
            assert_eq!(position(&words), expected, "{line}");
        }
        command().debug_assert();
    }
}
