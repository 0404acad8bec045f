//! Makes Ringbolt write checkpoints, by growing its WAL with transactions that change nothing.

use std::ffi::OsString;
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use ringbolt_bench::{Server, method, put, random, result_of};
use ringbolt_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, request_op::Request};

use crate::fill::pipeline;
use crate::limits::{
    CHECKPOINT_POLL_INTERVAL, CHECKPOINT_TXN_BYTES, CHECKPOINT_TXNS, CHECKPOINT_TXNS_MAX,
};
use crate::member::{metric, wait_for_checkpoint, wait_until_writes_stop};

/// A checkpoint is due when the WAL exceeds both this and the stored size, if not earlier.
const DUE_BYTES_MIN: f64 = 64.0 * 1024.0 * 1024.0;
/// How far the WAL is grown beyond the size at which a checkpoint is due, because the server checks
/// only now and then. With much more, members would stop taking turns to write theirs.
const OVERDUE_BYTES: f64 = 1.1e6;
/// The WAL grows in steps of 512 KiB.
const NOOPS_PER_STEP: u64 = 32;
const CYCLE_TIME_MAX: Duration = Duration::from_secs(600);

/// What was sampled until every member had written a checkpoint.
#[derive(Default)]
pub struct Cycle {
    /// The time in which any member was writing one.
    pub writing: Duration,
    /// The time in which several were.
    pub overlap: Duration,
    pub disk_bytes_max: u64,
}

/// Grows the WAL with no-op transactions until the server has written a checkpoint. The WAL after
/// the checkpoint then holds only the transactions that were in flight when it started.
pub fn force_checkpoint(server: &Server) -> io::Result<()> {
    let (before, _) = server.checkpoints()?;
    for _ in 0..CHECKPOINT_TXNS_MAX.div_ceil(CHECKPOINT_TXNS) {
        send_noops(server, CHECKPOINT_TXNS)?;
        if wait_for_checkpoint(server)? != before {
            return Ok(());
        }
    }
    Err(io::Error::other("the server wrote no checkpoint although its WAL kept growing"))
}

/// Grows the WAL until a checkpoint is due on every member, runs `job`, and waits for those
/// checkpoints. `job` gets a function that tells whether one is outstanding.
pub fn cycle<T>(
    members: &[Server],
    leader: &Server,
    job: impl FnOnce(&(dyn Fn() -> bool + Sync)) -> io::Result<T>,
) -> io::Result<(Cycle, T)> {
    for member in members {
        if let (_, true) = member.checkpoints()? {
            // The fill has started a checkpoint. Wait until it is complete and recorded, because
            // only then does the WAL's size drop.
            wait_for_checkpoint(member)?;
            wait_until_writes_stop(member)?;
        }
    }
    let old = members.iter().map(wait_for_checkpoint).collect::<io::Result<Vec<_>>>()?;
    let due_bytes = stored_bytes(leader)?.max(DUE_BYTES_MIN) + OVERDUE_BYTES;
    std::thread::scope(|scope| {
        let sampling = scope.spawn(|| sample(members, &old));
        for (member, old) in members.iter().zip(&old) {
            while wal_bytes(member)? < due_bytes
                && member.checkpoints()? == (old.clone(), false)
                && !sampling.is_finished()
            {
                send_noops(leader, NOOPS_PER_STEP)?;
            }
        }
        let result = job(&|| !sampling.is_finished())?;
        Ok((result_of(sampling)?, result))
    })
}

/// Samples until each member has a checkpoint other than its `old` one, and has recorded it.
fn sample(members: &[Server], old: &[Option<OsString>]) -> io::Result<Cycle> {
    let (begin, mut cycle) = (Instant::now(), Cycle::default());
    while begin.elapsed() < CYCLE_TIME_MAX {
        let (step, mut writers, mut is_done) = (Instant::now(), 0, true);
        std::thread::sleep(CHECKPOINT_POLL_INTERVAL);
        for (member, old) in members.iter().zip(old) {
            if member.resident_bytes()? == 0 {
                return Err(io::Error::other("a member has exited"));
            }
            let (newest, is_writing) = member.checkpoints()?;
            writers += u32::from(is_writing);
            is_done &= newest != *old;
            cycle.disk_bytes_max = cycle.disk_bytes_max.max(member.disk_bytes()?);
        }
        cycle.writing += step.elapsed() * u32::from(writers > 0);
        cycle.overlap += step.elapsed() * u32::from(writers > 1);
        for member in members {
            is_done = is_done && wal_bytes(member)? < DUE_BYTES_MIN;
        }
        if is_done {
            return Ok(cycle);
        }
    }
    Err(io::Error::other("a member did not complete the checkpoint that was due"))
}

/// Returns the size of the WAL after the newest checkpoint.
pub fn wal_bytes(server: &Server) -> io::Result<f64> {
    metric(server, "ringbolt_log_bytes_since_checkpoint")
}

/// Returns the stored size.
pub fn stored_bytes(server: &Server) -> io::Result<f64> {
    metric(server, "ringbolt_store_stored_bytes")
}

/// Grows the WAL by `count` transactions of `CHECKPOINT_TXN_BYTES`.
fn send_noops(server: &Server, count: u64) -> io::Result<()> {
    let (noop, bytes) = (noop_txn(), 2 * CHECKPOINT_TXN_BYTES);
    pipeline(&server.tcp(), method::TXN, count, bytes, |_| noop.clone())
}

/// Returns a large transaction whose compare always fails, so it grows the WAL but not the store.
fn noop_txn() -> Vec<u8> {
    let never = Compare {
        result: CompareResult::Less.into(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(0)),
        key: Bytes::from_static(b"none"),
        ..Compare::default()
    };
    let value = random(CHECKPOINT_TXN_BYTES);
    let write = RequestOp { request: Some(Request::RequestPut(put("none".to_owned(), &value))) };
    TxnRequest { compare: vec![never], success: vec![write], failure: Vec::new() }.encode_to_vec()
}
