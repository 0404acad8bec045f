//! The project's own measurements. This program is not installed.
//!
//! `compare` runs the rows of the `table` on etcd and Ringbolt, through the runner of
//! `ringbolt-bench`. The `measures` are the functions of those rows, and `results` checks their
//! figures against the `targets`. `soak` runs Ringbolt alone, for hours.

mod compare;
mod fill;
mod interrupt;
mod limits;
mod measures;
mod member;
mod options;
mod results;
mod soak;
mod table;
mod targets;

use std::process::ExitCode;

use clap::Parser;

/// The client shares cores with the measured server, so its allocator must be cheap too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "ringbolt-measures", version, about = "Ringbolt's own measures and soak test")]
enum Command {
    /// Runs fixed measures on etcd and Ringbolt, and checks them against Ringbolt's targets.
    #[command(after_help = table::help())]
    Compare(Box<options::Options>),
    /// Runs Ringbolt at a steady request rate and checks errors, throughput, memory and disk use.
    Soak(soak::Arguments),
}

fn main() -> ExitCode {
    ringbolt_bench::prepare_process();
    let result = match Command::parse() {
        Command::Compare(options) => compare::run(&options),
        Command::Soak(arguments) => soak::run(&arguments),
    };
    ringbolt_bench::exit_code("ringbolt-measures", result)
}
