//! On a follower, receives a snapshot from the leader and replaces the state with it.
//!
//! ```text
//! import the state and write it as a checkpoint ─► sync the file ─► Raft accepts it
//!   ─► append the checkpoint record, swap the state ─► record durable ─► acknowledge
//! ```
//!
//! The old state serves reads until the swap, so both states are in memory for a while. To save
//! memory, they share the values that they have in common. If they still would not fit, the
//! follower first frees the old state's keys (`unload`).

use std::rc::Rc;

use ringbolt_consensus::{Message, MessageKind};
use ringbolt_io::local::{Promise, receipt};
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Io, error_text};

use super::{Hashes, unload};
use crate::checkpoint::{self, Header, Section, Written};
use crate::limits::{SNAPSHOT_NO_MEMORY_PAUSE, SNAPSHOT_PAUSE};
use crate::mvcc::Chunk;
use crate::peer::frame::Frame;
use crate::peer::{Connection, Network};
use crate::replica::turn::Core;
use crate::replica::{Mode, Observation, Replica};
use crate::state::{Remains, State};
use crate::store::checkpoint_files::header_of;
use crate::store::storage::ceiling_for;
use crate::types::MemberId;
use crate::wal::{Checkpoint, Ticket, Wal};

/// A snapshot that waits for the next turn.
pub(in crate::replica) struct Received {
    pub(in crate::replica) state: State,
    record: Checkpoint,
    /// Gets the ticket of the record. It is dropped if Raft has no use for the snapshot.
    installed: Promise<Ticket>,
}

impl Replica {
    /// The task that receives snapshots, one at a time.
    pub(in crate::replica) async fn receive_snapshots(self: Rc<Self>) {
        let network = &self.cluster.network;
        loop {
            let (peer, mut connection) = network.next_offer().await;
            let Some(wal) = self.wal() else { return };
            let result =
                self.count_reception(peer, self.receive_snapshot(&wal, peer, &mut connection));
            match result.await {
                // The leader also stops waiting when the connection closes.
                Ok(()) => {
                    self.io.timeout(SNAPSHOT_PAUSE, connection.send(&Frame::SnapshotDone)).await;
                }
                Err(error) if error == unload::NO_MEMORY => {
                    drop(connection);
                    // An open transfer would keep the leader from removing compacted history.
                    let refuse = async {
                        loop {
                            network.next_offer().await;
                        }
                    };
                    self.io.timeout(SNAPSHOT_NO_MEMORY_PAUSE, refuse).await;
                }
                Err(_) => {}
            }
        }
    }

    /// Runs `reception`, which returns the size of a snapshot from `peer`, and reports it.
    pub(super) async fn count_reception(
        &self,
        peer: MemberId,
        reception: impl Future<Output = Result<u64, String>>,
    ) -> Result<(), String> {
        let (network, start) = (&self.cluster.network, self.io.now());
        network.count(peer, |status| status.is_receiving_snapshot = true);
        let result = reception.await;
        network.count(peer, |status| {
            status.is_receiving_snapshot = false;
            status.snapshots_received += u64::from(result.is_ok());
            status.snapshot_receive_failures += u64::from(result.is_err());
        });
        let took = self.io.now().since(start);
        let bytes = result.inspect_err(|error| {
            if network.should_warn(&format!("install {error}")) {
                tracing::warn!("peer-id" = %peer, error, "failed to receive a snapshot");
            }
        })?;
        tracing::info!("peer-id" = %peer, bytes, ?took, "received a snapshot");
        self.observe(&Observation::SnapshotReceived { peer, bytes, took });
        Ok(())
    }

    async fn receive_snapshot(
        &self,
        wal: &Wal,
        peer: MemberId,
        from: &mut Connection,
    ) -> Result<u64, String> {
        let Frame::SnapshotStart(term, header) =
            next_part(&self.io, &self.cluster.network, from).await?
        else {
            return Err("an unexpected frame".into());
        };
        // A checkpoint of the old state must not be recorded after this one.
        let _exclusive = self.checkpointer.exclusive(wal).await;
        if holds_entry(&self.core.borrow(), header) {
            // A repeated snapshot. Raft only tells the leader how far this member is.
            while let Frame::SnapshotData(Section::Mvcc, _) =
                next_part(&self.io, &self.cluster.network, from).await?
            {}
            self.offer_message((peer, term), header);
            return Ok(0);
        }
        let (state, written, bytes) = self.import_and_write(wal, header, from).await?;
        self.offer_snapshot(wal, (peer, term), state, written).await.map(|()| bytes)
    }

    /// Passes Raft the state that the leader `peer` of `term` has sent, and adopts its checkpoint.
    pub(super) async fn offer_snapshot(
        &self,
        wal: &Wal,
        (peer, term): (MemberId, u64),
        state: State,
        written: Written,
    ) -> Result<(), String> {
        let header = header_of(self.identity, &state);
        wal.reserve_revisions(ceiling_for(header.revision)).await.map_err(|it| it.to_string())?;
        let (installed, ticket) = receipt();
        let Written { file, root, .. } = written.clone();
        let record = Checkpoint { index: header.index, term: header.term, root, file };
        self.core.borrow_mut().received = Some(Received { state, record, installed });
        self.offer_message((peer, term), header);
        match ticket.await {
            _ if self.config.mode == Mode::Memory => {}
            Some(ticket) => {
                let adopted = self.checkpointer.adopt(wal, ticket, header.index, &written).await;
                adopted.map_err(|failure| failure.to_string())?;
            }
            // If this fails, the next checkpoint removes the file.
            None => drop(self.io.disk().remove(&self.config.directory.join(written.file)).await),
        }
        Ok(())
    }

