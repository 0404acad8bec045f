//! gRPC calls with hand-written messages, for requests that etcdctl cannot send.
//!
//! A message is a list of fields `name.NUMBER=VALUE`; the name is only documentation. A value is a
//! number, `"bytes"` with the escapes of a case file (`"x"*N` repeats them) or `{ fields }`. Two
//! forms can replace a field: `!HEX` inserts raw bytes (`!HEX*N` repeats them), and `^N{ fields }`
//! nests a `Txn` in N others, each with the inner one as its only success operation.

use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::str::Chars;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use ringbolt_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};

use super::script::{Endpoint, until};
use super::server::Server;
use super::{Outcome, http};

/// Timeout for streaming calls, which never end by themselves.
const STREAM_SECONDS: &str = "1";
/// Timeout for all other calls, generous enough for a loaded machine.
const RESPONSE_SECONDS: &str = "30";

/// curl's exit code when the server reset the stream.
const CURL_STREAM_RESET: i32 = 92;
/// curl's exit code on a timeout.
const CURL_TIMEOUT: i32 = 28;
/// Retries, and the pause between them, for a call that was reset before curl had read its
/// response. On a busy machine that can happen several times in a row.
const RESET_RETRIES: u32 = 20;
const RESET_PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of polls until the server has a leader and its storage version matches the
/// cluster version. etcd sets the storage version a few seconds after startup.
const STATUS_RETRIES: usize = 600;

/// Encodes the messages of one call, each with its gRPC prefix.
///
/// *Errors*: a syntax error in `text`.
pub fn encode(text: &str) -> Result<Bytes, String> {
    let mut body = BytesMut::new();
    let mut chars = text.chars().peekable();
    loop {
        let message = fields(&mut chars, &[';'])?;
        body.put_u8(0);
        body.put_u32(u32::try_from(message.len()).map_err(|error| error.to_string())?);
        body.put_slice(&message);
        if chars.next().is_none() {
            return Ok(body.freeze());
        }
    }
}

/// One gRPC call, ready to be made with curl.
#[derive(Debug)]
pub struct Call {
    command: Command,
    method: String,
    headers: PathBuf,
    body: PathBuf,
}

impl Call {
    /// Prepares a call with the `NAME=VALUE` fields of `metadata`. Calls that overlap need
    /// different names, which become those of their files.
    ///
    /// *Errors*: a syntax error in `text`, or the request could not be written.
    pub fn new(
        server: &Server,
        endpoint: Endpoint,
        name: &str,
        (method, text): (&str, &str),
        metadata: &[String],
    ) -> Result<Call, String> {
        let [request, headers, body] = ["request", "headers", "body"]
            .map(|part| server.directory().join(format!("{name}.{part}")));
        std::fs::write(&request, encode(text)?).map_err(|error| error.to_string())?;
        let _ = (std::fs::remove_file(&headers), std::fs::remove_file(&body));
        let stays_open = method.ends_with("/Watch") || method.ends_with("/LeaseKeepAlive");
        let seconds = if stays_open { STREAM_SECONDS } else { RESPONSE_SECONDS };
        let mut command = Command::new("curl");
        command.args(["-sN", "--http2-prior-knowledge", "--max-time", seconds, "-X", "POST"]);
        command.args(["-H", "content-type: application/grpc", "-H", "te: trailers"]);
        for field in metadata {
            // curl omits a field without a value, unless it ends in a semicolon.
            let separator = if field.find('=') == Some(field.len() - 1) { ";" } else { ": " };
            command.arg("-H").arg(field.replacen('=', separator, 1));
        }
        command.arg("--data-binary").arg(format!("@{}", request.display()));
        command.arg("-D").arg(&headers).arg("-o").arg(&body);
        if endpoint == Endpoint::Unix {
            command.arg("--unix-socket").arg(server.socket());
        }
        let host = match endpoint {
            Endpoint::Tcp => server.endpoint(Endpoint::Tcp),
            Endpoint::Unix => "localhost".to_owned(),
        };
        command.arg(format!("http://{host}/{}", full_path(method)));
        Ok(Call { command, method: method.to_owned(), headers, body })
    }

