//! The `report` command: shows a saved report again, in any format.

use std::io;
use std::path::PathBuf;

use crate::report::{self, saved};

/// The options of `report`.
#[derive(clap::Args)]
#[group(id = "saved")]
pub struct Arguments {
    /// A report that --json has written.
    #[arg(value_name = "REPORT.json")]
    file: PathBuf,
    #[command(flatten)]
    report: report::Options,
}

/// Prints the report and writes its files. It succeeds even if the saved run had failed.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    let document = saved::read(&arguments.file).map_err(io::Error::other)?;
    arguments.report.check()?;
    report::check_input(&arguments.file, arguments.report.paths())?;
    arguments.report.show(&document)
}
