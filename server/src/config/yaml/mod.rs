//! The configuration file: YAML or JSON, with etcd's keys and types.
//!
//! Keys are case-insensitive. Strings are used as typed, quoted or not. A size or duration is a
//! bare number, as in etcd, or has a unit. URL lists are comma-separated strings, and other lists
//! are sequences. Unknown keys are ignored, as in etcd, but produce a warning; one that
//! would restrict access is an error.

pub mod document;
mod ignored;
mod scalar;
#[cfg(test)]
mod tests;
mod type_error;

use std::collections::BTreeMap;

use super::help;
use super::limits::{YAML_IGNORED_KEYS_MAX, YAML_LIST_BYTES_MAX};
use super::notice::Notice;
use super::number::GoDuration;
use super::removed;
use super::secret::HIDDEN;
use super::table::{self, Flag, Kind, flags};
use super::value::{Settings, Source, Value};
use document::{Content, Document, Node, NodeId};
use scalar::Unit;
use type_error::truncated;

/// String keys that hold a number. For these, `1.0` and `1e3` are converted to their integer value.
const NUMERIC_STRINGS: [&str; 2] = ["auto-compaction-retention", "unix-socket-owner"];

/// An error in the configuration file. The variants mirror the ways in which etcd reports one.
#[derive(Debug, PartialEq, Eq)]
pub enum FileError {
    /// Logged as "failed to verify flags". Exit code 1.
    Verify(String),
    /// Printed as the only line on standard error. Exit code 1.
    Plain(String),
    /// Printed as a panic message. Exit code 2.
    Panic(String),
}

/// Returns true if the data directory that the settings select holds a store.
pub type HoldsStore<'a> = &'a dyn Fn(&Settings) -> bool;

/// The keys of a file, classified as known, unknown or repeated.
#[derive(Default)]
struct Keys<'a> {
    values: BTreeMap<&'static str, &'a Node>,
    /// The original spelling of each key in `values` that is not lower case in the file.
    spellings: BTreeMap<&'static str, &'a str>,
    unknown: Vec<String>,
    repeated: Vec<String>,
}

/// Parses a configuration file. Keys that it omits keep their defaults.
///
/// # Errors
/// See [`FileError`].
pub fn parse(
    text: &str,
    holds_store: HoldsStore<'_>,
    notices: &mut Vec<Notice>,
) -> Result<Settings, FileError> {
    let document = Document::parse(text).map_err(|reason| {
        FileError::Verify(format!("error converting YAML to JSON: yaml: {reason}"))
    })?;
    let known: BTreeMap<&str, Flag> =
        flags().filter(|flag| !flag.yaml.is_empty()).map(|flag| (flag.yaml, flag)).collect();
    let mut accepted = known.clone();
    accepted.extend(removed::flags().map(|flag| (flag.yaml, flag)));
    let mut keys = Keys::default();
    if let Some(root) = document.root {
        keys.collect(&document, root, "", &accepted).map_err(FileError::Verify)?;
    }
    let mut settings = Settings::default();
    let mut bad_urls = None;
    for (key, node) in &keys.values {
        let flag = &accepted[key];
        notices.extend(ambiguity_warning(flag, node));
        if matches!(node.content, Content::Null(_)) {
            continue;
        }
        match convert(flag, node, &document) {
            Ok(value) => settings.set(flag, value, Source::File),
            Err(_) if !known.contains_key(key) => notices.push(removed::invalid_value(flag)),
            Err(error @ FileError::Verify(_)) => return Err(error),
            Err(other) => bad_urls = bad_urls.or(Some(other)),
        }
    }
    if let Some(error) = bad_urls {
        return Err(error);
    }
    check_store_is_found(&keys, &settings, holds_store).map_err(FileError::Verify)?;
    let used: Vec<&Node> = keys.values.values().copied().collect();
    ignored::check(text, &document, &used, &settings).map_err(FileError::Verify)?;
    warn_of_ignored(&document, keys, &known, notices);
    Ok(settings)
}

