//! Keeps a replay from filling a store that has other keys, whose clients could then not write.

use std::io;
use std::time::Duration;

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use super::outline::Outline;
use crate::client::{Target, method};
use crate::driver::{float, whole};
use crate::kube::FILL_SHARE_MAX;

/// etcd's pages can be half empty.
const OVERHEAD_FACTOR: f64 = 2.0;

/// Returns the most that the first `length` of a recording stores, if no values are shared. With
/// compactions, the history has up to two of their intervals, in recorded seconds.
pub fn stored_bytes(outline: &Outline, length: Duration, interval_s: Option<f64>) -> f64 {
    let seconds = |time_s: f64| usize::try_from(whole(time_s + 1.0)).unwrap_or(usize::MAX);
    let played = outline.timed_bytes.iter().take(seconds(length.as_secs_f64()));
    let window = interval_s.map_or(usize::MAX, |it| seconds(2.0 * it));
    let (mut total, mut compacted, mut history_max) = (0.0, 0.0, 0.0f64);
    for (second, bytes) in played.enumerate() {
        total += *bytes as f64;
        compacted += second.checked_sub(window).map_or(0, |old| outline.timed_bytes[old]) as f64;
        history_max = history_max.max(total - compacted);
    }
    (outline.fill_bytes as f64 + total).min(outline.peak_bytes as f64 + history_max)
}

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
        "{} has other keys, and the replay may need {:.1} MB where its quota leaves {:.1} MB; use \
         an empty test server or raise --quota-backend-bytes. To remove the keys of earlier \
         runs, use `etcdctl del --prefix /ringbolt-bench/` and `etcdctl compact`",
        target.endpoint(0),
        needed / 1e6,
        free.max(0.0) / 1e6
    )))
}
