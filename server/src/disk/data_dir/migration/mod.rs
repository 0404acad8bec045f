//! Reads the layouts before 8, and brings a data directory to layout 8.
//!
//! | layout | contents |
//! |---|---|
//! | 1 | a single member; every WAL is in its keyspace's directory |
//! | 2 | the same, but some keyspace has a separate WAL directory (see `wal_dir`) |
//! | 3 | the WAL entries and checkpoints of a cluster member; WALs are in either place |
//! | 4 | the same, and entries and checkpoints may hold users and roles |
//! | 5 | the same, and a WAL may hold packed batches |
//! | 6 | the same, but the marker and `keyspaces/` are in `member/` |
//! | 7 | the same, and entries and checkpoints may hold patches |
//! | 8 | the same, and entries, checkpoints and the file `members` may be of a mixed cluster |
//!
//! A later layout can hold all that an earlier one can, so layouts 6 and 7 only get a new marker.
//! Layouts 1 to 5 have the store directly in the data directory, and it has to move: scripts for
//! etcd reset or restore a member by deleting or swapping `member/`, which works only if the whole
//! store is in there. The releases that wrote those layouts refuse a `member/` that has no marker
//! beside it, because they take it for a folder of etcd that they cannot read.
//!
//! `locate` finds a store of any layout without changing it, and `run` moves it:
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
//! The other modules decide what must be known before that move, or without it:
//! - `checks` tells whether an old store is the one to serve, and whether it can move.
//! - `leftovers` removes what an interrupted command of layout 5 has left.
//! - `notice` knows the plain file `member` of a conversion to layout 5.
//! - `paths` translates between the old and the new paths of the keyspaces.
//!
//! `server/tests/member_folder.rs` tests each state, and `server/tests/power_cut/fixtures.rs`
//! kills real starts.

pub(super) mod checks;
pub mod leftovers;
pub mod notice;
pub mod paths;

use std::path::{Path, PathBuf};

use super::marker::{self, MARKER};
use super::pairing::Listing;
use super::{DirectoryState, KEYSPACES, MEMBER, files};
use crate::log;
use crate::process::fatal::quoted;

/// The entries that layouts 1 to 5 have directly in the data directory, besides `member`.
pub(super) const OLD_NAMES: [&str; 3] = [MARKER, KEYSPACES, notice::NEXT];

/// Where the store of a data directory is, or where a new one belongs.
pub struct Location {
    /// The marker.
    pub marker: PathBuf,
    /// The folder with the directories of the keyspaces.
    pub keyspaces: PathBuf,
    /// Whether `keyspaces/` directly in the data directory holds data.
    pub has_old_store: bool,
    /// Whether there is a store or a marker outside `member/`, which `run` moves. Those of an
    /// interrupted restore or conversion do not count.
    pub must_move: bool,
}

/// Finds the store in `data_dir`, whatever its layout. Changes nothing.
#[must_use]
pub fn locate(data_dir: &Path) -> Location {
    let (member, outer) = (data_dir.join(MEMBER), data_dir.join(MARKER));
    let has_data = marker::default_store(data_dir) == DirectoryState::Member
        || Listing::below(&data_dir.join(KEYSPACES)).iter().any(Listing::is_keyspace);
    let must_move = (outer.exists() || has_data) && !leftovers::exist(data_dir);
    let (inner, has_old_store) = (member.join(MARKER), must_move && has_data);
    Location {
        marker: if must_move && !inner.exists() { outer } else { inner },
        keyspaces: if has_old_store { data_dir } else { &member }.join(KEYSPACES),
        has_old_store,
        must_move,
    }
}

/// Moves a store of layouts 1 to 5 into `member/`, or continues to. Does nothing if there is none.
/// The caller holds the lock of its marker, which then is that of `member/`, and has called
/// `files::sync_inherited`.
///
/// # Errors
/// The store cannot be moved, or an I/O error, formatted with advice for the operator.
pub fn run(data_dir: &Path) -> Result<(), String> {
    let found = locate(data_dir);
    if !found.must_move {
        return Ok(());
    }
    let (member, outer) = (data_dir.join(MEMBER), data_dir.join(MARKER));
    if found.has_old_store {
        checks::check(data_dir)?;
    } else if member.join(MARKER).exists() {
        // The outer marker has no store, and one was put into `member/` since. Only that marker
        // needs to go.
        return files::remove_file(&outer).and_then(|()| files::sync_directory(data_dir));
    }
    notice::make_member(data_dir)?;
    files::with_room(data_dir, &outer, || marker::write(&outer, &marker::current_text()))?;
    if data_dir.join(KEYSPACES).exists() && !has_moved_in(data_dir) {
        files::rename(&data_dir.join(KEYSPACES), &member.join(KEYSPACES))?;
    }
    files::rename(&outer, &member.join(MARKER))?;
    log::info("moved the store into member/", vec![("data-dir", quoted(data_dir).into())]);
    Ok(())
}

/// Whether `member/` has a marker or keyspaces.
fn has_moved_in(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    member.join(MARKER).exists()
        || Listing::of(&member.join(KEYSPACES)).is_ok_and(|inner| !inner.names.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Scratch;

    #[test]
    fn a_store_is_located_before_during_and_after_its_move() {
        let directory = Scratch::new("locate");
        let path = &directory.0;
        let check = |marker: &str, keyspaces: &str, must_move: bool| {
            let found = locate(path);
            let expected = (path.join(marker), path.join(keyspaces), must_move);
            assert_eq!((found.marker, found.keyspaces, found.must_move), expected);
        };
        check("member/ringbolt", "member/keyspaces", false);
        directory.write("keyspaces/default/mark", "");
        directory.write(MARKER, marker::UNFINISHED_TEXT);
        check("member/ringbolt", "member/keyspaces", false);
        directory.write(MARKER, "ringbolt data 5\n");
        check("ringbolt", "keyspaces", true);
        assert_eq!(notice::make_member(path), Ok(()));
        assert_eq!(files::rename(&path.join(KEYSPACES), &path.join("member/keyspaces")), Ok(()));
        check("ringbolt", "member/keyspaces", true);
        assert_eq!(run(path), Ok(()));
        check("member/ringbolt", "member/keyspaces", false);
    }
}
