//! The requests that several workloads and measures send.

use std::io;

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest,
    compare, request_op,
};

use super::watch::create_request;
use crate::client::{Connection, header_block, method};

/// The prefix of the keys of all workloads.
pub const PREFIX: &str = "/ringbolt-bench/";
/// The end of that prefix's range.
pub const PREFIX_END: &str = "/ringbolt-bench0";

/// Queues a new watch stream with one watcher.
pub fn request_watch(connection: &mut Connection, create: WatchCreateRequest) {
    let stream = connection.open_stream(&header_block(method::WATCH));
    connection.send_message(stream, &create_request(create));
}

/// Returns the store's revision, from a linearizable read.
pub fn current_revision(connection: &mut Connection) -> io::Result<i64> {
    let read = RangeRequest { key: "revision".into(), ..RangeRequest::default() };
    let response: RangeResponse = connection.request(method::RANGE, &read)?;
    Ok(response.header.map_or(0, |header| header.revision))
}

/// Builds a put request without options.
pub fn put(key: impl Into<Bytes>, value: &Bytes) -> PutRequest {
    PutRequest { key: key.into(), value: value.clone(), ..PutRequest::default() }
}

/// Builds a transaction that puts if the key's mod revision equals `revision`, and gets otherwise.
pub fn compare_and_put(key: impl Into<Bytes>, revision: i64, value: &Bytes) -> TxnRequest {
    let key: Bytes = key.into();
    let compare = Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let op = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest {
        compare: vec![compare],
        success: op(request_op::Request::RequestPut(put(key, value))),
        failure: op(request_op::Request::RequestRange(range)),
    }
}
