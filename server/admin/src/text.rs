//! Keys and names as text that can neither add a line nor drive a terminal.

pub use ringbolt_connect::text::printable;

/// A key with C's escapes for all bytes but printable ASCII, so that equal text means equal keys.
pub fn key_text(key: &[u8]) -> String {
    if key.is_empty() { "\"\"".to_owned() } else { key.escape_ascii().to_string() }
}
