//! Judges a view of a cluster, and names the causes and the next steps. Performs no I/O.

mod absence;
mod capacity;
mod commands;
mod problems;
#[cfg(test)]
mod tests;
mod unfinished;

use std::collections::BTreeSet;

use serde::Serialize;

pub use self::capacity::NEARLY_FULL_RATIO;
use crate::metrics::id_label;
use crate::probe::FailureKind;
use crate::text::cause_and_next_step;
use crate::view::{FailedEndpoint, Member, Presence, View, is_connected};

/// The lag at which etcd refuses proposals.
const LAG_MAX: u64 = 5000;

/// The state of a cluster as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The cluster has a quorum, and nothing is wrong.
    Healthy,
    /// The cluster has a quorum, but something is wrong. It may refuse writes.
    Degraded,
    /// No member that answers has a quorum.
    NoQuorum,
    /// Nothing could be learned.
    Unknown,
}

/// How urgent a cause is. A caution or a note leaves a cluster healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A member or the whole cluster fails calls.
    Problem,
    /// All calls are served, but something needs attention.
    Warning,
    /// Nothing is wrong yet, but the operator has to act before long.
    Caution,
    /// A limit of this view, or a fact that is worth knowing.
    Note,
}

/// One reason for a verdict.
#[derive(Debug, Serialize)]
pub struct Cause {
    /// How urgent the cause is.
    pub severity: Severity,
    /// The subject of the cause, such as "disk", named as `ringbolt-tuning check` names its checks.
    pub check: &'static str,
    /// The member that the cause is about, and that member's state in a word or two.
    #[serde(skip)]
    pub member: Option<(u64, &'static str)>,
    /// The given endpoint that has failed, if that is the cause.
    #[serde(skip)]
    pub endpoint: Option<String>,
    /// The resource that is running out, if that is the cause.
    #[serde(skip)]
    pub resource: Option<String>,
    /// What is the case, in full sentences.
    pub cause: String,
    /// What to do about it.
    pub next_step: String,
}

/// The answer to the question whether a cluster is healthy.
#[derive(Debug, Serialize)]
pub struct Verdict {
    /// The state, which decides the exit status.
    pub state: State,
    /// False if writes are known to fail, which can happen with a quorum too.
    pub accepts_writes: bool,
    /// One sentence that begins with the state.
    pub summary: String,
    /// The most urgent come first.
    pub causes: Vec<Cause>,
}

/// What is known of the quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quorum {
    /// A linearizable read has passed.
    Proven,
    /// No read could be tried, but a member has a leader.
    Reported,
    /// The reads have timed out, although a majority runs and has a leader.
    Stalled,
    Lost,
}

impl State {
    /// The exit status of `ringbolt-admin status`.
    pub fn exit_code(self) -> u8 {
        match self {
            State::Healthy => 0,
            State::Unknown => 1,
            State::Degraded => 3,
            State::NoQuorum => 4,
        }
    }
}

impl Cause {
    fn new(severity: Severity, check: &'static str, cause: String, next_step: &str) -> Cause {
        let next_step = next_step.to_owned();
        Cause { severity, check, member: None, endpoint: None, resource: None, cause, next_step }
    }

    fn about(self, member: &Member, state: &'static str) -> Cause {
        Cause { member: Some((member.id, state)), ..self }
    }

    fn lacking(self, resource: &str) -> Cause {
        Cause { resource: Some(resource.to_owned()), ..self }
    }

    /// Whether the cause is about this member.
    pub fn is_about(&self, member: &Member) -> bool {
        self.member.is_some_and(|(id, _)| id == member.id)
    }
}

