//! The Auth service: `login` issues tokens, `changes` edits users and roles, `reads` lists them.

mod changes;
mod login;
pub(super) mod loss;
mod reads;

use std::rc::Rc;

use prost::Message;
use ringbolt_engine::auth::{AuthChange, Principal};
use ringbolt_engine::state::{Command, Reply};
use ringbolt_engine::{Error, RaftIndex};
use ringbolt_proto::method::Name;

use super::{Keyspace, until_client_gone};
use crate::codec::grpc::Status;
use crate::rpc::Call;
use crate::rpc::timing::Awaited;

/// Handles a call of any method of the service.
pub(super) async fn serve(keyspace: Rc<Keyspace>, mut call: Call) {
    let response = match call.method.name {
        Name::Authenticate => login::authenticate(&keyspace, &mut call).await.map(encode),
        Name::AuthStatus => reads::status(&keyspace, &mut call).await.map(encode),
        Name::UserGet => reads::user(&keyspace, &mut call).await.map(encode),
        Name::UserList => reads::users(&keyspace, &mut call).await.map(encode),
        Name::RoleGet => reads::role(&keyspace, &mut call).await.map(encode),
        Name::RoleList => reads::roles(&keyspace, &mut call).await.map(encode),
        _ => changes::change(&keyspace, &mut call).await.map(encode),
    };
    super::large::respond_encoded(&keyspace, call, response).await;
}

fn encode(response: impl Message) -> bytes::Bytes {
    response.encode_to_vec().into()
}

/// Proposes a change and returns the index of its entry. The outer error means that the client has
/// left; the change may then still take effect.
async fn propose(
    keyspace: &Keyspace,
    call: &Call,
    principal: Principal,
    change: AuthChange,
) -> Result<Result<RaftIndex, Error>, Status> {
    let applied = async {
        let receipt =
            keyspace.replica.submit_as(principal, Command::Auth(change), call.deadline)?;
        match receipt.await.unwrap_or(Err(Error::Stop))? {
            Reply::Auth(index) => Ok(index),
            other => unreachable!("an auth change has the reply {other:?}"),
        }
    };
    let _wait = keyspace.time_wait(&call.responder, Awaited::Replication);
    until_client_gone(call, applied).await
}
