//! What the flags and the variables mean together.

use std::env::VarError;
use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use super::{ConnectionOptions, ENDPOINT_DEFAULT, boolean, duration, positive_duration};
use crate::dns::Resolver;
use crate::endpoint::Endpoint;
use crate::tls::{ServerCheck, Source, TlsFlags};

/// The flags that have no effect in any tool.
const UNUSED: [&str; 3] = ["max-request-bytes", "max-recv-bytes", "debug"];

/// Where the tools differ.
#[derive(Clone, Copy)]
pub struct Tool {
    /// Whether it pings members, so that the keepalive flags have an effect.
    pub sends_pings: bool,
    /// Whether the flag `--user NAME:PASSWORD` wins over `ETCDCTL_PASSWORD`. If not, as in etcdctl,
    /// the colon is part of the name.
    pub prefers_inline_password: bool,
}

/// The validated options. A time is `None` if the tool's default applies, and is never zero.
pub struct Settings {
    /// Never empty.
    pub endpoints: Vec<Endpoint>,
    /// Whether the endpoints come from an environment variable and not from a flag.
    pub are_exported: bool,
    /// For the endpoints that use TLS.
    pub tls: TlsFlags,
    /// Whether a TLS flag is set, for [`Endpoint::parse`].
    pub wants_tls: bool,
    /// How the tool logs in, apart from its client certificate.
    pub login: Login,
    /// `--dial-timeout`.
    pub dial_timeout: Option<Duration>,
    /// `--command-timeout`.
    pub command_timeout: Option<Duration>,
    /// `--keepalive-time`.
    pub keepalive_time: Option<Duration>,
    /// `--keepalive-timeout`.
    pub keepalive_timeout: Option<Duration>,
    /// The lines about flags without an effect, which the tool shows once.
    pub warnings: Vec<String>,
}

/// What the client presents besides its certificate.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    /// No token.
    Nothing,
    /// The token that `Authenticate` gives for these.
    Password {
        /// The user name. It may hold a password by mistake, so no message shows it.
        name: String,
        /// The password.
        password: String,
    },
    /// A fixed token.
    Token(String),
}

/// Why the connection flags and their variables cannot be used.
#[derive(Debug)]
pub enum SettingsError {
    /// There is a certificate without its key, or the reverse.
    HalfAKeyPair,
    /// The flag or variable, the cause and the next step.
    Other(String),
}

impl From<String> for SettingsError {
    fn from(text: String) -> SettingsError {
        SettingsError::Other(text)
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            SettingsError::HalfAKeyPair => "set both --cert and --key, or neither",
            SettingsError::Other(text) => text,
        })
    }
}

impl std::error::Error for SettingsError {}

/// The sources that complete the flags: the variables, the password prompt and DNS.
pub(super) struct Environment<'a> {
    pub variable: &'a dyn Fn(&str) -> Result<String, VarError>,
    pub password: &'a dyn Fn() -> io::Result<Option<String>>,
    pub resolver: &'a dyn Fn() -> Resolver,
}

impl ConnectionOptions {
    /// Validates the options with the variables of this process. It may ask for the password and
    /// look up SRV records, and reads no certificate.
    ///
    /// # Errors
    /// The flag or variable, the cause and the next step; never a secret.
    pub fn settings(&self, tool: Tool) -> Result<Settings, SettingsError> {
        let variable = &|name: &str| std::env::var(name);
        let (password, resolver) = (&read_password, &Resolver::of_system);
        self.resolve(tool, &Environment { variable, password, resolver })
    }

