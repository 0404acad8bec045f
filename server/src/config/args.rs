//! Parses the command line in the syntax of Go's `flag` package, which clap cannot express.
//!
//! A flag has one or two dashes and is written `-name=value` or `-name value`. A boolean flag takes
//! a value only after `=`. Parsing stops at the first non-flag argument or at `--`.

use super::notice::Notice;
use super::number::parse_bool;
use super::table::{Flag, Group, IGNORED, Kind, find};
use super::value::{Settings, Source, Value};
use super::{effect, removed, secret};

/// The result of parsing the command line.
#[derive(Debug)]
pub enum Parsed {
    /// The settings, and the first non-flag argument if there is one.
    Settings(Box<Settings>, Option<String>),
    /// `-h` or `--help`.
    Help,
    /// A syntax error: the first line of its message, and the flag's name if the flag is unknown.
    Invalid(String, Option<String>),
}

/// Parses the arguments that follow the program name. Adds a warning for each obsolete flag.
#[must_use]
pub fn parse(arguments: &[String], notices: &mut Vec<Notice>) -> Parsed {
    let mut settings = Settings::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
            return Parsed::Settings(Box::new(settings), Some(argument.clone()));
        };
        let body = body.strip_prefix('-').unwrap_or(body);
        if body.is_empty() {
            return Parsed::Settings(Box::new(settings), rest.next().cloned());
        }
        if body.starts_with(['-', '=']) {
            let argument = secret::of_argument(argument);
            return Parsed::Invalid(format!("bad flag syntax: {argument}"), None);
        }
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        if IGNORED.contains(&name) {
            let warning = effect::warning(name, "it is obsolete in etcd too");
            if !notices.contains(&warning) {
                notices.push(warning);
            }
            continue;
        }
        let Some(flag) = find(name).or_else(|| removed::find(name)) else {
            if matches!(name, "h" | "help") {
                return Parsed::Help;
            }
            let line = format!("flag provided but not defined: -{name}");
            return Parsed::Invalid(line, Some(name.to_owned()));
        };
        let text = match (inline, flag.kind) {
            (Some(text), _) => text,
            (None, Kind::Bool) => "true",
            (None, _) => match rest.next() {
                Some(text) => text,
                None => return Parsed::Invalid(format!("flag needs an argument: -{name}"), None),
            },
        };
        match parse_value(&flag, text) {
            Ok(value) => settings.set(&flag, value, Source::CommandLine),
            Err(line) => return Parsed::Invalid(line, None),
        }
    }
    Parsed::Settings(Box::new(settings), None)
}

fn parse_value(flag: &Flag, text: &str) -> Result<Value, String> {
    if flag.kind == Kind::Bool && parse_bool(text).is_none() {
        return Err(format!("invalid boolean value {text:?} for -{}: parse error", flag.name));
    }
    Value::of_flag(flag, text).map_err(|reason| {
        let text = secret::of_flag(flag.name, text);
        format!("invalid value {text:?} for flag -{}: {reason}{}", flag.name, syntax_hint(flag))
    })
}

/// Describes the accepted values of a Ringbolt flag, as a suffix for an error message. Empty for
/// etcd's flags, whose messages must match etcd's.
#[must_use]
pub fn syntax_hint(flag: &Flag) -> String {
    match flag.kind {
        _ if flag.group != Group::Ringbolt => String::new(),
        Kind::Word(words) => format!(": one of {}", words.join(", ")),
        Kind::Uint if flag.is_size() => format!(": {}", super::size::FORMS),
        Kind::Uint | Kind::Int => ": a whole number".to_owned(),
        Kind::Duration => ": a number with its unit, as 100ms or 5s".to_owned(),
        _ => String::new(),
    }
}
