//! Suggestions for misspelled flags, keys and commands.

use crate::config::limits::{FLAG_NAME_CHARS_MAX, FLAG_PREFIX_CHARS_MIN};
use crate::config::table::flags;

/// Each command, with the hint for a word that resembles it.
const COMMANDS: &[(&str, &str)] = &[
    ("dev", "; did you mean: ringbolt dev"),
    ("config", "; did you mean: ringbolt config"),
    ("snapshot", "; did you mean: ringbolt snapshot"),
    ("convert", "; did you mean: ringbolt convert"),
    ("recover", "; did you mean: ringbolt recover"),
    ("completion", "; did you mean: ringbolt completion"),
    ("man", "; did you mean: ringbolt man"),
    ("help", "; did you mean: ringbolt help"),
    ("version", "; did you mean: ringbolt version"),
];

/// Returns the next step for an argument that is neither a flag nor a command, as the end of the
/// error message.
#[must_use]
pub fn hint_for_word(word: &str) -> &'static str {
    match word {
        "backup" | "revert" | "changes" | "finish" | "top" | "import" | "export" | "admin" => {
            "; see: ringbolt-admin --help"
        }
        "restore" => {
            "; see: ringbolt-admin backup restore --help, or ringbolt snapshot restore --help"
        }
        "status" | "health" => "; see: ringbolt-admin status --help",
        "check" => "; see: ringbolt-tuning check --help, or ringbolt config check --help",
        "probe" | "advise" | "plan" | "tuning" => "; see: ringbolt-tuning --help",
        "bench" | "benchmark" | "compare" | "kube" | "load" => "; see: ringbolt-bench --help",
        "get" | "put" | "del" | "txn" | "watch" | "lease" | "member" | "endpoint" | "alarm"
        | "auth" | "user" | "role" | "defrag" | "compact" => {
            "; this program is the server; see: etcdctl --help"
        }
        "gateway" | "grpc-proxy" => {
            "; etcd's proxies are not included, so connect clients directly"
        }
        "true" | "false" => "; a boolean flag takes its value after =, as in --pre-vote=false",
        _ => {
            let nearest = nearest_of(word, COMMANDS.iter().map(|(name, _)| *name));
            let found = COMMANDS.iter().find(|(name, _)| Some(*name) == nearest);
            found.map_or("; see: ringbolt --help", |(_, hint)| hint)
        }
    }
}

/// Suggests a known flag for a misspelled `name`. See [`nearest_of`].
#[must_use]
pub fn nearest(name: &str) -> Option<&'static str> {
    nearest_of(name, flags().map(|flag| flag.name))
}

/// Returns the first candidate with the smallest edit distance to `name`. A candidate qualifies
/// only if the distance is at most a third of the name's length, or if `name` is a prefix of it,
/// because a dissimilar suggestion would not help. Two swapped letters count as one mistake.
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
        if let Some(distance) = distance_within(name, candidate, max, strsim::osa_distance) {
            nearest = Some((distance, candidate));
        }
    }
    nearest.map(|(_, candidate)| candidate)
}

/// Returns the Levenshtein distance, or `None` if it exceeds `max`. Two swapped letters count as
/// two mistakes here, because a match can refuse a start and should therefore be the stricter one.
pub(in crate::config) fn edit_distance(from: &str, to: &str, max: usize) -> Option<usize> {
    distance_within(from, to, max, strsim::levenshtein)
}

fn distance_within(
    from: &str,
    to: &str,
    max: usize,
    measure: fn(&str, &str) -> usize,
) -> Option<usize> {
    // The lengths rule out most pairs, and any very long input, without the quadratic comparison.
    if from.chars().count().abs_diff(to.chars().count()) > max {
        return None;
    }
    Some(measure(from, to)).filter(|distance| *distance <= max)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mistyped command gets the intended one, and a command of another program gets its help.
    #[test]
    fn hints_for_words() {
        assert_eq!(hint_for_word("snapshto"), "; did you mean: ringbolt snapshot");
        assert_eq!(hint_for_word("dve"), "; did you mean: ringbolt dev");
        assert_eq!(hint_for_word("del"), "; this program is the server; see: etcdctl --help");
        assert_eq!(hint_for_word("stray"), "; see: ringbolt --help");
    }

    /// A typo or a prefix yields the intended flag.
    #[test]
    fn nearest_names() {
        assert_eq!(nearest("listen-client-url"), Some("listen-client-urls"));
        assert_eq!(nearest("experimental-max-learners"), Some("max-learners"));
        assert_eq!(nearest("fsnyc"), Some("fsync"));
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
