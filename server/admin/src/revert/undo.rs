//! The command that takes a revert back, and the point in the cluster's history that it names.

use std::ffi::OsString;

use aws_lc_rs::digest::{SHA256, digest};
use ringbolt_connect::text::{is_printable, shell_word};
use ringbolt_io::password::hide_in_urls;

use super::cluster::Cluster;
use super::view::View;

/// The revision before a revert, with a checksum. With a mistyped one, an undo would take the
/// writes of other clients for the revert's.
pub fn point(cluster: &Cluster, revision: i64) -> String {
    let sum = digest(&SHA256, format!("{}:{revision}", cluster.id).as_bytes());
    format!("{revision}:{:08x}", bytes::Buf::get_u32(&mut sum.as_ref()))
}

/// The cluster at a [`point`].
pub fn view<'a>(cluster: &'a Cluster, given: &str) -> Result<View<'a>, String> {
    let revision = given.split_once(':').and_then(|(revision, _)| revision.parse().ok());
    let revision = revision.filter(|revision| point(cluster, *revision) == given).ok_or(
        "no revert of this cluster has printed that --undo; copy its whole command, and check \
         --endpoints",
    )?;
    let before = View::live(cluster)?.at(revision);
    if before.is_compacted()? {
        return Err(format!(
            "revision {revision}, from before that revert, is compacted; without --undo and \
             --apply, plan a revert to it from a backup"
        ));
    }
    Ok(before)
}

/// This command line with `--undo`. Without its password, the command asks for it.
pub fn command(arguments: impl Iterator<Item = OsString>, point: &str) -> String {
    let mut arguments = arguments.map(OsString::into_encoded_bytes);
    let mut words = Vec::new();
    while let Some(word) = arguments.next() {
        let equals = word.iter().position(|byte| *byte == b'=' && word.starts_with(b"--"));
        let flag = &word[..equals.unwrap_or(word.len())];
        let inline = equals.map(|at| word[at + 1..].to_vec());
        let mut value = || inline.clone().or_else(|| arguments.next()).unwrap_or_default();
        let shown = match flag {
            b"--password" | b"--auth-jwt-token" => {
                value();
                continue;
            }
            b"--user" => value().split(|byte| *byte == b':').next().map(<[u8]>::to_vec),
            b"--s3-endpoint" => {
                Some(hide_in_urls(&String::from_utf8_lossy(&value())).as_bytes().to_vec())
            }
            // An undo has other risks than the revert.
            b"--force" => continue,
            _ => inline,
        };
        let shown = shown.map(|value| format!("={}", printable_word(&value)));
        words.push(printable_word(flag) + &shown.unwrap_or_default());
    }
    format!("{} --undo={point}", words.join(" "))
}

/// A prefix may have any bytes, which only `$'…'` can show.
fn printable_word(word: &[u8]) -> String {
    match str::from_utf8(word) {
        Ok(text) if text.chars().all(is_printable) => shell_word(text),
        _ => format!("$'{}'", word.escape_ascii()),
    }
}
