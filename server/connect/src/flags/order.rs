//! Lets flags precede the subcommand that they belong to, as in etcdctl.

use std::ffi::OsString;

use clap::{Arg, Command};

/// Moves the names of subcommands to the front of a whole command line, where clap expects them. It
/// stops at a command that has flags of its own, and leaves the remaining words in place.
#[must_use]
pub fn subcommands_first(mut command: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let is_flag = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    let (mut front, mut at) = (1, 1);
    while command.has_subcommands()
        && command.get_arguments().next().is_none()
        && let Some([word, rest @ ..]) = words.get_mut(at..)
        && !["--", "--version", "-V"].iter().any(|last| word == last)
    {
        let is_command = |word: &OsString| command.find_subcommand(word).is_some();
        if !is_flag(word) {
            words[front..=at].rotate_right(1);
            let Some(inner) = command.find_subcommand(&words[front]) else { break };
            (command, front) = (inner, front + 1);
        } else if let [next, later @ ..] = &*rest {
            match find(command, &word.to_string_lossy()) {
                Some(flag) if flag.is_require_equals_set() || !flag.get_action().takes_values() => {
                }
                Some(flag) if flag.get_num_args().is_none_or(|it| it.min_values() > 0) => at += 1,
                // This flag's file is optional, and the next word is the subcommand. Spell out `-`,
                // or the flag would swallow the word that follows it after the move.
                Some(_) if is_command(next) && !later.iter().any(is_command) => word.push("=-"),
                Some(_) => at += usize::from(!is_flag(next)),
                None if word.as_encoded_bytes().contains(&b'=') => {}
                // Skip the value of an unknown flag. It may be a password, which clap's error would
                // quote if it were taken for a subcommand.
                None => at += usize::from(!is_flag(next) && !is_command(next)),
            }
        }
        at += 1;
    }
    words
}

fn find<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let own = command.get_arguments().find(|flag| match word.strip_prefix("--") {
        Some(name) => flag.get_long_and_visible_aliases().is_some_and(|all| all.contains(&name)),
        None => flag.get_short().is_some_and(|short| word == format!("-{short}")),
    });
    own.or_else(|| command.get_subcommands().find_map(|inner| find(inner, word)))
}
