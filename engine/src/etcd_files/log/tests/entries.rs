//! Which entries count, which are committed, and who the members are.

use ringbolt_consensus::EntryKind;

use super::Directory;
use super::writer::{Writer, bytes, change, number, put, snap_file, snapshot};
use crate::state::{Command, MemberChange};
use crate::types::{MemberId, RaftIndex, Term};
use crate::wal::HardState;

/// Three voters. Entries 4 to 6 write `a` to `c`, and the commit index is 4.
fn three() -> Writer {
    let mut writer = Writer::new();
    writer.found(3).entry(2, 4, put("a")).entry(2, 5, put("b")).entry(2, 6, put("c")).commit(2, 4);
    writer
}

#[test]
fn only_committed_entries_are_applied() {
    let replayed = Directory::of(&three()).convert().unwrap();
    assert_eq!((replayed.keys(), replayed.applied_count), ("a".to_owned(), 4));
    assert_eq!(replayed.positions(), [(2, 4), (2, 5), (2, 6)]);
    assert_eq!(replayed.hard_state, HardState { term: Term(2), vote: 1, commit: RaftIndex(4) });
    let names: Vec<_> = replayed.state.members.iter().map(|it| &it.name[..]).collect();
    assert_eq!(names, ["m1", "m2", "m3"]);
    let ahead = Directory::of(&three()).applied(2, 5, 3).convert().unwrap();
    assert_eq!((ahead.keys(), ahead.positions()), (String::new(), vec![(2, 5), (2, 6)]));
}

/// A new leader's entry replaces the old ones from its index on. The hard state of the new term was
/// not written, so this member has not voted in it.
#[test]
fn a_new_leader_overwrites_entries() {
    let replayed = Directory::of(three().entry(3, 5, put("x"))).convert().unwrap();
    assert_eq!(replayed.positions(), [(2, 4), (3, 5)]);
    assert_eq!((replayed.hard_state.term, replayed.hard_state.vote), (Term(3), 0));
    let applied = Directory::of(three().entry(3, 5, put("x"))).applied(3, 5, 3);
    assert_eq!(applied.convert().unwrap().positions(), [(3, 5)]);
}

