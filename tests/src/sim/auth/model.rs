//! The reference model of users, roles and permissions. It shares no logic with the engine.
//!
//! Source: etcd's auth store and its observed behaviour.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringbolt_engine::Reason;
use ringbolt_engine::auth::{AuthChange, AuthStore, Principal};
use ringbolt_proto::authpb::permission::Type;
use ringbolt_proto::etcdserverpb::request_op::Request as Op;
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

use crate::sim::model::contains;
use crate::sim::request::Request;

pub(super) const ROOT: &str = "root";

/// Identifies a state of the auth store, and grows with every change. Enabling auth leaves the auth
/// revision as it is and only sets the flag; all other changes raise the revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub(super) revision: u64,
    pub(super) is_enabled: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct User {
    password_hash: Option<Bytes>,
    pub(super) roles: BTreeSet<String>,
}

/// The type of each permission, by key and range end.
type Role = BTreeMap<(Bytes, Bytes), Type>;

/// One state of the auth store.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct AuthModel {
    pub(super) version: Version,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Role>,
}

/// An access that a request needs: its type, key and range end.
type Need = (Type, Bytes, Bytes);

impl AuthModel {
    /// The store of a new keyspace.
    pub(super) fn new() -> AuthModel {
        let version = Version { revision: 1, is_enabled: false };
        AuthModel { version, users: BTreeMap::new(), roles: BTreeMap::new() }
    }

    /// Copies what the engine's store shows.
    pub(super) fn of(store: &AuthStore) -> AuthModel {
        let user = |name: &String| {
            let user = store.user(name)?;
            let (password_hash, roles) = (user.password_hash().cloned(), user.roles().clone());
            Some((name.clone(), User { password_hash, roles }))
        };
        let role = |name: &String| {
            let granted = store.role(name)?.iter();
            let role = granted.map(|it| ((it.key.clone(), it.range_end.clone()), it.perm_type()));
            Some((name.clone(), role.collect()))
        };
        AuthModel {
            version: Version { revision: store.revision(), is_enabled: store.is_enabled() },
            users: store.user_names().filter_map(user).collect(),
            roles: store.role_names().filter_map(role).collect(),
        }
    }

    /// The state after `principal` has made `change`, or the reason to refuse it.
    pub(super) fn changed(
        &self,
        principal: &Principal,
        change: &AuthChange,
    ) -> Result<AuthModel, Reason> {
        self.check_admin(principal)?;
        let mut next = self.clone();
        let counts = next.apply(change)?;
        next.version.revision += u64::from(counts);
        Ok(next)
    }

    /// Applies `change`. Returns whether it raises the auth revision.
    fn apply(&mut self, change: &AuthChange) -> Result<bool, Reason> {
        let demotes_root = match change {
            AuthChange::UserDelete { user: name } | AuthChange::RoleDelete { role: name } => {
                name == ROOT
            }
            AuthChange::UserRevokeRole { user, role } => user == ROOT && role == ROOT,
            _ => false,
        };
        require(!(demotes_root && self.version.is_enabled), Reason::InvalidAuthManagement)?;
        match change {
            AuthChange::Enable => {
                let root = self.users.get(ROOT).ok_or(Reason::RootUserMissing)?;
                require(root.roles.contains(ROOT), Reason::RootRoleMissing)?;
                self.version.is_enabled = true;
                return Ok(false);
            }
            AuthChange::Disable => return Ok(std::mem::take(&mut self.version.is_enabled)),
            AuthChange::Authenticate { .. } => unreachable!("the workload issues no tokens"),
            AuthChange::UserAdd { user, password_hash } => {
                let added = User { password_hash: password_hash.clone(), roles: BTreeSet::new() };
                require(self.users.insert(user.clone(), added).is_none(), Reason::UserExists)?;
            }
            AuthChange::UserDelete { user } => {
                require(self.users.remove(user).is_some(), Reason::UserNotFound)?;
            }
            AuthChange::UserChangePassword { user, password_hash } => {
                if let Some(stored) = &mut self.user(user)?.password_hash {
                    *stored = password_hash.clone();
                }
            }
            AuthChange::UserGrantRole { user, role } => {
                self.user(user)?;
                require(role == ROOT || self.roles.contains_key(role), Reason::RoleNotFound)?;
                return Ok(self.user(user)?.roles.insert(role.clone()));
            }
            AuthChange::UserRevokeRole { user, role } => {
                require(self.user(user)?.roles.remove(role), Reason::RoleNotGranted)?;
            }
            AuthChange::RoleAdd { role } => {
                require(
                    self.roles.insert(role.clone(), Role::new()).is_none(),
                    Reason::RoleExists,
                )?;
            }
            AuthChange::RoleDelete { role } => {
                require(self.roles.remove(role).is_some(), Reason::RoleNotFound)?;
                self.users.values_mut().for_each(|user| user.roles.retain(|held| held != role));
            }
            AuthChange::RoleGrantPermission { role, permission } => {
                let (key, end) = (permission.key.clone(), permission.range_end.clone());
                require(contains(&key, &end, &key), Reason::InvalidAuthManagement)?;
                self.role(role)?.insert((key, end), permission.perm_type());
            }
            AuthChange::RoleRevokePermission { role, key, range_end } => {
                let revoked = self.role(role)?.remove(&(key.clone(), range_end.clone()));
                require(revoked.is_some(), Reason::PermissionNotGranted)?;
            }
        }
        Ok(true)
    }