    pub(super) fn resolve(
        &self,
        tool: Tool,
        from: &Environment<'_>,
    ) -> Result<Settings, SettingsError> {
        let mut warnings = Vec::new();
        let time = |name, flag| {
            Ok::<_, String>(from.value(name, flag, duration)?.filter(|time| !time.is_zero()))
        };
        let keepalive_time = time("keepalive-time", &self.keepalive_time)?;
        let keepalive_timeout = time("keepalive-timeout", &self.keepalive_timeout)?;
        let mut unused = Vec::new();
        for (name, flag) in
            UNUSED.iter().zip([&self.max_request_bytes, &self.max_recv_bytes, &self.debug])
        {
            unused.extend(from.text(name, flag)?.map(|_| format!("--{name}")));
        }
        if !tool.sends_pings {
            unused.extend(keepalive_time.map(|_| "--keepalive-time".to_owned()));
            unused.extend(keepalive_timeout.map(|_| "--keepalive-timeout".to_owned()));
        }
        if !unused.is_empty() {
            warnings.push(format!("no effect in this tool: {}", unused.join(", ")));
        }
        let (ca, cert) = (from.file("cacert", &self.cacert)?, from.file("cert", &self.cert)?);
        let key = from.file("key", &self.key)?;
        let trusts_any_server =
            from.value("insecure-skip-tls-verify", &self.insecure_skip_tls_verify, boolean)?;
        let wants_tls = [&ca, &cert, &key].iter().any(|file| file.is_some())
            || trusts_any_server == Some(true)
            || from.value("insecure-transport", &self.insecure_transport, boolean)? == Some(false);
        let (listed, domain) = self.members(from, &mut warnings)?;
        let endpoints = parse_endpoints(&listed, wants_tls)?;
        let has_tls = endpoints.iter().any(|endpoint| endpoint.url.is_tls());
        if has_tls && cert.is_some() != key.is_some() {
            return Err(SettingsError::HalfAKeyPair);
        }
        if wants_tls && !has_tls {
            warnings.push("the TLS flags have no effect: every endpoint has http://".into());
        }
        if has_tls && ca.is_some() && trusts_any_server == Some(true) {
            let text = "--cacert has no effect: with --insecure-skip-tls-verify or its variable, \
                        any certificate is accepted";
            warnings.push(text.into());
        }
        let check = match trusts_any_server {
            Some(true) => ServerCheck::Nothing,
            _ => ServerCheck::ChainAndName,
        };
        let command_timeout =
            from.value("command-timeout", &self.command_timeout, positive_duration)?;
        let has_domain = self.discovery_srv.as_ref().is_some_and(|it| !it.is_empty());
        let is_named = !self.endpoints.is_empty() || has_domain;
        Ok(Settings {
            endpoints,
            are_exported: !is_named && listed != ENDPOINT_DEFAULT,
            tls: TlsFlags { ca, own: cert.zip(key), check, domain },
            wants_tls,
            dial_timeout: time("dial-timeout", &self.dial_timeout)?,
            command_timeout: command_timeout.filter(|time| !time.is_zero()),
            keepalive_time,
            keepalive_timeout,
            login: self.login(tool, from, &mut warnings)?,
            warnings,
        })
    }

