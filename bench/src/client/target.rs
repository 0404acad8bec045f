//! The servers that a workload runs against, and how to connect to them.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringbolt_connect::flags::{ConnectionOptions, Login, Settings, Tool};
use ringbolt_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, MemberListRequest, MemberListResponse,
    StatusRequest, StatusResponse,
};

use super::{Connection, Endpoint, Status, Token, http_get, method};
use crate::flags;
use crate::limits::{DIAL_TIME_DEFAULT, STALL_TIME_DEFAULT};
use crate::report::model::Run;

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
    timeout: Option<Duration>,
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
    user: Option<AuthenticateRequest>,
    /// Hashing a password takes a server many milliseconds, so all connections share one token.
    token: Arc<Mutex<Option<Token>>>,
}

impl TargetOptions {
    /// Reads the variables, the certificates and the password, and finds the leader if that is
    /// asked for. Only a command that starts no server of its own may call this. One that
    /// `compacts` must name its servers, because that erases the history of all their keys.
    pub fn target(&self, timeout_default: Duration, compacts: bool) -> io::Result<Target> {
        let tool = Tool { sends_pings: false, prefers_inline_password: true };
        let mut settings = self.connection.settings(tool).map_err(io::Error::other)?;
        if let Some(first) = settings.endpoints.first().filter(|_| settings.are_exported) {
            if compacts {
                return Err(io::Error::other(format!(
                    "a compaction erases history, and only an ETCDCTL_ variable names {}; if that \
                     is the server to compact, give it with --endpoints",
                    first.url
                )));
            }
            eprintln!("using {}, which an ETCDCTL_ variable names", first.url);
        }
        if self.auto_sync_interval.is_some_and(|interval| !interval.is_zero()) {
            let text = "--auto-sync-interval has no effect: the endpoints stay as given";
            settings.warnings.push(text.to_owned());
        }
        let mut target = Target::plain(endpoints(&mut settings)?);
        match settings.login.clone() {
            Login::Nothing => {}
            Login::Password { name, password } => {
                target.user = Some(AuthenticateRequest { name, password });
            }
            Login::Token(token) => target.token = Arc::new(Mutex::new(Some(Token::new(token)))),
        }
        target.timeout = self.timeout.or(settings.command_timeout).unwrap_or(timeout_default);
        target.dial_timeout = settings.dial_timeout.unwrap_or(target.dial_timeout);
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

/// Prefers an endpoint that was given, since the client URLs may not be reachable from here.
fn leader(target: &Target, mut settings: Settings) -> io::Result<Vec<Endpoint>> {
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
    endpoints(&mut settings)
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
            user: None,
            token: Arc::default(),
        }
    }

    /// Returns the same target with only this endpoint.
    pub fn only(&self, endpoint: &Endpoint) -> Target {
        Target { endpoints: vec![endpoint.clone()], ..self.clone() }
    }

    /// Returns the endpoints, separated by commas.
    pub fn label(&self) -> String {
        self.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns the endpoint of the connection with this number.
    pub fn endpoint(&self, index: usize) -> &Endpoint {
        &self.endpoints[index % self.endpoints.len()]
    }

    /// Returns the metrics of the server behind one of the endpoints.
    pub fn metrics(&self, endpoint: &Endpoint, timeout: Duration) -> io::Result<String> {
        let endpoint = self.http_endpoints.get(&endpoint.to_string()).unwrap_or(endpoint);
        http_get(endpoint, "/metrics", timeout)
    }

    /// Opens a blocking, authenticated connection to [`Target::endpoint`].
    pub fn connect(&self, index: usize) -> io::Result<Connection> {
        let endpoint = self.endpoint(index);
        let connection = Connection::establish(endpoint, self.dial_timeout);
        let mut connection = connection.map_err(|error| {
            let cause = endpoint.explain(&error);
            io::Error::new(error.kind(), format!("cannot connect to {endpoint}: {cause}"))
        })?;
        connection.set_read_timeout(self.timeout)?;
        let mut token = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(user) = &self.user
            && token.as_ref().is_none_or(Token::is_due)
        {
            *token = authenticate(&mut connection, user)
                .map_err(|error| io::Error::other(format!("{endpoint}: --user: {error}")))?;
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
}

/// Like etcd's client, goes on without a token if the server has auth disabled.
fn authenticate(
    connection: &mut Connection,
    user: &AuthenticateRequest,
) -> io::Result<Option<Token>> {
    let is_disabled = |status: &Status| status.message.ends_with("authentication is not enabled");
    match connection.request::<AuthenticateResponse>(method::AUTHENTICATE, user) {
        Ok(response) => Ok(Some(Token::new(response.token))),
        Err(error) if Status::of(&error).is_some_and(is_disabled) => Ok(None),
        Err(error) => Err(error),
    }
}
