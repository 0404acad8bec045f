//! Reads how much of its quota a store uses.

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use super::{Resource, Room};
use crate::client::{Connection, Target, method};
use crate::driver::messages::{PREFIX, PREFIX_END};
use crate::limits::METRICS_TIME_MAX;

/// The quota of the store behind the first endpoint.
pub struct Quota {
    target: Target,
    quota_bytes: f64,
    connection: Option<Connection>,
    /// The last size of the server's file.
    file_bytes: i64,
}

impl Quota {
    /// Returns `None` if the store has no other keys to protect, or does not tell its quota.
    pub fn open(target: &Target, mut connection: Connection) -> Option<(Quota, Room)> {
        let is_empty = |(key, end): (&'static str, &'static str)| {
            let (key, range_end) = (key.into(), end.into());
            let count = RangeRequest { key, range_end, count_only: true, ..Default::default() };
            connection.request::<RangeResponse>(method::RANGE, &count).is_ok_and(|it| it.count == 0)
        };
        if [("\0", PREFIX), (PREFIX_END, "\0")].into_iter().all(is_empty) {
            return None;
        }
        let Some((quota_bytes, status)) = quota(target) else {
            eprintln!("warning: the server does not tell its quota, so the run may fill it");
            return None;
        };
        let quota = Quota {
            target: target.clone(),
            quota_bytes,
            connection: Some(connection),
            file_bytes: status.db_size,
        };
        let room = quota.room(&status);
        Some((quota, room))
    }

    /// Asks the server for its status.
    pub fn read(&mut self) -> Option<Room> {
        let ask = |mut connection: Connection| {
            let status = connection.request::<StatusResponse>(method::STATUS, &StatusRequest {});
            Some((status.ok()?, connection))
        };
        // If the kept connection fails, try a new one, which also has the current auth token.
        let (status, connection) =
            self.connection.take().and_then(ask).or_else(|| ask(self.target.connect(0).ok()?))?;
        let room = self.room(&status);
        self.connection = Some(connection);
        self.file_bytes = status.db_size;
        Some(room)
    }

    /// etcd's quota limits the size of its file. If the file has grown, etcd could not use its free
    /// pages, so they do not count as room.
    fn room(&self, status: &StatusResponse) -> Room {
        let has_grown = status.db_size > self.file_bytes;
        let used_bytes = if has_grown { status.db_size } else { status.db_size_in_use } as f64;
        Room { resource: Resource::Quota, used_bytes, capacity_bytes: self.quota_bytes }
    }
}

/// Returns the quota in bytes, and the server's status. etcd before 3.6 has its quota only in its
/// metrics.
fn quota(target: &Target) -> Option<(f64, StatusResponse)> {
    let status = target.status(0).ok()?;
    let of_metrics = || {
        let metrics = target.metrics(target.endpoint(0), METRICS_TIME_MAX).ok()?;
        metrics.number("etcd_server_quota_backend_bytes")
    };
    let bytes = Some(status.db_size_quota as f64).filter(|it| *it != 0.0).or_else(of_metrics)?;
    // A negative quota is none.
    Some((if bytes > 0.0 { bytes } else { f64::INFINITY }, status))
}
