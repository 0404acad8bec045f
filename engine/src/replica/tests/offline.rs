//! Stores that are written, and read, while no replica runs.

use std::path::PathBuf;

use super::harness::{Harness, config, put, put_revision, value};
use crate::replica::{Identity, Mode, Replica};
use crate::state::{Command, ForeignState, Member, Members};
use crate::store::{NewStore, OfflineStore, StorePaths};
use crate::types::{ClusterId, MemberId, RaftIndex, Revision, Term};
use crate::wal::{Entry, HardState};

pub(super) fn paths() -> StorePaths {
    StorePaths { directory: PathBuf::from("/data"), wal: None }
}

/// The store of `member`, converted from an etcd whose Raft log is `log`. The log starts at index
/// 11, and each entry comes with its term. The first `applied` entries have been applied.
pub(super) fn converted(
    members: &Members,
    member: u64,
    log: &[(u64, Command)],
    applied: usize,
) -> NewStore {
    let (members, term) = (members.clone(), Term(2));
    let foreign = ForeignState { members, applied: RaftIndex(10), term, ..ForeignState::default() };
    let (mut state, mut entries) = (foreign.into_state().unwrap().0, Vec::new());
    for (at, (term, command)) in log.iter().enumerate() {
        let (index, term) = (RaftIndex(11 + at as u64), Term(*term));
        if at < applied {
            state.apply(index, term, command).unwrap();
        } else {
            entries.push(Entry { index, term, kind: 0, data: command.encode() });
        }
    }
    let identity = Identity { cluster_id: ClusterId(0xc1), member_id: MemberId(member) };
    NewStore { identity, state, hard_state: HardState::default(), entries }
}

fn sole_member() -> Members {
    Members::of([Member::new(MemberId(7), vec!["http://localhost:2380".into()])])
}

/// The member keeps its ids and its revisions, and commits the entries that it has inherited.
#[test]
fn a_written_store_starts_and_is_read_back() {
    let mut harness = Harness::new(1);
    let log = [(2, put("a", "1")), (3, Command::placeholder()), (3, put("b", "2"))];
    let store = converted(&sole_member(), 7, &log, 1);
    let identity = store.identity;
    harness.run(|io| async move { store.write(&io, &paths(), |_| ()).await.unwrap() });
    let hash = harness.run(move |io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.unwrap();
        assert_eq!(replica.identity(), identity);
        assert_eq!(value(&replica, "b").as_deref(), Some("2"));
        assert_eq!(put_revision(&replica.propose(put("c", "3")).await), Revision(4));
        replica.state().rolling_hash()
    });
    let read = harness.run(|io| async move { OfflineStore::read(&io, &paths()).await.unwrap() });
    assert_eq!((read.state.mvcc.revision(), read.state.rolling_hash()), (Revision(4), hash));
    assert!(read.checkpoint == RaftIndex(11) && !read.may_have_lost);
}

/// A store that no start would accept is refused before any file is written.
#[test]
fn an_invalid_store_is_not_written() {
    let falling_terms = [(3, put("a", "1")), (2, put("b", "2"))];
    for (member, log, cause) in [(8, &[][..], "does not include"), (7, &falling_terms, "order")] {
        let store = converted(&sole_member(), member, log, 0);
        let (error, files) = Harness::new(1).run(|io| async move {
            let error = store.write(&io, &paths(), |_| ()).await.unwrap_err();
            (error, io.disk().read_dir(&paths().directory).await.unwrap())
        });
        assert!(error.contains(cause) && files.is_empty(), "{error}, {files:?}");
    }
}
