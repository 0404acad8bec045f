//! `ringbolt man` and `ringbolt completion SHELL`: the man page and the shell completions.
//!
//! Both are generated from the flag table, through a `clap::Command` that only describes the
//! server's command line. The server's flags are parsed by `config`, in Go's syntax.

mod command;
mod page;

use std::io::{ErrorKind, Write};
use std::process::ExitCode;

use ringbolt_connect::manual::Shell;
use ringbolt_io::error_text;

/// Runs one of the two commands; `arguments` is the whole command line. Exits with 2 for wrong
/// arguments and with 1 when standard output cannot be written.
pub fn run(arguments: &[String]) -> ExitCode {
    let matches = match command::server().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => {
            crate::config::secret::print_usage_error(&error);
            return ExitCode::from(if error.use_stderr() { 2 } else { 0 });
        }
    };
    let shell = matches.subcommand_matches("completion").and_then(|found| found.get_one("shell"));
    let text = shell.map_or_else(page::render, |shell| completion(*shell));
    match std::io::stdout().write_all(&text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("ringbolt: cannot write to standard output: {}", error_text(&error));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn completion(shell: Shell) -> Vec<u8> {
    ringbolt_connect::manual::completion(command::server(), shell).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table::flags;

    /// Each shell's script offers every flag of the table, in that shell's notation.
    #[test]
    fn completions_offer_every_flag() {
        let shells = [
            (Shell::Bash, " --", &[" "][..]),
            (Shell::Zsh, "--", &["[", "=["]),
            (Shell::Fish, " -l ", &[" "]),
        ];
        for (shell, before, endings) in shells {
            let script = String::from_utf8(completion(shell)).unwrap();
            for flag in flags() {
                let offered = |end| script.contains(&format!("{before}{}{end}", flag.name));
                assert!(endings.iter().any(offered), "{shell}: {}", flag.name);
            }
        }
    }

    /// An entry of the page has the default, the YAML key and the limits that `--help` shows.
    #[test]
    fn the_page_describes_every_flag() {
        let page =
            String::from_utf8(page::render()).unwrap().replace("\\-", "-").replace("\\:", "");
        let entry = |name: &str| {
            let head = format!("\\fB--{name}\\fR");
            let found = page.split("\n.TP\n").find(|entry| entry.starts_with(&head));
            found.unwrap_or_else(|| panic!("no entry for {name}"))
        };
        for flag in flags() {
            let help = flag.help.replace('\'', "\\*(Aq");
            assert!(entry(flag.name).contains(&help), "{}", flag.name);
        }
        assert!(entry("data-dir").contains("Default: ${name}.ringbolt"));
        assert!(entry("pre-vote").contains("Default: true"));
        assert!(entry("socket-reuse-port").contains("YAML key: socket-options.reuse-port"));
        assert!(entry("raft-read-timeout").contains("No YAML key"));
        assert!(entry("max-wals").contains("No effect: "));
    }
}
