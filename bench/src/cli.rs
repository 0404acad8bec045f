//! The command line of `ringbolt-bench`.

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use ringbolt_connect::manual::{Shell, print_completion, print_man_page};

use crate::commands::{self, compare};
use crate::workloads::replay::record;
use crate::{driver, flags, report, server, workloads};

/// The flags of the fixed measures, which `compare` refuses with a pointer to their program.
const MEASURES_FLAGS: &str =
    "--only --values --seconds --keys --leases --revisions --connections --store-megabytes";

const EXAMPLES: &str = "\
Examples:
  Measure the latency of a running server at 1000 puts a second:
    ringbolt-bench put --endpoints 127.0.0.1:2379 --rate 1000 --duration 10s

  Start Ringbolt and etcd, and compare them within a minute:
    ringbolt-bench compare --etcd etcd

  Compare them for longer under the traffic of 500 Kubernetes nodes, and save the report:
    ringbolt-bench compare --etcd etcd --json before.json kube --nodes 500

  Compare two servers that are already running:
    ringbolt-bench compare --server old=10.0.0.1:2379 --server new=10.0.1.1:2379

  Fail a CI job if a new build is slower than the old one, or has a p99 above 5 ms:
    ringbolt-bench compare --strict --earlier old/ringbolt --ringbolt new/ringbolt --max-p99 5ms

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
    /// It starts Ringbolt, etcd and kine on clean data, and gives each the WORKLOAD. The default is
    /// a few seconds of Kubernetes traffic, so "compare --etcd etcd" ends within a minute. To
    /// compare servers that are already running, name each with --server NAME=ENDPOINTS.
    Compare(compare::Arguments),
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
pub fn command() -> clap::Command {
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

/// Runs `ringbolt-bench`.
pub fn main() -> ExitCode {
    prepare_process();
    let words: Vec<OsString> = std::env::args_os().collect();
    let matches = match flags::matches(&command(), words.clone()) {
        Ok(matches) => matches,
        Err(error) => {
            let text = match why_removed(&error, &words).or_else(|| misplaced(&error, &words)) {
                Some(reason) => format!("error: {reason}\n"),
                // The error may quote an unexpected argument, which could be a URL with a password.
                None if error.use_stderr() && error.to_string().contains('@') => error.to_string(),
                None => error.exit(),
            };
            eprint!("{}", report::without_url_passwords(&text));
            return ExitCode::from(2);
        }
    };
    let result = match parse::<Arguments>(&matches).command {
        Command::Workload(workload) => {
            let (_, matches) = matches.subcommand().expect("a workload is a subcommand");
            let compacts = matches!(matches.try_get_one("compact"), Ok(Some(true)));
            commands::workload::run(&workload, &parse(matches), compacts)
        }
        Command::Record(arguments) => record::run(&arguments),
        Command::Compare(arguments) => match compare::run(&arguments) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        Command::Report(arguments) => commands::report::run(&arguments),
        Command::Diff(arguments) => return report::diff::run(&arguments),
        Command::Completion { shell } => print_completion(command(), shell),
        Command::Man => print_man_page(&command()),
        Command::Load(arguments) => commands::load::run(&arguments),
    };
    exit_code("ringbolt-bench", result)
}

/// Names the next step if `error` is about a command or a flag that release 0.5.0 had.
fn why_removed(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let unknown = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg));
    let Some(ContextValue::String(word)) = unknown else { return None };
    let is_compare = words.iter().any(|word| word == "compare");
    let command = match word.as_str() {
        "--ours" if is_compare => return Some("--ours is called --ringbolt".to_owned()),
        "--auth" | "--kubernetes-seconds" | "--store-seconds" | "--join-megabytes"
            if is_compare =>
        {
            return Some(format!("{word} was removed together with its measure, so leave it out"));
        }
        "soak" => "soak",
        "snapshot" => "compare --only snapshot",
        "--trials" if is_compare => "compare --only failover --rounds TRIALS",
        flag if is_compare && MEASURES_FLAGS.split(' ').any(|it| it == flag) => "compare --help",
        _ => return None,
    };
    Some(format!(
        "{word} belongs to the project's own measures, which are not installed. In a checkout of \
         Ringbolt, run:\n  ./x measures {command}"
    ))
}

/// Names the next step if `error` is about a flag that belongs to `compare` or to its workload.
fn misplaced(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let flag = error.get(ContextKind::InvalidArg)?.to_string();
    let name = flag.strip_prefix("--").filter(|_| error.kind() == ErrorKind::UnknownArgument)?;
    let has_flag = |it: &&clap::Command| it.get_arguments().any(|it| it.get_long() == Some(name));
    let is_typed = |it: &clap::Command| words.iter().any(|word| word == it.get_name());
    let command = command();
    let compare = command.find_subcommand("compare")?;
    let typed = compare.get_subcommands().find(|workload| is_typed(workload));
    if !is_typed(compare) {
        let workload = typed.filter(|_| has_flag(&compare))?.get_name();
        return Some(format!(
            "{flag} is a flag of compare. For a running server, use:\n  ringbolt-bench compare \
             --server NAME=ENDPOINTS {workload} ..."
        ));
    }
    if has_flag(&compare) {
        return Some(format!("{flag} needs a value"));
    }
    let owner = typed.map_or_else(|| compare.get_subcommands().find(has_flag), Some);
    let workload = owner.filter(has_flag)?.get_name();
    Some(format!(
        "{flag} is a flag of a workload, and goes after its name:\n  ringbolt-bench compare ... \
         {workload} {flag} ..."
    ))
}

/// What a program that starts servers must do first.
pub fn prepare_process() {
    // mimalloc has turned huge pages off, and the servers that we compare would inherit that.
    let _best_effort = rustix::thread::disable_transparent_huge_pages(false);
    server::launcher::exec_if_launcher();
}

/// Prints the error of a command, if it has failed, and returns its exit code.
pub fn exit_code(program: &str, result: io::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{program}: {}", report::without_url_passwords(&error.to_string()));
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

    #[test]
    fn a_flag_in_the_wrong_place_is_shown_in_the_right_one() {
        let advice = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
            let error = flags::matches(&command(), words.clone()).expect_err("refused");
            Some(misplaced(&error, &words)?.split_once("bench compare ")?.1.to_owned())
        };
        for (line, expected) in [
            ("b compare --etcd e --nodes 5", Some("... kube --nodes ...")),
            ("b compare --duration=1s range k", Some("... range --duration ...")),
            ("b put --max-p99 5ms", Some("--server NAME=ENDPOINTS put ...")),
            ("b compare put --nodes 5", None),
            ("b put --other", None),
        ] {
            assert_eq!(advice(line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn what_has_left_the_program_names_its_new_place() {
        let reason = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
            why_removed(&flags::matches(&command(), words.clone()).expect_err("refused"), &words)
        };
        for (line, end) in [
            ("b soak --minutes 1", "./x measures soak"),
            ("b snapshot --etcd etcd", "./x measures compare --only snapshot"),
            ("b compare --etcd etcd --only=event", "./x measures compare --help"),
            ("b compare --ours x", "--ringbolt"),
            ("b compare --trials 5", "./x measures compare --only failover --rounds TRIALS"),
            ("b compare --auth", "leave it out"),
        ] {
            assert!(reason(line).is_some_and(|text| text.ends_with(end)), "{line}");
        }
        assert_eq!(["b put --only x", "b compare --other"].map(reason), [None, None]);
    }
}
