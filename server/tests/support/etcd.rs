//! Makes a data directory in etcd's format, with the writers of `convert --to-etcd`. The suite
//! `convert` checks those against etcd itself.

use std::fs;

use ringbolt_engine::etcd_files::export::DatabaseFile;
use ringbolt_engine::etcd_files::log::{FIRST_SEGMENT, NewLog};
use ringbolt_engine::etcd_files::v2_store::storage_version;
use ringbolt_proto::etcdserverpb::{MemberAddRequest, MemberAddResponse};
use ringbolt_proto::method::Name;
use ringbolt_server::disk::data_dir::offline;

use super::Harness;

/// Makes `data` the directory of a single etcd, in which "key" is "old".
pub fn single(harness: &Harness) {
    harness.start(&[]).put("key", "old");
    rewrite(harness);
}

/// As `single`, with a learner that never starts. Once converted, the member is in a mixed cluster
/// and has a quorum by itself.
pub fn with_learner(harness: &Harness) {
    let url = |socket| format!("unix://{}/{socket}", harness.path.display());
    let own = url("p.sock");
    let mut server = harness.start(&[
        &format!("--initial-advertise-peer-urls={own}"),
        &format!("--initial-cluster=default={own}"),
    ]);
    server.put("key", "old");
    let request = MemberAddRequest { peer_ur_ls: vec![url("learner.sock")], is_learner: true };
    let _: MemberAddResponse = server.call(Name::MemberAdd, &request);
    server.terminate();
    rewrite(harness);
}

fn rewrite(harness: &Harness) {
    let store = offline::read_store(&harness.path.join("data"), None).expect("a store");
    let state = &store.state;
    let log = NewLog::encode(store.identity, state, &[], store.hard_state).expect("no entries");
    let (mut database, mut bytes) = (DatabaseFile::new(state, storage_version(state)), Vec::new());
    let size = std::iter::repeat_with(|| database.measure_step(&state.mvcc)).flatten().next();
    let size = size.and_then(|size| usize::try_from(size).ok()).expect("a small database");
    while !database.read_step(&state.mvcc, size, &mut bytes) {}
    harness.shell("rm -rf data *.sock && mkdir -p data/member/snap data/member/wal");
    for (folder, name, bytes) in [
        ("snap", "db", bytes),
        ("snap", &log.snap_name, log.snap),
        ("wal", FIRST_SEGMENT, log.segment),
    ] {
        fs::write(harness.path.join("data/member").join(folder).join(name), bytes).expect("a file");
    }
}
