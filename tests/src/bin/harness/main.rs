//! `harness`: the test programs as subcommands of one binary, which is optimized and linked once.

mod compare;
mod corrupt;
mod disk;
mod hostile;
mod powercut;
mod sim;

use std::process::ExitCode;

use clap::Parser;

/// Allocation dominates the simulation's run time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs Ringbolt's whole-system tests.
#[derive(Parser)]
enum Command {
    Compare(compare::Options),
    Corrupt(corrupt::Arguments),
    Disk(disk::Options),
    Hostile(hostile::Options),
    Powercut(powercut::Options),
    Sim(sim::Arguments),
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Compare(options) => compare::main(options),
        Command::Corrupt(arguments) => corrupt::main(arguments),
        Command::Disk(options) => disk::main(&options),
        Command::Hostile(options) => hostile::main(options),
        Command::Powercut(options) => powercut::main(options),
        Command::Sim(arguments) => sim::main(arguments),
    }
}
