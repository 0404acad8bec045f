//! The HTTP routes of each kind of port.
//!
//! ```text
//!              client  metrics  peer
//! /health …      yes     yes     no     also /livez, /readyz, /metrics
//! /version       yes     no      yes
//! /debug/vars    yes     no      no
//! /v3/…          yes     no      no     the gateway; see `gateway`
//! /members       no      no      yes    also /raft/probing, /downgrade/enabled
//! ```

use serde_json::{Map, Value, json};

use super::status::{Member, StatusSource};
use super::{Port, Router, health};
use crate::http::{PLAIN, Request, Response, target};
use crate::log;
use crate::log::line::timestamp;

/// The content type of `/metrics`.
pub const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
const JSON: &str = "application/json";
/// Paths of the JSON gateway below `/v3/`.
const GATEWAY: &[&str] = &[
    "kv/range",
    "kv/put",
    "kv/deleterange",
    "kv/txn",
    "kv/compaction",
    "watch",
    "lease/grant",
    "lease/revoke",
    "kv/lease/revoke",
    "lease/keepalive",
    "lease/timetolive",
    "kv/lease/timetolive",
    "lease/leases",
    "kv/lease/leases",
    "cluster/member/add",
    "cluster/member/remove",
    "cluster/member/update",
    "cluster/member/list",
    "cluster/member/promote",
    "maintenance/alarm",
    "maintenance/status",
    "maintenance/defragment",
    "maintenance/hash",
    "maintenance/hashkv",
    "maintenance/snapshot",
    "maintenance/transfer-leadership",
    "maintenance/downgrade",
    "auth/enable",
    "auth/disable",
    "auth/status",
    "auth/authenticate",
    "auth/user/add",
    "auth/user/get",
    "auth/user/list",
    "auth/user/delete",
    "auth/user/changepw",
    "auth/user/grant",
    "auth/user/revoke",
    "auth/role/add",
    "auth/role/get",
    "auth/role/list",
    "auth/role/delete",
    "auth/role/grant",
    "auth/role/revoke",
    "lock/lock",
    "lock/unlock",
    "election/campaign",
    "election/proclaim",
    "election/leader",
    "election/observe",
    "election/resign",
];

/// Routes a request. On the client port it also applies the host whitelist and CORS.
pub async fn handle(router: &Router, request: &Request) -> Response {
    if router.port != Port::Client {
        return route(router, request).await;
    }
    if let Some(rejection) = check_host(router, request) {
        return rejection;
    }
    let mut response = if request.method == "OPTIONS" {
        Response::empty(200)
    } else {
        route(router, request).await
    };
    if let Some(origin) = allowed_origin(router, request) {
        let cors = [
            ("Access-Control-Allow-Headers", "accept, content-type, authorization".to_owned()),
            ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE".to_owned()),
            ("Access-Control-Allow-Origin", origin),
        ];
        response.fields.splice(0..0, cors);
    }
    response
}

/// Returns a 421 response if the host is not in the whitelist. This prevents DNS rebinding attacks.
fn check_host(router: &Router, request: &Request) -> Option<Response> {
    let known = &router.settings.host_whitelist;
    let host = match request.host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => request.host.split(':').next().unwrap_or_default(),
    };
    if known.is_empty() || known.iter().any(|name| name == "*" || name == host) {
        return None;
    }
    log::warn(
        "rejecting HTTP request to prevent DNS rebinding attacks",
        vec![("host", host.into())],
    );
    let text = format!(
        "The Host field {host:?} is not one this server answers to (CVE-2018-5702).\n\
         Add it to the list: --host-whitelist {host:?}, or use TLS.\n"
    );
    Some(Response::plain(421, text))
}

fn allowed_origin(router: &Router, request: &Request) -> Option<String> {
    let known = &router.settings.cors;
    if known.is_empty() || known.iter().any(|origin| origin == "*") {
        return Some("*".to_owned());
    }
    let origin = request.field("origin")?;
    known.iter().any(|known| known == origin).then(|| origin.to_owned())
}

async fn route(router: &Router, request: &Request) -> Response {
    let (io, source) = (&router.io, &*router.source);
    let limit = router.settings.read_time_max;
    let path = request.path.as_str();
    // Like Go's mux, canonicalize the path without decoding it. A redirect then escapes it twice.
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
            metrics(source, request)
        }
        (Port::Client | Port::Metrics, _)
            if path.starts_with("/livez") || path.starts_with("/readyz") =>
        {
            let checked = health::checks(io, source, limit, request).await;
            checked.unwrap_or_else(Response::not_found)
        }
        (Port::Client | Port::Peer, "/version") => only_get(request, || version(source)),
        (Port::Client, "/debug/vars") => only_get(request, || debug_vars(router)),
        (Port::Client, "/v3") if router.settings.gateway => {
            redirect(request, &target::url("/v3/", request.raw_query()))
        }
        (Port::Client, _) if router.settings.gateway => gateway(request),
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
fn redirect(request: &Request, to: &str) -> Response {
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
fn metrics(source: &dyn StatusSource, request: &Request) -> Response {
    let mut response = Response::new(200, METRICS_TYPE, source.metrics());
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

/// The JSON gateway is not implemented: its known paths get 501, and unknown ones etcd's 404.
fn gateway(request: &Request) -> Response {
    let path = request.path.as_str();
    let below = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
    let Some(below) = below else { return Response::not_found() };
    let body = |code: u16, text: &str| format!("{{\"code\":{code}, \"message\":\"{text}\"}}");
    if !GATEWAY.contains(&below) {
        return Response::new(404, JSON, body(5, "Not Found"));
    }
    let text = match request.method.as_str() {
        "POST" => "the JSON gateway is not part of this build; use gRPC",
        _ => "Method Not Allowed",
    };
    Response::new(501, JSON, body(12, text))
}

fn members(source: &dyn StatusSource) -> Response {
    let rows: Vec<String> = source.members().iter().map(member).collect();
    let mut response = Response::new(200, JSON, format!("[{}]\n", rows.join(",")));
    response.fields.push(("X-Etcd-Cluster-Id", format!("{:x}", source.cluster_id())));
    response
}

/// Formats the JSON by hand to keep etcd's order of the keys.
fn member(member: &Member) -> String {
    let mut text = format!("{{\"id\":{},\"peerURLs\":{}", member.id, json!(member.peer_urls));
    if member.is_learner {
        text.push_str(",\"isLearner\":true");
    }
    if !member.name.is_empty() {
        text.push_str(&format!(",\"name\":{}", Value::from(member.name.as_str())));
    }
    if !member.client_urls.is_empty() {
        text.push_str(&format!(",\"clientURLs\":{}", json!(member.client_urls)));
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
         \"raft.status\": {status}\n}}\n",
        json!(router.settings.command_line),
        figures.open_files_limit,
    );
    let mut response = Response::new(200, "application/json; charset=utf-8", body);
    response.chunked = true;
    response
}
