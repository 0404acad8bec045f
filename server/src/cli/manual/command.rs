//! The server's command line as a `clap::Command`, built from the flag table.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Arg, ArgAction, Command, CommandFactory, ValueHint};
use ringbolt_connect::manual::Shell;

use crate::cli::{convert, dev};
use crate::config::table::{Flag, Group, Kind, flags};
use crate::config::{Personality, help};

/// Every flag, in the sections of `--help`, and the commands.
pub(super) fn server() -> Command {
    let mut flags: Vec<Flag> = flags().collect();
    flags.sort_by_key(|flag| flag.group as u8);
    let shells = PossibleValuesParser::new(["bash", "zsh", "fish"]);
    let shell = Arg::new("shell").value_name("SHELL").required(true);
    let shell = shell.help("The shell to generate the script for.");
    let completion = Command::new("completion")
        .about("Print the completion script for a shell.")
        .arg(shell.value_parser(shells.try_map(|name| name.parse::<Shell>())));
    let help = Arg::new("help").short('h').long("help").action(ArgAction::Help);
    Command::new("ringbolt")
        .about("key-value server that speaks the etcd v3 API")
        .disable_help_subcommand(true)
        .disable_help_flag(true)
        .arg(help.global(true).help("Print help and exit."))
        .args(flags.iter().map(argument))
        .subcommand(dev::command().args(dev::accepted_flags().map(|flag| argument(&flag))))
        .subcommand(config(&flags))
        .subcommand(convert::Options::command())
        .subcommand(recover())
        .subcommand(crate::cli::snapshot::command())
        .subcommand(completion)
        .subcommand(Command::new("man").about("Print the man page, as roff."))
}

/// `config check`, which takes the server's flags.
fn config(flags: &[Flag]) -> Command {
    let check = Command::new("check")
        .about("Check a configuration and print the settings in effect.")
        .arg(Arg::new("FILE").value_hint(ValueHint::FilePath).help("The same as --config-file."))
        .args(flags.iter().map(argument));
    Command::new("config").about("Work with the configuration.").subcommand(check)
}

/// The arguments that `cli::recover` parses.
pub(super) fn recover() -> Command {
    let option = |name: &'static str| Arg::new(name).long(name);
    let accept_loss = option("accept-loss")
        .action(ArgAction::SetTrue)
        .help("Confirm that acknowledged writes may be lost.");
    let dry_run = option("dry-run")
        .action(ArgAction::SetTrue)
        .help("Report how many writes would be lost, and change nothing.");
    let directory = option("directory")
        .require_equals(true)
        .value_name("DIR")
        .value_hint(ValueHint::DirPath)
        .help("Directory of the keyspace, as named in the startup error. Required.");
    let wal_directory = option("wal-directory")
        .require_equals(true)
        .value_name("DIR")
        .value_hint(ValueHint::DirPath)
        .help("The keyspace's separate WAL directory, if it has moved since the server last ran.");
    let fsync = option("fsync")
        .require_equals(true)
        .value_name("MODE")
        .value_parser(["safe", "unsafe-no-fsync"])
        .help("The fsync mode of the keyspace.");
    Command::new("recover").about("Discard a damaged WAL entry and all entries after it.").args([
        dry_run,
        accept_loss,
        directory,
        wal_directory,
        fsync,
    ])
}

fn argument(flag: &Flag) -> Arg {
    let summary = format!("{}{}", flag.help, help::support_note(flag).replace("\n    ", " "));
    let argument = Arg::new(flag.name)
        .long(flag.name)
        .help_heading(heading(flag.group))
        .long_help(details(flag, &summary))
        .help(summary);
    let (value_name, hint) = value(flag);
    match flag.kind {
        // A boolean takes a value only after `=`, so no shell may offer one as the next word.
        Kind::Bool => argument.action(ArgAction::SetTrue),
        Kind::Word(words) | Kind::QuotedWord(words) => {
            argument.value_name(value_name).value_parser(PossibleValuesParser::new(words))
        }
        Kind::Repeated => {
            argument.value_name(value_name).value_hint(hint).action(ArgAction::Append)
        }
        _ => argument.value_name(value_name).value_hint(hint),
    }
}

/// The entry of the man page: the summary, the default, and the YAML key where it is not the name.
fn details(flag: &Flag, summary: &str) -> String {
    let mut text = summary.to_owned();
    if flag.yaml.is_empty() {
        text.push_str(" No YAML key.");
    } else if flag.yaml != flag.name {
        text.push_str(&format!(" YAML key: {}.", flag.yaml));
    }
    let default = help::displayed_default(flag, Personality::Ringbolt);
    if !default.is_empty() {
        text.push_str(&format!(" Default: {default}"));
    }
    text
}

/// The placeholder of a flag's value, and what a shell offers for it.
fn value(flag: &Flag) -> (&'static str, ValueHint) {
    match flag.kind {
        Kind::Text if flag.name.ends_with("-dir") => ("DIR", ValueHint::DirPath),
        Kind::Text if flag.name.ends_with("-file") => ("FILE", ValueHint::FilePath),
        Kind::Uint | Kind::Uint32 | Kind::Int => ("NUMBER", ValueHint::Other),
        Kind::Duration => ("DURATION", ValueHint::Other),
        Kind::Urls => ("URLS", ValueHint::Other),
        Kind::Origins | Kind::List | Kind::CommaList | Kind::Set | Kind::Gates => {
            ("LIST", ValueHint::Other)
        }
        _ => ("VALUE", ValueHint::Other),
    }
}

fn heading(group: Group) -> &'static str {
    match group {
        Group::Member => "Member options",
        Group::Clustering => "Clustering options",
        Group::Security => "Security options",
        Group::Auth => "Auth options",
        Group::Monitoring => "Monitoring options",
        Group::Logging => "Logging options",
        Group::Tracing => "Tracing options",
        Group::Features => "Feature options",
        Group::Unsafe => "Unsafe options",
        Group::Ringbolt => "Options that etcd does not have",
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_test_support::reference::{self, code, prose, table, value_of};

    use super::*;
    use crate::config::env::prefixes;

    /// `config check` and `dev` take the server's flags, which have their own page.
    #[test]
    fn command_reference_is_current() {
        let program = server().mut_subcommand("config", |_| config(&[]));
        let program = program.mut_subcommand("dev", |_| dev::command());
        reference::assert_current("ringbolt.md", &reference::commands(program));
    }

    #[test]
    fn flag_reference_is_current() {
        let (mut flags, mut page) = (Vec::from_iter(flags()), String::new());
        flags.sort_by_key(|flag| flag.group as u8);
        for group in flags.chunk_by(|one, next| one.group == next.group) {
            page += &format!("\n## {}\n", heading(group[0].group));
            let rows = Vec::from_iter(group.iter().map(row));
            page += &table(["flag, variable and YAML key", "default", "meaning"], &rows);
        }
        reference::assert_current("flags.md", &page);
    }

    fn row(flag: &Flag) -> [String; 3] {
        let argument = argument(flag);
        let mut names = vec![match flag.kind {
            Kind::Bool => format!("`--{}`", flag.name),
            _ => format!("`--{} {}`", flag.name, value_of(&argument)),
        }];
        names.extend((flag.name != "version").then(|| code(&flag.env(prefixes(flag)[0]))));
        names.push(if flag.yaml.is_empty() { "no YAML key".into() } else { code(flag.yaml) });
        let default = code(help::displayed_default(flag, Personality::Ringbolt));
        [names.join("<br>"), default, prose(&argument.get_help().unwrap().to_string())]
    }
}
