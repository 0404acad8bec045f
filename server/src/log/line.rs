//! Formats a log line in etcd's JSON or console format.
//!
//! ```text
//! json     {"level":"info","ts":"…","logger":"raft","caller":"start/mod.rs:7","msg":"…","k":…}
//! console  ts \t level \t caller \t msg \t {"k": …}
//! ```
//! Lines at `error` level and above end with their module and caller (`stacktrace`).
//! Characters that could drive a terminal or reorder a line are escaped in both formats.

use jiff::Timestamp;
use ringbolt_connect::text::{is_printable, printable};
use ringbolt_io::WallTime;
use serde_json::Value;

use super::names::fields_with_names;
use crate::config::notice::{Fields, Level};

/// A log line before formatting.
#[derive(Debug)]
pub struct Line<'a> {
    /// The `level` field.
    pub level: Level,
    /// The `ts` field.
    pub time: WallTime,
    /// `raft` for consensus messages, otherwise empty.
    pub logger: &'a str,
    /// The source location, as `directory/file:line`.
    pub caller: &'a str,
    /// The Rust module path, used in `stacktrace`.
    pub module: &'a str,
    /// The `msg` field.
    pub message: &'a str,
    /// Additional structured fields.
    pub fields: &'a Fields,
}

impl Line<'_> {
    /// Formats the line for `--log-format=json`, including the newline.
    #[must_use]
    pub fn json(&self) -> String {
        let mut text = String::with_capacity(256);
        text.push_str("{\"level\":\"");
        text.push_str(self.level.as_str());
        text.push_str("\",\"ts\":\"");
        text.push_str(&timestamp(self.time));
        text.push('"');
        if !self.logger.is_empty() {
            push_pair(&mut text, "logger", &self.logger.into());
        }
        push_pair(&mut text, "caller", &self.caller.into());
        push_pair(&mut text, "msg", &self.message.into());
        for (key, value) in fields_with_names(self) {
            push_pair(&mut text, &key, &value);
        }
        if self.level >= Level::Error {
            push_pair(&mut text, "stacktrace", &self.origin().into());
        }
        text.push_str("}\n");
        text
    }

    /// Formats the line for `--log-format=console`, including the newline.
    #[must_use]
    pub fn console(&self) -> String {
        let mut text = timestamp(self.time);
        for part in [self.level.as_str(), self.logger, self.caller, self.message] {
            if !part.is_empty() {
                text.push('\t');
                text.push_str(&printable(part));
            }
        }
        let fields = fields_with_names(self);
        if !fields.is_empty() {
            text.push('\t');
            push_json(&mut text, &spaced_object(fields.iter().map(|(key, it)| (&**key, it))));
        }
        text.push('\n');
        if self.level >= Level::Error {
            text.push_str(&self.origin());
            text.push('\n');
        }
        text
    }

    fn origin(&self) -> String {
        format!("{}\n\t{}", self.module, self.caller)
    }
}

fn push_pair(text: &mut String, key: &str, value: &Value) {
    push_json(text, &format!(",{}:{value}", Value::from(key)));
}

/// Appends JSON from serde_json, which escapes no unprintable character above U+001F.
fn push_json(text: &mut String, json: &str) {
    for character in json.chars() {
        if is_printable(character) {
            text.push(character);
        } else {
            text.extend(
                character.encode_utf16(&mut [0; 2]).iter().map(|it| format!("\\u{it:04x}")),
            );
        }
    }
}

/// Formats JSON with a space after each comma and colon.
fn spaced(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(spaced).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(map) => spaced_object(map.iter().map(|(key, it)| (key.as_str(), it))),
        other => other.to_string(),
    }
}

fn spaced_object<'a>(pairs: impl Iterator<Item = (&'a str, &'a Value)>) -> String {
    let pairs = pairs.map(|(key, value)| format!("{}: {}", Value::from(key), spaced(value)));
    format!("{{{}}}", Vec::from_iter(pairs).join(", "))
}

/// Formats a time in UTC, such as `2026-11-30T10:50:23.755229Z`.
#[must_use]
pub fn timestamp(time: WallTime) -> String {
    format!("{:.6}", utc(time))
}

/// Converts a reading of the wall clock for formatting.
#[must_use]
pub fn utc(time: WallTime) -> Timestamp {
    Timestamp::from_nanosecond(time.0.into()).expect("64 bits of nanoseconds end in the year 2554")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every reading of the clock has a date, and nanoseconds are cut off, not rounded.
    #[test]
    fn dates() {
        assert_eq!(timestamp(WallTime(u64::MAX)), "2554-07-21T23:34:33.709551Z");
        let time = WallTime(1_796_034_889_476_665_097);
        assert_eq!(timestamp(time), "2026-11-30T10:34:49.476665Z");
    }

    /// No text can drive a terminal or forge a line, and a JSON reader still gets the original.
    #[test]
    fn unprintable_characters_are_escaped() {
        let message = "é\n\u{7f}\u{9b}\u{202e}\u{e0041}";
        let (level, time, fields) = (Level::Info, WallTime(0), &vec![("k", vec![message].into())]);
        let line = Line { level, time, logger: "", caller: "", module: "", message, fields };
        let (json, console) = (line.json(), line.console());
        let escaped = r#""é\n\u007f\u009b\u202e\udb40\udc41""#;
        assert!(json.ends_with(&format!("\"msg\":{escaped},\"k\":[{escaped}]}}\n")), "{json}");
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["k"][0], message);
        let shown = r"é\n\u{7f}\u{9b}\u{202e}\u{e0041}";
        assert!(console.ends_with(&format!("\t{shown}\t{{\"k\": [{escaped}]}}\n")), "{console}");
    }

    /// Both formats are correct with and without a logger name, fields and a stack trace.
    #[test]
    fn shapes() {
        let fields: Fields = vec![("args", vec!["a", "b\"c"].into()), ("n", 5.into())];
        let line = Line {
            level: Level::Info,
            time: WallTime(0),
            logger: "",
            caller: "start/mod.rs:7",
            module: "ringbolt_server::start",
            message: "Running: ",
            fields: &fields,
        };
        let head = r#"{"level":"info","ts":"1970-01-01T00:00:00.000000Z""#;
        let json = format!(
            "{head},\"caller\":\"start/mod.rs:7\",\"msg\":\"Running: \",{}\n",
            r#""args":["a","b\"c"],"n":5}"#
        );
        assert_eq!(line.json(), json);
        let console = "1970-01-01T00:00:00.000000Z\tinfo\tstart/mod.rs:7\tRunning: \t\
             {\"args\": [\"a\", \"b\\\"c\"], \"n\": 5}\n";
        assert_eq!(line.console(), console);
        let none = Vec::new();
        let line = Line { level: Level::Fatal, logger: "raft", fields: &none, ..line };
        let json = line.json();
        assert!(json.contains(r#","logger":"raft","caller":"#), "{json}");
        let end = "\"stacktrace\":\"ringbolt_server::start\\n\\tstart/mod.rs:7\"}\n";
        assert!(json.ends_with(end), "{json}");
        assert!(line.console().ends_with("Running: \nringbolt_server::start\n\tstart/mod.rs:7\n"));
    }
}
