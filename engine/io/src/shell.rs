//! Quoting for the commands that messages suggest.

/// `text` as one word for a POSIX shell. A plain path, name or URL stays unquoted.
#[must_use]
pub fn shell_word(text: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(text).expect("only NUL is refused").into_owned()
}

#[cfg(test)]
mod tests {
    use super::shell_word;

    #[test]
    fn a_word_is_quoted_if_the_shell_could_change_it() {
        let words = ["http://a-b:1/c_d.e", "", "~/*", "it's", "it's $1"].map(shell_word);
        assert_eq!(words, ["http://a-b:1/c_d.e", "''", "'~/*'", "\"it's\"", r#""it's "'$1'"#]);
    }
}
