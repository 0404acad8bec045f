//! The calls to one member. Each logs in when needed, and has a time limit.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use ringbolt_connect::file::read_file;
use ringbolt_connect::flags::{
    COMMAND_TIMEOUT_DEFAULT, ConnectionOptions, ENDPOINT_DEFAULT, Login, Settings, Tool,
};
use ringbolt_connect::url::Url;
use ringbolt_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, StatusRequest, StatusResponse, WatchRequest,
    WatchResponse,
};
use ringbolt_proto::method::{METHODS, Name};
use ringbolt_proto::ringboltpb::{
    FinishRequest, FinishResponse, FullRequest, FullResponse, LogRequest, LogResponse, TopRequest,
    TopResponse,
};
use ringbolt_server::log;
use tokio::sync::Mutex;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::dial;
use super::error::CallError;
use super::limits::{
    DIAL_TIMEOUT_DEFAULT, FINISH_TIMEOUT_DEFAULT, FULL_SILENCE_MAX, RESPONSE_BYTES_MAX,
};
use super::progress::Received;

/// One endpoint. It connects at its first call.
pub struct Member {
    url: Url,
    endpoint: Endpoint,
    settings: Arc<Settings>,
    channel: Mutex<Channel>,
    received: Received,
    /// `None` until the next login; empty if authentication was disabled at the last one.
    token: Mutex<Option<String>>,
}

/// The responses of a call after its first one. Dropping them cancels the call.
pub struct Responses<M> {
    url: Url,
    method: Name,
    stream: Streaming<M>,
    silence_max: Duration,
    received: Received,
}

impl Member {
    /// The members that the flags and the environment name. Call it inside the runtime.
    ///
    /// # Errors
    /// An option is invalid, or a TLS file cannot be used.
    pub fn list(options: ConnectionOptions) -> Result<Vec<Member>, String> {
        let settings = settings(options)?;
        warn_of_flags(&settings);
        let urls: Vec<Url> = settings.endpoints.iter().map(|it| it.url.clone()).collect();
        if urls.iter().any(Url::is_tls) {
            settings.tls.load(read_file)?;
        }
        let settings = Arc::new(settings);
        urls.into_iter().map(|url| Member::new(url, settings.clone())).collect()
    }

    /// The member at `url`. Call it inside the runtime.
    ///
    /// # Errors
    /// The host is invalid.
    pub fn new(url: Url, settings: Arc<Settings>) -> Result<Member, String> {
        let (endpoint, received) = (dial::endpoint(&url, &settings)?, Received::default());
        let channel = Mutex::new(dial::channel(&endpoint, &url, &settings, &received));
        Ok(Member { url, endpoint, settings, channel, received, token: Mutex::default() })
    }

