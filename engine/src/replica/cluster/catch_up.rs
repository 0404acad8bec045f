//! On the leader, catches up a follower that needs entries which are no longer in memory.
//!
//! The leader reads those entries from its WAL. If the WAL no longer has them either, it sends a
//! snapshot. A snapshot has the format of a checkpoint, but it is streamed from the live state
//! while writes go on. So the leader needs no file for it, and holds only one chunk of keys at a
//! time. `snapshot` is the follower's side.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_consensus::{Entry, EntryKind, Need};
use ringbolt_io::MonoTime;

use crate::checkpoint::Section;
use crate::limits::{
    FETCH_BYTES, SNAPSHOT_BYTES_PER_S_MIN, SNAPSHOT_FULL_DISK_PAUSE, SNAPSHOT_PAUSE,
    SNAPSHOT_TIME_MIN, SNAPSHOT_WRITE_BYTES, WAL_BATCH_BYTES_MAX,
};
use crate::mvcc::{ExportCursor, ExportForm};
use crate::peer::frame::{Frame, Room};
use crate::peer::{Connection, Protocol};
use crate::replica::turn::Core;
use crate::replica::{Observation, Replica, sleep_while};
use crate::state::{Pin, State};
use crate::store::checkpoint_files::header_of;
use crate::types::{MemberId, RaftIndex};

impl Replica {
    pub(super) fn start_catch_ups(&self, core: &Core) {
        let mut peers = self.cluster.peers.borrow_mut();
        let mut needed = None;
        for (&id, peer) in peers.iter_mut() {
            if self.cluster.network.active_since(id).is_none() {
                continue;
            }
            let next = core.node.next_index(id.0).unwrap_or(u64::MAX);
            needed = Some(needed.map_or(next, |lowest: u64| lowest.min(next)));
            let disk = peer.status.as_ref().map(|status| status.disk).unwrap_or_default();
            let (node, bytes) = (&core.node, || snapshot_bytes(&self.state.borrow()));
            let need =
                self.cluster.health.catch_up(disk, node.matched(id.0), node.needs(id.0), bytes);
            let Some(need) = need.filter(|_| !peer.is_catching_up && core.fetched.is_empty())
            else {
                continue;
            };
            peer.is_catching_up = true;
            self.spawn("peer-catch-up", |replica| replica.catch_up(id, need));
        }
        self.checkpointer.retain_from(needed.map(RaftIndex));
    }

    async fn catch_up(self: Rc<Self>, peer: MemberId, need: Need) {
        match need {
            Need::Entries(index) => {
                let entries = self.read_entries(index).await;
                let mut core = self.core.borrow_mut();
                if entries.is_empty() {
                    core.node.forget(index);
                } else {
                    core.fetched.push(entries);
                }
            }
            Need::Snapshot => {
                let is_sent = self.transfer_snapshot(peer).await;
                // Pause before another attempt: the follower's acknowledgement may still be on the
                // way, or after a failure it needs time.
                self.io.sleep(SNAPSHOT_PAUSE).await;
                let until = self.io.now() + SNAPSHOT_FULL_DISK_PAUSE;
                let room = || self.cluster.peer_status(peer, |status| status.disk.room);
                let is_full = || !is_sent && room() >= Some(Room::Short);
                sleep_while(&self.io, SNAPSHOT_PAUSE, || is_full() && self.io.now() < until).await;
            }
        }
        if let Some(state) = self.cluster.peers.borrow_mut().get_mut(&peer) {
            state.is_catching_up = false;
        }
        self.signals.turn.notify();
    }

    /// Reads consecutive entries from `first` on. An entry with the right index and term is the
    /// right entry, wherever it is found.
    pub(super) async fn read_entries(&self, first: u64) -> Vec<Entry> {
        let (mut entries, mut bytes, mut skipped) = (Vec::new(), 0, 0);
        let Some(mut reader) = self.wal().and_then(|wal| wal.reader(RaftIndex(first))) else {
            return entries;
        };
        while bytes < FETCH_BYTES && skipped < 16 * WAL_BATCH_BYTES_MAX {
            let Some(stored) = reader.next().await else { break };
            let core = self.core.borrow();
            for entry in stored {
                let (index, term, size) = (entry.index.0, entry.term.0, entry.data.len() + 64);
                let is_next = index == first + entries.len() as u64;
                match EntryKind::from_byte(entry.kind) {
                    Some(kind) if is_next && core.node.term_at(index) == Some(term) => {
                        entries.push(Entry { index, term, kind, data: entry.data });
                        bytes += size;
                    }
                    _ => skipped += size,
                }
            }
        }
        entries
    }

