//! `ringbolt config check [FILE]`: validates a configuration and prints what is in effect.
//!
//! It opens no port, writes nothing and takes no lock, so it can run beside the server.

mod listeners;
mod report;
pub mod review;
mod steps;

use std::io::Write;
use std::process::ExitCode;

use crate::config::notice::Level;
use crate::config::{self, Config, Exit, Input, Outcome, Personality, help};

const USAGE: &str = "  ringbolt config check [FILE | flags]
    Check a configuration file, flags or variables as a start would, and print the
    settings, certificates and warnings. Opens no port and writes nothing.

";

/// Runs the command; `input` has the whole command line. Exits with 0 if the configuration is
/// valid, and otherwise with the code of the failed start.
pub fn run(input: &Input<'_>) -> ExitCode {
    let exit = match input.arguments {
        [program, _, command, flags @ ..] if command == "check" => {
            let mut arguments = [std::slice::from_ref(program), flags].concat();
            if flags.first().is_some_and(|file| !file.is_empty() && !file.starts_with('-')) {
                if flags[1..]
                    .iter()
                    .any(|it| it.trim_start_matches('-').split('=').next() == Some("config-file"))
                {
                    let stderr = "give either FILE or --config-file\n".to_owned();
                    return finish(&Exit { stderr, code: 2, ..Exit::default() });
                }
                arguments.insert(1, "--config-file".to_owned());
            }
            check(&Input { arguments: &arguments, ..*input })
        }
        [_, _, flag] if flag == "-h" || flag == "--help" => usage(),
        _ => Exit { stderr: usage().stdout, code: 2, ..Exit::default() },
    };
    finish(&exit)
}

/// Checks a server command line as `config check` does, but prints only the warnings and the
/// verdict.
///
/// # Errors
/// The exit code of the failed start.
pub(super) fn verify(input: &Input<'_>) -> Result<Box<Config>, ExitCode> {
    let (config, notices) = match config::load(input) {
        Outcome::Run(config, notices) => (config, notices),
        Outcome::Exit(exit) => return Err(finish(&early_exit(exit))),
    };
    let mut findings = steps::Findings { notices, certificates: Vec::new() };
    let checked = steps::run(&config, &mut findings);
    findings.notices.retain(|notice| notice.message != steps::WILL_CONVERT);
    let stdout = report::warnings(&findings.notices);
    match checked {
        Ok(()) => {
            print(&Exit { stdout: stdout + "The start line is valid.\n", ..Exit::default() });
            Ok(config)
        }
        Err(error) => {
            Err(finish(&Exit { stdout, stderr: report::error(&error), code: 1, ..Exit::default() }))
        }
    }
}

fn finish(exit: &Exit) -> ExitCode {
    print(exit);
    ExitCode::from(exit.code)
}

fn print(exit: &Exit) {
    // A closed pipe must not change the exit code.
    let _closed = std::io::stdout().write_all(exit.stdout.as_bytes());
    let _closed = std::io::stderr().write_all(exit.stderr.as_bytes());
}

fn usage() -> Exit {
    let stdout = format!("Usage:\n\n{USAGE}The flags are listed by: ringbolt --help\n");
    Exit { stdout, ..Exit::default() }
}

fn check(input: &Input<'_>) -> Exit {
    let (config, notices) = match config::load(input) {
        Outcome::Run(config, notices) => (config, notices),
        Outcome::Exit(exit) => return early_exit(exit),
    };
    let mut findings = steps::Findings { notices, certificates: Vec::new() };
    let checked = steps::run(&config, &mut findings);
    let stdout = [
        report::settings(&config),
        report::certificates(&findings.certificates),
        report::warnings(&findings.notices),
    ]
    .concat();
    match checked {
        Ok(()) => Exit { stdout: stdout + "The configuration is valid.\n", ..Exit::default() },
        Err(error) => Exit { stdout, stderr: report::error(&error), code: 1, ..Exit::default() },
    }
}

/// Turns what a start would print or log before it has a `Config` into plain text.
fn early_exit(mut exit: Exit) -> Exit {
    if exit.code == 0 {
        return if exit.stderr == help::usage(Personality::Ringbolt) { usage() } else { exit };
    }
    let error = take_cause(&mut exit);
    let (stdout, stderr) = (report::warnings(&exit.notices), report::error(&error));
    Exit { stdout, stderr, code: exit.code, ..Exit::default() }
}

/// The cause of a failed start. Only the notices that precede it stay in `exit`.
fn take_cause(exit: &mut Exit) -> String {
    let is_failure = |notice: &config::notice::Notice| {
        notice.level == Level::Fatal || notice.message == config::VERIFY_FAILED
    };
    match exit.notices.iter().position(is_failure) {
        Some(index) => report::failure(&exit.notices.split_off(index)[0]),
        None => {
            let server_usage = help::usage(Personality::Ringbolt);
            let text = exit.stderr.strip_suffix(&server_usage).unwrap_or(&exit.stderr);
            exit.panic.as_deref().unwrap_or(text).lines().collect::<Vec<_>>().join("; ")
        }
    }
}