    /// Calls `Maintenance/Status`.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn status(&self) -> Result<StatusResponse, CallError> {
        self.unary(Name::Status, StatusRequest {}).await
    }

    /// Calls `Activity/Top`, whose responses come once in each `interval`.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn top(
        &self,
        request: TopRequest,
        interval: Duration,
    ) -> Result<(TopResponse, Responses<TopResponse>), CallError> {
        let silence_max = interval + self.command_timeout();
        self.call(Name::ActivityTop, one(request), silence_max, RESPONSE_BYTES_MAX).await
    }

    /// Calls `Mixed/Finish`.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn finish(&self) -> Result<FinishResponse, CallError> {
        self.unary(Name::MixedFinish, FinishRequest {}).await
    }

    async fn unary<Q: Message + Clone + 'static, M: Message + Default + 'static>(
        &self,
        method: Name,
        request: Q,
    ) -> Result<M, CallError> {
        self.unary_within(method, request, RESPONSE_BYTES_MAX).await
    }

    /// Makes a call with one response, of at most `bytes_max`.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn unary_within<Q: Message + Clone + 'static, M: Message + Default + 'static>(
        &self,
        method: Name,
        request: Q,
        bytes_max: usize,
    ) -> Result<M, CallError> {
        let silence_max = self.command_timeout();
        let (response, mut rest) = self.call(method, one(request), silence_max, bytes_max).await?;
        rest.next().await.map(|_| response)
    }

    /// Calls `Backup/Full`, and waits for its first response.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn full(
        &self,
        request: FullRequest,
    ) -> Result<(FullResponse, Responses<FullResponse>), CallError> {
        self.call(Name::BackupFull, one(request), FULL_SILENCE_MAX, RESPONSE_BYTES_MAX).await
    }

    /// Calls `Backup/Log`, and waits for its first response.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn log(
        &self,
        request: LogRequest,
    ) -> Result<(LogResponse, Responses<LogResponse>), CallError> {
        self.call(Name::BackupLog, one(request), self.command_timeout(), RESPONSE_BYTES_MAX).await
    }

    /// Calls `Watch/Watch`, and waits for its first response. The caller limits later silences.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn watch(
        &self,
        requests: impl Fn() -> BoxStream<'static, WatchRequest>,
    ) -> Result<(WatchResponse, Responses<WatchResponse>), CallError> {
        self.call(Name::Watch, requests, Duration::MAX, RESPONSE_BYTES_MAX).await
    }

    fn command_timeout(&self) -> Duration {
        self.settings.command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT)
    }

    async fn call<Q: Message + 'static, M: Message + Default + 'static>(
        &self,
        method: Name,
        requests: impl Fn() -> BoxStream<'static, Q>,
        silence_max: Duration,
        bytes_max: usize,
    ) -> Result<(M, Responses<M>), CallError> {
        let attempts = async {
            let token = self.token().await?;
            match self.open(method, requests(), &token, bytes_max).await {
                Err(status) if is_outdated(&token, &status) => {
                    self.token.lock().await.take_if(|current| *current == token);
                    self.open(method, requests(), &self.token().await?, bytes_max).await
                }
                result => result,
            }
        };
        let response_max = match method {
            Name::MixedFinish => self.settings.command_timeout.unwrap_or(FINISH_TIMEOUT_DEFAULT),
            _ => self.command_timeout(),
        };
        let time_max = self.settings.dial_timeout.unwrap_or(DIAL_TIMEOUT_DEFAULT) + response_max;
        let received = self.received.clone();
        let Some(result) = received.unless_stalled(time_max, attempts).await else {
            // Replace the channel, because the connection may be dead without being closed.
            *self.channel.lock().await =
                dial::channel(&self.endpoint, &self.url, &self.settings, &received);
            return Err(CallError::Failed(format!("{self}: no response within {time_max:?}")));
        };
        let (first, stream) = result.map_err(|status| CallError::new(self, method, &status))?;
        Ok((first, Responses { url: self.url.clone(), method, stream, silence_max, received }))
    }

    /// The token to send; empty for none.
    async fn token(&self) -> Result<String, Status> {
        let (name, password) = match &self.settings.login {
            Login::Nothing => return Ok(String::new()),
            Login::Token(token) => return Ok(token.clone()),
            Login::Password { name, password } => (name.clone(), password.clone()),
        };
        // The lock is held during the login, so that concurrent calls share one token.
        let mut token = self.token.lock().await;
        if let Some(token) = &*token {
            return Ok(token.clone());
        }
        let request = AuthenticateRequest { name, password };
        let issued =
            match self.open(Name::Authenticate, one(request)(), "", RESPONSE_BYTES_MAX).await {
                Ok((AuthenticateResponse { token, .. }, mut rest)) => {
                    rest.message().await.map(|_| token)?
                }
                Err(status) if status.message().ends_with("authentication is not enabled") => {
                    String::new()
                }
                Err(status) => return Err(status),
            };
        Ok(token.insert(issued).clone())
    }

    async fn open<Q: Message + 'static, M: Message + Default + 'static>(
        &self,
        method: Name,
        messages: BoxStream<'static, Q>,
        token: &str,
        bytes_max: usize,
    ) -> Result<(M, Streaming<M>), Status> {
        let channel = self.channel.lock().await.clone();
        let mut grpc = Grpc::new(channel).max_decoding_message_size(bytes_max);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let mut request = Request::new(messages);
        if !token.is_empty() {
            let invalid = |_| Status::unauthenticated("the token has invalid characters");
            request.metadata_mut().insert("token", token.parse().map_err(invalid)?);
        }
        let path = PathAndQuery::from_static(METHODS[method as usize].path);
        let response = grpc.streaming(request, path, ProstCodec::<Q, M>::new()).await?;
        let mut stream = response.into_inner();
        let first = stream.message().await?;
        Ok((first.ok_or_else(|| Status::internal("the response is empty"))?, stream))
    }
}

impl fmt::Display for Member {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(formatter)
    }
}

impl<M> Responses<M> {
    /// The next response; `None` once the call has ended without an error.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn next(&mut self) -> Result<Option<M>, CallError> {
        let (url, time_max) = (&self.url, self.silence_max);
        match self.received.unless_stalled(time_max, self.stream.message()).await {
            Some(result) => result.map_err(|status| CallError::new(url, self.method, &status)),
            None => Err(CallError::Failed(format!("{url}: no data for {time_max:?}"))),
        }
    }
}

/// What the connection flags and the environment mean together.
///
/// # Errors
/// An option is invalid.
pub fn settings(mut options: ConnectionOptions) -> Result<Settings, String> {
    // An empty `--endpoints` means the local member. A systemd unit passes that when the variable
    // in `--endpoints=${VARIABLE}` is unset.
    let has_domain = std::env::var_os("ETCDCTL_DISCOVERY_SRV").is_some_and(|it| !it.is_empty());
    if options.endpoints == [""] && !has_domain {
        options.endpoints = vec![ENDPOINT_DEFAULT.into()];
    }
    let tool = Tool { sends_pings: true, prefers_inline_password: false };
    options.settings(tool).map_err(|error| error.to_string())
}

/// Logs the connection flags that have no effect.
pub fn warn_of_flags(settings: &Settings) {
    for warning in &settings.warnings {
        log::warn("ignoring a connection flag", vec![("cause", warning.as_str().into())]);
    }
}

/// Returns a function that makes a stream of just `request`, afresh for each attempt of a call.
fn one<Q: Clone + Send + 'static>(request: Q) -> impl Fn() -> BoxStream<'static, Q> {
    move || stream::iter([request.clone()]).boxed()
}

/// Whether a new login may help: the token has expired, the users have changed since it was issued,
/// or authentication was enabled after the last login.
fn is_outdated(token: &str, status: &Status) -> bool {
    match status.code() {
        Code::Unauthenticated | Code::InvalidArgument => true,
        // Without a token the caller is the CN of its certificate, which may be no user at all.
        Code::PermissionDenied | Code::FailedPrecondition => token.is_empty(),
        _ => false,
    }
}
