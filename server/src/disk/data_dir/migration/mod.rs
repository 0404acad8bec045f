//! Moves a store of layouts 1 to 5 into `member/`.
//!
//! Those layouts have the store directly in the data directory. Scripts for etcd reset or restore a
//! member by deleting or swapping `member/`, which works only if the whole store is in there.
//!
//! ```text
//! member/ with the file snap ─► marker: layout 8 ─► rename keyspaces/ ─► rename the marker
//! ```
//! - MG1 No file of a keyspace is read or written: one rename moves them all.
//! - MG2 Only the first step needs disk space. Earlier releases refuse from the second step on.
//! - MG3 The next start continues after any step. Each step is durable before the next begins.
//! - MG4 While a plain file `member` is being replaced by the folder, `etcd::GUARD` keeps etcd from
//!   starting.
//!
//! `server/tests/member_folder.rs` tests each state, and `server/tests/power_cut/fixtures.rs`
//! kills real starts.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringbolt_io::process;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::marker::{self, MARKER};
use super::pairing::Listing;
use super::{DirectoryState, KEYSPACES, MEMBER, etcd, files, has_own_member, kept, nearby};
use crate::config::Config;
use crate::log;
use crate::process::fatal::{io_error_text, quoted};

/// Whether `data_dir` has a marker or a store outside `member/`, and not one of an interrupted
/// restore or conversion.
#[must_use]
pub fn is_needed(data_dir: &Path) -> bool {
    (data_dir.join(MARKER).exists() && !marker::is_unfinished(data_dir)) || has_store(data_dir)
}

/// Whether `keyspaces/` directly in `data_dir` holds data.
pub(super) fn has_store(data_dir: &Path) -> bool {
    let has_data = marker::default_store(data_dir) == DirectoryState::Member
        || Listing::below(&data_dir.join(KEYSPACES)).iter().any(Listing::is_keyspace);
    has_data && !marker::is_unfinished(data_dir)
}

/// `config` with the paths that its keyspaces have until the migration.
pub(super) fn config_before(config: &Config) -> Config {
    let (mut before, data_dir) = (config.clone(), &config.data_dir);
    if !is_needed(data_dir) || !data_dir.join(KEYSPACES).exists() || has_moved_in(data_dir) {
        return before;
    }
    let inner = data_dir.join(MEMBER).join(KEYSPACES);
    let keyspaces = before.keyspaces.iter_mut();
    let paths = keyspaces.flat_map(|it| it.wal_dir.iter_mut().chain([&mut it.directory]));
    for path in paths.chain(&mut before.wal_dir) {
        if let Ok(rest) = path.strip_prefix(&inner) {
            *path = data_dir.join(KEYSPACES).components().chain(rest.components()).collect();
        }
    }
    before
}

/// Whether `member/` has a marker or keyspaces.
fn has_moved_in(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    member.join(MARKER).exists()
        || Listing::of(&member.join(KEYSPACES)).is_ok_and(|inner| !inner.names.is_empty())
}

/// Checks that the store in `data_dir` is the one to serve, and that it can be moved.
pub(super) fn check(data_dir: &Path) -> Result<(), String> {
    let (shown, member) = (data_dir.display(), data_dir.join(MEMBER));
    let keyspaces = data_dir.join(KEYSPACES);
    if etcd::is_kept_out(data_dir) {
        nearby::check_not_inside(data_dir)?;
    }
    if has_moved_in(data_dir) || (etcd::has_data(data_dir) && is_member_newer(data_dir)) {
        let aside = quoted(&data_dir.join(kept::next_aside(data_dir)));
        let outer = [data_dir.join(MARKER), keyspaces].into_iter().filter(|path| path.exists());
        return Err(format!(
            "data directory {shown} holds two stores, in {MEMBER}/ and in {KEYSPACES}/. To serve \
             the second, move {} out of the directory; serve the first with: mkdir {aside} && mv \
             {} {aside}",
            quoted(&member),
            outer.map(|path| quoted(&path)).collect::<Vec<_>>().join(" ")
        ));
    }
    let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
    if is_mount_point(&member) || (member.is_dir() && device(&member) != device(data_dir)) {
        return Err(format!(
            "the store of data directory {shown} has to move into {}, which is another file \
             system; unmount or remove that folder, or move {MARKER} and {KEYSPACES}/ into it",
            member.display()
        ));
    }
    let below = Listing::below(&keyspaces).into_iter().map(|keyspace| keyspace.path);
    let below = below.filter(|_| !keyspaces.is_symlink());
    below.chain([keyspaces.clone()]).try_for_each(|path| check_movable(&path))
}

