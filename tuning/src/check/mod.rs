//! `check`: compares a running cluster with the advice. It changes no key and no setting.

mod findings;
mod prefixes;
mod render;
mod survey;

use std::error::Error;

use clap::value_parser;
use ringbolt_connect::flags::{COMMAND_TIMEOUT_DEFAULT, ConnectionOptions, Tool};
use ringbolt_health::text::cause_and_next_step;
use ringbolt_health::{Cause, Client, Member, Observer, Severity, Verdict, View};
use serde::Serialize;

use crate::output::{self, Report};
use crate::plan::{self, COMPACTION_INTERVAL, Cluster, NODES_MAX, PODS_MAX};
use crate::profile::Profile;
use crate::text::unsigned;
use findings::{Advice, Finding, Level, Observation};
use survey::Survey;

/// The options of `check`.
#[derive(clap::Args)]
pub struct Options {
    /// The profile whose fsync mode and write latency are expected, as for advise.
    #[arg(long, value_name = "NAME|FILE")]
    profile: Option<String>,
    /// Number of nodes. With --pods, checks the members, quota and memory against what the command
    /// plan calculates for that size.
    #[arg(long, requires = "pods", value_parser = value_parser!(u64).range(1..=NODES_MAX))]
    nodes: Option<u64>,
    /// Number of pods.
    #[arg(long, requires = "nodes", value_parser = value_parser!(u64).range(..=PODS_MAX))]
    pods: Option<u64>,
    /// Also prints the checks that have passed.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    survey: survey::Options,
    #[command(flatten)]
    report: Report,
    #[command(flatten)]
    connection: ConnectionOptions,
}

/// The result.
#[derive(Serialize)]
struct Outcome {
    verdict: Verdict,
    members: Vec<MemberRow>,
    findings: Vec<Finding>,
    prefixes: Option<Survey>,
}

/// A member that has answered.
#[derive(Serialize)]
struct MemberRow {
    endpoint: String,
    id: String,
    name: String,
    is_leader: bool,
    server: String,
    revision: u64,
    db_size_bytes: u64,
    process_resident_bytes: Option<u64>,
    quota_bytes: Option<u64>,
    fsync: Option<String>,
}

/// Checks and reports. Fails if it finds a problem.
pub fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let profile = options.profile.as_deref().map(Profile::load).transpose()?;
    let tool = Tool { sends_pings: false, prefers_inline_password: true };
    let mut observer = Observer::new(options.connection.settings(tool)?, COMMAND_TIMEOUT_DEFAULT)?;
    for warning in &observer.settings().warnings {
        output::log(&format!("warning: {warning}"));
    }
    let view = observer.first_look();
    let verdict = Verdict::of(&view);

    let plan = options.nodes.zip(options.pods).map(|(nodes, pods)| {
        let members = view.members.len().max(1) as u64;
        let cluster = Cluster::new(nodes, pods, None, COMPACTION_INTERVAL);
        plan::calculate(Cluster { apiservers: members, ..cluster }, members, None)
    });
    let observations = Vec::from_iter(view.members.iter().filter_map(Observation::of));
    let mut findings = findings::judge(&view, &observations, &verdict, &Advice { profile, plan });
    for member in view.members.iter().filter(|member| member.status.is_some()) {
        let gap = member.metrics_error.as_ref().map(|error| format!("Not checked: {error}"));
        findings.extend(gap.map(|gap| failure(Level::Warning, "metrics", &gap).at(member)));
    }
    let prefixes = survey_prefixes(&observer, &view, &options.survey, &mut findings);
    if prefixes.iter().flat_map(|it| &it.top).any(|row| row.prefix.starts_with("/registry/")) {
        findings.extend(observations.iter().filter_map(findings::progress_interval));
    }
    findings.sort_by_key(|finding| (finding.level, finding.endpoint.is_some(), finding.check));
    let text = render::outcome(&view, &verdict, &findings, prefixes.as_ref(), options.all);

    findings.splice(..0, verdict.causes.iter().map(|cause| finding_of(cause, &view)));
    findings.sort_by_key(|finding| finding.level);
    let members = observations.iter().map(member_row).collect();
    let outcome = Outcome { verdict, members, findings, prefixes };
    options.report.publish(&text, &outcome)?;
    let problems = outcome.findings.iter().filter(|finding| finding.level == Level::Problem);
    let problems: Vec<String> = problems.map(|it| format!("{}: {}", it.check, it.cause)).collect();
    match problems.first() {
        Some(first) => Err(format!("problem 1 of {}: {first}", problems.len()).into()),
        None => Ok(()),
    }
}

/// Reads the keys of one member, and adds what has gone wrong to the `findings`.
fn survey_prefixes(
    observer: &Observer,
    view: &View,
    options: &survey::Options,
    findings: &mut Vec<Finding>,
) -> Option<Survey> {
    // A follower is read if one serves, which spares the leader.
    let rank = |it: &&Member| (it.serves_reads != Some(true), it.is_leader, !it.is_given);
    let answering = view.members.iter().filter(|member| member.status.is_some());
    let member = answering.min_by_key(rank)?;
    // Even if no keys are read, the login is tested, unless it would hang for lack of a quorum.
    if options.top == 0 && member.serves_reads != Some(true) {
        return None;
    }
    let endpoint = observer.endpoint(member.url.as_ref()?)?;
    let mut client = Client::open(endpoint, observer.settings())
        .map_err(|error| findings.push(failure(Level::Problem, "endpoint", &error).at(member)))
        .ok()?;
    let db_size_bytes = member.db_size_bytes().unwrap_or(0);
    let survey = (options.top > 0).then(|| survey::run(&mut client, options, db_size_bytes))?;
    let gaps = survey.failures.iter().map(|it| failure(Level::Warning, "prefixes", it));
    findings.extend(gaps.map(|finding| finding.at(member)));
    Some(survey)
}

/// Makes a finding of an error of the form "cause; next step".
fn failure(level: Level, check: &'static str, error: &str) -> Finding {
    let (cause, next_step) = cause_and_next_step(error);
    Finding::new(level, check, format!("{cause}."), &next_step)
}

fn finding_of(cause: &Cause, view: &View) -> Finding {
    let member = cause.member.and_then(|(id, _)| view.member(id));
    let level = match cause.severity {
        // For the verdict, an endpoint that only lacks a login is a note. Here it is a problem,
        // because the checks need that login.
        _ if cause.check == "endpoint" => Level::Problem,
        Severity::Problem => Level::Problem,
        Severity::Warning | Severity::Caution => Level::Warning,
        Severity::Note => Level::Note,
    };
    let finding = Finding::new(level, cause.check, cause.cause.clone(), &cause.next_step);
    match member {
        Some(member) => finding.at(member),
        None => Finding { endpoint: cause.endpoint.clone(), ..finding },
    }
}

fn member_row(observation: &Observation<'_>) -> MemberRow {
    let Observation { member, status, .. } = observation;
    MemberRow {
        endpoint: member.endpoint.clone(),
        id: format!("{:x}", member.id),
        name: member.name.clone(),
        is_leader: member.is_leader,
        server: observation.server(),
        revision: observation.revision(),
        db_size_bytes: unsigned(status.db_size),
        process_resident_bytes: member.resident_bytes(),
        quota_bytes: member.quota_bytes(),
        fsync: observation.fsync().map(str::to_owned),
    }
}
