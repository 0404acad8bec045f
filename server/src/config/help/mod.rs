//! The usage, help and version texts, and suggestions for misspelled names.

use super::Personality;
use super::effect::NO_EFFECT;
use super::limits::{FLAG_NAME_CHARS_MAX, FLAG_PREFIX_CHARS_MIN};
use super::table::{Flag, Group, Kind, flags};

/// The etcd version that this server is compatible with and reports.
pub const ETCD_VERSION: &str = "3.7.3";
/// The cluster version that corresponds to [`ETCD_VERSION`].
pub const CLUSTER_VERSION: &str = "3.7.0";
/// Reported in place of etcd's Go version.
pub const GO_VERSION: &str = "none (Rust)";
/// Reported in place of etcd's commit hash.
pub const GIT_SHA: &str = crate::version::COMMIT;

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

/// Returns the usage text that follows a command-line error. Together with the error line it has 25
/// lines, like etcd's, so scripts that strip it by line count keep working.
#[must_use]
pub fn usage(personality: Personality) -> String {
    let name = personality.name();
    // The `recover` command does not exist under the name `etcd`.
    let second_command = match personality {
        Personality::Etcd => "etcd --version\n    Print version information.",
        Personality::Ringbolt => {
            "ringbolt recover --accept-loss --directory=<path>\n    \
             Discard the part of a WAL after a corruption. --dry-run only reports the loss."
        }
    };
    format!(
        "Usage:

  {name} [flags]
    Start the server. It accepts the flags of etcd 3.7 and some of its own.

  {second_command}

  {name} -h | --help
    List all flags with their defaults. --version prints version information.

  {name} --config-file <path>
    Read the settings from a YAML or JSON file. Flags and environment variables
    are then ignored. Keys are the flag names; those for TLS are nested as in etcd.
    Durations and sizes may have a unit: 100ms, 10m, 8GB
    (8 x 1000^3 bytes), 8GiB (8 x 1024^3). A bare duration is in nanoseconds, except
    heartbeat-interval and election-timeout, which are in milliseconds.

  Every flag can also be set as an environment variable: --listen-client-urls is
  ETCD_LISTEN_CLIENT_URLS or RINGBOLT_LISTEN_CLIENT_URLS.

  etcd's 'gateway' and 'grpc-proxy' commands are not included: clients and
  load balancers connect directly to the listeners.

"
    )
}

/// The end of `--help`, which stays on the screen.
pub const OTHER_PROGRAMS: &str = "
Other programs (for keys, members, users and alarms, use etcdctl):
  ringbolt-admin   backs up, restores, reverts deletions, shows load, moves from and to kine
  ringbolt-tuning  checks a cluster, plans its size, and advises settings for a machine
  ringbolt-bench   generates load, replays recorded traffic, and compares with etcd
";

/// Says where to find the command `word`, as the end of the message that it is no flag.
#[must_use]
pub fn hint_for_word(word: &str) -> &'static str {
    match word {
        "backup" | "revert" | "finish" | "top" | "import" | "export" | "admin" => {
            "; see: ringbolt-admin --help"
        }
        "restore" => {
            "; see: ringbolt-admin backup restore --help, or ringbolt snapshot restore --help"
        }
        "check" => "; see: ringbolt-tuning check --help, or ringbolt config check --help",
        "probe" | "advise" | "plan" | "tuning" => "; see: ringbolt-tuning --help",
        "bench" | "benchmark" | "compare" | "kube" | "load" => "; see: ringbolt-bench --help",
        "get" | "put" | "del" | "txn" | "watch" | "lease" | "member" | "endpoint" | "alarm"
        | "auth" | "user" | "role" | "defrag" | "compact" | "status" => {
            "; this program is the server; see: etcdctl --help"
        }
        _ => "; see: ringbolt --help",
    }
}

/// Returns the list of all flags for `--help`, with a note on each flag that has no effect.
#[must_use]
pub fn help(personality: Personality) -> String {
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
        (Group::Ringbolt, "Ringbolt"),
    ];
    let mut text = String::new();
    for (group, title) in SECTIONS {
        text.push_str(&format!("\n{title}:\n"));
        for flag in flags().filter(|flag| flag.group == group) {
            let (name, value) = (flag.name, displayed_default(&flag, personality));
            text.push_str(&format!(
                "  --{name} '{value}'\n    {}{}\n",
                flag.help,
                support_note(&flag)
            ));
        }
    }
    text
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