impl Verdict {
    /// Judges the view.
    pub fn of(view: &View) -> Verdict {
        // A member that waits for a leader says something about the quorum only if the quorum needs
        // more than one voter.
        let has_told = |it: &Member| {
            it.presence == Presence::Answers
                || (it.presence == Presence::Waiting && majority(view) > 1)
        };
        let is_known = view.members.iter().any(has_told) && !view.is_denied();
        let Some(quorum) = quorum(view).filter(|_| is_known) else {
            return Verdict::without_members(view);
        };
        let mut causes = causes(view, quorum);
        causes.iter_mut().for_each(|cause| commands::aim(cause, view));
        let has_alarm = causes.iter().any(|cause| cause.check == "alarms");
        let has_writers = has_writers(view) && problems::of_quorum(view).is_none();
        let serves = matches!(quorum, Quorum::Proven | Quorum::Reported);
        let accepts_writes = serves && has_writers && !has_alarm;
        let state = match causes.first() {
            _ if quorum == Quorum::Lost => State::NoQuorum,
            Some(cause) if cause.severity <= Severity::Warning => State::Degraded,
            _ => State::Healthy,
        };
        let summary = match quorum {
            // Behind a proxy or a load balancer, other calls may reach a member that serves.
            Quorum::Stalled if has_writers && !has_alarm => {
                "Degraded: the cluster has a leader, but calls to the endpoints time out.".into()
            }
            _ => summary(view, state, accepts_writes),
        };
        Verdict { state, accepts_writes, summary, causes }
    }

    fn without_members(view: &View) -> Verdict {
        let failures = view.failures.iter();
        let mut causes = Vec::from_iter(failures.map(|it| endpoint(it, Severity::Problem)));
        let (state, summary) = if view.clusters > 1 {
            let cause = format!("The endpoints belong to {} different clusters.", view.clusters);
            let next = "Name the endpoints of one cluster or keyspace. If they should be one \
                cluster, compare --initial-cluster and the data directories.";
            causes.push(Cause::new(Severity::Problem, "cluster", cause, next));
            (State::Unknown, "Unknown: the endpoints are of several clusters.")
        } else if view.is_denied() {
            (State::Unknown, "Unknown: the login was refused.")
        } else if view.has_blocked_login {
            (State::NoQuorum, "No quorum: a member answers, but it cannot serve a read.")
        } else {
            if view.failures.iter().any(|it| it.failure.kind == FailureKind::Silent) {
                let cause = "The quorum may be lost. After its start, a member answers no clients \
                    until a majority of the voters runs.";
                let next = "Check that the other members run. Ask them, or this member's URL in \
                    --listen-metrics-urls.";
                causes.push(Cause::new(Severity::Note, "leader", cause.to_owned(), next));
            }
            (State::Unknown, "Unknown: no endpoint has reported the state of its cluster.")
        };
        Verdict { state, accepts_writes: false, summary: summary.to_owned(), causes }
    }

    /// The state of a member in a word or two, which is `ok` if nothing is wrong with it.
    pub fn state_of(&self, member: &Member) -> &'static str {
        let mut states = self.causes.iter().filter_map(|cause| cause.member);
        let fallback = if member.presence == Presence::Answers { "ok" } else { "no answer" };
        states.find(|(id, _)| *id == member.id).map_or(fallback, |(_, state)| state)
    }
}

/// All causes, with the most urgent first.
fn causes(view: &View, quorum: Quorum) -> Vec<Cause> {
    // A member without a data directory has left its peers, so it would wrongly blame them.
    let witness = view.witness.and_then(|id| view.member(id));
    if let Some(witness) = witness.filter(|it| problems::reports(it, "directory_gone")) {
        return problems::of(witness);
    }
    // Among equally urgent causes, the likely root comes before its consequences.
    let mut causes = alarms(view);
    causes.extend(view.members.iter().filter_map(|member| absence::of(member, view, quorum)));
    causes.extend(view.members.iter().flat_map(problems::of));
    causes.extend(problems::of_quorum(view).filter(|_| has_writers(view)));
    let is_known = |full: &Cause| {
        let mut known = causes.iter().filter(|it| it.resource == full.resource);
        let member = |cause: &Cause| cause.member.map(|(id, _)| id);
        known.any(|it| it.check == "alarms" || member(it) == member(full))
    };
    let full = view.members.iter().filter_map(capacity::of).filter(|it| !is_known(it));
    causes.extend(Vec::from_iter(full));
    causes.extend(broken_links(view, quorum));
    causes.extend(view.members.iter().filter_map(|member| service(member, view, quorum)));
    causes.extend(leadership(view, quorum));
    causes.extend(view.members.iter().flat_map(problems::of_keyspaces));
    causes.extend(endpoints(view));
    // No change can be finished without a quorum.
    if quorum != Quorum::Lost {
        causes.extend(unfinished::learners(view).chain(unfinished::move_from_etcd(view)));
    }
    causes.sort_by_key(|cause| cause.severity);
    causes
}