    /// Returns whether the follower has taken the snapshot.
    async fn transfer_snapshot(&self, peer: MemberId) -> bool {
        let (network, start) = (&self.cluster.network, self.io.now());
        let size = snapshot_bytes(&self.state.borrow());
        let time_max = SNAPSHOT_TIME_MIN + Duration::from_secs(size / SNAPSHOT_BYTES_PER_S_MIN);
        network.count(peer, |status| status.is_sending_snapshot = true);
        let result = self.io.timeout(time_max, self.send_snapshot(peer)).await;
        let result = result.unwrap_or(Err("the transfer took too long".into()));
        network.count(peer, |status| {
            status.is_sending_snapshot = false;
            status.snapshots_sent += u64::from(result.is_ok());
            status.snapshot_send_failures += u64::from(result.is_err());
        });
        let took = self.io.now().since(start);
        match result.clone() {
            Ok(bytes) => {
                tracing::info!("peer-id" = %peer, bytes, ?took, "sent a snapshot");
                self.observe(&Observation::SnapshotSent { peer, bytes, took });
            }
            Err(error) if network.should_warn(&format!("snapshot {peer} {error}")) => {
                tracing::warn!("peer-id" = %peer, error, "failed to send a snapshot; trying again");
            }
            Err(_) => {}
        }
        result.is_ok()
    }

    async fn send_snapshot(&self, peer: MemberId) -> Result<u64, String> {
        if !self.state.borrow().is_loaded() {
            return Err("this member is still loading its own keys".into());
        }
        if self.is_mixed() && self.cluster.record.get().mixed.has_differed {
            return Err("a majority has outvoted this member's keys".into());
        }
        if self.cluster.network.protocol(peer) == Protocol::Etcd {
            return self.send_etcd_snapshot(peer).await;
        }
        let (mut connection, ..) =
            self.cluster.network.connect(peer, true).await.map_err(|it| it.text)?;
        let (term, run) = (self.term(), self.cluster.network.active_since(peer));
        let is_wanted = || {
            let view = self.view.get();
            view.is_leader && view.term == term && self.cluster.network.active_since(peer) == run
        };
        let pin = pin_for(peer, &self.state(), self.io.now());
        let (mut frame, metadata, mut cursor) = {
            let state = self.state.borrow();
            let cursor = ExportCursor::new(&state.mvcc, ExportForm::Patched);
            let (header, size) = (header_of(self.identity, &state), snapshot_bytes(&state));
            (Frame::SnapshotStart(term, header, Some(size)), state.metadata(), cursor)
        };
        let metadata = metadata.encode(&self.io).await;
        let mut bytes = metadata.len() as u64;
        loop {
            self.send_part(&connection, &frame).await?;
            if !is_wanted() {
                return Err("the leader has changed, or the peer has gone".into());
            }
            check_pin(&pin, self.io.now())?;
            let payload = self.state.borrow().mvcc.export(&mut cursor, SNAPSHOT_WRITE_BYTES);
            let Some(payload) = payload else { break };
            bytes += payload.len() as u64;
            frame = Frame::SnapshotData(Section::Mvcc, Bytes::from(payload));
        }
        drop(pin);
        self.send_part(&connection, &Frame::SnapshotData(Section::Metadata, metadata.into()))
            .await?;
        let gone = sleep_while(&self.io, SNAPSHOT_PAUSE, is_wanted);
        let done = ringbolt_io::local::until_cancelled(gone, connection.receive()).await;
        done.unwrap_or(Err("the peer has gone".into())).map(|_| bytes)
    }

    async fn send_part(&self, connection: &Connection, frame: &Frame) -> Result<(), String> {
        // One value can make a part far larger than `SNAPSHOT_WRITE_BYTES`.
        let bytes = if let Frame::SnapshotData(_, data) = frame { data.len() as u64 } else { 0 };
        let pause_max = 6 * self.cluster.network.timeouts.get().transfer();
        let time_max = pause_max + Duration::from_secs(bytes / SNAPSHOT_BYTES_PER_S_MIN);
        let sent = self.io.timeout(time_max, connection.send(frame)).await;
        sent.unwrap_or(Err("the peer does not read".into()))
    }
}

/// Keeps the state readable for a snapshot to `peer`. The pin has no time limit, because
/// `transfer_snapshot` has one.
pub(super) fn pin_for(peer: MemberId, state: &State, now: MonoTime) -> Pin {
    state.pins.pin_export(&state.mvcc, &format!("member {peer}"), now)
}

/// Notes a transfer's progress, and fails if its pin was ended. Call it after each await, before
/// the state is read.
pub(super) fn check_pin(pin: &Pin, now: MonoTime) -> Result<(), String> {
    pin.renew(now, MonoTime(u64::MAX));
    pin.is_live().then_some(()).ok_or_else(|| "writes need the room that the snapshot holds".into())
}

fn snapshot_bytes(state: &State) -> u64 {
    state.export_bytes(ExportForm::Patched)
}
