//! The questions that each endpoint is asked. None of them changes a key or a setting.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use ringbolt_client::{Code, Connection, Endpoint, Status, http_get};
use ringbolt_connect::flags::{COMMAND_TIMEOUT_DEFAULT, Login, Settings};
use ringbolt_connect::url::Url;
use ringbolt_io::error_text;
use ringbolt_proto::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, StatusResponse,
};
use ringbolt_proto::method::Name;

use crate::client::{Client, no_answer};
use crate::metrics::Metrics;

/// The pause before a read is repeated that an election has interrupted.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A member checks a read's permission only after the quorum has confirmed the read.
const REFUSALS_AFTER_READ: [&str; 2] = ["permission denied", "user name is empty"];
const LOGIN_IS_IMPOSSIBLE: &str =
    "no login is possible without a quorum; to ask the other members, name them in --endpoints";
const LOGIN_IS_SLOW: &str = "the login has not completed in time; raise --command-timeout";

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
    /// Any other error, such as a refused login or certificate.
    Other,
}

/// The outcome of a linearizable read, which a member can serve only together with a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    Passed,
    Failed,
    /// The member takes no such read from this client. A learner takes none at all.
    NotPossible,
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
}

/// Asks for the status and the member list, and tries a linearizable read for `patience`.
pub fn ask(
    endpoint: Endpoint,
    settings: &Settings,
    token: String,
    patience: Duration,
    tell: &dyn Fn(Answer),
) {
    let (mut client, mut status) = Client::connect(endpoint, settings, token);
    let mut read = None;
    if let Some(error) = status.as_ref().err().filter(|error| wants_login(error)) {
        // A login would hang without a quorum, so the read comes first.
        let can_log_in = matches!(settings.login, Login::Password { .. });
        let tell_failure =
            |text| tell(Answer::Status(Err(Failure { kind: FailureKind::Other, text })));
        tell_failure(if can_log_in {
            LOGIN_IS_IMPOSSIBLE.to_owned()
        } else {
            client.explain(error)
        });
        let outcome = read_without_login(&mut client, patience);
        tell(Answer::Read(outcome));
        if outcome == Read::Failed || !can_log_in {
            return;
        }
        read = Some(outcome);
        tell_failure(LOGIN_IS_SLOW.to_owned());
        status = client.log_in(&settings.login).and_then(|()| client.status());
        tell(Answer::Token(client.token().to_owned()));
    }
    let status = status.map_err(|error| Failure::new(&client, &error));
    let has_status = status.is_ok();
    tell(Answer::Status(status));
    if has_status {
        let list = client.call(Name::MemberList, &MemberListRequest { linearizable: false });
        tell(Answer::Members(list.map_or(Vec::new(), |it: MemberListResponse| it.members)));
    }
    tell(Answer::Read(read.unwrap_or_else(|| match has_status {
        true => read_member_list(&mut client, patience),
        false => Read::NotPossible,
    })));
}

/// These are etcd's codes for a missing, an outdated and an insufficient login.
fn wants_login(error: &io::Error) -> bool {
    let codes = [
        Code::InvalidArgument,
        Code::Unauthenticated,
        Code::PermissionDenied,
        Code::FailedPrecondition,
    ];
    Status::of(error).is_some_and(|status| codes.contains(&status.code))
}

/// Unlike the read of a key, this one needs no permission and does not show in `top`'s prefixes.
fn read_member_list(client: &mut Client, patience: Duration) -> Read {
    let request = MemberListRequest { linearizable: true };
    try_read(patience, |left| {
        client.unary_within::<MemberListResponse>(Name::MemberList, &request, left).map(drop)
    })
}

/// Reads the key that `etcdctl endpoint health` reads.
fn read_without_login(client: &mut Client, patience: Duration) -> Read {
    client.forget_token();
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
    http_get(endpoint, "/metrics", timeout).map(Metrics).map_err(|error| match error.kind() {
        ErrorKind::TimedOut => no_answer(timeout),
        _ => format!("{}; with --listen-client-http-urls, give those URLs", error_text(&error)),
    })
}

/// Whether a connection can be made. The kernel accepts one for a frozen process, but not for a
/// machine that is off or cut off.
pub fn is_listening(url: &Url, patience: Duration) -> bool {
    Connection::open_within(&Endpoint::plain(url), patience).is_ok()
}
