//! Reads command lines as etcd's `benchmark` does, so that scripts written for it run.

use std::ffi::OsString;
use std::fmt::Debug;
use std::ops::{RangeBounds, RangeInclusive};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use ringbolt_connect::flags::subcommands_first;
use ringbolt_connect::quantity::{self, size};

use crate::limits::DURATION_MAX;

/// Parses a duration such as `500ms`, `1.5s` or `2m30s`. A bare number is seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = Some(quantity::duration_or_seconds(text)?).filter(|it| *it <= DURATION_MAX);
    duration.ok_or_else(|| "give a duration of at most a year".to_owned())
}

/// Like [`duration`], but refuses 0.
pub fn positive_duration(text: &str) -> Result<Duration, String> {
    quantity::positive(duration(text)?)
}

/// For a flag that counts units of `unit_s` seconds: takes the count, or a duration.
pub fn time_in(
    unit_s: u64,
    counts: impl RangeBounds<u64> + Debug + Clone,
) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let count = text.parse().or_else(|_| {
            if text.parse::<f64>().is_ok() {
                return Err("give a whole number".to_owned());
            }
            let time = quantity::duration(text)?;
            let is_whole = time.subsec_nanos() == 0 && time.as_secs().is_multiple_of(unit_s);
            is_whole
                .then_some(time.as_secs() / unit_s)
                .ok_or(format!("give a multiple of {unit_s}s"))
        })?;
        counts.contains(&count).then_some(count).ok_or(format!("{count} is not in {counts:?}"))
    }
}

/// Parses a size. A bare number is bytes.
pub fn bytes(text: &str) -> Result<usize, String> {
    size::bytes(text)
}

/// For a flag that counts MB: takes the count, or a size, which is rounded up.
pub fn megabytes(text: &str) -> Result<u32, String> {
    let with_unit = || size::parse(text)?.unsigned_abs().div_ceil(1_000_000).try_into().ok();
    text.parse().ok().or_else(with_unit).ok_or("give a size such as 200MB or 2GiB".into())
}

/// Parses a factor such as `0.5` or `10x`.
pub fn factor(range: RangeInclusive<f64>) -> impl Fn(&str) -> Result<f64, String> + Clone {
    move |text| {
        let factor = text.strip_suffix(['x', 'X', '×']).unwrap_or(text).parse().ok();
        let wrong = || format!("give a factor from {} to {}", range.start(), range.end());
        factor.filter(|factor| range.contains(factor)).ok_or_else(wrong)
    }
}

/// Parses a command line. The word after `--json`, `--markdown` or `--html` is the file of that
/// flag, unless the line needs that word.
pub fn matches(command: &Command, words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let parse = |words| command.clone().try_get_matches_from(normalize(command, words));
    let without_file = |flag: &str| {
        let alone =
            |word: &OsString| if word == flag { format!("{flag}=-").into() } else { word.clone() };
        parse(words.iter().map(alone).collect()).ok()
    };
    parse(words.clone()).or_else(|error| {
        ["--json", "--markdown", "--html"].into_iter().find_map(without_file).ok_or(error)
    })
}

