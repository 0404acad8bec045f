//! Checks and measures a transaction of very many fields while it is still encoded.
//!
//! An operation of two bytes decodes to more than a hundred, so a request of 2 MB can take 250 MB.
//! An invalid one is therefore rejected here, with the error of `validate::txn`. etcd's limit on
//! operations applies to each level, so a valid one can be as large, and has to wait for memory.

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_engine::limits::TXN_LEVELS_MAX;
use ringbolt_engine::state::{Limits, validate};
use ringbolt_proto::etcdserverpb::{Compare, RequestOp};
use ringbolt_proto::wire::{Sanitized, delimited_fields};

/// The field numbers of `TxnRequest`.
const COMPARE: u64 = 1;
const SUCCESS: u64 = 2;
const FAILURE: u64 = 3;
/// The field numbers of `RequestOp`.
const RANGE: u64 = 1;
const PUT: u64 = 2;
const DELETE: u64 = 3;
const TXN: u64 = 4;
/// The capacity of a `Vec` with one element.
const CAPACITY_MIN: usize = 4;

/// Why the walk through a transaction has ended early.
enum Stop {
    Invalid(Reason),
    /// One operation has several `request` fields, which protobuf decoding would merge. No normal
    /// encoder writes that.
    Merged,
}

impl From<Reason> for Stop {
    fn from(reason: Reason) -> Stop {
        Stop::Invalid(reason)
    }
}

/// The memory that decoding `txn` takes at most, without its keys and values.
///
/// # Errors
/// Those of `validate::txn`, in the same order. Only the check for duplicate keys is left out.
pub(super) fn decoded_bytes(txn: &Sanitized, limits: &Limits) -> Result<usize, Reason> {
    match (Walk { whole: &txn.bytes, limits }).level(&txn.bytes, limits.max_txn_ops, 1) {
        Ok(bytes) => Ok(bytes),
        Err(Stop::Invalid(reason)) => Err(reason),
        Err(Stop::Merged) => {
            Ok(txn.fields_count * CAPACITY_MIN * size_of::<RequestOp>().max(size_of::<Compare>()))
        }
    }
}

struct Walk<'a> {
    whole: &'a Bytes,
    limits: &'a Limits,
}

impl Walk<'_> {
    /// Checks one level of nesting, counted from 1, and returns its decoded size.
    fn level(&self, txn: &[u8], ops_max: usize, level: usize) -> Result<usize, Stop> {
        let list = |field| delimited_fields(txn).filter(move |it| it.0 == field).map(|it| it.1);
        let [compares, success, failure] = [COMPARE, SUCCESS, FAILURE].map(|it| list(it).count());
        let ops = compares.max(success).max(failure);
        if ops > ops_max || (ops > 0 && level > TXN_LEVELS_MAX) {
            return Err(Reason::TooManyOps.into());
        }
        if list(COMPARE).any(|compare| self.decode::<Compare>(compare).key.is_empty()) {
            return Err(Reason::EmptyKey.into());
        }
        let mut bytes = capacity(compares) * size_of::<Compare>()
            + (capacity(success) + capacity(failure)) * size_of::<RequestOp>();
        for op in list(SUCCESS).chain(list(FAILURE)) {
            let mut requests = delimited_fields(op).filter(|it| (RANGE..=TXN).contains(&it.0));
            match (requests.next(), requests.next()) {
                (None, _) => return Err(Reason::KeyNotFound.into()),
                (_, Some(_)) => return Err(Stop::Merged),
                (Some((TXN, nested)), _) => {
                    bytes += self.level(nested, ops_max - ops, level + 1)?
                }
                (Some((field, request)), _) => self.check(field, request)?,
            }
        }
        Ok(bytes)
    }

    fn check(&self, field: u64, request: &[u8]) -> Result<(), Reason> {
        match field {
            RANGE => validate::range(&self.decode(request), self.limits),
            PUT => validate::put(&self.decode(request), self.limits),
            DELETE => validate::delete_range(&self.decode(request), self.limits),
            _ => Ok(()),
        }
    }

    /// Decodes a message without lists. It is sanitized, so that does not fail.
    fn decode<M: Message + Default>(&self, message: &[u8]) -> M {
        M::decode(self.whole.slice_ref(message)).unwrap_or_default()
    }
}

/// The capacity of a `Vec` after `count` pushes.
fn capacity(count: usize) -> usize {
    if count == 0 { 0 } else { count.next_power_of_two().max(CAPACITY_MIN) }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use ringbolt_proto::etcdserverpb::request_op::Request;
    use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
    use ringbolt_proto::method::Mode;

    use super::super::large::cost::decoded_cost;
    use super::*;
    use crate::codec::grpc::{decode, sanitize};

    fn key() -> impl Strategy<Value = Bytes> {
        prop_oneof![1 => Just(Bytes::new()), 60 => Just(Bytes::from("k"))]
    }

    fn txn(op: impl Strategy<Value = Option<Request>> + 'static) -> BoxedStrategy<TxnRequest> {
        let ops = vec(op.prop_map(|request| RequestOp { request }), 0..6).boxed();
        let compares = vec(key().prop_map(|key| Compare { key, ..Compare::default() }), 0..6);
        let build = |(compare, success, failure)| TxnRequest { compare, success, failure };
        (compares, ops.clone(), ops).prop_map(build).boxed()
    }

    /// Operations of every kind, of which a few are invalid.
    fn op() -> impl Strategy<Value = Option<Request>> {
        let leaf = (key(), 0..90).prop_map(|(key, kind)| {
            let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            let put = PutRequest { key: key.clone(), lease: 1, ..PutRequest::default() };
            Some(match kind {
                0 => return None,
                1 => Request::RequestRange(RangeRequest { sort_order: 9, ..range }),
                2 => Request::RequestPut(PutRequest { ignore_lease: true, ..put }),
                3..30 => Request::RequestPut(put),
                30..60 => Request::RequestRange(range),
                _ => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            })
        });
        leaf.prop_recursive(3, 30, 4, |op| txn(op).prop_map(|it| Some(Request::RequestTxn(it))))
    }

    fn measure(encoded: Vec<u8>, limits: &Limits) -> (Result<usize, Reason>, TxnRequest) {
        let txn = sanitize::<TxnRequest>(encoded.into(), Mode::Unary).expect("well-formed");
        (decoded_bytes(&txn, limits), decode(txn, Mode::Unary).expect("well-formed"))
    }

    proptest! {
        /// The walk finds the same error as validation does after decoding, or else the exact size.
        #[test]
        fn the_walk_agrees_with_validation(txn in txn(op()), max_txn_ops in 0_usize..20) {
            let limits = Limits { max_txn_ops, ..Limits::default() };
            let (measured, decoded) = measure(txn.encode_to_vec(), &limits);
            let expected = match validate::txn(&decoded, &limits) {
                Ok(()) | Err(Reason::DuplicateKey) => Ok(decoded_cost(&decoded)),
                Err(reason) => Err(reason),
            };
            prop_assert_eq!(measured, expected);
        }
    }

    /// If an operation has two `request` fields, decoding replaces the invalid first one with the
    /// second, so the walk must not reject the transaction.
    #[test]
    fn merged_requests_are_left_to_validation() {
        let limits = Limits::default();
        let (measured, decoded) = measure(b"\x12\x07\x12\x00\x0a\x03\x0a\x01k".into(), &limits);
        assert_eq!(validate::txn(&decoded, &limits), Ok(()));
        assert!(measured.is_ok_and(|bytes| bytes >= decoded_cost(&decoded)));
    }
}
