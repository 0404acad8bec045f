//! Users, roles and permissions: the replicated auth store, and the access decisions made from it.
//!
//! A decision depends only on the store and the [`Principal`], so every member decides a write
//! alike when it applies the entry. Passwords and tokens are verified by the server; the engine
//! sees only hashes of them. Design: docs/decisions/security.md.
//!
//! Invariants:
//! - AU1 `bytes` is the encoded size of the users and roles. So a member that has loaded the store
//!   from a checkpoint reaches the size limit at the same entry as a member that has applied each
//!   change.
//! - AU2 A refused change leaves the store as it was.

mod change;
mod format;
mod hash;
mod intervals;
mod stored;
#[cfg(test)]
mod tests;
mod tokens;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ringbolt_proto::authpb::Permission;
use ringbolt_proto::authpb::permission::Type;

pub use change::AuthChange;
pub(crate) use format::{put_change, take_change};
pub use hash::decode_hash;
pub(crate) use hash::encode_hash;
use intervals::{Intervals, bounds};
pub(crate) use stored::joined_type;
pub use stored::{StoredAuth, StoredUser};
pub use tokens::{TokenDigest, TokenTable};

use crate::error::Reason;
use crate::paged_set::PagedSet;

/// The name of the user that must exist while auth is enabled, and of the role that may do all.
pub const ROOT: &str = "root";
/// The auth revision of a store that never had users or roles. Source: etcd's auth store.
const REVISION_FIRST: u64 = 1;
/// Stands in for the name of [`Principal::nameless`]: in the log, an empty name means the server.
const NAMELESS: &str = "\0unprivileged";

/// On whose behalf a request runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Principal {
    /// A client without credentials.
    #[default]
    Anonymous,
    /// An authenticated client. A user of this name need not exist.
    User {
        /// The user's name, which is never empty.
        name: Arc<str>,
        /// The auth revision at which the credentials were checked. They give no access to keys
        /// once the auth store is past it.
        revision: u64,
    },
    /// A member itself, as when it revokes an expired lease. It may do everything.
    Server,
}

impl Principal {
    /// The name of an authenticated client, if it has one.
    #[must_use]
    pub fn name(&self) -> Option<&Arc<str>> {
        match self {
            Principal::User { name, .. } if **name != *NAMELESS => Some(name),
            _ => None,
        }
    }

    /// An authenticated client. Credentials with an empty name count as none.
    #[must_use]
    pub fn user(name: Arc<str>, revision: u64) -> Principal {
        if name.is_empty() { Principal::Anonymous } else { Principal::User { name, revision } }
    }

    /// A client that counts as authenticated, but is no user and so has no permissions.
    #[must_use]
    pub fn nameless(revision: u64) -> Principal {
        Principal::User { name: NAMELESS.into(), revision }
    }
}

/// What a request does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    /// Reads, compares or watches it.
    Read,
    /// Puts or deletes it.
    Write,
}

/// A user of the auth store.
#[derive(Clone, Debug)]
pub struct User {
    /// The bcrypt hash of the password. `None` for a user who can have no password.
    password_hash: Option<Bytes>,
    roles: BTreeSet<String>,
    /// The merged permissions of the roles. Built at first use, and dropped when they change.
    grants: OnceCell<Grants>,
}

impl User {
    /// The bcrypt hash of the password. `None` for a user who can have no password.
    #[must_use]
    pub fn password_hash(&self) -> Option<&Bytes> {
        self.password_hash.as_ref()
    }

    /// The names of the user's roles, in byte order.
    #[must_use]
    pub fn roles(&self) -> &BTreeSet<String> {
        &self.roles
    }
}

impl PartialEq for User {
    fn eq(&self, other: &User) -> bool {
        (&self.password_hash, &self.roles) == (&other.password_hash, &other.roles)
    }
}

#[derive(Clone, Debug)]
enum Grants {
    Everything,
    Ranges { read: Intervals, write: Intervals },
}

/// The keys that a principal may access, for the checks of one request.
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a>(&'a Grants);

impl Rights<'_> {
    /// Checks access to a range, given as in a request.
    ///
    /// # Errors
    /// `PermissionDenied` unless the permissions cover the whole range.
    pub fn check(self, access: KeyAccess, key: &[u8], range_end: &[u8]) -> Result<(), Reason> {
        let is_covered = self.intervals(access).is_none_or(|it| it.covers(key, range_end));
        if is_covered { Ok(()) } else { Err(Reason::PermissionDenied) }
    }

    /// Checks access to each of `keys`.
    ///
    /// # Errors
    /// `PermissionDenied`.
    pub fn check_each(self, access: KeyAccess, keys: &PagedSet<Bytes>) -> Result<(), Reason> {
        let is_covered = self.intervals(access).is_none_or(|it| it.covers_each(keys));
        if is_covered { Ok(()) } else { Err(Reason::PermissionDenied) }
    }

    /// The keys that may be accessed in this way. `None` stands for all keys.
    fn intervals(&self, access: KeyAccess) -> Option<&Intervals> {
        match (self.0, access) {
            (Grants::Everything, _) => None,
            (Grants::Ranges { read, .. }, KeyAccess::Read) => Some(read),
            (Grants::Ranges { write, .. }, KeyAccess::Write) => Some(write),
        }
    }
}

