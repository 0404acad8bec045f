//! The servers that a workload runs against, and how to connect to them.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringbolt_connect::flags::{ConnectionOptions, Login, Settings, Tool, subcommands_first};
use ringbolt_connect::text::printable;
use ringbolt_proto::etcdserverpb::{
    AuthenticateRequest, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse,
};
use ringbolt_proto::ringboltpb::{TopRequest, TopResponse};

use super::{
    Connection, Endpoint, Metrics, Purpose, Token, clusters, http_get, log_in, method, refusal,
};
use crate::flags;
use crate::limits::{DIAL_TIME_DEFAULT, METRICS_TIME_MAX, STALL_TIME_DEFAULT};
use crate::report::model::{Run, UNIX_SOCKET};
use crate::report::rounds::distinct;

const TOP: &str = "/ringboltpb.Activity/Top";
const TOOL: Tool = Tool { sends_pings: false, prefers_inline_password: true };

/// The flags that say where and how to connect.
#[derive(Clone, clap::Args)]
pub struct TargetOptions {
    #[command(flatten)]
    connection: ConnectionOptions,
    /// Connects only to the leader of the cluster that the endpoints belong to.
    #[arg(long)]
    target_leader: bool,
    /// Ends the run if a server leaves all calls unanswered, or all calls fail, for this long
    /// [default: --command-timeout].
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    pub timeout: Option<Duration>,
    /// Has no effect: the endpoints stay as given.
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    auto_sync_interval: Option<Duration>,
}

/// Measures the servers from outside during each measured window.
pub trait Observer: Send + Sync {
    /// Called when a window begins.
    fn begin(&self);
    /// Called when it ends, to add figures to its results.
    fn end(&self, run: &mut Run);
}

/// One server, or members of one cluster.
#[derive(Clone)]
pub struct Target {
    /// Never empty.
    pub endpoints: Vec<Endpoint>,
    /// Where `/metrics` is, by the text of each endpoint that serves only gRPC.
    pub http_endpoints: HashMap<String, Endpoint>,
    /// True for servers that this process has started and will delete.
    pub is_own: bool,
    /// Watches the servers' processes, if they are our own.
    pub observer: Option<Arc<dyn Observer>>,
    /// A server that answers nothing for this long counts as stalled.
    pub timeout: Duration,
    dial_timeout: Duration,
    /// The flag that has named the endpoints, for the advice in an error.
    flag: &'static str,
    user: Option<AuthenticateRequest>,
    /// Hashing a password takes a server many milliseconds, so all connections share one token.
    token: Arc<Mutex<Option<Token>>>,
}

impl TargetOptions {
    /// Reads the variables, the certificates and the password, refuses endpoints of several
    /// clusters, and finds the leader if that is asked for. A command that `compacts` must name its
    /// servers, because that erases the history of all their keys.
    pub fn target(
        &self,
        timeout_default: Duration,
        compacts: bool,
        purpose: Purpose,
    ) -> io::Result<Target> {
        let mut settings = self.connection.settings(TOOL).map_err(io::Error::other)?;
        if let Some(first) = settings.endpoints.first().filter(|_| settings.are_exported) {
            if compacts {
                return Err(io::Error::other(format!(
                    "a compaction erases history, and only an ETCDCTL_ variable names {}; if that \
                     is the server to compact, give it with --endpoints",
                    first.url
                )));
            }
            let urls = Vec::from_iter(settings.endpoints.iter().map(|it| it.url.to_string()));
            eprintln!("using {}, which an ETCDCTL_ variable names", urls.join(","));
        }
        let target = self.with_settings(&mut settings, timeout_default)?;
        self.narrow(target, &mut settings, !matches!(purpose, Purpose::Record), |clusters| {
            let command = crate::command();
            let words = subcommands_first(&command, std::env::args_os().collect());
            let words: Vec<String> = words[1..].iter().map(|it| it.display().to_string()).collect();
            let subcommand = command.find_subcommand(&words[0]).unwrap_or(&command);
            refusal::text(clusters, purpose, subcommand, &words)
        })
    }

