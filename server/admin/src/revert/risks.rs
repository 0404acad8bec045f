//! What must hold before the first write, beyond a valid plan.

use std::collections::HashSet;

use indicatif::HumanBytes;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::cluster::{Cluster, range_request};
use super::kubernetes::{CLAIMS, DEFINITIONS};
use super::limits::LEASES_CACHED_MAX;
use super::plan::{Action, Plan};
use super::spool::Write;
use crate::text::key_text;

/// How the plan could do harm beyond its own keys. `--apply` then needs `--force`.
pub fn of(plan: &Plan, cluster: &Cluster) -> Vec<String> {
    let mut risks = Vec::new();
    if plan.has(CLAIMS, Action::Delete) {
        let text = "the plan deletes claims, and Kubernetes then erases their volumes unless the \
                    reclaim policy is Retain";
        risks.push(text.to_owned());
    }
    if plan.has(DEFINITIONS, Action::Delete) {
        let text = "the plan deletes the definition of a custom resource, which hides its objects \
                    in all namespaces";
        risks.push(text.to_owned());
    }
    if let Some(free) = cluster.free_bytes().filter(|free| *free < plan.put_bytes) {
        risks.push(format!(
            "the plan writes {} and the quota leaves {}, so the alarm NOSPACE may stop all \
             clients; raise --quota-backend-bytes, or save a snapshot for --from and then compact",
            HumanBytes(plan.put_bytes),
            HumanBytes(free)
        ));
    }
    risks
}

/// Checks the right to write each range, and to use each lease. Changes nothing.
pub fn check_rights(plan: &Plan, cluster: &Cluster) -> Result<(), String> {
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
