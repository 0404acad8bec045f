//! Receives a snapshot from etcd: `POST /raft/snapshot` with a message and then etcd's database.
//!
//! ```text
//! spool to disk ─► a worker builds the state ─► write it as a checkpoint ─► install
//! ```
//!
//! The database is read in key order, not in file order, so it must be complete first.
//!
//! etcd's leader sends a failed snapshot again after each response to a heartbeat. A member that
//! would fail again therefore *holds off*: it ignores etcd's heartbeats. It stays up, so that it
//! can still vote, and go on by itself once there is room.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::rc::Rc;

use ringbolt_consensus::Message;
use ringbolt_io::bulk::{BulkWriter, WorkerFile};
use ringbolt_io::{Offload, error_text, is_disk_full};

use super::shortage::{MORE_MEMORY, has_quorum_of_others};
use crate::etcd_files::ReadAt;
use crate::etcd_files::import::{Imported, import};
use crate::limits::{
    ETCD_BODY_BYTES_MAX, ETCD_SNAPSHOT_ATTEMPTS_MAX, ETCD_SNAPSHOT_BYTES_MAX,
    ETCD_SNAPSHOT_NEEDED_PAUSE, ETCD_SNAPSHOT_NEEDED_WAIT, ETCD_SNAPSHOT_PAUSE, MEMORY_RETURN_TIME,
    MEMORY_SAMPLE_BYTES,
};
use crate::peer::etcd::http::{Head, Http};
use crate::peer::etcd::{Response, wire};
use crate::replica::cluster::unload;
use crate::replica::{MemoryLimit, Observation, Replica};
use crate::state::{ForeignState, State};
use crate::store::checkpoint_files;
use crate::store::mixed::{SPOOL_FILE, TOO_LARGE_FILE, is_too_large, note_too_large, remove_spool};
use crate::types::{MemberId, RaftIndex, Term};

#[derive(Default)]
pub(super) struct Reception {
    is_busy: Cell<bool>,
    pub(super) holds_off: Cell<bool>,
    /// The bytes of the current database that have arrived.
    bytes: Cell<u64>,
    /// The unusable databases since the last good one.
    failures: Cell<u32>,
}

enum Failure {
    /// The next attempt may well succeed.
    Passing(String),
    /// The database cannot be stored or read.
    Unusable(String),
    NoMemory,
    NoDisk,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        if is_disk_full(&error) { Failure::NoDisk } else { Failure::Unusable(error_text(&error)) }
    }
}

impl Reception {
    /// At the start: goes on holding off, if the last run did under this memory limit.
    pub(super) fn resume(&self, replica: &Replica) {
        self.holds_off.set(replica.memory.is_some());
        replica.spawn("replica-hold-off", |replica| async move {
            let reception = &replica.cluster.mixed.reception;
            match is_too_large(&replica.io, &replica.config).await {
                true => drop(reception.on_failure(&replica, Failure::NoMemory)),
                false => reception.holds_off.set(false),
            }
        });
    }

    /// Responds only after the installation, because etcd would otherwise send it again.
    pub(super) async fn serve(
        &self,
        replica: &Replica,
        request: &Head,
        http: &mut Http,
    ) -> Response {
        let peer = MemberId(request.id("X-Server-From").unwrap_or(0));
        if self.holds_off.get() || !replica.may_talk_to_etcd() || self.is_busy.replace(true) {
            // The rest of the database would otherwise be read and dropped.
            http.shutdown();
            return Response::new(503, "this member cannot take a snapshot now");
        }
        self.bytes.set(0);
        let received = async {
            let result = self.receive(replica, peer, http).await;
            remove_spool(&replica.io, &replica.config.directory).await;
            result.map(|()| self.bytes.get()).map_err(|failure| self.on_failure(replica, failure))
        };
        let result = replica.count_reception(peer, received).await;
        self.is_busy.set(false);
        result.map_or_else(|error| Response::new(500, error), |()| Response::new(204, ""))
    }