    /// Like [`TargetOptions::target`], for several named servers, each with its own endpoints. It
    /// asks for a password only once.
    pub fn targets(&self, servers: &[(&str, &[String])]) -> io::Result<Vec<Target>> {
        let mut connection = self.connection.clone();
        connection.endpoints = servers.iter().flat_map(|(_, list)| list.to_vec()).collect();
        let mut settings = connection.settings(TOOL).map_err(io::Error::other)?;
        let all =
            Target { flag: "--server", ..self.with_settings(&mut settings, STALL_TIME_DEFAULT)? };
        let mut endpoints = all.endpoints.iter().cloned().zip(settings.endpoints.clone());
        let target = |(name, list): &(&str, &[String])| {
            let own;
            (own, settings.endpoints) = endpoints.by_ref().take(list.len()).unzip();
            let target = self.narrow(all.apart(own), &mut settings, true, |clusters| {
                let clusters = printable(&clusters.join(" and "));
                format!("{clusters} are different clusters; give each its own --server")
            });
            let target = target.and_then(|target| target.connect(0).map(|_| target));
            target.map_err(|error| io::Error::other(format!("{name}: {error}")))
        };
        servers.iter().map(target).collect()
    }

    fn with_settings(&self, settings: &mut Settings, timeout: Duration) -> io::Result<Target> {
        if self.auto_sync_interval.is_some_and(|interval| !interval.is_zero()) {
            let text = "--auto-sync-interval has no effect: the endpoints stay as given";
            settings.warnings.push(text.to_owned());
        }
        let mut target = Target::plain(endpoints(settings)?);
        match settings.login.clone() {
            Login::Nothing => {}
            Login::Password { name, password } => {
                target.user = Some(AuthenticateRequest { name, password });
            }
            Login::Token(token) => target.token = Arc::new(Mutex::new(Some(Token::new(token)))),
        }
        target.timeout = self.timeout.or(settings.command_timeout).unwrap_or(timeout);
        target.dial_timeout = settings.dial_timeout.unwrap_or(target.dial_timeout);
        Ok(target)
    }

    /// Applies `--target-leader`. If the endpoints belong to several clusters, fails instead with
    /// the text that `refuse` makes of each cluster's endpoints.
    fn narrow(
        &self,
        mut target: Target,
        settings: &mut Settings,
        may_lease: bool,
        refuse: impl FnOnce(&[String]) -> String,
    ) -> io::Result<Target> {
        let groups = clusters::group(&target, may_lease);
        if groups.len() > 1 {
            let as_given = |group: &Vec<usize>| {
                let texts = group.iter().map(|index| settings.endpoints[*index].text.as_str());
                texts.collect::<Vec<_>>().join(",")
            };
            return Err(io::Error::other(refuse(&groups.iter().map(as_given).collect::<Vec<_>>())));
        }
        if self.target_leader {
            target.endpoints = leader(&target, settings)?;
        }
        Ok(target)
    }
}

fn endpoints(settings: &mut Settings) -> io::Result<Vec<Endpoint>> {
    let endpoints = Endpoint::list(settings).map_err(io::Error::other)?;
    settings.warnings.drain(..).for_each(|warning| eprintln!("warning: {warning}"));
    Ok(endpoints)
}

/// Returns the leader's endpoints. It prefers an endpoint that was given, since the advertised
/// client URLs may not be reachable from here.
fn leader(target: &Target, settings: &mut Settings) -> io::Result<Vec<Endpoint>> {
    let mut leader = 0;
    for (index, endpoint) in target.endpoints.iter().enumerate() {
        let status = target.status(index)?;
        leader = status.leader;
        if status.header.is_some_and(|header| header.member_id == leader) {
            return Ok(vec![endpoint.clone()]);
        }
    }
    let list: MemberListResponse =
        target.connect(0)?.request(method::MEMBER_LIST, &MemberListRequest::default())?;
    let found = list.members.iter().find(|it| it.id == leader && !it.client_ur_ls.is_empty());
    let found =
        found.ok_or_else(|| io::Error::other("--target-leader: the cluster has no leader"))?;
    let parse = |url: &String| ringbolt_connect::endpoint::Endpoint::parse(url, settings.wants_tls);
    let urls: Result<_, _> = found.client_ur_ls.iter().map(parse).collect();
    settings.endpoints =
        urls.map_err(|cause| io::Error::other(format!("--target-leader: {cause}")))?;
    endpoints(settings)
}

