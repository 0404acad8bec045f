//! Identifies, creates and locks the data directory before any keyspace is opened in it.
//!
//! The marker file `ringbolt` identifies the directory as ours and gives its layout version:
//!
//! ```text
//! ringbolt data 5\n
//! ```
//! Each keyspace has a directory of its own below `keyspaces/`, with its own lock.
//!
//! | layout | contents |
//! |---|---|
//! | 1 | a single member; every WAL is in its keyspace's directory |
//! | 2 | the same, but some keyspace has a separate WAL directory (see `wal_dir`) |
//! | 3 | the WAL entries and checkpoints of a cluster member; WALs are in either place |
//! | 4 | the same, and entries and checkpoints may hold users and roles |
//! | 5 | the same, and a WAL may hold packed batches |
//!
//! All five open. Opening a keyspace writes the formats of layout 5, so `upgrade` comes first.

pub mod etcd;
mod limits;
pub mod offline;
pub mod pairing;
pub mod staging;
pub mod teardown;
pub mod unused;
pub mod wal_dir;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ringbolt_io::{error_text, is_disk_full, process};

use self::limits::LOCK_TIME_MAX;
use self::pairing::{Listing, PENDING, UNFINISHED};
use crate::config::keyspace::{self, DEFAULT_NAME};
use crate::config::notice::Notice;
use crate::config::resolve_path;
use crate::fatal::{FatalError, Step, io_error_text, next_step, quoted};
use crate::limits::MARKER_BYTES_MAX;
use crate::tls::SELF_SIGNED_FOLDER;

/// The name of the marker file. The running server also holds a lock on it.
pub const MARKER: &str = "ringbolt";
const MARKER_PREFIX: &str = "ringbolt data ";
/// The folder that holds the directories of the keyspaces.
pub const KEYSPACES: &str = "keyspaces";
/// The oldest layout.
const LAYOUT_FIRST: u32 = 1;
/// The oldest layout that allows separate WAL directories.
const LAYOUT_SEPARATE_WAL: u32 = 2;
/// The layout that this release writes.
const LAYOUT: u32 = 5;
/// The entries of a data directory that cause no warning.
const KNOWN: [&str; 6] =
    [MARKER, KEYSPACES, SELF_SIGNED_FOLDER, etcd::KEPT, "client.sock", "lost+found"];

/// The state of the data directory before startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryState {
    /// There is no store yet. An interrupted first start may have left the marker.
    Empty,
    /// A Ringbolt store exists.
    Member,
    /// etcd has a store here, which a start converts. An earlier attempt may have left files.
    Etcd,
}

impl DirectoryState {
    /// The value of etcd's log field `dir-type`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            DirectoryState::Empty => "empty",
            DirectoryState::Member | DirectoryState::Etcd => "member",
        }
    }
}

/// Determines the state of the directory without changing it. Each unknown entry adds a warning to
/// `notices`, except folders that contain one of the WAL directories `wals`.
///
/// # Errors
/// The directory cannot be listed, its marker is damaged or from a later release, or a start could
/// serve outdated data.
pub fn identify(
    path: &Path,
    wals: &[PathBuf],
    notices: &mut Vec<Notice>,
) -> Result<DirectoryState, FatalError> {
    let shown = path.display();
    let names = match process::list(path) {
        Ok(names) => names.unwrap_or_default(),
        Err(error) => {
            let error = format!("readdirent {}", io_error_text(path, &error));
            return Err(Step::ListDataDirectory.failed(error));
        }
    };
    let has = |name: &str| names.iter().any(|known| known == name);
    let is_etcds = etcd::is_present(path);
    let state = if staging::is_unfinished(path) && (is_etcds || etcd::is_kept(path)) {
        DirectoryState::Etcd
    } else {
        let own = has(MARKER).then(|| read_marker(path, has(KEYSPACES))).transpose()?;
        choose_store(path, own.unwrap_or(DirectoryState::Empty), is_etcds, notices)
            .map_err(|error| Step::DataDirectory.failed(error))?
    };
    let is_known = |name: &str| {
        let leads_to =
            |wal: &PathBuf| resolve_path(wal).starts_with(resolve_path(&path.join(name)));
        let is_converted = match state {
            DirectoryState::Etcd => [etcd::MEMBER, etcd::NEXT_NOTICE, etcd::GUARD].contains(&name),
            _ => name == etcd::MEMBER && !is_etcds,
        };
        KNOWN.contains(&name) || is_converted || wals.iter().any(leads_to)
    };
    for name in names.iter().filter(|name| !is_known(name)) {
        let fields =
            vec![("filename", name.as_str().into()), ("data-dir", shown.to_string().into())];
        notices.push(Notice::warn("found invalid file under data directory", fields));
    }
    Ok(state)
}

