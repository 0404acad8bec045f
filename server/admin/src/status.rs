//! `ringbolt-admin status`: a verdict on a cluster, and one line for each member.

use std::process::ExitCode;

use ringbolt_connect::flags::ConnectionOptions;
use ringbolt_health::{Member, Observer, PATIENCE_DEFAULT, Verdict, View, text};
use serde_json::{Value, json};

use crate::cli::print;
use crate::client::{settings, warn_of_flags};

/// The flags of `status`.
#[derive(clap::Args)]
pub struct Options {
    /// Print the verdict and the members as one line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Runs the command, and returns the exit status of the verdict.
///
/// # Errors
/// An option is invalid, or a TLS file cannot be used.
pub fn run(options: Options) -> Result<ExitCode, String> {
    let mut observer = Observer::new(settings(options.connection)?, PATIENCE_DEFAULT)?;
    warn_of_flags(observer.settings());
    let view = observer.first_look();
    let verdict = Verdict::of(&view);
    if options.json {
        print(format!("{}\n", as_json(&view, &verdict)))?;
    } else if view.members.is_empty() {
        print(text::verdict(&verdict))?;
    } else {
        print(format!("{}\n{}", text::verdict(&verdict), text::members(&view, &verdict)))?;
    }
    Ok(ExitCode::from(verdict.state.exit_code()))
}

fn as_json(view: &View, verdict: &Verdict) -> Value {
    let member = |it: &Member| {
        json!({
            "id": format!("{:x}", it.id),
            "name": it.name,
            "endpoint": it.endpoint,
            "role": it.role(),
            "server": it.server(),
            "state": verdict.state_of(it),
            "lag": it.lag,
            "process_resident_bytes": it.resident_bytes(),
            "db_size_bytes": it.db_size_bytes(),
            "error": it.error,
        })
    };
    json!({"verdict": verdict, "members": Vec::from_iter(view.members.iter().map(member))})
}
