//! What the client port decides before routing: the host whitelist, CORS, and whether a request
//! goes to the JSON gateway. This runs on the shard of the connection.

use super::origin::{host_of, is_foreign};
use super::routes::redirect;
use crate::codec::http::{Fields, Request, Response, target};
use crate::config::Config;
use crate::config::origin::with_port;
use crate::log;

/// The settings of a client port.
#[derive(Clone, Debug)]
pub struct Policy {
    /// `--cors`: the other origins whose pages are served, each with its port, or `*` for all.
    pub cors: Vec<String>,
    /// `--host-whitelist`. An empty list or `*` allows every host.
    pub host_whitelist: Vec<String>,
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
}

/// Where a request goes. The fields are added to its response.
pub(super) enum Decision {
    /// The response is already known.
    Respond(Response),
    /// To the keyspace's router.
    Route(Fields),
    /// To the JSON gateway.
    Gateway(Fields),
}

impl Policy {
    /// The settings that `config` gives all client ports.
    #[must_use]
    pub fn of(config: &Config) -> Policy {
        Policy {
            cors: config.cors.clone(),
            host_whitelist: config.host_whitelist.clone(),
            gateway: config.enable_grpc_gateway,
        }
    }

    pub(super) fn decide(&self, request: &Request, is_tls: bool) -> Decision {
        // With TLS, the server's certificate already binds the host name.
        if !is_tls && let Some(rejection) = self.check_host(request) {
            return Decision::Respond(rejection);
        }
        let fields = self.cors_fields(request);
        if request.method == "OPTIONS" {
            return Decision::Respond(Response::empty(200).with_fields(fields));
        }
        // The router redirects a path that is not canonical.
        if !self.gateway || target::clean(request.raw_path()) != request.raw_path() {
            return Decision::Route(fields);
        }
        if request.path == "/v3" {
            let response = redirect(request, &target::url("/v3/", request.raw_query()));
            return Decision::Respond(response.with_fields(fields));
        }
        let is_refused = |origin| fields.is_empty() && is_foreign(request, origin);
        match target::below_gateway(request.path.as_bytes()) {
            Some(_) if request.field("origin").is_some_and(is_refused) => {
                let text = "Web pages of this origin may not use the JSON gateway. To allow them, \
                            add the origin to the server's --cors.\n";
                Decision::Respond(Response::plain(403, text))
            }
            Some(_) => Decision::Gateway(fields),
            None => Decision::Route(fields),
        }
    }

    /// Returns a 421 response if the host is not in the whitelist. This prevents DNS rebinding.
    fn check_host(&self, request: &Request) -> Option<Response> {
        let (known, host) = (&self.host_whitelist, host_of(&request.host));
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

    fn cors_fields(&self, request: &Request) -> Fields {
        let origin = if self.cors.iter().any(|origin| origin == "*") {
            Some("*")
        } else {
            request.field("origin").filter(|origin| self.cors.contains(&with_port(origin)))
        };
        let Some(origin) = origin else { return Vec::new() };
        vec![
            ("Access-Control-Allow-Headers", "accept, content-type, authorization".to_owned()),
            ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE".to_owned()),
            ("Access-Control-Allow-Origin", origin.to_owned()),
        ]
    }
}
