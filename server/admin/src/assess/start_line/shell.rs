//! Expands variables, and finds etcd's flags in a command that may wrap it.

use std::path::Path;

use super::super::limits::{ENTRIES_MAX, EXPANDED_BYTES_MAX};
use super::{StartLine, UNKNOWN};

const SHELLS: [&str; 4] = ["sh", "bash", "dash", "ash"];

/// Replaces each `$` and the reference after it. `resolve` gets the text after the `$`, and returns
/// the replacement and the text after the reference, or `None` to keep both. `$$` is a `$`.
///
/// # Errors
/// The result is too long, as with variables that double each other.
pub fn expand<'a>(
    mut text: &'a str,
    mut resolve: impl FnMut(&'a str) -> Option<(String, &'a str)>,
) -> Result<String, String> {
    let mut expanded = String::new();
    while let Some((before, after)) = text.split_once('$') {
        let escaped = after.strip_prefix('$');
        let resolved = if escaped.is_some() { None } else { resolve(after) };
        let (value, rest) = resolved.unwrap_or(("$".to_owned(), escaped.unwrap_or(after)));
        expanded.extend([before, &value]);
        if expanded.len() > EXPANDED_BYTES_MAX {
            return Err(format!("its variables expand to more than {EXPANDED_BYTES_MAX} bytes"));
        }
        text = rest;
    }
    Ok(expanded + text)
}

/// Whether `text` can be the name of a variable.
pub fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit()) && text.chars().all(is_in_name)
}

/// Sets the flags of `line` to those that `command` passes to etcd.
///
/// # Errors
/// The command does not run etcd.
pub fn find_flags(command: &[String], line: &mut StartLine) -> Result<(), String> {
    let is_script_flag =
        |it: &String| it.starts_with('-') && !it.starts_with("--") && it.contains('c');
    let shell = command.iter().position(|word| SHELLS.contains(&file_name(word)));
    let script =
        shell.and_then(|at| command[at..].iter().skip_while(|it| !is_script_flag(it)).nth(1));
    let commands = match script {
        Some(script) => commands_of(script, line)?,
        None => vec![command.to_vec()],
    };
    // Of several lines that name etcd, the one that starts it has the most flags.
    let found = commands.iter().filter_map(|words| split_at_etcd(words));
    let (wrapper, flags) = found.max_by_key(|(_, flags)| flags.len()).ok_or(
        "its command does not run etcd itself; give --settings the configuration file or the \
         environment file that etcd gets, or check its flags with: ringbolt config check FLAGS",
    )?;
    if flags.len() > ENTRIES_MAX {
        return Err(format!("its command has more than {ENTRIES_MAX} arguments"));
    }
    line.flags = flags.to_vec();
    read_wrapper(&command[..script.and(shell).unwrap_or(0)], line);
    read_wrapper(wrapper, line);
    Ok(())
}

/// Takes the variables and the mounts in the words before etcd, as of `env` or `docker run`.
fn read_wrapper(words: &[String], line: &mut StartLine) {
    let previous = std::iter::once("").chain(words.iter().map(String::as_str));
    for (previous, word) in previous.zip(words) {
        let (option, value) = match word.split_once('=') {
            Some(inline) if word.starts_with("--") => inline,
            _ if word.starts_with("-e") => ("-e", word[2..].trim_start_matches('=')),
            _ => (previous, word.as_str()),
        };
        if option == "--env-file" {
            line.gaps.push(format!(
                "the variables of --env-file were not checked; give a copy of {value} alone with \
                 --settings"
            ));
        } else if let ("-v" | "--volume", [host, at, ..]) =
            (option, &Vec::from_iter(value.split(':'))[..])
        {
            // Anything else is the name of a volume.
            line.mounts
                .push((at.into(), if host.starts_with('/') { *host } else { UNKNOWN }.into()));
        } else if let Some((name, value)) = value.split_once('=').filter(|(it, _)| is_name(it)) {
            line.environment.insert(name.to_owned(), value.to_owned());
        }
    }
}

/// The words before and after etcd's program. Before it may be `exec`, `nice` or
/// `docker run --name etcd`.
fn split_at_etcd(words: &[String]) -> Option<(&[String], &[String])> {
    let is_etcd = |at: &usize| {
        let before = words[..*at].last();
        let is_value =
            before.is_some_and(|it| it.starts_with('-') && it != "--" && !it.contains('='));
        let name = file_name(&words[*at]);
        let has_flags = words.get(at + 1).is_none_or(|next| next.starts_with('-'));
        let is_named =
            name == "etcd" || name == "ringbolt" || (*at == 0 && name.starts_with("etcd-"));
        is_named && !words[*at].contains('=') && (*at == 0 || (has_flags && !is_value))
    };
    (0..words.len()).find(is_etcd).map(|at| (&words[..at], &words[at + 1..]))
}

/// The simple commands of a script. What the script computes is not known.
fn commands_of(script: &str, line: &mut StartLine) -> Result<Vec<Vec<String>>, String> {
    let mut computes = script.contains("ETCD_") && script.contains("export ");
    computes |= script.split([' ', '\n', ';']).any(|word| word == "." || word == "source");
    let script = expand(script, |after| {
        let (reference, rest) = match after.chars().next()? {
            '{' => after[1..].split_once('}')?,
            '(' => ("", after.split_once(')')?.1),
            _ => after.split_at(after.find(|it| !is_in_name(it)).unwrap_or(after.len())),
        };
        let (name, default) = reference.split_once(":-").unzip();
        let value = line.environment.get(name.unwrap_or(reference)).map(String::as_str).or(default);
        computes |= value.is_none();
        Some((value.unwrap_or(UNKNOWN).to_owned(), rest))
    })?;
    if computes {
        line.gaps.push("a script computes some settings, whose values were not checked".to_owned());
    }
    let ends_command = |word: &String| {
        let word = word.trim_start_matches(['1', '2']);
        word.starts_with([';', '&', '|', '>', '<'])
    };
    let script = script.replace("\\\n", "").replace("; ", " ; ").replace(";\n", "\n");
    let lines = Vec::from_iter(script.lines().filter_map(shlex::split));
    Ok(lines.iter().flat_map(|words| words.split(ends_command)).map(<[String]>::to_vec).collect())
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn file_name(word: &str) -> &str {
    Path::new(word).file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
