//! The keys, leases and users with which a new keyspace in memory begins.
//!
//! They pass through neither the log nor a checkpoint, so no peer could ever get them. That is why
//! only a member that stays alone and keeps no files may begin this way.

use std::sync::{Arc, Mutex};

use super::config::{Mode, OpenError, ReplicaConfig};
use super::storage::ceiling_for;
use crate::auth::AuthStore;
use crate::lease::LeaseTable;
use crate::mvcc::Mvcc;
use crate::state::State;
use crate::wal::Wal;

/// Carries the contents to the shard that opens the keyspace. Clones share them, and the first
/// start takes them.
#[derive(Clone, Debug)]
pub struct InitialContents(Arc<Mutex<Option<(Mvcc, LeaseTable, AuthStore)>>>);

impl InitialContents {
    /// Keeps what clients have stored in `state`, and drops its members and their alarms.
    #[must_use]
    pub fn of(state: State) -> InitialContents {
        InitialContents(Arc::new(Mutex::new(Some((state.mvcc, state.leases, state.auth)))))
    }
}

/// Moves the initial contents of `config`, if it has any, into the empty `state`.
pub(super) async fn fill(
    state: &mut State,
    config: &ReplicaConfig,
    wal: &Wal,
) -> Result<(), OpenError> {
    let taken = config.initial_contents.as_ref().and_then(|it| it.0.lock().ok()?.take());
    let Some(contents) = taken else { return Ok(()) };
    assert_eq!(config.mode, Mode::Memory, "a restart would lose the initial contents");
    assert_eq!(state.applied().0, 0, "only a new keyspace has initial contents");
    (state.mvcc, state.leases, state.auth) = contents;
    // RP5: a new WAL has no revisions reserved.
    let reserved = wal.reserve_revisions(ceiling_for(state.mvcc.revision())).await;
    reserved.map_err(|failure| OpenError::Failed(failure.to_string()))
}
