//! `ringbolt-admin changes`: the search of `revert`, for a user who only asks what has changed.

use ringbolt_connect::flags::ConnectionOptions;
use serde_json::Value;

use super::cluster::{Cluster, Failure};
use super::find::{Detail, Found, Query};
use super::scope::Scope;
use super::view::View;
use crate::cli::print;

/// The flags of `changes`.
#[derive(clap::Args)]
#[command(mut_arg("key", |flag| flag.long("cert-key")))]
pub struct Options {
    #[command(flatten)]
    scope: Scope,
    /// Show every change with all its keys, and not only the newest changes
    #[arg(long)]
    list: bool,
    /// Like --list, and also show lease renewals, events and the writes of controllers
    #[arg(long)]
    all: bool,
    /// Print the changes as one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Lists the changes that the cluster's history holds. It writes nothing.
///
/// # Errors
/// The input is refused, or the history cannot be read.
pub fn run(mut options: Options) -> Result<(), String> {
    options.scope.move_certificate_key(&mut options.connection);
    options.scope.check()?;
    let detail = match (options.all, options.list) {
        (true, _) => Detail::Routine,
        (false, true) => Detail::Complete,
        (false, false) => Detail::Newest,
    };
    let query = Query {
        scope: &options.scope,
        detail,
        shows_creations: true,
        overwrites: false,
        certificate_key: options.connection.key.as_deref(),
    };
    let cluster = Cluster::connect(options.connection.clone(), options.scope.first_key())?;
    let found = Found::in_cluster(query, &cluster)?;
    if options.json {
        return print(format!("{}\n", Value::from(found.json())));
    }
    let mut text = found.text();
    if text.is_empty() {
        let changes = if found.hides_routine { "only routine writes" } else { "no changes" };
        text = format!("The selected keys have {changes} in {}.\n", found.extent());
        if !selects_a_key(&options.scope, View::live(&cluster)?)? {
            text += "No such key exists now either; check the names and --etcd-prefix.\n";
        }
    }
    if found.hides_routine {
        text += "--all also shows lease renewals, events and the writes of controllers.\n";
    }
    if found.is_partial() {
        text += "To search further back, run `ringbolt-admin revert` with these flags, and --from \
                 with backups or a snapshot.\n";
    }
    print(text)
}

fn selects_a_key(scope: &Scope, live: View<'_>) -> Result<bool, Failure> {
    for range in scope.ranges(&[live])? {
        if live.first(&range)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
