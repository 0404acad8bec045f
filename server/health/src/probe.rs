//! The questions that each endpoint is asked. None of them changes a key or a setting.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_client::{Code, Connection, Endpoint, Status, http_get, tls_error};
use ringbolt_connect::flags::{COMMAND_TIMEOUT_DEFAULT, Login, Settings};
use ringbolt_connect::url::Url;
use ringbolt_io::error_text;
use ringbolt_proto::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, StatusResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use ringbolt_proto::method::Name;
use serde::Deserialize;

use crate::call::Call;
use crate::client::{Client, no_answer};
use crate::metrics::Metrics;

/// The pause before a read is repeated that an election has interrupted.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Errors that still prove a quorum, because a member checks a read's permission only after the
/// quorum has confirmed the read.
const REFUSALS_AFTER_READ: [&str; 2] = ["permission denied", "user name is empty"];
const LOGIN_IS_IMPOSSIBLE: &str =
    "no login is possible without a quorum; to ask the other members, name them in --endpoints";
const LOGIN_IS_SLOW: &str = "the login has not completed in time; raise --command-timeout";
const IS_A_STRANGER: &str =
    "the server has not shown that it is a member; to log in there, name it in --endpoints";
/// The first response of a watch has little more than a header.
const WATCH_BYTES_MAX: u64 = 64 * 1024;

/// Why an endpoint has not told its status.
#[derive(Clone, Debug)]
pub struct Failure {
    pub kind: FailureKind,
    /// Has the form "cause; next step".
    pub text: String,
}

/// What a failure tells about the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// Nothing listens at the endpoint.
    Closed,
    /// No answer has come in time.
    Silent,
    /// The password or the token of the flags is wrong.
    Denied,
    /// Any other error, such as a missing login or a refused certificate.
    Other,
}

/// The outcome of a linearizable read, which a member can serve only together with a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    Passed,
    Failed,
    /// The member does not serve a linearizable read to this client. A learner serves none at all.
    NotPossible,
}

/// The outcome of asking a peer URL for the member list. That needs no login, and works before the
/// member has a leader.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerPort {
    /// The peer URL has answered with this member list.
    Lists(Vec<Member>),
    /// The peer URL accepts connections, but answers nothing.
    Mute,
    /// Nothing listens at the peer URL.
    Closed,
    /// The peer does not accept this client's TLS, or the other way round.
    Refuses,
    Unknown,
}

/// How far an endpoint is trusted with the credentials.
#[derive(PartialEq)]
pub enum Trust {
    /// The flags name the endpoint, and it has not answered yet, so the password is untested.
    Given,
    /// The endpoint has answered as a member before.
    Known,
    /// The endpoint was discovered, and gets no credentials until it has shown one of these member
    /// IDs.
    Stranger(Vec<u64>),
}

/// One result of the questions. Each is passed on at once, because the next question may hang.
pub enum Answer {
    Status(Result<StatusResponse, Failure>),
    Members(Vec<Member>),
    Read(Read),
    Token(String),
    /// The last answer of [`ask`].
    End,
    Metrics(Result<Metrics, String>),
    IsListening(bool),
    Peer(PeerPort),
}

impl Failure {
    /// No answer has come within `time`.
    pub fn silent(time: Duration) -> Failure {
        Failure { kind: FailureKind::Silent, text: no_answer(time) }
    }

    fn new(client: &Client, error: &io::Error) -> Failure {
        let kind = match error.kind() {
            ErrorKind::ConnectionRefused | ErrorKind::NotFound => FailureKind::Closed,
            ErrorKind::TimedOut => FailureKind::Silent,
            _ => FailureKind::Other,
        };
        Failure { kind, text: client.explain(error) }
    }

    fn of_login(client: &Client, error: &io::Error) -> Failure {
        let failure = Failure::new(client, error);
        if wants_login(error) { Failure { kind: FailureKind::Denied, ..failure } } else { failure }
    }
}

