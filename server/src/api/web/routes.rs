//! The HTTP routes of each kind of port.
//!
//! ```text
//!              client  metrics  peer
//! /health …      yes     yes     no     also /livez, /readyz, /metrics, /ui
//! /version       yes     no      yes
//! /debug/vars    yes     no      no
//! /v3/…          yes     no      no     goes to the gateway instead; see `policy`
//! /members       no      no      yes    also /raft/probing, /downgrade/enabled
//! ```

use std::time::Instant;

use ringbolt_engine::peer::RINGBOLT_FIELD;
use ringbolt_engine::state::Member;
use serde_json::{Map, Value, json};

use super::status::StatusSource;
use super::{Port, Router, health, page};
use crate::codec::http::{JSON, PLAIN, Request, Response, target};
use crate::log::line::timestamp;
use crate::version::RELEASE;

/// The content type of `/metrics`.
pub const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// Computes the response to a request.
pub async fn handle(router: &Router, request: &Request) -> Response {
    let (io, source) = (&router.io, &*router.source);
    let limit = router.settings.read_time_max;
    let path = request.path.as_str();
    // Like Go's mux, canonicalize the path without decoding it.
    let sent = request.raw_path();
    let canonical = target::clean(sent);
    if canonical != sent && request.method != "CONNECT" {
        return redirect(request, &target::url(&canonical, request.raw_query()));
    }
    match (router.port, path) {
        (Port::Client | Port::Metrics, "/health") => {
            health::health(io, source, limit, request).await
        }
        (Port::Client | Port::Metrics, "/metrics") => {
            source.collect_counts().await;
            metrics(router, request)
        }
        (Port::Client | Port::Metrics, _) if page::is_at(path) => page::respond(request),
        (Port::Client | Port::Metrics, _)
            if path.starts_with("/livez") || path.starts_with("/readyz") =>
        {
            let checked = health::checks(io, source, limit, request).await;
            checked.unwrap_or_else(Response::not_found)
        }
        (Port::Client | Port::Peer, "/version") => only_get(request, || version(source)),
        (Port::Client, "/debug/vars") => only_get(request, || debug_vars(router)),
        (Port::Peer, "/members") => only_get(request, || members(source)),
        (Port::Peer, "/downgrade/enabled") => only_get(request, || {
            Response::new(200, PLAIN, source.versions().is_downgrading.to_string())
        }),
        (Port::Peer, "/raft/probing") => {
            let now = timestamp(io.wall());
            Response::new(200, PLAIN, format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"))
        }
        _ => Response::not_found(),
    }
}

fn only_get(request: &Request, response: impl FnOnce() -> Response) -> Response {
    if request.method == "GET" { response() } else { Response::wrong_method("GET") }
}

/// Redirects to `to`. As in Go, only `GET` and `HEAD` get an HTML body.
pub fn redirect(request: &Request, to: &str) -> Response {
    let signs = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&#34;"), ('\'', "&#39;")];
    let shown = signs.iter().fold(to.to_owned(), |text, (sign, name)| text.replace(*sign, name));
    let body = format!("<a href=\"{shown}\">Temporary Redirect</a>.\n\n");
    let mut response = match request.method.as_str() {
        "GET" | "HEAD" => Response::new(307, "text/html; charset=utf-8", body),
        _ => Response::empty(307),
    };
    response.fields.push(("Location", to.to_owned()));
    response
}

/// Handles `/metrics` for any HTTP method. Only the Prometheus text format is supported.
///
/// The status page adds `?verdict`, and gets the verdict on these metrics as a last line. So it
/// needs no further route through a proxy, and its verdict and its figures are of the same moment.
fn metrics(router: &Router, request: &Request) -> Response {
    let mut text = router.source.metrics();
    if request.query().any(|(key, _)| key == "verdict") {
        let report = router.witness.borrow_mut().report(&text, Instant::now());
        text += &format!("# VERDICT {report}\n");
    }
    let mut response = Response::new(200, METRICS_TYPE, text);
    let accepted = request.field("accept-encoding").unwrap_or_default();
    let takes_gzip = accepted.split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let refused = parts.any(|weight| matches!(weight, "q=0" | "q=0.0"));
        matches!(name, "gzip" | "*") && !refused
    });
    if takes_gzip {
        response = response.gzip();
    }
    response.chunked = true;
    response
}

fn version(source: &dyn StatusSource) -> Response {
    let versions = source.versions();
    let (cluster, storage) = match versions.cluster {
        Some(cluster) => (cluster, versions.storage),
        None => ("not_decided".to_owned(), "3.5.0".to_owned()),
    };
    let server = versions.server;
    let body = format!(
        "{{\"etcdserver\":\"{server}\",\"etcdcluster\":\"{cluster}\",\"storage\":\"{storage}\"}}"
    );
    Response::new(200, JSON, body)
}

fn members(source: &dyn StatusSource) -> Response {
    let rows: Vec<String> = source.members().iter().map(member).collect();
    let mut response = Response::new(200, JSON, format!("[{}]\n", rows.join(",")));
    response.fields.push(("X-Etcd-Cluster-Id", format!("{:x}", source.cluster_id())));
    response.fields.push((RINGBOLT_FIELD, "1".to_owned()));
    response
}

/// Formats the JSON by hand to keep etcd's order of the keys.
fn member(member: &Member) -> String {
    // This route needs no authentication, so secrets in the URLs are hidden.
    let shown = |urls: &[String]| crate::config::secret::of_json(&json!(urls));
    let mut text = format!("{{\"id\":{},\"peerURLs\":{}", member.id.0, shown(&member.peer_urls));
    if member.is_learner {
        text.push_str(",\"isLearner\":true");
    }
    if !member.name.is_empty() {
        text.push_str(&format!(",\"name\":{}", Value::from(member.name.as_str())));
    }
    if !member.client_urls.is_empty() {
        text.push_str(&format!(",\"clientURLs\":{}", shown(&member.client_urls)));
    }
    text.push('}');
    text
}

fn debug_vars(router: &Router) -> Response {
    let raft = router.source.raft();
    let leads = raft.leader == raft.id;
    let hex = |id: u64| format!("{id:x}");
    let progress: Map<String, Value> =
        raft.matched.iter().map(|(id, index)| (hex(*id), json!({"match": index}))).collect();
    let status = json!({
        "id": hex(raft.id),
        "term": raft.term,
        "vote": hex(raft.vote),
        "commit": raft.commit,
        "lead": hex(raft.leader),
        "raftState": if leads { "StateLeader" } else { "StateFollower" },
        "applied": raft.applied,
        "progress": progress,
        "leadtransferee": "0",
    });
    let figures = ringbolt_io::process::stats();
    // Provide the keys of Go's `memstats` that scripts look for. The values are approximations.
    let memory = json!({
        "Alloc": figures.resident_bytes,
        "Sys": figures.virtual_bytes,
        "HeapAlloc": figures.resident_bytes,
        "HeapSys": figures.virtual_bytes,
        "NumGC": 0,
    });
    let body = format!(
        "{{\n\"cmdline\": {},\n\"file_descriptor_limit\": {},\n\"memstats\": {memory},\n\
         \"raft.status\": {status},\n\"ringbolt.version\": \"{RELEASE}\"\n}}\n",
        json!(router.settings.command_line),
        figures.open_files_limit,
    );
    let mut response = Response::new(200, "application/json; charset=utf-8", body);
    response.chunked = true;
    response
}
