//! The user's own command line, printed with other flags. It runs in any POSIX shell.

use std::ffi::OsString;

use ringbolt_connect::text::{is_printable, shell_word};
use ringbolt_io::password::hide_in_urls;

use super::Options;
use super::view::View;
use crate::backup::archive::timestamp;

/// The flags that are never shown. Without its password, the command asks for it.
const SECRETS: [&str; 2] = ["--password", "--auth-jwt-token"];
/// The flags without a value that a caller may drop from the command line.
const SWITCHES: [&str; 9] = [
    "--all",
    "--apply",
    "--delete-new",
    "--force",
    "--include-leased",
    "--json",
    "--list",
    "--overwrite",
    "--skip-leased",
];

/// The start of a `revert` command to suggest after a search: this process's command line without
/// the search's own flags and without `dropped`.
pub fn after_search(dropped: &[&str]) -> String {
    without(&[dropped, &["--all", "--apply", "--force", "--json", "--list", "--since"]].concat())
}

/// The command line of this process as a `revert`, without these flags.
fn without(dropped: &[&str]) -> String {
    let mut words = crate::cli::words();
    if let Some(command) = words.get_mut(1) {
        *command = "revert".into();
    }
    rewrite(words.into_iter(), dropped)
}

/// The start of a command to suggest for another revert from the same `source`. It omits `--force`,
/// because that revert has its own risks. `--to-time` becomes `--to-revision`, because the time may
/// select a later revision once more log is backed up. With `--allow-other-cluster` the time stays:
/// after a restore, only it tells two uses of a revision apart.
pub fn again(options: &Options, source: View<'_>) -> String {
    without(&["--force", "--to-time"])
        + &match options.source.to_time {
            Some(time) if options.source.allow_other_cluster => {
                format!(" --to-time={}", timestamp(time))
            }
            Some(_) => format!(" --to-revision={}", source.revision),
            None => String::new(),
        }
}

/// Quotes the arguments, and leaves out secrets and the `dropped` flags.
pub fn rewrite(arguments: impl Iterator<Item = OsString>, dropped: &[&str]) -> String {
    let mut arguments = arguments.map(OsString::into_encoded_bytes);
    let mut words = Vec::new();
    while let Some(argument) = arguments.next() {
        let equals = argument.iter().position(|byte| *byte == b'=' && argument.starts_with(b"--"));
        let flag = &argument[..equals.unwrap_or(argument.len())];
        // The value of a short flag may follow it at once, as in `-nshop`.
        if flag.len() > 2 && dropped.iter().any(|it| it.as_bytes() == &flag[..2]) {
            continue;
        }
        let inline = equals.map(|at| argument[at + 1..].to_vec());
        let mut value = || inline.clone().or_else(|| arguments.next()).unwrap_or_default();
        let shown = match str::from_utf8(flag).unwrap_or_default() {
            name if SECRETS.contains(&name) || dropped.contains(&name) => {
                if !SWITCHES.contains(&name) {
                    value();
                }
                continue;
            }
            "--user" => value().split(|byte| *byte == b':').next().map(<[u8]>::to_vec),
            "--s3-endpoint" => {
                Some(hide_in_urls(&String::from_utf8_lossy(&value())).as_bytes().to_vec())
            }
            _ => inline,
        };
        words.push(word(flag) + &shown.map(|it| format!("={}", word(&it))).unwrap_or_default());
    }
    words.join(" ")
}

/// Any bytes as one word of printable text.
pub fn word(bytes: &[u8]) -> String {
    if let Some(text) = str::from_utf8(bytes).ok().filter(|it| it.chars().all(is_printable)) {
        return shell_word(text);
    }
    let escape = |byte: &u8| match byte {
        b'/' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => char::from(*byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    // `$(…)` drops the newlines at the end. The third character of `IFS` is one.
    let newlines = "${IFS#??}".repeat(bytes.iter().rev().take_while(|it| **it == b'\n').count());
    format!("\"$(printf '{}'){newlines}\"", String::from_iter(bytes.iter().map(escape)))
}
