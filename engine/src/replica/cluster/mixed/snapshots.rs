//! Sends a snapshot to etcd: `POST /raft/snapshot` with a message and then etcd's database, which
//! is exported from the live state.

use ringbolt_consensus::Message;

use crate::etcd_files::export::DatabaseFile;
use crate::etcd_files::v2_store;
use crate::limits::{EXPORT_STEPS_PER_SLICE_MAX, SNAPSHOT_TIME_MIN, SNAPSHOT_WRITE_BYTES};
use crate::peer::etcd::http::chunk;
use crate::peer::etcd::{failure, wire};
use crate::replica::Replica;
use crate::replica::cluster::catch_up::{check_pin, pin_for};
use crate::replica::time_slice::TimeSlice;
use crate::state::Pin;
use crate::types::MemberId;

impl Replica {
    /// Sends the state to an etcd member, and returns the size once that has stored it.
    pub(in crate::replica::cluster) async fn send_etcd_snapshot(
        &self,
        peer: MemberId,
    ) -> Result<u64, String> {
        let (term, mut slice) =
            (self.term(), TimeSlice::new(self.io.now(), EXPORT_STEPS_PER_SLICE_MAX));
        let pin = pin_for(self, peer);
        let (mut file, message) = {
            let (state, from) = (self.state.borrow(), self.identity.member_id.0);
            let message = Message { from, to: peer.0, term, ..Message::default() };
            let message = wire::encode_snapshot(&message, &v2_store::snapshot(&state));
            let file = DatabaseFile::new(&state, v2_store::storage_version(&state));
            (state.is_mixed().then_some(file).ok_or("the move is finished")?, message)
        };
        // etcd gives up on a body that stalls, so the file is measured first.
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
            check_pin(self, pin)
        } else {
            Err("the leader has changed".into())
        }
    }
}
