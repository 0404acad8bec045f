//! Snapshots to and from etcd: `POST /raft/snapshot` with a message and then etcd's database.
//!
//! The database is sent from the live state, as an export. One that is received is read in key
//! order, not in file order, so it is held in memory until a worker has made a checkpoint of it.

use std::collections::VecDeque;
use std::io;

use ringbolt_consensus::Message;
use ringbolt_io::Offload;

use crate::checkpoint::Section;
use crate::etcd_files::export::DatabaseFile;
use crate::etcd_files::import::import;
use crate::etcd_files::{ReadAt, v2_store};
use crate::limits::{
    ETCD_BODY_BYTES_MAX, ETCD_SNAPSHOT_BYTES_MAX, EXPORT_STEPS_PER_SLICE_MAX, SNAPSHOT_TIME_MIN,
    SNAPSHOT_WRITE_BYTES,
};
use crate::mvcc::{ExportCursor, ExportForm};
use crate::peer::etcd::http::{Head, Http, chunk};
use crate::peer::etcd::{Response, failure, wire};
use crate::peer::frame::Frame;
use crate::replica::cluster::install::Parts;
use crate::replica::time_slice::TimeSlice;
use crate::replica::{Identity, Replica};
use crate::state::ForeignState;
use crate::store::checkpoint_files::header_of;
use crate::types::{MemberId, RaftIndex, Term};

/// A file in memory, in the pieces in which it has arrived.
#[derive(Default)]
struct Pieces {
    /// Each with its offset.
    pieces: Vec<(u64, Vec<u8>)>,
    size: u64,
}

impl Pieces {
    fn push(&mut self, mut piece: Vec<u8>) {
        piece.shrink_to_fit();
        let offset = self.size;
        self.size += piece.len() as u64;
        self.pieces.push((offset, piece));
    }
}

