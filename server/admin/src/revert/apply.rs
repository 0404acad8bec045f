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
use ringbolt_server::cli::progress;

use super::Options;
use super::cluster::{Cluster, Failure, range_request};
use super::kubernetes::{Registry, VOLUMES};
use super::limits::{LEVEL_PAUSE, WRITE_BYTES_IN_FLIGHT_MAX, WRITES_IN_FLIGHT_MAX};
use super::object::Metadata;
use super::order::{Order, Step};
use super::plan::Plan;
use super::report::say;
use super::spool::Write;
use super::verify;
use super::view::View;
use crate::backup::warn;
use crate::text::key_text;

#[derive(Clone, Copy)]
enum Outcome {
    Written,
    LeaseGone,
    /// A controller has been faster.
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
    /// By [`Outcome`].
    counts: [u64; 6],
}

/// Fails if the cluster does, if a key without a lease was left out, or if an object does not stay.
pub fn run(options: &Options, cluster: &Cluster, plan: &Plan) -> Result<(), String> {
    let (order, total) = (&Order::of(&plan.spool, &plan.registry)?, plan.spool.count());
    let bar = progress::count("writing keys", Some(total));
    let mut writer = Writer { cluster, plan, order, bar, counts: [0; 6] };
    let result = order.steps.iter().enumerate().try_for_each(|(number, step)| {
        // The garbage collector remembers deleted owners, and trusts that memory if it sees an
        // object before its owner. In a namespace that exists, controllers would use the pause.
        if number > 0 && order.steps.contains(&Step::CreateNamespace) {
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
    let [written, lease_gone, _replaced, changed, too_large, claim_missing] = writer.counts;
    result.map_err(|cause| {
        format!(
            "{cause}. {written} of {total} writes are confirmed; repeat the command for the rest"
        )
    })?;
    say(options, format!("Made {written} of {total} writes.\n"))?;
    if lease_gone > 0 {
        say(
            options,
            format!("Keys that were skipped because their lease has just ended: {lease_gone}.\n"),
        )?;
    }
    if let left @ 1.. = changed + too_large + claim_missing {
        return Err(format!(
            "the warnings name the keys that were left as they are, {left} in all; to see how they \
             differ now, give --list in place of --apply"
        ));
    }
    plan.certain_loss().map_or(Ok(()), Err)?;
    verify::run(cluster, plan)?;
    if plan.stops_deletion && lacks_keys(cluster, plan)? {
        return Err("Kubernetes was still deleting; repeat the command".into());
    }
    Ok(())
}

/// Whether a range of a restored namespace has too few keys, also of those that needed no write.
fn lacks_keys(cluster: &Cluster, plan: &Plan) -> Result<bool, Failure> {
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
    let response = match cluster.txn(transaction(write, value.clone())).await {
        Ok(response) if response.succeeded => return Ok(Outcome::Written),
        Err(failure) if failure.is_lease_missing() => return Ok(Outcome::LeaseGone),
        Err(failure) if failure.is_too_large() => return Ok(Outcome::TooLarge),
        result => result?,
    };
    let Some(Some(Response::ResponseRange(read))) =
        response.responses.first().map(|it| &it.response)
    else {
        return Ok(Outcome::Changed);
    };
    // The guard also fails after an earlier attempt whose response was lost.
    let found = read.kvs.first().map(|kv| (&kv.value, kv.lease));
    let is_as_planned = found == value.as_ref().map(|value| (value, write.lease));
    Ok(if is_as_planned { Outcome::Written } else { Outcome::Changed })
}

fn transaction(write: &Write, value: Option<Bytes>) -> TxnRequest {
    let (key, lease) = (write.key.clone(), write.lease);
    let guard = Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(write.guard)),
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
