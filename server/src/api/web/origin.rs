//! Tells whether a request comes from a web page of another site.
//!
//! A browser lets any page send a `POST` or open a WebSocket without asking the server first, so
//! CORS fields cannot protect the gateway. But it always names the page in `Origin`, which a script
//! can neither change nor remove.

use std::net::IpAddr;

use crate::codec::http::Request;
use crate::codec::http1::websocket;

/// Whether `origin`, which `request` has sent, may be a page of another site.
pub(super) fn is_foreign(request: &Request, origin: &str) -> bool {
    let Some((scheme, authority)) = origin.split_once("://") else { return true };
    let host = host_of(authority);
    // WebSocket libraries make up an origin, from the server's address or from `localhost`. Unlike
    // for a `POST`, a script cannot change the browser's `User-Agent`.
    let is_browser = request.field("user-agent").is_some_and(|agent| agent.contains("Mozilla/"));
    if websocket::is_upgrade(request) && !is_browser {
        return !is_local(host) && !host.eq_ignore_ascii_case(host_of(&request.host));
    }
    // The browser's own verdict also holds behind a proxy that rewrites `Host`.
    let is_same_origin = authority.eq_ignore_ascii_case(&request.host)
        || request.field("sec-fetch-site") == Some("same-origin");
    // By DNS rebinding, any site can point its own name at this server, unless TLS binds that name.
    let is_rebindable = scheme != "https" && !is_local(host) && host.parse::<IpAddr>().is_err();
    !is_same_origin || is_rebindable
}

/// The host of `host:port` or `[host]:port`, where the port is optional. A path is ignored.
pub(super) fn host_of(authority: &str) -> &str {
    match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => authority.split([':', '/']).next().unwrap_or_default(),
    }
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