    fn user(&mut self, name: &str) -> Result<&mut User, Reason> {
        self.users.get_mut(name).ok_or(Reason::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Role, Reason> {
        self.roles.get_mut(name).ok_or(Reason::RoleNotFound)
    }

    /// A lower bound on the number of changes that lead to `target`, for pruning the search. It
    /// counts the users and roles that differ, since a change affects only one of them. The
    /// exception, deleting a role, takes it from many users, so a user who only lost roles is not
    /// counted.
    pub(super) fn changes_min_to(&self, target: &AuthModel) -> u64 {
        let needs_change = |(name, due): &(&String, &User)| {
            self.users.get(*name).is_none_or(|user| {
                user.password_hash != due.password_hash || !due.roles.is_subset(&user.roles)
            })
        };
        let count = target.users.iter().filter(needs_change).count()
            + self.users.keys().filter(|name| !target.users.contains_key(*name)).count()
            + target.roles.iter().filter(|(name, due)| self.roles.get(*name) != Some(due)).count()
            + self.roles.keys().filter(|name| !target.roles.contains_key(*name)).count();
        count as u64
    }

    /// Decides whether `principal` may make a write. `leased` returns the keys of a lease.
    pub(super) fn authorize(
        &self,
        principal: &Principal,
        request: &Request,
        leased: &dyn Fn(i64) -> Vec<Bytes>,
    ) -> Result<(), Reason> {
        let Some((name, revision)) = self.caller(principal)? else { return Ok(()) };
        let mut needs = Vec::new();
        match request {
            Request::Put(put) => add_put(put, leased, &mut needs),
            Request::Delete(delete) => add_delete(delete, &mut needs),
            Request::Txn(txn) => add_txn(txn, leased, &mut needs),
            Request::Compact(_) => return self.check_admin(principal),
            Request::Revoke(revoke) if self.check_admin(principal).is_err() => {
                add_lease(revoke.id, leased, &mut needs);
            }
            _ => {}
        }
        if needs.is_empty() {
            return Ok(());
        }
        require(revision >= self.version.revision, Reason::AuthOldRevision)?;
        let user = self.users.get(name).ok_or(Reason::PermissionDenied)?;
        let is_root = user.roles.contains(ROOT);
        require(
            is_root || needs.iter().all(|need| self.covers(user, need)),
            Reason::PermissionDenied,
        )
    }

    /// The caller's name and the auth revision of its credentials, or `None` if no permission check
    /// applies, because auth is disabled or the caller is the server.
    fn caller<'a>(&self, principal: &'a Principal) -> Result<Option<(&'a str, u64)>, Reason> {
        match principal {
            Principal::Anonymous if self.version.is_enabled => Err(Reason::UserEmpty),
            Principal::User { name, revision } if self.version.is_enabled => {
                Ok(Some((name, *revision)))
            }
            _ => Ok(None),
        }
    }

    /// Succeeds if the caller may do everything: it has the root role, or no permission check
    /// applies.
    pub(super) fn check_admin(&self, principal: &Principal) -> Result<(), Reason> {
        let Some((name, _)) = self.caller(principal)? else { return Ok(()) };
        let user = self.users.get(name).ok_or(Reason::UserNotFound)?;
        require(user.roles.contains(ROOT), Reason::PermissionDenied)
    }

    /// Whether the user's permissions together cover the needed range. They do if they cover its
    /// first key, and also the key at which each permission ends, if that is inside the range.
    fn covers(&self, user: &User, (access, key, range_end): &Need) -> bool {
        let granted = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
        let granted = granted.filter(|(_, kind)| [*access, Type::Readwrite].contains(kind));
        let ranges: Vec<_> = granted.map(|(range, _)| range).collect();
        let is_covered = |key: &[u8]| ranges.iter().any(|(start, end)| contains(start, end, key));
        let mut ends = ranges.iter().filter_map(|(start, end)| match &end[..] {
            [] => Some([&start[..], &[0]].concat()),
            [0] => None,
            end => Some(end.to_vec()),
        });
        is_covered(key) && ends.all(|end| !contains(key, range_end, &end) || is_covered(&end))
    }
}

fn require(holds: bool, otherwise: Reason) -> Result<(), Reason> {
    if holds { Ok(()) } else { Err(otherwise) }
}

fn add_lease(id: i64, leased: &dyn Fn(i64) -> Vec<Bytes>, needs: &mut Vec<Need>) {
    needs.extend(leased(id).into_iter().map(|key| (Type::Write, key, Bytes::new())));
}

fn add_put(put: &PutRequest, leased: &dyn Fn(i64) -> Vec<Bytes>, needs: &mut Vec<Need>) {
    needs.push((Type::Write, put.key.clone(), Bytes::new()));
    if put.prev_kv {
        needs.push((Type::Read, put.key.clone(), Bytes::new()));
    }
    if put.lease != 0 {
        add_lease(put.lease, leased, needs);
    }
}

fn add_delete(delete: &DeleteRangeRequest, needs: &mut Vec<Need>) {
    needs.push((Type::Write, delete.key.clone(), delete.range_end.clone()));
    if delete.prev_kv {
        needs.push((Type::Read, delete.key.clone(), delete.range_end.clone()));
    }
}

/// Adds the accesses that a transaction needs. Both branches count, whichever would run.
fn add_txn(txn: &TxnRequest, leased: &dyn Fn(i64) -> Vec<Bytes>, needs: &mut Vec<Need>) {
    needs.extend(txn.compare.iter().map(|it| (Type::Read, it.key.clone(), it.range_end.clone())));
    for op in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        match op {
            Op::RequestRange(it) => needs.push((Type::Read, it.key.clone(), it.range_end.clone())),
            Op::RequestPut(put) => add_put(put, leased, needs),
            Op::RequestDeleteRange(delete) => add_delete(delete, needs),
            Op::RequestTxn(nested) => add_txn(nested, leased, needs),
        }
    }
}
