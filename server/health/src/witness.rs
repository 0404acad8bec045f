//! The verdict that a member reaches from its own metrics, which its status page displays.
//!
//! The text of `/metrics` is the only input, so the page cannot tell more than that text does.
//! Performs no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringbolt_connect::text::printable;
use ringbolt_connect::url::{Scheme, Url};
use serde_json::{Value, json};

use crate::metrics::Metrics;
use crate::text::{advice, shortened};
use crate::view::{Answers, Member, Presence, View};
use crate::{Cause, Severity, Verdict};

/// A longer name of a member loses its middle.
const NAME_LENGTH_MAX: usize = 64;
/// Unicode's marks that isolate the direction of a text.
const NAME_START: char = '\u{2068}';
const NAME_END: char = '\u{2069}';

/// Judges a cluster from within one member. It remembers the scrapes of the last seconds, which
/// show whether a connected peer has gone silent.
pub struct Witness(Answers);

impl Default for Witness {
    fn default() -> Witness {
        let url = Url { scheme: Scheme::Http, host: String::new(), path: String::new() };
        Witness(Answers::new(url, None, Duration::ZERO))
    }
}

impl Witness {
    /// Judges the text of `/metrics`, and returns what the status page displays.
    pub fn report(&mut self, metrics: &str, now: Instant) -> Value {
        let view = self.view(metrics, now);
        let mut verdict = Verdict::of(&view);
        // Most notes are about the endpoints, which the reader of a page cannot choose.
        verdict.causes.retain(|cause| cause.severity != Severity::Note);
        let own = view.members.iter().find(|member| member.presence == Presence::Answers);
        let is_critical = |cause: &Cause| {
            cause.severity == Severity::Problem && own.is_some_and(|own| cause.is_about(own))
        };
        let level = match &verdict.causes[..] {
            causes if !verdict.accepts_writes || causes.iter().any(is_critical) => "critical",
            [] => "healthy",
            _ => "warning",
        };
        // A second sentence is too much for a heading. A name may have a full stop of its own.
        let sentences = verdict.summary.rsplit_once(". ").filter(|it| !it.1.contains(NAME_END));
        let (heading, details) = match sentences {
            Some((first, second)) => (format!("{first}."), second),
            None => (verdict.summary.clone(), ""),
        };
        json!({
            "level": level,
            "title": verdict.summary.split([':', ',']).next(),
            "heading": heading,
            "details": details,
            "causes": paragraphs(&verdict),
            "members": Vec::from_iter(view.members.iter().map(|it| member(it, &view, &verdict))),
            "capacity": own.map(|own| capacity(own, &verdict)).unwrap_or_default(),
        })
    }

    fn view(&mut self, metrics: &str, now: Instant) -> View {
        // This runs on a thread that serves clients, so skip the gRPC counters and the histogram
        // buckets. They are most of the text, and no verdict reads them.
        let is_read = |line: &&str| {
            let name = line.split_once('{').map_or(*line, |(name, _)| name);
            !name.starts_with("grpc_") && !name.ends_with("_bucket")
        };
        self.0.take_metrics(Ok(Metrics::parse_lines(metrics.lines().filter(is_read))), now);
        let mut view = View::new(&[&self.0], &BTreeMap::new());
        view.witness = self.0.id();
        for member in &mut view.members {
            member.presence = match member.presence {
                Presence::Lost if member.name.is_empty() => Presence::NotStarted,
                // Silence shows only from the second scrape on.
                Presence::Connected if self.0.old_metrics.is_none() => Presence::Heard,
                presence => presence,
            };
            if !member.name.is_empty() {
                member.name = safe_name(&member.name);
            }
        }
        view
    }
}

/// Escapes a name, with the backtick that marks a command, and isolates it, so that a name that is
/// written from right to left does not reorder the sentence around it.
fn safe_name(name: &str) -> String {
    let escaped = printable(&shortened(name, NAME_LENGTH_MAX)).replace('`', "\\u{60}");
    format!("{NAME_START}{escaped}{NAME_END}")
}

/// Each next step, after the causes that lead up to it.
fn paragraphs(verdict: &Verdict) -> Vec<Value> {
    let all = Vec::from_iter(advice(verdict));
    let paragraph = |run: &[(&str, &str)]| {
        let cause = Vec::from_iter(run.iter().map(|it| it.0)).join(" ");
        json!({"cause": cause, "next_step": run.last().map(|it| it.1)})
    };
    all.split_inclusive(|(_, next_step)| !next_step.is_empty()).map(paragraph).collect()
}

fn member(member: &Member, view: &View, verdict: &Verdict) -> Value {
    let cause = verdict.causes.iter().find(|cause| cause.is_about(member));
    let state = match cause {
        Some(_) => verdict.state_of(member),
        None if member.runs() => "running",
        None => "connected",
    };
    // A peer does not tell whom it follows.
    let follows = member.runs() && view.members.iter().any(|it| it.is_leader && it.runs());
    let role = if member.role() == "voter" && follows { "follower" } else { member.role() };
    json!({
        "id": format!("{:x}", member.id),
        "name": member.label(),
        "role": role,
        "state": state,
        "level": cause.map_or("healthy", level),
    })
}

/// The state and the level of each resource that the member lacks.
fn capacity(own: &Member, verdict: &Verdict) -> BTreeMap<String, Value> {
    let causes = verdict.causes.iter().filter(|it| it.check == "alarms" || it.is_about(own));
    let entry = |cause: &Cause| {
        let state = if cause.severity == Severity::Problem { "Full" } else { "Nearly full" };
        Some((cause.resource.clone()?, json!({"state": state, "level": level(cause)})))
    };
    // The most urgent cause comes last, so that it replaces the others.
    causes.rev().filter_map(entry).collect()
}

fn level(cause: &Cause) -> &'static str {
    if cause.severity == Severity::Problem { "critical" } else { "warning" }
}

#[cfg(test)]
mod tests;