    async fn receive(
        &self,
        replica: &Replica,
        peer: MemberId,
        http: &mut Http,
    ) -> Result<(), Failure> {
        let (io, directory) = (&replica.io, &replica.config.directory);
        let (message, start) = read_message(http).await.map_err(Failure::Passing)?;
        if (message.from, message.to) != (peer.0, replica.identity.member_id.0) {
            return Err(Failure::Passing("it is not from its sender to this member".into()));
        }
        self.spool(replica, &directory.join(SPOOL_FILE), start, http).await?;
        let wal = replica.wal().ok_or(Failure::Passing("this member has stopped".into()))?;
        // A checkpoint of the old state must not be recorded after this one.
        let _exclusive = replica.checkpointer.exclusive(&wal).await;
        unload::make_room(replica, 0).await.map_err(|_| Failure::NoMemory)?;
        let mut imported = read_spool(replica).await;
        if matches!(imported, Err(Failure::NoMemory))
            && (unload::unload(replica).await || !replica.state.borrow().is_loaded())
        {
            io.sleep(MEMORY_RETURN_TIME).await;
            imported = read_spool(replica).await;
        }
        remove_spool(io, directory).await;
        let state = to_state(replica, &message, imported?).await.map_err(Failure::Unusable)?;
        let reserve = wal.take_reserve().await;
        let written = checkpoint_files::write(
            io,
            directory,
            replica.identity,
            &state,
            reserve.as_deref(),
            drop,
        )
        .await;
        wal.return_reserve(None).await;
        let written = written?;
        replica.observe(&Observation::SnapshotSynced(written.sync_time));
        self.failures.set(0);
        note_too_large(io, &replica.config, false).await;
        replica
            .offer_snapshot(&wal, (peer, message.term), state, written)
            .await
            .map_err(Failure::Passing)
    }

    /// Writes the rest of the body, which begins with `start`, to the file at `path`.
    async fn spool(
        &self,
        replica: &Replica,
        path: &Path,
        start: Vec<u8>,
        http: &mut Http,
    ) -> Result<(), Failure> {
        let (mut writer, mut next) = (BulkWriter::create(&replica.io, path).await?, Some(start));
        // etcd's file grows for as long as it is being sent.
        writer.set_throttled(false);
        let copied = async {
            while let Some(piece) = next.take() {
                self.bytes.update(|bytes| bytes + piece.len() as u64);
                if self.bytes.get() > ETCD_SNAPSHOT_BYTES_MAX {
                    return Err(Failure::Unusable("its database is too large".into()));
                }
                writer.write(&piece).await?;
                next = http.piece().await.map_err(Failure::Passing)?;
            }
            Ok(())
        };
        if let Err(failure) = copied.await {
            let _removed_by_the_caller_too = writer.discard().await;
            return Err(failure);
        }
        writer.finish().await?;
        Ok(())
    }

    /// Holds off if that is due, and returns the text for both logs.
    fn on_failure(&self, replica: &Replica, failure: Failure) -> String {
        let needed_bytes = 2 * self.bytes.get();
        let text = match &failure {
            Failure::Passing(text) => return text.clone(),
            Failure::Unusable(text) => {
                self.failures.update(|count| count.saturating_add(1));
                if self.failures.get() < ETCD_SNAPSHOT_ATTEMPTS_MAX {
                    return text.clone();
                }
                format!("{text}. Check this disk, or try another leader with: etcdctl move-leader")
            }
            Failure::NoMemory => format!(
                "the leader's store does not fit in memory; \
                 {MORE_MEMORY}. If the store has shrunk, delete the file {}",
                replica.config.directory.join(TOO_LARGE_FILE).display()
            ),
            Failure::NoDisk => format!(
                "etcd's database does not fit on the disk; this member tries again once {} has {} \
                 MiB free, or after a restart",
                replica.config.directory.display(),
                (needed_bytes >> 20) + 1
            ),
        };
        self.holds_off.set(true);
        replica.spawn("replica-hold-off", |it| hold_off(it, failure, needed_bytes, text.clone()));
        text
    }
}