fn voters(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| !member.is_learner)
}

fn majority(view: &View) -> usize {
    voters(view).count() / 2 + 1
}

/// Whether a majority of the voters runs, and reports nothing that keeps it from storing writes.
fn has_writers(view: &View) -> bool {
    let is_writer = |it: &&Member| !problems::keeps_from_writing(it) && !is_missing(it);
    voters(view).filter(is_writer).count() >= majority(view)
}

fn is_missing(member: &Member) -> bool {
    matches!(member.presence, Presence::Down | Presence::Lost | Presence::NotStarted)
}

/// Judges the quorum from the members' reads and leaders. `None` if no member has reported either.
fn quorum(view: &View) -> Option<Quorum> {
    let reads = Vec::from_iter(view.members.iter().filter_map(|member| member.serves_reads));
    if reads.contains(&true) {
        return Some(Quorum::Proven);
    }
    if reads.is_empty() {
        // A leader stays in office for a while after it has lost its followers.
        let is_led = |it: &Member| Some(it.has_leader()? && !problems::reports(it, "no_quorum"));
        let has_leader = view.members.iter().filter_map(is_led).max()?;
        return Some(if has_leader { Quorum::Reported } else { Quorum::Lost });
    }
    let has_leader = view.members.iter().any(|member| member.is_leader && member.runs());
    let may_vote = |it: &&Member| it.runs() || it.presence == Presence::Connected;
    let has_majority = voters(view).filter(may_vote).count() >= majority(view);
    Some(if has_leader && has_majority { Quorum::Stalled } else { Quorum::Lost })
}

fn summary(view: &View, state: State, accepts_writes: bool) -> String {
    let (all, needed) = (voters(view).count(), majority(view));
    let is_with_quorum = |it: &&Member| it.runs() && it.has_leader() != Some(false);
    let (running, working) =
        (voters(view).filter(|it| it.runs()).count(), voters(view).filter(is_with_quorum).count());
    let is_unchecked =
        |it: &&Member| matches!(it.presence, Presence::Connected | Presence::Unchecked);
    let unchecked = voters(view).filter(is_unchecked).count();
    let leader = view.members.iter().find(|member| member.is_leader).map(Member::label);
    let leads = leader.map_or("there is a leader".to_owned(), |name| format!("{name} leads"));
    // A member cannot tell whether the others have a quorum without it.
    let witness = view.witness.and_then(|id| view.member(id));
    let place = witness.map(|it| format!(" at {}", it.label())).unwrap_or_default();
    let no_quorum = format!("No quorum: reads and writes fail{place}.");
    let healthy = match view.is_moving() {
        true => "Healthy, but the move from etcd is not finished",
        false => "Healthy",
    };
    match state {
        State::NoQuorum if view.is_partial => no_quorum,
        State::NoQuorum if running < needed => {
            let found = match running {
                0 => "none is".to_owned(),
                1 => "only 1 is".to_owned(),
                count => format!("only {count} are"),
            };
            format!("{no_quorum} They need {needed} of the {all} voters, and {found} known to run.")
        }
        State::NoQuorum => {
            format!("{no_quorum} {running} of {all} voters run, but have no leader.")
        }
        State::Degraded if !accepts_writes => {
            "Degraded: the cluster has a quorum, but writes fail.".to_owned()
        }
        State::Degraded if working + unchecked < all => {
            let spare = match working.saturating_sub(needed) {
                0 => "One more failure may stop it".to_owned(),
                count => format!("It can lose {count} more"),
            };
            let count = match unchecked {
                0 => working.to_string(),
                _ => format!("at most {}", working + unchecked),
            };
            format!("Degraded: the cluster serves with {count} of its {all} voters. {spare}.")
        }
        State::Degraded => "Degraded: the cluster serves, but needs attention.".to_owned(),
        _ if view.is_partial => format!("{healthy}: the cluster has a quorum, and {leads}."),
        _ if view.members.len() == 1 => format!("{healthy}: the only member serves."),
        _ if running < all => format!(
            "{healthy}: the cluster has a quorum, and {leads}, but {unchecked} of its {all} voters \
             could not be checked."
        ),
        _ if all == 1 => format!("{healthy}: the only voter runs, and {leads}."),
        _ if all == 2 => format!("{healthy}: both voters run, and {leads}. Neither may fail."),
        _ => format!("{healthy}: all {all} voters run, and {leads}."),
    }
}

