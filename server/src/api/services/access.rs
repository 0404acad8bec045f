//! Finds out who is calling, and checks that against the auth store.
//!
//! | what | is checked |
//! |---|---|
//! | the method | by [`check_method`] before any handler runs, and again after a read barrier |
//! | the keys of a read | by its handler, after its last wait |
//! | a watch | at once, and before its next event whenever the auth store has changed |
//! | a write | before it is proposed, so that a stranger cannot fill the log; decided at apply |
//!
//! This member's state may lag behind a change that another member has acknowledged. Invariants:
//! - AC1 A call is denied only after the member has had time to catch up.
//! - AC2 A read never returns a newer state than the one that allowed it.
//! - AC3 A command that apply does not check is proposed only after a read barrier and a check.
//! - AC4 A snapshot or a backup contains the password hashes. A member that has a leader sends them
//!   to an unchecked caller (auth is disabled) only after a read barrier, because auth may just
//!   have been enabled.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use ringbolt_engine::Reason;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::state::State;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::method::{Access, Name};

use super::Keyspace;
use crate::api::auth::jwt::{Outdated, Verifier};
use crate::api::auth::{AuthSettings, Tokens, Workers, simple};
use crate::codec::grpc::{Code, Status};
use crate::rpc::error::status_of;
use crate::rpc::timing::Awaited;
use crate::rpc::{Call, ClientInfo, GATEWAY_COMMON_NAME_TEXT, GATEWAY_FIELD, Metadata, Responder};

/// What a method or a request demands of its caller.
type Rule = fn(&State, &Principal) -> Result<(), Reason>;

/// A keyspace's means of checking passwords and tokens.
pub(super) struct Authenticator {
    /// The threads that hash and verify passwords.
    pub(super) workers: Rc<Workers>,
    /// The thread that signs JWTs, so that a verified login does not queue behind the others again.
    pub(super) signers: Rc<Workers>,
    /// Whether `auth::loss` has recorded that auth is enabled.
    pub(super) is_recorded: Cell<bool>,
    /// The connection and the time of the last login that failed without a read barrier.
    pub(super) failed_locally: RefCell<(Weak<ClientInfo>, MonoTime)>,
    jwt: Option<RefCell<Verifier>>,
}

impl Authenticator {
    pub(super) fn new(io: &Io, settings: &AuthSettings, keyspace: &str) -> Authenticator {
        let jwt = match &settings.tokens {
            Tokens::Jwt(jwt) => Some(RefCell::new(Verifier::new(jwt.clone(), keyspace))),
            Tokens::None | Tokens::Simple => None,
        };
        let (workers, signers) = (Workers::new(io, settings.workers), Workers::new(io, 1));
        Authenticator {
            workers,
            signers,
            is_recorded: Cell::new(false),
            failed_locally: RefCell::default(),
            jwt,
        }
    }
}

/// What a client has presented, with a call and with its connection.
#[derive(Clone, Copy)]
pub(super) struct Credentials<'a> {
    pub(super) metadata: &'a Metadata,
    pub(super) client: &'a ClientInfo,
    /// Receives the authenticated user of the call.
    pub(super) responder: &'a Responder,
}

impl<'a> From<&'a Call> for Credentials<'a> {
    fn from(call: &'a Call) -> Credentials<'a> {
        Credentials { metadata: &call.metadata, client: &call.client, responder: &call.responder }
    }
}

impl Credentials<'_> {
    /// Identifies the caller. A token takes precedence over a client certificate, and the
    /// certificate's common name over the user of a Unix socket.
    fn principal(self, keyspace: &Keyspace, state: &State) -> Result<Principal, Status> {
        if let Some(token) = self.metadata.token().filter(|_| state.auth.is_enabled()) {
            return verify_token(keyspace, state, token);
        }
        let of_certificate = self.common_name(keyspace).filter(|_| !self.is_from_gateway());
        let name = of_certificate.filter(|name| !name.is_empty());
        // The auth revision is `u64::MAX`, so that no change of the auth store outdates these
        // credentials: the client could not get newer ones.
        Ok(match name.or(self.client.socket_user.as_deref()) {
            Some(name) => Principal::user(name.into(), u64::MAX),
            None if of_certificate.is_some() => Principal::nameless(u64::MAX),
            None => Principal::Anonymous,
        })
    }

    fn common_name(&self, keyspace: &Keyspace) -> Option<&str> {
        self.client.common_name.as_deref().filter(|_| keyspace.settings.auth.accepts_common_name)
    }

    fn is_from_gateway(self) -> bool {
        self.metadata.get(GATEWAY_FIELD).is_some()
    }
}

