//! A black-box load generator: it uses only the wire protocol and does not link the engine.
//!
//! The `commands` run the `workloads`, a `load` or the fixed `measures`, on running servers or on
//! those that `server` starts. All of them send through the `driver` and the `client`, and the
//! `report` presents the results. What they write comes from `values`.

mod certificates;
mod client;
mod commands;
mod driver;
mod flags;
mod kube;
mod limits;
mod load;
mod measures;
mod probe;
mod report;
mod server;
mod stalls;
mod tail;
mod values;
mod workloads;

use std::process::ExitCode;

use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use ringbolt_connect::manual::{Shell, print_completion, print_man_page};

use commands::{compare, snapshot, soak};
use workloads::replay::record;

/// The client shares cores with the measured server, so its allocator must be cheap too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const EXAMPLES: &str = "\
Examples:
  Measure the latency of a running server at 1000 puts a second:
    ringbolt-bench put --endpoints 127.0.0.1:2379 --rate 1000 --duration 10s

  Start Ringbolt and etcd, compare them under Kubernetes traffic, and save the report:
    ringbolt-bench compare --etcd etcd --json before.json kube --nodes 500

  Compare two servers that are already running:
    ringbolt-bench compare --server old=10.0.0.1:2379 --server new=10.0.1.1:2379

  Show a saved report again, as Markdown for a colleague:
    ringbolt-bench report before.json --markdown

  Look for regressions between two saved reports:
    ringbolt-bench diff before.json after.json";

#[derive(Parser)]
#[command(
    name = "ringbolt-bench",
    version,
    long_version = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILT_FROM_COMMIT"), ")"),
    about = "Load generator and benchmark for etcd v3 servers",
    after_help = EXAMPLES
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Workload(workloads::Workload),
    /// Records a server's writes for replay, without values or names. It only reads and watches.
    Record(Box<record::Arguments>),
    /// Measures several servers in interleaved rounds, and says how they compare.
    ///
    /// It starts Ringbolt, etcd and kine on clean data, and gives each the WORKLOAD, by default
    /// kube --nodes 500. With --etcd, and without a workload, --kine, --servers, --fsync or a list
    /// of members, the fixed measures of etcd and Ringbolt run instead. To compare servers that are
    /// already running, name each with --server NAME=ENDPOINTS.
    Compare(compare::Arguments),
    /// Measures the time, memory and put latency of saving a snapshot, beside etcd, and the time to
    /// convert etcd's data directory.
    Snapshot(snapshot::Arguments),
    /// Runs Ringbolt at a steady request rate and checks errors, throughput, memory and disk use.
    Soak(soak::Arguments),
    /// Sends load to a running server and prints throughput and latency.
    Load(Box<commands::load::Arguments>),
    /// Shows a report that --json has saved, as text or in any other format.
    Report(commands::report::Arguments),
    /// Compares two reports of --json and tells regressions from noise. Exits with 1 if there is a
    /// regression, and with 3 if the reports cannot be read or have nothing in common.
    Diff(report::diff::Arguments),
    /// Prints the completion script for a shell.
    Completion {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Prints the man page in roff format.
    Man,
}

/// Returns the command line's definition. Outside `compare`, a workload has flags for its servers.
fn command() -> clap::Command {
    Arguments::command().mut_subcommands(|command| {
        if !workloads::Workload::has_subcommand(command.get_name()) {
            return command;
        }
        let about = command.get_about().cloned().unwrap_or_default();
        let command = commands::workload::Options::augment_args(command);
        // As in Go, the last of a repeated flag counts.
        command.about(about).long_about(None).args_override_self(true)
    })
}

fn parse<T: FromArgMatches>(matches: &ArgMatches) -> T {
    T::from_arg_matches(matches).unwrap_or_else(|error| error.exit())
}

fn main() -> ExitCode {
    // mimalloc has turned huge pages off, and the servers that we compare would inherit that.
    let _best_effort = rustix::thread::disable_transparent_huge_pages(false);
    server::launcher::exec_if_launcher();
    let matches = match flags::matches(&command(), std::env::args_os().collect()) {
        Ok(matches) => matches,
        // The error may quote an unexpected argument, which could be a URL with a password.
        Err(error) if error.use_stderr() && error.to_string().contains('@') => {
            eprint!("{}", report::without_url_passwords(&error.to_string()));
            return ExitCode::from(2);
        }
        Err(error) => error.exit(),
    };
    let result = match parse::<Arguments>(&matches).command {
        Command::Workload(workload) => {
            let (_, matches) = matches.subcommand().expect("a workload is a subcommand");
            let compacts = matches!(matches.try_get_one("compact"), Ok(Some(true)));
            commands::workload::run(&workload, &parse(matches), compacts)
        }
        Command::Record(arguments) => record::run(&arguments),
        Command::Compare(arguments) => compare::run(&arguments),
        Command::Snapshot(arguments) => snapshot::run(&arguments),
        Command::Soak(arguments) => soak::run(&arguments),
        Command::Report(arguments) => commands::report::run(&arguments),
        Command::Diff(arguments) => return report::diff::run(&arguments),
        Command::Completion { shell } => print_completion(command(), shell),
        Command::Man => print_man_page(&command()),
        Command::Load(arguments) => commands::load::run(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ringbolt-bench: {}", report::without_url_passwords(&error.to_string()));
            if driver::interrupted() { driver::INTERRUPTED.into() } else { ExitCode::FAILURE }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_test_support::reference;

    use super::*;

    #[test]
    fn reference_is_current() {
        reference::assert_current("ringbolt-bench.md", &reference::commands(command()));
    }
}
