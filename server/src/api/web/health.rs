//! The health endpoints `/health`, `/livez` and `/readyz`.
//!
//! `/health` reports the first problem it finds: an alarm, no leader, or a failed read. `/livez`
//! and `/readyz` run all of their checks and list every result if one fails.

use std::time::Duration;

use ringbolt_io::Io;

use super::status::{Alarm, StatusSource};
use crate::codec::http::{PLAIN, Request, Response};
use crate::config::notice::Level;
use crate::log;

const LIVEZ: &[&str] = &["serializable_read"];
const READYZ: &[&str] =
    &["data_corruption", "serializable_read", "linearizable_read", "non_learner", KEYSPACES];
/// The one check that etcd does not have. It exists only in a process with several keyspaces.
const KEYSPACES: &str = "keyspaces";
const TIMED_OUT: &str = "etcdserver: request timed out";

/// Handles `/health`. `limit` is the timeout of its linearizable read.
pub async fn health(
    io: &Io,
    source: &dyn StatusSource,
    limit: Duration,
    request: &Request,
) -> Response {
    if request.method != "GET" {
        log::warn("/health error", vec![("status-code", 405.into())]);
        return Response::wrong_method("GET");
    }
    let values = |name: &str| -> Vec<String> {
        request.query().filter(|(key, _)| key == name).map(|(_, value)| value).collect()
    };
    let serializable = values("serializable").first().is_some_and(|value| value == "true");
    let outcome = check_health(io, source, limit, serializable, &values("exclude")).await;
    source.count_health(outcome.is_ok());
    match outcome {
        Ok(()) => Response::new(200, PLAIN, r#"{"health":"true","reason":""}"#),
        Err(reason) => {
            let reason = serde_json::Value::from(reason);
            let text = format!("{{\"health\":\"false\",\"reason\":{reason}}}");
            let fields = vec![("output", text.clone().into()), ("status-code", 503.into())];
            log::repeated_in_outage(Level::Warn, "/health error", fields);
            Response::plain(503, format!("{text}\n"))
        }
    }
}

async fn check_health(
    io: &Io,
    source: &dyn StatusSource,
    limit: Duration,
    serializable: bool,
    excluded: &[String],
) -> Result<(), String> {
    let alarm =
        source.alarms().into_iter().find(|alarm| !excluded.iter().any(|name| name == alarm.name()));
    if let Some(alarm) = alarm {
        return Err(format!("ALARM {}", alarm.name()));
    }
    if !serializable && !source.has_leader() {
        return Err("RAFT NO LEADER".to_owned());
    }
    let read = if serializable {
        source.read_serializable()
    } else {
        linearizable(io, source, limit).await
    };
    read.map_err(|error| format!("RANGE ERROR:{error}"))
}

async fn linearizable(io: &Io, source: &dyn StatusSource, limit: Duration) -> Result<(), String> {
    let read = io.timeout(limit, source.read_linearizable()).await;
    read.unwrap_or_else(|| Err(TIMED_OUT.to_owned()))
}

/// Handles `/livez`, `/readyz` and the subpaths of their individual checks. Returns `None` if the
/// path names no check.
pub async fn checks(
    io: &Io,
    source: &dyn StatusSource,
    limit: Duration,
    request: &Request,
) -> Option<Response> {
    let path = request.path.clone();
    let (kind, rest, all) = match path.strip_prefix("/livez") {
        Some(rest) => ("livez", rest, LIVEZ),
        None => ("readyz", path.strip_prefix("/readyz")?, READYZ),
    };
    let exists = |name: &&str| *name != KEYSPACES || source.keyspaces_ready().is_some();
    let all = all.iter().copied().filter(exists);
    let wanted: Vec<&'static str> = match rest.strip_prefix('/') {
        None if rest.is_empty() => all.collect(),
        None => return None,
        Some(name) => all.filter(|known| *known == name).collect(),
    };
    if wanted.is_empty() {
        return None;
    }
    if request.method != "GET" {
        let fields = vec![("path", path.into()), ("status-code", 405.into())];
        log::warn("Health request error", fields);
        return Some(Response::wrong_method("GET"));
    }
    // `exclude` does not apply to the path of an individual check.
    let wanted = if rest.is_empty() { without_excluded(request, wanted) } else { wanted };
    let verbose = request.query().any(|(key, _)| key == "verbose");
    let mut lines = String::new();
    let mut failures = Vec::new();
    for name in wanted {
        let outcome = check(io, source, limit, name).await;
        source.count_check(kind, name, outcome.is_ok());
        match outcome {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(error) => {
                lines.push_str(&format!("[-]{name} failed: {error}\n"));
                failures.push(format!("{name}: {error}"));
            }
        }
    }
    if !failures.is_empty() {
        let fields = vec![
            ("path", path.into()),
            ("reason", failures.join("; ").into()),
            ("status-code", 503.into()),
        ];
        log::repeated_in_outage(Level::Error, "Health check error", fields);
        return Some(Response::plain(503, format!("{lines}\n")));
    }
    let shown = if verbose { lines.as_str() } else { "" };
    Some(Response::plain(200, format!("{shown}ok\n")))
}

fn without_excluded(request: &Request, wanted: Vec<&'static str>) -> Vec<&'static str> {
    let excluded: Vec<String> =
        request.query().filter(|(key, _)| key == "exclude").map(|(_, value)| value).collect();
    let unknown: Vec<String> = excluded
        .iter()
        .filter(|name| !wanted.contains(&name.as_str()))
        .map(|name| format!("{name:?}"))
        .collect();
    if !unknown.is_empty() {
        let fields = vec![("missing-health-checks", unknown.join(",").into())];
        log::warn("some health checks cannot be excluded", fields);
    }
    wanted.into_iter().filter(|name| !excluded.iter().any(|other| other == name)).collect()
}

async fn check(
    io: &Io,
    source: &dyn StatusSource,
    limit: Duration,
    name: &str,
) -> Result<(), String> {
    match name {
        "data_corruption" if source.alarms().contains(&Alarm::Corrupt) => {
            Err("alarm activated: CORRUPT".to_owned())
        }
        "serializable_read" => source.read_serializable(),
        "linearizable_read" => linearizable(io, source, limit).await,
        "non_learner" if source.is_learner() => Err("not supported for learner".to_owned()),
        KEYSPACES => source.keyspaces_ready().unwrap_or(Ok(())),
        _ => Ok(()),
    }
}