impl<'a> Keys<'a> {
    /// Collects the keys of the mapping under `section`. Recurses only into known sections.
    fn collect(
        &mut self,
        document: &'a Document,
        id: NodeId,
        section: &str,
        known: &BTreeMap<&str, Flag>,
    ) -> Result<(), String> {
        let node = document.node(id);
        let map = match &node.content {
            Content::Map(map) => map,
            Content::Null(_) => return Ok(()),
            _ if section.is_empty() => return Err(type_error::of_root(node)),
            _ => return Err(type_error::of_section(node, section)),
        };
        let prefix = if section.is_empty() { String::new() } else { format!("{section}.") };
        // If a key appears in two spellings, the last in byte order (lower case) wins, as in etcd.
        for (name, id) in map {
            if self.unknown.len() + self.repeated.len() > YAML_IGNORED_KEYS_MAX {
                let reason = "keys are unknown or repeated; is it a configuration file for etcd?";
                return Err(format!("more than {YAML_IGNORED_KEYS_MAX} of the file's {reason}"));
            }
            let key = format!("{prefix}{}", name.to_ascii_lowercase());
            let below = format!("{key}.");
            let value = document.node(*id);
            match known.get(key.as_str()) {
                // Hide the rest of this unknown key: without a space after the colon, a password
                // becomes part of the key.
                None if section.ends_with(".auth") && name.contains(':') => {
                    let start = name.split(':').next().unwrap_or_default();
                    self.unknown.push(format!("{prefix}{}:{HIDDEN}", truncated(start)));
                }
                _ if name.contains('.') => {
                    self.unknown.push(format!("{prefix}{}", truncated(name)))
                }
                Some(flag) => {
                    if self.values.contains_key(flag.yaml) {
                        if matches!(value.content, Content::Null(_)) {
                            continue;
                        }
                        self.repeated.push(format!("{key} (line {} counts)", value.line));
                    }
                    self.values.insert(flag.yaml, value);
                    self.spellings.remove(flag.yaml);
                    if !key.ends_with(name.as_str()) {
                        self.spellings.insert(flag.yaml, name);
                    }
                }
                None if known.keys().any(|other| other.starts_with(&below)) => {
                    self.collect(document, *id, &key, known)?;
                }
                None => self.unknown.push(format!("{prefix}{}", truncated(name))),
            }
        }
        Ok(())
    }
}

fn convert(flag: &Flag, node: &Node, document: &Document) -> Result<Value, FileError> {
    let wrong = |node: &Node| FileError::Verify(type_error::of_value(node, flag));
    let default =
        || Value::parse(flag.kind, flag.default).expect("the defaults in the table are valid");
    let value = match (flag.kind, &node.content) {
        (Kind::Bool, Content::Plain(text)) => scalar::boolean(text).map(Value::Bool),
        (Kind::Uint | Kind::Uint32 | Kind::Int | Kind::Duration, _) => {
            number(flag, node).or_else(|| Value::of_own_duration(flag, string(node)?))
        }
        // An empty list of outputs selects the default, as in etcd.
        (_, Content::List(entries)) if entries.is_empty() && flag.name == "log-outputs" => {
            Some(default())
        }
        (Kind::List | Kind::Set | Kind::Repeated, Content::List(entries)) => {
            let entries = entries.iter().map(|id| document.node(*id));
            let texts = entries.map(|entry| string(entry).ok_or_else(|| wrong(entry)));
            let texts = texts.collect::<Result<Vec<&str>, FileError>>()?;
            if texts.iter().map(|text| text.len()).sum::<usize>() > YAML_LIST_BYTES_MAX {
                let reason = format!("{} is longer than {YAML_LIST_BYTES_MAX} bytes", flag.yaml);
                return Err(FileError::Verify(format!("line {}: {reason}; shorten it", node.line)));
            }
            Some(Value::List(texts.into_iter().map(str::to_owned).collect()))
        }
        (_, Content::Plain(text) | Content::Quoted(text))
            if ["unix-allow", "peer-unix-allow", "cpus"].contains(&flag.name) =>
        {
            Some(Value::List(vec![text.clone()]))
        }
        (Kind::Bool | Kind::List | Kind::Set | Kind::Repeated, _) => None,
        (_, Content::Plain(text)) if NUMERIC_STRINGS.contains(&flag.name) => {
            let is_decimal = text.bytes().all(|byte| byte.is_ascii_digit());
            let number = scalar::integer(text).filter(|_| !is_decimal);
            Some(Value::Text(number.map_or_else(|| text.clone(), |number| number.to_string())))
        }
        (kind, _) => {
            let text = string(node).ok_or_else(|| wrong(node))?;
            let is_ignored = flag.name == "v2-deprecation";
            if is_ignored || (text.is_empty() && matches!(kind, Kind::Origins | Kind::Word(_))) {
                return Ok(default());
            }
            Some(Value::parse(kind, text).map_err(|reason| parse_error(flag, text, reason))?)
        }
    };
    value.ok_or_else(|| wrong(node))
}

fn number(flag: &Flag, node: &Node) -> Option<Value> {
    let bare = match &node.content {
        Content::Plain(text) => scalar::integer(text),
        _ => None,
    };
    let value = bare.or_else(|| Unit::of(flag).convert(string(node)?).map(i128::from))?;
    Some(match flag.kind {
        Kind::Uint => Value::Uint(u64::try_from(value).ok()?),
        Kind::Uint32 => Value::Uint(u32::try_from(value).ok()?.into()),
        Kind::Duration => Value::Duration(GoDuration(i64::try_from(value).ok()?)),
        _ => Value::Int(i64::try_from(value).ok()?),
    })
}

fn string(node: &Node) -> Option<&str> {
    match &node.content {
        Content::Plain(text) | Content::Quoted(text) => Some(text),
        _ => None,
    }
}

