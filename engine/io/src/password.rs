//! Hides the passwords of URLs in text that is logged or printed.

use std::borrow::Cow;

/// What is shown in place of a secret.
pub const HIDDEN: &str = "<hidden>";

const SEPARATOR: &str = "://";

/// Returns `text` without the password of any `scheme://user:password@host` or `?password=` in it.
#[must_use]
pub fn hide_in_urls(text: &str) -> Cow<'_, str> {
    if !text.contains(SEPARATOR) {
        return text.into();
    }
    let mut parts = text.split(SEPARATOR);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        shown.push_str(SEPARATOR);
        shown.push_str(&hide_parameter(&hide_in_authority(part)));
    }
    shown.into()
}

/// Like [`hide_in_urls`], for a text that begins after the scheme. A password that should have been
/// percent-encoded is hidden too, so this looks beyond a `/`, a comma or a space.
#[must_use]
pub fn hide_in_authority(text: &str) -> Cow<'_, str> {
    let password = || {
        let (user, rest) = text.split_once(':')?;
        let is_path_or_host = user.starts_with(['@', '[']) || user.contains(['/', ' ', '\n']);
        // If the colon starts a port number, the rest of a log message may follow, so the search
        // for `@` then stops at the first space.
        let after_port = rest.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let is_port = after_port.len() < rest.len() && !after_port.starts_with(char::is_alphabetic);
        let first_at = rest.find(['@', if is_port { ' ' } else { '\n' }])?;
        let word = rest[first_at..].split(char::is_whitespace).next()?;
        let end = first_at + word.rfind('@')?;
        (!is_path_or_host).then(|| format!("{user}:{HIDDEN}{}", &rest[end..]))
    };
    password().map_or(text.into(), Cow::Owned)
}

fn hide_parameter(text: &str) -> String {
    let Some((before, value)) = text.split_once("password=") else { return text.to_owned() };
    let end = value.find(['&', ' ', '"', '\'', '\n']).unwrap_or(value.len());
    format!("{before}password={HIDDEN}{}", &value[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_are_hidden() {
        for (text, shown) in [
            ("a=http://u:p@h:1,b=https://u:12@h:2", "a=http://u:*@h:1,b=https://u:*@h:2"),
            ("parse \"http://me@x:a/b,c d@e@h\": failed", "parse \"http://me@x:*@h\": failed"),
            ("'postgres://h/d?password=p&a=b' found", "'postgres://h/d?password=*&a=b' found"),
            ("mysql://:p@tcp(h:1)/d", "mysql://:*@tcp(h:1)/d"),
        ] {
            assert_eq!(hide_in_urls(text), shown.replace('*', HIDDEN));
        }
        for text in [
            "http://h:1,unix://@a:1@b,unix:///run/a:b@c,http://[::1]:2,a@b",
            "http://h:1: no answer for me@example.test",
            "http://user@h:1 and key:a@b",
        ] {
            assert_eq!(hide_in_urls(text), text);
        }
    }
}
