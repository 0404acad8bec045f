//! The plan and the undo command as text. Neither shows a value or a password.

use std::ffi::OsString;
use std::path::Path;

use comfy_table::CellAlignment;
use indicatif::HumanBytes;
use ringbolt_connect::file::quoted;
use ringbolt_connect::text::is_printable;

use super::cluster::Cluster;
use super::plan::{Action, Plan, Views};
use crate::backup::table;

/// The table of the plan, and what its columns mean.
pub fn plan(plan: &Plan, views: Views<'_>) -> String {
    let (wanted, now) = (views.before.unwrap_or(views.source).revision, views.live.revision);
    if plan.rows.is_empty() {
        return format!("No key matches, at revision {wanted} or now; check --prefix.\n");
    }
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
                "written by other clients, so the undo leaves them"
            }
            Action::KeepChanged => "changed since then; --overwrite resets them",
            Action::KeepNew => "created since then; --delete-new deletes them",
            Action::LeaseGone => "skipped, because their lease has ended",
            _ => continue,
        };
        text += &format!("{}: {meaning}.\n", action.name());
    }
    text
}

/// What the operator should know before `--apply`.
pub fn warnings(plan: &Plan, cluster: &Cluster) -> Vec<String> {
    let mut warnings = plan.warnings.clone();
    if plan.rows.get("persistentvolumeclaims").is_some_and(|it| it[Action::Create as usize] > 0) {
        let text = "claims come back, but a volume that was deleted with its claim does not";
        warnings.push(text.to_owned());
    }
    if let Some(free) = cluster.free_bytes().filter(|free| *free < plan.spool.bytes()) {
        warnings.push(format!(
            "the writes have {}, and the quota leaves {}, so they may raise the alarm NOSPACE; \
             first raise --quota-backend-bytes, or save a snapshot for --from and then compact",
            HumanBytes(plan.spool.bytes()),
            HumanBytes(free)
        ));
    }
    warnings
}

/// This command line with `--undo`. Without its password, the command asks for it.
pub fn undo_command(arguments: impl Iterator<Item = OsString>, revision: i64) -> String {
    let mut arguments = arguments.map(OsString::into_encoded_bytes);
    let mut words = Vec::new();
    while let Some(word) = arguments.next() {
        let equals = word.iter().position(|byte| *byte == b'=' && word.starts_with(b"--"));
        let flag = &word[..equals.unwrap_or(word.len())];
        let inline = equals.map(|at| word[at + 1..].to_vec());
        let mut value = || inline.clone().or_else(|| arguments.next()).unwrap_or_default();
        let shown = match flag {
            b"--password" | b"--auth-jwt-token" => {
                value();
                continue;
            }
            b"--user" => value().split(|byte| *byte == b':').next().map(<[u8]>::to_vec),
            _ => inline,
        };
        let shown = shown.map(|value| format!("={}", shell_word(&value)));
        words.push(shell_word(flag) + &shown.unwrap_or_default());
    }
    format!("{} --undo={revision}", words.join(" "))
}

fn shell_word(word: &[u8]) -> String {
    match str::from_utf8(word) {
        Ok("") => "''".to_owned(),
        Ok(text) if text.chars().all(is_printable) => quoted(Path::new(text)),
        _ => format!("$'{}'", word.escape_ascii()),
    }
}