    /// Starts the call.
    ///
    /// *Errors*: curl could not be started.
    pub fn start(&mut self) -> Result<Child, String> {
        self.command.spawn().map_err(|error| format!("curl: {error}"))
    }

    /// Waits for the end of a started call, and returns its status and decoded responses.
    ///
    /// *Errors*: the call could not be made at all.
    pub fn finish(&mut self, mut curl: Child) -> Result<Outcome, String> {
        let mut exit = curl.wait().map_err(|error| error.to_string())?;
        // A server that rejects a call may reset the stream before curl has read the response. The
        // call had no effect, so a retry is safe.
        for _ in 0..RESET_RETRIES {
            if exit.code() != Some(CURL_STREAM_RESET) || !status_of(&self.headers).is_empty() {
                break;
            }
            std::thread::sleep(RESET_PAUSE);
            exit = self.start()?.wait().map_err(|error| error.to_string())?;
        }
        Ok(Outcome {
            stdout: self.responses(),
            stderr: status_of(&self.headers),
            exit: match exit.code() {
                None => "signal".to_owned(),
                Some(0 | CURL_STREAM_RESET) => "responded".to_owned(),
                Some(CURL_TIMEOUT) => "timed out".to_owned(),
                Some(code) => format!("curl {code}"),
            },
        })
    }

    /// The responses received so far, one per line.
    #[must_use]
    pub fn responses(&self) -> String {
        show_responses(&self.method, std::fs::read(&self.body).unwrap_or_default().into())
    }
}

fn full_path(method: &str) -> String {
    if method.matches('.').count() > 0 {
        method.to_owned()
    } else {
        format!("etcdserverpb.{method}")
    }
}

/// The gRPC status, from headers or trailers.
fn status_of(headers: &Path) -> String {
    let text = std::fs::read_to_string(headers).unwrap_or_default();
    let wanted = ["grpc-status:", "grpc-message:", "http/2 ", "content-type:"];
    let is_wanted = |line: &&str| wanted.iter().any(|w| line.to_ascii_lowercase().starts_with(w));
    let mut lines: Vec<&str> = text.lines().map(str::trim).filter(is_wanted).collect();
    lines.sort_unstable();
    lines.join("\n")
}

fn fields(chars: &mut Peekable<Chars<'_>>, closers: &[char]) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    loop {
        while chars.next_if(|c| c.is_whitespace()).is_some() {}
        match chars.peek() {
            None => return Ok(out),
            Some(next) if closers.contains(next) => return Ok(out),
            Some('!') => {
                chars.next();
                let digits = word(chars, |c| c.is_ascii_hexdigit());
                let mut bytes = vec![];
                for pair in digits.as_bytes().chunks(2) {
                    let pair = std::str::from_utf8(pair).map_err(|error| error.to_string())?;
                    bytes.push(u8::from_str_radix(pair, 16).map_err(|error| error.to_string())?);
                }
                out.extend(bytes.repeat(count(chars)?));
            }
            Some('^') => {
                chars.next();
                let levels = word(chars, |c| c.is_ascii_digit()).parse().map_err(|_| "a count")?;
                chars.next_if_eq(&'{').ok_or("a brace is needed")?;
                let inner = fields(chars, &['}'])?;
                chars.next_if_eq(&'}').ok_or("a brace is not closed")?;
                out.extend(nested(inner, levels));
            }
            Some(_) => field(chars, &mut out)?,
        }
    }
}