/// Asks for the status and the member list, and tries a linearizable read for `patience`.
pub fn ask(
    endpoint: &Endpoint,
    settings: &Settings,
    token: String,
    trust: &Trust,
    patience: Duration,
    tell: &dyn Fn(Answer),
) {
    let fail = |kind, text: &str| tell(Answer::Status(Err(Failure { kind, text: text.into() })));
    let first_token = if matches!(trust, Trust::Stranger(_)) { "" } else { &token };
    let (mut client, mut status) = Client::connect(endpoint.clone(), settings, first_token.into());
    if stays_silent(endpoint, &status, patience) {
        return tell(Answer::Status(Err(Failure::silent(patience))));
    }
    if let Trust::Stranger(ids) = trust
        && status.as_ref().is_err_and(wants_login)
        && !matches!(settings.login, Login::Nothing)
    {
        let id = scrape(endpoint, settings).ok().and_then(|metrics| metrics.member_id());
        if !id.or_else(|| id_in_watch(&mut client, patience)).is_some_and(|id| ids.contains(&id)) {
            return fail(FailureKind::Other, IS_A_STRANGER);
        }
        client.set_token(token);
        status = client.status();
    }
    let can_log_in = matches!(settings.login, Login::Password { .. });
    let mut read = None;
    if let Some(error) = status.as_ref().err().filter(|error| wants_login(error)) {
        let is_invalid = Status::of(error).is_some_and(|it| it.code == Code::Unauthenticated);
        match settings.login {
            Login::Password { .. } => fail(FailureKind::Other, LOGIN_IS_IMPOSSIBLE),
            Login::Token(_) if is_invalid => fail(FailureKind::Denied, &client.explain(error)),
            Login::Token(_) | Login::Nothing => fail(FailureKind::Other, &client.explain(error)),
        }
        // A login would hang without a quorum, so the read comes first.
        let outcome = read_without_login(&mut client, patience);
        tell(Answer::Read(outcome));
        if outcome == Read::Failed || !can_log_in {
            return;
        }
        read = Some(outcome);
        fail(FailureKind::Other, LOGIN_IS_SLOW);
        if let Err(error) = client.log_in(&settings.login) {
            return tell(Answer::Status(Err(Failure::of_login(&client, &error))));
        }
        tell(Answer::Token(client.token().to_owned()));
        status = client.status();
    }
    let has_status = status.is_ok();
    tell(Answer::Status(status.map_err(|error| Failure::new(&client, &error))));
    if !has_status {
        return tell(Answer::Read(read.unwrap_or(Read::NotPossible)));
    }
    let list = client.call(Name::MemberList, &MemberListRequest { linearizable: false });
    let list = list.map_or(Vec::new(), |it: MemberListResponse| it.members);
    let read_once = if is_of_proxy(&list) { read_without_login } else { read_member_list };
    tell(Answer::Members(list));
    let outcome = read.unwrap_or_else(|| read_once(&mut client, patience));
    tell(Answer::Read(outcome));
    // A client certificate can make the login needless. Try the password once anyway, so that a
    // wrong one is reported.
    let is_untested = can_log_in && *trust == Trust::Given && read.is_none();
    if is_untested
        && outcome == Read::Passed
        && let Some(error) = client.log_in(&settings.login).err().filter(wants_login)
    {
        fail(FailureKind::Denied, &client.explain(&error));
    }
}

/// Whether the member has had no leader since its start, and answers only for the sake of a
/// snapshot. It gives neither a member list nor metrics, so this waits for `patience` as if it had
/// not answered at all. The observer turns to the peer URL meanwhile.
fn stays_silent(
    endpoint: &Endpoint,
    status: &io::Result<StatusResponse>,
    patience: Duration,
) -> bool {
    let is_unavailable = |error: io::Error| error.to_string().ends_with("HTTP 503");
    let is_starting = status.as_ref().map_or_else(wants_login, |status| status.leader == 0)
        && http_get(endpoint, "/version", patience).is_err_and(is_unavailable);
    if is_starting {
        std::thread::sleep(patience);
    }
    is_starting
}

/// Whether this member list comes from etcd's gRPC proxy, which answers `MemberList` by itself and
/// lists proxies, whose member ID is 0.
pub fn is_of_proxy(list: &[Member]) -> bool {
    list.iter().any(|member| member.id == 0)
}

