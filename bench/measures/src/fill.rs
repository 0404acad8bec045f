//! Fills a store before a measurement.

use std::io;

use prost::Message;
use ringbolt_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};

use crate::client::{Endpoint, method};
use crate::driver::Pool;
use crate::driver::messages::put;
use crate::limits::{BULK_KEYS_PER_TXN, CALL_BYTES_IN_FLIGHT, CALLS_IN_FLIGHT};
use crate::load::VALUE_BYTES;
use crate::load::workload::{KEYS, key};
use crate::server::Server;
use crate::values::random;

/// Upper bound on the size of one transaction sent by [`fill`].
const TXN_BYTES: usize = 40_000;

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

/// Writes the keys of the get workload, so that gets find them even if no put measure ran first.
pub fn preload(server: &Server) -> io::Result<()> {
    pipeline(&server.unix(), method::PUT, KEYS, 2 * VALUE_BYTES, |number| {
        put(key(number), &random(VALUE_BYTES)).encode_to_vec()
    })
}

/// Returns a 20-byte key: `prefix`, a slash and the zero-padded number.
pub fn numbered_key(prefix: &str, number: impl std::fmt::Display) -> String {
    let digits = 19 - prefix.len();
    format!("{prefix}/{number:0>digits$}")
}

/// Writes `keys` keys under `prefix`, batched into transactions.
pub fn fill(server: &Server, prefix: &str, keys: usize) -> io::Result<()> {
    let txns = u64::try_from(keys.div_ceil(BULK_KEYS_PER_TXN)).expect("few transactions");
    pipeline(&server.tcp(), method::TXN, txns, TXN_BYTES, |number| {
        let from = usize::try_from(number).expect("fewer than keys") * BULK_KEYS_PER_TXN;
        let success = (from..(from + BULK_KEYS_PER_TXN).min(keys))
            .map(|number| put(numbered_key(prefix, number), &random(VALUE_BYTES)))
            .map(|put| RequestOp { request: Some(Request::RequestPut(put)) })
            .collect();
        TxnRequest { success, ..TxnRequest::default() }.encode_to_vec()
    })
}
