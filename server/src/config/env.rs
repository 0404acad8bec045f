//! `ETCD_*` and `RINGBOLT_*`.
//!
//! An etcd flag listens to both prefixes, a flag of our own to `RINGBOLT_` only. A variable beside
//! the flag it stands for, or beside its twin of the other prefix, is a conflict. An unknown
//! variable of either prefix is a warning, as in etcd: Kubernetes puts `RINGBOLT_SERVICE_HOST` and
//! more of its kind into every pod beside a Service of that name, and images set a `…_VERSION`.

use super::args::syntax_hint;
use super::notice::Notice;
use super::table::{Flag, Group, IGNORED, flags};
use super::value::{Settings, Source, Value};
use super::{help, notice};

const ETCD: &str = "ETCD";
const RINGBOLT: &str = "RINGBOLT";

/// Why the environment cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub enum EnvError {
    /// The variable stands beside the flag it stands for.
    Conflict(String),
    /// Both prefixes are in use for one flag: the text for the user.
    BothPrefixes(String),
    /// A value that cannot be read: the text for the user.
    Invalid(String),
}

/// Gives the settings what the environment says, and the notices about it.
///
/// # Errors
/// See [`Trouble`].
pub fn apply(
    settings: &mut Settings,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Result<(), EnvError> {
    let mut by_name: Vec<Flag> = flags().collect();
    by_name.sort_by_key(|flag| flag.name);
    let mut used: Vec<String> = Vec::new();
    let mut outcome = Ok(());
    for flag in by_name.iter().filter(|flag| flag.name != "version") {
        let prefixes: &[_] =
            if flag.group == Group::Ringbolt { &[RINGBOLT] } else { &[ETCD, RINGBOLT] };
        let mut given = prefixes.iter().filter_map(|prefix| variable(environment, prefix, flag));
        let Some((key, text)) = given.next() else { continue };
        if let Some(other) = given.next() {
            return Err(both_prefixes(flag.name, &(key, text), &other));
        }
        if settings.source(flag.name) == Source::CommandLine {
            return Err(EnvError::Conflict(key));
        }
        match Value::parse(flag.kind, &text) {
            Ok(value) => {
                settings.set(flag, value, Source::Environment);
                notices.push(notice::used_variable(&key, &text));
            }
            // The last bad variable, in order of the flags, is the one etcd names.
            Err(reason) => {
                let mut text = format!("invalid value {text:?} for {key}: {reason}");
                text.push_str(&syntax_hint(flag));
                outcome = Err(EnvError::Invalid(text));
            }
        }
        used.push(key);
    }
    for (key, text) in environment {
        if text.is_empty() || used.contains(key) || is_ignored(key) || key == "ETCD_VERSION" {
            continue;
        }
        if key.starts_with("ETCD_") || key.starts_with("RINGBOLT_") {
            notices.push(notice::unknown_variable(&format!("{key}={text}"), nearest(key)));
        }
    }
    outcome
}

/// The variable that names the configuration file, if any.
///
/// # Errors
/// Both prefixes are in use.
pub fn config_file(environment: &[(String, String)]) -> Result<Option<String>, EnvError> {
    let given = |prefix: &str| value(environment, &format!("{prefix}_CONFIG_FILE"));
    match (given(ETCD), given(RINGBOLT)) {
        (Some(one), Some(other)) => Err(both_prefixes("config-file", &one, &other)),
        (one, other) => Ok(one.or(other).map(|(_, path)| path)),
    }
}

/// Which of two wins would be a guess, also where they agree today.
fn both_prefixes(flag: &str, (key, text): &(String, String), other: &(String, String)) -> EnvError {
    EnvError::BothPrefixes(format!(
        "{key}={text:?} and {}={:?} both stand for --{flag}; keep one and take the other away: \
         unset {}",
        other.0, other.1, other.0
    ))
}

/// A variable of that name that is not empty.
#[must_use]
pub fn value(environment: &[(String, String)], key: &str) -> Option<(String, String)> {
    let found = environment.iter().find(|(name, text)| name == key && !text.is_empty());
    found.cloned()
}

/// The variable that gives a flag a value under a prefix.
fn variable(
    environment: &[(String, String)],
    prefix: &str,
    flag: &Flag,
) -> Option<(String, String)> {
    let is_given = |key: &str| {
        let name = key.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('_'));
        name.is_some_and(|name| flag.matches_env_suffix(name))
    };
    environment.iter().find(|(key, text)| !text.is_empty() && is_given(key)).cloned()
}

fn is_ignored(key: &str) -> bool {
    let Some(name) = key.strip_prefix("ETCD_") else { return false };
    IGNORED.contains(&name.to_lowercase().replace('_', "-").as_str())
}

/// The variable of ours that is spelt most like an unknown one, if any is spelt much like it.
fn nearest(key: &str) -> Option<String> {
    let name = key.strip_prefix("RINGBOLT_")?.to_lowercase().replace('_', "-");
    // `--version` is the one flag that is no variable.
    let names = flags().map(|flag| flag.name).filter(|name| *name != "version");
    let nearest = help::nearest_of(&name, names)?;
    Some(format!("{RINGBOLT}_{}", nearest.to_uppercase().replace('-', "_")))
}
