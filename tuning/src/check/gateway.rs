//! A client of one member's JSON gateway and `/metrics`, and the messages that it reads.

use std::io::{self, BufReader, Read};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use ureq::http::Response;
use ureq::{Agent, Body};

use super::transport::Dialer;

/// A page of keys, or a sample of values that all have etcd's largest default size, fits.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024 * 1024;
const METRICS_BYTES_MAX: u64 = 32 * 1024 * 1024;
const ERROR_BYTES_MAX: u64 = 1024;

/// The client. It follows no redirect and uses no proxy, so a token goes only to its member.
pub struct Gateway {
    agent: Agent,
    origin: String,
    is_tls: bool,
    timeout: Duration,
    token: Option<String>,
}

/// `etcdserverpb.ResponseHeader`. In all messages, a field with its default value is absent.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Header {
    pub cluster_id: Number,
    pub member_id: Number,
    pub revision: Number,
}

/// `StatusResponse`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub header: Header,
    pub version: String,
    pub db_size: Number,
    pub db_size_in_use: Number,
    pub leader: Number,
    pub raft_index: Number,
    pub raft_applied_index: Number,
    /// Negative without a quota, and absent before etcd 3.6.
    pub db_size_quota: Number,
    pub errors: Vec<String>,
}

/// `MemberListResponse`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct MemberList {
    pub members: Vec<Member>,
}

/// `Member`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Member {
    #[serde(rename = "ID")]
    pub id: Number,
    /// Empty until the member has started.
    pub name: String,
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
}

/// `RangeResponse`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Range {
    pub header: Header,
    pub kvs: Vec<KeyValue>,
    pub more: bool,
    pub count: Number,
}

/// `mvccpb.KeyValue`, with only the length of the value.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct KeyValue {
    #[serde(deserialize_with = "decode")]
    pub key: Vec<u8>,
    #[serde(rename = "value", deserialize_with = "decoded_length")]
    pub value_bytes: u64,
    pub version: Number,
}

/// A 64-bit integer, which the gateway sends as a string. A negative one is 0.
#[derive(Clone, Copy, Default)]
pub struct Number(pub u64);

impl Gateway {
    /// Connects at the first call.
    pub fn new(dialer: Dialer) -> Gateway {
        let (is_tls, timeout) = (dialer.tls.is_some(), dialer.timeout);
        let config = Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .timeout_global(Some(timeout))
            .build();
        // The scheme is always http, because TLS is the dialer's business.
        let origin = format!("http://{}", dialer.endpoint.authority());
        let agent = Agent::with_parts(config, dialer.clone(), dialer);
        Gateway { agent, origin, is_tls, timeout, token: None }
    }

    /// Logs in for all further calls. A member without authentication needs no token.
    pub fn authenticate(&mut self, name: &str, password: &str) -> Result<(), String> {
        let request = json!({"name": name, "password": password});
        match self.call::<Value>("auth/authenticate", &request) {
            Ok(response) => self.token = response["token"].as_str().map(str::to_owned),
            Err(error) if error.contains("authentication is not enabled") => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Calls the method at `/v3/{route}`.
    pub fn call<T: DeserializeOwned>(&self, route: &str, request: &Value) -> Result<T, String> {
        let body = self.post(route, request, self.timeout)?.into_reader().take(RESPONSE_BYTES_MAX);
        serde_json::from_reader(BufReader::new(body)).map_err(|error| match error.is_io() {
            true => self.explain(io::Error::from(error).into()),
            false => format!("the response to /v3/{route} is not etcd's, or too long: {error}"),
        })
    }

    /// Starts a call whose response must end within `time`.
    pub fn post(&self, route: &str, request: &Value, time: Duration) -> Result<Body, String> {
        let mut call = self.agent.post(format!("{}/v3/{route}", self.origin));
        if let Some(token) = &self.token {
            call = call.header("authorization", token);
        }
        let call = call.content_type("application/json").config().timeout_global(Some(time));
        self.body_of(call.build().send(request.to_string()))
    }

    /// The text of `/metrics`.
    pub fn metrics(&self) -> Result<String, String> {
        let body = self.body_of(self.agent.get(format!("{}/metrics", self.origin)).call())?;
        let text = body.into_with_config().limit(METRICS_BYTES_MAX).read_to_string();
        text.map_err(|error| self.explain(error))
    }

    fn body_of(&self, response: Result<Response<Body>, ureq::Error>) -> Result<Body, String> {
        let (head, body) = response.map_err(|error| self.explain(error))?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let mut bytes = Vec::new();
        let _ = body.into_reader().take(ERROR_BYTES_MAX).read_to_end(&mut bytes);
        let json: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let message = json["message"].as_str().unwrap_or(text.trim());
        let hints = [
            ("user name is empty", "give --user"),
            ("authentication failed", "check --user and its password"),
            ("permission denied", "use a user with the role root, or a --prefix that it may read"),
            ("CommonName", "with authentication on, use a client certificate without a CN"),
        ];
        match hints.into_iter().find(|(cause, _)| message.contains(cause)) {
            Some((_, hint)) => Err(format!("{message}; {hint}")),
            None if json["message"].is_string() => Err(message.to_owned()),
            None => Err(format!("HTTP {}: {message}; {}", head.status, self.protocol_hint())),
        }
    }

    fn explain(&self, error: ureq::Error) -> String {
        let error = match error {
            ureq::Error::Io(error) => error,
            ureq::Error::Timeout(_) => io::ErrorKind::TimedOut.into(),
            other => return format!("{other}; {}", self.protocol_hint()),
        };
        let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        let hint = match (tls_error, error.kind()) {
            (Some(rustls::Error::InvalidCertificate(_)), _) => {
                "give the members' CA as --cacert, and a host that their certificate names"
            }
            (Some(rustls::Error::AlertReceived(_)), _) => {
                "give a --cert and --key that the member trusts"
            }
            (_, io::ErrorKind::TimedOut) => {
                let timeout = humantime::format_duration(self.timeout);
                return format!(
                    "no answer within {timeout}; check that the member runs and has a leader"
                );
            }
            (_, io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound) => {
                "check that the member runs and listens there"
            }
            (_, io::ErrorKind::PermissionDenied) => "run as a user that may use the socket",
            _ => self.protocol_hint(),
        };
        format!("{}; {hint}", ringbolt_io::error_text(&error))
    }

    fn protocol_hint(&self) -> &'static str {
        if self.is_tls {
            "check the host, that the listener has TLS, and that it serves the JSON gateway \
             (--enable-grpc-gateway, --listen-client-http-urls)"
        } else {
            "check the host, whether the listener needs https, and that it serves the JSON gateway \
             (--enable-grpc-gateway, --listen-client-http-urls)"
        }
    }
}

/// Bytes as the gateway takes them.
pub fn encode(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn decode<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<u8>, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(input)?).map_err(de::Error::custom)
}

fn decoded_length<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    Ok(String::deserialize(input)?.trim_end_matches('=').len() as u64 * 3 / 4)
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Number, D::Error> {
        let number: i128 = String::deserialize(input)?.parse().map_err(de::Error::custom)?;
        u64::try_from(number.max(0)).map(Number).map_err(de::Error::custom)
    }
}
