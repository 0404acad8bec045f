//! The login with a user name and a password.

use std::io;

use ringbolt_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

use super::Status;

/// Returns the token of a user. Like etcd's client, it goes on without a token if the server has
/// authentication disabled. `authenticate` makes the call `Auth.Authenticate`, because each caller
/// has its own transport and limits.
pub fn log_in(
    name: &str,
    password: &str,
    authenticate: impl FnOnce(&AuthenticateRequest) -> io::Result<AuthenticateResponse>,
) -> io::Result<Option<String>> {
    let is_disabled = |status: &Status| status.message.ends_with("authentication is not enabled");
    match authenticate(&AuthenticateRequest { name: name.into(), password: password.into() }) {
        Ok(response) => Ok(Some(response.token)),
        Err(error) if Status::of(&error).is_some_and(is_disabled) => Ok(None),
        Err(error) => Err(error),
    }
}