fn verify_token(keyspace: &Keyspace, state: &State, token: &str) -> Result<Principal, Status> {
    let invalid = || Status::new(Code::Unauthenticated, "etcdserver: invalid auth token");
    // A local login issues a simple token, whatever `--auth-token` says.
    let is_local = keyspace.authenticator.jwt.is_some()
        && simple::parse(token).is_some()
        && keyspace.replica.status().has_local_logins;
    if let Some(verifier) = keyspace.authenticator.jwt.as_ref().filter(|_| !is_local) {
        let login = verifier.borrow_mut().verify(token, keyspace.unix_time_s());
        return login.ok_or_else(invalid)?.principal(state).map_err(|outdated| match outdated {
            Outdated::History => invalid(),
            // This is the error with which etcd answers an older JWT after any change of users, if
            // the call names a key.
            Outdated::Password => status_of(Reason::AuthOldRevision),
        });
    }
    let is_accepted = is_local || matches!(keyspace.settings.auth.tokens, Tokens::Simple);
    let (index, digest) = simple::parse(token).filter(|_| is_accepted).ok_or_else(invalid)?;
    let of_etcd = || keyspace.replica.use_token(index, &simple::for_etcd(token)?);
    let user = keyspace.replica.use_token(index, &digest).or_else(of_etcd).ok_or_else(invalid)?;
    Ok(Principal::user(user, state.auth.revision()))
}

/// Whether `token` belongs to an administrator. It is used for requests that an etcd follower has
/// forwarded with its client's token.
pub(super) fn is_admin(keyspace: &Keyspace, token: &str) -> bool {
    let (state, token) = (keyspace.replica.state(), token.strip_prefix("Bearer ").unwrap_or(token));
    verify_token(keyspace, &state, token).is_ok_and(|user| state.auth.check_admin(&user).is_ok())
}

/// Identifies the caller and applies `rule`, both on this member's present state.
#[inline]
pub(super) fn check<'a>(
    keyspace: &Keyspace,
    credentials: impl Into<Credentials<'a>>,
    rule: impl FnOnce(&State, &Principal) -> Result<(), Reason>,
) -> Result<Principal, Status> {
    let state = keyspace.replica.state();
    // Once users exist, the caller is identified even while auth is disabled: it may be enabled
    // before the caller's write is applied.
    if state.auth.is_unused() {
        return Ok(Principal::Anonymous);
    }
    let credentials = credentials.into();
    let principal = credentials.principal(keyspace, &state)?;
    if let Some(user) = principal.name() {
        credentials.responder.set_user(user);
    }
    rule(&state, &principal).map_err(status_of)?;
    Ok(principal)
}

/// Like [`check`], but before it denies a call it gives this member time to catch up.
pub(super) async fn check_current<'a>(
    keyspace: &Keyspace,
    credentials: impl Into<Credentials<'a>>,
    rule: impl Fn(&State, &Principal) -> Result<(), Reason>,
) -> Result<Principal, Status> {
    let credentials = credentials.into();
    let checked = check(keyspace, credentials, &rule);
    if checked.is_ok() || !may_lag(keyspace) {
        return checked;
    }
    // Boxed, so that this rare wait does not enlarge the future of every read.
    Box::pin(catch_up(keyspace, credentials.responder)).await;
    check(keyspace, credentials, rule)
}

/// Like [`check_current`], but stops waiting when `call` is cancelled.
pub(super) async fn check_call(
    keyspace: &Keyspace,
    call: &Call,
    rule: impl Fn(&State, &Principal) -> Result<(), Reason>,
) -> Result<Principal, Status> {
    super::until_client_gone(call, check_current(keyspace, call, rule)).await?
}

