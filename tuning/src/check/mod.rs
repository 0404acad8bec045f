//! `check`: holds a running cluster against the advice. It changes no key and no setting.

mod endpoint;
mod findings;
mod gateway;
mod metrics;
mod prefixes;
mod render;
mod survey;
mod tls;
mod transport;

use std::time::Duration;

use clap::value_parser;
use serde::Serialize;
use serde_json::json;

use crate::output::Report;
use crate::plan::{self, COMPACTION_INTERVAL, Cluster, NODES_MAX, PODS_MAX};
use crate::profile::Profile;
use endpoint::Endpoint;
use findings::{Advice, Finding, Level, Observation};
use gateway::{Gateway, MemberList, Status};
use metrics::Metrics;
use survey::Survey;
use transport::Dialer;

/// Each endpoint gets a thread. A cluster has at most 64 members.
const ENDPOINTS_MAX: usize = 256;
const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

/// The options of `check`.
#[derive(clap::Args)]
pub struct Options {
    /// Client URLs of the members, separated by commas: http://, https://, unix:// or unixs://.
    #[arg(long, value_name = "URLS", required = true, value_delimiter = ',')]
    endpoints: Vec<String>,
    #[command(flatten)]
    tls: tls::Options,
    /// User for authentication. Without :PASSWORD, the password is that in ETCDCTL_PASSWORD.
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// The longest time for one call.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_timeout)]
    command_timeout: Duration,
    /// The profile whose fsync mode and write latency are expected, as for advise.
    #[arg(long, value_name = "NAME|FILE")]
    profile: Option<String>,
    /// Number of nodes. With --pods, holds the members, quota and memory against that plan.
    #[arg(long, requires = "pods", value_parser = value_parser!(u64).range(1..=NODES_MAX))]
    nodes: Option<u64>,
    /// Number of pods.
    #[arg(long, requires = "nodes", value_parser = value_parser!(u64).range(..=PODS_MAX))]
    pods: Option<u64>,
    #[command(flatten)]
    survey: survey::Options,
    #[command(flatten)]
    report: Report,
}

/// The result.
#[derive(Serialize)]
struct Outcome {
    members: Vec<MemberRow>,
    findings: Vec<Finding>,
    prefixes: Option<Survey>,
}

/// A member that has answered.
#[derive(Serialize)]
struct MemberRow {
    endpoint: String,
    id: String,
    is_leader: bool,
    server: String,
    revision: u64,
    db_size_bytes: u64,
    quota_bytes: Option<u64>,
    fsync: Option<String>,
}

/// What asking one member gave: its client, its answers, and the questions that it did not answer.
type Answers = (Gateway, Observation, Vec<Finding>);

/// Checks and reports. Fails if it finds a problem.
pub fn run(options: &Options) -> Result<(), String> {
    let profile = options.profile.as_deref().map(Profile::load).transpose()?;
    let (mut gateways, mut observations, mut findings) = (Vec::new(), Vec::new(), Vec::new());
    for (endpoint, answers) in options.endpoints.iter().zip(ask_all(options)?) {
        match answers {
            Ok((gateway, observation, gaps)) => {
                gateways.push(gateway);
                observations.push(observation);
                findings.extend(gaps);
            }
            Err(error) => findings.push(failure(Level::Problem, "endpoint", &error).at(endpoint)),
        }
    }
    let plan = options.nodes.zip(options.pods).map(|(nodes, pods)| {
        let members = observations.iter().map(|it| it.members.len() as u64).max().unwrap_or(0);
        let cluster = Cluster::new(nodes, pods, None, COMPACTION_INTERVAL);
        plan::calculate(Cluster { apiservers: members.max(1), ..cluster }, members.max(1), None)
    });
    findings.extend(findings::judge(&observations, &Advice { profile, plan }));
    let members: Vec<MemberRow> = observations.iter().map(member_row).collect();

    // A follower is read if one has a leader, which spares the leader.
    let rank =
        |index: &usize| (observations[*index].status.leader.0 == 0, members[*index].is_leader);
    let surveyed = (0..members.len()).min_by_key(rank).filter(|_| options.survey.top > 0);
    let prefixes = surveyed.map(|index| {
        let MemberRow { endpoint, db_size_bytes, .. } = &members[index];
        let survey = survey::run(&gateways[index], &options.survey, *db_size_bytes);
        let gaps = survey.failures.iter().map(|it| failure(Level::Warning, "prefixes", it));
        findings.extend(gaps.map(|finding| finding.at(endpoint)));
        survey
    });
    findings.sort_by_key(|finding| (finding.level, finding.endpoint.is_some(), finding.check));
    let outcome = Outcome { members, findings, prefixes };
    options.report.publish(&render::outcome(&outcome), &outcome)?;
    let problems = outcome.findings.iter().filter(|finding| finding.level == Level::Problem);
    let problems: Vec<String> = problems.map(|it| format!("{}: {}", it.check, it.cause)).collect();
    match problems.first() {
        Some(first) => Err(format!("problem 1 of {}: {first}", problems.len())),
        None => Ok(()),
    }
}

