//! Tests that feed the oracle histories that a faulty store would produce, and expect it to report
//! them.

use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_engine::auth::{AuthChange, Principal};
use ringbolt_io::MonoTime;
use ringbolt_proto::authpb::Permission;
use ringbolt_proto::authpb::permission::Type;
use ringbolt_proto::etcdserverpb::PutRequest;

use super::model::{AuthModel, ROOT};
use super::{Position, Shown};
use crate::sim::evaluate::evaluate;
use crate::sim::oracle::{Oracle, Status, Verdict};
use crate::sim::request::{Failure, Outcome, Request, Response};
use crate::sim::store::Mode;

/// An oracle, and a store that does whatever the test says.
struct Script {
    oracle: Oracle,
    store: AuthModel,
    index: u64,
}

impl Script {
    /// Auth is enabled, and `ada` may write the key `a`.
    fn new() -> Script {
        let oracle = Oracle::new(Mode::Safe, Duration::ZERO, Duration::ZERO);
        let mut script = Script { oracle, store: AuthModel::new(), index: 0 };
        let (perm_type, key) = (Type::Write.into(), "a".into());
        let permission = Permission { perm_type, key, ..Permission::default() };
        for change in [
            AuthChange::RoleAdd { role: "dev".into() },
            AuthChange::RoleGrantPermission { role: "dev".into(), permission },
            AuthChange::UserAdd { user: ROOT.into(), password_hash: None },
            AuthChange::UserGrantRole { user: ROOT.into(), role: ROOT.into() },
            AuthChange::UserAdd { user: "ada".into(), password_hash: None },
            AuthChange::UserGrantRole { user: "ada".into(), role: "dev".into() },
            AuthChange::Enable,
        ] {
            let id = script.apply(&change);
            script.returned(id, &Ok(Response::Auth(script.index))).expect("a valid change");
        }
        script
    }

    fn shown(&self) -> Shown {
        let at = Position { index: self.index, revision: self.oracle.model().revision() };
        Shown { at, store: self.store.clone() }
    }

    fn status(&self) -> Status {
        Status { revision: self.oracle.model().revision(), compacted: -1, now: MonoTime(0) }
    }

    /// Sends an auth change and applies it to the store, without letting the oracle observe the
    /// result.
    fn apply(&mut self, change: &AuthChange) -> u64 {
        self.store = self.store.changed(&Principal::Server, change).expect("a valid change");
        self.index += 1;
        self.oracle.call(&Principal::Server, &Request::Auth(change.clone()), MonoTime(0))
    }

    fn returned(&mut self, id: u64, outcome: &Outcome) -> Verdict {
        self.oracle.auth.observe(&self.shown())?;
        self.oracle.returned(id, outcome, &self.status())
    }

    fn send_put(&mut self, key: &'static str) -> (u64, Request) {
        let put = Request::Put(PutRequest { key: key.into(), ..PutRequest::default() });
        let ada = Principal::user("ada".into(), self.store.version.revision);
        (self.oracle.call(&ada, &put, MonoTime(0)), put)
    }

    /// Applies a write, whatever the permissions say.
    fn write(&mut self, request: &Request) -> Outcome {
        let revision = self.oracle.model().revision() + 1;
        let effect = evaluate(self.oracle.model(), revision - 1, request).expect("a valid write");
        let status = Status { revision, ..self.status() };
        self.oracle.published(&status, vec![(revision, effect.events)]).expect("it follows");
        self.index += 1;
        Ok(effect.response)
    }
}

fn delete_role() -> AuthChange {
    AuthChange::RoleDelete { role: "dev".into() }
}

#[test]
fn a_write_must_be_denied_exactly_if_it_is_forbidden() {
    for (key, is_allowed) in [("a", true), ("b", false)] {
        let mut script = Script::new();
        let (id, _) = script.send_put(key);
        let denied = script.returned(id, &Err(Failure::Refused(Reason::PermissionDenied)));
        assert_eq!(denied.is_ok(), !is_allowed, "{denied:?}");
        let (id, put) = script.send_put(key);
        let outcome = script.write(&put);
        assert_eq!(script.returned(id, &outcome).is_ok(), is_allowed);
    }
}

