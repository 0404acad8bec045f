//! `ringbolt-admin backup`: full backups and the log between them.
//!
//! `archive` is the stored form, and `coverage` says which times it reaches. To read it, `search`
//! picks a route through its objects and `replay` turns a route into a state. `history` reads for
//! `revert`. The rest are the commands.

pub mod archive;
mod choice;
mod coverage;
mod history;
mod list;
mod log;
mod prune;
mod replay;
mod restore;
mod run;
mod search;
mod source;
#[cfg(test)]
mod tests;
mod verify;

pub(crate) use choice::only_cluster;
pub(crate) use history::{ClusterBackups, Stage};
pub(crate) use replay::events_after;
pub(crate) use ringbolt_connect::quantity::time as parse_time;
pub(crate) use search::Goal;
pub(crate) use source::{ClusterChoice, Source, seconds, table, warn};

/// The commands below `backup`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Take full backups of a cluster, and ship its log between them
    Run(Box<run::Options>),
    /// Show the full backups, and the revisions and times that can be restored
    List(list::Options),
    /// List the changes of keys, with their revisions, times and users
    Log(Box<log::Options>),
    /// Restore the newest state in memory, and check its checksums and hashes
    Verify(verify::Options),
    /// Make a member's data directory from the backups
    Restore(Box<restore::Options>),
    /// Delete old backups, and what killed uploads have left
    Prune(prune::Options),
}

/// Runs a command.
///
/// # Errors
/// The message for the user.
pub fn run(command: Command) -> Result<(), String> {
    match command {
        Command::Run(options) => run::run(*options),
        Command::List(options) => list::run(&options),
        Command::Log(options) => log::run(&options),
        Command::Verify(options) => verify::run(&options),
        Command::Restore(options) => restore::run(&options),
        Command::Prune(options) => prune::run(&options),
    }
}
