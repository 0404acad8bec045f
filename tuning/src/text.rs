//! Text for people: escaping, wrapping, units and tables.

use std::fmt::Write;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};
pub use ringbolt_connect::text::{is_printable, printable};
pub use ringbolt_health::metrics::whole;
pub use ringbolt_health::text::wrap;

/// A size or revision of the API, where a negative one means none.
pub fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Shows a key, which may hold any bytes. Different keys give different texts.
pub fn key(bytes: &[u8]) -> String {
    let mut out = String::new();
    for chunk in bytes.utf8_chunks() {
        out += &printable(&chunk.valid().replace('\\', "\\\\"));
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
    out
}

/// A size in decimal units, such as `3.8 GB`.
pub fn bytes(size: u64) -> String {
    bytesize::ByteSize(size).display().si().to_string()
}

/// A latency in the unit that suits it.
pub fn micros(us: u64) -> String {
    match us {
        0..1000 => format!("{us} µs"),
        1000..1_000_000 => format!("{:.1} ms", us as f64 / 1e3),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

/// An empty table whose columns after the first are aligned right.
pub fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(header);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

#[cfg(test)]
mod tests {
    use ringbolt_health::text::COLUMNS;

    use super::*;

    #[test]
    fn keys_stay_text_and_distinct() {
        assert_eq!(key("/ü/\x1b[2J\n\u{202e}".as_bytes()), r"/ü/\u{1b}[2J\n\u{202e}");
        assert_eq!(key(b"\xff"), r"\xff");
        assert_eq!(key(br"\xff"), r"\\xff");
    }

    #[test]
    fn no_line_escapes_from_a_comment() {
        let comment = wrap(&"a\nfsync: memory\u{85}b\u{2028} ".repeat(20), "# ", "# ");
        assert!(comment.lines().all(|line| line.starts_with("# ") && line.len() <= COLUMNS));
        assert!(comment.is_ascii());
    }
}
