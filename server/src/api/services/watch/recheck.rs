//! Checks the permissions of a stream's new watchers again, if the auth store changes while this
//! member catches up with the leader.
//!
//! A watcher is authorized against this member's state, which may lack an acknowledged `auth
//! enable` or revocation. Waiting for a read barrier first would cost each watcher a round trip,
//! and a member without a leader could not create watchers at all. So the barrier runs concurrently
//! with the stream. Until it ends, any change of the auth store has the watchers checked again
//! before the next event is sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::End;
use ringbolt_engine::state::State;

use super::watchers::Watchers;
use crate::api::services::Keyspace;
use crate::api::services::access::{self, Credentials};
use crate::codec::grpc::{Code, Status};

/// The wait of one stream for this member to catch up.
#[derive(Default)]
pub(super) struct Recheck {
    /// The version of the auth store that authorized the watchers; `None` if no check is
    /// outstanding.
    allowed_by: Option<AuthVersion>,
    barrier: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

/// The auth revision, and whether auth is enabled: enabling it does not advance the revision.
type AuthVersion = (u64, bool);

fn auth_version(keyspace: &Keyspace) -> AuthVersion {
    let store = &keyspace.replica.state().auth;
    (store.revision(), store.is_enabled())
}

impl Recheck {
    /// Notes that the present state has allowed a watcher.
    pub(super) fn begin(&mut self, keyspace: &Keyspace) {
        if keyspace.replica.can_read_locally() {
            return;
        }
        self.allowed_by.get_or_insert_with(|| auth_version(keyspace));
        let (io, replica) = (keyspace.io.clone(), keyspace.replica.clone());
        // A barrier begins when it is first polled, so a burst of watchers shares one.
        self.barrier = Some(Box::pin(async move {
            while !replica.has_leader() || replica.read_barrier().await.is_err() {
                io.sleep(replica.config().election_timeout()).await;
            }
        }));
    }

    /// Ready once, when this member has caught up. Call [`Recheck::run`] then.
    pub(super) fn poll_caught_up(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(barrier) = &mut self.barrier else { return Poll::Pending };
        barrier.as_mut().poll(context).map(|()| self.barrier = None)
    }

    /// Whether [`Recheck::run`] has anything to do.
    #[inline]
    pub(super) fn is_outstanding(&self) -> bool {
        self.allowed_by.is_some()
    }

    /// Checks all watchers if the auth store has changed. The error ends the stream, with the code
    /// on which clients create their watchers again and so learn which of them are denied.
    pub(super) async fn run(
        &mut self,
        keyspace: &Keyspace,
        credentials: Credentials<'_>,
        watchers: &Watchers,
    ) -> Result<(), Status> {
        if self.allowed_by.is_some_and(|version| version != auth_version(keyspace)) {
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
            let checked = access::check_current(keyspace, credentials, rule).await;
            checked.map_err(|denial| Status { code: Code::Unavailable, ..denial })?;
        }
        self.allowed_by = self.barrier.is_some().then(|| auth_version(keyspace));
        Ok(())
    }
}
