//! Quoting for the commands that messages suggest.

/// `text` as one word for a POSIX shell, quoted only if necessary.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@=,%".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::shell_word;

    #[test]
    fn a_word_is_quoted_only_if_the_shell_would_change_it() {
        let words = ["--to=a:1,/b", "", "~/*", "it's"].map(shell_word);
        assert_eq!(words, ["--to=a:1,/b", "''", "'~/*'", r"'it'\''s'"]);
    }
}
