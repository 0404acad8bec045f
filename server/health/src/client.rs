//! The client of one member. Its errors have the form "cause; next step".

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_client::{Connection, Endpoint, Status, log_in, refuses_http2, tls_error};
use ringbolt_connect::flags::{COMMAND_TIMEOUT_DEFAULT, Login, Settings};
use ringbolt_io::error_text;
use ringbolt_proto::etcdserverpb::{StatusRequest, StatusResponse};
use ringbolt_proto::method::Name;

use super::call::{Call, OnMessage};
use super::gateway;

/// The largest response. It fits a page of keys, or a sample of values that all have etcd's largest
/// default size.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Pairs of a part of a gRPC error's text and the next step to suggest for that error.
const HINTS: [(&str, &str); 7] = [
    ("unknown service", "give a client URL, and not a peer URL"),
    ("user name is empty", "give --user, or a --cert whose CN is a user"),
    ("user name not found", "give --user, or a --cert whose CN is a user"),
    ("authentication failed", "check --user and its password"),
    ("invalid auth token", "give a valid --auth-jwt-token, or --user"),
    ("permission denied", "use a user with the role root, or a --prefix that it may read"),
    ("CommonName", "give a URL that serves gRPC, or use a client certificate without a CN"),
];

/// The client.
pub struct Client {
    endpoint: Endpoint,
    /// `None` if the listener serves only the JSON gateway.
    connection: Option<Connection>,
    token: String,
    timeout: Duration,
}

impl Client {
    /// Connects and logs in.
    pub fn open(endpoint: Endpoint, settings: &Settings) -> Result<Client, String> {
        let (mut client, status) = Client::connect(endpoint, settings, String::new());
        let opened = match status {
            Err(error) if Status::of(&error).is_none() => Err(error),
            _ => client.log_in(&settings.login),
        };
        opened.map_err(|error| client.explain(&error))?;
        Ok(client)
    }

    /// Connects, and asks for the member's status with `token`, which may be empty. It does not log
    /// in, because a login needs a quorum. The client can be used if the member has answered, even
    /// with a refusal.
    pub(crate) fn connect(
        endpoint: Endpoint,
        settings: &Settings,
        token: String,
    ) -> (Client, io::Result<StatusResponse>) {
        let timeout = settings.command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT);
        let dial_timeout = settings.dial_timeout.unwrap_or(timeout);
        let mut client = Client { endpoint, connection: None, token, timeout };
        let status = match Connection::establish(&client.endpoint, dial_timeout) {
            Ok(connection) => {
                client.connection = Some(connection);
                client.status()
            }
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                return (Client { timeout: dial_timeout, ..client }, Err(error));
            }
            Err(error) => Err(error),
        };
        let status = status.or_else(|first| {
            let is_tls_failure = tls_error(&first).is_some() && !refuses_http2(&first);
            let is_final = first.kind() == ErrorKind::TimedOut || is_tls_failure;
            if Status::of(&first).map_or(is_final, |status| !status.is_unserved()) {
                return Err(first);
            }
            client.connection = None;
            client.status().map_err(|second| {
                let is_the_cause = Status::of(&second).is_some() || refuses_http2(&first);
                if is_the_cause { second } else { first }
            })
        });
        (client, status)
    }

    /// Gets a token for the later calls. A member without authentication needs none.
    pub(crate) fn log_in(&mut self, login: &Login) -> io::Result<()> {
        self.token.clear();
        self.token = match login {
            Login::Nothing => String::new(),
            Login::Token(token) => token.clone(),
            Login::Password { name, password } => {
                log_in(name, password, |it| self.unary(Name::Authenticate, it))?.unwrap_or_default()
            }
        };
        Ok(())
    }

    /// Makes the later calls with `token`, which may be empty.
    pub(crate) fn set_token(&mut self, token: String) {
        self.token = token;
    }

    /// The token that the calls carry; empty for none.
    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    /// Calls `Maintenance/Status`.
    pub(crate) fn status(&mut self) -> io::Result<StatusResponse> {
        let status: StatusResponse = self.unary(Name::Status, &StatusRequest::default())?;
        if status.version.is_empty() {
            return Err(io::Error::other("the status is not that of Ringbolt or etcd"));
        }
        Ok(status)
    }

    /// Calls a unary method.
    pub fn call<R: Message + Default>(
        &mut self,
        method: Name,
        request: &impl Message,
    ) -> Result<R, String> {
        self.unary(method, request).map_err(|error| self.explain(&error))
    }

    fn unary<R: Message + Default>(
        &mut self,
        method: Name,
        request: &impl Message,
    ) -> io::Result<R> {
        self.unary_within(method, request, self.timeout)
    }

    /// Calls a unary method with a time limit of its own.
    pub(crate) fn unary_within<R: Message + Default>(
        &mut self,
        method: Name,
        request: &impl Message,
        time_max: Duration,
    ) -> io::Result<R> {
        let request = request.encode_to_vec();
        let call = Call { method, request, time_max, bytes_max: RESPONSE_BYTES_MAX };
        let mut response = None;
        self.exchange(&call, &mut |message| {
            response = Some(R::decode(Bytes::from(message))?);
            Ok(())
        })?;
        response.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the response is empty"))
    }

    /// Makes a call of any kind, as [`Call::over_grpc`] does.
    pub fn exchange(&mut self, call: &Call, on_message: OnMessage<'_>) -> io::Result<()> {
        let Some(connection) = &mut self.connection else {
            return gateway::exchange(&self.endpoint, &self.token, call, on_message);
        };
        connection.set_token(&self.token);
        call.over_grpc(connection, on_message)
    }

    /// Describes an error of [`Client::exchange`] for the user.
    pub fn explain(&self, error: &io::Error) -> String {
        match (Status::of(error), error.kind()) {
            (Some(Status { message, .. }), _) => {
                let hint = HINTS.iter().find(|(cause, _)| message.contains(cause));
                hint.map_or(message.clone(), |(_, hint)| format!("{message}; {hint}"))
            }
            (None, ErrorKind::TimedOut) => no_answer(self.timeout),
            (None, ErrorKind::FileTooLarge) => "a response is too long; give a --prefix".to_owned(),
            (None, _) => error_text(&self.endpoint.explain(error)),
        }
    }
}

/// Describes a timeout for the user.
pub(crate) fn no_answer(timeout: Duration) -> String {
    format!("no answer within {timeout:?}; check that the member runs and has a leader")
}
