//! The usage, help and version texts.

mod suggestions;

pub(super) use suggestions::edit_distance;
pub use suggestions::{hint_for_word, nearest, nearest_of};

use textwrap::Options;
use textwrap::WordSeparator::Custom;
use textwrap::WordSplitter::NoHyphenation;
use textwrap::core::Word;

use super::Personality;
use super::effect::NO_EFFECT;
use super::table::{Flag, Group, Kind, find, flags};

/// The etcd version that this server is compatible with and reports.
pub const ETCD_VERSION: &str = "3.7.3";
/// The cluster version that corresponds to [`ETCD_VERSION`].
pub const CLUSTER_VERSION: &str = "3.7.0";
/// Reported in place of etcd's Go version.
pub const GO_VERSION: &str = "none (Rust)";
/// Reported in place of etcd's commit hash.
pub const GIT_SHA: &str = crate::version::COMMIT;

/// The width of `--help`.
const COLUMNS: usize = 80;

/// The start of `--help`. Under the name `etcd` it is left out, because there are no commands.
const OVERVIEW: &str = "\
Ringbolt is a key-value server that replaces etcd 3.7 and accepts its flags.

Start a server:
  ringbolt                  Serve localhost:2379, with the data in a directory.
  ringbolt dev              Serve a throw-away store from memory.
  ringbolt dev -- COMMAND   Run a command against such a store, then remove it.

Other commands (for their flags, run ringbolt COMMAND --help):
  ringbolt config check     Check a configuration without starting the server.
  ringbolt snapshot         Save, inspect or restore a snapshot.
  ringbolt convert          Preview or undo the conversion of etcd's data.
  ringbolt recover          Discard the damaged end of a write-ahead log.
  ringbolt completion bash  Print the completions for bash, zsh or fish.
  ringbolt man              Print the man page.
";

/// The flags that most servers need. `--help` lists them first, and not again in their sections.
const MAIN_FLAGS: [&str; 7] = [
    "data-dir",
    "fsync",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "name",
    "config-file",
];

/// The sections of `--help` that follow the main flags.
const SECTIONS: [(Group, &str); 10] = [
    (Group::Member, "Member"),
    (Group::Clustering, "Clustering"),
    (Group::Security, "Security"),
    (Group::Auth, "Auth"),
    (Group::Monitoring, "Profiling and Monitoring"),
    (Group::Logging, "Logging"),
    (Group::Tracing, "Distributed tracing"),
    (Group::Features, "Features"),
    (Group::Unsafe, "Unsafe feature"),
    (Group::Ringbolt, "Flags that etcd does not have"),
];

/// Follows the main flags in `--help`. Under the name `etcd`, the usage text says the same.
const SOURCES: &str = "
Every flag can also be set as an environment variable, such as RINGBOLT_FSYNC.
For etcd's flags, its variables work too, such as ETCD_DATA_DIR. The keys of a
configuration file are the flag names; those for TLS are nested as in etcd.
";

/// The usage text under the name `etcd`. Together with an error line it has 25 lines, like etcd's,
/// so scripts that strip it by line count keep working.
const ETCD_USAGE: &str = "\
Usage:

  etcd [flags]
    Start the server. It accepts the flags of etcd 3.7 and some of its own.

  etcd --version
    Print version information.

  etcd -h | --help
    List all flags with their defaults.

  etcd --config-file <path>
    Read the settings from a YAML or JSON file. Flags and environment variables
    are then ignored. Keys are the flag names; those for TLS are nested as in
    etcd. Durations and sizes may have a unit: 100ms, 10m, 8GB (8 x 1000^3
    bytes), 8GiB (8 x 1024^3). A bare duration is in nanoseconds, except
    heartbeat-interval and election-timeout, which are in milliseconds.

  Every flag can also be set as an environment variable: --listen-client-urls is
  ETCD_LISTEN_CLIENT_URLS or RINGBOLT_LISTEN_CLIENT_URLS.

  etcd's 'gateway' and 'grpc-proxy' commands are not included: clients and
  load balancers connect directly to the listeners.

";

/// Returns the output of `--version`: etcd's four lines, preceded by Ringbolt's version unless the
/// program was invoked as `etcd`.
#[must_use]
pub fn version(personality: Personality) -> String {
    let own = match personality {
        Personality::Etcd => String::new(),
        Personality::Ringbolt => format!("ringbolt Version: {}\n", crate::version::RELEASE),
    };
    let platform = format!("{}/{}", std::env::consts::OS, go_arch());
    format!(
        "{own}etcd Version: {ETCD_VERSION}\nGit SHA: {GIT_SHA}\nGo Version: {GO_VERSION}\n\
         Go OS/Arch: {platform}\n"
    )
}

/// Returns this machine's architecture as a `GOARCH` name.
#[must_use]
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

/// Returns the usage text that follows a command-line error. Ringbolt's own is a single line, so
/// that the error stays in view.
#[must_use]
pub fn usage(personality: Personality) -> String {
    match personality {
        Personality::Etcd => ETCD_USAGE.to_owned(),
        Personality::Ringbolt => "Usage: ringbolt [FLAGS | COMMAND | --help]\n".to_owned(),
    }
}

/// The end of `--help`, which stays on the screen.
const OTHER_PROGRAMS: &str = "
Other programs (for keys, members, users and alarms, use etcdctl):
  ringbolt-admin   backs up, restores, reverts, shows load, moves kine's data
  ringbolt-tuning  checks a cluster, plans its size, and advises settings
  ringbolt-bench   generates load, replays traffic, and compares with etcd
