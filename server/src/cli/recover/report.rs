//! Words a `LossReport` for the operator.

use ringbolt_engine::store::LossReport;
use ringbolt_engine::wal::OpenError;

/// Describes a WAL that opens only without its last write.
pub(in crate::cli) const DOUBTED_WRITE: &str =
    "the last write in the WAL is torn or damaged, and may have been acknowledged";

/// Describes the damage, without the advice that a failed start adds.
pub(in crate::cli) fn damage(error: &OpenError) -> String {
    match error {
        OpenError::Corrupt(corruption) => format!("wal {corruption}"),
        OpenError::Missing(wal) => {
            format!("{}: the manifest (the file mark) is missing", wal.display())
        }
        other => other.to_string(),
    }
}

/// What is kept and what is lost, one line for each fact.
pub(in crate::cli) fn loss(report: &LossReport) -> String {
    let LossReport { revision, keys, writes, unreadable, other_changes, .. } = *report;
    let mut lines = vec![format!("kept  everything up to revision {revision} ({keys} keys)")];
    let most = writes + unreadable;
    if most > 0 {
        let (first, last) = (revision.next(), revision.0.saturating_add_unsigned(most));
        lines.push(format!(
            "lost  up to {most} writes, revisions {first} to at most {last} ({writes} intact, \
             {unreadable} unreadable)"
        ));
    }
    if other_changes > 0 {
        lines.push(format!(
            "lost  {other_changes} lease grants, compactions and changes to users or members"
        ));
    }
    if report.is_end_missing {
        lines.push("lost  an unknown number of writes at the unreadable end of the WAL".to_owned());
    } else if lines.len() == 1 {
        lines.push("lost  no write that the WAL has a trace of".to_owned());
    }
    if report.is_manifest_lost && !report.is_end_missing {
        let doubt = "any number of later writes may be lost without a trace";
        lines.push(format!("The manifest is lost, so if a segment was cut or removed, {doubt}."));
    }
    if report.has_peers {
        let advice = "while a quorum of its peers is intact, a start repairs it without any loss";
        lines.push(format!("This member is in a cluster: {advice}."));
    }
    lines.join("\n")
}
