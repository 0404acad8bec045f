//! `ringbolt-admin revert`: puts keys back as new writes, through etcd's API alone.
//!
//! It reads all that it needs into a plan before the first write. So bad input is refused while
//! nothing has changed, and a compaction cannot take the source away from a half-done revert.
//!
//! | file | job |
//! |---|---|
//! | `cluster` | the calls, repeated on another member after a failure |
//! | `view` | the keys at one revision, page by page |
//! | `source`, `identity` | the view to go back to; whether it is this cluster's |
//! | `find` | without a revision: the deletions and edits, each with its command |
//! | `changes` | `ringbolt-admin changes`, which only searches |
//! | `scope` | the key ranges that the flags select |
//! | `kubernetes`, `object` | what the keys and values of kube-apiserver mean |
//! | `parsed`, `json` | the parts of a value that are needed, each parsed once |
//! | `namespace` | whether a namespace can come back from a revision |
//! | `policy`, `plan`, `spool` | what happens to one key, and to all; where the writes wait |
//! | `risks`, `needs`, `dependents`, `formats`, `rights` | the checks before the first write |
//! | `order`, `apply` | which write goes first; the guarded writes |
//! | `verdict`, `named` | the exit status; whether the keys of `--key` equal their targets |
//! | `report`, `command`, `undo` | the plan as text or JSON; the commands to run next |

mod apply;
pub mod changes;
mod cluster;
mod command;
mod dependents;
mod find;
mod formats;
mod identity;
mod json;
mod kubernetes;
mod limits;
mod named;
mod namespace;
mod needs;
mod object;
mod order;
mod parsed;
mod plan;
mod policy;
mod report;
mod rights;
mod risks;
mod scope;
mod source;
mod spool;
#[cfg(test)]
mod tests;
mod undo;
mod verdict;
mod view;

use ringbolt_connect::flags::ConnectionOptions;
use ringbolt_io::password::hide_in_urls;
use serde_json::{Value, json};

use crate::backup::warn;
use crate::cli::print;
use cluster::Cluster;
use find::{Detail, Found, Query};
use plan::{Plan, Views};
use policy::{Action, Policy, Version};
use report::say;
use scope::Scope;
use source::SourceOptions;
use verdict::Verdict;
use view::View;

/// The flags of `revert`.
#[derive(clap::Args)]
#[command(mut_arg("key", |flag| flag.long("cert-key")))]
pub struct Options {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    policy: Policy,
    /// Make the writes. Without it, only the plan is printed
    #[arg(long)]
    apply: bool,
    /// Also print each key that differs, and what happens to it. Without a revision to go back to,
    /// list every change
    #[arg(long)]
    list: bool,
    /// Print the changes or the plan as JSON, and all text to standard error
    #[arg(long)]
    json: bool,
    /// Apply a plan even if it may exceed the quota, delete a volume, write an ownerless object,
    /// or in an undo delete what others have written since
    #[arg(long)]
    force: bool,
    /// Undo an applied revert. Repeat its command line, and add the value that it has printed
    #[arg(long, value_name = "POINT")]
    undo: Option<String>,
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    connection: ConnectionOptions,
}

impl Options {
    /// What the revert does to a selected key.
    fn action(&self, wanted: Version<'_>, live: Version<'_>) -> Action {
        self.policy.action(&self.scope, wanted, live)
    }

    fn query(&self) -> Query<'_> {
        Query {
            scope: &self.scope,
            detail: if self.list { Detail::Complete } else { Detail::Newest },
            shows_creations: self.policy.delete_new,
            overwrites: self.policy.overwrite || self.policy.delete_new,
            certificate_key: self.connection.key.as_deref(),
        }
    }
}

/// Lists the recent changes, or prints the plan and with `--apply` carries it out.
///
/// # Errors
/// The input is refused, the cluster has failed, no revision was given, or [`Verdict`] fails.
pub fn run(mut options: Options) -> Result<(), String> {
    options.scope.move_certificate_key(&mut options.connection);
    let mut output = json!({});
    let result = revert(&options, &mut output);
    if options.json {
        output["error"] = json!(result.as_ref().err().map(|it| hide_in_urls(it)));
        print(format!("{output}\n"))?;
    }
    result
}

/// Adds to `output` what `--json` prints.
fn revert(options: &Options, output: &mut Value) -> Result<(), String> {
    options.scope.check()?;
    let cluster = Cluster::connect(options.connection.clone(), options.scope.first_key())?;
    let before = options.undo.as_ref().map(|point| undo::view(&cluster, point)).transpose()?;
    let (stored, found) = options.source.load(options.query(), &cluster)?;
    let live = View::live(&cluster)?;
    let found = found.filter(|it| {
        stored.is_none() || (before.is_none() && (it.has_primary() || it.has_edits()))
    });
    if let Some(found) = &found {
        found.json().into_iter().for_each(|(field, value)| output[field] = value);
        say(options, found.text())?;
        if stored.is_none() {
            namespace::unfinished(&options.scope, live)?.iter().for_each(|text| warn(text));
            return Err(found.conclusion());
        }
        say(options, "\nNo revision was given, so the snapshot's newest one is used.\n")?;
    }
    let source = source::view(options, stored.as_ref().map(|it| &it.mvcc), live)?;
    let views = Views { source, before, live };
    let doubt = match stored.as_ref().filter(|_| !options.source.allow_other_cluster) {
        Some(stored) => identity::check_keys(stored, &options.scope, views, &cluster)?,
        None => None,
    };
    let has_edits = found.as_ref().is_some_and(Found::has_edits);
    let older_deletion =
        found.map_or(Ok(None), |it| verdict::older_deletion(options, views, &it))?;
    let plan = Plan::make(options, &cluster, views).map_err(|cause| match &older_deletion {
        Some(text) => format!("{cause}\n{text}"),
        None => cause,
    })?;
    let verdict = Verdict::of_plan(options, &plan, doubt, older_deletion);
    output["plan"] = report::json(&plan, views, &verdict);
    say(options, report::plan(&plan, views))?;
    plan.warnings.iter().for_each(|warning| warn(warning));
    plan.risks.iter().for_each(|risk| warn(&format!("risk: {risk}")));
    if has_edits && plan.spool.count() == 0 {
        warn("the snapshot is from after the listed edits; to undo one, run its command");
    }
    let line = command::again(options, source);
    drop(stored);
    if !plan.needs.flags.is_empty() {
        let flags = plan.needs.flags.join(" ");
        say(options, format!("To add what is missing:\n  {line} {flags}\n"))?;
    }
    let mut tally = None;
    if options.apply && !verdict.is_refused && plan.spool.count() > 0 {
        rights::check(&plan, &cluster)?;
        let revision = live.revision;
        if options.undo.is_none() {
            let undo = format!("{line} --undo={}", undo::point(&cluster, revision));
            let text = format!("To undo the writes, until the cluster is compacted:\n  {undo}\n");
            say(options, text)?;
            output["undo"] = undo.into();
        } else {
            say(options, format!("The state before this undo is at revision {revision}.\n"))?;
        }
        tally = Some(apply::run(&cluster, &plan)?);
    }
    verdict.conclude(options, &cluster, &plan, tally)
}
