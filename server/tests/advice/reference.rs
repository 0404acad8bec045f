//! Generates `docs/reference/refusals.md`, and checks its rows against the messages in both
//! directions: the source code has the words of each row, and each refusal that these tests cause
//! has a row.

use std::path::Path;
use std::{fs, io};

use ringbolt_io::error_text;
use ringbolt_test_support::reference::{self, code, table};
use rustix::io::Errno;

use super::rows::{Row, SECTIONS};
use crate::support::{self, Harness};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const GAP: &str = " … ";

#[test]
fn refusal_reference_is_current() {
    let mut page = String::new();
    for (title, rows) in SECTIONS {
        let cells = |row: &Row| {
            let words = Vec::from_iter(row.words.iter().map(|words| code(words)));
            [words.join("<br>"), row.cause.into(), row.next.into()]
        };
        page += &format!("\n## {title}\n");
        page += &table(["message", "cause", "what to do"], &Vec::from_iter(rows.iter().map(cells)));
    }
    page += &format!("\n## The kinds\n{}", table(["`msg`", "what has failed"], &kinds()));
    reference::assert_current("refusals.md", &page);
}

#[test]
fn the_product_has_the_words_of_each_row() {
    let system = [Errno::ACCESS, Errno::ROFS, Errno::IO, Errno::NOSPC, Errno::NOTDIR];
    let mut texts = system.map(|errno| error_text(&io::Error::from(errno))).to_vec();
    for folder in ["engine/src", "server/src/disk", "server/src/process", "server/src/start"] {
        read_code(&Path::new(ROOT).join(folder), &mut texts);
    }
    // A message may be put together in another order than its parts are written.
    let is_in = |words: &str, text: &str| words.split(GAP).all(|part| text.contains(part));
    let lost = Vec::from_iter(all_words().filter(|it| !texts.iter().any(|text| is_in(it, text))));
    assert!(lost.is_empty(), "no message has {lost:?}; correct rows.rs");
}

/// As in `support`, for a refusal that must have a row.
pub fn refusal(harness: &Harness, flags: &[&str], cause: &str) -> String {
    listed(support::refusal::refusal(harness, flags, cause))
}

/// As `refusal`, for one that changes no file.
pub fn assert_refused(harness: &Harness, flags: &[&str], cause: &str) -> String {
    listed(support::refusal::assert_refused(harness, flags, cause))
}

/// Asserts that an operator finds a row for `error`, and returns it.
fn listed(error: String) -> String {
    let matches = |words: &str| {
        words.split(GAP).try_fold(&*error, |rest, part| Some(rest.split_once(part)?.1)).is_some()
    };
    assert!(all_words().any(matches), "rows.rs has no row for: {error}");
    error
}

fn all_words() -> impl Iterator<Item = &'static str> {
    SECTIONS.into_iter().flat_map(|(_, rows)| rows).flat_map(|row| row.words).copied()
}

/// The message and the comment of each variant of `fatal::Kind`.
fn kinds() -> Vec<[String; 2]> {
    let source = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/process/fatal.rs"));
    let between = |start: &str, end: char| {
        source.split_once(start).and_then(|(_, rest)| rest.split(end).next()).expect(start)
    };
    let row = |variant: &str| {
        let (comment, name) = variant.trim().split_once('\n').expect("a comment of one line");
        let arm = format!("Kind::{} => \"", name.trim_matches([' ', ',']));
        [code(between(&arm, '"')), comment.to_owned()]
    };
    between("pub enum Kind {", '}').split("///").skip(1).map(row).collect()
}

/// Adds each source file below `path`, without tests and comments, and with its strings whole.
fn read_code(path: &Path, texts: &mut Vec<String>) {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return;
    }
    if let Ok(entries) = fs::read_dir(path) {
        entries.for_each(|entry| read_code(&entry.expect("an entry").path(), texts));
    } else if path.extension().is_some_and(|it| it == "rs") {
        let text = fs::read_to_string(path).expect("a text");
        let lines = text.lines().map(str::trim_start).take_while(|line| *line != "mod tests {");
        let lines = lines.filter(|line| !line.starts_with("//"));
        texts.push(lines.map(|line| line.trim_end_matches('\\')).collect());
    }
}
