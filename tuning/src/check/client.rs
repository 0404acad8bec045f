//! The client of one member. Its errors have the form "cause; next step".

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_client::{Connection, Endpoint, Status, http_get, refuses_http2, tls_error};
use ringbolt_connect::flags::{COMMAND_TIMEOUT_DEFAULT, Login, Settings};
use ringbolt_io::error_text;
use ringbolt_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, StatusRequest, StatusResponse,
};
use ringbolt_proto::method::Name;

use super::call::{Call, OnMessage};
use super::gateway;

/// A page of keys, or a sample of values that all have etcd's largest default size, fits.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The next step for a status, by a part of its text.
const HINTS: [(&str, &str); 6] = [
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
    /// Connects, logs in, and asks for the member's status.
    pub fn open(
        endpoint: Endpoint,
        settings: &Settings,
    ) -> Result<(Client, StatusResponse), String> {
        let timeout = settings.command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT);
        let dial_timeout = settings.dial_timeout.unwrap_or(timeout);
        let mut client = Client { endpoint, connection: None, token: String::new(), timeout };
        let status = match Connection::establish(&client.endpoint, dial_timeout) {
            Ok(connection) => {
                client.connection = Some(connection);
                client.begin(&settings.login)
            }
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                return Err(no_answer(dial_timeout));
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
            let status = client.begin(&settings.login);
            status.map_err(|second| {
                let is_the_cause = Status::of(&second).is_some() || refuses_http2(&first);
                if is_the_cause { second } else { first }
            })
        });
        let status = status.map_err(|error| client.explain(&error))?;
        Ok((client, status))
    }

    /// A member without authentication needs no token.
    fn begin(&mut self, login: &Login) -> io::Result<StatusResponse> {
        let is_disabled = |it: &Status| it.message.ends_with("authentication is not enabled");
        self.token = match login.clone() {
            Login::Nothing => String::new(),
            Login::Token(token) => token,
            Login::Password { name, password } => {
                match self.unary(Name::Authenticate, &AuthenticateRequest { name, password }) {
                    Ok(AuthenticateResponse { token, .. }) => token,
                    Err(error) if Status::of(&error).is_some_and(is_disabled) => String::new(),
                    Err(error) => return Err(error),
                }
            }
        };
        self.unary(Name::Status, &StatusRequest::default())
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
        let (request, time_max) = (request.encode_to_vec(), self.timeout);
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

    /// The text of `/metrics`.
    pub fn metrics(&self) -> Result<String, String> {
        http_get(&self.endpoint, "/metrics", self.timeout).map_err(|error| match error.kind() {
            ErrorKind::TimedOut => no_answer(self.timeout),
            _ => format!("{}; with --listen-client-http-urls, give those URLs", error_text(&error)),
        })
    }

    /// Words an error of [`Client::exchange`].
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

fn no_answer(timeout: Duration) -> String {
    let timeout = humantime::format_duration(timeout);
    format!("no answer within {timeout}; check that the member runs and has a leader")
}
