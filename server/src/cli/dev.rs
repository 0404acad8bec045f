//! The command line of `ringbolt dev`. The module `dev` runs it.
//!
//! The command takes those of the server's flags that cannot contradict a throw-away store, in the
//! server's syntax. Their values are checked by the store, as at any other start.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command, ValueHint};

use crate::config::number::parse_bool;
use crate::config::table::{self, Flag, Group, Kind};
use crate::config::{help, secret};

/// The output of `ringbolt dev --help`.
pub const HELP: &str = "Usage: ringbolt dev [--from FILE] [--port N] [flags] [-- COMMAND...]
       ringbolt dev reset [ENDPOINT]

Run a throw-away store for tests and local control planes. It keeps its data in
memory, listens on a private Unix socket, and leaves nothing behind.

  ringbolt dev
    Print the endpoint, and serve until Ctrl-C.

  ringbolt dev -- go test ./...
    Run the command with ETCDCTL_ENDPOINTS set, pass signals on to it, and exit
    with its status. The store ends when the command has ended.

  ringbolt dev reset [ENDPOINT]
    Give a running store the keys that it has started with, and print the
    revision. The default is ETCDCTL_ENDPOINTS. No other store can be reset.

Flags:
  --from FILE
    Start with the data of this snapshot, which stays unchanged. It may be
    compressed with gzip, zip or zstd, and - is standard input.
  --end-with-parent
    End when the process that has started ringbolt dev ends, even by a crash.
  --port N
    Also listen on this TCP port of 127.0.0.1, and use that as the endpoint.
    0 picks a free port. A browser needs a port for the status page.

It also takes the server's flags for limits, compaction, logging and tracing,
such as --quota-backend-bytes, --auto-compaction-retention and --log-level (see
ringbolt --help). It refuses those for directories, listeners, TLS and clusters,
and it ignores all ETCD_* and RINGBOLT_* variables.
";

/// What the user has asked for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `--help`.
    pub wants_help: bool,
    /// The subcommand `reset`, which takes none of the other options.
    pub reset: Option<Reset>,
    /// `--from`.
    pub from: Option<PathBuf>,
    /// `--end-with-parent`.
    pub ends_with_parent: bool,
    /// `--port`.
    pub port: Option<u16>,
    /// The server's flags, each as `--name=value`.
    pub flags: Vec<String>,
    /// The words after `--`, unchanged.
    pub command: Vec<OsString>,
}

/// The argument of `ringbolt dev reset`.
#[derive(Debug, PartialEq, Eq)]
pub struct Reset {
    /// The store's endpoint, if it is not to be taken from the environment.
    pub endpoint: Option<String>,
}

/// Parses the words after `dev`.
///
/// # Errors
/// The cause and the next step.
pub fn parse(words: &[OsString]) -> Result<Options, String> {
    if let Some((_, rest)) = words.split_first().filter(|(first, _)| *first == "reset") {
        return parse_reset(rest);
    }
    let end = words.iter().position(|word| word == "--");
    let command = end.map_or(Vec::new(), |end| words[end + 1..].to_vec());
    let mut options = Options { command, ..Options::default() };
    let own = words[..end.unwrap_or(words.len())].iter().map(|word| word.to_str());
    let own: Option<Vec<&str>> = own.collect();
    let mut own = own.ok_or("a flag is not UTF-8; only the words after -- may be")?.into_iter();
    while let Some(word) = own.next() {
        let Some(body) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            let word = secret::of_argument(word);
            return Err(format!("{word:?} is not a flag; to run a command, put -- before it"));
        };
        let (name, inline) = body.split_once('=').map_or((body, None), |it| (it.0, Some(it.1)));
        if matches!(name, "h" | "help") {
            return Ok(Options { wants_help: true, ..Options::default() });
        }
        let mut value = || inline.or_else(|| own.next()).ok_or(format!("--{name} needs a value"));
        match name {
            "port" => {
                let hint = "--port needs a number from 0 to 65535; 0 picks a free port";
                options.port = Some(value()?.parse().map_err(|_| hint)?);
            }
            "from" => match value()? {
                "" => return Err("--from needs a value".to_owned()),
                file => options.from = Some(file.into()),
            },
            "end-with-parent" => {
                let hint = "--end-with-parent takes no value but true or false";
                options.ends_with_parent = inline.map_or(Some(true), parse_bool).ok_or(hint)?;
            }
            _ => {
                let flag = table::find(name).ok_or_else(|| unknown(name))?;
                let is_bool = flag.kind == Kind::Bool;
                let value = if is_bool { Ok(inline.unwrap_or("true")) } else { value() };
                let is_implied = name == "fsync" && value == Ok("memory");
                if let Some(reason) = conflict(&flag).filter(|_| !is_implied) {
                    return Err(format!("--{name} does not fit a throw-away store: {reason}"));
                }
                options.flags.push(format!("--{name}={}", value?));
            }
        }
    }
    if end.is_some() && options.command.is_empty() {
        return Err("there is no command after --; give one, or leave out the --".to_owned());
    }
    Ok(options)
}

fn parse_reset(words: &[OsString]) -> Result<Options, String> {
    let words = Vec::from_iter(words.iter().map(|word| word.to_string_lossy()));
    let endpoint = match &words[..] {
        [word] if word == "-h" || word == "--help" => {
            return Ok(Options { wants_help: true, ..Options::default() });
        }
        [] => None,
        [endpoint] if !endpoint.starts_with('-') => Some(endpoint.to_string()),
        _ => return Err("reset takes no flags; run: ringbolt dev reset [ENDPOINT]".to_owned()),
    };
    Ok(Options { reset: Some(Reset { endpoint }), ..Options::default() })
}

