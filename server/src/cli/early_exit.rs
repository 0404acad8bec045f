//! Ends a process that has not got a valid configuration, or that was only asked for a text.

use std::io::Write;
use std::process::ExitCode;

use crate::config::log_format::LogFormat;
use crate::config::notice::{Level, Notice};
use crate::config::{Exit, LogConfig, VERIFY_FAILED, secret};
use crate::log;
use crate::process::fatal::Kind;

/// Prints the output and the log lines of `exit`, and returns its exit code. `default_format`
/// applies if the settings choose none.
pub fn finish(mut exit: Exit, default_format: LogFormat) -> ExitCode {
    // Only the human format is used here. As in etcd, the console format applies only once the
    // configuration is valid.
    let format =
        Some(exit.log_format.unwrap_or(default_format)).filter(|it| *it == LogFormat::Human);
    if format.is_some() {
        reword_for_people(&mut exit);
    }
    // A closed pipe must not change the exit code.
    let _closed = std::io::stdout().write_all(exit.stdout.as_bytes());
    let _closed = std::io::stderr().write_all(secret::hide_in_urls(&exit.stderr).as_bytes());
    if !exit.notices.is_empty() {
        let config = LogConfig { format, ..LogConfig::default() };
        log::open(&config).expect("standard error needs no opening");
    }
    for notice in &exit.notices {
        log::write(notice);
    }
    ExitCode::from(exit.code)
}

/// Ends the process because a setting is invalid.
pub fn invalid_setting(error: &str, format: LogFormat) -> ExitCode {
    let notices = vec![Notice::warn(VERIFY_FAILED, vec![("error", error.into())])];
    finish(Exit { notices, code: 1, ..Exit::default() }, format)
}

/// For the human log format: turns an invalid setting, which etcd reports as a warning or a panic,
/// into an error with a next step.
fn reword_for_people(exit: &mut Exit) {
    if let Some(cause) = exit.panic.take() {
        exit.notices.push(Notice::warn(VERIFY_FAILED, vec![("error", cause.trim_end().into())]));
        exit.stderr.clear();
    }
    for notice in exit.notices.iter_mut().filter(|notice| notice.message == VERIFY_FAILED) {
        (notice.level, notice.message) = (Level::Fatal, Kind::Settings.message().to_owned());
        let has_step = notice.fields.iter().any(|(_, text)| text.to_string().contains("; "));
        if !has_step {
            let step = "correct that setting; all settings are listed by: ringbolt --help";
            notice.fields.push(("next-step", step.into()));
        }
    }
}
