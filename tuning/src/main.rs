//! Measures a machine, writes a configuration for it, sizes a Kubernetes cluster's store, and
//! checks a running cluster.
//!
//! ```text
//! probe ──► advise ◄── profile ──► check ◄── a running cluster
//!   └─────► plan ──────────────────►┘
//! ```

mod advise;
mod check;
mod output;
mod plan;
mod probe;
mod profile;
mod text;

use std::error::Error;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use ringbolt_client::sizing;
use ringbolt_connect::flags::{SettingsError, subcommands_first};
use ringbolt_connect::manual::{Shell, print_completion, print_man_page};
use ringbolt_io::error_text;
use ringbolt_io::password::hide_in_urls;

#[derive(Parser)]
#[command(
    name = "ringbolt-tuning",
    version,
    long_version = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILT_FROM_COMMIT"), ")"),
    about = "Measures a machine, advises a configuration, plans capacity and checks a cluster"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measures durable writes and socket round trips, reads the limits, and judges the disk.
    Probe(probe::Options),
    /// Writes a configuration file from a probe and a profile, with the reason for each setting.
    Advise(advise::Options),
    /// Calculates the RAM, disk, write rate and members for a Kubernetes cluster.
    Plan(plan::Options),
    /// Checks a running cluster of Ringbolt or etcd, and lists its largest and busiest prefixes.
    Check(Box<check::Options>),
    /// Prints the completion script for a shell.
    Completion {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Prints the man page in roff format.
    Man,
}

fn main() -> ExitCode {
    let words = subcommands_first(&Arguments::command(), std::env::args_os().collect());
    let arguments = match Arguments::try_parse_from(words) {
        Ok(arguments) => arguments,
        // clap's error quotes an argument that it cannot place, which may be a URL with a password.
        Err(error) if error.use_stderr() && error.to_string().contains('@') => {
            eprint!("{}", hide_in_urls(&error.to_string()));
            return ExitCode::from(2);
        }
        Err(error) => error.exit(),
    };
    let Err(error) = run(arguments.command) else { return ExitCode::SUCCESS };
    output::log(&error.to_string());
    match error.downcast_ref() {
        // clap cannot find this usage error, because a variable may give the other half.
        Some(SettingsError::HalfAKeyPair) => ExitCode::from(2),
        _ => ExitCode::FAILURE,
    }
}

fn run(command: Command) -> Result<(), Box<dyn Error>> {
    match command {
        Command::Probe(options) => probe::run(&options)?,
        Command::Advise(options) => advise::run(&options)?,
        Command::Plan(options) => plan::run(&options)?,
        Command::Check(options) => check::run(&options)?,
        Command::Completion { shell } => {
            print_completion(Arguments::command(), shell).map_err(|error| error_text(&error))?;
        }
        Command::Man => print_man_page(&Arguments::command()).map_err(|it| error_text(&it))?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringbolt_test_support::reference;

    use super::*;

    #[test]
    fn reference_is_current() {
        reference::assert_current("ringbolt-tuning.md", &reference::commands(Arguments::command()));
    }
}
