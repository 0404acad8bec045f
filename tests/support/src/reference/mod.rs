//! The generated parts of the pages in `docs/reference/`.
//!
//! A page has a written introduction, then [`MARKER`], then the text that a test generates.

mod commands;
mod metrics;

use std::path::Path;

pub use commands::{commands, value_of};
pub use metrics::metrics;

const REGENERATE: &str = "RINGBOLT_GOLDEN=write cargo test --workspace reference_is_current";
/// The line after which the rest of a page is generated.
pub const MARKER: &str = "<!-- The rest is generated from the code: see CONTRIBUTING.md. -->\n";

/// Checks that `page` ends with `generated`. With `RINGBOLT_GOLDEN=write`, makes it so.
pub fn assert_current(page: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(page);
    let found = std::fs::read_to_string(&path).expect("the page exists");
    let (introduction, _) = found.split_once(MARKER).expect("the page has the marker");
    let expected = format!("{introduction}{MARKER}{generated}");
    if std::env::var("RINGBOLT_GOLDEN").as_deref() == Ok("write") {
        return std::fs::write(path, expected).expect("the page is writable");
    }
    let advice = format!("docs/reference/{page} is out of date; run: {REGENERATE}");
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(found, expected, "{advice}");
    }
    assert_eq!(found.len(), expected.len(), "{advice}");
}

/// A table after an empty line, or nothing if it has no rows. The cells are Markdown.
#[must_use]
pub fn table<const N: usize>(head: [&str; N], rows: &[[String; N]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!("\n| {} |\n|{}\n", head.join(" | "), "---|".repeat(N));
    for row in rows {
        let cells = row.each_ref().map(|cell| cell.replace('|', "\\|"));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// `text` in code font, unless it is empty.
#[must_use]
pub fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

/// Help text as one line of Markdown that ends with a period. Code spans stay as they are.
#[must_use]
pub fn prose(text: &str) -> String {
    let (mut line, mut is_code) = (String::new(), false);
    for character in Vec::from_iter(text.split_whitespace()).join(" ").chars() {
        is_code ^= character == '`';
        if !is_code && "\\*<$~".contains(character) {
            line.push('\\');
        }
        line.push(character);
    }
    if line.is_empty() || line.ends_with('.') { line } else { line + "." }
}