";

/// Returns the text of `--help`: how to start, the main flags, the other flags by section, and last
/// the names of the flags that have no effect.
#[must_use]
pub fn help(personality: Personality) -> String {
    let (overview, sources, other_programs) = match personality {
        Personality::Etcd => ("", "", ""),
        Personality::Ringbolt => (OVERVIEW, SOURCES, OTHER_PROGRAMS),
    };
    let mut text = format!("{overview}\nMain flags, with their defaults:\n");
    text.extend(MAIN_FLAGS.into_iter().filter_map(find).map(|flag| entry(&flag, personality)));
    text += sources;
    let has_effect = |flag: &Flag| no_effect_reason(flag).is_none();
    for (group, title) in SECTIONS {
        let others = flags().filter(|flag| flag.group == group && !MAIN_FLAGS.contains(&flag.name));
        text += &format!("\n{title}:\n");
        text.extend(others.filter(has_effect).map(|flag| entry(&flag, personality)));
    }
    let mut ignored: Vec<String> = NO_EFFECT.iter().map(|(name, _)| format!("--{name}")).collect();
    ignored.sort();
    text += "\nFlags of etcd that are accepted but have no effect (the man page says why):\n";
    text + &wrap(&ignored.join(" "), "  ", "  ") + other_programs
}

/// Formats a flag as etcd does, because test harnesses search the help for the flags they may use.
fn entry(flag: &Flag, personality: Personality) -> String {
    let head = format!("--{} '{}'", flag.name, displayed_default(flag, personality));
    wrap(&head, "  ", "      ") + &wrap(flag.help, "    ", "    ")
}

/// Wraps a paragraph. Its first line starts with `first`, and the others with `rest`.
fn wrap(paragraph: &str, first: &str, rest: &str) -> String {
    // A format such as `PREFIX[,keys=N][,bytes=SIZE]` has no spaces, and can be longer than a line.
    let pieces = Custom(|line| Box::new(line.split_inclusive([' ', ']']).map(Word::from)));
    let options = Options::new(COLUMNS).word_separator(pieces).word_splitter(NoHyphenation);
    textwrap::fill(paragraph, options.initial_indent(first).subsequent_indent(rest)) + "\n"
}

/// Returns a flag's default as shown in `--help` and the man page.
pub(crate) fn displayed_default(flag: &Flag, personality: Personality) -> &'static str {
    match (flag.name, flag.kind, personality) {
        ("data-dir", _, Personality::Etcd) => "${name}.etcd",
        ("data-dir", _, Personality::Ringbolt) => "${name}.ringbolt",
        ("listen-client-urls", _, Personality::Ringbolt) => {
            "http://localhost:2379,unix://${data-dir}/client.sock"
        }
        (_, Kind::Repeated, _) => "",
        _ => flag.default,
    }
}

/// Returns the man page's note on a flag that has no effect, or else an empty string.
pub(crate) fn support_note(flag: &Flag) -> String {
    no_effect_reason(flag).map(|reason| format!(" No effect: {reason}.")).unwrap_or_default()
}

fn no_effect_reason(flag: &Flag) -> Option<&'static str> {
    NO_EFFECT.iter().find(|(name, _)| *name == flag.name).map(|(_, reason)| *reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every flag is listed exactly once, and no line is wider than a terminal.
    #[test]
    fn help_lists_every_flag_within_80_columns() {
        for personality in [Personality::Etcd, Personality::Ringbolt] {
            let text = help(personality);
            let heads = text.lines().filter(|line| line.starts_with("  --"));
            let names: Vec<&str> = heads.flat_map(|line| line.split(' ')).collect();
            for flag in flags() {
                let count = names.iter().filter(|it| it.strip_prefix("--") == Some(flag.name));
                assert_eq!(count.count(), 1, "{}", flag.name);
            }
            for line in (text + &usage(personality)).lines() {
                assert!(line.len() <= 80, "{line}");
            }
        }
    }

    /// The first screen tells how to start and what a write survives. Ignored flags come last.
    #[test]
    fn help_leads_with_what_a_newcomer_needs() {
        let text = help(Personality::Ringbolt);
        let screen = text.lines().take(24).collect::<Vec<_>>().join("\n");
        for part in ["ringbolt dev", "--data-dir", "--fsync", "--listen-client-urls"] {
            assert!(screen.contains(part), "{part}");
        }
        let flags = text.strip_suffix(OTHER_PROGRAMS).expect("the other programs come last");
        let (_, last_section) = flags.rsplit_once("\n\n").expect("sections");
        assert!(last_section.contains("no effect") && last_section.contains("--max-wals"));
    }

    /// The help shows the defaults and the commands of the invoked program name.
    #[test]
    fn help_depends_on_the_program_name() {
        let (ours, theirs) = (help(Personality::Ringbolt), help(Personality::Etcd));
        assert!(ours.contains("--data-dir '${name}.ringbolt'"));
        assert!(ours.contains("--listen-client-urls 'http://localhost:2379,unix://"));
        assert!(theirs.contains("--data-dir '${name}.etcd'"));
        assert!(theirs.contains("--listen-client-urls 'http://localhost:2379'"));
        assert!(ours.contains("ringbolt recover") && !theirs.contains("recover"));
    }
}
