//! Measures restart time in the best case (all data in the checkpoint) and in the worst case (the
//! longest WAL to replay).

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, request_op::Request};

use crate::driver::messages::put;
use crate::limits::{CHECKPOINT_TXN_BYTES, CHECKPOINT_TXNS, CHECKPOINT_TXNS_MAX};
use crate::load::VALUE_BYTES;
use crate::load::fill::{numbered_key, pipeline};
use crate::measures::results::plain;
use crate::report::model::Figure;
use crate::server::Server;
use crate::values::random;

/// Measures both cases. The store must already have `keys` keys under `prefix`.
pub fn restarts(server: &mut Server, prefix: &str, keys: usize) -> io::Result<Vec<Figure>> {
    server.start()?;
    force_checkpoint(server)?;
    server.stop()?;
    let checkpoint = server.start()?;
    let (before, _) = server.checkpoints()?;
    let puts = u64::try_from(puts_before_checkpoint(keys)).expect("few keys");
    pipeline(&server.tcp(), "/etcdserverpb.KV/Put", puts, 2 * VALUE_BYTES, |number| {
        put(numbered_key(prefix, number), &random(VALUE_BYTES)).encode_to_vec()
    })?;
    server.stop()?;
    if server.checkpoints()? != (before, false) {
        return Err(io::Error::other("a checkpoint started while the WAL was being filled"));
    }
    let wal = server.start()?;
    server.stop()?;
    let ms = |took: Duration| took.as_secs_f64() * 1e3;
    Ok(vec![
        plain("restart, all in the checkpoint: ms to the first read", ms(checkpoint)),
        plain("restart, nearly all in the WAL: ms to the first read", ms(wal)),
    ])
}

/// Returns a number of puts that nearly fills the WAL. A checkpoint starts when the WAL is as large
/// as the state.
fn puts_before_checkpoint(keys: usize) -> usize {
    keys / 10 * 8
}

/// Grows the WAL with no-op transactions until the server has written a checkpoint. The WAL after
/// the checkpoint then holds only the transactions that were in flight when it started.
pub fn force_checkpoint(server: &Server) -> io::Result<()> {
    let (before, _) = server.checkpoints()?;
    for _ in 0..CHECKPOINT_TXNS_MAX.div_ceil(CHECKPOINT_TXNS) {
        if grow_wal(server)? != before {
            return Ok(());
        }
    }
    Err(io::Error::other("the server wrote no checkpoint although its WAL kept growing"))
}

/// Sends one batch of no-op transactions and waits for a checkpoint that it starts. Returns the
/// file name of the newest checkpoint.
pub fn grow_wal(server: &Server) -> io::Result<Option<OsString>> {
    send_noops(server, CHECKPOINT_TXNS)?;
    server.wait_for_checkpoint()
}

/// Grows the WAL by `count` transactions of `CHECKPOINT_TXN_BYTES`.
pub fn send_noops(server: &Server, count: u64) -> io::Result<()> {
    let (noop, bytes) = (noop_txn(), 2 * CHECKPOINT_TXN_BYTES);
    pipeline(&server.tcp(), "/etcdserverpb.KV/Txn", count, bytes, |_| noop.clone())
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
