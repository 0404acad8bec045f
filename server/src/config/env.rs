//! Reads settings from `ETCD_*` and `RINGBOLT_*` environment variables.
//!
//! etcd's flags accept both prefixes, and so do those of Ringbolt's that restrict access. The rest
//! accept only `RINGBOLT_`. Setting both a variable and its flag, or both prefixes for one flag, is
//! an error. As in etcd, an unknown variable is only a warning: Kubernetes injects
//! `RINGBOLT_SERVICE_HOST` and similar variables when a Service has that name, and images often set
//! a `…_VERSION`. The exception is one that would restrict access.

use super::args::syntax_hint;
use super::log_format::INTERACTIVE;
use super::notice::Notice;
use super::restriction::Guard;
use super::table::{Flag, Group, OWN_RESTRICTIONS, flags};
use super::value::{Settings, Source, Value};
use super::{help, removed, secret};

const ETCD: &str = "ETCD";
const RINGBOLT: &str = "RINGBOLT";
/// Set by a systemd unit. It has no flag, so that it also holds beside a configuration file.
pub const NOTIFY_WITHOUT_QUORUM: &str = "RINGBOLT_NOTIFY_WITHOUT_QUORUM";
/// Likewise: the exit status of a start that is refused because the stored data is damaged.
pub const EXIT_STATUS_ON_DAMAGE: &str = "RINGBOLT_EXIT_STATUS_ON_DAMAGE";

/// An error in the environment variables.
#[derive(Debug, PartialEq, Eq)]
pub enum EnvError {
    /// The named variable is set, and so is its flag on the command line.
    Conflict(String),
    /// One flag is set under both prefixes. Holds the error message.
    BothPrefixes(String),
    /// A value cannot be parsed. Holds the error message.
    Invalid(String),
}

/// Applies the environment to `settings`, and adds a notice for each used or unknown variable.
///
/// # Errors
/// See [`EnvError`].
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
        let mut given = variables(environment, flag);
        let Some((key, text)) = given.next() else { continue };
        if let Some(other) = given.next() {
            return Err(both_prefixes(flag.name, &(key, text), &other));
        }
        if settings.source(flag.name) == Source::CommandLine {
            return Err(EnvError::Conflict(key));
        }
        match Value::of_flag(flag, &text) {
            Ok(value) => {
                settings.set(flag, value, Source::Environment);
                let shown = secret::of_flag(flag.name, &text).into();
                let fields =
                    vec![("variable-name", key.as_str().into()), ("variable-value", shown)];
                notices.push(Notice::info("recognized and used environment variable", fields));
            }
            // Like etcd, report the last invalid variable in alphabetical order.
            Err(reason) => {
                let text = secret::of_flag(flag.name, &text);
                let mut text = format!("invalid value {text:?} for {key}: {reason}");
                text.push_str(&syntax_hint(flag));
                outcome = Err(EnvError::Invalid(text));
            }
        }
        used.push(key);
    }
    used.extend(apply_removed(settings, environment, notices));
    for (key, text) in environment {
        let special = ["ETCD_VERSION", NOTIFY_WITHOUT_QUORUM, EXIT_STATUS_ON_DAMAGE, INTERACTIVE];
        if text.is_empty() || used.contains(key) || special.contains(&key.as_str()) {
            continue;
        }
        if key.starts_with("ETCD_") || key.starts_with("RINGBOLT_") {
            let text = secret::of_unknown(key, text);
            let mut fields = vec![("environment-variable", format!("{key}={text}").into())];
            fields.extend(nearest(key).map(|nearest| ("nearest", nearest.into())));
            notices.push(Notice::warn("unrecognized environment variable", fields));
        }
    }
    outcome
}

/// Applies the variables of flags that etcd has removed, and returns their names. etcd 3.7 ignores
/// them, so no conflict is an error: the command line takes precedence, then the `ETCD_` variable.
fn apply_removed(
    settings: &mut Settings,
    environment: &[(String, String)],
    notices: &mut Vec<Notice>,
) -> Vec<String> {
    let mut used = Vec::new();
    for flag in removed::flags() {
        let Some((key, text)) = variables(environment, &flag).next() else { continue };
        if settings.is_set(flag.name) {
            continue;
        }
        match Value::parse(flag.kind, &text) {
            Ok(value) => settings.set(&flag, value, Source::Environment),
            Err(_) => notices.push(removed::invalid_value(&flag)),
        }
        used.push(key);
    }
    used
}

