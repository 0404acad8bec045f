//! Makes the writes of a plan, each guarded by the revision that the plan saw.
//!
//! Each key has its own transaction, and so its own revision. A Kubernetes client resumes a watch
//! after the last revision that it has seen, and would miss the other objects of a shared one.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use indicatif::ProgressBar;
use ringbolt_engine::mvcc::KeyRange;
use ringbolt_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_server::cli::progress;

use super::cluster::{Cluster, Failure, range_request};
use super::kubernetes::{NAMESPACES, Registry, VOLUMES};
use super::limits::{
    LEVEL_PAUSE, WRITE_ATTEMPTS_MAX, WRITE_BYTES_IN_FLIGHT_MAX, WRITES_IN_FLIGHT_MAX,
};
use super::object::Metadata;
use super::order::{Order, Step};
use super::parsed::Parsed;
use super::plan::Plan;
use super::spool::Write;
use super::view::View;
use crate::backup::warn;
use crate::text::key_text;

/// What has become of the writes of a plan.
#[derive(Clone, Copy)]
pub struct Tally {
    pub written: u64,
    pub lease_gone: u64,
    /// The objects that a controller has written before the revert could.
    pub replaced: u64,
    /// The writes that failed. A warning has named each of their keys.
    pub failed: u64,
}

#[derive(Clone, Copy)]
enum Outcome {
    Written,
    LeaseGone,
    /// A controller has written the object first.
    Replaced,
    Changed,
    TooLarge,
    ClaimMissing,
}

struct Writer<'a> {
    cluster: &'a Cluster,
    plan: &'a Plan,
    order: &'a Order<'a>,
    bar: ProgressBar,
    /// The number of writes for each [`Outcome`].
    counts: [u64; 6],
}

/// Makes the plan's writes, step by step. A write that fails is only counted; an error means that
/// not all writes could be attempted.
pub fn run(cluster: &Cluster, plan: &Plan) -> Result<Tally, String> {
    let (order, total) = (&Order::of(&plan.spool, &plan.registry)?, plan.spool.count());
    let bar = progress::count("writing keys", Some(total));
    let mut writer = Writer { cluster, plan, order, bar, counts: [0; 6] };
    let result = order.steps.iter().try_for_each(|step| {
        if order.pauses_before(*step) {
            std::thread::sleep(LEVEL_PAUSE);
        }
        if plan.stops_deletion
            && (writer.counts[Outcome::Changed as usize] > 0
                || (*step == Step::CreateNamespace && lacks_keys(cluster, plan)?))
        {
            return Err("Kubernetes was still deleting, so the namespace is not back yet".into());
        }
        cluster.runtime.block_on(writer.write_step(*step))
    });
    writer.bar.finish_and_clear();
    let [written, lease_gone, replaced, changed, too_large, claim_missing] = writer.counts;
    result.map_err(|cause| {
        format!(
            "{cause}. {written} of {total} writes are confirmed; repeat the command for the rest"
        )
    })?;
    Ok(Tally { written, lease_gone, replaced, failed: changed + too_large + claim_missing })
}

