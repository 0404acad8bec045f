//! Fills a store before a measurement, and counts its keys afterwards.

use std::io;

use bytes::Bytes;
use prost::Message;
use ringbolt_bench::{
    BULK_KEYS_PER_TXN, Endpoint, Kind, POD, Pool, Server, VALUE_BYTES, method, prefix_end, put,
    random, replica_set,
};
use ringbolt_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, request_op::Request,
};

use crate::limits::{CALL_BYTES_IN_FLIGHT, CALLS_IN_FLIGHT};

/// Size of a typical Kubernetes pod object.
pub const POD_BYTES: usize = 10_000;
/// Upper bound on what a put adds to its value: the key and the framing.
const PUT_OVERHEAD_BYTES: usize = 100;

/// Sends `total` pipelined calls of at most `bytes` each to the method `path`, and waits for all
/// responses. `request` encodes the request with a given sequence number.
pub fn pipeline(
    endpoint: &Endpoint,
    path: &'static str,
    total: u64,
    bytes: usize,
    request: impl Fn(u64) -> Vec<u8>,
) -> io::Result<()> {
    let calls_max = CALLS_IN_FLIGHT.min(CALL_BYTES_IN_FLIGHT / bytes);
    let pool = Pool::dial(std::slice::from_ref(endpoint), 1)?;
    pool.call_all(path, calls_max, (0..total).map(request), |result| {
        result.map(drop).map_err(|status| io::Error::other(format!("{path} failed: {status}")))
    })
}

/// Sends `total` puts with values of `value_bytes`, each in a revision of its own.
pub fn put_each(
    server: &Server,
    total: u64,
    value_bytes: usize,
    put: impl Fn(u64) -> PutRequest,
) -> io::Result<()> {
    let bytes = value_bytes + PUT_OVERHEAD_BYTES;
    pipeline(&server.tcp(), method::PUT, total, bytes, |number| put(number).encode_to_vec())
}

/// Like [`put_each`], but many puts share a transaction, which is much faster for small values.
pub fn put_in_bulk(
    server: &Server,
    total: u64,
    value_bytes: usize,
    put: impl Fn(u64) -> PutRequest,
) -> io::Result<()> {
    let (batch, bytes) = (BULK_KEYS_PER_TXN as u64, value_bytes + PUT_OVERHEAD_BYTES);
    pipeline(&server.tcp(), method::TXN, total.div_ceil(batch), BULK_KEYS_PER_TXN * bytes, |txn| {
        let success = (txn * batch..total.min((txn + 1) * batch))
            .map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) })
            .collect();
        TxnRequest { success, ..TxnRequest::default() }.encode_to_vec()
    })
}

/// Writes `keys` small values under `prefix`.
pub fn fill(server: &Server, prefix: &str, keys: u64) -> io::Result<()> {
    let put = |number| put(numbered_key(prefix, number), &random(VALUE_BYTES));
    put_in_bulk(server, keys, VALUE_BYTES, put)
}

/// Returns a 20-byte key: `prefix`, a slash and the zero-padded number.
pub fn numbered_key(prefix: &str, number: impl std::fmt::Display) -> String {
    let digits = 19 - prefix.len();
    format!("{prefix}/{number:0>digits$}")
}

/// Returns the next value of a pod. Similar pods resemble each other as in a real cluster.
pub fn pod(kind: Kind, number: u64) -> Bytes {
    match kind {
        Kind::Random => random(POD_BYTES),
        Kind::Similar => POD.value(replica_set(number), number, POD_BYTES),
    }
}

/// Returns the number of keys that begin with `prefix`.
pub fn count_keys(server: &Server, prefix: &'static str) -> io::Result<u64> {
    let (key, range_end) = (prefix.into(), prefix_end(prefix.as_bytes()));
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let response: RangeResponse = server.connect()?.request(method::RANGE, &request)?;
    Ok(response.count.cast_unsigned())
}

/// Fails unless a restarted server has `keys` keys that begin with `prefix`.
pub fn check_key_count(server: &Server, prefix: &'static str, keys: u64) -> io::Result<()> {
    match count_keys(server, prefix)? {
        count if count == keys => Ok(()),
        count => Err(io::Error::other(format!("{count} of {keys} keys exist after the restart"))),
    }
}
