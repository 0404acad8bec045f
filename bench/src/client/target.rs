//! The servers that a workload runs against, and how to connect to them.

use std::io::{self, ErrorKind, IsTerminal};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringbolt_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, MemberListRequest, MemberListResponse,
    StatusRequest, StatusResponse,
};

use super::tls::TlsOptions;
use super::{Connection, Endpoint, Status, method};
use crate::flags;
use crate::limits::{DIAL_TIME_DEFAULT, STALL_TIME_DEFAULT};
use crate::report::model::Run;

/// The flags that say where and how to connect.
#[derive(Clone, clap::Args)]
#[command(next_help_heading = "Connection")]
pub struct TargetOptions {
    /// Servers, separated by commas: host:port, http://, https://, unix:// or unixs:// URLs. The
    /// connections go to them in turn.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "127.0.0.1:2379",
        visible_alias = "endpoint"
    )]
    endpoints: Vec<String>,
    /// Connects only to the leader of the cluster that the endpoints belong to.
    #[arg(long)]
    target_leader: bool,
    #[command(flatten)]
    tls: TlsOptions,
    /// User to authenticate as. Without a password, it is read from standard input.
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Password of --user, whose name may then contain a colon.
    #[arg(long, requires = "user")]
    password: Option<String>,
    /// Timeout for each connection to be established [default: 3s].
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    dial_timeout: Option<Duration>,
    /// Ends the run if a server leaves all calls unanswered, or all calls fail, for this long
    /// [default: 10s].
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
    /// True for servers that this process has started and will delete.
    pub is_own: bool,
    /// Watches the servers' processes, if they are our own.
    pub observer: Option<Arc<dyn Observer>>,
    /// A server that answers nothing for this long counts as stalled.
    pub timeout: Duration,
    dial_timeout: Duration,
    user: Option<AuthenticateRequest>,
    /// Hashing a password takes a server many milliseconds, so all connections share one token.
    token: Arc<Mutex<Option<String>>>,
}

impl TargetOptions {
    /// Reads the certificates and the password, and finds the leader if that is asked for.
    pub fn target(&self) -> io::Result<Target> {
        if self.auto_sync_interval.is_some_and(|interval| !interval.is_zero()) {
            eprintln!("warning: --auto-sync-interval has no effect: the endpoints stay as given");
        }
        let mut target = Target::plain(self.parse(&self.endpoints)?);
        target.user = self.credentials()?;
        target.timeout = self.timeout.unwrap_or(target.timeout);
        let dial_timeout = self.dial_timeout.filter(|time| !time.is_zero());
        target.dial_timeout = dial_timeout.unwrap_or(target.dial_timeout);
        if self.target_leader {
            target.endpoints = self.leader(&target)?;
        }
        Ok(target)
    }

    fn parse(&self, texts: &[String]) -> io::Result<Vec<Endpoint>> {
        let mut endpoints = Vec::new();
        let mut config = None;
        for text in texts.iter().map(|text| text.trim()).filter(|text| !text.is_empty()) {
            let (is_tls, plain) = split_scheme(text, self.tls.is_given())?;
            let endpoint = Endpoint::parse(&plain);
            if is_tls && config.is_none() {
                config = Some(self.tls.config()?);
            }
            endpoints.push(match &config {
                Some(config) if is_tls => endpoint.with_tls(config.clone()),
                _ => endpoint,
            });
        }
        if endpoints.is_empty() {
            return Err(io::Error::other("there is no endpoint; give one with --endpoints"));
        }
        Ok(endpoints)
    }

    fn credentials(&self) -> io::Result<Option<AuthenticateRequest>> {
        let Some(user) = self.user.as_deref().filter(|user| !user.is_empty()) else {
            return Ok(None);
        };
        let (name, password) = match (&self.password, user.split_once(':')) {
            (Some(password), _) => (user, password.clone()),
            (None, Some((name, password))) => (name, password.to_owned()),
            (None, None) => (user, read_password()?),
        };
        Ok(Some(AuthenticateRequest { name: name.to_owned(), password }))
    }

    /// Prefers an endpoint that was given, since the client URLs may not be reachable from here.
    fn leader(&self, target: &Target) -> io::Result<Vec<Endpoint>> {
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
        match list.members.iter().find(|member| member.id == leader) {
            Some(member) => self.parse(&member.client_ur_ls),
            None => Err(io::Error::other("--target-leader: the cluster has no leader")),
        }
    }
}

