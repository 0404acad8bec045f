//! `--limit=PREFIX,NAME=VALUE,…`: what may be written below a prefix.

use super::keyspace::DEFAULT_NAME;
use super::limits::PREFIX_LIMITS_MAX;
use super::notice::Notice;
use super::{help, size, yaml};

/// What a limit restricts, by the names in the flag and in the metrics.
pub const RESOURCES: [&str; 4] = ["keys", "bytes", "history-bytes", "writes-per-second"];
const KEYSPACE: &str = "keyspace";
/// Characters that suggest a mistyped prefix: they occur in patterns, placeholders and pasted text,
/// but rarely in keys.
const STRAY_CHARACTERS: &str = " *?^$[]{}<>|;`‘’“”…";

/// One `--limit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixLimit {
    /// Never empty.
    pub prefix: String,
    /// The keyspace that it applies to.
    pub keyspace: String,
    /// The limit on each of [`RESOURCES`], if there is one.
    pub maxima: [Option<u64>; RESOURCES.len()],
    /// Why the prefix looks mistyped, if it does, with the next step.
    doubt: Option<String>,
}

impl PrefixLimit {
    /// The warning for a limit that looks mistyped. It applies as it is, since any key is valid.
    #[must_use]
    pub fn warning(&self) -> Option<Notice> {
        let fields = vec![
            ("prefix", self.prefix.as_str().into()),
            ("keyspace", self.keyspace.as_str().into()),
            ("advice", self.doubt.as_deref()?.into()),
        ];
        Some(Notice::warn("a --limit may not match the keys that were meant", fields))
    }
}

/// Parses the values of the flag, for a process with these keyspaces.
///
/// # Errors
/// The invalid part, and what is expected.
pub fn parse(values: &[String], keyspaces: &[String]) -> Result<Vec<PrefixLimit>, String> {
    if values.len() > PREFIX_LIMITS_MAX {
        return Err(format!("--limit: at most {PREFIX_LIMITS_MAX} limits; use shorter prefixes"));
    }
    let mut limits: Vec<PrefixLimit> = Vec::new();
    // A unit file passes `--limit=${UNSET}` for no limit.
    for text in values.iter().filter(|text| !text.is_empty()) {
        let error = |reason: String| format!("--limit {text:?}: {reason}");
        let limit = parse_one(text, keyspaces).map_err(error)?;
        if !keyspaces.contains(&limit.keyspace) {
            return Err(error(format!("the keyspaces are {}", keyspaces.join(", "))));
        }
        if limits.iter().any(|it| it.prefix == limit.prefix && it.keyspace == limit.keyspace) {
            return Err(error("this prefix has a limit already; join the two".into()));
        }
        limits.push(limit);
    }
    Ok(limits)
}

/// Parses the limits of a configuration file.
///
/// # Errors
/// The file or one of its limits is invalid.
pub fn parse_file(text: &str, keyspaces: &[String]) -> Result<Vec<PrefixLimit>, String> {
    if text.trim().is_empty() {
        return Err("the file is empty; write it, and send the signal again".into());
    }
    let settings = yaml::parse(text, &|_| true, &mut Vec::new()).map_err(|error| match error {
        yaml::FileError::Verify(text)
        | yaml::FileError::Plain(text)
        | yaml::FileError::Panic(text) => text,
    })?;
    parse(&settings.list("limit"), keyspaces)
}

fn parse_one(text: &str, keyspaces: &[String]) -> Result<PrefixLimit, String> {
    let mut parts = text.split(',');
    let prefix = parts.next().unwrap_or_default().to_owned();
    let is_setting = |name: &&str| prefix.strip_prefix(name).is_some_and(|it| it.starts_with('='));
    if prefix.is_empty() || RESOURCES.iter().chain([&KEYSPACE]).any(is_setting) {
        return Err("the prefix comes first, as in /registry/events/,keys=100000".into());
    }
    let (mut keyspace, mut maxima) = (None, [None; RESOURCES.len()]);
    for part in parts.map(str::trim) {
        let (name, value) =
            part.split_once('=').ok_or(format!("expected name=value, found {part:?}"))?;
        let is_repeated = match RESOURCES.iter().position(|known| *known == name) {
            Some(index) => maxima[index].replace(parse_maximum(name, value)?).is_some(),
            None if name == KEYSPACE => keyspace.replace(value).is_some(),
            None => {
                let known = [&RESOURCES[..], &[KEYSPACE]].concat();
                return Err(match help::nearest_of(name, known.iter().copied()) {
                    Some(nearest) => format!("unknown name {name:?}; did you mean {nearest}?"),
                    None => format!("unknown name {name:?}; a limit has {}", known.join(", ")),
                });
            }
        };
        if is_repeated {
            return Err(format!("{name} is given twice"));
        }
    }
    if maxima.iter().all(Option::is_none) {
        let missing =
            || format!("add at least one of {}, as in {prefix},keys=1000", RESOURCES.join(", "));
        return Err(stray_text(&prefix).unwrap_or_else(missing));
    }
    let others = if keyspace.is_none() { keyspaces } else { &[] };
    let doubt = stray_text(&prefix).or_else(|| other_keyspace(&prefix, others));
    Ok(PrefixLimit { prefix, keyspace: keyspace.unwrap_or(DEFAULT_NAME).to_owned(), maxima, doubt })
}

