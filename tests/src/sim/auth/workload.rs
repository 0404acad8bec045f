//! The part of the workload that changes users and roles, and chooses who sends each write.

use bytes::Bytes;
use ringbolt_engine::auth::{AuthChange, Principal};
use ringbolt_engine::state::validate::is_read_only;
use ringbolt_proto::authpb::Permission;
use ringbolt_proto::authpb::permission::Type;

use super::model::{AuthModel, ROOT};
use crate::sim::oracle::Oracle;
use crate::sim::request::Request;
use crate::sim::workload::Generator;

/// Few names, so that changes conflict. Repeated names are drawn more often.
const USERS: [&str; 5] = [ROOT, "ada", "ada", "bob", "cy"];
const ROLES: [&str; 7] = [ROOT, "dev", "dev", "dev", "ops", "ops", "qa"];

impl Generator {
    /// Draws the next request and its caller. Without auth in the mix, and for reads, whose
    /// permissions the server checks, the caller is the server itself.
    pub fn call(&mut self, oracle: &Oracle) -> (Principal, Request) {
        if !self.mix().has_auth {
            return (Principal::Server, self.request(oracle));
        }
        let store = oracle.auth.latest();
        let step = self.missing_step(store).filter(|_| self.rng().below(5) == 0);
        if let Some(change) =
            step.or_else(|| (self.rng().below(10) == 0).then(|| self.change(store)))
        {
            return (self.principal(store, 85), Request::Auth(change));
        }
        let request = self.request(oracle);
        let is_write = match &request {
            Request::Txn(txn) => !is_read_only(txn),
            Request::Revoke(_) | Request::Compact(_) => true,
            other => other.always_writes(),
        };
        (if is_write { self.principal(store, 35) } else { Principal::Server }, request)
    }

    fn principal(&mut self, store: &AuthModel, root_percent: u64) -> Principal {
        let rng = self.rng();
        let name = if rng.below(100) < root_percent { ROOT } else { USERS[rng.index(USERS.len())] };
        match rng.below(20) {
            0 => Principal::Anonymous,
            1 => Principal::user(name.into(), store.version.revision - 1),
            _ => Principal::user(name.into(), store.version.revision),
        }
    }

    /// The next change towards enabled auth with a user who may write. Random changes alone would
    /// not get there in a short run.
    fn missing_step(&mut self, store: &AuthModel) -> Option<AuthChange> {
        let (role, granted) = (ROLES[1].to_owned(), store.roles.get(ROLES[1]));
        match granted {
            None => return Some(AuthChange::RoleAdd { role }),
            Some(granted) if granted.is_empty() => {
                let (key, range_end) = (Bytes::from_static(b"a/"), Bytes::from_static(b"a0"));
                let permission = Permission { perm_type: Type::Readwrite.into(), key, range_end };
                return Some(AuthChange::RoleGrantPermission { role, permission });
            }
            Some(_) => {}
        }
        for (user, role) in [(ROOT.to_owned(), ROOT.to_owned()), (USERS[1].to_owned(), role)] {
            match store.users.get(&user).map(|known| known.roles.contains(&role)) {
                None => {
                    return Some(AuthChange::UserAdd { user, password_hash: Some(self.hash()) });
                }
                Some(false) => return Some(AuthChange::UserGrantRole { user, role }),
                Some(true) => {}
            }
        }
        // Stay disabled for a while, so that root can be deleted too.
        (!store.version.is_enabled && self.rng().coin()).then_some(AuthChange::Enable)
    }

    fn change(&mut self, store: &AuthModel) -> AuthChange {
        let user = USERS[self.rng().index(USERS.len())].to_owned();
        let role = ROLES[self.rng().index(ROLES.len())].to_owned();
        match self.rng().below(28) {
            0 => AuthChange::Enable,
            1..3 => AuthChange::Disable,
            3..6 => {
                let password_hash = (self.rng().below(4) > 0).then(|| self.hash());
                AuthChange::UserAdd { user, password_hash }
            }
            6 => AuthChange::UserDelete { user },
            7..9 => AuthChange::UserChangePassword { user, password_hash: self.hash() },
            9..12 => AuthChange::UserGrantRole { user, role },
            12..15 => AuthChange::UserRevokeRole { user, role },
            15..17 => AuthChange::RoleAdd { role },
            17 => AuthChange::RoleDelete { role },
            18..24 => {
                let (key, range_end) = self.keys();
                let kind = [Type::Read, Type::Write, Type::Readwrite][self.rng().index(3)];
                let permission = Permission { perm_type: kind.into(), key, range_end };
                AuthChange::RoleGrantPermission { role, permission }
            }
            _ => {
                // An index past the last permission means: revoke a permission that is not granted.
                let granted = store.roles.get(&role);
                let at = self.rng().index(granted.map_or(0, |granted| granted.len()) + 1);
                let range = granted.and_then(|granted| granted.keys().nth(at).cloned());
                let (key, range_end) = range.unwrap_or_else(|| self.keys());
                AuthChange::RoleRevokePermission { role, key, range_end }
            }
        }
    }

    /// A random stand-in for a password hash, which the engine only stores.
    fn hash(&mut self) -> Bytes {
        format!("{:016x}", self.rng().next_u64()).into()
    }
}
