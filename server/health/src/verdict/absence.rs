//! The cause for a member that has not answered.

use super::Severity::{Note, Problem, Warning};
use super::{Cause, Quorum};
use crate::text::cause_and_next_step;
use crate::view::{Member, Presence, View};

const NAME_IT: &str = "To see its details, name a URL of it in --endpoints.";
const CHECK_ITS_URL: &str = "Check the URL, the firewall and the member's --listen-client-urls.";
const CHECK_ITS_MACHINE: &str = "Start each missing member that is down. If it runs, check its \
    machine, and the network between the peers.";
const CHECK_ITS_PROCESS: &str = "If it has just started, read its log and check its peer port. \
    Otherwise check whether its process is stopped or swapping, and restart it.";
const GIVE_METRICS: &str = "Check that it runs. If a firewall hides it, give an endpoint that \
    serves /metrics, which tell whether its peers hear from it.";
const CONNECT_IT: &str = "Leave it running. Start the missing members, or check its peer URL and \
    the firewall. Its log says what it waits for.";

/// Explains why the member has not answered, and what to do. `None` if it has answered.
pub fn of(member: &Member, view: &View, quorum: Quorum) -> Option<Cause> {
    let name = member.label();
    let attempt = match (&member.url, &member.error) {
        (Some(_), Some(error)) => {
            format!(" ({}: {})", member.endpoint, cause_and_next_step(error).0)
        }
        _ => String::new(),
    };
    let if_unchecked = if quorum == Quorum::Lost { Problem } else { Note };
    let (severity, state, cause, next) = match (member.presence, &member.mute_url) {
        (Presence::Answers, _) => return None,
        (Presence::Down, _) => return Some(down(member, view)),
        (Presence::Waiting, _) => {
            let awaited = if quorum == Quorum::Lost { "a quorum" } else { "a leader" };
            let cause = format!(
                "{name} runs, but answers no clients, like a member that has started and waits \
                 for {awaited}."
            );
            (Problem, "waiting", cause, CONNECT_IT)
        }
        (Presence::Heard, Some(url)) => {
            let cause = format!("{name} talks to its peers, but answers no clients at {url}.");
            let severity = if member.is_given { Problem } else { Warning };
            (severity, "no answer", cause, "Read its log. It may be starting, or overloaded.")
        }
        (Presence::Heard | Presence::Connected, _) if member.is_given => {
            let cause = format!("{name} is connected to its peers, but does not answer{attempt}.");
            (Problem, "no answer", cause, CHECK_ITS_URL)
        }
        (Presence::Heard, None) => {
            (Note, "runs", format!("{name} runs, but cannot be asked from here{attempt}."), NAME_IT)
        }
        (Presence::Connected, _) => {
            let cause = format!(
                "{name} cannot be asked from here{attempt}. It is connected to its peers, but a \
                 frozen member stays connected too."
            );
            (if_unchecked, "unknown", cause, NAME_IT)
        }
        (Presence::Lost | Presence::Unanswered, Some(url)) => {
            let cause = format!(
                "{name} hangs or is still starting: {url} accepts connections, but answers nothing."
            );
            (Problem, "hangs", cause, CHECK_ITS_PROCESS)
        }
        (Presence::Lost, None) => {
            let witnesses = view.members.iter().filter(|it| !it.metrics.0.is_empty());
            let witnesses = Vec::from_iter(witnesses.map(Member::label)).join(" or ");
            let cause =
                format!("{name} is down or cut off, and is not heard by {witnesses}{attempt}.");
            (Problem, "unreachable", cause, CHECK_ITS_MACHINE)
        }
        (Presence::Unanswered, None) => {
            let cause = format!("{name} does not answer, and may be down{attempt}.");
            (Problem, "no answer", cause, GIVE_METRICS)
        }
        (Presence::Unchecked, _) => {
            let cause = format!("{name} was not checked, because no known URL leads to it.");
            (if_unchecked, "unknown", cause, NAME_IT)
        }
        (Presence::NotStarted, _) => return Some(not_started(member)),
    };
    Some(Cause::new(severity, "members", cause, next).about(member, state))
}

/// The cause for a member whose port is closed. For a keyspace other than `default`, the process
/// may also be running without that keyspace.
fn down(member: &Member, view: &View) -> Cause {
    let (name, url) = (member.label(), &member.endpoint);
    let keyspace =
        view.members.iter().find_map(|it| it.metrics.info("ringbolt_keyspace_info", "keyspace"));
    let (cause, next) = match keyspace.filter(|keyspace| *keyspace != "default") {
        Some(keyspace) => (
            format!("{name} does not serve the keyspace {keyspace}: nothing listens at {url}."),
            "Start it if it is down. If it runs, check that it has this --keyspace.",
        ),
        None => (
            format!("{name} is down: nothing listens at {url}."),
            "Start it. If it has stopped by itself, its log says why.",
        ),
    };
    Cause::new(Problem, "members", cause, next).about(member, "down")
}

fn not_started(member: &Member) -> Cause {
    let id = member.id;
    let cause = format!("The member {id:x} was added, but has never started.");
    let next = format!("Start it, or remove it with `etcdctl member remove {id:x}`.");
    Cause::new(Warning, "members", cause, &next).about(member, "not started")
}
