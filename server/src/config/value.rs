//! Parsed flag values, and the set of all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::LazyLock;

use super::gates::Gates;
use super::number::{GoDuration, parse_bool, parse_int, parse_uint, parse_uint32};
use super::removed;
use super::table::{Flag, Group, Kind, flags};
use super::url::Url;

/// A parsed flag value. Each variant lists the [`Kind`]s that produce it.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `Text`, `Word`, `QuotedWord`.
    Text(String),
    /// `Bool`.
    Bool(bool),
    /// `Uint`, `Uint32`.
    Uint(u64),
    /// `Int`.
    Int(i64),
    /// `Duration`.
    Duration(GoDuration),
    /// `Urls`.
    Urls(Vec<Url>),
    /// `List`, `CommaList`, `Set`, `Origins`, `Repeated`.
    List(Vec<String>),
    /// `Gates`.
    Gates(Gates),
}

/// The origin of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The default in the flag table.
    Default,
    /// An environment variable.
    Environment,
    /// The command line.
    CommandLine,
    /// The configuration file.
    File,
}

impl Value {
    /// Parses an argument or a variable. Unlike in etcd, a size may have a unit.
    ///
    /// # Errors
    /// As [`Value::parse`].
    pub fn of_flag(flag: &Flag, text: &str) -> Result<Value, String> {
        match super::size::parse(text).filter(|_| flag.is_size()) {
            Some(bytes) => Value::parse(flag.kind, text)
                .or_else(|_| Value::parse(flag.kind, &bytes.to_string())),
            None => Value::parse(flag.kind, text)
                .or_else(|error| Value::of_own_duration(flag, text).ok_or(error)),
        }
    }

    /// Parses a duration as the tools do, if the flag takes one and is not etcd's.
    pub(super) fn of_own_duration(flag: &Flag, text: &str) -> Option<Value> {
        let time = GoDuration::from_std(ringbolt_connect::quantity::duration(text).ok()?);
        if flag.name == "spin-us" && time.0 % 1000 == 0 {
            return Some(Value::Uint(time.0.unsigned_abs() / 1000));
        }
        (flag.group == Group::Ringbolt && flag.kind == Kind::Duration)
            .then_some(Value::Duration(time))
    }

    /// Parses `text` as a value of `kind`.
    ///
    /// # Errors
    /// Go's message: the part after `invalid value "x" for flag -y: `.
    pub fn parse(kind: Kind, text: &str) -> Result<Value, String> {
        let list = || Value::List(split_list(text));
        Ok(match kind {
            Kind::Text => Value::Text(text.to_owned()),
            Kind::Bool => Value::Bool(parse_bool(text).ok_or("parse error")?),
            Kind::Uint => Value::Uint(parse_uint(text)?),
            Kind::Uint32 => Value::Uint(parse_uint32(text)?),
            Kind::Int => Value::Int(parse_int(text)?),
            Kind::Duration => {
                Value::Duration(GoDuration::parse(text).map_err(|_| "parse error".to_owned())?)
            }
            Kind::Urls if text.is_empty() => Value::Urls(Vec::new()),
            Kind::Urls => Value::Urls(Url::parse_list(text)?),
            Kind::Origins if text.is_empty() || text == "*" => list(),
            Kind::Origins => Value::List(super::origin::parse_list(text)?),
            Kind::List | Kind::CommaList => list(),
            Kind::Set => {
                let unique: BTreeSet<String> = split_list(text).into_iter().collect();
                Value::List(unique.into_iter().collect())
            }
            Kind::Repeated => Value::List(vec![text.to_owned()]),
            Kind::Word(words) if words.contains(&text) => Value::Text(text.to_owned()),
            Kind::Word(_) => return Err("invalid value".to_owned()),
            Kind::QuotedWord(words) if words.contains(&text) => Value::Text(text.to_owned()),
            Kind::QuotedWord(_) => return Err(format!("invalid value {text:?}")),
            Kind::Gates => Value::Gates(Gates::parse(text)?),
        })
    }
}

/// The value in command-line syntax.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Text(text) => text.fmt(f),
            Value::Bool(value) => value.fmt(f),
            Value::Uint(number) => number.fmt(f),
            Value::Int(number) => number.fmt(f),
            Value::Duration(duration) => duration.fmt(f),
            Value::Urls(urls) => super::url::to_strings(urls).join(",").fmt(f),
            Value::List(entries) => entries.join(",").fmt(f),
            Value::Gates(gates) => gates.fmt(f),
        }
    }
}

fn split_list(text: &str) -> Vec<String> {
    if text.is_empty() { Vec::new() } else { text.split(',').map(str::to_owned).collect() }
}

/// The value and source of every flag. The accessors panic on an unknown name or a wrong type. A
/// removed flag has its type only if it is set.
#[derive(Clone, Debug)]
pub struct Settings {
    values: BTreeMap<&'static str, (Value, Source)>,
    /// The flags whose values come only from removed flags.
    inherited: BTreeSet<&'static str>,
}

static DEFAULTS: LazyLock<Settings> = LazyLock::new(|| {
    let default = |flag: Flag| {
        let value = match flag.kind {
            Kind::Repeated => Value::List(Vec::new()),
            kind => Value::parse(kind, flag.default).expect("the defaults in the table are valid"),
        };
        (flag.name, (value, Source::Default))
    };
    let unset = |flag: Flag| (flag.name, (Value::Text(String::new()), Source::Default));
    let values = flags().map(default).chain(removed::flags().map(unset)).collect();
    Settings { values, inherited: BTreeSet::new() }
});

