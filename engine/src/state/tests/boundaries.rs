//! The stored size must not tell team `a` how much of team `b`'s password it has guessed.

use ringbolt_proto::authpb::Permission;
use ringbolt_proto::etcdserverpb::PutRequest;

use crate::auth::{AuthChange, ROOT};
use crate::mvcc::samples::noise;
use crate::mvcc::{ExportCursor, ExportForm, Importer, rebase};
use crate::state::{Command, State, StateConfig};
use crate::types::Term;

const PASSWORD_BYTES: usize = 100;

/// Runs the steps of `script` beside `b`'s value. `common` bytes of `a`'s guess are right.
fn run(script: &str, common: usize) -> State {
    let mut state = State::new(StateConfig::default());
    let setup = [
        AuthChange::UserAdd { user: ROOT.into(), password_hash: None },
        AuthChange::UserGrantRole { user: ROOT.into(), role: ROOT.into() },
        AuthChange::RoleAdd { role: "a".into() },
    ];
    setup.into_iter().for_each(|it| change(&mut state, it));
    // The first key after the permission.
    put(&mut state, "b", &noise(2, PASSWORD_BYTES));
    let guess = [noise(2, common), noise(3, PASSWORD_BYTES - common)].concat();
    for step in script.split(' ') {
        let permission = Permission { perm_type: 2, key: "a".into(), range_end: "b".into() };
        let role = "a".to_owned();
        match step {
            "enable" => change(&mut state, AuthChange::Enable),
            "disable" => change(&mut state, AuthChange::Disable),
            "grant" => change(&mut state, AuthChange::RoleGrantPermission { role, permission }),
            "revoke" => change(&mut state, AuthChange::RoleDelete { role }),
            "own" => put(&mut state, "a", &noise(4, PASSWORD_BYTES)),
            "guess" => put(&mut state, "a", &guess),
            "guess-beside" => put(&mut state, "a2", &guess),
            "change-b" => put(&mut state, "b", &noise(5, 2000)),
            "compact" => {
                state.mvcc.compact(state.mvcc.revision()).expect("a new revision");
                while state.mvcc.compact_slice(100) {}
            }
            "defrag" => {
                rebase::begin_defragment(&mut state.mvcc);
                rebase::complete(&mut state.mvcc);
            }
            "restart" => state = reload(&state),
            _ => panic!("{step}"),
        }
        state.check();
    }
    state
}

fn change(state: &mut State, change: AuthChange) {
    state.apply(state.applied().next(), Term(1), &Command::Auth(change)).expect("it is valid");
}

fn put(state: &mut State, key: &'static str, password: &[u8]) {
    let value = [&noise(1, 1000), password].concat().into();
    let put = Command::Put(PutRequest { key: key.into(), value, ..PutRequest::default() });
    state.apply(state.applied().next(), Term(1), &put).expect("a write");
}

fn reload(state: &State) -> State {
    let mut cursor = ExportCursor::new(&state.mvcc, ExportForm::Patched);
    let mut importer = Importer::new();
    while let Some(chunk) = state.mvcc.export(&mut cursor, 1) {
        importer.feed(&chunk).expect("valid");
    }
    let mvcc = importer.finish().expect("complete");
    State::import_metadata(StateConfig::default(), mvcc, &state.export_metadata()).expect("valid")
}

fn tells(script: &str) -> bool {
    run(script, 0).stored_bytes() != run(script, 60).stored_bytes()
}

#[test]
fn no_new_patch_crosses_a_permission() {
    for script in [
        "grant enable guess",
        "enable grant guess",
        "grant enable restart guess",
        "grant enable guess restart",
        "grant enable own guess-beside defrag",
        // In these scripts, `a`'s value already has `b`'s value as its base when the permission is
        // granted.
        "own grant enable guess",
        "own grant enable guess-beside",
        "own grant enable restart guess",
        "own grant enable change-b compact guess",
        "own grant enable defrag change-b compact restart guess",
        "guess grant enable defrag",
    ] {
        assert!(!tells(script), "{script}");
    }
}

#[test]
fn values_with_the_same_readers_are_shared() {
    for script in ["grant", "enable", "grant enable disable", "grant enable revoke"] {
        assert!(tells(&format!("{script} guess")), "{script}");
    }
    let state = run("grant enable own guess compact restart guess-beside", 0);
    assert_eq!(state.mvcc.events(state.mvcc.revision()).next().unwrap().value.whole(), None);
}

/// Without auth, whether the stored size tells how much the values of two keys have in common.
fn compares(victim: &'static str, guesser: &'static str) -> bool {
    let sizes = [0, 60].map(|common| {
        let mut state = State::new(StateConfig::default());
        put(&mut state, victim, &noise(2, PASSWORD_BYTES));
        put(&mut state, guesser, &[noise(2, common), noise(3, PASSWORD_BYTES - common)].concat());
        let (written, reloaded) = (state.stored_bytes(), reload(&state).stored_bytes());
        rebase::begin_defragment(&mut state.mvcc);
        rebase::complete(&mut state.mvcc);
        state.check();
        [written, reloaded, state.stored_bytes()]
    });
    sizes[0] != sizes[1]
}

#[test]
fn a_secret_shares_only_with_its_own_versions() {
    let secret = "/registry/secrets/b/key";
    for other in ["/registry/secrets/a/key", "/registry/secrets/b/key2", "/registry/roles/z/z"] {
        assert!(!compares(secret, other), "{other}");
        assert!(!compares(other, secret), "{other}");
    }
    assert!(!compares("/clusters/one/secrets/a/key", "/clusters/one/secrets/b/key"));
    assert!(compares(secret, secret));
    assert!(compares("/registry/pods/a/secrets", "/registry/pods/b/no-secrets/"));
}