impl Target {
    /// Returns a target without a user, and with the default timeouts.
    pub fn plain(endpoints: Vec<Endpoint>) -> Target {
        assert!(!endpoints.is_empty());
        Target {
            endpoints,
            http_endpoints: HashMap::new(),
            is_own: false,
            observer: None,
            timeout: STALL_TIME_DEFAULT,
            dial_timeout: DIAL_TIME_DEFAULT,
            flag: "--endpoints",
            user: None,
            token: Arc::default(),
        }
    }

    /// Returns the same target with only this endpoint.
    pub fn only(&self, endpoint: &Endpoint) -> Target {
        Target { endpoints: vec![endpoint.clone()], ..self.clone() }
    }

    /// Returns a target with the same options for what may be another cluster, where the token of
    /// a login would not be valid.
    pub fn apart(&self, endpoints: Vec<Endpoint>) -> Target {
        let token = Arc::new(Mutex::new(self.token().filter(|_| self.user.is_none())));
        Target { endpoints, token, ..self.clone() }
    }

    /// Returns true if an endpoint is a Unix socket or a loopback address.
    pub fn is_local(&self) -> bool {
        self.endpoints.iter().any(|endpoint| match endpoint {
            Endpoint::Unix(_) | Endpoint::UnixTls(..) => true,
            Endpoint::Tcp(address) | Endpoint::Tls(address, _) => {
                address.starts_with("localhost:")
                    || address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
            }
        })
    }

    /// Returns the endpoints, separated by commas.
    pub fn label(&self) -> String {
        self.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns the kind of the endpoints, such as "TCP", as a report names it.
    pub fn transport(&self) -> String {
        let kind = |endpoint: &Endpoint| match endpoint {
            Endpoint::Tcp(_) => "TCP".to_owned(),
            Endpoint::Tls(..) => "TLS".to_owned(),
            Endpoint::Unix(_) => UNIX_SOCKET.to_owned(),
            Endpoint::UnixTls(..) => format!("{UNIX_SOCKET} with TLS"),
        };
        distinct(self.endpoints.iter().map(kind)).join(" and ")
    }

    /// Returns the endpoint of the connection with this number.
    pub fn endpoint(&self, index: usize) -> &Endpoint {
        &self.endpoints[index % self.endpoints.len()]
    }

    /// Returns the metrics of the server behind one of the endpoints.
    pub fn metrics(&self, endpoint: &Endpoint, timeout: Duration) -> io::Result<Metrics> {
        let endpoint = self.http_endpoints.get(&endpoint.to_string()).unwrap_or(endpoint);
        Ok(Metrics::parse(&http_get(endpoint, "/metrics", timeout)?))
    }

    /// Opens a blocking, authenticated connection to [`Target::endpoint`].
    pub fn connect(&self, index: usize) -> io::Result<Connection> {
        let endpoint = self.endpoint(index);
        let connection = Connection::establish(endpoint, self.dial_timeout);
        let mut connection = connection.map_err(|error| {
            let cause = endpoint.explain(&error).replace("--endpoints", self.flag);
            io::Error::new(error.kind(), format!("cannot connect to {endpoint}: {cause}"))
        })?;
        connection.set_read_timeout(self.timeout)?;
        let mut token = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(user) = &self.user
            && token.as_ref().is_none_or(Token::is_due)
        {
            let call = |request: &_| connection.request(method::AUTHENTICATE, request);
            *token = log_in(&user.name, &user.password, call)
                .map_err(|error| io::Error::other(format!("{endpoint}: --user: {error}")))?
                .map(Token::new);
        }
        token.iter().for_each(|token| connection.set_token(&token.text));
        Ok(connection)
    }

    /// Returns the token of the latest connection.
    pub fn token(&self) -> Option<Token> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Makes the next connection authenticate, and returns the request for a new token.
    pub fn expire_token(&self) -> Option<&AuthenticateRequest> {
        let user = self.user.as_ref()?;
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Some(user)
    }

    /// Asks [`Target::endpoint`] for its status.
    pub fn status(&self, index: usize) -> io::Result<StatusResponse> {
        self.connect(index)?.request(method::STATUS, &StatusRequest::default())
    }

    /// Takes the first response of the first endpoint and hangs up, because a member counts all
    /// calls while `Top` is open.
    pub fn top(&self) -> io::Result<TopResponse> {
        let mut connection = self.connect(0)?;
        connection.set_read_timeout(METRICS_TIME_MAX)?;
        connection.stream_responses();
        connection.request(TOP, &TopRequest { interval_ms: 1000, depth: 1 })
    }
}
