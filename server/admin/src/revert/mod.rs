//! `ringbolt-admin revert`: puts keys back as new writes, through etcd's API alone.
//!
//! It reads all that it needs into a plan before the first write. So bad input is refused while
//! nothing has changed, and a compaction cannot take the source away from a half-done revert.
//!
//! | file | job |
//! |---|---|
//! | `cluster` | the calls, repeated on another member after a failure |
//! | `view` | the keys at one revision, page by page |
//! | `source` | the view to go back to, and whether it is this cluster's |
//! | `scope` | the key ranges that the flags select |
//! | `kubernetes` | what the keys and values of kube-apiserver mean |
//! | `namespace` | whether a namespace can come back from a revision |
//! | `plan`, `spool` | what happens to each key; where the writes wait |
//! | `order`, `apply` | which write goes first; the guarded writes |
//! | `report` | the plan and the undo command as text |

mod apply;
mod cluster;
mod kubernetes;
mod limits;
mod namespace;
mod order;
mod plan;
mod report;
mod scope;
mod source;
mod spool;
#[cfg(test)]
mod tests;
mod view;

use ringbolt_connect::flags::ConnectionOptions;

use crate::backup::warn;
use crate::cli::print;
use cluster::Cluster;
use plan::{Plan, Policy, Views};
use scope::Scope;
use source::SourceOptions;
use view::View;

/// The flags of `revert`.
#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    policy: Policy,
    /// Make the writes. Without it, only the plan is printed
    #[arg(long)]
    apply: bool,
    /// Also print each key that differs, and what happens to it
    #[arg(long)]
    list: bool,
    /// Take back what the same command has written after this revision, which it has printed
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    undo: Option<i64>,
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Prints the plan, and with `--apply` carries it out.
///
/// # Errors
/// The input is refused, the cluster has failed, or some keys were not written.
pub fn run(options: &Options) -> Result<(), String> {
    options.scope.check()?;
    let cluster = Cluster::connect(options.connection.clone(), options.scope.first_key())?;
    let before = options.undo.map(|revision| source::before_revert(&cluster, revision));
    let before = before.transpose()?;
    let stored = options.source.load(&cluster)?;
    let live = View::live(&cluster)?;
    let source = source::view(options, stored.as_ref(), live)?;
    let views = Views { source, before, live };
    let plan = Plan::make(options, &cluster, views)?;
    print(report::plan(&plan, views))?;
    for warning in report::warnings(&plan, &cluster) {
        warn(&warning);
    }
    drop(stored);
    if plan.spool.count() == 0 {
        return print("There is nothing to write.\n");
    }
    if !options.apply {
        return print("Nothing was changed. To make these writes, add --apply.\n");
    }
    for range in &plan.written_ranges {
        cluster.check_may_write(range)?;
    }
    print(match options.undo {
        None => format!(
            "To undo the writes, until the cluster is compacted:\n  {}\n",
            report::undo_command(std::env::args_os(), live.revision)
        ),
        Some(_) => format!("The state before this undo is at revision {}.\n", live.revision),
    })?;
    apply::run(&cluster, &plan)
}
