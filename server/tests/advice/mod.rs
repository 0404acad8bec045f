//! The steps in the refusals of a start work: each test causes a refusal on the built binary, does
//! what it says, and ends with a member that serves the right data. The other modules do the
//! same for the refusals that they are about, and the suite `convert` for steps that need etcd.

mod directories;
mod etcd_files;
mod formats;
mod io_errors;
mod mounts;
mod races;
mod reference;
mod rows;
mod started;

use crate::support::stores::{FLATTEN, with_data};
use crate::support::{Harness, etcd};

const SEGMENT: &str = "data/member/wal/0000000000000000-0000000000000000.wal";
const WAL: &str = "--wal-dir=wal";

fn with_etcd(name: &str, change: &str) -> Harness {
    let harness = Harness::new(name);
    etcd::single(&harness);
    harness.shell(change);
    harness
}

fn assert_serves(harness: &Harness, flags: &[&str]) {
    assert!(harness.start(flags).holds("key", "old"), "{flags:?}");
}

fn move_away(harness: &Harness, paths: &str) {
    harness.shell(&format!("mv {paths} $(mktemp -d -p .)"));
}