/// Refuses a variable that would restrict access but would be ignored, because it is misspelled or
/// because a configuration file replaces it (`is_beside_file`).
///
/// # Errors
/// The variable, and what to write instead.
pub fn check_ignored(
    settings: &Settings,
    environment: &[(String, String)],
    is_beside_file: bool,
) -> Result<(), String> {
    let is_ours = |key: &str| {
        let prefix = key.split(['_', '-']).next().unwrap_or_default();
        [ETCD, RINGBOLT].iter().any(|ours| ours.eq_ignore_ascii_case(prefix))
    };
    let is_read = |pair: &(String, String)| {
        let alone = std::slice::from_ref(pair);
        !is_beside_file && flags().any(|flag| variables(alone, &flag).next().is_some())
    };
    let guard = std::cell::LazyCell::new(|| Guard::new(settings));
    let mut ignored = environment.iter().filter(|pair| is_ours(&pair.0) && !is_read(pair));
    ignored.try_for_each(|(key, text)| guard.check(key, text, is_beside_file))
}

/// Returns the path in `ETCD_CONFIG_FILE` or `RINGBOLT_CONFIG_FILE`.
///
/// # Errors
/// Both variables are set.
pub fn config_file(environment: &[(String, String)]) -> Result<Option<String>, EnvError> {
    let given = |prefix: &str| value(environment, &format!("{prefix}_CONFIG_FILE"));
    match (given(ETCD), given(RINGBOLT)) {
        (Some(one), Some(other)) => Err(both_prefixes("config-file", &one, &other)),
        (one, other) => Ok(one.or(other).map(|(_, path)| path)),
    }
}

/// The error for a flag that is set by both an `ETCD_` and a `RINGBOLT_` environment variable.
/// Neither takes precedence, so it is an error even if the values are equal.
fn both_prefixes(flag: &str, (key, text): &(String, String), other: &(String, String)) -> EnvError {
    let (text, other_text) = (secret::of_flag(flag, text), secret::of_flag(flag, &other.1));
    EnvError::BothPrefixes(format!(
        "{key}={text:?} and {}={other_text:?} both set --{flag}; remove one of them, for example: \
         unset {}",
        other.0, other.0
    ))
}

/// Returns the name and value of the variable `key`, unless it is unset or empty.
#[must_use]
pub fn value(environment: &[(String, String)], key: &str) -> Option<(String, String)> {
    let found = environment.iter().find(|(name, text)| name == key && !text.is_empty());
    found.cloned()
}

/// Returns the name and value of each non-empty variable that sets `flag`.
pub fn variables(
    environment: &[(String, String)],
    flag: &Flag,
) -> impl Iterator<Item = (String, String)> {
    prefixes(flag).iter().filter_map(|prefix| variable(environment, prefix, flag))
}

/// Returns the prefixes under which a variable sets `flag`.
pub(crate) fn prefixes(flag: &Flag) -> &'static [&'static str] {
    let has_both = flag.group != Group::Ringbolt || OWN_RESTRICTIONS.contains(&flag.name);
    if has_both { &[ETCD, RINGBOLT] } else { &[RINGBOLT] }
}

/// Returns the non-empty variable that sets `flag` under `prefix`.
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

/// Suggests a known variable for a misspelled `RINGBOLT_*` variable.
fn nearest(key: &str) -> Option<String> {
    let name = key.strip_prefix("RINGBOLT_")?.to_lowercase().replace('_', "-");
    // `--version` is the only flag without a variable.
    let names = flags().map(|flag| flag.name).filter(|name| *name != "version");
    let nearest = help::nearest_of(&name, names)?;
    Some(format!("{RINGBOLT}_{}", nearest.to_uppercase().replace('-', "_")))
}
