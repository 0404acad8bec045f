//! The `ringbolt` binary. When it is invoked as `etcd`, it uses etcd's defaults.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use ringbolt_io::process;
use ringbolt_server::cli::{check, convert, early_exit, manual, recover, snapshot};
use ringbolt_server::config::limits::CONFIG_FILE_BYTES_MAX;
use ringbolt_server::config::log_format::LogFormat;
use ringbolt_server::config::{self, Input, Outcome, Personality, secret};
use ringbolt_server::disk::data_dir::migration;
use ringbolt_server::{dev, log, start};

/// Shards allocate millions of small values. mimalloc serves them from lock-free per-thread lists.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // `ringbolt dev` comes first: its command must get its arguments and signals unchanged.
    let code = dev::run(&Vec::from_iter(std::env::args_os())).unwrap_or_else(run);
    log::flush();
    code
}

fn run() -> ExitCode {
    start::ignore_like_go();
    let words: Result<Vec<String>, OsString> =
        std::env::args_os().map(OsString::into_string).collect();
    let arguments = match words {
        Ok(arguments) => with_words_as_flags(arguments),
        Err(word) => {
            let mut all = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
            let is_secret = all.any(|word| secret::is_flag(&word));
            return reject_non_utf8("the argument", &word, is_secret);
        }
    };
    let mut environment = Vec::new();
    for (key, text) in std::env::vars_os() {
        match (key.into_string(), text.into_string()) {
            (Ok(key), Ok(text)) => environment.push((key, text)),
            // A lossy conversion could change a path and silently start an empty store.
            (Ok(key), Err(text)) if ["ETCD_", "RINGBOLT_"].iter().any(|p| key.starts_with(p)) => {
                let is_secret = secret::is_suspect(&key) || text.as_encoded_bytes().contains(&b'@');
                return reject_non_utf8(&key, &text, is_secret);
            }
            // Keep the variable, with a lossy value. If the path of the CA were dropped, spans
            // would be exported in plaintext. With a garbled path, the export fails instead.
            (Ok(key), Err(text)) if key.starts_with("OTEL_") => {
                environment.push((key, text.to_string_lossy().into_owned()));
            }
            _ => {}
        }
    }
    let input = Input {
        arguments: &arguments,
        environment: &environment,
        read_file: &read_file,
        default_host: &process::default_host,
        translate_path: migration::paths::configured,
    };
    // Invoked as `etcd`, there are no subcommands: etcd rejects them as positional arguments.
    let is_etcd = arguments.first().is_some_and(|name| name.rsplit('/').next() == Some("etcd"));
    if let Some(at) = snapshot::position(&arguments).filter(|_| !is_etcd) {
        return snapshot::run(&arguments, at);
    }
    match arguments.get(1).map(String::as_str) {
        Some("recover") if !is_etcd => return recover::run(&arguments[2..]),
        Some("convert") if !is_etcd => return convert::run(&input),
        Some("config") if !is_etcd => return check::run(&input),
        Some("completion" | "man") if !is_etcd => return manual::run(&arguments),
        _ => {}
    }
    serve(&input)
}

/// Starts the server, or prints why it does not start.
fn serve(input: &Input<'_>) -> ExitCode {
    let default_format = LogFormat::default_of_process();
    match config::load(input) {
        Outcome::Exit(exit) => early_exit::finish(exit, default_format),
        Outcome::Run(mut config, notices) => {
            process::reserve_file_table();
            let format = *config.log.format.get_or_insert(default_format);
            if let Err(error) = log::open(&config.log) {
                return early_exit::invalid_setting(&error, format);
            }
            let command_line = secret::of_arguments(input.arguments);
            start::run(*config, &notices, command_line, None, &start::log_summary)
        }
    }
}

/// Turns `help`, `help COMMAND` and `version` into the flags. Invoked as `etcd`, they are errors.
fn with_words_as_flags(mut arguments: Vec<String>) -> Vec<String> {
    const COMMANDS: [&str; 6] = ["snapshot", "recover", "convert", "config", "completion", "man"];
    if let [program, word, rest @ ..] = &arguments[..]
        && Personality::of(program) == Personality::Ringbolt
        && (word == "help" || word == "version")
    {
        let (flag, has_command) =
            (format!("--{word}"), rest.first().is_some_and(|it| COMMANDS.contains(&&**it)));
        arguments.remove(1);
        arguments.insert(if has_command { arguments.len() } else { 1 }, flag);
    }
    arguments
}

fn read_file(path: &Path) -> Result<String, String> {
    process::read_text(path, CONFIG_FILE_BYTES_MAX).map_err(|error| ringbolt_io::error_text(&error))
}

/// Rejects an argument or environment variable that is not valid UTF-8.
fn reject_non_utf8(what: &str, given: &OsStr, is_secret: bool) -> ExitCode {
    let given = if is_secret { secret::HIDDEN.to_owned() } else { format!("{given:?}") };
    let error = format!("{what} is not UTF-8: {given}; use a path or name that is");
    early_exit::invalid_setting(&error, LogFormat::default_of_process())
}
