//! The `compare` command.

mod options;

use std::io;

pub use options::{CompareArguments, CompareArguments as Arguments, Members};

use crate::{cluster, compare, security};

/// Runs the comparison that the options select.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    match arguments.members {
        _ if arguments.tls || arguments.auth => security::run(arguments),
        Members::One => compare::run(arguments),
        Members::Three => cluster::run(arguments),
    }
}