/// Lasts until the cause may have passed, this member has advanced without that snapshot, or the
/// cluster has no quorum without it.
async fn hold_off(replica: Rc<Replica>, failure: Failure, needed_bytes: u64, error: String) {
    let (io, since, last_index) =
        (&replica.io, replica.io.now(), || replica.core.borrow().node.status().last);
    let last = last_index();
    let is_noted = matches!(failure, Failure::NoMemory)
        && (is_too_large(io, &replica.config).await
            || note_too_large(io, &replica.config, true).await);
    // Without a size, the failure was that of an earlier run.
    let mut needed_from =
        if needed_bytes == 0 { since } else { since + ETCD_SNAPSHOT_NEEDED_PAUSE };
    while last_index() == last {
        if replica.cluster.network.should_warn("holding off") {
            tracing::error!(error, "this member cannot catch up, and asks etcd for no snapshot");
        }
        io.sleep(replica.config.election_timeout()).await;
        let has_passed = match failure {
            Failure::NoMemory => is_noted && !is_too_large(io, &replica.config).await,
            Failure::NoDisk => {
                let free = io.disk().free_bytes(&replica.config.directory).await;
                free.is_ok_and(|free| free > needed_bytes)
            }
            _ => io.now().since(since) >= ETCD_SNAPSHOT_PAUSE,
        };
        if has_quorum_of_others(&replica, |id| replica.cluster.network.active_since(id).is_some()) {
            needed_from = needed_from.max(io.now());
        }
        if has_passed || io.now() > needed_from + ETCD_SNAPSHOT_NEEDED_WAIT {
            break;
        }
    }
    if is_noted {
        note_too_large(io, &replica.config, false).await;
    }
    replica.cluster.mixed.reception.holds_off.set(false);
}

/// Returns the message, and the bytes that have arrived after it.
async fn read_message(http: &mut Http) -> Result<(Message, Vec<u8>), String> {
    let mut start = Vec::new();
    loop {
        start.extend(http.piece().await?.ok_or("it ends within its message")?);
        let Some((length, rest)) = start.split_first_chunk() else { continue };
        let size = usize::try_from(u64::from_be_bytes(*length)).unwrap_or(usize::MAX);
        if size > ETCD_BODY_BYTES_MAX {
            return Err("its message is too large".into());
        }
        if let Some((message, rest)) = rest.split_at_checked(size) {
            return Ok((wire::decode_snapshot(message)?, rest.to_vec()));
        }
    }
}

/// A file whose reads fail once the process is close to its memory limit.
struct Guarded {
    file: WorkerFile,
    is_short: Cell<bool>,
}

impl ReadAt for Guarded {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self.is_short.get() {
            true => Err(io::ErrorKind::OutOfMemory.into()),
            false => self.file.read_at(buffer, offset),
        }
    }
}

async fn read_spool(replica: &Replica) -> Result<Imported, Failure> {
    let (io, limit) = (&replica.io, replica.config.memory_limit.clone());
    let file = WorkerFile::open(io, &replica.config.directory.join(SPOOL_FILE)).await?;
    let mut worker = Offload::start(io, move |file| read_database(file, limit.as_deref()));
    worker.submit(file);
    worker.next_output().await
}

fn read_database(file: WorkerFile, limit: Option<&MemoryLimit>) -> Result<Imported, Failure> {
    file.prefetch()?;
    let (file, mut sampled) = (Guarded { file, is_short: Cell::new(false) }, 0);
    let imported = import(&file, &mut |read| {
        if read >= sampled + MEMORY_SAMPLE_BYTES {
            sampled = read;
            file.is_short.set(limit.is_some_and(MemoryLimit::is_process_full));
        }
    });
    imported.map_err(|problem| match file.is_short.get() {
        true => Failure::NoMemory,
        false => Failure::Unusable(format!("its database: {problem}")),
    })
}

async fn to_state(
    replica: &Replica,
    message: &Message,
    mut imported: Imported,
) -> Result<State, String> {
    let (applied, term) = (RaftIndex(message.index), Term(message.log_term));
    if imported.state.applied > applied {
        return Err("its database is newer than its message".into());
    }
    let versions = imported.take_versions();
    let foreign = ForeignState { applied, term, ..imported.state };
    let mut state = foreign.into_state_off_shard(&replica.io).await?;
    versions.begin_mixed(&mut state);
    state.config = replica.state.borrow().config.clone();
    state.mvcc.set_sharing(state.config.shares_values);
    state.members.validate().map(|()| state)
}
