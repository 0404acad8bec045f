//! Tells the files that the engine writes from those that an operator has put beside them.

use super::jump::Jump;
use super::marker::{COPY_FILE, DELAYED_FILE, FORCED_FILE};
use super::member_file::MEMBER_FILE;
use super::mixed::{COMPARED_FILE, SPOOL_FILE, TOO_LARGE_FILE};
use crate::checkpoint::is_checkpoint;
use crate::wal::{MANIFEST_FILE, is_segment};

const FIXED: [&str; 9] = [
    MANIFEST_FILE,
    MEMBER_FILE,
    COPY_FILE,
    FORCED_FILE,
    DELAYED_FILE,
    "members.place", // left by releases 0.3.0 to 0.5.0
    COMPARED_FILE,
    SPOOL_FILE,
    TOO_LARGE_FILE,
];

/// Whether any release writes a file of this name into the directory of a keyspace or its WAL.
#[must_use]
pub fn is_store_file(name: &str) -> bool {
    let is_random = |text: &str| text.len() == 16 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let is_log = |name: &str| is_segment(name) || is_checkpoint(name);
    let is_generated = match name.rsplit_once('.') {
        Some((stem, "next")) => FIXED.contains(&stem),
        Some((stem, "partial")) => is_log(stem),
        Some((stem, "reserve" | "headroom")) => is_random(stem),
        Some((stem, "cut")) => stem
            .split_once('.')
            .is_some_and(|(number, salt)| is_segment(&format!("{number}.wal")) && is_random(salt)),
        Some(_) => is_log(name),
        None => {
            name.split_once('-').is_some_and(|(stem, it)| stem == MANIFEST_FILE && is_random(it))
        }
    };
    is_generated || FIXED.contains(&name) || Jump::ALL.iter().any(|jump| jump.file() == name)
}
