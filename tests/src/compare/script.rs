//! The parser for case files.
//!
//! ```text
//!   # a comment
//!   == a section
//!   over tcp | over unix            select the endpoint for the following commands
//!   ctl ARG...                      run etcdctl; shell-like quotes, \n \t \xNN inside "..."
//!   < LINE                          a line for the stdin of the command above
//!   <@ COUNT TEXT                   the same, with TEXT repeated COUNT times
//!   keep NAME                       save the first lease id that the command above printed;
//!                                   later commands refer to it as $NAME
//!   unordered                       sort the output lines of the command above
//!   raw METHOD FIELD... [; FIELD...] one gRPC call; messages separated by a semicolon
//!   login NAME USER PASSWORD        call Authenticate and save the token as $NAME
//!   metadata [NAME=VALUE...]        set the metadata of the following raw calls
//!   http "TEXT"                     send bytes to the TCP listener; \n is sent as \r\n, and an
//!                                   empty line is appended if TEXT has none
//!   json PATH BODY [OPTION...]      one call of the JSON gateway; see `gateway`
//!   start NAME ctl ARG...           run etcdctl in the background
//!   start NAME raw METHOD FIELD...  make a call in the background, and continue when it has
//!                                   created a watcher; for `stop`, each response is a line
//!   send NAME LINE                  write a line to its stdin
//!   stop NAME COUNT                 wait for COUNT lines of its stdout, interrupt it, collect
//!                                   its output
//!   wait NAME                       wait until it exits
//!   pause MILLISECONDS
//!   file NAME TEXT                  write TEXT to $DIR/NAME
//!   restart [FLAG...]               stop the server gracefully and restart it on the same data,
//!                                   from now on with these additional flags
//! ```

use std::path::Path;

/// One executable line of a case file.
#[derive(Clone, Debug)]
pub struct Step {
    /// Line number, counted from 1.
    pub line: usize,
    /// Title of the enclosing section.
    pub section: String,
    /// The line as written.
    pub text: String,
    /// The parsed line.
    pub action: Action,
}

/// The operation that a step performs.
#[derive(Clone, Debug)]
pub enum Action {
    /// Use this endpoint from now on.
    Over(Endpoint),
    /// Run etcdctl.
    Ctl(Ctl),
    /// Make a gRPC call: path, and the text of its messages.
    Raw(String, String),
    /// Authenticate and save the token: its name, the user and the password.
    Login([String; 3]),
    /// Send these `NAME=VALUE` fields with the following gRPC calls.
    Metadata(Vec<String>),
    /// Send these bytes and read until the server closes the connection or goes idle.
    Http(Vec<u8>),
    /// Call the JSON gateway: path, body and options.
    Json(Vec<String>),
    /// Run etcdctl in the background under a name.
    Start(String, Ctl),
    /// Make a gRPC call in the background: its name, its path, and the text of its messages.
    StartRaw(String, String, String),
    /// Write a line to the stdin of a background command.
    Send(String, String),
    /// Wait for this many lines from a background command, interrupt it and collect its output.
    Stop(String, usize),
    /// Wait until a background command exits.
    Wait(String),
    /// Sleep for this many milliseconds.
    Pause(u64),
    /// Write a file into the server's directory: its name and its text.
    File(String, String),
    /// Stop the server and start it with these additional flags.
    Restart(Vec<String>),
}

/// An etcdctl command.
#[derive(Clone, Debug, Default)]
pub struct Ctl {
    /// Command-line arguments, with quotes and escapes resolved.
    pub args: Vec<String>,
    /// Lines written to the command's stdin.
    pub stdin: Vec<String>,
    /// The name under which the printed lease id is saved.
    pub keep: Option<String>,
    /// Whether the output lines are sorted before comparison.
    pub unordered: bool,
}

/// Where a command connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// The TCP listener.
    Tcp,
    /// The Unix socket.
    Unix,
}

/// Reads a case file.
///
/// *Errors*: the file is unreadable, or a line is invalid (with its position and the reason).
pub fn read(path: &Path) -> Result<Vec<Step>, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path:?}: {error}"))?;
    let mut steps: Vec<Step> = Vec::new();
    let mut section = String::new();
    for (index, line) in text.lines().enumerate() {
        let number = index + 1;
        let located = |why: &str| format!("{}:{number}: {why}: {line}", path.display());
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(title) = line.strip_prefix("== ") {
            title.clone_into(&mut section);
            continue;
        }
        if let Some(Step { action: Action::Ctl(ctl) | Action::Start(_, ctl), .. }) =
            steps.last_mut()
            && apply_modifier(ctl, line)
        {
            continue;
        }
        let action = parse(line).map_err(|why| located(&why))?;
        steps.push(Step { line: number, section: section.clone(), text: line.to_owned(), action });
    }
    Ok(steps)
}