/// Decides between etcd's files and Ringbolt's, which are in the state `own`.
fn choose_store(
    path: &Path,
    own: DirectoryState,
    is_etcds: bool,
    notices: &mut Vec<Notice>,
) -> Result<DirectoryState, String> {
    let (shown, keyspaces) = (path.display(), Listing::below(&path.join(KEYSPACES)));
    let has_store = own == DirectoryState::Member || keyspaces.iter().any(Listing::is_keyspace);
    let modified = |file: PathBuf| file.metadata().and_then(|file| file.modified()).ok();
    let files = keyspaces.iter().flat_map(|it| it.names.iter().map(|name| it.path.join(name)));
    let is_marked = path.join(MARKER).metadata().is_ok_and(|marker| marker.len() > 0);
    if is_etcds && !has_store {
        Ok(DirectoryState::Etcd)
    } else if is_etcds
        && modified(path.join(etcd::MEMBER).join(etcd::DB)) > files.filter_map(modified).max()
    {
        let text = format!(
            "data directory {shown} holds a store of Ringbolt, and a newer one of etcd. To serve \
             Ringbolt's, move {} out of the directory; to convert etcd's, move everything else out",
            quoted(&path.join(etcd::MEMBER))
        );
        if etcd::is_kept(path) {
            return Err(text);
        }
        // Releases without the conversion start on such a directory, so this one has to.
        notices.push(Notice::warn("etcd's files are ignored", vec![("warning", text.into())]));
        Ok(own)
    } else if !has_store && !is_marked && etcd::is_kept(path) {
        Err(format!(
            "data directory {shown} was converted from etcd, but Ringbolt's files are missing; \
             restore them, or empty the directory, or go back to the data that etcd had with: \
             ringbolt convert --undo --accept-loss --data-dir {}",
            quoted(path)
        ))
    } else {
        Ok(own)
    }
}

/// Determines the state of a directory that has a marker.
fn read_marker(path: &Path, has_keyspaces: bool) -> Result<DirectoryState, FatalError> {
    let failed = |error: String| Step::DataDirectory.failed(error);
    let shown = path.display();
    let text = match process::read_text(&path.join(MARKER), MARKER_BYTES_MAX) {
        Ok(text) => text,
        // Invalid UTF-8 is reported below as a damaged marker.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => "binary data".to_owned(),
        Err(error) => {
            return Err(failed(io_error_text(&path.join(MARKER), &error)));
        }
    };
    match layout_of(&text) {
        None if text == staging::UNFINISHED_MARKER => Err(failed(format!(
            "data directory {shown}: a restore or an import into it did not finish; run that \
             command again"
        ))),
        // The folder is created before that layout is written.
        Some(LAYOUT_SEPARATE_WAL) if !has_keyspaces => Err(failed(format!(
            "data directory {shown}: the file {MARKER} says layout {LAYOUT_SEPARATE_WAL}, but \
             {KEYSPACES}/ is missing. Restore it from a copy, or start with another --data-dir; if \
             a later release wrote this directory, start that release"
        ))),
        // The bootstrap flags are validated on every start until a store exists.
        Some(LAYOUT_FIRST..=LAYOUT) => Ok(default_store(path)),
        // The first start failed before it wrote the marker's text, for example with ENOSPC.
        None if text.is_empty() && !has_keyspaces => Ok(DirectoryState::Empty),
        Some(later) if later > LAYOUT => Err(failed(format!(
            "data directory {shown}: the file {MARKER} says layout {later}, which a later release \
             wrote; this one knows up to {LAYOUT}. Start that release, or another \
             --data-dir. {}",
            repair_hint(path)
        ))),
        _ => Err(failed(format!(
            "data directory {shown}: the file {MARKER} is damaged (expected \
             \"{MARKER_PREFIX}{LAYOUT}\", found {text:?}). {}",
            repair_hint(path)
        ))),
    }
}

/// Whether the default keyspace has a store.
fn default_store(path: &Path) -> DirectoryState {
    let is_preliminary = |name: &String| [PENDING, UNFINISHED].contains(&name.as_str());
    match process::list(&keyspace::directory(path, DEFAULT_NAME)) {
        Ok(names) if names.iter().flatten().all(is_preliminary) => DirectoryState::Empty,
        // If the directory cannot be listed, the engine reports that when it opens the store.
        _ => DirectoryState::Member,
    }
}