/// Returns whether an endpoint uses TLS, and its text for [`Endpoint::parse`].
fn split_scheme(text: &str, has_tls_flags: bool) -> io::Result<(bool, String)> {
    let refuse = |cause: &str| Err(io::Error::other(format!("--endpoints: {cause}")));
    let (is_tls, address) = match text.split_once(':') {
        Some(("unix", _)) => return Ok((false, text.to_owned())),
        Some(("unixs", path)) => return Ok((true, format!("unix:{path}"))),
        _ if text.contains('@') => return refuse("give the user with --user, not in a URL"),
        _ => match text.split_once("://") {
            Some(("http", address)) => (false, address),
            Some(("https", address)) => (true, address),
            Some(_) => return refuse(&format!("{text:?}: use http, https, unix or unixs")),
            None => (has_tls_flags, text),
        },
    };
    match address.trim_end_matches('/').rsplit_once(':') {
        Some(("", port)) => Ok((is_tls, format!("localhost:{port}"))),
        Some((_, port)) if port.parse::<u16>().is_ok() => Ok((is_tls, address.to_owned())),
        _ => refuse(&format!("{text:?} is not host:port, such as 127.0.0.1:2379")),
    }
}

fn read_password() -> io::Result<String> {
    if io::stdin().is_terminal() {
        eprint!("Password: ");
        return console::Term::stderr().read_secure_line();
    }
    let line = io::stdin().lines().next().transpose()?;
    line.ok_or_else(|| io::Error::other("--user has no password; give it as NAME:PASSWORD"))
}

impl Target {
    /// Returns a target without a user, and with the default timeouts.
    pub fn plain(endpoints: Vec<Endpoint>) -> Target {
        assert!(!endpoints.is_empty());
        Target {
            endpoints,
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

    /// Opens a blocking, authenticated connection to [`Target::endpoint`].
    pub fn connect(&self, index: usize) -> io::Result<Connection> {
        let endpoint = self.endpoint(index);
        let connection = Connection::establish(endpoint, self.dial_timeout);
        let mut connection = connection.map_err(|error| {
            let advice = advice(&error, endpoint);
            io::Error::new(error.kind(), format!("cannot connect to {endpoint}: {error}; {advice}"))
        })?;
        connection.set_read_timeout(self.timeout)?;
        let Some(user) = &self.user else { return Ok(connection) };
        let mut token = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if token.is_none() {
            *token = authenticate(&mut connection, user).map_err(|error| {
                io::Error::other(format!("{endpoint}: --user {:?}: {error}", user.name))
            })?;
        }
        token.iter().for_each(|token| connection.set_token(token));
        Ok(connection)
    }

    /// Makes the next connection authenticate, and returns the request for a new token.
    pub fn expire_token(&self) -> Option<&AuthenticateRequest> {
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.user.as_ref()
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
) -> io::Result<Option<String>> {
    let is_disabled = |status: &Status| status.message.ends_with("authentication is not enabled");
    match connection.request::<AuthenticateResponse>(method::AUTHENTICATE, user) {
        Ok(response) => Ok(Some(response.token)),
        Err(error) if Status::of(&error).is_some_and(is_disabled) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the next step after a failed connection attempt.
fn advice(error: &io::Error, endpoint: &Endpoint) -> &'static str {
    if error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error()) {
        return "use fewer connections, or raise the hard limit on open files";
    }
    match (error.get_ref().and_then(|inner| inner.downcast_ref()), error.kind()) {
        (Some(rustls::Error::InvalidCertificate(_)), _) => {
            "give the server's CA with --cacert, and use a name that is in its certificate"
        }
        (Some(rustls::Error::AlertReceived(_)), _) => {
            "give a client certificate that the server trusts with --cert and --key"
        }
        (_, ErrorKind::TimedOut) => "check the server and the network, or raise --dial-timeout",
        (_, ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::ConnectionReset) => {
            match endpoint.tls() {
                Some(_) => "check that this is an etcd client port with TLS, and --cert and --key",
                None => {
                    "check that this is an etcd client port; with TLS, use https:// or --cacert"
                }
            }
        }
        _ => "check --endpoints, and that the server is running",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_decides_on_tls_before_the_flags() {
        let of = |text, has_flags| {
            let (is_tls, plain) = split_scheme(text, has_flags).ok()?;
            Some((is_tls, Endpoint::parse(&plain).to_string()))
        };
        assert_eq!(of("a:1", false), Some((false, "a:1".into())));
        assert_eq!(of("a:1", true), Some((true, "a:1".into())));
        assert_eq!(of("http://a:1/", true), Some((false, "a:1".into())));
        assert_eq!(of("https://[::1]:1", false), Some((true, "[::1]:1".into())));
        assert_eq!(of(":2379", false), Some((false, "localhost:2379".into())));
        assert_eq!(of("unix:a@b", true), Some((false, "unix://a@b".into())));
        assert_eq!(of("unixs:///run/s", false), Some((true, "unix:///run/s".into())));
        for wrong in ["a", "a:b", "ftp://a:1", "https://user:password@a:1"] {
            assert_eq!(of(wrong, false), None, "{wrong}");
        }
    }
}
