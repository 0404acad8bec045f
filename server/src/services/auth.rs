//! The Auth service of a server that has no users: what clients need that were given one.
//!
//! A client with a user and a password asks for a token before anything else, and does without one
//! when it hears that authentication is off.

use std::rc::Rc;

use ringbolt_proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
};

use super::kv::read_barrier;
use super::{Keyspace, decode_request, respond};
use crate::grpc::{Code, Status};
use crate::rpc::Call;

/// The revision of users and roles in a store that never had any. Source: etcd, auth store.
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
