//! The states that `identify` tells apart. `server/tests/` starts the server on them.

use std::fs;

use super::claim::DirectoryClaim;
use super::etcd::{Converted, WalPlace};
use super::*;
use crate::scratch::Scratch;

fn state(directory: &Scratch) -> Result<DirectoryState, String> {
    let mut notices = Vec::new();
    let state = identify(&directory.0, &[], &mut notices).map_err(String::from);
    assert!(notices.is_empty() || state == Ok(DirectoryState::Empty), "{notices:?}");
    state
}

/// Follows a directory from an interrupted first start to a store, then damages its marker.
#[test]
fn identifies_empty_own_newer_and_damaged_directories() {
    for folder in ["member/", ""] {
        let directory = Scratch::new("owners");
        let mark = |text: &str| directory.write(&format!("{folder}ringbolt"), text);
        assert_eq!(state(&directory), Ok(DirectoryState::Empty));
        mark("");
        assert_eq!(state(&directory), Ok(DirectoryState::Empty), "its disk was full");
        mark("ringbolt data 5\n");
        fs::create_dir_all(directory.0.join(format!("{folder}keyspaces/default"))).unwrap();
        assert_eq!(state(&directory), Ok(DirectoryState::Empty), "it was killed soon after");
        directory.write(&format!("{folder}keyspaces/default/mark"), "");
        for layout in 1..=7 {
            mark(&format!("ringbolt data {layout}\n"));
            assert_eq!(state(&directory), Ok(DirectoryState::Member));
        }
        // A damaged digit looks like a later layout, so the message must name the file.
        mark("ringbolt data 9\n");
        let later = format!("the file {folder}ringbolt says layout 9, which a later release");
        assert!(state(&directory).is_err_and(|error| error.contains(&later)));
        let marker = mark("junk");
        assert!(state(&directory).is_err_and(|error| error.contains("damaged")));
        fs::remove_file(marker).unwrap();
        assert_eq!(state(&directory), Ok(DirectoryState::Member), "it has lost its marker");
        directory.write("stranger", "");
        let mut notices = Vec::new();
        assert_eq!(identify(&directory.0, &[], &mut notices), Ok(DirectoryState::Member));
        assert_eq!(notices.len(), 1);
    }
}

/// Empty `member/` folders do not count, and neither does a marker without a store.
#[test]
fn an_etcd_directory_is_recognized_at_each_step_of_a_conversion() {
    let directory = Scratch::new("etcd");
    let path = &directory.0;
    fs::create_dir_all(path.join("member/snap")).unwrap();
    assert_eq!(state(&directory), Ok(DirectoryState::Empty));
    directory.write("member/snap/db", "second");
    for marker in ["", "ringbolt data 5\n", marker::UNFINISHED_TEXT] {
        directory.write(MARKER, marker);
        assert_eq!(state(&directory), Ok(DirectoryState::Etcd));
    }
    assert_eq!(teardown::clean_for_etcd(path, None), Ok(()));
    directory.write("member.etcd/snap/db", "first");
    directory.write("member.partial/ringbolt", marker::current_text());
    directory.write("member.partial/keyspaces/default/mark", "");
    directory.write("member.partial/keyspaces/default/set-aside-1/mark", "kept");
    let record = Converted::next(path, WalPlace::Inside);
    assert_eq!(record.write(&path.join(PARTIAL)), Ok(()));
    assert_eq!(state(&directory), Ok(DirectoryState::Etcd));
    assert_eq!(etcd::replace(path, &record.kept), Ok(()));
    assert_eq!(state(&directory), Ok(DirectoryState::Member));
    assert_eq!(Converted::read(&path.join(MEMBER)), Ok(record));

    assert_eq!(etcd::raise_guard(path), Ok(()));
    fs::rename(path.join(MEMBER), path.join(PARTIAL)).unwrap();
    assert_eq!(state(&directory), Ok(DirectoryState::Etcd), "between the two renames");
    assert_eq!(teardown::remove_leftovers(path, None), Ok(()));
    assert_eq!(Listing::of(path).unwrap().names, ["member", "member.etcd", "set-aside-1"]);
    for (file, text) in [
        ("member/snap/db", "second"),
        ("member.etcd/snap/db", "first"),
        ("set-aside-1/keyspaces/default/set-aside-1/mark", "kept"),
    ] {
        assert_eq!(fs::read_to_string(path.join(file)).unwrap(), text);
    }
}

/// A conversion to layout 5 was killed after it had replaced etcd's folder by its notice.
#[test]
fn an_interrupted_conversion_of_an_earlier_release_is_rolled_back() {
    let directory = Scratch::new("earlier-conversion");
    directory.write("member.etcd/snap/db", "");
    directory.write(MEMBER, "Ringbolt has converted this data directory. Keep it.");
    assert!(state(&directory).is_err_and(|error| error.contains("--undo --accept-loss")));
    directory.write(MARKER, marker::UNFINISHED_TEXT);
    directory.write("keyspaces/default/mark", "");
    assert_eq!(state(&directory), Ok(DirectoryState::Etcd));
    assert_eq!(teardown::clean_for_etcd(&directory.0, None), Ok(()));
    assert_eq!(Listing::of(&directory.0).unwrap().names, [MEMBER]);
    assert!(etcd::has_database(&directory.0));
}

/// Both `identify` and a claim reject a path that is a regular file or lies below one.
#[test]
fn a_file_is_refused_with_etcds_text() {
    let directory = Scratch::new("file");
    let path = directory.write("file", "");
    let refusal = identify(&path, &[], &mut Vec::new()).expect_err("it is a file");
    assert_eq!(refusal.kind.message(), "failed to list data directory");
    let cause = format!("readdirent {}: not a directory; see what", path.display());
    assert!(String::from(refusal.clone()).starts_with(&cause), "{refusal:?}");
    let refusal = DirectoryClaim::begin(&path.join("below"), DirectoryState::Empty).err().unwrap();
    assert!(
        String::from(refusal.clone()).starts_with("cannot access data directory: mkdir "),
        "{refusal:?}"
    );
}
