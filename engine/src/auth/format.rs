//! The encoding of the auth store in a checkpoint, and of an [`AuthChange`] in a command.
//!
//! ```text
//! store       u8 enabled, u64 auth revision
//!             u32 count, then for each user by name: text name, password, texts roles
//!             u32 count, then for each role by name: text name, u32 count, permissions by key
//! password    u8 0 (the user can have none), or u8 1 and bytes bcrypt hash
//! permission  i32 type, bytes key, bytes range end
//! change      u8 operation, then the fields of its variant in order; see `put_change`
//! ```
//!
//! Integers are little-endian. Bytes and texts have a `u32` length in front.

use std::cell::OnceCell;

use bytes::{BufMut, Bytes, BytesMut};
use ringbolt_proto::authpb::Permission;

use super::{AuthChange, AuthStore, User};
use crate::codec::{Reader, put_bytes, put_count, put_text};

/// The size of a count or a length.
const LENGTH_BYTES: usize = 4;

impl AuthStore {
    /// Appends the whole store to `out`.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(self.is_enabled));
        out.put_u64_le(self.revision);
        let end = out.len() + 2 * LENGTH_BYTES + self.bytes;
        put_count(out, self.users.len());
        for (name, user) in &self.users {
            put_text(out, name);
            put_password(out, user.password_hash.as_ref());
            put_count(out, user.roles.len());
            user.roles.iter().for_each(|role| put_text(out, role));
        }
        put_count(out, self.roles.len());
        for (name, permissions) in &self.roles {
            put_text(out, name);
            put_count(out, permissions.len());
            permissions.iter().for_each(|permission| put_permission(out, permission));
        }
        assert_eq!(out.len(), end, "AU1: the size of the auth store is miscounted");
    }

    /// Reads what `encode` wrote.
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<AuthStore, String> {
        let (is_enabled, revision) = (reader.bool()?, reader.u64()?);
        let mut store = AuthStore { is_enabled, revision, ..AuthStore::default() };
        for _ in 0..reader.count(2 * LENGTH_BYTES)? {
            let (name, password_hash) = (reader.text()?, take_password(reader)?);
            let roles = reader.texts()?.into_iter().collect();
            let user = User { password_hash, roles, grants: OnceCell::new() };
            store.bytes += user_bytes(&name, &user);
            if store.users.insert(name, user).is_some() {
                return Err("a user is listed twice".to_owned());
            }
        }
        for _ in 0..reader.count(2 * LENGTH_BYTES)? {
            let (name, count) = (reader.text()?, reader.count(3 * LENGTH_BYTES)?);
            let permissions: Vec<_> =
                (0..count).map(|_| take_permission(reader)).collect::<Result<_, _>>()?;
            store.bytes += role_bytes(&name, &permissions);
            if store.roles.insert(name, permissions).is_some() {
                return Err("a role is listed twice".to_owned());
            }
        }
        Ok(store)
    }
}

/// Writes a change. An operation's number must never be reused.
pub(crate) fn put_change(out: &mut BytesMut, change: &AuthChange) {
    let mut begin = |operation: u8, names: &[&String]| {
        out.put_u8(operation);
        names.iter().for_each(|name| put_text(out, name));
    };
    match change {
        AuthChange::Enable => begin(0, &[]),
        AuthChange::Disable => begin(1, &[]),
        AuthChange::Authenticate { user, revision, token } => {
            begin(2, &[user]);
            out.put_u64_le(*revision);
            out.put_slice(token);
        }
        AuthChange::UserAdd { user, password_hash } => {
            begin(3, &[user]);
            put_password(out, password_hash.as_ref());
        }
        AuthChange::UserDelete { user } => begin(4, &[user]),
        AuthChange::UserChangePassword { user, password_hash } => {
            begin(5, &[user]);
            put_bytes(out, password_hash);
        }
        AuthChange::UserGrantRole { user, role } => begin(6, &[user, role]),
        AuthChange::UserRevokeRole { user, role } => begin(7, &[user, role]),
        AuthChange::RoleAdd { role } => begin(8, &[role]),
        AuthChange::RoleDelete { role } => begin(9, &[role]),
        AuthChange::RoleGrantPermission { role, permission } => {
            begin(10, &[role]);
            put_permission(out, permission);
        }
        AuthChange::RoleRevokePermission { role, key, range_end } => {
            begin(11, &[role]);
            put_bytes(out, key);
            put_bytes(out, range_end);
        }
    }
}

/// Reads what `put_change` wrote.
pub(crate) fn take_change(from: &mut Reader<'_>) -> Result<AuthChange, String> {
    Ok(match from.u8()? {
        0 => AuthChange::Enable,
        1 => AuthChange::Disable,
        2 => AuthChange::Authenticate {
            user: from.text()?,
            revision: from.u64()?,
            token: from.array()?,
        },
        3 => AuthChange::UserAdd { user: from.text()?, password_hash: take_password(from)? },
        4 => AuthChange::UserDelete { user: from.text()? },
        5 => AuthChange::UserChangePassword { user: from.text()?, password_hash: from.bytes()? },
        6 => AuthChange::UserGrantRole { user: from.text()?, role: from.text()? },
        7 => AuthChange::UserRevokeRole { user: from.text()?, role: from.text()? },
        8 => AuthChange::RoleAdd { role: from.text()? },
        9 => AuthChange::RoleDelete { role: from.text()? },
        10 => AuthChange::RoleGrantPermission {
            role: from.text()?,
            permission: take_permission(from)?,
        },
        11 => AuthChange::RoleRevokePermission {
            role: from.text()?,
            key: from.bytes()?,
            range_end: from.bytes()?,
        },
        other => return Err(format!("auth operation {other} is unknown")),
    })
}

fn put_password(out: &mut BytesMut, hash: Option<&Bytes>) {
    out.put_u8(u8::from(hash.is_some()));
    if let Some(hash) = hash {
        put_bytes(out, hash);
    }
}

fn take_password(reader: &mut Reader<'_>) -> Result<Option<Bytes>, String> {
    reader.bool()?.then(|| reader.bytes()).transpose()
}

fn put_permission(out: &mut BytesMut, permission: &Permission) {
    out.put_i32_le(permission.perm_type);
    put_bytes(out, &permission.key);
    put_bytes(out, &permission.range_end);
}

fn take_permission(reader: &mut Reader<'_>) -> Result<Permission, String> {
    Ok(Permission { perm_type: reader.i32()?, key: reader.bytes()?, range_end: reader.bytes()? })
}

pub(super) fn text_bytes(text: &str) -> usize {
    LENGTH_BYTES + text.len()
}

pub(super) fn permission_bytes(permission: &Permission) -> usize {
    size_of::<i32>() + 2 * LENGTH_BYTES + permission.key.len() + permission.range_end.len()
}

pub(super) fn user_bytes(name: &str, user: &User) -> usize {
    let password = 1 + user.password_hash.as_ref().map_or(0, |hash| LENGTH_BYTES + hash.len());
    let roles: usize = user.roles.iter().map(|role| text_bytes(role)).sum();
    text_bytes(name) + password + LENGTH_BYTES + roles
}

pub(super) fn role_bytes(name: &str, permissions: &[Permission]) -> usize {
    text_bytes(name) + LENGTH_BYTES + permissions.iter().map(permission_bytes).sum::<usize>()
}