#[test]
fn a_sole_voter_has_committed_everything_until_another_voter_comes() {
    let mut writer = Writer::new();
    writer.found(1).entry(2, 2, put("a")).change(2, 3, change(3, 5, "")).entry(2, 4, put("b"));
    assert_eq!(Directory::of(&writer).convert().unwrap().keys(), "ab");
    writer.change(2, 5, change(0, 5, r#","isPromote":true"#)).entry(2, 6, put("c"));
    writer.change(2, 7, change(1, 5, "")).entry(2, 8, put("d"));
    let replayed = Directory::of(&writer).convert().unwrap();
    assert_eq!(replayed.positions(), [(2, 5), (2, 6), (2, 7), (2, 8)]);
    assert_eq!(replayed.state.members.conf_state().voters, [1, 5]);
    let removal = &replayed.entries[1];
    assert_eq!(removal.kind, EntryKind::Membership.to_byte());
    assert_eq!(removal.data, Command::MemberChange(MemberChange::Remove(MemberId(5))).encode());
    assert_eq!(Directory::of(writer.commit(2, 7)).convert().unwrap().keys(), "abcd");
}

/// Invalid changes have no effect: a second learner, a taken id, a voter's promotion, an unknown
/// member and a taken URL.
#[test]
fn invalid_membership_changes_are_skipped() {
    let mut writer = three();
    writer.change(2, 7, change(3, 5, "")).change(2, 8, change(3, 6, ""));
    writer.change(2, 9, change(0, 2, "")).change(2, 10, change(0, 2, r#","isPromote":true"#));
    writer.change(2, 11, change(1, 8, "")).change(2, 12, change(2, 3, "").number(3, 2));
    let uncommitted = Directory::of(&writer).convert().unwrap();
    assert!(uncommitted.entries[3..].iter().all(|it| it.data == Command::placeholder().encode()));
    let members = Directory::of(writer.commit(2, 12)).convert().unwrap().state.members;
    let configuration = members.conf_state();
    assert_eq!((configuration.voters, configuration.learners), (vec![1, 2, 3], vec![5]));
    assert_eq!(members.get(MemberId(2)).unwrap().peer_urls, ["http://m2:2380"]);
}

#[test]
fn attributes_come_in_both_forms() {
    let v2 = |path| number(1, 7).bytes(2, "PUT").bytes(3, path);
    let json = r#"{"name":"two","clientURLs":["http://two"]}"#;
    let v3 = number(1, 3).bytes(2, bytes(1, "three").bytes(2, "http://three"));
    let mut writer = three();
    writer.entry(2, 7, v2("/0/members/2/attributes").bytes(4, json));
    writer.entry(2, 8, bytes(1301, v3)).entry(2, 9, v2("/0/version").bytes(4, "3.5.0"));
    let replayed = Directory::of(writer.commit(2, 9)).convert().unwrap();
    let urls: Vec<_> = replayed.state.members.iter().flat_map(|it| &it.client_urls).collect();
    assert_eq!(urls, ["http://two", "http://three"]);
    assert_eq!((replayed.keys(), replayed.warnings), ("abc".to_owned(), vec![]));
    let with_key = Directory::of(writer.entry(2, 10, v2("/1/k"))).convert().unwrap();
    assert!(with_key.warnings[0].contains("v2 API"));
}

/// The database of 3.4 has neither the term nor a reliable member list, so the members come from
/// the newest usable `.snap` file.
#[test]
fn old_versions_have_their_members_in_a_snap_file() {
    let mut writer = Writer::new();
    writer.commit(2, 8).snapshot(2, 8).entry(2, 9, put("a")).change(3, 10, change(2, 5, ""));
    let mut directory = Directory::of(writer.commit(3, 10).snapshot(3, 10).entry(4, 11, put("b")));
    (directory.database.applied, directory.database.minor_version) = (RaftIndex(11), 4);
    let path = |term: u64, index: u64| format!("snap/{term:016x}-{index:016x}.snap").into();
    directory.refuses("0000000000000003-000000000000000a.snap: ");
    let mut damaged = snap_file(&snapshot(3, 10).0);
    damaged[40] ^= 1;
    directory.files.insert(path(3, 10), damaged);
    directory.refuses("wrong checksum");
    for (term, index) in [(2, 8), (3, 10)] {
        directory.files.insert(path(term, index), snap_file(&snapshot(term, index).0));
        let replayed = directory.convert().unwrap();
        assert_eq!(replayed.positions(), [(4, 11)]);
        let members = &replayed.state.members;
        assert_eq!(members.conf_state().learners, [5]);
        assert_eq!(members.get(MemberId(1)).unwrap().client_urls, ["http://m1"]);
        assert!(members.is_removed(MemberId(9)) && replayed.warnings[0].contains("v2 API"));
        directory.files.remove(&path(term, index));
    }
}

#[test]
fn a_received_snapshot_replaces_the_log() {
    let mut writer = three();
    writer.snapshot(3, 5);
    let continued = Directory::of(writer.clone().entry(3, 6, put("x")));
    assert_eq!(continued.convert().unwrap().positions(), [(2, 4), (2, 5)], "not installed");
    let mut directory = Directory::of(writer.commit(3, 5)).applied(3, 5, 3);
    assert_eq!(directory.convert().unwrap().positions(), [(3, 5)]);
    let database = |it: &Directory, applied| it.read(|log| log.database_path(RaftIndex(applied)));
    assert_eq!(database(&directory, 5), Ok("snap/db".into()));
    assert!(database(&directory, 4).unwrap_err().contains("0000000000000005.snap.db"));
    directory.files.insert("snap/0000000000000005.snap.db".into(), Vec::new());
    assert_eq!(database(&directory, 4), Ok("snap/0000000000000005.snap.db".into()));
    writer.snapshot(3, 50).entry(3, 51, put("x")).commit(3, 51);
    assert_eq!(Directory::of(&writer).applied(3, 50, 3).convert().unwrap().keys(), "x");
}

#[test]
fn a_restore_must_have_finished() {
    let directory = Directory::of(Writer::new().found(3).snapshot(1, 3)).applied(1, 3, 3);
    assert_eq!(directory.convert().unwrap().positions(), [(1, 3)]);
    assert!(directory.read(|log| log.database_path(RaftIndex(3))).is_ok());
    for directory in [directory, Directory::of(Writer::new().found(3))] {
        let error = directory.read(|log| log.database_path(RaftIndex(700))).unwrap_err();
        assert!(error.contains("did not finish restoring"), "{error}");
    }
}

/// A database that is ahead of the log is converted with a warning, unless it lacks the term. In
/// the second case the database has entry 5 of a new leader, and the log has entry 5 of the old
/// one.
#[test]
fn the_database_may_be_ahead_of_the_log() {
    for index in [9, 5] {
        let replayed = Directory::of(&three()).applied(3, index, 3).convert().unwrap();
        assert_eq!(replayed.positions(), [(3, index)]);
        assert!(replayed.warnings[0].contains("the log ends before"));
    }
    let mut without_term = Directory::of(&three());
    without_term.database.applied = RaftIndex(9);
    without_term.refuses("the log ends before entry 9");
}

#[test]
fn impossible_logs_are_refused() {
    Directory::of(three().entry(2, 8, put("x"))).refuses("entry 7 is missing");
    Directory::of(three().commit(2, 7)).refuses("entry 7 is missing");
    Directory::of(three().entry(1, 7, put("x"))).refuses("the term falls at entry 7");
    Directory::of(three().entry(2, u64::MAX, put("x"))).refuses("not a valid index");
    Directory::of(three().record(2, &number(1, 2).number(2, 2).number(3, 7).0)).refuses("type 2");
    Directory::of(three().change(2, 7, change(1, 1, "")).commit(2, 7)).refuses("was removed");
    Directory::of(&Writer::new()).refuses("had not finished joining");
}
