//! Directories that another process is changing during a start.

use std::fs::{self, File};
use std::thread::sleep;
use std::time::Duration;

use ringbolt_test_support::skip;

use super::reference::assert_refused;
use super::{assert_serves, with_etcd};
use crate::support::Harness;

/// The error of a start that is stopped at its first lock on `path`, while `change` runs.
fn overtake(harness: &mut Harness, path: &str, change: &str) -> String {
    let holder = File::open(harness.path.join(path)).expect("a file");
    holder.lock().expect("no server runs");
    let strace = "strace -D -f -qq -otrace -etrace=flock -einject=flock:signal=STOP:when=1 -P";
    harness.wrapper = strace.split(' ').map(str::to_owned).collect();
    harness.wrapper.push(harness.path.join(path).display().to_string());
    let mut server = harness.spawn(&[]);
    harness.wrapper.clear();
    let is_stopped = |_| {
        sleep(Duration::from_millis(10));
        fs::read_to_string(harness.path.join("trace")).is_ok_and(|it| it.contains("stopped by"))
    };
    assert!((0..6000).any(is_stopped), "the start takes no lock on {path}");
    harness.shell(change);
    holder.unlock().expect("it is locked");
    server.signal(rustix::process::Signal::CONT);
    server.failure().expect("a refusal")["error"].as_str().expect("a text").to_owned()
}

#[test]
fn a_store_that_goes_back_to_etcd_during_the_start() {
    if skip::lacks_strace() {
        return;
    }
    let mut harness = with_etcd("undone-meanwhile", "true");
    assert_serves(&harness, &[]);
    let undo = "mv data/member undone && mv undone/member.etcd data/member";
    let error = overtake(&mut harness, "data/member/ringbolt", undo);
    assert!(error.ends_with("changed during the start; start again"), "{error}");
    assert_serves(&harness, &[]);
}

/// A restore has moved `member/` away, and `etcdutl` is about to write into the directory.
#[test]
fn a_store_that_is_moved_away_during_the_start() {
    if skip::lacks_strace() {
        return;
    }
    let mut harness = super::with_data("moved-meanwhile", &[]);
    let error = overtake(&mut harness, "data/member/ringbolt", "mv data/member away");
    assert!(error.ends_with("changed during the start; start again"), "{error}");
    harness.shell("rmdir data");
}

/// Another process converts the directory during this start. Its file `snap` then keeps this start
/// from opening etcd's database, and must stay there.
#[test]
fn a_store_that_is_converted_during_the_start() {
    if skip::lacks_strace() {
        return;
    }
    let mut harness = with_etcd("converted-meanwhile", "cp -a data other");
    assert_serves(&harness, &["--data-dir=other"]);
    let convert = "mv data/member data/member.etcd && mv other/member data";
    let error = overtake(&mut harness, "data/member/snap/db", convert);
    assert!(error.contains("has just converted data; unless it serves, start again"), "{error}");
    assert_serves(&harness, &[]);
}

#[test]
fn a_store_that_an_undo_is_still_removing() {
    let harness = with_etcd("being-undone", "mkdir data/member.partial");
    let undo = File::create(harness.path.join("data/member.partial/ringbolt")).unwrap();
    undo.lock().unwrap();
    assert_refused(&harness, &[], "in use by another process; stop that first");
    undo.unlock().unwrap();
    assert_serves(&harness, &[]);
}