fn parse_error(flag: &Flag, text: &str, reason: String) -> FileError {
    match flag.kind {
        Kind::Urls => {
            FileError::Plain(format!("unexpected error setting up {}: {reason}", flag.name))
        }
        Kind::Origins => FileError::Panic(format!("new UniqueURLs should never fail: {reason}")),
        Kind::Word(_) if flag.name == "initial-cluster-state" => {
            FileError::Verify(format!("unexpected clusterState {text:?}"))
        }
        Kind::Word(words) => {
            let words = words.join(", ");
            FileError::Verify(format!("invalid value {text:?} for {}: one of {words}", flag.yaml))
        }
        _ => FileError::Verify(reason),
    }
}

/// Warns about a value that YAML, and therefore etcd, interprets in a surprising way.
fn ambiguity_warning(flag: &Flag, node: &Node) -> Option<Notice> {
    let is_number = matches!(flag.kind, Kind::Uint | Kind::Uint32 | Kind::Int | Kind::Duration);
    let (message, text) = match &node.content {
        Content::Null(text) if flag.kind == Kind::Text && !text.is_empty() => {
            ("YAML's null leaves the key at its default; put it in quotes to use it as text", text)
        }
        Content::Plain(text) if is_number && scalar::is_octal(text) => {
            ("a number with a leading zero is octal; remove the zero if it is decimal", text)
        }
        _ => return None,
    };
    let (key, value) = (flag.yaml.into(), truncated(text).into());
    Some(Notice::warn(message, vec![("key", key), ("line", node.line.into()), ("value", value)]))
}

/// Earlier releases read `data-dir: 3.10` as `3.1` and ignored `Data-Dir:`. Fails if that reading
/// leads to an existing store and the current one does not, so that an upgrade never starts empty
/// by accident.
fn check_store_is_found(
    keys: &Keys<'_>,
    settings: &Settings,
    holds_store: HoldsStore<'_>,
) -> Result<(), String> {
    let mut earlier = settings.clone();
    let mut causes = Vec::new();
    for key in ["data-dir", "name"] {
        let Some(Node { line, content }) = keys.values.get(key) else { continue };
        let flag = table::find(key).expect("it is in the table");
        if let Some(spelling) = keys.spellings.get(key) {
            earlier.set(&flag, Value::Text(flag.default.to_owned()), Source::File);
            causes.push(format!(
                "line {line}: an earlier release ignored `{spelling}`, and there is data only \
                 without it; remove the line to keep that data, or write `{key}` to start empty"
            ));
        } else if let Content::Plain(typed) = content
            && let Some(other) = scalar::normalized(typed)
        {
            earlier.set(&flag, Value::Text(other.clone()), Source::File);
            causes.push(format!(
                "line {line}: `{key}: {typed}` leads to no data, but `{other}`, as an earlier \
                 release read it, does; write `{key}: \"{other}\"` to keep that data, or \
                 `{key}: \"{typed}\"` to start empty"
            ));
        }
    }
    if !causes.is_empty() && holds_store(&earlier) && !holds_store(settings) {
        return Err(causes.join(". Also "));
    }
    Ok(())
}

fn warn_of_ignored(
    document: &Document,
    mut keys: Keys<'_>,
    known: &BTreeMap<&str, Flag>,
    notices: &mut Vec<Notice>,
) {
    let hints: Vec<String> = keys.unknown.iter().map(|key| with_hint(key, known)).collect();
    if !hints.is_empty() {
        let message = "unknown keys of the configuration file are ignored";
        notices.push(Notice::warn(message, vec![("keys", hints.into())]));
    }
    let duplicates = document.duplicates.iter();
    keys.repeated
        .extend(duplicates.map(|(key, line)| format!("{} (line {line} counts)", truncated(key))));
    if !keys.repeated.is_empty() {
        let message = "keys are repeated in the configuration file";
        notices.push(Notice::warn(message, vec![("keys", keys.repeated.into())]));
    }
    if let Some(line) = document.ignored_line {
        let message = "only the first YAML document of the configuration file is read; remove \
             the --- or ... line before the others";
        notices.push(Notice::warn(message, vec![("ignored-from-line", line.into())]));
    }
}

fn with_hint(key: &str, known: &BTreeMap<&str, Flag>) -> String {
    let lower = key.to_ascii_lowercase();
    let nested = known.values().find(|flag| flag.name == lower || flag.yaml == lower);
    if let Some((section, name)) = nested.and_then(|flag| flag.yaml.rsplit_once('.')) {
        return format!("{key} (write {name} on an indented line below {section})");
    }
    match help::nearest_of(&lower, known.keys().copied()) {
        Some(nearest) => format!("{key} (nearest: {nearest})"),
        None => format!("{key} (known keys are the names of the flags: ringbolt --help)"),
    }
}