    /// Has the next turn tell Raft of the snapshot that the leader `peer` of `term` has sent.
    fn offer_message(&self, (peer, term): (MemberId, u64), header: Header) {
        let (from, to, kind) = (peer.0, self.identity.member_id.0, MessageKind::Snapshot);
        let (index, log_term) = (header.index.0, header.term.0);
        let message = Message { kind, from, to, term, index, log_term, ..Message::default() };
        self.core.borrow_mut().snapshot_message = Some(message);
        self.signals.turn.notify();
    }

    /// Builds the state, and writes the checkpoint file unless the mode keeps none.
    async fn import_and_write(
        &self,
        wal: &Wal,
        header: Header,
        from: &mut Connection,
    ) -> Result<(State, Written, u64), String> {
        if self.config.mode == Mode::Memory {
            let (state, bytes) = self.import(header, from, None).await?;
            return Ok((state, Written::default(), bytes));
        }
        let reserve = wal.take_reserve().await;
        let result = async {
            let directory = &self.config.directory;
            let writer =
                checkpoint::Writer::create(&self.io, directory, header, reserve.as_deref());
            let mut writer = writer.await.map_err(|error| error_text(&error))?;
            match self.import(header, from, Some(&mut writer)).await {
                Ok((state, bytes)) => {
                    let written = writer.finish().await.map_err(|error| error_text(&error))?;
                    self.observe(&Observation::SnapshotSynced(written.sync_time));
                    Ok((state, written, bytes))
                }
                Err(error) => {
                    let _ = writer.discard().await;
                    Err(error)
                }
            }
        };
        let result = result.await;
        wal.return_reserve(None).await;
        result
    }

    async fn import(
        &self,
        header: Header,
        from: &mut Connection,
        mut writer: Option<&mut checkpoint::Writer>,
    ) -> Result<(State, u64), String> {
        let (mut importer, mut bytes) = (self.config.importer(), 0);
        let parts = async {
            loop {
                let Frame::SnapshotData(section, data) =
                    next_part(&self.io, &self.cluster.network, from).await?
                else {
                    return Err("an unexpected frame".into());
                };
                bytes += data.len() as u64;
                if let Some(writer) = &mut writer {
                    writer
                        .write_payload(section, &data)
                        .await
                        .map_err(|error| error_text(&error))?;
                }
                match section {
                    Section::Mvcc => {
                        unload::make_room(self, importer.stored_bytes()).await?;
                        let mut chunk = Chunk::read(&data)?;
                        chunk.share_values_with(&self.state.borrow().mvcc);
                        importer.feed_decoded(chunk)?;
                        // The next part may have arrived already.
                        self.io.yield_foreground().await;
                    }
                    Section::Metadata => return Ok(data),
                }
            }
        };
        let metadata = match parts.await {
            Ok(metadata) => metadata,
            Err(error) => {
                // If the leader has died, the others may need this member's vote now.
                Remains::from(importer.discard()).free(&self.io, || ()).await;
                return Err(error);
            }
        };
        let config = self.state.borrow().config.clone();
        let state =
            State::import_off_shard(&self.io, config, importer.finish()?, &metadata).await?;
        if !state.members.is_empty() {
            state.members.validate()?;
        }
        if header != header_of(self.identity, &state) {
            return Err("the state does not match its header".into());
        }
        Ok((state, bytes))
    }

    /// Called in the turn in which Raft has accepted the snapshot, before its other effects.
    pub(in crate::replica) fn install(&self, core: &mut Core, received: Received) {
        let Received { mut state, record, installed } = received;
        if planted::is(Planted::SnapshotKeepsOldRoles) {
            state.auth = self.state.borrow().auth.clone();
        }
        (core.applied, core.applied_term) = (record.index.0, record.term.0);
        core.to_apply.clear();
        core.hashes = Hashes::default();
        self.cluster.intake.note_caught_up();
        self.cluster.intake.note_freeing(self.io.now());
        if let Some(wal) = &core.wal {
            installed.fulfil(wal.append_checkpoint(record));
        }
        let members = state.members.clone();
        core.replaced_revision = Some(self.state.borrow().mvcc.revision());
        let remains = self.state.borrow_mut().replace(state);
        self.free_state(remains);
        // The skipped entries may have changed a password.
        self.tokens.borrow_mut().clear();
        self.follow_mixed(core, &self.state.borrow());
        self.learn_members(core, &members);
        core.history_changed = true;
        self.proposals.borrow_mut().skip_to(core.applied);
        self.cluster.counters.borrow_mut().snapshots_installed += 1;
    }

    /// Frees a replaced state or a refused snapshot. Meanwhile a full process raises no alarm.
    pub(in crate::replica) fn free_state(&self, remains: Remains) {
        self.spawn("replica-old-state", |replica| async move {
            let (io, intake) = (&replica.io, &replica.cluster.intake);
            remains.free(io, || intake.note_freeing(io.now())).await;
        });
    }
}

/// Whether the log has the last entry of this snapshot. That entry is committed, so it stays.
fn holds_entry(core: &Core, header: Header) -> bool {
    header.index.0 < core.node.hard_state().commit
        || core.node.term_at(header.index.0) == Some(header.term.0)
}

async fn next_part(io: &Io, network: &Network, from: &mut Connection) -> Result<Frame, String> {
    let silence_max = 2 * network.timeouts.get().transfer();
    let frame = from.receive_unless_silent(io, silence_max).await?;
    frame.ok_or_else(|| "the leader stopped sending".into())
}