/// The WAL refuses a write before the permissions are checked, so also a forbidden one.
#[test]
fn a_forbidden_write_may_be_refused_by_a_failing_disk() {
    for reason in [Reason::NoSpace, Reason::CannotCreateFile] {
        for is_failing in [true, false] {
            let mut script = Script::new();
            if is_failing {
                script.oracle.set_disk_faulty();
                script.oracle.is_disk_failing = true;
            }
            let (id, _) = script.send_put("b");
            let verdict = script.returned(id, &Err(Failure::Refused(reason)));
            assert_eq!(verdict.is_ok(), is_failing, "{reason:?}: {verdict:?}");
        }
    }
}

/// A write that was allowed when it was sent must still not be applied after its permission is
/// lost. Only its position in the log counts, even if its client has given up.
#[test]
fn a_write_must_not_follow_the_loss_of_its_permission() {
    for (is_write_first, has_response) in
        [(true, true), (true, false), (false, true), (false, false)]
    {
        let mut script = Script::new();
        let (id, put) = script.send_put("a");
        let early = is_write_first.then(|| script.write(&put));
        script.apply(&delete_role());
        script.oracle.auth.observe(&script.shown()).expect("a change explains it");
        let outcome = early.unwrap_or_else(|| script.write(&put));
        let outcome = if has_response { outcome } else { Err(Failure::Unknown) };
        let verdict = script.returned(id, &outcome).and_then(|()| script.oracle.settle());
        assert_eq!(verdict.is_ok(), is_write_first, "{verdict:?}");
    }
}

#[test]
fn a_change_must_take_effect_exactly_if_it_is_acknowledged() {
    let mut script = Script::new();
    let id = script.oracle.call(&Principal::Server, &Request::Auth(delete_role()), MonoTime(0));
    script.index += 1;
    script.returned(id, &Ok(Response::Auth(script.index))).expect_err("the role is still there");
    let id = script.apply(&delete_role());
    let refused = script.returned(id, &Err(Failure::Refused(Reason::RoleNotFound)));
    assert!(refused.expect_err("the role is gone").contains("has taken effect"));
}

#[test]
fn a_store_must_be_the_same_at_the_same_index() {
    let mut script = Script::new();
    let mut shown = script.shown();
    shown.store.roles.clear();
    script.oracle.auth.observe(&shown).expect_err("the roles are lost");
    shown.store = AuthModel::new();
    script.oracle.auth.observe(&shown).expect_err("everything is lost");
    shown.at.index = 0;
    script.oracle.auth.observe(&shown).expect("a member may lag behind");
    script.oracle.auth.recovered(&shown, true).expect_err("a restart may not");
    shown.at.revision += 1;
    script.oracle.auth.recovered(&shown, false).expect_err("nor keep a later write");
    // The entries that the restart appends may have higher indexes than a lost change.
    (shown.at.index, shown.at.revision) = (2, shown.at.revision - 1);
    script.oracle.auth.recovered(&shown, false).expect("unless it may lose the log");
}

/// Two concurrent changes are applied unobserved. A slow member may then show the version in
/// between for either order, but no member may show the other order afterwards.
#[test]
fn concurrent_changes_may_have_any_order() {
    let add = |role: &str| AuthChange::RoleAdd { role: role.into() };
    let mut script = Script::new();
    let (mut slow, mut other) = (script.shown(), script.shown());
    for (shown, role) in [(&mut slow, "y"), (&mut other, "x")] {
        shown.store = shown.store.changed(&Principal::Server, &add(role)).expect("a new role");
        shown.at.index += 1;
    }
    script.apply(&add("x"));
    script.apply(&add("y"));
    script.oracle.auth.observe(&script.shown()).expect("both were sent");
    script.oracle.auth.observe(&slow).expect("y came first");
    script.oracle.auth.observe(&other).expect_err("so x did not");
}

/// The checker copes with ten changes between two observations, although a list of all their orders
/// would not fit into memory.
#[test]
fn ten_changes_may_be_unobserved() {
    let mut script = Script::new();
    let mut slow = script.shown();
    let changes: Vec<_> = (0..10).map(|it| AuthChange::RoleAdd { role: it.to_string() }).collect();
    for change in changes.iter().rev().take(5) {
        slow.store = slow.store.changed(&Principal::Server, change).expect("a new role");
        slow.at.index += 1;
    }
    for change in &changes {
        script.apply(change);
    }
    script.oracle.auth.observe(&script.shown()).expect("all were sent");
    assert!(script.oracle.auth.open.values().all(|open| open.is_applied));
    script.oracle.auth.observe(&slow).expect("the last five came first");
}
