//! The plan as text or JSON. It shows no value.

use std::io::Write;

use comfy_table::CellAlignment;
use serde_json::{Value, json};

use super::Options;
use super::apply::Tally;
use super::plan::{Plan, Views};
use super::policy::Action;
use super::verdict::Verdict;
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
pub fn json(plan: &Plan, views: Views<'_>, verdict: &Verdict) -> Value {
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
        "failures": verdict.failures,
    })
}

/// The table of the plan.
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
    format!("The plan to go from revision {now} back to {wanted}:\n{table}\n")
}

/// The last lines, which say what was written and count the keys that were kept.
pub fn summary(options: &Options, plan: &Plan, tally: Option<Tally>, is_refused: bool) -> String {
    let total = plan.spool.count();
    let mut text = match tally {
        Some(Tally { written, lease_gone, replaced, .. }) => {
            let mut text = format!("Made {written} of {total} writes.\n");
            if lease_gone > 0 {
                text += &format!("Skipped {}, whose lease has just ended.\n", keys(lease_gone));
            }
            if replaced > 0 {
                text += &format!("Skipped {}, which a controller wrote first.\n", keys(replaced));
            }
            text
        }
        None if total == 0 => "There is nothing to write.\n".to_owned(),
        None if is_refused => "Nothing was changed.\n".to_owned(),
        None => "Nothing was changed. To make these writes, add --apply.\n".to_owned(),
    };
    let verb = if options.apply && !is_refused { "Kept" } else { "The plan keeps" };
    for action in Action::ALL {
        if let (count @ 1.., Some(reason)) =
            (plan.total(action), action.reason(options.undo.is_some()))
        {
            text += &format!("{verb} {} {reason}.\n", keys(count));
        }
    }
    text
}

/// A number of keys, such as "1 key".
pub fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
