//! Checks the permissions of a stream's watchers again after each change of users or roles, before
//! their next event.
//!
//! A watch outlives the token with which it was opened, as in etcd. So the stream remembers its
//! user, and presents its credentials again only if that user no longer suffices.

use std::sync::Arc;

use bytes::Bytes;
use ringbolt_engine::auth::{AuthStore, Principal};
use ringbolt_engine::mvcc::End;
use ringbolt_engine::state::State;

use super::watchers::Watchers;
use crate::api::services::Keyspace;
use crate::api::services::access::{self, Credentials};
use crate::codec::grpc::{Code, Status};

/// What has allowed the watchers of one stream.
#[derive(Default)]
pub(super) struct Recheck {
    version: AuthVersion,
    /// The user's name and password hash. The hash tells a user from a later one of the same name,
    /// and lets a new password shut out whoever had the old one.
    user: Option<(Arc<str>, Option<Bytes>)>,
}

/// The auth revision, and whether auth is enabled: enabling it does not advance the revision.
type AuthVersion = (u64, bool);

fn version_of(auth: &AuthStore) -> AuthVersion {
    (auth.revision(), auth.is_enabled())
}

impl Recheck {
    /// Notes that the present state allows `caller` all watchers of the stream.
    pub(super) fn allowed(keyspace: &Keyspace, caller: &Principal) -> Recheck {
        let auth = &keyspace.replica.state().auth;
        let with_hash =
            |name: &Arc<str>| Some((name.clone(), auth.user(name)?.password_hash().cloned()));
        Recheck { version: version_of(auth), user: caller.name().and_then(with_hash) }
    }

    /// Whether `auth` is unchanged. If not, [`Recheck::run`] must precede the next event.
    #[inline]
    pub(super) fn is_current(&self, auth: &AuthStore) -> bool {
        self.version == version_of(auth)
    }

    /// Checks all watchers. The error ends the stream, with the code on which clients log in and
    /// create their watchers again, and so learn which of them are denied.
    pub(super) async fn run(
        &mut self,
        keyspace: &Keyspace,
        credentials: Credentials<'_>,
        watchers: &Watchers,
    ) -> Result<(), Status> {
        let rule = |state: &State, caller: &Principal| {
            watchers.try_for_each_range(|range| {
                let end: &[u8] = match &range.end {
                    End::Single => &[],
                    End::Before(end) => end,
                    End::Unbounded => &[0],
                };
                state.authorize_read(caller, &range.start, end)
            })
        };
        let known = self.unchanged_user(&keyspace.replica.state().auth);
        let caller = match known.filter(|user| rule(&keyspace.replica.state(), user).is_ok()) {
            Some(user) => user,
            None => access::check_current(keyspace, credentials, rule)
                .await
                .map_err(|denial| Status { code: Code::Unavailable, ..denial })?,
        };
        *self = Recheck::allowed(keyspace, &caller);
        Ok(())
    }

    /// The stream's user, if it still exists and has the same password.
    fn unchanged_user(&self, auth: &AuthStore) -> Option<Principal> {
        let (name, hash) = self.user.as_ref()?;
        let is_same = auth.user(name)?.password_hash() == hash.as_ref();
        is_same.then(|| Principal::user(name.clone(), auth.revision()))
    }
}
