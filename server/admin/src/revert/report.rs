//! The plan as text or JSON. It shows no value.

use std::io::Write;

use comfy_table::CellAlignment;
use serde_json::{Value, json};

use super::Options;
use super::plan::{Plan, Views};
use super::policy::Action;
use crate::backup::table;
use crate::cli::print;
use crate::text::key_text;

/// Prints text for people. With `--json` it goes to standard error.
pub fn say(options: &Options, text: impl AsRef<[u8]>) -> Result<(), String> {
    if !options.json {
        return print(text);
    }
    let _closed = std::io::stderr().write_all(text.as_ref());
    Ok(())
}

/// Prints the line of `--list` for a key.
pub fn key(options: &Options, key: &[u8], action: Action) -> Result<(), String> {
    let (key, action) = (key_text(key), action.name());
    print(if options.json {
        format!("{}\n", json!({"action": action, "key": key}))
    } else {
        format!("{action:<12}  {key}\n")
    })
}

/// The plan for programs.
pub fn json(plan: &Plan, views: Views<'_>) -> Value {
    let named =
        |counts: [u64; _]| Value::from_iter(Action::ALL.map(Action::name).into_iter().zip(counts));
    json!({
        "revision": views.live.revision,
        "to_revision": views.before.unwrap_or(views.source).revision,
        "resources": Value::from_iter(plan.rows.iter().map(|(row, counts)| (row, named(*counts)))),
        "total": named(Action::ALL.map(|action| plan.total(action))),
        "leased_writes": plan.leased_writes,
        "warnings": plan.warnings,
        "risks": plan.risks,
        "missing_flags": plan.needs.flags,
    })
}

/// The table of the plan, and what its columns mean.
pub fn plan(plan: &Plan, views: Views<'_>) -> String {
    let (wanted, now) = (views.before.unwrap_or(views.source).revision, views.live.revision);
    let is_shown = |action: &Action| action.is_write() || plan.total(*action) > 0;
    let shown = Vec::from_iter(Action::ALL.into_iter().filter(is_shown));
    let header = ["resource"].into_iter().chain(shown.iter().map(|action| action.name()));
    let mut table = table(&Vec::from_iter(header));
    let totals = ("total".to_owned(), Action::ALL.map(|action| plan.total(action)));
    for (name, counts) in plan.rows.clone().into_iter().chain([totals]) {
        let counts = shown.iter().map(|action| counts[*action as usize].to_string());
        table.add_row([name].into_iter().chain(counts));
    }
    table.column_iter_mut().skip(1).for_each(|it| it.set_cell_alignment(CellAlignment::Right));
    let mut text = format!("The plan to go from revision {now} back to {wanted}:\n{table}\n");
    for action in shown {
        let meaning = match action {
            Action::KeepChanged | Action::KeepNew if views.before.is_some() => {
                "not written by this revert, so the undo leaves them"
            }
            Action::KeepChanged => "changed since then; --overwrite resets them",
            Action::KeepNew => "created since then; --delete-new deletes them",
            Action::LeaseGone => "skipped, because their lease has ended",
            Action::Lock => "keys of locks and elections, which are never written",
            _ => continue,
        };
        text += &format!("{}: {meaning}.\n", action.name());
    }
    if plan.leased_writes > 0 && views.before.is_none() {
        text += "(leased): their clients may have removed them on purpose; --skip-leased leaves \
                 them out.\n";
    }
    text
}