fn stray_text(prefix: &str) -> Option<String> {
    let mut names = RESOURCES.iter().rev().chain([&KEYSPACE]);
    if let Some(name) = names.find(|name| prefix.contains(&format!("{name}="))) {
        return Some(format!("{name}= is part of the prefix; put only a comma before it"));
    }
    if prefix.starts_with("registry/") {
        return Some("the keys of Kubernetes begin with /registry/; add the slash".into());
    }
    let label = prefix.split('/').next().filter(|first| first.ends_with('='));
    let label = label.or(prefix.starts_with("prefix=").then_some("prefix="));
    // `escape_debug` finds control and invisible characters, ASCII quotes and the backslash.
    let is_stray = |it: char| STRAY_CHARACTERS.contains(it) || it.escape_debug().len() > 1;
    let stray = label.or_else(|| prefix.matches(is_stray).next())?;
    Some(format!("the prefix is taken literally; remove {stray:?} unless the keys have it"))
}

fn other_keyspace(prefix: &str, keyspaces: &[String]) -> Option<String> {
    let is_in_prefix = |name: &&String| prefix.split('/').any(|part| part == *name);
    let name = keyspaces.iter().filter(|name| *name != DEFAULT_NAME).find(is_in_prefix)?;
    Some(format!("add keyspace={name} if the keys are there, or else keyspace={DEFAULT_NAME}"))
}

fn parse_maximum(name: &str, value: &str) -> Result<u64, String> {
    let is_size = name.ends_with("bytes");
    let with_unit = || u64::try_from(size::parse(value).filter(|_| is_size)?).ok();
    let forms = if is_size { size::FORMS } else { "a whole number" };
    value.parse().ok().or_else(with_unit).ok_or(format!("{name} is {forms}, not {value:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_words(text: &str) -> Result<Vec<PrefixLimit>, String> {
        let values = Vec::from_iter(text.split(' ').map(str::to_owned));
        parse(&values, &["default".into(), "events".into()])
    }

    #[test]
    fn a_flag_and_a_file_give_the_same_limits() {
        let words = "/a=b/,keys=5,bytes=2KiB,history-bytes=1MiB \
                     /a=b/,writes-per-second=0,keyspace=events";
        let limits = parse_words(words).expect("valid");
        let found = limits.iter().map(|it| (&*it.prefix, &*it.keyspace, it.maxima));
        let expected = [
            ("/a=b/", "default", [Some(5), Some(2048), Some(1 << 20), None]),
            ("/a=b/", "events", [None, None, None, Some(0)]),
        ];
        assert_eq!(Vec::from_iter(found), expected);
        let file = format!("limit:\n  - {}\n", words.replace(' ', "\n  - "));
        assert_eq!(parse_file(&file, &["default".into(), "events".into()]), Ok(limits));
    }

    #[test]
    fn errors_name_the_invalid_part() {
        for (text, error) in [
            ("/a/", "add at least one"),
            ("/a/;keys=1", "put only a comma before it"),
            (",keys=1", "the prefix comes first"),
            ("keys=1,bytes=2", "the prefix comes first"),
            ("/a/,key=1", "did you mean keys?"),
            ("/a/,keys", "expected name=value"),
            ("/a/,keys=-1", "a whole number"),
            ("/a/,keys=1KiB", "a whole number"),
            ("/a/,bytes=1X", "with a unit"),
            ("/a/,keys=1,keys=2", "given twice"),
            ("/a/,keys=1 /a/,bytes=1", "has a limit already"),
            ("/a/,keys=1,keyspace=x", "the keyspaces are default, events"),
        ] {
            let found = parse_words(text).expect_err(text);
            assert!(found.contains(error), "{text}: {found}");
        }
    }

    #[test]
    fn a_prefix_that_looks_mistyped_is_kept_and_questioned() {
        let doubt = |text: &str| {
            let keyspaces = ["default".into(), "events".into()];
            let limit = parse_one(&format!("{text},keys=1"), &keyspaces).expect(text);
            assert_eq!(Some(&*limit.prefix), text.split(',').next());
            limit.doubt
        };
        for (text, advice) in [
            ("/a/*", r#"remove "*""#),
            ("/a/ ", r#"remove " ""#),
            ("'/a/'", r#"remove "'""#),
            ("/a/\u{a0}", r"\u{a0}"),
            ("\u{200b}/a/", r"\u{200b}"),
            ("/a/${TEAM}/", r#"remove "$""#),
            ("prefix=a/", r#"remove "prefix=""#),
            ("--limit=/a/", r#"remove "--limit=""#),
            ("/a/ history-bytes=2", "history-bytes= is part"),
            ("registry/pods/", "add the slash"),
            ("/registry/events/", "add keyspace=events"),
        ] {
            assert!(doubt(text).expect(text).contains(advice), "{text}: {:?}", doubt(text));
        }
        for text in ["/a=b/", "app:x_1.", "/größe/", "/pods/default/", "/events/,keyspace=default"]
        {
            assert_eq!(doubt(text), None, "{text}");
        }
    }
}
