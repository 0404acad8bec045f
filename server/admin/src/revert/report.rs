//! The plan as text. It shows no value.

use comfy_table::CellAlignment;

use super::plan::{Plan, Views};
use super::policy::Action;
use crate::backup::table;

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
        text += "(leased): their clients may have removed them on purpose; --skip-leased leaves them \
                 out.\n";
    }
    text
}