/// All users and roles of a keyspace, and whether they are enforced.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthStore {
    is_enabled: bool,
    revision: u64,
    users: BTreeMap<String, User>,
    /// The permissions of each role, ordered by key.
    roles: BTreeMap<String, Vec<Permission>>,
    /// The encoded size of `users` and `roles`.
    bytes: usize,
}

impl Default for AuthStore {
    fn default() -> AuthStore {
        AuthStore {
            is_enabled: false,
            revision: REVISION_FIRST,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl AuthStore {
    /// Whether access is checked. If not, every check passes.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision, which counts the changes of users and roles.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether no user or role was ever added.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.revision == REVISION_FIRST
    }

    /// The encoded size of all users and roles.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Looks up a user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// The names of all users, in byte order.
    pub fn user_names(&self) -> impl Iterator<Item = &String> {
        self.users.keys()
    }

    /// The permissions that were granted to a role, ordered by key.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&[Permission]> {
        self.roles.get(name).map(Vec::as_slice)
    }

    /// The names of all roles, in byte order.
    pub fn role_names(&self) -> impl Iterator<Item = &String> {
        self.roles.keys()
    }

    /// Checks that the caller has presented credentials.
    ///
    /// # Errors
    /// `UserEmpty`.
    pub fn check_authenticated(&self, principal: &Principal) -> Result<(), Reason> {
        match principal {
            Principal::Anonymous if self.is_enabled => Err(Reason::UserEmpty),
            _ => Ok(()),
        }
    }

    /// Checks that the caller has the role `root`. As in etcd, the age of its credentials does not
    /// matter here.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound`, `PermissionDenied`.
    pub fn check_admin(&self, principal: &Principal) -> Result<(), Reason> {
        self.check_authenticated(principal)?;
        match principal {
            Principal::User { .. } if self.is_enabled => {
                let name = principal.name().ok_or(Reason::UserEmpty)?;
                let user = self.user(name).ok_or(Reason::UserNotFound)?;
                if user.roles.contains(ROOT) { Ok(()) } else { Err(Reason::PermissionDenied) }
            }
            _ => Ok(()),
        }
    }

    /// The caller's rights to keys.
    ///
    /// # Errors
    /// `UserEmpty`; `AuthOldRevision` if the store has changed since the caller was authenticated;
    /// `PermissionDenied` if the user does not exist.
    pub fn rights(&self, principal: &Principal) -> Result<Rights<'_>, Reason> {
        self.check_authenticated(principal)?;
        match principal {
            Principal::User { revision, .. } if self.is_enabled => {
                if *revision < self.revision {
                    return Err(Reason::AuthOldRevision);
                }
                let user = principal.name().and_then(|name| self.user(name));
                let user = user.ok_or(Reason::PermissionDenied)?;
                Ok(Rights(user.grants.get_or_init(|| self.merge_grants(user))))
            }
            _ => Ok(Rights(&Grants::Everything)),
        }
    }

    /// The keys at which a permission of any role begins or ends. None unless auth is enabled.
    pub(crate) fn boundaries(&self) -> BTreeSet<Bytes> {
        self.roles.values().filter(|_| self.is_enabled).flatten().flat_map(bounds).collect()
    }

    /// Updates `known` after `change`, so that it still contains all of [`AuthStore::boundaries`].
    /// The boundaries of revoked permissions stay until they are half of `known`, so that a change
    /// seldom has to sort all permissions.
    pub(crate) fn update_boundaries(&self, change: &AuthChange, known: &mut BTreeSet<Bytes>) {
        match change {
            AuthChange::Enable | AuthChange::Disable => *known = self.boundaries(),
            AuthChange::RoleGrantPermission { permission, .. } if self.is_enabled => {
                // Copies, because the request's keys may keep a large receive buffer alive.
                known.extend(bounds(permission).map(|key| Bytes::copy_from_slice(&key)));
            }
            AuthChange::RoleRevokePermission { .. } | AuthChange::RoleDelete { .. }
                if known.len() / 2 >= self.roles.values().map(|it| 2 * it.len()).sum() =>
            {
                *known = self.boundaries();
            }
            _ => {}
        }
    }

    fn merge_grants(&self, user: &User) -> Grants {
        if user.roles.contains(ROOT) {
            return Grants::Everything;
        }
        let with = |kind: Type| {
            let all = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
            let kinds = [kind as i32, Type::Readwrite as i32];
            Intervals::merge(all.filter(|permission| kinds.contains(&permission.perm_type)))
        };
        Grants::Ranges { read: with(Type::Read), write: with(Type::Write) }
    }
}