/// Marks a data directory of layout 1 as layout 2. The caller holds its lock.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn allow_separate_wal(path: &Path) -> Result<(), FatalError> {
    let keyspaces = path.join(KEYSPACES);
    process::create_private_dir(&keyspaces)
        .map_err(|error| Step::DataDirectory.failed(io_error_text(&keyspaces, &error)))?;
    raise_layout(path, LAYOUT_SEPARATE_WAL)
}

/// Durably marks the data directory with this release's layout, which earlier releases refuse. The
/// caller holds its lock and has opened no keyspace yet.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn upgrade(path: &Path) -> Result<(), FatalError> {
    raise_layout(path, LAYOUT)
}

/// Overwrites the marker in place: a rename would drop its lock, and a truncation could leave it
/// empty after a crash.
fn raise_layout(path: &Path, to: u32) -> Result<(), FatalError> {
    let (marker, text) = (path.join(MARKER), marker_text(to));
    let change = || {
        if layout_of(&process::read_text(&marker, MARKER_BYTES_MAX)?) >= Some(to) {
            // A killed process may have written it without a sync.
            return fs::File::open(&marker)?.sync_all();
        }
        let mut file = fs::OpenOptions::new().write(true).open(&marker)?;
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)?;
        file.sync_all()
    };
    change().map_err(|error| Step::DataDirectory.failed(io_error_text(&marker, &error)))
}

fn marker_text(layout: u32) -> String {
    format!("{MARKER_PREFIX}{layout}\n")
}

fn layout_of(text: &str) -> Option<u32> {
    text.strip_prefix(MARKER_PREFIX)?.trim().parse().ok()
}

/// Explains how to rewrite a damaged marker. The marker is the only file without a checksum, so one
/// flipped bit can look like another layout. The text avoids characters that the JSON log escapes.
fn repair_hint(path: &Path) -> String {
    // The path is quoted below, because it may contain spaces.
    let marker = path.join(MARKER).display().to_string().replace('\'', r"'\''");
    format!(
        "If no later release ever ran here, only the file {MARKER} is damaged; write it anew with: \
         echo {MARKER_PREFIX}{LAYOUT} > '{marker}'"
    )
}

/// Creates the directory if needed, checks that it is writable, and writes the marker.
///
/// # Errors
/// The directory cannot be created or written. The message begins with etcd's text.
pub fn claim(path: &Path, state: DirectoryState) -> Result<(), String> {
    let failed = |what: &str, at: &Path, error: &io::Error| {
        let (next, at) = (next_step(error, at), at.display());
        format!("cannot access data directory: {what} {at}: {}; {next}", error_text(error))
    };
    process::create_private_dir(path).map_err(|error| failed("mkdir", path, &error))?;
    let touched = path.join(".touch");
    match process::check_writable(&touched) {
        // An existing store can start on a full disk, because it has reserved space.
        Err(error) if state == DirectoryState::Member && is_disk_full(&error) => {}
        tried => tried.map_err(|error| failed("open", &touched, &error))?,
    }
    let (marker, text) = (path.join(MARKER), marker_text(LAYOUT));
    // Do not rewrite an intact marker: a crash during the write could destroy it.
    let is_intact = |old: String| (LAYOUT_FIRST..=LAYOUT).any(|known| old == marker_text(known));
    let has_marker = process::read_text(&marker, MARKER_BYTES_MAX).is_ok_and(is_intact);
    if state == DirectoryState::Empty && !has_marker {
        process::write_text(&marker, &text).map_err(|error| failed("open", &marker, &error))?;
    }
    Ok(())
}