/// Rewrites what Go's parser accepts and clap does not: the flags of a subcommand before its name,
/// and `--switch=true` or `--switch=false`.
fn normalize(command: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let flags = || command.get_subcommands().flat_map(Command::get_arguments);
    let takes_value = |name: &str| {
        let mut flags = flags();
        let flag = flags.find(|flag| {
            flag.get_long_and_visible_aliases().is_some_and(|names| names.contains(&name))
        });
        // A flag that needs `=` before its value reads Go's booleans by itself.
        flag.filter(|flag| !flag.is_require_equals_set())
            .map(|flag| flag.get_action().takes_values())
    };
    let mut at = 1;
    while let Some(word) = words.get(at).map(|word| word.to_string_lossy().into_owned()) {
        match word.strip_prefix("--").map(|flag| flag.split_once('=').ok_or(flag)) {
            Some(Err("")) => break,
            Some(Ok((name, "true"))) if takes_value(name) == Some(false) => {
                words[at] = format!("--{name}").into();
            }
            Some(Ok((name, "false"))) if takes_value(name) == Some(false) => {
                words.remove(at);
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    let words = subcommands_first(command, words);
    match words.get(1).and_then(|name| command.find_subcommand(name)) {
        Some(parent) if parent.has_subcommands() => own_flags_first(parent, words),
        _ => words,
    }
}

/// Moves the flags of `compare` that follow its workload in front of it, so that a flag can be
/// appended to any line. With clap's global flags, a later `--server` would drop the earlier ones.
fn own_flags_first(parent: &Command, words: Vec<OsString>) -> Vec<OsString> {
    fn find<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
        let name = word.strip_prefix("--")?.split('=').next();
        command.get_arguments().find(|flag| flag.get_long() == name)
    }
    let mut words = words.into_iter();
    let (mut front, mut back): (Vec<_>, Vec<_>) = (words.by_ref().take(2).collect(), Vec::new());
    let mut workload = None;
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        if text == "--" {
            back.push(word);
            break;
        }
        workload = workload.or_else(|| parent.find_subcommand(&word));
        let own = find(parent, &text);
        let flag = own.or_else(|| find(workload?, &text));
        let needs_value = |flag: &Arg| {
            let is_optional = flag.get_num_args().is_some_and(|count| count.min_values() == 0);
            flag.get_action().takes_values() && !is_optional && !text.contains('=')
        };
        let value = flag.filter(|flag| needs_value(flag)).and_then(|_| words.next());
        // A flag that lacks its value stays last, where it cannot swallow the workload.
        let is_whole = |flag: &Arg| value.is_some() || !needs_value(flag);
        let is_moved = own.is_some_and(|flag| !flag.is_global_set() && is_whole(flag));
        let side = if workload.is_none() || is_moved { &mut front } else { &mut back };
        side.extend([word].into_iter().chain(value));
    }
    front.into_iter().chain(back).chain(words).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_style_lines_are_rewritten() {
        let of = |line: &str| {
            let words = normalize(&crate::command(), line.split(' ').map(Into::into).collect());
            words.join(" ".as_ref()).into_string().expect("text")
        };
        assert_eq!(
            of("b --conns 2 --user put --sample range a"),
            "b range --conns 2 --user put --sample a"
        );
        assert_eq!(of("b --precise=false put --sequential-keys=true"), "b put --sequential-keys");
        assert_eq!(of("b put --user=true -- --sample=true"), "b put --user=true -- --sample=true");
        assert_eq!(of("b compare --etcd e put"), "b compare --etcd e put");
        let flags = "--insecure-transport=false -d x --insecure-skip-tls-verify";
        assert_eq!(of(&format!("b {flags} put")), format!("b put {flags}"));
        assert_eq!(of("b --json range a"), "b range --json=- a");
        assert_eq!(of("b --json put put"), "b put --json put");
        assert_eq!(of("b --json --sample=true put"), "b put --json --sample");
        assert_eq!(of("b --help"), "b --help");
        assert_eq!(
            of("b compare --server a=x --etcd put put --rate 5 --server b=y --strict --rounds=7"),
            "b compare --server a=x --etcd put --server b=y --strict --rounds=7 put --rate 5"
        );
        for line in ["b compare script -- x --rounds 7", "b compare put --json f --rounds"] {
            assert_eq!(of(line), line);
        }
    }

    #[test]
    fn json_takes_a_file_only_if_the_line_can_spare_the_word() {
        for (line, file) in [
            ("b range --json r", "-"),
            ("b range --json f r", "f"),
            ("b --json compare --port 9000 put", "-"),
        ] {
            let all =
                matches(&crate::command(), line.split(' ').map(Into::into).collect()).unwrap();
            assert!(all.subcommand().unwrap().1.get_raw("json").unwrap().eq([file]), "{line}");
        }
    }

    #[test]
    fn a_bare_number_has_the_unit_of_its_flag() {
        assert_eq!(["8", "2y"].map(|it| duration(it).ok()), [Some(Duration::from_secs(8)), None]);
        let minutes = ["5", "2h", "90s", "0"].map(time_in(60, 1..)).map(Result::ok);
        assert_eq!(minutes, [Some(5), Some(120), None, None]);
        assert_eq!(time_in(60, 1..)("0.15"), Err("give a whole number".to_owned()));
        assert_eq!(["5", "2GB", "1KB"].map(megabytes), [Ok(5), Ok(2000), Ok(1)]);
        assert_eq!(["0.5", "10x"].map(factor(0.1..=10.0)), [Ok(0.5), Ok(10.0)]);
    }
}
