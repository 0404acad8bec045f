//! Measures a machine's durable write latency at several queue depths and its Unix socket round
//! trip, through the same I/O layer as the server.
//!
//! ```text
//! ringbolt-tuning probe [--directory DIR] [--io-engine auto|uring|epoll]
//! ```

mod probe;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;
use ringbolt_io::select::{Engine, driver};
use ringbolt_io::{Executor, error_text};

#[derive(Parser)]
#[command(
    name = "ringbolt-tuning",
    version,
    about = "Measures the disk and socket latency of a machine"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measures durable 4 KiB writes at several queue depths, and Unix socket round trips.
    Probe {
        /// Directory on the disk to measure. A temporary file and a socket are created in it.
        #[arg(long, default_value = ".")]
        directory: PathBuf,
        /// I/O engine: auto, uring or epoll.
        #[arg(long, default_value = "auto")]
        io_engine: String,
    },
    /// Prints the completion script for a shell.
    Completion {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Prints the man page in roff format.
    Man,
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Command::Probe { directory, io_engine } => probe(directory, &io_engine),
        Command::Completion { shell } => {
            print_completion(shell).map_err(|error| error_text(&error))
        }
        Command::Man => print_man_page().map_err(|error| error_text(&error)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ringbolt-tuning: {error}");
            ExitCode::FAILURE
        }
    }
}

fn probe(directory: PathBuf, io_engine: &str) -> Result<(), String> {
    let engine: Engine = io_engine.parse()?;
    let (driver, why) = driver(engine, 1).map_err(|error| error.to_string())?;
    println!("{why}");
    let executor = Executor::new(driver);
    let io = executor.io();
    executor.run(async move {
        let shown = directory.display().to_string();
        let table = probe::table(&io, &directory).await;
        table
            .map(|table| println!("{table}"))
            .map_err(|error| format!("{shown}: {}", error_text(&error)))
    })
}

fn print_completion(shell: Shell) -> std::io::Result<()> {
    // The generator panics on a write error, so it writes to a buffer.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), env!("CARGO_PKG_NAME"), &mut script);
    // In the bash script, clap_complete 4.6 spells a hyphenated program name inconsistently, which
    // breaks the completion of subcommand options.
    let script = String::from_utf8_lossy(&script).replace("ringbolt__subcmd__", "ringbolt__");
    std::io::stdout().write_all(script.as_bytes())
}

/// Prints a single man page with a section for each subcommand.
fn print_man_page() -> std::io::Result<()> {
    let out = &mut std::io::stdout();
    let page = Man::new(Arguments::command());
    page.render_title(out)?;
    page.render_name_section(out)?;
    page.render_synopsis_section(out)?;
    for command in Arguments::command().get_subcommands() {
        let (part, mut roff) = (Man::new(command.clone().disable_help_flag(true)), Vec::new());
        part.render_description_section(&mut roff)?;
        part.render_options_section(&mut roff)?;
        let heading = format!(".SH COMMAND {}", command.get_name());
        let roff = String::from_utf8_lossy(&roff).replace(".SH DESCRIPTION", &heading);
        out.write_all(roff.replace(".SH OPTIONS\n", "").as_bytes())?;
    }
    out.write_all(b".SH SEE ALSO\n.BR ringbolt (1)\n")
}
