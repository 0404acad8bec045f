//! A client of the JSON gateway that normalizes the response for comparison.
//!
//! ```text
//!   json PATH BODY [OPTION...]     POST to PATH, below /v3/ unless it begins with a slash
//!     <<COUNT*TEXT>>               in BODY: TEXT repeated COUNT times
//!     'Name: value'                a header field
//!     method=METHOD                instead of POST
//!     messages=COUNT               disconnect after this many messages of a stream
//!     hide=KEY                     leave out this key, wherever it occurs in the response
//!     keep=NAME:POINTER            save the string at a JSON pointer; later steps use it as $NAME
//!     websocket                    send BODY as a WebSocket message
//! ```
//!
//! etcd's white space and its choice of framing vary, so only the values are compared. Each chunk
//! of a stream must be one message, as some clients require.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use super::Outcome;
use super::script::Endpoint;
use super::server::Server;

const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Keys whose values differ between two servers.
const VARYING: [&str; 6] =
    ["raft_term", "raftTerm", "raftIndex", "raftAppliedIndex", "dbSize", "dbSizeInUse"];
/// Header fields that differ between two servers.
const VARYING_FIELDS: [&str; 3] = ["Date: ", "Content-Length: ", "Transfer-Encoding: "];
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: AAECAwQFBgcICQoLDA0ODw==\r\n";

/// Runs one `json` step, whose arguments are `words`. `saved` holds the values that earlier steps
/// have kept, by `$NAME`.
///
/// *Errors*: the connection broke, or a value to keep is missing.
pub fn call(
    server: &Server,
    words: &[String],
    saved: &mut Vec<(String, String)>,
) -> Result<Outcome, String> {
    let fill = |word: &String| {
        saved.iter().fold(word.clone(), |word, (name, value)| word.replace(name, value))
    };
    let words: Vec<String> = words.iter().map(fill).collect();
    let [path, body, options @ ..] = &words[..] else { return Err("no path or body".to_owned()) };
    let (head, messages) =
        exchange(server, path, &repeated(body), options).map_err(|error| error.to_string())?;
    let mut lines: Vec<String> = head;
    lines.retain(|line| !VARYING_FIELDS.iter().any(|name| line.starts_with(name)));
    lines[1..].sort_unstable();
    for message in messages {
        let Ok(mut value) = serde_json::from_slice::<Value>(&message) else {
            // Plain text, or JSON that is nested too deeply for `serde_json`.
            lines.push(format!("text: {}", String::from_utf8_lossy(&message).replace(", ", ",")));
            continue;
        };
        for (name, pointer) in values(options, "keep=").filter_map(|keep| keep.split_once(':')) {
            let kept = value.pointer(pointer).and_then(Value::as_str).ok_or("nothing to keep")?;
            saved.insert(0, (format!("${name}"), kept.to_owned()));
        }
        normalize(&mut value, &values(options, "hide=").collect::<Vec<_>>());
        lines.push(value.to_string());
    }
    Ok(Outcome { stdout: lines.join("\n"), ..Outcome::default() })
}

fn values<'a>(options: &'a [String], name: &'a str) -> impl Iterator<Item = &'a str> {
    options.iter().filter_map(move |option| option.strip_prefix(name))
}

/// Expands each `<<COUNT*TEXT>>`.
fn repeated(body: &str) -> String {
    let expand = |part: &str| {
        let (count, rest) = part.split_once('*')?;
        let (text, after) = rest.split_once(">>")?;
        Some(text.repeat(count.parse().ok()?) + after)
    };
    body.split("<<").map(|part| expand(part).unwrap_or_else(|| part.to_owned())).collect()
}

/// Returns the lines of the response head and the messages of its body.
fn exchange(
    server: &Server,
    path: &str,
    body: &str,
    options: &[String],
) -> io::Result<(Vec<String>, Vec<Vec<u8>>)> {
    let mut stream = TcpStream::connect(server.endpoint(Endpoint::Tcp))?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let is_websocket = options.iter().any(|option| option == "websocket");
    let method = values(options, "method=").next();
    let method = method.unwrap_or(if is_websocket { "GET" } else { "POST" });
    let prefix = if path.starts_with('/') { "" } else { "/v3/" };
    let mut request = format!("{method} {prefix}{path} HTTP/1.1\r\nHost: x\r\n");
    request.extend(options.iter().filter(|o| o.contains(": ")).map(|field| format!("{field}\r\n")));
    request += &match is_websocket {
        true => format!("{UPGRADE}\r\n"),
        false => format!("Content-Length: {}\r\n\r\n{body}", body.len()),
    };
    stream.write_all(request.as_bytes())?;
    let mut reader = BufReader::new(stream);
    let mut head = vec![line(&mut reader)?];
    while let field = line(&mut reader)?
        && !field.is_empty()
    {
        head.push(field);
    }
    let count = values(options, "messages=").next().and_then(|count| count.parse().ok());
    let length = values(&head, "Content-Length: ").next().and_then(|length| length.parse().ok());
    let messages = match length {
        Some(length) => vec![bytes(&mut reader, length)?],
        None if is_websocket => websocket(&mut reader, body, count.unwrap_or(1))?,
        None => chunks(&mut reader, count.unwrap_or(usize::MAX))?,
    };
    Ok((head, messages))
}

fn line(reader: &mut impl BufRead) -> io::Result<String> {
    let line = reader.lines().next();
    line.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}

fn bytes(reader: &mut impl Read, size: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; size];
    reader.read_exact(&mut bytes).map(|()| bytes)
}

/// Reads up to `count` messages of a chunked body. The chunks of a unary response are joined.
fn chunks(reader: &mut impl BufRead, count: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut messages: Vec<Vec<u8>> = Vec::new();
    while messages.len() < count {
        let size = usize::from_str_radix(&line(reader)?, 16).map_err(io::Error::other)?;
        let chunk = bytes(reader, size)?;
        line(reader)?;
        match messages.last_mut() {
            _ if size == 0 => break,
            // etcd sends the newline after a large message as a chunk of its own.
            _ if chunk == b"\n" => {}
            Some(unary) if unary.starts_with(b"{\"header\"") => unary.extend(chunk),
            _ => messages.push(chunk),
        }
    }
    Ok(messages)
}

/// Sends one short message and reads `count` short ones.
fn websocket(
    reader: &mut BufReader<TcpStream>,
    body: &str,
    count: usize,
) -> io::Result<Vec<Vec<u8>>> {
    let size = u8::try_from(body.len()).map_err(io::Error::other)?;
    // A final text frame with an all-zero mask, so the payload needs no masking.
    reader.get_mut().write_all(&[&[0x81, 0x80 | size, 0, 0, 0, 0], body.as_bytes()].concat())?;
    let message = |_| {
        let size = match bytes(reader, 2)?[..] {
            [0x81, 126] => bytes(reader, 2)?.iter().fold(0, |n, byte| n << 8 | usize::from(*byte)),
            [0x81, size] => usize::from(size),
            ref other => return Err(io::Error::other(format!("not a text frame: {other:?}"))),
        };
        bytes(reader, size)
    };
    (0..count).map(message).collect()
}

fn normalize(value: &mut Value, hidden: &[&str]) {
    match value {
        Value::Object(object) => {
            object.retain(|key, _| !hidden.contains(&key.as_str()));
            for (key, value) in object {
                if VARYING.contains(&key.as_str()) && value.is_string() {
                    *value = "<n>".into();
                }
                normalize(value, hidden);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| normalize(value, hidden)),
        _ => {}
    }
}