fn unknown(name: &str) -> String {
    if matches!(name, "snapshot" | "restore") {
        return format!("there is no flag --{name}; to start from a snapshot, give --from FILE");
    }
    let names = accepted_flags().map(|flag| flag.name).chain(["port", "from", "end-with-parent"]);
    match help::nearest_of(name, names) {
        Some(nearest) => format!("there is no flag --{name}; did you mean --{nearest}?"),
        None => format!("there is no flag --{name}; see: ringbolt dev --help"),
    }
}

/// The server's flags that the command takes.
pub(super) fn accepted_flags() -> impl Iterator<Item = Flag> {
    table::flags().filter(|flag| conflict(flag).is_none())
}

/// Why the command refuses one of the server's flags, and what to do instead.
fn conflict(flag: &Flag) -> Option<&'static str> {
    const FILES: &str = "it keeps no data; to keep data, start ringbolt without dev, and to begin \
                         with a snapshot, give --from FILE";
    const LISTENERS: &str = "it chooses its own socket; for a TCP port, give --port N";
    const CLUSTER: &str = "it has no peers; for a cluster, start ringbolt without dev";
    const ACCESS: &str =
        "only you can reach its socket; for TLS or other users, start ringbolt without dev";
    match (flag.name, flag.group) {
        ("auto-compaction-mode" | "auto-compaction-retention" | "cors" | "host-whitelist", _) => {
            None
        }
        ("data-dir" | "wal-dir" | "fsync" | "unsafe-no-fsync" | "flush-interval", _) => Some(FILES),
        ("config-file", _) => Some("it reads no configuration file; give the settings as flags"),
        ("keyspace", _) => Some("it has one keyspace; for another, run ringbolt dev again"),
        ("version", _) => Some("to see the version, run: ringbolt --version"),
        ("listen-peer-urls" | "peer-unix-allow", _) => Some(CLUSTER),
        ("advertise-client-urls" | "socket-reuse-port", _) => Some(LISTENERS),
        (name, _) if name.starts_with("listen-") => Some(LISTENERS),
        ("force-new-cluster" | "auto-promote-learners", _) | (_, Group::Clustering) => {
            Some(CLUSTER)
        }
        ("client-cert-allowed-cn", _) | (_, Group::Security) => Some(ACCESS),
        (name, _) if name.starts_with("unix-") => Some(ACCESS),
        _ => None,
    }
}

/// The command's own arguments, for the man page, the completions and the reference.
pub(super) fn command() -> Command {
    let port = Arg::new("port").long("port").value_name("N").value_hint(ValueHint::Other).help(
        "Also listen on this TCP port of 127.0.0.1, and use that as the endpoint. 0 picks a free \
         port.",
    );
    let from = Arg::new("from").long("from").value_name("FILE").value_hint(ValueHint::FilePath);
    let from = from.help(
        "Start with the data of this snapshot, which stays unchanged: plain, gzip, zip or zstd; - \
         for standard input.",
    );
    let parent = Arg::new("end-with-parent").long("end-with-parent").action(ArgAction::SetTrue);
    let parent = parent.help("End when the process that has started this one ends.");
    let endpoint = Arg::new("ENDPOINT").value_hint(ValueHint::Url);
    let reset = Command::new("reset")
        .about("Give a running throw-away store the keys that it has started with.")
        .arg(
            endpoint
                .help("The endpoint that ringbolt dev has printed [default: $ETCDCTL_ENDPOINTS]"),
        );
    let command = Arg::new("COMMAND").num_args(1..).last(true).value_hint(ValueHint::CommandName);
    let command =
        command.help("Run this command with ETCDCTL_ENDPOINTS set, and exit with its status.");
    let about = "Run a throw-away store in memory, on a private Unix socket.";
    let details = "It also takes the server's flags for limits, compaction, logging and tracing.";
    let dev = Command::new("dev").about(about).long_about(format!("{about} {details}"));
    let dev = dev.args([from, parent, port, command]).subcommand(reset);
    let dev = dev.override_usage("ringbolt dev [OPTIONS] [-- <COMMAND>...]");
    dev.args_conflicts_with_subcommands(true).disable_help_subcommand(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Options, String> {
        parse(&Vec::from_iter(line.split(' ').map(OsString::from)))
    }

    #[test]
    fn flags_end_at_two_dashes() {
        let line = "-name a --port=0 --share-values --fsync memory -- ls --port -- -h";
        let flags = ["--name=a", "--share-values=true", "--fsync=memory"].map(String::from).into();
        let command = ["ls", "--port", "--", "-h"].map(OsString::from).into();
        let expected = Options { port: Some(0), flags, command, ..Options::default() };
        assert_eq!(parse_line(line), Ok(expected));
    }

    #[test]
    fn each_mistake_has_a_next_step() {
        for (line, step) in [
            ("ls", "put -- before it"),
            ("--port 65536", "from 0 to 65535"),
            ("--prot 1", "did you mean --port?"),
            ("--snapshot file", "give --from FILE"),
            ("--from=", "needs a value"),
            ("--end-with-parent=1234", "true or false"),
            ("reset --endpoints=x", "ringbolt dev reset [ENDPOINT]"),
            ("--name", "needs a value"),
            ("--name=a --", "give one"),
            ("--fsync=safe", "without dev"),
            ("--listen-metrics-urls=http://0.0.0.0:1", "give --port N"),
        ] {
            let error = parse_line(line).expect_err(line);
            assert!(error.contains(step), "{line}: {error}");
        }
    }

    /// A flag that names a place could point the store at real data or at a real cluster.
    #[test]
    fn no_accepted_flag_names_a_directory_or_a_url() {
        for Flag { name, kind, .. } in accepted_flags() {
            assert!(kind != Kind::Urls && !name.ends_with("-dir") && !name.ends_with("-file"));
        }
    }
}
