//! The part of a KV call that needs no state, which the connection's shard runs for the home shard.
//!
//! It never rejects a call. A request that fails here is relayed as bytes, so the home shard alone
//! decides on errors and on their order.

use bytes::Bytes;
use ringbolt_engine::state::{Command, Limits, validate};
use ringbolt_proto::etcdserverpb::TxnRequest;
use ringbolt_proto::method::{Method, Name};

use super::large::cost;
use crate::codec::grpc::{decode, sanitize, unmarshal};
use crate::limits::{RELAY_DECODED_BYTES_MAX, TXN_SMALL_FIELDS_MAX};
use crate::rpc::DecodedRequest;

/// Decodes and validates a request. Returns `None` if the home shard has to do that.
#[must_use]
pub fn predecode(method: &Method, request: &Bytes, limits: &Limits) -> Option<DecodedRequest> {
    let (bytes, mode) = (|| request.clone(), method.mode);
    let command = match method.name {
        Name::Range => {
            let range = unmarshal(bytes(), mode).ok()?;
            return validate::range(&range, limits).is_ok().then_some(DecodedRequest::Range(range));
        }
        Name::Put => Command::Put(unmarshal(bytes(), mode).ok()?),
        Name::DeleteRange => Command::DeleteRange(unmarshal(bytes(), mode).ok()?),
        Name::Txn => {
            let txn = sanitize::<TxnRequest>(bytes(), mode).ok();
            let txn = txn.filter(|txn| txn.fields_count <= TXN_SMALL_FIELDS_MAX)?;
            Command::Txn(decode(txn, mode).ok()?)
        }
        _ => return None,
    };
    // The call is charged only for its encoded request, and the decoded form can be 60 times as
    // large. Such a transaction is therefore relayed as bytes.
    if let Command::Txn(txn) = &command
        && cost::decoded_cost(txn) > RELAY_DECODED_BYTES_MAX.max(request.len())
    {
        return None;
    }
    validate::request(&command, limits).ok()?;
    Some(DecodedRequest::Write(command))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use ringbolt_proto::etcdserverpb::request_op::Request;
    use ringbolt_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp};
    use ringbolt_proto::method::METHODS;

    use super::*;

    /// Kubernetes' update is decoded before it is relayed to the home shard. A request that is
    /// invalid, malformed or much larger when decoded is not.
    #[test]
    fn only_valid_and_compact_requests_are_decoded() {
        let decodes = |request: Vec<u8>| {
            let method = &METHODS[Name::Txn as usize];
            predecode(method, &request.into(), &Limits::default()).is_some()
        };
        let (key, op) = (Bytes::from("k"), |request| RequestOp { request: Some(request) });
        let put = op(Request::RequestPut(PutRequest { key: key.clone(), ..Default::default() }));
        let get =
            op(Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() }));
        let txn = |success, failure| {
            let compare = vec![Compare { key: key.clone(), ..Compare::default() }];
            TxnRequest { compare, success, failure }.encode_to_vec()
        };
        assert!(decodes(txn(vec![put.clone()], vec![get.clone()])));
        assert!(!decodes(txn(vec![put.clone(), put], vec![])), "a key is written twice");
        assert!(!decodes(txn(vec![get; 128], vec![])));
        assert!(!decodes(vec![0xff]));
    }
}
