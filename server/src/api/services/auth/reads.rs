//! The methods that read the auth store. All are linearizable.

use bytes::Bytes;
use ringbolt_engine::Reason;
use ringbolt_engine::auth::{AuthStore, ROOT};
use ringbolt_proto::authpb::Permission;
use ringbolt_proto::authpb::permission::Type;
use ringbolt_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthStatusRequest, AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListRequest, AuthUserListResponse,
};

use crate::api::services::kv::read_barrier;
use crate::api::services::{Keyspace, Unary, access, decode_request};
use crate::codec::grpc::Status;
use crate::rpc::Call;
use crate::rpc::error::status_of;

/// Waits for the read barrier, then checks that the caller is an admin or a user that `is_exempt`.
async fn authorize(
    keyspace: &Keyspace,
    call: &Call,
    is_exempt: impl Fn(&AuthStore, &str) -> bool,
) -> Result<(), Status> {
    read_barrier(keyspace, call).await?;
    let checked = access::check(keyspace, call, |state, caller| match caller.name() {
        Some(name) if is_exempt(&state.auth, name) => Ok(()),
        _ => state.auth.check_admin(caller),
    });
    checked.map(drop)
}

/// `Auth/AuthStatus`. It needs no credentials, but an invalid token is reported.
pub(super) async fn status(keyspace: &Keyspace, call: &mut Call) -> Unary<AuthStatusResponse> {
    let _: AuthStatusRequest = decode_request(call)?;
    read_barrier(keyspace, call).await?;
    access::check(keyspace, &*call, |_, _| Ok(()))?;
    let store = &keyspace.replica.state().auth;
    let (enabled, auth_revision) = (store.is_enabled(), store.revision());
    Ok(AuthStatusResponse { header: Some(keyspace.header()), enabled, auth_revision })
}

/// `Auth/UserGet`, for an admin or that user.
pub(super) async fn user(keyspace: &Keyspace, call: &mut Call) -> Unary<AuthUserGetResponse> {
    let request: AuthUserGetRequest = decode_request(call)?;
    authorize(keyspace, call, |_, caller| caller == request.name).await?;
    let store = &keyspace.replica.state().auth;
    let user = store.user(&request.name).ok_or(status_of(Reason::UserNotFound))?;
    let roles = user.roles().iter().cloned().collect();
    Ok(AuthUserGetResponse { header: Some(keyspace.header()), roles })
}

/// `Auth/UserList`
pub(super) async fn users(keyspace: &Keyspace, call: &mut Call) -> Unary<AuthUserListResponse> {
    let _: AuthUserListRequest = decode_request(call)?;
    authorize(keyspace, call, |_, _| false).await?;
    let users = keyspace.replica.state().auth.user_names().cloned().collect();
    Ok(AuthUserListResponse { header: Some(keyspace.header()), users })
}

/// `Auth/RoleGet`, for an admin or a holder of the role. `root` is shown with what it allows.
pub(super) async fn role(keyspace: &Keyspace, call: &mut Call) -> Unary<AuthRoleGetResponse> {
    let AuthRoleGetRequest { role } = decode_request(call)?;
    let holds = |store: &AuthStore, caller: &str| {
        store.user(caller).is_some_and(|user| user.roles().contains(&role))
    };
    authorize(keyspace, call, holds).await?;
    let store = &keyspace.replica.state().auth;
    let granted = store.role(&role).ok_or(status_of(Reason::RoleNotFound))?;
    let perm = if role == ROOT {
        let (key, range_end) = (Bytes::new(), Bytes::from_static(&[0]));
        vec![Permission { perm_type: Type::Readwrite.into(), key, range_end }]
    } else {
        granted.to_vec()
    };
    Ok(AuthRoleGetResponse { header: Some(keyspace.header()), perm })
}

/// `Auth/RoleList`
pub(super) async fn roles(keyspace: &Keyspace, call: &mut Call) -> Unary<AuthRoleListResponse> {
    let _: AuthRoleListRequest = decode_request(call)?;
    authorize(keyspace, call, |_, _| false).await?;
    let roles = keyspace.replica.state().auth.role_names().cloned().collect();
    Ok(AuthRoleListResponse { header: Some(keyspace.header()), roles })
}
