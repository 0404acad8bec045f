//! The `ringbolt` program, which is also `etcd` when it is called so.

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use ringbolt_io::process;
use ringbolt_server::cli::{manual, recover};
use ringbolt_server::config::limits::CONFIG_FILE_BYTES_MAX;
use ringbolt_server::config::{self, Exit, Input, LogConfig, Outcome, Personality, help};
use ringbolt_server::{log, start};

/// Small values of one shard come and go by the million: free lists of its own, no lock.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    start::ignore_like_go();
    let code = run();
    log::flush();
    code
}

fn run() -> ExitCode {
    let words: Result<Vec<String>, OsString> =
        std::env::args_os().map(OsString::into_string).collect();
    let arguments = match words {
        Ok(arguments) => arguments,
        Err(word) => return reject_non_utf8("the argument", &word),
    };
    let mut environment = Vec::new();
    for (key, text) in std::env::vars_os() {
        match (key.into_string(), text.into_string()) {
            (Ok(key), Ok(text)) => environment.push((key, text)),
            // A path that was read otherwise would be another one, and its store an empty one.
            (Ok(key), Err(text)) if ["ETCD_", "RINGBOLT_"].iter().any(|p| key.starts_with(p)) => {
                return reject_non_utf8(&key, &text);
            }
            _ => {}
        }
    }
    // As `etcd` there are no such commands: each would be a positional argument there.
    let is_etcd = arguments.first().is_some_and(|name| name.rsplit('/').next() == Some("etcd"));
    match arguments.get(1).map(String::as_str) {
        Some("recover") if !is_etcd => return recover::run(&arguments[2..]),
        Some("completion" | "man") if !is_etcd => return manual::run(&arguments),
        _ => {}
    }
    let input = Input {
        arguments: &arguments,
        environment: &environment,
        read_file: &read_file,
        default_host: &process::default_host,
    };
    match config::load(&input) {
        // Only --help names the two commands: the usage behind an error keeps etcd's length.
        Outcome::Exit(stop) if stop.stderr == help::usage(Personality::Ringbolt) => {
            print_and_exit(&Exit { stderr: stop.stderr + manual::USAGE, ..stop })
        }
        Outcome::Exit(stop) => print_and_exit(&stop),
        Outcome::Run(config, notices) => {
            if let Err(why) = log::open(&config.log) {
                return fail_flag_check(&why);
            }
            start::run(*config, &notices, arguments)
        }
    }
}

fn read_file(path: &Path) -> Result<String, String> {
    process::read_text(path, CONFIG_FILE_BYTES_MAX).map_err(|error| ringbolt_io::error_text(&error))
}

/// Says what there is to say and ends.
fn print_and_exit(stop: &Exit) -> ExitCode {
    // A closed pipe is no reason to end otherwise.
    let _closed = std::io::stdout().write_all(stop.stdout.as_bytes());
    let _closed = std::io::stderr().write_all(stop.stderr.as_bytes());
    if !stop.notices.is_empty() {
        log::open(&LogConfig::default()).expect("standard error needs no opening");
    }
    for notice in &stop.notices {
        log::write(notice);
    }
    ExitCode::from(stop.code)
}

/// What the system gave is no text.
fn reject_non_utf8(what: &str, given: &OsStr) -> ExitCode {
    fail_flag_check(&format!("{what} is not UTF-8: {given:?}; use a path or name that is"))
}

fn fail_flag_check(why: &str) -> ExitCode {
    log::open(&LogConfig::default()).expect("standard error needs no opening");
    log::warn("failed to verify flags", vec![("error", why.into())]);
    ExitCode::FAILURE
}
