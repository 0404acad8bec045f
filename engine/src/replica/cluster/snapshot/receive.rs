//! Receives a snapshot from a Ringbolt leader, and builds a state and a checkpoint file from it.
//!
//! A snapshot has the format of a checkpoint, so each part is written to the file as it arrives.
//! Nothing here changes the member's own state, except that `unload` may free its keys, and
//! `disk_room` may delete its checkpoint.

use std::fmt::{self, Display};
use std::io;
use std::rc::Rc;

use ringbolt_io::{Io, error_text};

use super::Offer;
use super::disk_room::DiskRoom;
use super::unload::{self, NoMemory};
use crate::checkpoint::{self, Header, Section, Written};
use crate::limits::{SNAPSHOT_NO_MEMORY_PAUSE, SNAPSHOT_PAUSE};
use crate::mvcc::Chunk;
use crate::peer::frame::Frame;
use crate::peer::{Connection, Network};
use crate::replica::turn::Core;
use crate::replica::{Mode, Observation, Replica};
use crate::state::{Remains, State};
use crate::store::checkpoint_files::header_of;
use crate::types::MemberId;
use crate::wal::{Failure, Wal};

/// Why a snapshot was not received. The leader sends it again in each case.
enum ReceiveError {
    /// The snapshot does not fit in memory, so another attempt would soon fail as well.
    NoMemory,
    /// The connection has failed.
    Connection(String),
    LeaderSilent,
    UnexpectedFrame,
    /// The data cannot be decoded, or contradicts itself.
    Invalid(String),
    /// The checkpoint file cannot be written.
    File(io::Error),
    Wal(Failure),
}

impl ReceiveError {
    fn invalid(cause: impl Into<String>) -> ReceiveError {
        ReceiveError::Invalid(cause.into())
    }
}

impl From<NoMemory> for ReceiveError {
    fn from(_: NoMemory) -> ReceiveError {
        ReceiveError::NoMemory
    }
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> ReceiveError {
        ReceiveError::File(error)
    }
}

