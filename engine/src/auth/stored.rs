//! Builds an [`AuthStore`] from the users and roles that etcd has stored.
//!
//! Everything that etcd can have stored is accepted, and gives each user the same rights. That
//! includes what a change would refuse here: an empty range, a role that a user has but that does
//! not exist, and a store above `AUTH_STORE_BYTES_MAX`, which can then only shrink.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringbolt_proto::authpb::Permission;
use ringbolt_proto::authpb::permission::Type;

use super::format::{role_bytes, user_bytes};
use super::{AuthStore, REVISION_FIRST, ROOT, User};
use crate::limits::AUTH_STORE_BYTES_MAX;

/// The contents of etcd's three auth buckets.
#[derive(Clone, Debug, Default)]
pub struct StoredAuth {
    /// Whether access is checked.
    pub is_enabled: bool,
    /// The auth revision; 0 if none is stored.
    pub revision: u64,
    /// The users by name.
    pub users: BTreeMap<String, StoredUser>,
    /// The permissions of each role, in any order.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

/// One user of a [`StoredAuth`].
#[derive(Clone, Debug, Default)]
pub struct StoredUser {
    /// The bcrypt hash of the password. `None` for a user who can have no password.
    pub password_hash: Option<Bytes>,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
}

impl StoredAuth {
    /// Builds the store, and adds a warning for everything that is changed or looks wrong.
    #[must_use]
    pub fn into_store(self, warnings: &mut Vec<String>) -> AuthStore {
        let is_used = self.is_enabled || !self.users.is_empty() || !self.roles.is_empty();
        // A store in use must be past the first revision, or a checkpoint would leave it out as
        // never used.
        let revision = self.revision.max(REVISION_FIRST + u64::from(is_used));
        if is_used && revision != self.revision {
            warnings.push(format!("the auth revision {} is raised to {revision}", self.revision));
        }
        let mut store = AuthStore { is_enabled: self.is_enabled, revision, ..AuthStore::default() };
        for (name, stored) in self.roles {
            let permissions = normalize(&stored);
            if permissions != stored {
                warnings.push(format!(
                    "the permissions of the role {name:?} are sorted by key, and those for the \
                     same range are merged; they grant the same rights"
                ));
            }
            store.bytes += role_bytes(&name, &permissions);
            store.roles.insert(name, permissions);
        }
        for (name, StoredUser { password_hash, roles }) in self.users {
            let is_missing = |role: &&String| *role != ROOT && !store.roles.contains_key(*role);
            if let Some(role) = roles.iter().find(is_missing) {
                warnings.push(format!(
                    "the user {name:?} has the role {role:?}, which does not exist and grants \
                     nothing"
                ));
            }
            let user = User { password_hash, roles, grants: OnceCell::new() };
            store.bytes += user_bytes(&name, &user);
            store.users.insert(name, user);
        }
        if store.is_enabled && !store.users.values().any(|user| user.roles.contains(ROOT)) {
            warnings.push("authentication is enabled, but no user has the role root".to_owned());
        }
        if store.bytes > AUTH_STORE_BYTES_MAX {
            warnings.push(format!(
                "users and roles take {} bytes; none can be added above {AUTH_STORE_BYTES_MAX}",
                store.bytes
            ));
        }
        store
    }
}

/// Orders permissions by key, and leaves one per range. etcd can store a range twice, and revokes
/// both at once; here a revocation would leave the second in force.
fn normalize(stored: &[Permission]) -> Vec<Permission> {
    let mut merged: Vec<Permission> = Vec::new();
    let mut positions = BTreeMap::new();
    for permission in stored {
        let range = (&permission.key, &permission.range_end);
        let at = *positions.entry(range).or_insert(merged.len());
        let Some(kept) = merged.get_mut(at) else {
            merged.push(permission.clone());
            continue;
        };
        kept.perm_type = joined_type(kept.perm_type, permission.perm_type);
    }
    merged.sort_by(|one, other| one.key.cmp(&other.key));
    merged
}

/// The permission type that grants what both types do. An unknown type grants nothing.
pub(crate) fn joined_type(kept: i32, added: i32) -> i32 {
    match (Type::try_from(kept), Type::try_from(added)) {
        (Ok(one), Ok(other)) if one != other => Type::Readwrite as i32,
        (Ok(_), _) => kept,
        (Err(_), _) => added,
    }
}