/// Whether a restored namespace has fewer keys in one of its ranges than the plan expects. Keys
/// that needed no write count too.
pub fn lacks_keys(cluster: &Cluster, plan: &Plan) -> Result<bool, Failure> {
    let live = View::live(cluster)?;
    for (range, expected) in &plan.expected_keys {
        if live.count(range)? < *expected {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Writer<'_> {
    async fn write_step(&mut self, step: Step) -> Result<(), String> {
        let (cluster, Plan { spool, registry, .. }) = (self.cluster, self.plan);
        let (mut writes, mut sent, mut sent_bytes) = (spool.writes(), FuturesUnordered::new(), 0);
        loop {
            while sent.len() < WRITES_IN_FLIGHT_MAX
                && sent_bytes < WRITE_BYTES_IN_FLIGHT_MAX
                && let Some((write, offset)) = writes.next().transpose()?
            {
                if self.order.step(&write) == step {
                    let value = spool.value(&write, offset)?;
                    let bytes = value.as_ref().map_or(0, Bytes::len);
                    sent_bytes += bytes;
                    sent.push(async move {
                        (send(cluster, registry, &write, value).await, write, bytes)
                    });
                }
            }
            let Some((outcome, write, bytes)) = sent.next().await else { return Ok(()) };
            sent_bytes -= bytes;
            let named = |failure| format!("{}: {}", key_text(&write.key), String::from(failure));
            let outcome = match outcome.map_err(named)? {
                Outcome::Changed if self.plan.is_replaceable(&write) => Outcome::Replaced,
                outcome => outcome,
            };
            self.count(&write.key, outcome);
        }
    }

    fn count(&mut self, key: &[u8], outcome: Outcome) {
        self.counts[outcome as usize] += 1;
        self.bar.inc(1);
        let cause = match outcome {
            Outcome::Written | Outcome::LeaseGone | Outcome::Replaced => return,
            Outcome::Changed => "another client has changed it since the plan",
            Outcome::TooLarge => "with its guard it exceeds the members' --max-request-bytes",
            Outcome::ClaimMissing => {
                "its claim is missing, so Kubernetes would erase the volume; revert the claim too"
            }
        };
        self.bar.suspend(|| warn(&format!("{} is not written: {cause}", key_text(key))));
    }
}

async fn send(
    cluster: &Cluster,
    registry: &Registry,
    write: &Write,
    value: Option<Bytes>,
) -> Result<Outcome, Failure> {
    let volume = value.as_ref().filter(|_| registry.resource_of(&write.key) == Some(VOLUMES));
    if let Some((key, uid)) = volume.and_then(|volume| registry.claim_of(volume)) {
        let claim = cluster.get(key).await?.map(|kv| Metadata::of(&kv.value));
        if !claim.is_some_and(|it| it.is_none_or(|it| it.uid == uid && !it.is_terminating)) {
            return Ok(Outcome::ClaimMissing);
        }
    }
    let mut guard = write.guard;
    for _ in 0..WRITE_ATTEMPTS_MAX {
        let response = match cluster.txn(transaction(write, guard, value.clone())).await {
            Ok(response) if response.succeeded => return Ok(Outcome::Written),
            Err(failure) if failure.is_lease_missing() => return Ok(Outcome::LeaseGone),
            Err(failure) if failure.is_too_large() => return Ok(Outcome::TooLarge),
            result => result?,
        };
        let Some(Some(Response::ResponseRange(read))) =
            response.responses.first().map(|it| &it.response)
        else {
            break;
        };
        // If the key has the wanted value, the write counts as done. The guard also fails when an
        // earlier attempt has succeeded but its response was lost.
        let found = read.kvs.first();
        if found.map(|kv| (&kv.value, kv.lease)) == value.as_ref().map(|it| (it, write.lease)) {
            return Ok(Outcome::Written);
        }
        match found.filter(|kv| is_controller_update(registry, write, kv)) {
            Some(kv) => guard = kv.mod_revision,
            None => break,
        }
    }
    Ok(Outcome::Changed)
}

/// Whether only a controller has updated the object since the plan saw it, so that retrying the
/// write over `found` loses no user's work. Controllers update objects all through a rollout, and
/// also in response to the revert's earlier writes.
fn is_controller_update(registry: &Registry, write: &Write, found: &KeyValue) -> bool {
    let is_deletion = write.value_bytes.is_none();
    // Never retry on a new object or on a namespace. A change of a namespace's status means that
    // Kubernetes is still deleting its objects.
    if found.create_revision > write.guard || registry.resource_of(&found.key) == Some(NAMESPACES) {
        return false;
    }
    let parsed = Parsed::new(registry, found);
    if is_deletion && registry.is_managed(&found.key, parsed.metadata()) {
        return true;
    }
    write.guard_content.is_some_and(|it| Some(it) == parsed.content())
        && (is_deletion || !parsed.is_terminating())
}

fn transaction(write: &Write, guard: i64, value: Option<Bytes>) -> TxnRequest {
    let (key, lease) = (write.key.clone(), write.lease);
    let guard = Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(guard)),
        ..Compare::default()
    };
    let read = Request::RequestRange(range_request(&KeyRange::single(key.clone()), 0));
    let change = match value {
        Some(value) => Request::RequestPut(PutRequest { key, value, lease, ..Default::default() }),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
    };
    let [success, failure] = [change, read].map(|it| vec![RequestOp { request: Some(it) }]);
    TxnRequest { compare: vec![guard], success, failure }
}