/// Returns a help line for a flag that has no effect, or else an empty string.
pub(crate) fn support_note(flag: &Flag) -> String {
    match NO_EFFECT.iter().find(|(name, _)| *name == flag.name) {
        Some((_, reason)) => format!("\n    No effect: {reason}."),
        None => String::new(),
    }
}

/// Suggests a known flag for a misspelled `name`. See [`nearest_of`].
#[must_use]
pub fn nearest(name: &str) -> Option<&'static str> {
    nearest_of(name, flags().map(|flag| flag.name))
}

/// Returns the first candidate with the smallest edit distance to `name`. A candidate qualifies
/// only if the distance is at most a third of the name's length, or if `name` is a prefix of it,
/// because a dissimilar suggestion would not help.
pub fn nearest_of<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    let size = name.chars().count();
    if size > FLAG_NAME_CHARS_MAX {
        return None;
    }
    let is_prefix_of =
        |candidate: &str| size >= FLAG_PREFIX_CHARS_MIN && candidate.starts_with(name);
    let mut nearest: Option<(usize, &str)> = None;
    for candidate in candidates {
        let min = nearest.map_or(usize::MAX, |(min, _)| min);
        let Some(better) = min.checked_sub(1) else { break };
        let max = if is_prefix_of(candidate) { better } else { better.min(size / 3) };
        if let Some(distance) = edit_distance(name, candidate, max) {
            nearest = Some((distance, candidate));
        }
    }
    nearest.map(|(_, candidate)| candidate)
}

/// Returns the Levenshtein distance, or `None` if it exceeds `max`.
pub(super) fn edit_distance(from: &str, to: &str, max: usize) -> Option<usize> {
    // The lengths rule out most pairs, and any very long input, without the quadratic comparison.
    if from.chars().count().abs_diff(to.chars().count()) > max {
        return None;
    }
    Some(strsim::levenshtein(from, to)).filter(|distance| *distance <= max)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The usage text has 24 lines, which makes 25 with the error line, as in etcd.
    #[test]
    fn usage_has_the_length_of_etcds() {
        for personality in [Personality::Etcd, Personality::Ringbolt] {
            assert_eq!(usage(personality).lines().count(), 24);
        }
    }

    /// The help shows the defaults for the invoked program name and marks ignored flags.
    #[test]
    fn help_shows_real_defaults_and_ignored_flags() {
        let (ours, theirs) = (help(Personality::Ringbolt), help(Personality::Etcd));
        assert!(ours.contains("--data-dir '${name}.ringbolt'"));
        assert!(ours.contains("--listen-client-urls 'http://localhost:2379,unix://"));
        assert!(theirs.contains("--data-dir '${name}.etcd'"));
        assert!(theirs.contains("--listen-client-urls 'http://localhost:2379'"));
        assert!(ours.contains("    No effect: there is no bbolt file.\n"));
        assert!(usage(Personality::Ringbolt).contains("ringbolt recover --accept-loss"));
        assert!(!usage(Personality::Etcd).contains("recover"));
    }

    /// A typo or a prefix yields the intended flag.
    #[test]
    fn nearest_names() {
        assert_eq!(nearest("listen-client-url"), Some("listen-client-urls"));
        assert_eq!(nearest("experimental-max-learners"), Some("max-learners"));
        assert_eq!(nearest("dta-dir"), Some("data-dir"));
        assert_eq!(nearest("quota-backend"), Some("quota-backend-bytes"));
    }

    /// A name that resembles no flag gets no suggestion.
    #[test]
    fn a_name_unlike_all_others_has_no_nearest() {
        let long = "listen-client-urls".repeat(8);
        for name in ["zzzzzz", "nope", "", "d", "na", "proxy", "enable-v2v3", &long] {
            assert_eq!(nearest(name), None, "{name}");
        }
    }
}
