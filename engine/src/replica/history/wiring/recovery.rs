//! Finishes the recovery of a member that may have lost data, once it has caught up with the
//! leader.
//!
//! The member clears its records of the loss, so that the next start does not recover again. If it
//! has set damaged files aside, it deletes them, but only if its new state is durable and has all
//! that those files are known to have held. Otherwise the files stay for the operator.

use std::io;
use std::rc::Rc;

use ringbolt_io::error_text;

use super::claims::reached;
use crate::limits::SET_ASIDE_POLL_INTERVAL;
use crate::replica::{Replica, sleep_while};
use crate::state::State;
use crate::store::member_file::MemberFile;
use crate::store::set_aside;
use crate::wal::{Batch, Wal};

impl Replica {
    /// Clears the records of the loss, so that the next start does not recover again.
    pub(in crate::replica) async fn finish_recovery(self: Rc<Self>) {
        tracing::info!("this member has caught up with the leader, and votes again");
        let Some(wal) = self.wal() else { return };
        // On a failure, the next turn sees it in the WAL and stops the member.
        if wal.record_fence().await.is_err() {
            return;
        }
        if let Err(error) = self.release_set_aside(&wal).await {
            let error = error_text(&error);
            tracing::warn!(error, "cannot delete the files that were set aside; delete them");
        }
        if !self.view.get().is_recovering {
            self.cluster.record.recovered(reached(&self.state()));
        }
    }

    /// Deletes the damaged files that the peers' state has replaced, once that is durable (AS2).
    async fn release_set_aside(&self, wal: &Wal) -> io::Result<()> {
        let (io, config, commit) = (&self.io, &self.config, self.view.get().commit);
        let names = set_aside::held_by_peers(io, config).await?;
        if names.is_empty() {
            return Ok(());
        }
        sleep_while(io, config.heartbeat_interval, || self.view.get().applied < commit).await;
        let sync = wal.append(Batch { entries: Vec::new(), hard_state: None, must_sync: true });
        let synced = wal.wait_durable(sync).await.and(wal.persist_watermark().await);
        synced.map_err(|failure| io::Error::other(failure.to_string()))?;
        for name in names {
            let then = MemberFile::load(io, &config.directory.join(&name)).await;
            if then.is_some_and(|then| holds(&self.state(), &then)) {
                set_aside::delete(io, config, &name).await?;
                tracing::info!(folder = name, "deleted the damaged files, which are replaced");
            } else {
                set_aside::keep(io, config, &name).await?;
                tracing::warn!(
                    folder = name,
                    "the peers may lack writes of the damaged files, which stay"
                );
            }
        }
        self.cluster.set_aside_bytes.set(set_aside::bytes(io, config).await?);
        Ok(())
    }

    /// The task that measures the files that are set aside, for as long as there are any.
    pub(in crate::replica) async fn measure_set_aside(self: Rc<Self>) {
        loop {
            if let Ok(bytes) = set_aside::bytes(&self.io, &self.config).await {
                self.cluster.set_aside_bytes.set(bytes);
            }
            if self.cluster.set_aside_bytes.get() == 0 {
                return;
            }
            self.io.sleep(SET_ASIDE_POLL_INTERVAL).await;
        }
    }
}

/// Whether `state` has all that the member had reached when it set its files aside, with no
/// revision fence since. `then` is its file `members` from that time.
fn holds(state: &State, then: &MemberFile) -> bool {
    state.history == then.history
        && then.reached.mark.index <= state.applied()
        && !state.contradicts(then.reached.mark)
        && state.fenced == then.reached.fenced
}