/// The cause for a member that runs, but does not keep up with the others.
fn service(member: &Member, view: &View, quorum: Quorum) -> Option<Cause> {
    let name = member.label();
    let has_quorum = quorum != Quorum::Lost;
    // A member that has just served a read has applied all entries. Its lag is only that of the
    // moments between the members' answers.
    let lag = member.lag.filter(|lag| *lag > LAG_MAX && member.serves_reads != Some(true));
    let (severity, check, state, cause, next) = match (member.has_leader(), lag) {
        _ if !member.runs() || member.presence == Presence::Waiting => return None,
        (Some(false), _) if !has_quorum => {
            (Severity::Problem, "leader", "no leader", format!("{name} has no leader."), "")
        }
        (Some(false), _) => {
            let cause = format!("{name} is cut off from the leader, so its clients' calls fail.");
            let next = "Check the network between the members, and its peer URL and certificate.";
            (Severity::Problem, "leader", "cut off", cause, next)
        }
        (_, Some(lag)) => {
            let cause = format!("{name} is {lag} entries behind.");
            let next = "Ask again. If it does not catch up, check its disk, CPU and network.";
            (Severity::Warning, "apply", "far behind", cause, next)
        }
        _ if member.serves_reads == Some(false) && !problems::keeps_from_writing(member) => {
            let cause = format!("{name} has not completed a read in time.");
            let next = match view.members.len() {
                _ if !has_quorum => "",
                1 => "Check its disk and its CPU, and look for load with `ringbolt-admin top`.",
                _ => "Check its disk, its CPU and its connection to the leader.",
            };
            (Severity::Problem, "leader", "reads fail", cause, next)
        }
        _ => return None,
    };
    Some(Cause::new(severity, check, cause, next).about(member, state))
}

/// The causes for two members that both run, and are not connected.
fn broken_links(view: &View, quorum: Quorum) -> Vec<Cause> {
    // A member that is cut off from a working cluster has a cause of its own.
    let is_suspect =
        |it: &&Member| it.runs() && (quorum == Quorum::Lost || it.has_leader() != Some(false));
    let severity = if quorum == Quorum::Lost { Severity::Problem } else { Severity::Warning };
    let (mut causes, mut pairs) = (Vec::new(), BTreeSet::new());
    for one in view.members.iter().filter(is_suspect).filter(|it| !it.metrics.0.is_empty()) {
        for other in view.members.iter().filter(is_suspect).filter(|it| it.id != one.id) {
            let pair = (one.id.min(other.id), one.id.max(other.id));
            if !is_connected(&one.metrics, other.id) && pairs.insert(pair) {
                let cause = format!("{} has no connection to {}.", one.label(), other.label());
                let next = "If one of them has just started, ask again. Otherwise check the \
                    network between the members, and their peer URLs and certificates.";
                causes.push(Cause::new(severity, "peers", cause, next));
            }
        }
    }
    causes
}

