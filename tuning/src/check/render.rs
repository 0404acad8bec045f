//! The result of a check as text.

use ringbolt_health::text::{members, verdict as verdict_text};
use ringbolt_health::{Verdict, View};

use super::findings::{Finding, Level};
use super::survey::Survey;
use crate::text::{self, bytes, wrap};

/// The verdict, the members, the findings, and the prefixes. Unless `shows_all` is set, one line
/// stands for all checks that have passed.
pub fn outcome(
    view: &View,
    verdict: &Verdict,
    findings: &[Finding],
    survey: Option<&Survey>,
    shows_all: bool,
) -> String {
    let mut out = verdict_text(verdict);
    if !view.members.is_empty() {
        out += &format!("\n{}\n", members(view, verdict));
    }
    let passed = findings.iter().filter(|finding| finding.level == Level::Ok).count();
    for finding in findings.iter().filter(|it| shows_all || it.level != Level::Ok) {
        out += &self::finding(finding, view.members.len() > 1);
    }
    if passed > 0 && !shows_all {
        out += &format!("{:8}{passed} checks have passed. To see them, add --all.\n", "ok");
    }
    out + &survey.map(prefixes).unwrap_or_default()
}

fn finding(finding: &Finding, has_several: bool) -> String {
    let level = match finding.level {
        Level::Problem => "PROBLEM",
        Level::Warning => "warning",
        Level::Note => "note",
        Level::Ok => "ok",
    };
    let label = format!("{level:8}{:11}", finding.check);
    let indent = " ".repeat(label.len());
    let member = finding.member.as_ref().filter(|_| has_several);
    let place = member.map(|name| format!("{name}: ")).unwrap_or_default();
    let next =
        finding.next_step.as_ref().map(|next| wrap(&format!("Next: {next}"), &indent, &indent));
    wrap(&format!("{place}{}", finding.cause), &label, &indent) + &next.unwrap_or_default()
}

fn prefixes(survey: &Survey) -> String {
    let Survey { keys_read, keys, revision, prefixes, .. } = survey;
    let mut out = format!("\nkeys: {keys_read} of {keys} read at revision {revision}");
    out += &format!("; prefixes: {} of {prefixes} shown", survey.top.len());
    out +=
        &survey.watched_s.map(|it| format!("; writes: counted for {it:.1} s")).unwrap_or_default();
    let mut table = text::table(&["prefix", "keys", "bytes", "versions", "writes/s"]);
    for row in &survey.top {
        table.add_row([
            row.prefix.clone(),
            row.keys.to_string(),
            format!("{}{}", if row.is_estimate { "about " } else { "" }, bytes(row.bytes)),
            row.versions.to_string(),
            row.writes_per_s.map(|rate| format!("{rate:.1}")).unwrap_or_default(),
        ]);
    }
    if survey.top.is_empty() { out + "\n" } else { format!("{out}\n{table}\n") }
}