    /// The endpoints, separated by commas, and the domain that their certificates must have.
    fn members(
        &self,
        from: &Environment<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(String, Option<String>), String> {
        // An empty `--endpoints "$UNSET"` must not send anything to the default.
        let flag = (!self.endpoints.is_empty()).then(|| self.endpoints.join(","));
        let listed = from.value("endpoints", &flag, |text| Ok(text.to_owned()))?;
        let domain = match (from.text("discovery-srv", &self.discovery_srv)?, listed) {
            (None, listed) => return Ok((listed.unwrap_or(ENDPOINT_DEFAULT.into()), None)),
            (Some(_), Some(listed)) if self.discovery_srv.is_none() => {
                warnings.push("ETCDCTL_DISCOVERY_SRV has no effect beside --endpoints".into());
                return Ok((listed, None));
            }
            (Some(domain), _) => domain,
        };
        if flag.is_some() {
            warnings.push("--endpoints has no effect beside --discovery-srv".into());
        }
        let name = from.text("discovery-srv-name", &self.discovery_srv_name)?;
        let suffix = name.map(|name| format!("-{name}")).unwrap_or_default();
        let is_secure =
            from.value("insecure-discovery", &self.insecure_discovery, boolean)? == Some(false);
        let services = [("https", "etcd-client-ssl"), ("http", "etcd-client")];
        let (resolver, mut urls, mut failures) = ((from.resolver)(), Vec::new(), Vec::new());
        for (scheme, service) in services.iter().take(if is_secure { 1 } else { 2 }) {
            let name = format!("_{service}{suffix}._tcp.{domain}");
            match resolver.srv(&name) {
                Ok(found) if found.is_empty() => failures.push(format!("{name} has no records")),
                Ok(found) => {
                    urls.extend(
                        found.iter().map(|(host, port)| format!("{scheme}://{host}:{port}")),
                    );
                }
                Err(error) => failures.push(error),
            }
        }
        if urls.is_empty() {
            let causes = failures.join(", ");
            return Err(format!("--discovery-srv: {causes}; check the domain, or use --endpoints"));
        }
        Ok((urls.join(","), is_secure.then_some(domain)))
    }

    fn login(
        &self,
        tool: Tool,
        from: &Environment<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Login, String> {
        let user = from.text("user", &self.user)?;
        let password = from.text("password", &self.password)?;
        let is_user_a_flag = user.is_some() && self.user.is_some();
        if let Some(token) = from.text("auth-jwt-token", &self.auth_jwt_token)? {
            if self.auth_jwt_token.is_some() || !is_user_a_flag {
                let unused = "--user and --password have no effect beside --auth-jwt-token";
                warnings.extend(user.or(password).map(|_| unused.to_owned()));
                return Ok(Login::Token(token));
            }
            warnings.push("ETCDCTL_AUTH_JWT_TOKEN has no effect beside --user".into());
        }
        let Some(user) = user else {
            warnings.extend(password.map(|_| "--password has no effect without --user".to_owned()));
            return Ok(Login::Nothing);
        };
        let is_inline = password.is_none()
            || (tool.prefers_inline_password && is_user_a_flag && self.password.is_none());
        if let Some((name, password)) = user.split_once(':').filter(|_| is_inline) {
            return Ok(Login::Password { name: name.into(), password: password.into() });
        }
        // A flag or variable that is set but empty gives the empty password.
        let password = password.or(self.password.clone());
        let password = password.or_else(|| (from.variable)("ETCDCTL_PASSWORD").ok());
        let password = password.or_else(|| (from.password)().ok().flatten());
        let missing = "--user has no password; give NAME:PASSWORD, or set ETCDCTL_PASSWORD";
        Ok(Login::Password { name: user, password: password.ok_or(missing)? })
    }
}

impl Environment<'_> {
    /// The value of the flag `name`, or else that of its variable.
    fn value<T: Clone>(
        &self,
        name: &str,
        flag: &Option<T>,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let variable = format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_"));
        match (flag, (self.variable)(&variable)) {
            (Some(value), _) => Ok(Some(value.clone())),
            (None, Ok(text)) if !text.is_empty() => {
                parse(&text).map(Some).map_err(|cause| format!("{variable}: {cause}"))
            }
            (None, Err(VarError::NotUnicode(_))) => Err(format!("{variable}: give text in UTF-8")),
            (None, _) => Ok(None),
        }
    }

    fn text(&self, name: &str, flag: &Option<String>) -> Result<Option<String>, String> {
        Ok(self.value(name, flag, |text| Ok(text.to_owned()))?.filter(|text| !text.is_empty()))
    }

    fn file(&self, name: &'static str, flag: &Option<PathBuf>) -> Result<Option<Source>, String> {
        let path = self.value(name, flag, |text| Ok(PathBuf::from(text)))?;
        Ok(path.filter(|it| !it.as_os_str().is_empty()).map(|path| Source { flag: name, path }))
    }
}

fn parse_endpoints(listed: &str, wants_tls: bool) -> Result<Vec<Endpoint>, String> {
    let texts = listed.split(',').map(str::trim).filter(|text| !text.is_empty());
    let is_socket = |text: &str| text.starts_with("unix:") || text.starts_with("unixs:");
    // Check the whole list for credentials before an error quotes any entry. A password may hold a
    // comma, and so reach into another entry.
    if texts.clone().any(|text| text.contains('@') && !is_socket(text)) {
        return Err("--endpoints must not contain a user or a password; use --user".into());
    }
    let endpoints: Result<Vec<_>, _> = texts.map(|text| Endpoint::parse(text, wants_tls)).collect();
    match endpoints {
        Ok(endpoints) if endpoints.is_empty() => {
            Err("there is no endpoint; give one with --endpoints".into())
        }
        endpoints => endpoints.map_err(|cause| format!("--endpoints: {cause}")),
    }
}

/// Asks on the terminal, or reads one line.
fn read_password() -> io::Result<Option<String>> {
    if io::stdin().is_terminal() {
        let terminal = console::Term::stderr();
        terminal.write_str("Password: ")?;
        return terminal.read_secure_line().map(Some);
    }
    io::stdin().lines().next().transpose()
}