/// Asks all endpoints at once, so that dead ones cost one timeout together.
fn ask_all(options: &Options) -> Result<Vec<Result<Answers, String>>, String> {
    if options.endpoints.len() > ENDPOINTS_MAX {
        return Err(format!("--endpoints takes at most {ENDPOINTS_MAX} URLs"));
    }
    let endpoints = options.endpoints.iter().map(|text| Endpoint::parse(text));
    let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
    let is_tls = |endpoint: &Endpoint| endpoint.is_tls.unwrap_or(options.tls.are_given());
    let tls = endpoints.iter().any(is_tls).then(|| options.tls.load()).transpose()?;
    if tls.is_none() && options.tls.are_given() {
        return Err("certificates are given, but no endpoint has TLS; use https or unixs".into());
    }
    let credentials = options.user.as_deref().map(credentials).transpose()?;
    Ok(std::thread::scope(|scope| {
        let start = |endpoint: Endpoint| {
            let (tls, credentials) =
                (tls.clone().filter(|_| is_tls(&endpoint)), credentials.as_ref());
            let dialer = Dialer { endpoint, tls, timeout: options.command_timeout };
            scope.spawn(move || ask(dialer, credentials))
        };
        let threads: Vec<_> = endpoints.into_iter().map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("asking does not panic")).collect()
    }))
}

fn ask(dialer: Dialer, credentials: Option<&(String, String)>) -> Result<Answers, String> {
    let endpoint = dialer.endpoint.text.clone();
    let mut gateway = Gateway::new(dialer);
    if let Some((name, password)) = credentials {
        gateway.authenticate(name, password)?;
    }
    let status: Status = gateway.call("maintenance/status", &json!({}))?;
    if status.version.is_empty() {
        return Err("the status has no version; check that this is Ringbolt or etcd".to_owned());
    }
    let mut gaps = Vec::new();
    let mut report_gap = |check, error: String| {
        let error = format!("Not checked: {error}");
        gaps.push(failure(Level::Warning, check, &error).at(&endpoint));
    };
    let list = gateway.call::<MemberList>("cluster/member/list", &json!({}));
    let members = list.map_err(|error| report_gap("members", error)).unwrap_or_default().members;
    let metrics = gateway.metrics().map_err(|error| report_gap("metrics", error));
    let metrics = Metrics(metrics.unwrap_or_default());
    let time_s = ringbolt_io::process::wall_now().0 as f64 / 1e9;
    Ok((gateway, Observation { endpoint, status, members, metrics, time_s }, gaps))
}

/// Makes a finding of an error of the form "cause; next step".
fn failure(level: Level, check: &'static str, error: &str) -> Finding {
    let fallback = (error, "check again, and read the member's log");
    let (cause, next_step) = error.rsplit_once("; ").unwrap_or(fallback);
    Finding::new(level, check, cause.to_owned(), next_step)
}

fn member_row(observation: &Observation) -> MemberRow {
    let status = &observation.status;
    MemberRow {
        endpoint: observation.endpoint.clone(),
        id: format!("{:x}", status.header.member_id.0),
        is_leader: status.leader.0 == status.header.member_id.0,
        server: observation.server(),
        revision: status.header.revision.0,
        db_size_bytes: status.db_size.0,
        quota_bytes: observation.quota_bytes(),
        fsync: observation.fsync().map(str::to_owned),
    }
}

fn credentials(user: &str) -> Result<(String, String), String> {
    if let Some((name, password)) = user.split_once(':') {
        return Ok((name.to_owned(), password.to_owned()));
    }
    let missing =
        format!("--user needs a password: give NAME:PASSWORD, or set {PASSWORD_VARIABLE}");
    Ok((user.to_owned(), std::env::var(PASSWORD_VARIABLE).map_err(|_| missing)?))
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    Some(survey::parse_time(text)?).filter(|time| !time.is_zero()).ok_or("give more than 0".into())
}
