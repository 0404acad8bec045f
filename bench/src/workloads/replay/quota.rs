//! Keeps a replay from filling a store that has other keys, whose clients could then not write.

use std::io;

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use crate::client::{Target, method};
use crate::driver::float;
use crate::kube::{FILL_SHARE_MAX, OVERHEAD_FACTOR};

/// Fails if `bytes` more may not fit. A server that does not tell its quota passes.
pub fn check(target: &Target, bytes: f64) -> io::Result<()> {
    let mut connection = target.connect(0)?;
    let status = connection.request::<StatusResponse>(method::STATUS, &StatusRequest {});
    let Some(status) = status.ok().filter(|it| it.db_size_quota > 0) else { return Ok(()) };
    let [quota, used] = [status.db_size_quota, status.db_size_in_use].map(i64::unsigned_abs);
    let (needed, free) = (OVERHEAD_FACTOR * bytes, FILL_SHARE_MAX * float(quota) - float(used));
    let (key, range_end) = ("\0".into(), "\0".into());
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    if needed <= free
        || connection.request::<RangeResponse>(method::RANGE, &all).is_ok_and(|it| it.count == 0)
    {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} has other keys, and the replay may need {:.0} MB of the {:.0} MB that its quota \
         leaves; use an empty test server, raise --quota-backend-bytes, or lower --duration",
        target.endpoint(0),
        needed / 1e6,
        free.max(0.0) / 1e6
    )))
}
