//! Hides passwords in the settings that are logged or printed.

use std::io::Write;

use ringbolt_connect::url::without_passwords;
pub use ringbolt_io::password::{HIDDEN, hide_in_urls};
use serde_json::Value;

/// Parts of names under which images and charts pass credentials, as in `ETCD_ROOT_PASSWORD`.
const SUSPECT_WORDS: [&str; 8] = ["pas", "pw", "secret", "token", "key", "cred", "user", "auth"];

/// Returns the value of the flag `name` as it may be shown.
#[must_use]
pub fn of_flag(name: &str, value: &str) -> String {
    match (name, value.split_once(':')) {
        ("discovery-password", _) if !value.is_empty() => HIDDEN.to_owned(),
        ("discovery-user", Some((user, _))) => format!("{user}:{HIDDEN}"),
        // An endpoint needs no scheme, and a URL may lack it by mistake.
        _ if name.ends_with("-urls") || name.ends_with("-endpoints") => without_passwords(value),
        _ if name.ends_with("tracing-address") && has_credentials(value) => HIDDEN.to_owned(),
        _ => hide_in_urls(value).into_owned(),
    }
}

/// Whether the address of a trace collector has a user or a query, either of which may be a token.
pub(super) fn has_credentials(address: &str) -> bool {
    let is_socket = ["unix:", "unixs:", "unix-abstract:"].iter().any(|it| address.starts_with(it));
    !is_socket && address.contains(['@', '?'])
}

/// Returns a field of a log line or of a response as it may be shown.
#[must_use]
pub fn of_json(value: &Value) -> Value {
    match value {
        Value::String(text) => hide_in_urls(text).into(),
        Value::Array(entries) => entries.iter().map(of_json).collect(),
        Value::Object(map) => {
            map.iter().map(|(key, value)| (key.clone(), of_json(value))).collect()
        }
        other => other.clone(),
    }
}

/// Prints clap's help or error with the passwords in URLs hidden, because an error quotes any
/// argument that clap cannot place.
pub fn print_usage_error(error: &clap::Error) {
    let text = error.to_string();
    let _closed = match hide_in_urls(&text) {
        shown if error.use_stderr() && shown != text => {
            std::io::stderr().write_all(shown.as_bytes())
        }
        _ => error.print(),
    };
}

/// Returns the value of a variable that is no setting as it may be shown. It is hidden if the name
/// suggests a secret, or if it may be a URL with a password.
#[must_use]
pub fn of_unknown<'a>(name: &str, value: &'a str) -> &'a str {
    if is_suspect(name) || value.contains('@') { HIDDEN } else { value }
}

/// Returns true if `text` has a word that suggests a secret.
#[must_use]
pub fn is_suspect(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SUSPECT_WORDS.iter().any(|word| text.contains(word))
}

/// Returns true if `argument` is a flag whose value may hold a password, or has a URL with one.
#[must_use]
pub fn is_flag(argument: &str) -> bool {
    let name = argument.trim_start_matches('-').split('=').next();
    matches!(name, Some("discovery-password" | "discovery-user"))
        || hide_in_urls(argument) != argument
}

/// Returns one argument as it may be shown.
#[must_use]
pub fn of_argument(argument: &str) -> String {
    let argument = hide_in_urls(argument);
    match argument.split_once('=') {
        Some((flag, value)) => format!("{flag}={}", of_flag(flag.trim_start_matches('-'), value)),
        None => argument.into_owned(),
    }
}

/// Returns a command line as it may be shown.
#[must_use]
pub fn of_arguments(arguments: &[String]) -> Vec<String> {
    let previous = std::iter::once("").chain(arguments.iter().map(String::as_str));
    let hide = |(argument, previous): (&String, &str)| match previous.strip_prefix('-') {
        Some(name) => of_argument(&of_flag(name.trim_start_matches('-'), argument)),
        None => of_argument(argument),
    };
    arguments.iter().zip(previous).map(hide).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Outcome;
    use crate::config::tests::load_with;

    fn output(line: &str, environment: &[(&str, &str)], file: &'static str) -> String {
        match load_with(&line.split(' ').collect::<Vec<_>>(), environment, Ok(file)) {
            Outcome::Run(_, notices) => format!("{notices:?}"),
            Outcome::Exit(exit) => format!("{exit:?}"),
        }
    }

    /// No line of a start or of a refusal has a password, wherever it was given.
    #[test]
    fn no_output_has_a_password() {
        let with_file = "etcd --config-file=f";
        let both = [("ETCD_DISCOVERY_USER", "u:hunter2"), ("RINGBOLT_DISCOVERY_USER", "u:hunter2")];
        for text in [
            output("etcd --discovery-password=hunter2 -discovery-user=u:hunter2", &[], ""),
            output("etcd -discovery-password hunter2 --discovery-user u:hunter2 stray", &[], ""),
            output("etcd ---discovery-password=hunter2", &[], ""),
            output("etcd discovery-password=hunter2", &[], ""),
            output("etcd", &[("ETCD_DISCOVERY_PASSWORD", "hunter2"), both[0]], ""),
            output("etcd", &both, ""),
            output("etcd --distributed-tracing-address=u:hunter2@a:1", &[], ""),
            output("etcd --listen-peer-urls=http://u:hunter2/x@a:1", &[], ""),
            output("etcd --listen-peer-urls http://u:hunter2,x@a:1", &[], ""),
            output("etcd --listen-peer-urls=u:hunter2@a:1", &[], ""),
            output("etcd --discovery-endpoints=a:1,u:hunter2@b:1 --discovery-token=t", &[], ""),
            output("etcd", &[("ETCD_LISTEN_PEER_URLS", "u:hunter2@a")], ""),
            output("etcd", &[("ETCD_INITIAL_CLUSTER", "default=http://u:hunter2@a:1")], ""),
            output(with_file, &[], "listen-peer-urls: ftp://u:hunter2@a:1"),
            output("etcd", &[("ETCD_ROOT_PASSWORD", "hunter2")], ""),
            output("etcd", &[("ETCD_URL", "https://u:hunter2@a:1")], ""),
            output(with_file, &[], "discovery-config: {client: {auth: 'u:hunter2'}}"),
            output(with_file, &[], "discovery-config: {client: {auth: {password:hunter2}}}"),
            output(with_file, &[], "ETCD_NAME=a\nETCD_ROOT_PASSWORD=hunter2"),
        ] {
            assert!(!text.contains("hunter2") && text.contains(HIDDEN), "{text}");
        }
    }

    /// Everything else stays as it was typed.
    #[test]
    fn other_arguments_are_kept() {
        let line = ["etcd", "--name", "a:b", "--discovery-user=u", "--discovery-password=", "-"];
        assert_eq!(of_arguments(&line.map(str::to_owned)), line);
    }
}
