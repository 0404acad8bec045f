//! Finds a missing right before the first write.

use std::collections::HashSet;

use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::cluster::{Cluster, range_request};
use super::limits::LEASES_CACHED_MAX;
use super::plan::Plan;
use super::spool::Write;
use crate::text::key_text;

/// Checks the right to write each range, and to use each lease. Changes nothing.
pub fn check(plan: &Plan, cluster: &Cluster) -> Result<(), String> {
    let refusal = |what: String, cause: String| format!("{what}, so nothing was changed: {cause}");
    for range in &plan.written_ranges {
        let RangeRequest { key, range_end, .. } = range_request(range, 0);
        let what = format!("cannot write below {}", key_text(&key));
        let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
        let checked = cluster.check_right(Request::RequestDeleteRange(delete));
        checked.map_err(|failure| refusal(what, failure.into()))?;
    }
    let mut leases = HashSet::new();
    for write in plan.spool.writes() {
        let (Write { key, lease, .. }, _) = write?;
        if leases.len() == LEASES_CACHED_MAX {
            leases.clear();
        }
        if lease != 0 && leases.insert(lease) {
            let what =
                format!("cannot write all keys of the lease {lease:x} of {}", key_text(&key));
            let put = Request::RequestPut(PutRequest { key, lease, ..PutRequest::default() });
            cluster.check_right(put).map_err(|failure| refusal(what, failure.into()))?;
        }
    }
    Ok(())
}
