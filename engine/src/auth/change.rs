//! Changes of the auth store. Each is checked completely before it changes anything, and the order
//! of the checks is etcd's.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use ringbolt_proto::authpb::Permission;

use super::format::{permission_bytes, role_bytes, text_bytes, user_bytes};
use super::intervals::OPEN_END;
use super::{AuthStore, ROOT, TokenDigest, User};
use crate::error::Reason;
use crate::limits::AUTH_STORE_BYTES_MAX;

/// One operation on the auth store, as it is stored in a Raft entry.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "each variant is the RPC of that name, with its request's fields")]
pub enum AuthChange {
    Enable,
    Disable,
    /// Issues a simple token to a user whose password was verified at auth revision `revision`.
    /// It changes no replicated state: each member keeps the token in its [`super::TokenTable`].
    Authenticate {
        user: String,
        revision: u64,
        token: TokenDigest,
    },
    /// `password_hash` is `None` for a user who can have no password.
    UserAdd {
        user: String,
        password_hash: Option<Bytes>,
    },
    UserDelete {
        user: String,
    },
    UserChangePassword {
        user: String,
        password_hash: Bytes,
    },
    UserGrantRole {
        user: String,
        role: String,
    },
    UserRevokeRole {
        user: String,
        role: String,
    },
    RoleAdd {
        role: String,
    },
    RoleDelete {
        role: String,
    },
    RoleGrantPermission {
        role: String,
        permission: Permission,
    },
    RoleRevokePermission {
        role: String,
        key: Bytes,
        range_end: Bytes,
    },
}

impl AuthChange {
    /// The operation's label in the apply metrics, as in etcd.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            AuthChange::Enable => "AuthEnable",
            AuthChange::Disable => "AuthDisable",
            AuthChange::Authenticate { .. } => "Authenticate",
            AuthChange::UserAdd { .. } => "AuthUserAdd",
            AuthChange::UserDelete { .. } => "AuthUserDelete",
            AuthChange::UserChangePassword { .. } => "AuthUserChangePassword",
            AuthChange::UserGrantRole { .. } => "AuthUserGrantRole",
            AuthChange::UserRevokeRole { .. } => "AuthUserRevokeRole",
            AuthChange::RoleAdd { .. } => "AuthRoleAdd",
            AuthChange::RoleDelete { .. } => "AuthRoleDelete",
            AuthChange::RoleGrantPermission { .. } => "AuthRoleGrantPermission",
            AuthChange::RoleRevokePermission { .. } => "AuthRoleRevokePermission",
        }
    }
}

impl AuthStore {
    /// Applies a change. Whether the caller may make it is not checked here.
    ///
    /// # Errors
    /// The reason to report to the client. Nothing has changed.
    pub fn apply(&mut self, change: &AuthChange) -> Result<(), Reason> {
        let summary = |it: &AuthStore| (it.is_enabled, it.bytes, it.users.len(), it.roles.len());
        let before = summary(self);
        self.change(change).inspect_err(|_| assert_eq!(summary(self), before, "AU2"))
    }

    fn change(&mut self, change: &AuthChange) -> Result<(), Reason> {
        match change {
            AuthChange::Enable => return self.enable(),
            AuthChange::Authenticate { revision, .. } => return self.check_login(*revision),
            AuthChange::Disable if !self.is_enabled => return Ok(()),
            AuthChange::Disable => self.is_enabled = false,
            AuthChange::UserAdd { user, password_hash } => {
                self.add_user(user, password_hash.as_deref())?;
            }
            AuthChange::UserDelete { user } => self.delete_user(user)?,
            AuthChange::UserChangePassword { user, password_hash } => {
                self.change_password(user, password_hash)?;
            }
            AuthChange::UserGrantRole { user, role } => {
                if !self.grant_role(user, role)? {
                    return Ok(());
                }
            }
            AuthChange::UserRevokeRole { user, role } => self.revoke_role(user, role)?,
            AuthChange::RoleAdd { role } => self.add_role(role)?,
            AuthChange::RoleDelete { role } => self.delete_role(role)?,
            AuthChange::RoleGrantPermission { role, permission } => {
                self.grant_permission(role, permission)?;
            }
            AuthChange::RoleRevokePermission { role, key, range_end } => {
                self.revoke_permission(role, key, range_end)?;
            }
        }
        self.revision = self.revision.saturating_add(1);
        Ok(())
    }

    fn enable(&mut self) -> Result<(), Reason> {
        if !self.user(ROOT).ok_or(Reason::RootUserMissing)?.roles.contains(ROOT) {
            return Err(Reason::RootRoleMissing);
        }
        self.is_enabled = true;
        Ok(())
    }

    /// Checks that a login may get a token. The password was verified at the auth revision
    /// `verified_at`, and counts only if the store has not changed since.
    fn check_login(&self, verified_at: u64) -> Result<(), Reason> {
        if !self.is_enabled {
            return Err(Reason::AuthNotEnabled);
        }
        if verified_at == self.revision { Ok(()) } else { Err(Reason::AuthOldRevision) }
    }

