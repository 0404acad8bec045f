//! The buckets `auth`, `authUsers` and `authRoles`.
//!
//! etcd up to 3.6 stores names that are not UTF-8 if a client sends them. The API cannot carry
//! such a name, so its user or role is left out with a warning. That only takes rights away.

use bytes::Bytes;
use ringbolt_proto::authpb::Permission;

use super::{Source, integer};
use crate::auth::{AuthStore, StoredAuth, StoredUser};
use crate::etcd_files::bbolt::read::{Record, shown};
use crate::etcd_files::buckets;
use crate::protobuf::fields::{self, Field};

pub(super) fn read(
    source: &mut Source<'_>,
    warnings: &mut Vec<String>,
) -> Result<AuthStore, String> {
    let mut stored = StoredAuth::default();
    source.scan(buckets::AUTH, &mut |record| {
        match (record.key, record.value) {
            (buckets::AUTH_ENABLED, [flag @ (0 | 1)]) => stored.is_enabled = *flag == 1,
            (buckets::AUTH_ENABLED, _) => return Err("neither 0 nor 1".to_owned()),
            (buckets::AUTH_REVISION, value) => stored.revision = integer(value)?,
            _ => {}
        }
        Ok(())
    })?;
    source.scan(buckets::AUTH_USERS, &mut |record| {
        if let Some(name) = name_of("user", record, warnings) {
            stored.users.insert(name, decode_user(record.value)?);
        }
        Ok(())
    })?;
    source.scan(buckets::AUTH_ROLES, &mut |record| {
        if let Some(name) = name_of("role", record, warnings) {
            stored.roles.insert(name, decode_role(record.value)?);
        }
        Ok(())
    })?;
    Ok(stored.into_store(warnings))
}

fn name_of(kind: &str, record: Record<'_>, warnings: &mut Vec<String>) -> Option<String> {
    let name = String::from_utf8(record.key.to_vec()).ok();
    if name.is_none() {
        let name = shown(record.key);
        warnings.push(format!("the {kind} {name} is left out, because its name is not UTF-8"));
    }
    name
}

/// Decodes an `authpb.User`. One from before etcd 3.4 has no options, and so has a password.
fn decode_user(message: &[u8]) -> Result<StoredUser, String> {
    let (mut user, mut hash, mut has_password) = (StoredUser::default(), &[][..], true);
    fields::for_each(message, |number, field| {
        match (number, field) {
            (1, Field::Bytes(_name)) => {}
            (2, Field::Bytes(password)) => hash = password,
            // A role whose name is not UTF-8 gets its warning from `name_of`.
            (3, Field::Bytes(role)) => user.roles.extend(String::from_utf8(role.to_vec())),
            (4, Field::Bytes(options)) => fields::for_each(options, |number, field| {
                let (1, Field::Number(no_password)) = (number, field) else {
                    return fields::unknown(number);
                };
                has_password = no_password == 0;
                Ok(())
            })?,
            _ => return fields::unknown(number),
        }
        Ok(())
    })?;
    user.password_hash = has_password.then(|| Bytes::copy_from_slice(hash));
    Ok(user)
}

/// Decodes the permissions of an `authpb.Role`.
fn decode_role(message: &[u8]) -> Result<Vec<Permission>, String> {
    let mut permissions = Vec::new();
    fields::for_each(message, |number, field| {
        match (number, field) {
            (1, Field::Bytes(_name)) => {}
            (2, Field::Bytes(permission)) => permissions.push(decode_permission(permission)?),
            _ => return fields::unknown(number),
        }
        Ok(())
    })?;
    Ok(permissions)
}

fn decode_permission(message: &[u8]) -> Result<Permission, String> {
    let mut permission = Permission::default();
    fields::for_each(message, |number, field| {
        match (number, field) {
            (1, Field::Number(kind)) => permission.perm_type = fields::enumeration(kind)?,
            (2, Field::Bytes(key)) => permission.key = Bytes::copy_from_slice(key),
            (3, Field::Bytes(end)) => permission.range_end = Bytes::copy_from_slice(end),
            _ => return fields::unknown(number),
        }
        Ok(())
    })?;
    Ok(permission)
}