/// Applies `line` to the preceding command if it is a modifier, and returns whether it was.
fn apply_modifier(ctl: &mut Ctl, line: &str) -> bool {
    if let Some((count, text)) = line.strip_prefix("<@ ").and_then(|rest| rest.split_once(' ')) {
        ctl.stdin.push(text.repeat(count.parse().unwrap_or(0)));
    } else if let Some(text) = line.strip_prefix('<') {
        ctl.stdin.push(text.strip_prefix(' ').unwrap_or(text).to_owned());
    } else if let Some(name) = line.strip_prefix("keep ") {
        ctl.keep = Some(name.to_owned());
    } else if line == "unordered" {
        ctl.unordered = true;
    } else {
        return false;
    }
    true
}

fn parse(line: &str) -> Result<Action, String> {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    let name_and = |rest: &str| {
        let (name, tail) = rest.split_once(' ').ok_or("a name and more is needed")?;
        Ok::<_, String>((name.to_owned(), tail.to_owned()))
    };
    match word {
        "over" if rest == "unix" => Ok(Action::Over(Endpoint::Unix)),
        "over" if rest == "tcp" => Ok(Action::Over(Endpoint::Tcp)),
        "ctl" => Ok(Action::Ctl(Ctl { args: words(rest)?, ..Ctl::default() })),
        "raw" => {
            let (method, messages) = rest.split_once(' ').unwrap_or((rest, ""));
            Ok(Action::Raw(method.to_owned(), messages.to_owned()))
        }
        "login" => match words(rest)?.try_into() {
            Ok(words) => Ok(Action::Login(words)),
            Err(_) => Err("a name, a user and a password are needed".to_owned()),
        },
        "metadata" => Ok(Action::Metadata(words(rest)?)),
        "http" => match words(rest)?.as_slice() {
            [text] => Ok(Action::Http(request_bytes(text))),
            _ => Err("one text in quotes is needed".to_owned()),
        },
        "json" => words(rest).map(Action::Json),
        "start" => {
            let (name, tail) = name_and(rest)?;
            match parse(&tail)? {
                Action::Ctl(ctl) => Ok(Action::Start(name, ctl)),
                Action::Raw(method, messages) => Ok(Action::StartRaw(name, method, messages)),
                _ => Err("only ctl and raw run in the background".to_owned()),
            }
        }
        "send" => name_and(rest).map(|(name, line)| Action::Send(name, line)),
        "stop" => {
            let (name, count) = name_and(rest)?;
            Ok(Action::Stop(name, count.parse().map_err(|_| "a count of lines is needed")?))
        }
        "wait" => Ok(Action::Wait(rest.to_owned())),
        "pause" => Ok(Action::Pause(rest.parse().map_err(|_| "a number is needed")?)),
        "file" => name_and(rest).map(|(name, text)| Action::File(name, text)),
        "restart" => Ok(Action::Restart(words(rest)?)),
        _ => Err("no such step".to_owned()),
    }
}

fn request_bytes(text: &str) -> Vec<u8> {
    let end = if text.contains("\n\n") { "" } else { "\n\n" };
    format!("{text}{end}").replace('\n', "\r\n").into_bytes()
}

/// Splits a line into arguments.
fn words(line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut chars = line.chars().peekable();
    while let Some(next) = chars.peek() {
        if next.is_whitespace() {
            chars.next();
            continue;
        }
        let mut word = Vec::new();
        while let Some(&next) = chars.peek() {
            if next.is_whitespace() {
                break;
            }
            chars.next();
            match next {
                '\'' => word.extend(until(&mut chars, '\'', false)?),
                '"' => word.extend(until(&mut chars, '"', true)?),
                other => word.extend(other.to_string().into_bytes()),
            }
        }
        words.push(String::from_utf8(word).map_err(|_| "an argument that is no UTF-8")?);
    }
    Ok(words)
}

/// Consumes characters up to the closing quote. With `escapes`, decodes `\0 \n \t \" \\ \xNN`.
pub(super) fn until(
    chars: &mut std::iter::Peekable<std::str::Chars<'_>>,
    close: char,
    escapes: bool,
) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    loop {
        let next = chars.next().ok_or("a quote is not closed")?;
        match next {
            next if next == close => return Ok(text),
            '\\' if escapes => match chars.next().ok_or("a backslash at the end")? {
                '0' => text.push(0),
                'n' => text.push(b'\n'),
                't' => text.push(b'\t'),
                'x' => {
                    let digits: String = chars.by_ref().take(2).collect();
                    text.push(u8::from_str_radix(&digits, 16).map_err(|error| error.to_string())?);
                }
                other => text.extend(other.to_string().into_bytes()),
            },
            other => text.extend(other.to_string().into_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers quotes, escapes and adjacent quoted parts.
    #[test]
    fn arguments() {
        let split = |line: &str| words(line).expect("well-formed");
        assert_eq!(split("put a  'b c'"), ["put", "a", "b c"]);
        assert_eq!(split(r#"get --x="a\tb" ''"#), ["get", "--x=a\tb", ""]);
        assert_eq!(split(r#"put "\x41\\" '\x'"#), ["put", "A\\", "\\x"]);
        assert!(words("put 'a").is_err());
        assert_eq!(request_bytes("GET /\nHost: a"), b"GET /\r\nHost: a\r\n\r\n");
        assert_eq!(request_bytes("PUT /\n\nbody"), b"PUT /\r\n\r\nbody");
    }
}
