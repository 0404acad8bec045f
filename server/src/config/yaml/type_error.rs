//! Error messages for values of the wrong type. Each starts with Go's message, which scripts may
//! match, and adds the line, the key, the value found and advice.

use super::document::{Content, Node};
use super::scalar::{self, Unit};
use crate::config::limits::SHOWN_CHARS_MAX;
use crate::config::table::{Flag, Kind};
use crate::config::{secret, size};

/// The name of the root in a message.
const WHOLE_FILE: &str = "the file";

/// The error for a file that is not a mapping.
#[must_use]
pub fn of_root(node: &Node) -> String {
    let advice = "one `key: value` on each line, with a space after the colon";
    message(node, "Go value of type embed.configYAML", WHOLE_FILE, advice)
}

/// The error for a key such as `socket-options` whose value is not a mapping.
#[must_use]
pub fn of_section(node: &Node, key: &str) -> String {
    let go_type = if key.ends_with("-security") { "embed.securityConfig" } else { "map" };
    let target = format!("Go struct field .{key} of type {go_type}");
    message(node, &target, key, "its keys on indented lines below it")
}

/// The error for a value that does not match the type of `flag`.
#[must_use]
pub fn of_value(node: &Node, flag: &Flag) -> String {
    let go_type = match flag.kind {
        Kind::Bool => "bool",
        Kind::Uint => "uint",
        Kind::Uint32 => "uint32",
        Kind::Int => "int",
        Kind::Duration => "time.Duration",
        Kind::List | Kind::Set | Kind::Repeated => "[]string",
        _ => "string",
    };
    let target = format!("Go struct field .{} of type {go_type}", flag.yaml);
    message(node, &target, flag.yaml, &advice(node, flag))
}

/// Truncates a key or value for use in a message.
#[must_use]
pub fn truncated(text: &str) -> String {
    // Hide passwords first, because truncation may cut off the `@` by which they are recognized.
    let text = secret::hide_in_urls(text);
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.into_owned(),
    }
}

fn message(node: &Node, target: &str, key: &str, advice: &str) -> String {
    let wants_number = ["int", "uint32", "Duration"].iter().any(|name| target.ends_with(name));
    let is_number = |text| scalar::float(text).is_some() || scalar::integer(text).is_some();
    let go_value = match &node.content {
        Content::Null(_) => "null".to_owned(),
        Content::Plain(text) if scalar::boolean(text).is_some() => "bool".to_owned(),
        Content::Plain(text) if is_number(text) && wants_number => {
            format!("number {}", truncated(text))
        }
        Content::Plain(text) if is_number(text) => "number".to_owned(),
        Content::Plain(_) | Content::Quoted(_) => "string".to_owned(),
        Content::List(_) => "array".to_owned(),
        Content::Map(_) => "object".to_owned(),
    };
    // Do not quote a string found in place of a mapping if it may be `user:password`, or a whole
    // file of variables.
    let is_secret =
        |text| key.ends_with(".auth") || (key == WHOLE_FILE && secret::is_suspect(text));
    let found = match &node.content {
        Content::Plain(text) | Content::Quoted(text) if is_secret(text) => {
            format!("the string {}", secret::HIDDEN)
        }
        Content::Null(_) => "an entry without a value".to_owned(),
        Content::Plain(text) => format!("`{}`", truncated(text)),
        Content::Quoted(text) => format!("the quoted string `{}`", truncated(text)),
        Content::List(_) => "a list".to_owned(),
        Content::Map(_) => "a mapping".to_owned(),
    };
    format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {go_value} into \
         {target}; line {}: {key} has {found}; write {advice}",
        node.line
    )
}

fn advice(node: &Node, flag: &Flag) -> String {
    let is_quoted_number =
        matches!(&node.content, Content::Quoted(text) if scalar::integer(text).is_some());
    match flag.kind {
        Kind::Bool => "true or false, without quotes".to_owned(),
        Kind::Uint | Kind::Uint32 | Kind::Int | Kind::Duration if is_quoted_number => {
            "the number without quotes".to_owned()
        }
        Kind::Uint | Kind::Uint32 | Kind::Int | Kind::Duration => match Unit::of(flag) {
            Unit::Bytes => size::FORMS.to_owned(),
            Unit::Time(_, name) => {
                format!("a whole number of {name}, or a duration with a unit, as 5s or 1h30m")
            }
            Unit::Count if flag.kind == Kind::Int => "a whole number".to_owned(),
            Unit::Count if flag.kind == Kind::Uint => "a whole number, 0 or more".to_owned(),
            Unit::Count => format!("a whole number from 0 to {}", u32::MAX),
        },
        Kind::List | Kind::Set | Kind::Repeated => {
            "a list of strings, as [\"first\", \"second\"]".to_owned()
        }
        Kind::Urls | Kind::Origins | Kind::CommaList => {
            "one string with commas between the entries".to_owned()
        }
        Kind::Gates => "one string, as \"A=true,B=false\"".to_owned(),
        Kind::Text | Kind::Word(_) | Kind::QuotedWord(_) => {
            "one string, in quotes if it starts with [ or {".to_owned()
        }
    }
}
