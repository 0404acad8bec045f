//! `Auth/Authenticate`: verifies a password and issues a token.

use std::rc::Rc;

use bytes::Bytes;
use ringbolt_engine::auth::{AuthChange, Principal};
use ringbolt_engine::{Error, Reason};
use ringbolt_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

use super::propose;
use crate::api::auth::jwt::Login;
use crate::api::auth::simple::Secret;
use crate::api::auth::{Tokens, password};
use crate::api::services::kv::read_barrier;
use crate::api::services::{Keyspace, decode_request};
use crate::codec::grpc::{Code, Status};
use crate::limits::LOGIN_RETRY_TIME_MAX;
use crate::log;
use crate::rpc::error::{self, TRY_ANOTHER_MEMBER, status_of};
use crate::rpc::{Call, GATEWAY_FIELD};

/// etcd's error text for a login as a user that has no password. It is also the error for an
/// invalid `hashedPassword`.
pub(super) const NO_PASSWORD_USER: &str =
    "auth: authentication failed, password was given for no password user";

const UNKNOWN_HERE: &str = "ringbolt: authentication failed on a member that is cut off from its \
    cluster; check the user and the password, or use another member";

/// Verifies the password and issues a token. If the auth store changes meanwhile, it starts over,
/// but runs bcrypt again only if the user's password hash has changed.
pub(super) async fn authenticate(
    keyspace: &Keyspace,
    call: &mut Call,
) -> Result<AuthenticateResponse, Status> {
    // An unauthenticated call may wait long for a worker, so it keeps only the part of the password
    // that bcrypt reads.
    let (name, given) = decode_request(call).map(|request: AuthenticateRequest| {
        (request.name, password::significant(&request.password))
    })?;
    let mut verified = None;
    loop {
        if !keyspace.replica.status().has_local_logins {
            read_barrier(keyspace, call).await?;
        }
        let (hash, revision) = stored_hash(keyspace, call, &name)?;
        if verified.as_ref() != Some(&hash) {
            let (given, stored) = (given.clone(), hash.clone());
            let verify = move || password::matches(given, &stored);
            if !keyspace.authenticator.workers.run(call.responder.closed(), verify).await? {
                return Err(failed(keyspace, call, Some(&name), wrong_password()));
            }
            verified = Some(hash);
        } else if let Some(token) = issue(keyspace, call, &name, revision).await? {
            return Ok(AuthenticateResponse { header: Some(keyspace.header()), token });
        }
    }
}

/// The user's password hash, and the auth revision at which it was read.
fn stored_hash(keyspace: &Keyspace, call: &Call, name: &str) -> Result<(Bytes, u64), Status> {
    let store = &keyspace.replica.state().auth;
    if !store.is_enabled() {
        return Err(status_of(Reason::AuthNotEnabled));
    }
    let user = store.user(name).ok_or_else(|| failed(keyspace, call, None, wrong_password()))?;
    let no_password = Status::new(Code::Unknown, NO_PASSWORD_USER);
    let hash =
        user.password_hash().ok_or_else(|| failed(keyspace, call, Some(name), no_password))?;
    Ok((hash.clone(), store.revision()))
}

/// Issues a token for `user`, whose password was verified at the auth revision `revision`. Returns
/// `None` if the auth store has changed since.
async fn issue(
    keyspace: &Keyspace,
    call: &Call,
    user: &str,
    revision: u64,
) -> Result<Option<String>, Status> {
    let user = user.to_owned();
    match keyspace.settings.auth.tokens.clone() {
        Tokens::None => Err(failed(keyspace, call, Some(&user), wrong_password())),
        // Without a read barrier, the member issues a token that only it knows, and never a JWT:
        // the password may have changed since, and other members would accept a JWT.
        _ if keyspace.replica.status().has_local_logins => {
            let secret = generate_secret()?.into_local();
            let index = keyspace.replica.issue_local_token(&user, secret.digest());
            Ok(Some(secret.into_token(index)))
        }
        Tokens::Jwt(jwt) => {
            let name = keyspace.replica.config().cluster.keyspace.clone();
            let login = Login::new(&keyspace.replica.state(), &user);
            assert_eq!(login.revision, revision, "no await since the password hash was read");
            let now_s = keyspace.unix_time_s();
            let sign = move || jwt.issue(&name, &login, now_s);
            let token = keyspace.authenticator.signers.run(call.responder.closed(), sign).await?;
            let unsigned =
                |text| failed(keyspace, call, Some(&user), Status::new(Code::Unknown, text));
            token.map(Some).map_err(unsigned)
        }
        Tokens::Simple => {
            let secret = generate_secret()?;
            let token =
                if keyspace.replica.is_mixed() { secret.for_etcd() } else { secret.digest() };
            let change = AuthChange::Authenticate { user, revision, token };
            match propose(keyspace, call, Principal::Anonymous, change).await? {
                Ok(index) => Ok(Some(secret.into_token(index))),
                Err(Error::Refuse(Reason::AuthOldRevision)) => Ok(None),
                Err(other) => Err(error::status(&other)),
            }
        }
    }
}

fn generate_secret() -> Result<Secret, Status> {
    Secret::generate()
        .ok_or_else(|| Status::new(Code::Internal, "ringbolt: no random bytes for a token"))
}

fn wrong_password() -> Status {
    let text = "etcdserver: authentication failed, invalid user ID or password";
    Status::new(Code::InvalidArgument, text)
}

/// Logs a failed login. An unknown name is not logged: it may be a password in the wrong field.
fn failed(keyspace: &Keyspace, call: &Call, known_user: Option<&str>, status: Status) -> Status {
    let mut fields = vec![
        ("keyspace", keyspace.replica.config().cluster.keyspace.as_str().into()),
        ("remote-addr", call.client.name.as_str().into()),
    ];
    fields.extend(known_user.map(|name| ("user-name", name.into())));
    fields.push(("error", (&*status.message).into()));
    log::warn("authentication failed", fields);
    if keyspace.replica.status().has_local_logins { local_failure(keyspace, call) } else { status }
}

/// The cluster may have a newer password than this member, so etcd's Go client is first sent to its
/// next endpoint. If it has none and comes back at once, it is told the reason.
fn local_failure(keyspace: &Keyspace, call: &Call) -> Status {
    let (client, now) = (Rc::downgrade(&call.client), keyspace.io.now());
    let (last, at) = keyspace.authenticator.failed_locally.replace((client.clone(), now));
    let is_back = last.ptr_eq(&client) && now.since(at) < LOGIN_RETRY_TIME_MAX;
    let is_told = is_back || call.metadata.get(GATEWAY_FIELD).is_some();
    Status::new(Code::Unavailable, if is_told { UNKNOWN_HERE } else { TRY_ANOTHER_MEMBER })
}