/// Learns the server's member ID without a login, by opening a watch. The member refuses the watch,
/// but the refusal carries its ID, and needs no quorum.
fn id_in_watch(client: &mut Client, time_max: Duration) -> Option<u64> {
    let create = WatchCreateRequest { key: "health".into(), ..Default::default() };
    let request_union = Some(watch_request::RequestUnion::CreateRequest(create));
    let request = WatchRequest { request_union }.encode_to_vec();
    let call = Call { method: Name::Watch, request, time_max, bytes_max: WATCH_BYTES_MAX };
    let mut id = None;
    let _ends_with_an_error = client.exchange(&call, &mut |message| {
        id = WatchResponse::decode(&message[..])?.header.map(|header| header.member_id);
        Err(ErrorKind::Interrupted.into())
    });
    id
}

/// Whether the error has one of etcd's codes for a missing, an outdated or an insufficient login.
fn wants_login(error: &io::Error) -> bool {
    let codes = [
        Code::InvalidArgument,
        Code::Unauthenticated,
        Code::PermissionDenied,
        Code::FailedPrecondition,
    ];
    Status::of(error).is_some_and(|status| codes.contains(&status.code))
}

/// Tests the quorum with a linearizable `MemberList`. Unlike the read of a key, this needs no
/// permission and does not show in `top`'s prefixes.
fn read_member_list(client: &mut Client, patience: Duration) -> Read {
    let request = MemberListRequest { linearizable: true };
    try_read(patience, |left| {
        client.unary_within::<MemberListResponse>(Name::MemberList, &request, left).map(drop)
    })
}

/// Reads the key that `etcdctl endpoint health` reads.
fn read_without_login(client: &mut Client, patience: Duration) -> Read {
    client.set_token(String::new());
    let request = RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
    try_read(patience, |left| {
        client.unary_within::<RangeResponse>(Name::Range, &request, left).map(drop)
    })
}

fn try_read(patience: Duration, mut read: impl FnMut(Duration) -> io::Result<()>) -> Read {
    let begin = Instant::now();
    loop {
        let Err(error) = read(patience.saturating_sub(begin.elapsed())) else {
            return Read::Passed;
        };
        let Some(Status { code, message }) = Status::of(&error) else { return Read::Failed };
        if REFUSALS_AFTER_READ.iter().any(|refusal| message.contains(refusal)) {
            return Read::Passed;
        }
        if *code != Code::Unavailable || message.contains("learner") {
            return Read::NotPossible;
        }
        if begin.elapsed() + RETRY_PAUSE >= patience {
            return Read::Failed;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Fetches `/metrics`, which needs neither a login nor a quorum.
pub fn scrape(endpoint: &Endpoint, settings: &Settings) -> Result<Metrics, String> {
    let timeout = settings.command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT);
    let text = http_get(endpoint, "/metrics", timeout);
    text.map(|text| Metrics::parse(&text)).map_err(|error| match error.kind() {
        ErrorKind::TimedOut => no_answer(timeout),
        _ => format!("{}; with --listen-client-http-urls, give those URLs", error_text(&error)),
    })
}

/// Fetches `/members` from a peer URL.
pub fn ask_peer(url: &Url, endpoint: &Endpoint, patience: Duration) -> PeerPort {
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Listed {
        id: u64,
        name: String,
        #[serde(rename = "peerURLs")]
        peer_ur_ls: Vec<String>,
        #[serde(rename = "clientURLs")]
        client_ur_ls: Vec<String>,
        #[serde(rename = "isLearner")]
        is_learner: bool,
    }
    let member = |Listed { id, name, peer_ur_ls, client_ur_ls, is_learner }| Member {
        id,
        name,
        peer_ur_ls,
        client_ur_ls,
        is_learner,
    };
    match http_get(endpoint, "/members", patience) {
        Ok(text) => serde_json::from_str(&text).map_or(PeerPort::Unknown, |list: Vec<Listed>| {
            PeerPort::Lists(list.into_iter().map(member).collect())
        }),
        Err(error) if tls_error(&error).is_some() => PeerPort::Refuses,
        Err(error) => match error.kind() {
            ErrorKind::ConnectionRefused => PeerPort::Closed,
            ErrorKind::TimedOut if is_listening(url, patience) => PeerPort::Mute,
            _ => PeerPort::Unknown,
        },
    }
}

/// Whether a connection can be made. The kernel accepts one for a frozen process, but not for a
/// machine that is off or cut off.
pub fn is_listening(url: &Url, patience: Duration) -> bool {
    Connection::open_within(&Endpoint::plain(url), patience).is_ok()
}
