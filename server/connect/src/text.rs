//! Foreign text, such as a user's name or a member's error, made safe to show.

pub use ringbolt_io::shell_word;

/// Escapes line breaks, control characters and invisible formatting. The result cannot add or
/// reorder a line, drive a terminal, or make XML or YAML invalid.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if is_printable(character) {
            out.push(character);
        } else {
            out.extend(character.escape_default());
        }
    }
    out
}

/// Whether [`printable`] leaves this character as it is.
#[must_use]
pub fn is_printable(character: char) -> bool {
    !character.is_control()
        && !matches!(character, '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}')
        && !matches!(character, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
        && !matches!(character, '\u{fff9}'..='\u{fffb}' | '\u{fffe}' | '\u{ffff}')
        && !matches!(character, '\u{e0000}'..='\u{e007f}')
}

#[cfg(test)]
mod tests {
    use super::printable;

    #[test]
    fn controls_and_invisible_characters_are_escaped_and_letters_are_kept() {
        assert_eq!(printable("é\x1b[2J\n\u{9b}"), r"é\u{1b}[2J\n\u{9b}");
        assert_eq!(printable("\u{202e}\u{200b}\u{e0041}"), r"\u{202e}\u{200b}\u{e0041}");
        let kept = "e\u{301} 鍵 \"a\" 'b' \\";
        assert_eq!(printable(kept), kept);
    }
}
