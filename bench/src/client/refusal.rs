//! The error for endpoints of several clusters, with the command that the user probably meant.

use clap::{Args, Command};
use ringbolt_connect::text::{printable, shell_word};

use super::TargetOptions;
use crate::report::without_passwords;

/// The flags that `compare` does not have, or that `--server` replaces.
const DROPPED_FLAGS: [&str; 5] =
    ["endpoints", "discovery-srv", "discovery-srv-name", "precise", "sample"];

/// The command that is given the endpoints.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    /// A workload, which `compare` takes with the same flags.
    Workload,
    /// `load`, with the words of the workload that comes closest to it.
    Load(&'a [String]),
    /// `record`, which must not write.
    Record,
}

/// Explains the refusal. `clusters` has the endpoints of each cluster, separated by commas.
/// `words` is the command line without the program, and begins with the name of `subcommand`.
pub fn text(
    clusters: &[String],
    purpose: Purpose,
    subcommand: &Command,
    words: &[String],
) -> String {
    let cause = format!(
        "the endpoints belong to {} different clusters: {}",
        clusters.len(),
        printable(&clusters.join(" and "))
    );
    let connection = TargetOptions::augment_args(Command::new("connection"));
    let is_connection =
        |name: &str| connection.get_arguments().any(|it| it.get_long() == Some(name));
    let rest = match purpose {
        Purpose::Record => return format!("{cause}. Record one cluster at a time"),
        Purpose::Workload => keep(subcommand, words, |_| true),
        Purpose::Load(workload) => {
            let flags = keep(subcommand, &words[1..], is_connection);
            [workload, &flags].concat()
        }
    };
    let names = ('A'..='Z').map(String::from).chain((27..).map(|number| format!("server{number}")));
    let servers = names.zip(clusters).map(|(name, it)| ["--server".into(), format!("{name}={it}")]);
    let line = without_passwords(servers.flatten().chain(rest));
    let line: Vec<String> = line.iter().map(|word| shell_word(word)).collect();
    let advice = match purpose {
        Purpose::Load(_) => "compare cannot run load. The nearest benchmark that compares them is",
        _ => "To compare them, run",
    };
    format!("{cause}.\n{advice}:\n  ringbolt-bench compare {}", line.join(" "))
}

/// Returns the words without the dropped flags, the unwanted flags, and their values.
fn keep(command: &Command, words: &[String], is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let (mut kept, mut words) = (Vec::new(), words.iter().cloned().peekable());
    while let Some(word) = words.next() {
        let name = word.split('=').next().unwrap_or_default();
        let flag = command.get_arguments().find(|flag| match name.strip_prefix("--") {
            Some(long) => flag.get_long_and_visible_aliases().is_some_and(|it| it.contains(&long)),
            None => flag.get_short().is_some_and(|short| name == format!("-{short}")),
        });
        let takes_next = name == word
            && flag.is_some_and(|it| it.get_action().takes_values() && !it.is_require_equals_set());
        let value = words.next_if(|next| takes_next && !next.starts_with("--"));
        let long = flag.and_then(clap::Arg::get_long);
        if long.is_none_or(|long| is_wanted(long) && !DROPPED_FLAGS.contains(&long)) {
            kept.extend([word].into_iter().chain(value));
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(purpose: Purpose, line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let command = crate::command();
        let subcommand = command.find_subcommand(&words[0]).expect("a subcommand");
        let text = text(&["a:1,b:1".into(), "c:1".into()], purpose, subcommand, &words);
        assert_eq!(text.contains("nearest benchmark"), matches!(purpose, Purpose::Load(_)));
        text.lines().last().expect("a line").trim().to_owned()
    }

    #[test]
    fn the_advice_is_a_valid_command_with_the_same_load_and_no_password() {
        let servers = "ringbolt-bench compare --server 'A=a:1,b:1' --server 'B=c:1'";
        for (purpose, line, rest) in [
            (
                Purpose::Workload,
                "range --endpoints a:1,b:1 --precise k --endpoint=c:1 --json --rate 5 --cacert f",
                "range k --json --rate 5 --cacert f",
            ),
            (
                Purpose::Load(&["put".into(), "--conns=2".into()]),
                "load --endpoints=x --connections 2 --timeout 1s --watchers=1",
                "put '--conns=2' --timeout 1s",
            ),
        ] {
            let advice = advice(purpose, line);
            assert_eq!(advice, format!("{servers} {rest}"));
            let words = advice.split(' ').map(|word| word.trim_matches('\'').into()).collect();
            assert!(crate::flags::matches(&crate::command(), words).is_ok(), "{advice}");
        }
        assert!(advice(Purpose::Workload, "put --user root:hunter2").ends_with("'root:***'"));
        assert!(advice(Purpose::Record, "record").ends_with("Record one cluster at a time"));
    }
}
