//! Exchanges snapshots with etcd's members, which send and expect etcd's database file.
//!
//! A follower installs the database that `reception` has received. A leader generates a database
//! from its live state while it sends it.

use ringbolt_consensus::Message;

use super::may_talk_to_etcd;
use crate::etcd_files::export::DatabaseFile;
use crate::etcd_files::v2_store;
use crate::limits::{
    EXPORT_STEPS_PER_SLICE_MAX, MEMORY_RETURN_TIME, SNAPSHOT_TIME_MIN, SNAPSHOT_WRITE_BYTES,
};
use crate::peer::etcd::http::{Head, Http, chunk};
use crate::peer::etcd::{Response, failure, wire};
use crate::replica::cluster::catch_up::{check_pin, pin_for};
use crate::replica::cluster::mixed::reception::{Failure, read_message, read_spool, to_state};
use crate::replica::cluster::snapshot::unload;
use crate::replica::time_slice::TimeSlice;
use crate::replica::{Observation, Replica};
use crate::state::Pin;
use crate::store::checkpoint_files;
use crate::store::mixed::{SPOOL_FILE, note_too_large, remove_spool};
use crate::types::MemberId;

impl Replica {
    /// Receives and installs a snapshot from etcd. Responds only after the installation, because
    /// etcd would otherwise send it again.
    pub(super) async fn serve_etcd_snapshot(&self, request: &Head, http: &mut Http) -> Response {
        let peer = MemberId(request.id("X-Server-From").unwrap_or(0));
        if !may_talk_to_etcd(&self.cluster.record) || !self.cluster.mixed.reception.begin() {
            // Close the connection, or the rest of the database would be read only to be dropped.
            http.shutdown();
            return Response::new(503, "this member cannot take a snapshot now");
        }
        let received = async {
            let result = self.install_etcd_snapshot(peer, http).await;
            remove_spool(&self.io, &self.config.directory).await;
            let result = result.map_err(|failure| self.fail_reception(failure));
            let bytes = self.cluster.mixed.reception.end();
            result.map(|()| bytes)
        };
        let result = self.count_reception(peer, received).await;
        result.map_or_else(|error| Response::new(500, error), |()| Response::new(204, ""))
    }

    async fn install_etcd_snapshot(&self, peer: MemberId, http: &mut Http) -> Result<(), Failure> {
        let (io, config, directory) = (&self.io, &self.config, &self.config.directory);
        let (reception, identity) = (&self.cluster.mixed.reception, self.identity);
        let (message, start) = read_message(http).await.map_err(Failure::Passing)?;
        if (message.from, message.to) != (peer.0, identity.member_id.0) {
            return Err(Failure::Passing("it is not from its sender to this member".into()));
        }
        let on_piece = || self.cluster.fallout.note_snapshot_part();
        reception.spool(io, &directory.join(SPOOL_FILE), start, http, on_piece).await?;
        let wal = self.wal().ok_or(Failure::Passing("this member has stopped".into()))?;
        // A checkpoint of the old state must not be recorded after this one.
        let _exclusive = self.checkpointer.exclusive(&wal).await;
        unload::make_room(self, 0).await.map_err(|_| Failure::NoMemory)?;
        let mut imported = read_spool(io, config).await;
        if matches!(imported, Err(Failure::NoMemory))
            && (unload::unload(self).await || !self.state.borrow().is_loaded())
        {
            io.sleep(MEMORY_RETURN_TIME).await;
            imported = read_spool(io, config).await;
        }
        remove_spool(io, directory).await;
        let mut state = to_state(io, &message, imported?).await.map_err(Failure::Unusable)?;
        state.config = self.state.borrow().config.clone();
        state.mvcc.set_sharing(state.config.shares_values);
        let reserve = wal.take_reserve().await;
        let written =
            checkpoint_files::write(io, directory, identity, &state, reserve.as_deref(), drop)
                .await;
        wal.return_reserve(None).await;
        let written = written?;
        self.observe(&Observation::SnapshotSynced(written.sync_time));
        reception.note_usable();
        note_too_large(io, config, false).await;
        self.offer_snapshot(&wal, (peer, message.term), state, written)
            .await
            .map_err(|failure| Failure::Passing(failure.to_string()))
    }

    /// Handles a failed reception: begins to hold off if another attempt would fail too. Returns
    /// the text that both members log.
    pub(super) fn fail_reception(&self, failure: Failure) -> String {
        let (text, hold) = self.cluster.mixed.reception.fail(failure, &self.config.directory);
        let Some(hold) = hold else { return text };
        self.spawn("replica-hold-off", |replica| async move {
            let Replica { io, config, cluster, core, .. } = &*replica;
            let facts = || (core.borrow().node.status().last, replica.roster());
            cluster.mixed.reception.hold_off(hold, io, config, &cluster.network, facts).await;
        });
        text
    }

    /// Sends the state to an etcd member, and returns the size once that has stored it.
    pub(in crate::replica::cluster) async fn send_etcd_snapshot(
        &self,
        peer: MemberId,
    ) -> Result<u64, String> {
        let (term, mut slice) =
            (self.term(), TimeSlice::new(self.io.now(), EXPORT_STEPS_PER_SLICE_MAX));
        let pin = pin_for(peer, &self.state(), self.io.now());
        let (mut file, message) = {
            let (state, from) = (self.state.borrow(), self.identity.member_id.0);
            let message = Message { from, to: peer.0, term, ..Message::default() };
            let message = wire::encode_snapshot(&message, &v2_store::snapshot(&state));
            let file = DatabaseFile::new(&state, v2_store::storage_version(&state));
            (state.is_mixed().then_some(file).ok_or("the move is finished")?, message)
        };
        // Measure the file's size before the upload begins, because etcd gives up on a body that
        // stalls.
        let size = loop {
            self.pace(&mut slice, term, &pin).await?;
            if let Some(size) = file.measure_step(&self.state.borrow().mvcc) {
                break size;
            }
        };
        let mut http = self.cluster.network.begin_upload(peer, "/raft/snapshot").await?;
        http.send(chunk(wire::framed(message).into())).await?;
        let mut left = usize::try_from(size).unwrap_or(usize::MAX);
        while left > 0 {
            self.pace(&mut slice, term, &pin).await?;
            let (count, mut part) = (left.min(SNAPSHOT_WRITE_BYTES), Vec::new());
            if file.read_step(&self.state.borrow().mvcc, count, &mut part) {
                http.send(chunk(vec![part.into()])).await?;
                left -= count;
            }
        }
        drop(pin);
        http.send(chunk(Vec::new())).await?;
        match http.head(SNAPSHOT_TIME_MIN).await?.status {
            204 => Ok(size),
            status => Err(failure(status, &http.body(1024).await.unwrap_or_default())),
        }
    }

    /// Yields when `slice` is over, and checks that the transfer can go on.
    async fn pace(&self, slice: &mut TimeSlice, term: u64, pin: &Pin) -> Result<(), String> {
        if slice.is_over(self.io.now()) {
            self.io.yield_background().await;
            slice.begin(self.io.now());
        }
        let view = self.view.get();
        if view.is_leader && view.term == term {
            check_pin(pin, self.io.now())
        } else {
            Err("the leader has changed".into())
        }
    }
}
