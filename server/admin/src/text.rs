//! Keys and names as text that can neither add a line nor drive a terminal.

/// A key with C's escapes for all bytes but printable ASCII, so that equal text means equal keys.
pub fn key_text(key: &[u8]) -> String {
    if key.is_empty() { "\"\"".to_owned() } else { key.escape_ascii().to_string() }
}

/// Escapes the characters that are not printable.
pub fn printable(text: &str) -> String {
    let escape =
        |c: char| if "\"'".contains(c) { c.to_string() } else { c.escape_debug().to_string() };
    text.chars().map(escape).collect()
}
