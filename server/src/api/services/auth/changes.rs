//! The methods that change the auth store. Each request becomes an [`AuthChange`], with its
//! password replaced by a hash.

use bytes::Bytes;
use ringbolt_engine::auth::{AuthChange, Principal, decode_hash};
use ringbolt_engine::replica::Mode;
use ringbolt_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
};
use ringbolt_proto::method::Name;

use super::login::NO_PASSWORD_USER;
use super::{loss, propose};
use crate::api::auth::password;
use crate::api::services::{Keyspace, Unary, access, decode_request};
use crate::codec::grpc::{Code, Status};
use crate::limits::AUTH_NAME_BYTES_MAX;
use crate::log;
use crate::rpc::Call;
use crate::rpc::error;

/// Handles every method that changes the auth store. Their responses all have only a header, so
/// `AuthEnableResponse` serves for all of them.
pub(super) async fn change(keyspace: &Keyspace, call: &mut Call) -> Unary<AuthEnableResponse> {
    let change = decode(keyspace, call).await?;
    // The connection is charged for the request, but decoding has copied the names, so the copies
    // are charged here.
    let (user, role) = names(&change);
    let _charge = keyspace.charge(2 * user.iter().chain(&role).map(|it| it.len()).sum::<usize>());
    let principal = access::check_call(keyspace, call, |_, _| Ok(())).await?;
    let outcome = propose(keyspace, call, principal.clone(), change.clone()).await?;
    outcome.map_err(|error| error::status(&error))?;
    log_change(keyspace, call, &principal, &change);
    if matches!(change, AuthChange::Enable | AuthChange::Disable) {
        loss::record(keyspace, change == AuthChange::Enable).await;
    }
    Ok(AuthEnableResponse { header: Some(keyspace.header()) })
}

async fn decode(keyspace: &Keyspace, call: &mut Call) -> Result<AuthChange, Status> {
    Ok(match call.method.name {
        Name::AuthEnable => decode_request(call).map(|_: AuthEnableRequest| AuthChange::Enable)?,
        Name::AuthDisable => {
            decode_request(call).map(|_: AuthDisableRequest| AuthChange::Disable)?
        }
        Name::UserAdd => {
            let request: AuthUserAddRequest = decode_request(call)?;
            let password_hash = match request.options {
                Some(options) if options.no_password => None,
                _ if request.password.is_empty() && !request.hashed_password.is_empty() => {
                    Some(given_hash(&request.hashed_password)?)
                }
                _ => Some(hash(keyspace, call, request.password).await?),
            };
            AuthChange::UserAdd { user: new_name(request.name)?, password_hash }
        }
        Name::UserChangePassword => {
            let request: AuthUserChangePasswordRequest = decode_request(call)?;
            // As in etcd, an empty password stores an empty hash, which no password matches.
            let password_hash = if !request.password.is_empty() {
                hash(keyspace, call, request.password).await?
            } else {
                given_hash(&request.hashed_password)?
            };
            AuthChange::UserChangePassword { user: request.name, password_hash }
        }
        Name::UserDelete => {
            AuthChange::UserDelete { user: decode_request::<AuthUserDeleteRequest>(call)?.name }
        }
        Name::UserGrantRole => {
            let AuthUserGrantRoleRequest { user, role } = decode_request(call)?;
            AuthChange::UserGrantRole { user, role }
        }
        Name::UserRevokeRole => {
            let AuthUserRevokeRoleRequest { name, role } = decode_request(call)?;
            AuthChange::UserRevokeRole { user: name, role }
        }
        Name::RoleAdd => AuthChange::RoleAdd {
            role: new_name(decode_request::<AuthRoleAddRequest>(call)?.name)?,
        },
        Name::RoleDelete => {
            AuthChange::RoleDelete { role: decode_request::<AuthRoleDeleteRequest>(call)?.role }
        }
        Name::RoleGrantPermission => {
            let AuthRoleGrantPermissionRequest { name, perm } = decode_request(call)?;
            let missing = Status::new(Code::InvalidArgument, "etcdserver: permission not given");
            AuthChange::RoleGrantPermission { role: name, permission: perm.ok_or(missing)? }
        }
        Name::RoleRevokePermission => {
            let AuthRoleRevokePermissionRequest { role, key, range_end } = decode_request(call)?;
            AuthChange::RoleRevokePermission { role, key, range_end }
        }
        other => unreachable!("{other:?} does not change the auth store"),
    })
}

fn new_name(name: String) -> Result<String, Status> {
    if name.len() > AUTH_NAME_BYTES_MAX {
        let text = format!("ringbolt: a name may have at most {AUTH_NAME_BYTES_MAX} bytes");
        return Err(Status::new(Code::InvalidArgument, text));
    }
    Ok(name)
}

async fn hash(keyspace: &Keyspace, call: &Call, password: String) -> Result<Bytes, Status> {
    let cost = keyspace.settings.auth.bcrypt_cost;
    let work = move || password::hash(&password, cost);
    let hashed = keyspace.authenticator.workers.run(call.responder.closed(), work).await?;
    hashed.map_err(|text| Status::new(Code::Unknown, text))
}

/// Decodes the field `hashedPassword`.
fn given_hash(base64: &str) -> Result<Bytes, Status> {
    decode_hash(base64.as_bytes()).ok_or_else(|| Status::new(Code::Unknown, NO_PASSWORD_USER))
}

/// The user and the role that a change concerns.
fn names(change: &AuthChange) -> (Option<&String>, Option<&String>) {
    use AuthChange as C;
    match change {
        C::Enable | C::Disable | C::Authenticate { .. } => (None, None),
        C::UserAdd { user, .. } | C::UserDelete { user } | C::UserChangePassword { user, .. } => {
            (Some(user), None)
        }
        C::UserGrantRole { user, role } | C::UserRevokeRole { user, role } => {
            (Some(user), Some(role))
        }
        C::RoleAdd { role }
        | C::RoleDelete { role }
        | C::RoleGrantPermission { role, .. }
        | C::RoleRevokePermission { role, .. } => (None, Some(role)),
    }
}

/// Logs who changed what in the auth store. Only the member that received the request logs it.
fn log_change(keyspace: &Keyspace, call: &Call, caller: &Principal, change: &AuthChange) {
    let (user, role) = names(change);
    let config = keyspace.replica.config();
    let mut fields = vec![
        ("operation", change.name().into()),
        ("keyspace", config.cluster.keyspace.as_str().into()),
        ("remote-addr", call.client.name.as_str().into()),
    ];
    fields.extend(user.map(|name| ("user-name", name.as_str().into())));
    fields.extend(role.map(|name| ("role-name", name.as_str().into())));
    fields.extend(caller.name().map(|name| ("caller", (&**name).into())));
    log::info("changed the auth store", fields);
    if *change == AuthChange::Enable && config.mode == Mode::Memory {
        let message = "with --fsync=memory, users and roles are lost with the data, and the store \
                       then starts with auth disabled";
        log::warn(message, vec![]);
    }
}
