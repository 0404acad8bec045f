//! The result of a check as text.

use super::findings::{Finding, Level};
use super::survey::Survey;
use super::{MemberRow, Outcome};
use crate::text::{self, bytes, printable, wrap};

/// The members, the findings with the most urgent first, and the prefixes.
pub fn outcome(outcome: &Outcome) -> String {
    let mut out = members(&outcome.members);
    let has_several = outcome.members.len() > 1;
    for finding in &outcome.findings {
        out += &self::finding(finding, has_several);
    }
    out + &outcome.prefixes.as_ref().map(prefixes).unwrap_or_default()
}

fn members(members: &[MemberRow]) -> String {
    if members.is_empty() {
        return String::new();
    }
    let mut table = text::table(&["endpoint", "id", "role", "server", "revision", "dbSize"]);
    for member in members {
        table.add_row([
            printable(&member.endpoint),
            member.id.clone(),
            if member.is_leader { "leader" } else { "follower" }.to_owned(),
            printable(&member.server),
            member.revision.to_string(),
            bytes(member.db_size_bytes),
        ]);
    }
    format!("{table}\n")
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
    let endpoint = finding.endpoint.as_ref().filter(|_| has_several || finding.check == "endpoint");
    let place = endpoint.map(|endpoint| format!("{endpoint}: ")).unwrap_or_default();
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