/// Whether a leader may have committed changes that this member has not applied.
pub(super) fn may_lag(keyspace: &Keyspace) -> bool {
    !keyspace.replica.can_read_locally() && keyspace.replica.has_leader()
}

/// Waits until this member has applied all that the leader has committed, for at most one election
/// timeout. Returns whether it has caught up.
pub(super) async fn catch_up(keyspace: &Keyspace, responder: &Responder) -> bool {
    let _wait = keyspace.time_wait(responder, Awaited::ReadIndex);
    let (replica, time_max) = (&keyspace.replica, keyspace.replica.config().election_timeout());
    keyspace.io.timeout(time_max, replica.read_barrier()).await == Some(Ok(()))
}

/// AC4: called for a snapshot or a backup after this member has failed to catch up. Refuses it if
/// the local state has users but auth is disabled, because auth may have been enabled since. A
/// member without a leader does not refuse, because it may hold the last copy of the data.
pub(super) fn check_stale_export(keyspace: &Keyspace) -> Result<(), Status> {
    let auth = &keyspace.replica.state().auth;
    if auth.is_unused() || auth.is_enabled() || !may_lag(keyspace) {
        return Ok(());
    }
    let text = "ringbolt: this member is behind its leader and cannot tell whether authentication \
        is enabled; use another member";
    Err(Status::new(Code::Unavailable, text))
}

/// The check that the method table demands of the caller. `None` if the method is open to all, or
/// if its handler checks the permissions on the keys.
fn method_rule(call: &Call) -> Option<Rule> {
    match call.method.access {
        Access::Open | Access::Keys => None,
        Access::User => Some(|state, caller| state.auth.check_authenticated(caller)),
        Access::Admin => Some(|state, caller| state.auth.check_admin(caller)),
    }
}

/// AC2, AC3: checks the caller against the method table again, because the auth store may have
/// changed while `call` waited.
#[inline]
pub(super) fn check_method_again(keyspace: &Keyspace, call: &Call) -> Result<(), Status> {
    method_rule(call).map_or(Ok(()), |rule| check(keyspace, call, rule).map(drop))
}

/// Whether an admin-only `call` must wait for this member to catch up before it is checked, because
/// auth may have been enabled or an admin's role revoked. The methods that are excluded here need
/// no such wait, because their handlers have a read barrier.
#[inline]
pub(super) fn must_catch_up(keyspace: &Keyspace, call: &Call) -> bool {
    use Name::{BackupFull, BackupLog, MemberAdd, MemberPromote, MemberRemove, MemberUpdate};
    call.method.access == Access::Admin
        && !matches!(call.method.name, BackupFull | BackupLog | Name::Snapshot)
        && !matches!(call.method.name, MemberAdd | MemberRemove | MemberUpdate | MemberPromote)
        && may_lag(keyspace)
}

/// Passes `call` to `route` if the method table allows it, and otherwise ends it.
pub(super) fn check_method(keyspace: &Rc<Keyspace>, call: Call, route: fn(&Rc<Keyspace>, Call)) {
    let credentials = Credentials::from(&call);
    let is_enabled = keyspace.replica.state().auth.is_enabled();
    let is_named = || credentials.common_name(keyspace).is_some_and(|name| !name.is_empty());
    if is_enabled && credentials.is_from_gateway() && is_named() {
        return call.responder.finish(Status::new(Code::InvalidArgument, GATEWAY_COMMON_NAME_TEXT));
    }
    let Some(rule) = method_rule(&call) else { return route(keyspace, call) };
    let owned = keyspace.clone();
    super::run(keyspace, "authorize", async move {
        if must_catch_up(&owned, &call)
            && let Err(status) =
                super::until_client_gone(&call, catch_up(&owned, &call.responder)).await
        {
            return call.responder.finish(status);
        }
        match check_call(&owned, &call, rule).await {
            Ok(_) => route(&owned, call),
            Err(status) => call.responder.finish(status),
        }
    });
}