/// Refuses to move a relative link, which would break, or a mount point, which would be back at its
/// old path after a reboot.
fn check_movable(path: &Path) -> Result<(), String> {
    let refusal =
        |what| Err(format!("{} has to move into {MEMBER}/, but is {what}", path.display()));
    if is_mount_point(path) {
        return refusal(
            "a mount point; mount its file system outside the data directory, and replace the \
             empty folder by a symbolic link to that absolute path"
                .to_owned(),
        );
    }
    match fs::read_link(path) {
        Ok(target) if target.is_relative() => {
            let target = path.canonicalize().map_err(|error| io_error_text(path, &error))?;
            let (target, path) = (quoted(&target), quoted(path));
            refusal(format!("a relative link; make it absolute with: ln -sfn {target} {path}"))
        }
        _ => Ok(()),
    }
}

fn is_mount_point(path: &Path) -> bool {
    let found = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Whether etcd's folder was written or put there after the store last changed. Otherwise an
/// earlier release has served the store beside it.
fn is_member_newer(data_dir: &Path) -> bool {
    let (member, keyspaces) = (data_dir.join(MEMBER), Listing::below(&data_dir.join(KEYSPACES)));
    let own = keyspaces.iter().flat_map(|it| it.names.iter().map(|name| it.path.join(name)));
    let own: Vec<PathBuf> = own.chain([data_dir.join(MARKER)]).collect();
    let is_newer = |path: &Path, time: fn(Metadata) -> (i64, i64)| {
        let of = |path: &Path| path.symlink_metadata().ok().map(time);
        of(path) > own.iter().filter_map(|path| of(path)).max()
    };
    is_newer(&member.join(etcd::DB), |it| (it.mtime(), it.mtime_nsec()))
        || is_newer(&member, |it| (it.ctime(), it.ctime_nsec()))
}

/// Migrates `data_dir`, or continues to. The caller holds the lock of its marker, which then is
/// that of `member/`, and has called `files::sync_inherited`.
///
/// # Errors
/// As `check`, or an I/O error, formatted with advice for the operator.
pub fn run(data_dir: &Path) -> Result<(), String> {
    let (member, outer) = (data_dir.join(MEMBER), data_dir.join(MARKER));
    if has_store(data_dir) {
        check(data_dir)?;
    } else if member.join(MARKER).exists() {
        // The outer marker has no store, and one was put into `member/` since. Only that marker
        // needs to go.
        return files::remove_file(&outer).and_then(|()| files::sync_directory(data_dir));
    }
    make_member(data_dir)?;
    files::with_room(data_dir, &outer, || marker::write(&outer, &marker::current_text()))?;
    if data_dir.join(KEYSPACES).exists() && !has_moved_in(data_dir) {
        files::rename(&data_dir.join(KEYSPACES), &member.join(KEYSPACES))?;
    }
    files::rename(&outer, &member.join(MARKER))?;
    log::info("moved the store into member/", vec![("data-dir", quoted(data_dir).into())]);
    Ok(())
}

/// Makes `member` a folder that etcd refuses (MG4).
pub(super) fn make_member(data_dir: &Path) -> Result<(), String> {
    let member = data_dir.join(MEMBER);
    let is_converted = etcd::is_notice(&member);
    if member.is_file() || (etcd::has_data(data_dir) && !has_own_member(data_dir)) {
        etcd::raise_guard(data_dir)?;
        if is_converted {
            files::remove_file(&member)?;
        } else {
            let aside = data_dir.join(kept::next_aside(data_dir));
            files::rename(&member, &aside)?;
            // Log the folder's final path: the start goes on to move it into the new `member/`.
            let inside = member.join(aside.file_name().unwrap_or_default());
            let fields = vec![("moved-to", quoted(&inside).into())];
            log::warn("member is not part of this store, and was set aside", fields);
        }
    }
    files::with_room(data_dir, &member, || process::create_private_dir(&member))?;
    etcd::keep_out(data_dir, &member)?;
    if is_converted {
        let record = member.join(etcd::CONVERTED);
        files::with_room(data_dir, &record, || process::write_text(&record, ""))?;
    }
    etcd::lower_guard(data_dir)
}