/// The cause that describes the quorum as a whole, beyond the causes of individual members. `None`
/// if a read has proven the quorum.
fn leadership(view: &View, quorum: Quorum) -> Option<Cause> {
    let has_majority = voters(view).filter(|member| member.runs()).count() >= majority(view);
    let may_run_elsewhere = |it: &&Member| {
        let is_dead = matches!(it.presence, Presence::Down | Presence::NotStarted);
        !it.runs() && !is_dead && it.mute_url.is_none()
    };
    let (severity, cause, next) = match quorum {
        Quorum::Proven => return None,
        Quorum::Reported => (
            Severity::Note,
            "The quorum was not tested, because no endpoint takes a linearizable read.",
            "Name the client URL of a voter in --endpoints.",
        ),
        Quorum::Stalled => (
            Severity::Problem,
            "The cluster has a leader, but no member completes a read in time.",
            "Check the leader's disk and CPU. On a slow network, raise --command-timeout.",
        ),
        Quorum::Lost if has_majority => (
            Severity::Problem,
            "No election has succeeded.",
            "Ask again in a few seconds. If this lasts, the members' logs say what prevents it.",
        ),
        Quorum::Lost if voters(view).filter(may_run_elsewhere).count() >= majority(view) => (
            Severity::Problem,
            "If the missing members still run, they may have a quorum among themselves.",
            "Ask one of them, or start them if they are down. If they are lost for good, see \
             \"Loss of the quorum\" in the manual's cluster.md.",
        ),
        Quorum::Lost => (
            Severity::Problem,
            "The cluster resumes by itself when a majority of its voters is connected again.",
            "If they are lost for good, see \"Loss of the quorum\" in the manual's cluster.md.",
        ),
    };
    Some(Cause::new(severity, "leader", cause.to_owned(), next))
}

fn alarms(view: &View) -> Vec<Cause> {
    let mut raised = BTreeSet::new();
    for member in &view.members {
        let Some(status) = &member.status else {
            let series = member.metrics.series("etcd_debugging_server_alarms");
            raised.extend(series.filter(|(_, count)| *count > 0.0).filter_map(|(labels, _)| {
                Some((labels.get("alarm_type")?, id_label(labels, "server_id")))
            }));
            continue;
        };
        // An alarm reads "memberID:1 alarm:NOSPACE", with a decimal ID.
        for (id, kind) in status.errors.iter().filter_map(|error| error.split_once("alarm:")) {
            let id = id.trim().strip_prefix("memberID:").and_then(|id| id.trim().parse().ok());
            raised.insert((kind.trim(), id));
        }
    }
    let cause = |(kind, id): (&str, Option<u64>)| {
        let member = id.and_then(|id| view.member(id));
        let alarm = |meaning, next| {
            let name = member.map_or("A member".to_owned(), Member::label);
            let cause = format!("{name} has the alarm {kind}: {meaning}.");
            Cause::new(Severity::Problem, "alarms", cause, next)
        };
        let (state, cause) = match kind {
            "NOSPACE" => ("NOSPACE", capacity::no_space(member, view)),
            "CORRUPT" => {
                let next = "Read its log, replace its data, and then run `etcdctl alarm disarm`.";
                ("CORRUPT", alarm("its data differs from that of the other members", next))
            }
            _ => {
                let next = "Remove the cause, and run `etcdctl alarm disarm`.";
                ("alarm", alarm("its log says why", next))
            }
        };
        Cause { member: member.map(|member| (member.id, state)), ..cause }
    };
    raised.into_iter().map(cause).collect()
}

/// The causes for the given endpoints that have failed, except where the cause for their absent
/// member already says the same.
fn endpoints(view: &View) -> Vec<Cause> {
    let is_explained = |failed: &FailedEndpoint| {
        let mut absent = view.members.iter().filter(|it| it.presence != Presence::Answers);
        absent.any(|member| member.is_given && member.endpoint == failed.endpoint)
    };
    let cause = |it: &FailedEndpoint| {
        endpoint(it, if it.is_alive { Severity::Note } else { Severity::Problem })
    };
    let mut causes = Vec::from_iter(view.failures.iter().filter(|it| !is_explained(it)).map(cause));
    if view.is_partial {
        let cause = "The cluster may have more members, because no endpoint has listed them.";
        let next = "Name the client URL of a voter in --endpoints.";
        causes.push(Cause::new(Severity::Note, "members", cause.to_owned(), next));
    }
    causes
}

fn endpoint(
    FailedEndpoint { endpoint, failure, .. }: &FailedEndpoint,
    severity: Severity,
) -> Cause {
    let (cause, next) = cause_and_next_step(&failure.text);
    let cause = Cause::new(severity, "endpoint", format!("{endpoint}: {cause}."), &next);
    Cause { endpoint: Some(endpoint.clone()), ..cause }
}