impl Display for ReceiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReceiveError::NoMemory => f.write_str(
                "the leader's store does not fit in this member's memory; give it the memory \
                 limit of the others, or delete keys and compact through them",
            ),
            ReceiveError::Connection(cause) | ReceiveError::Invalid(cause) => f.write_str(cause),
            ReceiveError::LeaderSilent => f.write_str("the leader stopped sending"),
            ReceiveError::UnexpectedFrame => f.write_str("an unexpected frame"),
            ReceiveError::File(error) => f.write_str(&error_text(error)),
            ReceiveError::Wal(failure) => failure.fmt(f),
        }
    }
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
                Err(ReceiveError::NoMemory) => {
                    drop(connection);
                    // Close further transfers for a while. One that is left open would keep the
                    // leader from removing compacted history.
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

    /// Runs `reception`, which receives a snapshot from `peer` and returns its size. Reports the
    /// outcome in the metrics and the log.
    pub(in crate::replica::cluster) async fn count_reception<E: Display>(
        &self,
        peer: MemberId,
        reception: impl Future<Output = Result<u64, E>>,
    ) -> Result<(), E> {
        let (network, start) = (&self.cluster.network, self.io.now());
        network.count(peer, |status| status.is_receiving_snapshot = true);
        let result = reception.await;
        self.cluster.fallout.note_snapshot_end();
        network.count(peer, |status| {
            status.is_receiving_snapshot = false;
            status.snapshots_received += u64::from(result.is_ok());
            status.snapshot_receive_failures += u64::from(result.is_err());
        });
        let took = self.io.now().since(start);
        let bytes = result.inspect_err(|error| {
            let error = error.to_string();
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
    ) -> Result<u64, ReceiveError> {
        let Frame::SnapshotStart(term, header, bytes_max) =
            next_part(&self.io, &self.cluster.network, from).await?
        else {
            return Err(ReceiveError::UnexpectedFrame);
        };
        // A checkpoint of the old state must not be recorded after this one.
        let _exclusive = self.checkpointer.exclusive(wal).await;
        if holds_entry(&self.core.borrow(), header) {
            // The leader has sent this snapshot before, so its data is read and dropped.
            while let Frame::SnapshotData(Section::Mvcc, _) =
                next_part(&self.io, &self.cluster.network, from).await?
            {}
            let offer = Offer::new((peer, term), self.identity.member_id, header);
            self.core.borrow_mut().snapshot_offer = Some(offer);
            self.signals.turn.notify();
            return Ok(0);
        }
        if let Some(bytes) = bytes_max.filter(|_| !self.view.get().is_leader) {
            let room = DiskRoom {
                config: &self.config,
                wal,
                checkpointer: &self.checkpointer,
                health: &self.cluster.health,
                is_mixed: self.is_mixed(),
            };
            room.make_room(&self.io, bytes).await?;
        }
        let (state, written, bytes) = self.import_and_write(wal, header, from).await?;
        self.offer_snapshot(wal, (peer, term), state, written).await.map_err(ReceiveError::Wal)?;
        Ok(bytes)
    }

    /// Builds the state, and writes the checkpoint file unless the mode keeps none.
    async fn import_and_write(
        &self,
        wal: &Wal,
        header: Header,
        from: &mut Connection,
    ) -> Result<(State, Written, u64), ReceiveError> {
        if self.config.mode == Mode::Memory {
            let (state, bytes) = self.import(header, from, None).await?;
            return Ok((state, Written::default(), bytes));
        }
        let reserve = wal.take_reserve().await;
        let result = async {
            let directory = &self.config.directory;
            let writer =
                checkpoint::Writer::create(&self.io, directory, header, reserve.as_deref());
            let mut writer = writer.await?;
            match self.import(header, from, Some(&mut writer)).await {
                Ok((state, bytes)) => {
                    let written = writer.finish().await?;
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
    ) -> Result<(State, u64), ReceiveError> {
        let (mut importer, mut bytes) = (self.config.importer(), 0);
        let parts = async {
            loop {
                let Frame::SnapshotData(section, data) =
                    next_part(&self.io, &self.cluster.network, from).await?
                else {
                    return Err(ReceiveError::UnexpectedFrame);
                };
                bytes += data.len() as u64;
                self.cluster.fallout.note_snapshot_part();
                if let Some(writer) = &mut writer {
                    writer.write_payload(section, &data).await?;
                }
                match section {
                    Section::Mvcc => {
                        unload::make_room(self, importer.stored_bytes()).await?;
                        let mut chunk = Chunk::read(&data).map_err(ReceiveError::invalid)?;
                        chunk.share_values_with(&self.state.borrow().mvcc);
                        importer.feed_decoded(chunk).map_err(ReceiveError::invalid)?;
                        // Yield, because the next part may have arrived already, and the loop would
                        // then never wait.
                        self.io.yield_foreground().await;
                    }
                    Section::Metadata => return Ok(data),
                }
            }
        };
        let metadata = match parts.await {
            Ok(metadata) => metadata,
            Err(error) => {
                // Free the partial state in slices. If the leader has died, the others may need
                // this member's vote now.
                Remains::from(importer.discard()).free(&self.io, || ()).await;
                return Err(error);
            }
        };
        let config = self.state.borrow().config.clone();
        let mvcc = importer.finish().map_err(ReceiveError::invalid)?;
        let state = State::import_off_shard(&self.io, config, mvcc, &metadata).await;
        let state = state.map_err(ReceiveError::invalid)?;
        if !state.members.is_empty() {
            state.members.validate().map_err(ReceiveError::invalid)?;
        }
        if header != header_of(self.identity, &state) {
            return Err(ReceiveError::invalid("the state does not match its header"));
        }
        Ok((state, bytes))
    }
}

/// Whether the log has the last entry of this snapshot. That entry is committed, so it stays.
fn holds_entry(core: &Core, header: Header) -> bool {
    header.index.0 < core.node.hard_state().commit
        || core.node.term_at(header.index.0) == Some(header.term.0)
}

async fn next_part(
    io: &Io,
    network: &Network,
    from: &mut Connection,
) -> Result<Frame, ReceiveError> {
    let silence_max = 2 * network.timeouts.get().transfer();
    let frame = from.receive_unless_silent(io, silence_max).await;
    frame.map_err(ReceiveError::Connection)?.ok_or(ReceiveError::LeaderSilent)
}
