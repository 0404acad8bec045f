//! `ringbolt snapshot status`: verifies a snapshot, and prints what etcdutl prints.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Cell, CellAlignment, ContentLineStyle, LineStyle, Table};
use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::import::{Summary, check_storage_version, summarize};

use super::input::Input;
use super::unpack::Scratch;
use super::{EXIT_BAD_FORMAT, Failure, digest, warn};
use crate::cli::progress;

/// Checks the snapshot, and returns its figures in `format`.
pub(super) fn run(input: &Input, format: &str) -> Result<String, Failure> {
    let render = match format {
        "simple" => |summary: &Summary| cells(summary).join(", "),
        "json" => json,
        "table" => table,
        "fields" => fields,
        _ => {
            let message =
                format!("unsupported output format {format:?}; use simple, json, table or fields");
            return Err(Failure { code: EXIT_BAD_FORMAT, message });
        }
    };
    Ok(render(&read(input).map_err(|error| format!("{input}: {error}"))?))
}

fn read(input: &Input) -> Result<Summary, String> {
    let file = input.open(Scratch::Directory(&std::env::temp_dir()))?;
    if file.has_digest() {
        digest::verify(&file)?;
    }
    let bar = progress::bytes("reading", Some(file.size()));
    let summary = summarize(&file, &mut |bytes| bar.set_position(bytes));
    bar.finish_and_clear();
    let summary = summary?;
    if !file.has_digest() {
        warn(format_args!("{input}: it has no digest to verify; restore needs --skip-hash-check"));
    }
    if let Err(reason) = check_storage_version(summary.storage_version.as_deref()) {
        warn(format_args!("{input}: {reason}"));
    }
    Ok(summary)
}

fn cells(summary: &Summary) -> [String; 5] {
    let Summary { hash, revision, keys, size, storage_version } = summary;
    let version = storage_version.clone().unwrap_or_default();
    [format!("{hash:x}"), revision.to_string(), keys.to_string(), size_text(*size), version]
}

fn json(summary: &Summary) -> String {
    let Summary { hash, revision, keys, size, storage_version } = summary;
    let version = serde_json::Value::from(storage_version.as_deref().unwrap_or_default());
    format!(
        "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{keys},\"totalSize\":{size},\
         \"version\":{version}}}"
    )
}

fn fields(summary: &Summary) -> String {
    let Summary { hash, revision, keys, size, storage_version } = summary;
    format!(
        "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {size}\n\
         \"Version\" : {}",
        storage_version.as_deref().unwrap_or_default()
    )
}

/// Draws the table with etcdutl's border characters, because scripts split the columns at them.
fn table(summary: &Summary) -> String {
    let lines = ContentLineStyle::new('│', '│', '│');
    let style = UTF8_FULL_CONDENSED.header_lines(lines).content_lines(lines);
    let mut table = Table::new();
    table.load_style(style.header_separator(LineStyle::new('├', '─', '┼', '┤')));
    let heads = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
    // Center the headings here: odd padding must go to the right, and the library would put it to
    // the left.
    let centered = |(head, text): (&str, String)| format!("{head:^0$}", text.len());
    table.set_header(heads.into_iter().zip(cells(summary)).map(centered));
    table.add_row(cells(summary).map(|text| Cell::new(text).set_alignment(CellAlignment::Right)));
    table.to_string()
}

/// A size as etcdutl shows it: in powers of 1000, rounded to tenths, and from 10 on once more to a
/// whole number, with ties to even.
fn size_text(bytes: u64) -> String {
    let power = bytes.checked_ilog(1000).unwrap_or(0);
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][power as usize];
    let value = (bytes as f64 / 1000_u64.pow(power) as f64 * 10.0).round() / 10.0;
    format!("{value:.0$} {unit}", usize::from(value < 10.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heading_over_seven_digits_is_placed_as_by_etcdutl() {
        let (revision, storage_version) = (ringbolt_engine::Revision(2), None);
        let text =
            table(&Summary { hash: 0x123_4567, revision, keys: 1, size: 9, storage_version });
        assert!(text.contains("│  HASH   │ REVISION │"), "{text}");
    }

    #[test]
    fn sizes_are_rounded_twice() {
        let rows = [(20_480, "20 kB"), (24_576, "25 kB"), (21_460, "22 kB"), (2_150_400, "2.2 MB")];
        for (bytes, text) in rows {
            assert_eq!(size_text(bytes), text);
        }
    }
}
