//! Keys and names as text that can neither add a line nor drive a terminal.

pub use ringbolt_connect::text::printable;

/// A key with C's escapes for all bytes but printable ASCII, so that equal text means equal keys.
pub fn key_text(key: &[u8]) -> String {
    if key.is_empty() { "\"\"".to_owned() } else { key.escape_ascii().to_string() }
}

/// Any number of keys, of which a message names the first few.
#[derive(Clone, Default)]
pub struct KeySample {
    named: Vec<String>,
    others: u64,
}

impl KeySample {
    const NAMED_MAX: usize = 5;

    /// Counts a key.
    pub fn add(&mut self, key: &[u8]) {
        if self.named.len() < Self::NAMED_MAX {
            self.named.push(key_text(key));
        } else {
            self.others += 1;
        }
    }

    /// `text`, a colon and the keys; `None` without a key.
    pub fn after(&self, text: &str) -> Option<String> {
        let others =
            if self.others > 0 { format!(" and {} more", self.others) } else { String::new() };
        (!self.named.is_empty()).then(|| format!("{text}: {}{others}", self.named.join(", ")))
    }
}