impl ReadAt for Pieces {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&self, mut buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let first = self.pieces.partition_point(|(start, _)| *start <= offset).saturating_sub(1);
        for (start, piece) in &self.pieces[first..] {
            let skipped = usize::try_from(offset.saturating_sub(*start)).unwrap_or(usize::MAX);
            let rest = piece.get(skipped..).unwrap_or_default();
            let (filled, left) = buffer.split_at_mut(rest.len().min(buffer.len()));
            filled.copy_from_slice(&rest[..filled.len()]);
            buffer = left;
            if buffer.is_empty() {
                return Ok(());
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

impl Replica {
    /// Sends the state to an etcd member, and returns the size once that has stored it.
    pub(in crate::replica::cluster) async fn send_etcd_snapshot(
        &self,
        peer: MemberId,
    ) -> Result<u64, String> {
        let (term, mut slice) =
            (self.term(), TimeSlice::new(self.io.now(), EXPORT_STEPS_PER_SLICE_MAX));
        let paused = self.compactor.pause(&self.state);
        let (mut file, message) = {
            let (state, from) = (self.state.borrow(), self.identity.member_id.0);
            let message = Message { from, to: peer.0, term, ..Message::default() };
            let message = wire::encode_snapshot(&message, &v2_store::snapshot(&state));
            let file = DatabaseFile::new(&state, v2_store::storage_version(&state));
            (state.is_mixed().then_some(file).ok_or("the move is finished")?, message)
        };
        // etcd gives up on a body that stalls, so the file is measured first.
        let size = loop {
            self.pace(&mut slice, term).await?;
            if let Some(size) = file.measure_step(&self.state.borrow().mvcc) {
                break size;
            }
        };
        let mut http = self.cluster.network.begin_upload(peer, "/raft/snapshot").await?;
        http.send(chunk(wire::framed(message).into())).await?;
        let mut left = usize::try_from(size).unwrap_or(usize::MAX);
        while left > 0 {
            self.pace(&mut slice, term).await?;
            let (count, mut part) = (left.min(SNAPSHOT_WRITE_BYTES), Vec::new());
            if file.read_step(&self.state.borrow().mvcc, count, &mut part) {
                http.send(chunk(vec![part.into()])).await?;
                left -= count;
            }
        }
        drop(paused);
        http.send(chunk(Vec::new())).await?;
        match http.head(SNAPSHOT_TIME_MIN).await?.status {
            204 => Ok(size),
            status => Err(failure(status, &http.body(1024).await.unwrap_or_default())),
        }
    }

    /// Yields when `slice` is over. Only a leader's state is certain not to be replaced meanwhile.
    async fn pace(&self, slice: &mut TimeSlice, term: u64) -> Result<(), String> {
        if slice.is_over(self.io.now()) {
            self.io.yield_background().await;
            slice.begin(self.io.now());
        }
        let view = self.view.get();
        if view.is_leader && view.term == term {
            Ok(())
        } else {
            Err("the leader has changed".into())
        }
    }

    /// Responds only after the installation, because etcd would otherwise send it again.
    pub(super) async fn receive_etcd_snapshot(&self, request: &Head, http: &mut Http) -> Response {
        let (peer, is_busy) =
            (request.id("X-Server-From"), &self.cluster.mixed.is_receiving_snapshot);
        let (Some(peer), Some(wal)) = (peer.map(MemberId), self.wal()) else {
            return Response::new(503, "this member has stopped");
        };
        if !self.may_talk_to_etcd() || is_busy.replace(true) {
            return Response::new(503, "this member cannot take a snapshot now");
        }
        let received = async {
            let (message, file) = self.download(http).await?;
            if (message.from, message.to) != (peer.0, self.identity.member_id.0) {
                return Err("it is not from its sender to this member".into());
            }
            let identity = self.identity;
            let mut worker = Offload::start(&self.io, move |(message, file): (Message, Pieces)| {
                to_checkpoint(identity, &message, file)
            });
            worker.submit((message, file));
            let mut parts = Parts::Ready(worker.next_output().await?);
            self.receive_snapshot(&wal, peer, &mut parts).await
        };
        let result = self.count_reception(peer, received).await;
        is_busy.set(false);
        result.map_or_else(|error| Response::new(500, error), |()| Response::new(204, ""))
    }

    async fn download(&self, http: &mut Http) -> Result<(Message, Pieces), String> {
        let (mut start, mut file) = (Vec::new(), Pieces::default());
        let message = loop {
            start.extend(http.piece().await?.ok_or("it ends within its message")?);
            let Some((length, rest)) = start.split_first_chunk() else { continue };
            let size = usize::try_from(u64::from_be_bytes(*length)).unwrap_or(usize::MAX);
            if size > ETCD_BODY_BYTES_MAX {
                return Err("its message is too large".into());
            }
            if let Some((message, rest)) = rest.split_at_checked(size) {
                file.push(rest.to_vec());
                break wire::decode_snapshot(message)?;
            }
        };
        while let Some(piece) = http.piece().await? {
            file.push(piece);
            let is_full = self.memory.as_ref().is_some_and(|memory| memory.is_full_with(file.size));
            if is_full || file.size > ETCD_SNAPSHOT_BYTES_MAX {
                return Err("etcd's database does not fit in memory beside this member's store; \
                            compact and defragment the leader, or raise the memory limit"
                    .into());
            }
        }
        Ok((message, file))
    }
}

/// The frames in which a Ringbolt leader would have sent the state of `file`.
fn to_checkpoint(
    own: Identity,
    message: &Message,
    file: Pieces,
) -> Result<VecDeque<Frame>, String> {
    let mut imported =
        import(&file, &mut |_| ()).map_err(|problem| format!("its database: {problem}"))?;
    drop(file);
    let versions = imported.take_versions();
    let (applied, term) = (RaftIndex(message.index), Term(message.log_term));
    if imported.state.applied > applied {
        return Err("its database is newer than its message".into());
    }
    let (mut state, _warnings) = ForeignState { applied, term, ..imported.state }.into_state()?;
    versions.begin_mixed(&mut state);
    while state.mvcc.compact_slice(usize::MAX / 2) {}
    let mut frames = VecDeque::from([Frame::SnapshotStart(message.term, header_of(own, &state))]);
    let mut cursor = ExportCursor::new(&state.mvcc, ExportForm::Patched);
    while let Some(payload) = state.mvcc.export(&mut cursor, SNAPSHOT_WRITE_BYTES) {
        frames.push_back(Frame::SnapshotData(Section::Mvcc, payload.into()));
    }
    frames.push_back(Frame::SnapshotData(Section::Metadata, state.export_metadata().into()));
    Ok(frames)
}
