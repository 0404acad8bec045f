//! Files that may not be opened, and system calls that fail until the disk is repaired.

use ringbolt_test_support::skip;
use rustix::process::geteuid;

use super::reference::refusal;
use super::{FLATTEN, SEGMENT, WAL, assert_serves, move_away, with_data, with_etcd};
use crate::support::Harness;
use crate::support::refusal::after;
use crate::support::site::DEFAULT;

/// The error of a start under `wrapper`, if it is refused.
fn start_under(harness: &mut Harness, wrapper: &str, flags: &[&str]) -> Option<String> {
    harness.wrapper = wrapper.split_whitespace().map(str::to_owned).collect();
    let failure = harness.spawn(flags).failure();
    harness.wrapper.clear();
    failure.map(|line| line["error"].as_str().expect("a text").to_owned())
}

/// Takes all permissions from each path in turn. The advice must not be that for damaged files.
fn deny_each(mut harness: Harness, flags: &[&str], paths: &[&str]) {
    let user = if geteuid().is_root() { "setpriv --bounding-set=-all --inh-caps=-all" } else { "" };
    if !user.is_empty() && skip::cannot_run(&format!("{user} true")) {
        return;
    }
    for path in paths {
        harness.shell(&format!("chmod 0 {path}"));
        let error = start_under(&mut harness, user, flags).unwrap_or_default();
        harness.shell(&format!("chmod 700 {path}"));
        let advice = ["check the permissions with", "give its files to this user"];
        assert!(advice.iter().any(|step| error.contains(step)), "{path}: {error}");
    }
    assert_serves(&harness, flags);
}

#[test]
fn permissions_of_a_store() {
    let harness = with_etcd("denied", "mv data/member/wal wal");
    assert_serves(&harness, &[WAL]);
    let inner = ["wal-dir", "*.checkpoint"].map(|name| format!("{DEFAULT}/{name}"));
    let mut paths = vec!["data", "data/member", "data/member/ringbolt", "data/member/keyspaces"];
    paths.extend([DEFAULT, "wal", "wal/default", "wal/default/mark", "wal/default/*.wal"]);
    paths.extend(inner.iter().map(String::as_str));
    deny_each(harness, &[WAL], &paths);
}

#[test]
fn permissions_of_etcds_files() {
    let paths = ["data/member", "data/member/snap", "data/member/snap/db", "data/member/wal"];
    deny_each(with_etcd("denied-etcd", "true"), &[], &[&paths[..], &[SEGMENT]].concat());
}

#[test]
fn a_file_in_the_place_of_a_folder() {
    for path in ["data", "wal", "wal/default"] {
        let harness = Harness::new("not-a-folder");
        harness.shell(&format!("mkdir -p $(dirname {path}) && touch {path}"));
        let error = refusal(&harness, &[WAL], "move it, or choose another path");
        harness.shell(&format!("ls {} | grep -x $(basename {path})", after(&error, "ls -la")));
        move_away(&harness, path);
        harness.start(&[WAL]).put("key", "old");
        assert_serves(&harness, &[WAL]);
    }
}

/// Starts the server repeatedly while the system calls whose names begin with `call` fail: first
/// all of them, then all from each thread's second on, and so on until the start succeeds. With
/// `path`, only the calls on that file fail.
fn fail_each(harness: &mut Harness, call: &str, path: Option<&str>) {
    let only = path.map(|path| format!("-P{}", harness.path.join(path).display()));
    let (only, mut first) = (only.unwrap_or_default(), 1);
    harness.shell("mv data before");
    loop {
        harness.shell("cp -a before data");
        let strace = format!(
            "strace -D -f -qq -o/dev/null {only} -etrace=/^{call} \
             -einject=/^{call}:error=EIO:when={first}+"
        );
        let error = start_under(harness, &strace, &["--io-engine=epoll"]);
        if let Some(error) = &error {
            let is_mended_first = error.contains("; check ") && error.contains("then start again");
            assert!(is_mended_first && !error.contains("from a copy"), "{call} {first}: {error}");
            if let Some((_, undo)) = error.split_once("Before etcd starts here, run: ") {
                // The undo may append a higher term to etcd's WAL.
                harness.shell(&format!("{undo} && diff -r -x '*.wal' before data"));
                harness.shell("set before/member/wal/* && cmp -n $(wc -c <$1) $1 data/${1#*/}");
            }
        }
        assert_serves(harness, &[]);
        harness.shell("rm -r data");
        if error.is_none() {
            break;
        }
        first += 1;
    }
    assert!(first > 1, "no {call} has failed a start");
    harness.shell("mv before data");
}

#[test]
fn a_disk_that_fails_during_a_migration() {
    if skip::lacks_strace() {
        return;
    }
    let mut harness = with_data("failing", &[]);
    harness.shell(FLATTEN);
    for call in ["rename", "fsync", "pwrite"] {
        fail_each(&mut harness, call, None);
    }
}

#[test]
fn a_disk_that_fails_during_a_conversion() {
    if skip::lacks_strace() {
        return;
    }
    let mut harness = with_etcd("failing-etcd", "true");
    for call in ["rename", "fsync"] {
        fail_each(&mut harness, call, None);
    }
}

#[test]
fn files_of_etcd_that_cannot_be_read() {
    if skip::lacks_strace() {
        return;
    }
    let mut harness = with_etcd("unreadable-etcd", "true");
    for path in ["data/member/snap/db", SEGMENT] {
        fail_each(&mut harness, "pread", Some(path));
    }
}