impl Default for Settings {
    fn default() -> Settings {
        DEFAULTS.clone()
    }
}

impl Settings {
    /// Sets a flag. A `Repeated` flag appends to its list.
    pub fn set(&mut self, flag: &Flag, value: Value, source: Source) {
        let slot = self.values.get_mut(flag.name).expect("flags come from the table");
        match (&mut slot.0, value) {
            // etcd keeps the default when a URL list is set to the empty string.
            (Value::Urls(_), Value::Urls(urls)) if urls.is_empty() => slot.1 = source,
            (Value::List(entries), Value::List(more)) if flag.kind == Kind::Repeated => {
                entries.extend(more);
                slot.1 = source;
            }
            // Gates from the same source accumulate. Gates from another source replace them.
            (Value::Gates(gates), Value::Gates(more)) if slot.1 == source => gates.add(more),
            (_, value) => *slot = (value, source),
        }
    }

    /// Replaces a flag's value with one that comes from a removed flag or value.
    pub fn inherit(&mut self, name: &'static str, value: Value, source: Source) {
        let slot = self.values.get_mut(name).expect("flags come from the table");
        if slot.1 == Source::Default {
            self.inherited.insert(name);
            slot.1 = source;
        }
        slot.0 = value;
    }

    /// Returns true if only removed flags have set the flag.
    #[must_use]
    pub fn is_inherited(&self, name: &str) -> bool {
        self.inherited.contains(name)
    }

    /// Returns true if the flag was set explicitly.
    #[must_use]
    pub fn is_set(&self, name: &str) -> bool {
        self.source(name) != Source::Default
    }

    /// Replaces a flag's URLs without changing its source.
    pub fn replace_urls(&mut self, name: &str, urls: Vec<Url>) {
        let slot = self.values.get_mut(name).expect("flags come from the table");
        slot.0 = Value::Urls(urls);
    }

    /// Returns the origin of the flag's value.
    #[must_use]
    pub fn source(&self, name: &str) -> Source {
        self.slot(name).1
    }

    /// Returns true if the flag has its default value, even if it was set explicitly.
    #[must_use]
    pub fn is_default(&self, flag: &Flag) -> bool {
        match (self.slot(flag.name), flag.kind) {
            ((_, Source::Default), _) => true,
            ((Value::List(entries), _), Kind::Repeated) => entries.is_empty(),
            // For example, `FastLeaseKeepAlive=true` only restates a default.
            ((Value::Gates(gates), _), _) => gates.are_default(),
            ((value, _), kind) => Value::parse(kind, flag.default).as_ref() == Ok(value),
        }
    }

    /// Returns the value of any flag.
    #[must_use]
    pub fn value(&self, name: &str) -> &Value {
        &self.slot(name).0
    }

    /// Returns the value of a string flag.
    #[must_use]
    pub fn text(&self, name: &str) -> String {
        match &self.slot(name).0 {
            Value::Text(value) => value.clone(),
            other => unreachable!("{name} is {other:?}"),
        }
    }

    /// Returns the value of a text flag as a path, or `None` if it is empty.
    #[must_use]
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    /// Returns the value of a boolean flag.
    #[must_use]
    pub fn flag(&self, name: &str) -> bool {
        match &self.slot(name).0 {
            Value::Bool(value) => *value,
            other => unreachable!("{name} is {other:?}"),
        }
    }

    /// Returns the value of an unsigned integer flag.
    #[must_use]
    pub fn uint(&self, name: &str) -> u64 {
        match &self.slot(name).0 {
            Value::Uint(value) => *value,
            other => unreachable!("{name} is {other:?}"),
        }
    }

    /// Returns the value of a signed integer flag.
    #[must_use]
    pub fn int(&self, name: &str) -> i64 {
        match &self.slot(name).0 {
            Value::Int(value) => *value,
            other => unreachable!("{name} is {other:?}"),
        }
    }

    /// Returns the value of a duration flag.
    #[must_use]
    pub fn duration(&self, name: &str) -> GoDuration {
        match &self.slot(name).0 {
            Value::Duration(value) => *value,
            other => unreachable!("{name} is {other:?}"),
        }
    }

    /// Returns the value of a URL list flag.
    #[must_use]
    pub fn urls(&self, name: &str) -> Vec<Url> {
        match &self.slot(name).0 {
            Value::Urls(value) => value.clone(),
            other => unreachable!("{name} is {other:?}"),
        }
    }

    /// Returns the value of a string list flag.
    #[must_use]
    pub fn list(&self, name: &str) -> Vec<String> {
        match &self.slot(name).0 {
            Value::List(value) => value.clone(),
            other => unreachable!("{name} is {other:?}"),
        }
    }

    /// Returns the value of a feature gate flag.
    #[must_use]
    pub fn gates(&self, name: &str) -> Gates {
        match &self.slot(name).0 {
            Value::Gates(value) => value.clone(),
            other => unreachable!("{name} is {other:?}"),
        }
    }

    fn slot(&self, name: &str) -> &(Value, Source) {
        self.values.get(name).expect("callers name flags of the table")
    }
}