fn field(chars: &mut Peekable<Chars<'_>>, out: &mut Vec<u8>) -> Result<(), String> {
    word(chars, |c| c.is_ascii_alphanumeric() || c == '_');
    chars.next_if_eq(&'.').ok_or("name.NUMBER=VALUE is needed")?;
    let number = word(chars, |c| c.is_ascii_digit());
    let number: u64 = number.parse().map_err(|_| "a field number is needed")?;
    chars.next_if_eq(&'=').ok_or("name.NUMBER=VALUE is needed")?;
    let bytes = match chars.peek() {
        Some('"') => {
            chars.next();
            let text = until(chars, '"', true)?;
            text.repeat(count(chars)?)
        }
        Some('{') => {
            chars.next();
            let inner = fields(chars, &['}'])?;
            chars.next_if_eq(&'}').ok_or("a brace is not closed")?;
            inner
        }
        _ => {
            let value = word(chars, |c| c.is_ascii_digit() || c == '-');
            let value: i128 = value.parse().map_err(|_| "a value is needed")?;
            let value = u64::try_from(value)
                .or_else(|_| i64::try_from(value).map(i64::cast_unsigned))
                .map_err(|error| error.to_string())?;
            varint(number << 3, out);
            varint(value, out);
            return Ok(());
        }
    };
    varint(number << 3 | 2, out);
    varint(bytes.len() as u64, out);
    out.extend(bytes);
    Ok(())
}

/// Parses an optional `*N`; the default is 1.
fn count(chars: &mut Peekable<Chars<'_>>) -> Result<usize, String> {
    match chars.next_if_eq(&'*') {
        Some(_) => Ok(word(chars, |c| c.is_ascii_digit()).parse().map_err(|_| "a count")?),
        None => Ok(1),
    }
}

/// Nests a transaction inside `levels` others.
fn nested(inner: Vec<u8>, levels: usize) -> Vec<u8> {
    let mut bytes = inner;
    for field in [4, 2].repeat(levels) {
        let mut outer = vec![];
        varint(field << 3 | 2, &mut outer);
        varint(bytes.len() as u64, &mut outer);
        outer.extend(bytes);
        bytes = outer;
    }
    bytes
}

fn word(chars: &mut Peekable<Chars<'_>>, wanted: impl Fn(char) -> bool) -> String {
    std::iter::from_fn(|| chars.next_if(|c| wanted(*c))).collect()
}

fn varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(u8::try_from(value & 0x7f).unwrap_or(0) | 0x80);
        value >>= 7;
    }
    out.push(u8::try_from(value).unwrap_or(0));
}

/// Splits a response body into messages and formats one per line.
fn show_responses(method: &str, mut body: Bytes) -> String {
    let mut lines = Vec::new();
    while body.len() >= 5 {
        let size = u32::from_be_bytes([body[1], body[2], body[3], body[4]]);
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let _prefix = body.split_to(5);
        if size > body.len() {
            lines.push(format!("message of {size} bytes, {} arrived", body.len()));
            break;
        }
        lines.push(show(method, body.split_to(size)));
    }
    lines.join("\n")
}

macro_rules! decode {
    ($method:expr, $bytes:expr; $($name:literal => $type:ty),* $(,)?) => {
        match $method {
            $($name => match <$type>::decode($bytes.clone()) {
                Ok(message) => format!("{message:?}"),
                Err(error) => format!("{error}: {:?}", $bytes),
            },)*
            _ => format!("{:?}", $bytes),
        }
    };
}

