//! The part of the Auth service that clients need when authentication is disabled.
//!
//! A client that is configured with a user and password requests a token first. It continues
//! without one when the server responds that authentication is not enabled.

use std::rc::Rc;

use ringbolt_proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
};

use super::kv::read_barrier;
use super::{Keyspace, decode_request, respond};
use crate::grpc::{Code, Status};
use crate::rpc::Call;

/// The auth revision of a store that never had users or roles. Source: etcd's auth store.
const AUTH_REVISION_FIRST: u64 = 1;

/// `Auth/Authenticate`
pub(super) async fn authenticate(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let _: AuthenticateRequest = decode_request(&mut call)?;
        read_barrier(&keyspace).await?;
        let text = "etcdserver: authentication is not enabled";
        Err::<AuthenticateResponse, Status>(Status::new(Code::FailedPrecondition, text))
    };
    let result = result.await;
    respond(call, result);
}

/// `Auth/AuthStatus`
pub(super) async fn status(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let _: AuthStatusRequest = decode_request(&mut call)?;
        read_barrier(&keyspace).await?;
        Ok::<_, Status>(AuthStatusResponse {
            header: Some(keyspace.header()),
            enabled: false,
            auth_revision: AUTH_REVISION_FIRST,
        })
    };
    let result = result.await;
    respond(call, result);
}
