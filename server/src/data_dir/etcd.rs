//! etcd's files in a data directory, and how a conversion takes them away from etcd.
//!
//! ```text
//! before   member/                         etcd starts
//! after    member  (a text file)           etcd refuses: it cannot use member/snap
//!          member.etcd/                    etcd's files, unchanged
//! ```
//! Between the two renames there is no `member`, and etcd would found an empty cluster. A folder
//! `.touch` prevents that: etcd first tests the data directory by writing a file of that name.
//! Unlike an atomic exchange of the two names, this works on every file system.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use ringbolt_io::process;

use super::limits::MEMBER_DEPTH_MAX;
use crate::config::resolve_path;
use crate::fatal::{io_error_text, quoted};

/// etcd's folder, or the notice that has taken its place.
pub const MEMBER: &str = "member";
/// etcd's folder after a conversion.
pub const KEPT: &str = "member.etcd";
/// etcd's bbolt file, below its folder.
pub const DB: &str = "snap/db";
/// The notice before it takes its place.
pub const NEXT_NOTICE: &str = "member.next";
/// The folder that stops etcd while there is no `member`.
pub const GUARD: &str = ".touch";

const NOTICE: &str = "\
Ringbolt has converted this data directory. This file stops etcd from starting here, where it
would serve outdated data or none. Keep it.

etcd's files are in member.etcd, and may be deleted. Until then, and until the first new write,
this command gives them back to etcd:

    ringbolt convert --undo --data-dir DIR
";

/// Whether `data_dir` has a folder `member` with any file below it. Images and installers often
/// create the empty folders in advance.
#[must_use]
pub fn is_present(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    member.is_dir() && holds_files(&member, MEMBER_DEPTH_MAX)
}

/// Whether `path` is a file or has one below it. A folder that cannot be searched may have one.
fn holds_files(path: &Path, depth: usize) -> bool {
    let Ok(names) = process::list(path) else { return true };
    let mut names = names.iter().flatten().filter(|name| *name != "lost+found");
    names.any(|name| depth == 0 || holds_files(&path.join(name), depth - 1))
}

/// Whether `data_dir` still has the files that a conversion has set aside.
#[must_use]
pub fn is_kept(data_dir: &Path) -> bool {
    data_dir.join(KEPT).is_dir()
}

/// Whether etcd has or once had a store in `data_dir`.
#[must_use]
pub fn has_been_here(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    member.is_file() || member.join(DB).exists() || is_kept(data_dir)
}

/// If `path` leads through etcd's folder in `data_dir`, returns the rest of it. The folder may be a
/// symbolic link, whose target keeps its path when the link is set aside.
#[must_use]
pub fn below_member<'a>(data_dir: &Path, path: &'a Path) -> Option<&'a Path> {
    let folders = [MEMBER, KEPT].map(|name| resolve_path(&data_dir.join(name)));
    let found = path.ancestors().find(|ancestor| folders.contains(&resolve_path(ancestor)))?;
    path.strip_prefix(found).ok()
}

/// Durably moves etcd's folder aside and puts the notice in its place. The caller holds etcd's
/// locks. If this fails or is interrupted, `put_back` reverses it.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn set_aside(data_dir: &Path) -> Result<(), String> {
    let (member, notice) = (data_dir.join(MEMBER), data_dir.join(NEXT_NOTICE));
    process::write_text(&notice, NOTICE).map_err(|error| io_error_text(&notice, &error))?;
    raise_guard(data_dir)?;
    fs::rename(&member, data_dir.join(KEPT)).map_err(|error| match error.kind() {
        ErrorKind::ResourceBusy | ErrorKind::CrossesDevices => format!(
            "{} cannot be renamed, because it is a mount point or part of an image; copy it into \
             another data directory, and start there",
            member.display()
        ),
        _ => io_error_text(&member, &error),
    })?;
    fs::rename(&notice, &member).map_err(|error| io_error_text(&member, &error))?;
    lower_guard(data_dir)
}

/// Durably reverses `set_aside`, however far that got. An interrupted call can be repeated.
///
/// # Errors
/// As `refuse_two_folders`, or an I/O error, formatted with advice for the operator.
pub fn put_back(data_dir: &Path) -> Result<(), String> {
    refuse_two_folders(data_dir)?;
    let member = data_dir.join(MEMBER);
    if is_kept(data_dir) {
        raise_guard(data_dir)?;
        // An installer may have created the empty folders again.
        let removed =
            if member.is_dir() { fs::remove_dir_all(&member) } else { remove_file(&member) };
        removed
            .and_then(|()| fs::rename(data_dir.join(KEPT), &member))
            .map_err(|error| io_error_text(&member, &error))?;
    }
    let notice = data_dir.join(NEXT_NOTICE);
    remove_file(&notice).map_err(|error| io_error_text(&notice, &error))?;
    lower_guard(data_dir)
}

/// Checks that the two names of etcd's folder are not both taken.
///
/// # Errors
/// They are, and only the operator can tell which folder is the right one.
pub fn refuse_two_folders(data_dir: &Path) -> Result<(), String> {
    let kept = data_dir.join(KEPT);
    if !is_present(data_dir) || kept.symlink_metadata().is_err() {
        return Ok(());
    }
    Err(format!(
        "data directory {} holds both {MEMBER}/ and {KEPT}, the name under which a conversion \
         keeps etcd's files; if {MEMBER}/ has the current data, move {} out of the directory",
        data_dir.display(),
        quoted(&kept)
    ))
}

fn raise_guard(data_dir: &Path) -> Result<(), String> {
    let guard = data_dir.join(GUARD);
    let raise = || {
        if !guard.is_dir() {
            // A killed process may have left its test file.
            remove_file(&guard)?;
            fs::create_dir(&guard)?;
        }
        sync(data_dir)
    };
    raise().map_err(|error| io_error_text(&guard, &error))
}

fn lower_guard(data_dir: &Path) -> Result<(), String> {
    let guard = data_dir.join(GUARD);
    let lower = || {
        sync(data_dir)?;
        if guard.is_dir() {
            fs::remove_dir(&guard)?;
        }
        sync(data_dir)
    };
    lower().map_err(|error| io_error_text(&guard, &error))
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