fn show(method: &str, bytes: Bytes) -> String {
    let has_fields = ["Status", "Authenticate", "Get", "List"].iter().any(|e| method.ends_with(e));
    let is_header_only = method.starts_with("Auth/") && !has_fields;
    decode!(if is_header_only { "Auth/AuthEnable" } else { method }, bytes;
        "KV/Range" => pb::RangeResponse,
        "KV/RangeStream" => pb::RangeStreamResponse,
        "KV/Put" => pb::PutResponse,
        "KV/DeleteRange" => pb::DeleteRangeResponse,
        "KV/Txn" => pb::TxnResponse,
        "KV/Compact" => pb::CompactionResponse,
        "Watch/Watch" => pb::WatchResponse,
        "Lease/LeaseGrant" => pb::LeaseGrantResponse,
        "Lease/LeaseRevoke" => pb::LeaseRevokeResponse,
        "Lease/LeaseKeepAlive" => pb::LeaseKeepAliveResponse,
        "Lease/LeaseTimeToLive" => pb::LeaseTimeToLiveResponse,
        "Lease/LeaseLeases" => pb::LeaseLeasesResponse,
        "Cluster/MemberList" => pb::MemberListResponse,
        "Auth/AuthEnable" => pb::AuthEnableResponse,
        "Auth/AuthStatus" => pb::AuthStatusResponse,
        "Auth/Authenticate" => pb::AuthenticateResponse,
        "Auth/UserGet" => pb::AuthUserGetResponse,
        "Auth/UserList" => pb::AuthUserListResponse,
        "Auth/RoleGet" => pb::AuthRoleGetResponse,
        "Auth/RoleList" => pb::AuthRoleListResponse,
        "Maintenance/Alarm" => pb::AlarmResponse,
        "Maintenance/Status" => pb::StatusResponse,
        "Maintenance/Defragment" => pb::DefragmentResponse,
        "Maintenance/HashKV" => pb::HashKvResponse,
        "Maintenance/MoveLeader" => pb::MoveLeaderResponse,
        "Maintenance/Downgrade" => pb::DowngradeResponse,
        "grpc.health.v1.Health/Check" => ringbolt_proto::health::HealthCheckResponse,
        "v3lockpb.Lock/Lock" => lock::LockResponse,
        "v3lockpb.Lock/Unlock" => lock::UnlockResponse,
        "v3electionpb.Election/Campaign" => election::CampaignResponse,
        "v3electionpb.Election/Proclaim" => election::ProclaimResponse,
        "v3electionpb.Election/Leader" => election::LeaderResponse,
        "v3electionpb.Election/Observe" => election::LeaderResponse,
        "v3electionpb.Election/Resign" => election::ResignResponse,
    )
}

/// The server's cluster and member ids, from `Status`. Waits until there is a leader and, with
/// `shows_version`, until the storage version matches the cluster version.
///
/// *Errors*: the server does not respond or does not become ready.
pub fn ids(server: &Server, shows_version: bool) -> Result<(u64, u64), String> {
    let request = server.directory().join("request");
    std::fs::write(&request, [0; 5]).map_err(|error| error.to_string())?;
    let mut command = Command::new("curl");
    command.args(["-s", "--http2-prior-knowledge", "--max-time", "5", "-X", "POST"]);
    command.args(["-H", "content-type: application/grpc", "-H", "te: trailers"]);
    command.arg("--data-binary").arg(format!("@{}", request.display()));
    let path = "etcdserverpb.Maintenance/Status";
    command.arg(format!("http://{}/{path}", server.endpoint(Endpoint::Tcp)));
    for _ in 0..STATUS_RETRIES {
        let output = command.output().map_err(|error| format!("curl: {error}"))?;
        let body = output.stdout.get(5..).unwrap_or_default();
        let status = pb::StatusResponse::decode(body).map_err(|error| error.to_string())?;
        // The listener may accept connections before the member is ready.
        if let Some(header) = status.header
            && status.leader != 0
            && (!shows_version || has_cluster_version(server, &status.storage_version))
        {
            return Ok((header.cluster_id, header.member_id));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Err(format!(
        "{} has no leader, or its storage version is not the cluster version:\n{}",
        server.name,
        server.process.tail()
    ))
}

/// Whether `/version` gives `version` as the cluster version. Beside older members, that is lower
/// than the server's own.
fn has_cluster_version(server: &Server, version: &str) -> bool {
    let field = format!("\"etcdcluster\":\"{version}\"");
    http::get(server, "/version").is_ok_and(|response| response.contains(&field))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each kind of value is encoded to the expected bytes; syntax errors are rejected.
    #[test]
    fn messages() {
        let encoded = encode(r#"key.1="a\0" limit.3=300 rev.4=-1 in.7={ x.1="b" } ; !0a"#);
        let mut expected = vec![0, 0, 0, 0, 23];
        expected.extend([0x0a, 2, b'a', 0, 0x18, 0xac, 2, 0x20]);
        expected.extend([0xff; 9]);
        expected.extend([1, 0x3a, 3, 0x0a, 1, b'b']);
        expected[4] = u8::try_from(expected.len() - 5).expect("small");
        expected.extend([0, 0, 0, 0, 1, 0x0a]);
        assert_eq!(encoded.as_deref(), Ok(expected.as_slice()));
        assert!(encode("key=1").is_err());
        assert!(encode("a.1={").is_err());
    }
}
