//! Numbered keys with values that can be checked, and the calls on a range of them.

use std::io::Read;
use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::mvccpb::{Event, KeyValue};

use crate::support::{Call, Server};

/// The flag that the transactions of [`Load::write`] need.
pub const MANY_OPS: &str = "--max-txn-ops=2000";
const NOISE_BYTES: usize = 32 << 20;

pub struct Load {
    common_bytes: usize,
    own_bytes: usize,
    noise: Vec<u8>,
}

impl Load {
    /// Each value has `common_bytes` that all have, and then `own_bytes`.
    pub fn new(common_bytes: usize, own_bytes: usize) -> Load {
        let mut noise = vec![0; NOISE_BYTES + own_bytes];
        let source = std::fs::File::open("/dev/urandom");
        source.and_then(|mut it| it.read_exact(&mut noise)).expect("random bytes");
        Load { common_bytes, own_bytes, noise }
    }

    fn value(&self, number: usize) -> Vec<u8> {
        let own = &self.noise[number * 1_000_003 % NOISE_BYTES..][..self.own_bytes];
        [&self.noise[..self.common_bytes], own].concat()
    }

    /// Writes these keys until NOSPACE, and returns the first that is not written.
    pub fn write(&self, server: &Server, keys: Range<usize>) -> usize {
        // A request stays within HTTP/2's first window.
        let step = 60_000 / (self.common_bytes + self.own_bytes + 40);
        for first in keys.clone().step_by(step) {
            let put =
                |n| PutRequest { key: key(n), value: self.value(n).into(), ..Default::default() };
            let success = (first..keys.end).take(step).map(|n| op(Request::RequestPut(put(n))));
            let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
            let call = Call::start(server.connect(), Name::Txn, None, &txn.encode_to_vec());
            if let Err(text) = call.response() {
                assert_eq!(text, "etcdserver: mvcc: database space exceeded");
                return first;
            }
        }
        keys.end
    }

    pub fn assert_values(&self, kvs: impl IntoIterator<Item = KeyValue>, mut keys: Range<usize>) {
        for kv in kvs {
            let number = keys.next().expect("no further key");
            assert!(kv.key == key(number) && kv.value == self.value(number), "key {number}");
        }
        assert!(keys.is_empty(), "{keys:?} are missing");
    }
}

pub fn key(number: usize) -> Bytes {
    format!("/registry/pods/{number:09}").into()
}

pub fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// With `prev_kv`.
pub fn delete(keys: &Range<usize>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key(keys.start), range_end: key(keys.end), prev_kv: true }
}

/// Creates a watcher with `prev_kv`. The result reads the events of its first response.
pub fn watch(
    server: &Server,
    keys: &Range<usize>,
    start_revision: i64,
) -> impl FnOnce() -> Vec<Event> + use<> {
    let DeleteRangeRequest { key, range_end, prev_kv } = delete(keys);
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut call = Call::start(server.connect(), Name::Watch, None, &watch.encode_to_vec());
    let mut next =
        move || WatchResponse::decode(call.next_response().expect("a response")).expect("valid");
    assert!(next().created);
    move || next().events
}
