//! Hands a received snapshot to Raft, and installs it if Raft accepts it.
//!
//! Only a turn may step Raft or change the state, so the task that has received the snapshot leaves
//! an [`Offer`] for the next turn and waits for the outcome.

use ringbolt_consensus::{Message, MessageKind};
use ringbolt_io::local::{Promise, receipt};
use ringbolt_io::planted::{self, Planted};

use crate::checkpoint::{Header, Written};
use crate::replica::apply::ApplyState;
use crate::replica::turn::Core;
use crate::replica::{Mode, Replica};
use crate::state::{Remains, State};
use crate::store::checkpoint_files::header_of;
use crate::store::storage::ceiling_for;
use crate::types::MemberId;
use crate::wal::{Checkpoint, Failure, Ticket, Wal};

/// A snapshot that waits for the next turn.
pub(in crate::replica) struct Offer {
    /// Tells Raft the snapshot's sender and its last entry. It has no data.
    pub(in crate::replica) message: Message,
    /// `None` if the log already has that entry. Raft then only reports its position to the leader.
    received: Option<Received>,
}

impl Offer {
    /// An offer to the member `to`, without a state. As such, it suits a snapshot whose last entry
    /// is already in the log.
    pub(super) fn new((peer, term): (MemberId, u64), to: MemberId, header: Header) -> Offer {
        let (from, to, kind) = (peer.0, to.0, MessageKind::Snapshot);
        let (index, log_term) = (header.index.0, header.term.0);
        let message = Message { kind, from, to, term, index, log_term, ..Message::default() };
        Offer { message, received: None }
    }
}

struct Received {
    state: State,
    /// The WAL record that will name the snapshot's checkpoint file.
    record: Checkpoint,
    /// Gets the ticket of the appended record. It is dropped if Raft has no use for the snapshot.
    installed: Promise<Ticket>,
}

impl Replica {
    /// Offers Raft the state that the leader `peer` of `term` has sent. Returns when the snapshot
    /// is installed and durable, or when Raft has declined it.
    ///
    /// # Errors
    /// The WAL has failed.
    pub(in crate::replica::cluster) async fn offer_snapshot(
        &self,
        wal: &Wal,
        (peer, term): (MemberId, u64),
        state: State,
        written: Written,
    ) -> Result<(), Failure> {
        let header = header_of(self.identity, &state);
        wal.reserve_revisions(ceiling_for(header.revision)).await?;
        let (installed, ticket) = receipt();
        let Written { file, root, .. } = written.clone();
        let record = Checkpoint { index: header.index, term: header.term, root, file };
        let mut offer = Offer::new((peer, term), self.identity.member_id, header);
        offer.received = Some(Received { state, record, installed });
        self.core.borrow_mut().snapshot_offer = Some(offer);
        self.signals.turn.notify();
        match ticket.await {
            _ if self.config.mode == Mode::Memory => {}
            Some(ticket) => self.checkpointer.adopt(wal, ticket, header.index, &written).await?,
            // If this fails, the next checkpoint removes the file.
            None => drop(self.io.disk().remove(&self.config.directory.join(written.file)).await),
        }
        Ok(())
    }

    /// Installs or frees the offered snapshot, if there is one. A turn calls this after each Raft
    /// step, before it acts on the step's other effects.
    #[inline]
    pub(in crate::replica) fn settle_offer(&self, core: &mut Core, is_accepted: bool) {
        match core.snapshot_offer.take().and_then(|offer| offer.received) {
            Some(received) if is_accepted => self.install(core, received),
            Some(received) => self.free_state(received.state.into()),
            None => assert!(!is_accepted, "Raft accepts only a snapshot that came with its state"),
        }
    }

    /// Skips to the snapshot's last entry, as if all entries up to it had been applied.
    #[cold]
    fn install(&self, core: &mut Core, received: Received) {
        let Received { state: mut new_state, record, installed } = received;
        // This pattern has no `..`, so a new field does not compile until its author has decided
        // whether skipped entries make that field stale.
        let Replica {
            state,
            tokens,
            proposals,
            cluster,
            io,
            // The rest of this turn refreshes these fields from the state and from Raft.
            core: _,
            view: _,
            reads: _,
            // A follower has no lease deadlines. A new leader builds them from the state.
            lessor: _,
            // `offer_snapshot` tells the checkpointer when the record is durable.
            checkpointer: _,
            // These fields stay valid, because the snapshot continues the history of the old state.
            compactor: _,
            rebaser: _,
            patcher: _,
            log_readers: _,
            memory: _,
            space_alarm: _,
            // A tick clears this once the alarm's proposal has failed.
            is_alarm_pending: _,
            // These fields belong to the process, and do not depend on the replicated state.
            config: _,
            identity: _,
            lifecycle: _,
            directory: _,
            this: _,
            run: _,
            last_request: _,
            startup: _,
            disk: _,
            patched_entries: _,
            exports: _,
            signals: _,
            hooks: _,
            tasks: _,
        } = self;
        if planted::is(Planted::SnapshotKeepsOldRoles) {
            new_state.auth = state.borrow().auth.clone();
        }
        cluster.intake.note_caught_up();
        cluster.intake.note_freeing(io.now());
        if let Some(wal) = &core.wal {
            installed.fulfil(wal.append_checkpoint(record));
        }

        let members = new_state.members.clone();
        core.apply = ApplyState::after_snapshot(&new_state, state.borrow().mvcc.revision());
        let remains = state.borrow_mut().replace(new_state);
        self.free_state(remains);

        // The skipped entries may have changed a password, finished a move from etcd, changed the
        // members or the history, and included proposals of this member.
        tokens.borrow_mut().clear();
        self.follow_mixed(core, &state.borrow());
        self.learn_members(core, &members);
        core.history_changed = true;
        proposals.borrow_mut().skip_to(core.apply.index);
        cluster.counters.borrow_mut().snapshots_installed += 1;
        tracing::info!("incoming-leader-snapshot-index" = core.apply.index, "applied snapshot");
    }

    /// Frees a replaced state or a declined snapshot in the background. Until that is done, the
    /// process raises no alarm for being short of memory.
    fn free_state(&self, remains: Remains) {
        self.spawn("replica-old-state", |replica| async move {
            let (io, intake) = (&replica.io, &replica.cluster.intake);
            remains.free(io, || intake.note_freeing(io.now())).await;
        });
    }
}
