//! Chooses the format of the log.
//!
//! A terminal alone does not show that a person reads the log: test harnesses run etcd on a
//! pseudo-terminal and parse its lines. So the format for people is the default only for starts
//! that no harness for etcd makes.

use std::ffi::OsString;
use std::io::IsTerminal;

use super::Personality;
use super::value::Settings;

/// `./x run` sets this variable to `true`. A flag would not do, because it would
/// conflict with `ETCD_LOG_FORMAT`, and would be ignored beside a configuration file.
pub const INTERACTIVE: &str = "RINGBOLT_INTERACTIVE";

/// A value of `--log-format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// etcd's JSON lines.
    #[default]
    Json,
    /// etcd's tab-separated lines.
    Console,
    /// A summary of the start, and then only warnings and notable events.
    Human,
}

impl LogFormat {
    /// Parses a value of `--log-format`. An empty value means `json`.
    #[must_use]
    pub fn parse(word: &str) -> Option<LogFormat> {
        match word {
            "" | "json" => Some(LogFormat::Json),
            "console" => Some(LogFormat::Console),
            "human" => Some(LogFormat::Human),
            _ => None,
        }
    }

    /// The format that `settings` ask for, if any. An operator who sets `--log-outputs` expects
    /// etcd's format, so that flag counts as a choice too.
    pub(super) fn chosen_in(settings: &Settings) -> Option<LogFormat> {
        let is_stderr = |output: &String| output == "default" || output == "stderr";
        let is_chosen =
            settings.is_set("log-format") || !settings.list("log-outputs").iter().all(is_stderr);
        LogFormat::parse(&settings.text("log-format")).filter(|_| is_chosen)
    }

    /// The format of this process if its settings choose none.
    #[must_use]
    pub fn default_of_process() -> LogFormat {
        let text = |word: OsString| word.to_string_lossy().into_owned();
        let arguments = Vec::from_iter(std::env::args_os().map(text));
        let environment = Vec::from_iter(std::env::vars_os().map(|it| (text(it.0), text(it.1))));
        LogFormat::default_for(&arguments, &environment, std::io::stderr().is_terminal())
    }

    fn default_for(
        arguments: &[String],
        environment: &[(String, String)],
        is_terminal: bool,
    ) -> LogFormat {
        let is_etcd = arguments.first().is_some_and(|it| Personality::of(it) == Personality::Etcd);
        let is_bare =
            arguments.len() <= 1 && !environment.iter().any(|(key, _)| key.starts_with("ETCD_"));
        let is_interactive =
            environment.iter().any(|(key, text)| key == INTERACTIVE && text == "true");
        match is_terminal && !is_etcd && (is_bare || is_interactive) {
            true => LogFormat::Human,
            false => LogFormat::Json,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_persons_start_on_a_terminal_defaults_to_the_human_format() {
        let is_human = |line: &str, variable: &str, is_terminal| {
            let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
            let environment = [(variable.to_owned(), "true".to_owned())];
            LogFormat::default_for(&arguments, &environment, is_terminal) == LogFormat::Human
        };
        assert!(is_human("/bin/ringbolt", "ETCDCTL_DEBUG", true));
        assert!(is_human("ringbolt --name=a", INTERACTIVE, true));
        assert!(!is_human("ringbolt", INTERACTIVE, false));
        assert!(!is_human("ringbolt --name=a", "HOME", true));
        assert!(!is_human("ringbolt", "ETCD_PRE_VOTE", true));
        assert!(!is_human("/bin/etcd", INTERACTIVE, true));
    }
}
