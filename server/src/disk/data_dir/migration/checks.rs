//! Recognizes a store of layouts 1 to 5, and refuses one that is not the store to serve or cannot
//! be moved. Changes nothing.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::{has_moved_in, leftovers, locate};
use crate::disk::data_dir::marker::{self, MARKER};
use crate::disk::data_dir::pairing::Listing;
use crate::disk::data_dir::{
    DirectoryState, KEYSPACES, MEMBER, etcd, has_own_member, kept, nearby,
};
use crate::process::fatal::{io_error_text, quoted};

/// The oldest layout that allows separate WAL directories.
const LAYOUT_SEPARATE_WAL: u32 = 2;
/// The newest layout whose marker is directly in the data directory.
const LAYOUT_LAST_OUTSIDE: u32 = 5;

/// The state of `data_dir`, or `None` if the files outside `member/` do not decide it.
pub fn state(data_dir: &Path) -> Result<Option<DirectoryState>, String> {
    let read_marker = || marker::read(data_dir, data_dir, LAYOUT_LAST_OUTSIDE);
    let found = locate(data_dir);
    if found.must_move {
        let state = read_marker()?;
        if found.has_old_store {
            return check(data_dir).map(|()| Some(state));
        }
    } else if leftovers::are_of_restore(data_dir) && !has_own_member(data_dir) {
        return read_marker().map(Some);
    }
    Ok(None)
}

/// Whether `keyspaces/` was always created before a marker of `layout` was written, so that a
/// missing folder has been lost.
pub fn requires_keyspaces(layout: u32) -> bool {
    layout == LAYOUT_SEPARATE_WAL
}

/// Whether `path` looks like a data directory of layouts 1 to 5.
pub fn is_old_data_dir(path: &Path) -> bool {
    path.join(MARKER).is_file() && nearby::has_keyspace(path) && !nearby::is_member_folder(path)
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
