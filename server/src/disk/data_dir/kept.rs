//! Puts leftover folders where they cannot break a later restore. A conversion keeps etcd's files
//! in `member.etcd[.N]`, and whatever was given up or in the way in `set-aside-N`.
//!
//! etcd's usual restore moves `member/` away and runs `etcdutl`, which refuses a data directory
//! that is not empty. If that goes unnoticed, the next start serves an empty store. So these
//! folders are kept inside `member/`, whether that is Ringbolt's or etcd's. They are beside it
//! while a conversion, an undo or a hand-back exchanges `member/`. Earlier releases leave them
//! there, and a start moves them in.
//!
//! - KF1 A folder moves by one rename and is never deleted, so after a crash it is whole in one of
//!   the two places. Every reader looks in both.
//! - KF2 A name that exists in both places means the folder inside, which came with the store.
//! - KF3 A folder that cannot be moved stays where it is, and does not prevent a start.

use std::fs;
use std::path::{Path, PathBuf};

use ringbolt_io::{error_text, process};

use super::{MEMBER, files, teardown};
use crate::config::resolve_path;
use crate::process::fatal::quoted;

/// The name under which the first conversion keeps etcd's `member` folder.
pub const ETCD: &str = "member.etcd";
/// The name prefix under which later conversions keep etcd's `member` folder. A number follows it.
const ETCD_NUMBERED: &str = "member.etcd.";
/// The name of a folder with data that nothing may delete, before its number.
pub const SET_ASIDE: &str = "set-aside-";

/// Whether `name` is one under which a conversion keeps etcd's folder.
#[must_use]
pub fn is_etcd_name(name: &str) -> bool {
    name == ETCD || number(name, ETCD_NUMBERED).is_some()
}

/// Whether `name` is that of a folder that was set aside.
#[must_use]
pub fn is_aside_name(name: &str) -> bool {
    number(name, SET_ASIDE).is_some()
}

/// Whether `name` is that of a kept folder of either kind.
#[must_use]
pub fn is_name(name: &str) -> bool {
    is_etcd_name(name) || is_aside_name(name)
}

/// The kept folders of `data_dir` whose names pass `is_wanted`. Those in `member/` come first
/// (KF2).
#[must_use]
pub fn list(data_dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let places = [data_dir.join(MEMBER), data_dir.to_owned()];
    let folders = places.iter().flat_map(|place| names_in(place).map(move |name| (place, name)));
    folders.filter(|(_, name)| is_wanted(name)).map(|(place, name)| place.join(name)).collect()
}

/// Where the kept folder `name` of `data_dir` is. One that does not exist belongs in `member/`.
#[must_use]
pub fn find(data_dir: &Path, name: &str) -> PathBuf {
    let found = list(data_dir, |other| other == name).into_iter().next();
    found.unwrap_or_else(|| data_dir.join(MEMBER).join(name))
}

/// The name of etcd's folder from the last conversion, of those that are still there.
#[must_use]
pub fn newest_etcd(data_dir: &Path) -> Option<String> {
    let highest = highest_number(data_dir, ETCD_NUMBERED);
    let name = highest.map_or(ETCD.to_owned(), |number| format!("{ETCD_NUMBERED}{number}"));
    find(data_dir, &name).is_dir().then_some(name)
}

/// A name for etcd's folder that is free in both places, and newer than the others.
#[must_use]
pub fn next_etcd(data_dir: &Path) -> String {
    if list(data_dir, is_etcd_name).is_empty() {
        return ETCD.to_owned();
    }
    format!("{ETCD_NUMBERED}{}", highest_number(data_dir, ETCD_NUMBERED).unwrap_or(1) + 1)
}

/// A name for a folder that is set aside, which is free in both places.
#[must_use]
pub fn next_aside(data_dir: &Path) -> String {
    format!("{SET_ASIDE}{}", highest_number(data_dir, SET_ASIDE).unwrap_or(0) + 1)
}

/// Durably moves the kept folders of `data_dir` into its `member/`, except those that hold one of
/// the directories `in_use`. Returns the new path of each folder, or why it stays (KF3).
#[must_use]
pub fn move_in(data_dir: &Path, in_use: &[PathBuf]) -> Vec<Result<PathBuf, String>> {
    let member = data_dir.join(MEMBER);
    // An unfinished exchange of `member/` still needs the folders where they are.
    if !member.is_dir() || teardown::has_leftovers(data_dir) {
        return Vec::new();
    }
    let move_one = |name: &str| {
        let from = data_dir.join(name);
        if in_use.iter().any(|path| resolve_path(path).starts_with(resolve_path(&from))) {
            return Err("a keyspace is served from it".to_owned());
        }
        if has_relative_link(&from) {
            return Err("a relative symbolic link would break".to_owned());
        }
        let is_taken = member.join(name).symlink_metadata().is_ok();
        let name = if is_taken { next_of_kind(data_dir, name) } else { name.to_owned() };
        let to = member.join(name);
        process::rename(&from, &to).map_err(|error| error_text(&error))?;
        files::sync_directory(&member).and_then(|()| files::sync_directory(data_dir)).map(|()| to)
    };
    let explain = |name: &str, cause: String| {
        format!(
            "{} cannot be moved into {MEMBER}/: {cause}. etcdutl restores only into an empty data \
             directory, so move it away before a restore",
            quoted(&data_dir.join(name))
        )
    };
    names_in(data_dir).map(|name| move_one(&name).map_err(|cause| explain(&name, cause))).collect()
}

/// Durably moves the kept folders of `data_dir` out of its `member/`, before that is replaced.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn move_out(data_dir: &Path) -> Result<(), String> {
    let member = data_dir.join(MEMBER);
    names_in(&member).try_for_each(|name| {
        let to = data_dir.join(&name);
        if to.symlink_metadata().is_ok() {
            files::rename(&to, &data_dir.join(next_of_kind(data_dir, &name)))?;
        }
        files::rename(&member.join(name), &to)
    })
}

fn next_of_kind(data_dir: &Path, name: &str) -> String {
    if is_etcd_name(name) { next_etcd(data_dir) } else { next_aside(data_dir) }
}

/// The kept names in `place`, which may be missing or no directory.
fn names_in(place: &Path) -> impl Iterator<Item = String> + use<> {
    let names = process::list(place).ok().flatten().unwrap_or_default();
    names.into_iter().filter(|name| is_name(name))
}

fn number(name: &str, prefix: &str) -> Option<u32> {
    name.strip_prefix(prefix)?.parse().ok()
}

fn highest_number(data_dir: &Path, prefix: &str) -> Option<u64> {
    let names = names_in(&data_dir.join(MEMBER)).chain(names_in(data_dir));
    names.filter_map(|name| number(&name, prefix)).max().map(u64::from)
}

/// Whether `folder` or an entry of it, such as etcd's `wal`, is a relative symbolic link.
fn has_relative_link(folder: &Path) -> bool {
    let is_relative = |path: &Path| fs::read_link(path).is_ok_and(|target| target.is_relative());
    let names = process::list(folder).ok().flatten().unwrap_or_default();
    is_relative(folder)
        || (!folder.is_symlink() && names.iter().any(|name| is_relative(&folder.join(name))))
}