/// Locks the directory until this process exits. Otherwise two processes could create the same WAL,
/// each deleting the other's unfinished files.
///
/// # Errors
/// Another process still holds the lock after `LOCK_TIME_MAX`, or the marker cannot be opened.
pub fn lock(path: &Path) -> Result<(), String> {
    let marker = path.join(MARKER);
    match process::lock_until_exit(&marker, LOCK_TIME_MAX) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(format!(
            "data directory {} is in use by another process; stop that, or start with another \
             --data-dir",
            path.display()
        )),
        locked => locked.map_err(|error| format!("lock {}", io_error_text(&marker, &error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh(name: &str) -> std::path::PathBuf {
        std::env::temp_dir().join(format!("ringbolt-{name}-{}", std::process::id()))
    }

    fn put(path: &Path, text: &str) {
        process::write_text(path, text).expect("a temporary file");
    }

    /// Follows a directory from an interrupted first start to a store, then damages its marker.
    #[test]
    fn identifies_empty_own_newer_and_damaged_directories() {
        let path = fresh("owners");
        let mut notices = Vec::new();
        assert_eq!(identify(&path, &[], &mut notices), Ok(DirectoryState::Empty));
        assert_eq!(claim(&path, DirectoryState::Empty), Ok(()));
        put(&path.join(MARKER), "");
        assert_eq!(
            identify(&path, &[], &mut notices),
            Ok(DirectoryState::Empty),
            "its disk was full"
        );
        assert_eq!(claim(&path, DirectoryState::Empty), Ok(()));
        assert_eq!(
            identify(&path, &[], &mut notices),
            Ok(DirectoryState::Empty),
            "its port was busy"
        );
        let store = keyspace::directory(&path, DEFAULT_NAME);
        process::create_private_dir(&store).expect("a temporary directory");
        assert_eq!(
            identify(&path, &[], &mut notices),
            Ok(DirectoryState::Empty),
            "it was killed soon after"
        );
        put(&store.join("mark"), "");
        assert_eq!(identify(&path, &[], &mut notices), Ok(DirectoryState::Member));
        assert_eq!(claim(&path, DirectoryState::Member), Ok(()));
        assert!(notices.is_empty());
        put(&path.join("stranger"), "");
        assert_eq!(identify(&path, &[], &mut notices), Ok(DirectoryState::Member));
        assert_eq!(notices.len(), 1);
        for layout in LAYOUT_FIRST..=LAYOUT {
            put(&path.join(MARKER), &marker_text(layout));
            assert_eq!(identify(&path, &[], &mut notices), Ok(DirectoryState::Member));
        }
        put(&path.join(MARKER), "ringbolt data 6\n");
        let refusal = identify(&path, &[], &mut notices).expect_err("a later layout");
        assert!(refusal.error.contains("a later release"), "{refusal:?}");
        // One flipped bit turns layout 3 into 7, so the message must name the file.
        put(&path.join(MARKER), "ringbolt data 7\n");
        let refusal = identify(&path, &[], &mut notices).expect_err("a damaged layout");
        assert!(refusal.error.contains("the file ringbolt says layout 7"), "{refusal:?}");
        put(&path.join(MARKER), "junk");
        let refusal = identify(&path, &[], &mut notices).expect_err("a damaged marker");
        assert!(refusal.error.contains("damaged"), "{refusal:?}");
    }

    /// Empty `member/` folders do not count, and neither does a marker without a store.
    #[test]
    fn an_etcd_directory_is_recognized_at_each_step_of_a_conversion() {
        let path = fresh("etcd");
        let state = || {
            let mut notices = Vec::new();
            let state = identify(&path, &[], &mut notices).map_err(|refusal| refusal.error);
            assert!(notices.is_empty(), "{notices:?}");
            state
        };
        process::create_private_dir(&path.join("member/snap")).expect("a temporary directory");
        assert_eq!(state(), Ok(DirectoryState::Empty));
        put(&path.join("member/snap/db"), "");
        assert_eq!(state(), Ok(DirectoryState::Etcd));
        for marker in ["", &marker_text(LAYOUT), staging::UNFINISHED_MARKER] {
            put(&path.join(MARKER), marker);
            assert_eq!(state(), Ok(DirectoryState::Etcd));
        }
        let store = keyspace::directory(&path, DEFAULT_NAME);
        process::create_private_dir(&store).expect("a temporary directory");
        put(&store.join("mark"), "");
        assert_eq!(etcd::set_aside(&path), Ok(()));
        assert_eq!(state(), Ok(DirectoryState::Etcd));
        put(&path.join(MARKER), &marker_text(LAYOUT));
        assert_eq!(state(), Ok(DirectoryState::Member));
        fs::remove_dir_all(path.join(KEYSPACES)).expect("a temporary directory");
        fs::remove_file(path.join(MARKER)).expect("a temporary file");
        assert!(state().is_err_and(|error| error.contains("--undo --accept-loss")));
        assert_eq!(etcd::put_back(&path), Ok(()));
        assert_eq!(process::list(&path).ok().flatten(), Some(vec!["member".to_owned()]));
    }

    /// Both `identify` and `claim` reject a path that is a regular file or lies below one.
    #[test]
    fn a_file_is_refused_with_etcds_text() {
        let path = fresh("file");
        put(&path, "");
        let refusal = identify(&path, &[], &mut Vec::new()).expect_err("it is a file");
        assert_eq!(refusal.step.message(), "failed to list data directory");
        let cause = format!("readdirent {}: not a directory; see what", path.display());
        assert!(refusal.error.starts_with(&cause), "{refusal:?}");
        let error = claim(&path.join("below"), DirectoryState::Empty).expect_err("no directory");
        assert!(error.starts_with("cannot access data directory: mkdir "), "{error}");
    }
}