    /// Accounts for a record that changes its size from `old` to `new`, if the limit allows it.
    fn resize(&mut self, old: usize, new: usize) -> Result<(), Reason> {
        let bytes = self.bytes - old + new;
        if new > old && bytes > AUTH_STORE_BYTES_MAX {
            return Err(Reason::AuthStoreFull);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// While auth is enabled, root must stay able to administer the store.
    fn protect_root(&self, is_affected: bool) -> Result<(), Reason> {
        if self.is_enabled && is_affected { Err(Reason::InvalidAuthManagement) } else { Ok(()) }
    }

    fn add_user(&mut self, name: &str, password_hash: Option<&[u8]>) -> Result<(), Reason> {
        if name.is_empty() {
            return Err(Reason::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(Reason::UserExists);
        }
        let password_hash = password_hash.map(Bytes::copy_from_slice);
        let user = User { password_hash, roles: BTreeSet::new(), grants: OnceCell::new() };
        self.resize(0, user_bytes(name, &user))?;
        self.users.insert(name.to_owned(), user);
        Ok(())
    }

    fn delete_user(&mut self, name: &str) -> Result<(), Reason> {
        self.protect_root(name == ROOT)?;
        let user = self.users.remove(name).ok_or(Reason::UserNotFound)?;
        self.resize(user_bytes(name, &user), 0)
    }

    /// Succeeds without effect for a user who can have no password.
    fn change_password(&mut self, name: &str, hash: &[u8]) -> Result<(), Reason> {
        let user = self.user(name).ok_or(Reason::UserNotFound)?;
        let Some(old) = &user.password_hash else { return Ok(()) };
        self.resize(old.len(), hash.len())?;
        self.user_mut(name)?.password_hash = Some(Bytes::copy_from_slice(hash));
        Ok(())
    }

    /// Returns false if the user already has the role. `root` can be granted without being added.
    fn grant_role(&mut self, name: &str, role: &str) -> Result<bool, Reason> {
        let user = self.user(name).ok_or(Reason::UserNotFound)?;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(Reason::RoleNotFound);
        }
        if user.roles.contains(role) {
            return Ok(false);
        }
        self.resize(0, text_bytes(role))?;
        Ok(self.user_mut(name)?.roles.insert(role.to_owned()))
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<(), Reason> {
        self.protect_root(name == ROOT && role == ROOT)?;
        if !self.user_mut(name)?.roles.remove(role) {
            return Err(Reason::RoleNotGranted);
        }
        self.resize(text_bytes(role), 0)
    }

    fn add_role(&mut self, name: &str) -> Result<(), Reason> {
        if name.is_empty() {
            return Err(Reason::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(Reason::RoleExists);
        }
        self.resize(0, role_bytes(name, &[]))?;
        self.roles.insert(name.to_owned(), Vec::new());
        Ok(())
    }

    fn delete_role(&mut self, name: &str) -> Result<(), Reason> {
        self.protect_root(name == ROOT)?;
        let permissions = self.roles.remove(name).ok_or(Reason::RoleNotFound)?;
        self.forget_grants(name);
        let holders = self.users.values_mut().map(|user| usize::from(user.roles.remove(name)));
        let holders: usize = holders.sum();
        self.resize(role_bytes(name, &permissions) + holders * text_bytes(name), 0)
    }

    /// Replaces the type of a permission for the same range, or else adds one.
    fn grant_permission(&mut self, role: &str, permission: &Permission) -> Result<(), Reason> {
        let Permission { perm_type, key, range_end } = permission;
        let has_end = !range_end.is_empty() && range_end != OPEN_END;
        if key.is_empty() || (has_end && range_end <= key) {
            return Err(Reason::InvalidAuthManagement);
        }
        if let Some(at) = self.find_permission(role, key, range_end)? {
            self.permissions_mut(role)?[at].perm_type = *perm_type;
            return Ok(());
        }
        self.resize(0, permission_bytes(permission))?;
        // Copies, because the request's keys may keep a large receive buffer alive.
        let (key, range_end) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end));
        let permissions = self.permissions_mut(role)?;
        let at = permissions.partition_point(|other| other.key <= key);
        permissions.insert(at, Permission { perm_type: *perm_type, key, range_end });
        Ok(())
    }

    fn revoke_permission(&mut self, role: &str, key: &[u8], end: &[u8]) -> Result<(), Reason> {
        let at = self.find_permission(role, key, end)?.ok_or(Reason::PermissionNotGranted)?;
        let revoked = self.permissions_mut(role)?.remove(at);
        self.resize(permission_bytes(&revoked), 0)
    }

    fn find_permission(&self, role: &str, key: &[u8], end: &[u8]) -> Result<Option<usize>, Reason> {
        let permissions = self.role(role).ok_or(Reason::RoleNotFound)?;
        Ok(permissions.iter().position(|other| other.key == key && other.range_end == end))
    }

    /// A user for modification. Its cached permissions are dropped, because its roles may change.
    fn user_mut(&mut self, name: &str) -> Result<&mut User, Reason> {
        let user = self.users.get_mut(name).ok_or(Reason::UserNotFound)?;
        user.grants.take();
        Ok(user)
    }

    /// A role's permissions for modification. The cached permissions of its users are dropped.
    fn permissions_mut(&mut self, role: &str) -> Result<&mut Vec<Permission>, Reason> {
        self.forget_grants(role);
        self.roles.get_mut(role).ok_or(Reason::RoleNotFound)
    }

    fn forget_grants(&mut self, role: &str) {
        for holder in self.users.values_mut().filter(|user| user.roles.contains(role)) {
            holder.grants.take();
        }
    }
}
