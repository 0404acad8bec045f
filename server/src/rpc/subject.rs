//! Remembers who made a call and which keys it named, for the slow-request log line and the call's
//! span.
//!
//! Whether a call is slow is known only at its end, when the request is gone. So the first bytes of
//! the request are kept, and they are parsed only if the call is slow or sampled.

use std::sync::Arc;

use prost::encoding::{WireType, decode_key, decode_varint};
use ringbolt_proto::method::Name;

use crate::codec::grpc::Status;
use crate::limits::SUBJECT_BYTES_MAX;
use crate::trace::{Sample, shortened};

/// What is kept of a call until its response has been written.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The start of a request that has keys. It is parsed only if the call is slow or sampled.
    head: Box<[u8]>,
    /// The size of the request message.
    pub request_bytes: usize,
    /// The size of the response message.
    pub response_bytes: usize,
    /// The authenticated user.
    pub user: Option<Arc<str>>,
    /// Set if the call is sampled for tracing.
    pub(super) sample: Option<Box<Sample>>,
}

/// A key and a range end. Either may be empty, or cut off.
pub type Keys<'a> = (&'a [u8], &'a [u8]);

impl Subject {
    #[inline]
    pub(super) fn new(sample: Option<Box<Sample>>) -> Subject {
        Subject { sample, ..Subject::default() }
    }

    /// Keeps the message of the status with which a sampled call is about to close.
    pub(super) fn set_status(&mut self, status: &Status) {
        if let Some(sample) = &mut self.sample {
            sample.message = shortened(&status.message);
        }
    }

    /// Keeps what is needed of the request. Other methods may have a password in it.
    #[inline]
    pub(super) fn set_request(&mut self, method: Name, request: &[u8]) {
        self.request_bytes = request.len();
        if matches!(
            method,
            Name::Range | Name::RangeStream | Name::Put | Name::DeleteRange | Name::Txn
        ) {
            self.head = request[..request.len().min(SUBJECT_BYTES_MAX)].into();
        }
    }

    /// The keys of the request; of a transaction, those of its first compare or operation.
    #[must_use]
    pub fn keys(&self, method: Name) -> Keys<'_> {
        match method {
            Name::Txn => keys_of_txn(&self.head),
            _ => keys_of(&self.head, method != Name::Put),
        }
    }
}

/// In a put, the second field is the value.
fn keys_of(request: &[u8], has_end: bool) -> Keys<'_> {
    (
        field(request, 1).unwrap_or_default(),
        field(request, 2).filter(|_| has_end).unwrap_or_default(),
    )
}

/// The numbers are those of the fields of `TxnRequest`, `Compare` and `RequestOp`.
fn keys_of_txn(txn: &[u8]) -> Keys<'_> {
    if let Some(compare) = field(txn, 1) {
        return (field(compare, 3).unwrap_or_default(), field(compare, 64).unwrap_or_default());
    }
    let op = field(txn, 2).or_else(|| field(txn, 3)).unwrap_or_default();
    let of_kind = |(number, has_end)| Some(keys_of(field(op, number)?, has_end));
    let found = [(1, true), (2, false), (3, true)].into_iter().find_map(of_kind);
    found.or_else(|| field(op, 4).map(keys_of_txn)).unwrap_or_default()
}

/// The first field of bytes with this number, as far as `message` has it.
fn field(mut message: &[u8], wanted: u32) -> Option<&[u8]> {
    loop {
        let (number, kind) = decode_key(&mut message).ok()?;
        let value = decode_varint(&mut message).ok()?;
        match kind {
            WireType::Varint => {}
            WireType::LengthDelimited => {
                let bytes = message.split_off(..usize::try_from(value).ok()?.min(message.len()))?;
                if number == wanted {
                    return Some(bytes);
                }
            }
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use ringbolt_proto::etcdserverpb::request_op::Request;
    use ringbolt_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};

    use super::*;

    #[test]
    fn keys_are_found_and_values_are_not() {
        let put =
            PutRequest { key: "k".into(), value: vec![b'v'; 9000].into(), ..Default::default() };
        let range = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
        let compare =
            Compare { target: 2, key: "c".into(), range_end: "d".into(), ..Default::default() };
        let txn = |compare, request| TxnRequest {
            compare,
            success: vec![RequestOp { request: Some(request) }],
            failure: vec![],
        };
        let inner = txn(vec![], Request::RequestPut(put.clone()));
        for (method, request, keys) in [
            (Name::Put, put.encode_to_vec(), ("k", "")),
            (Name::Range, range.encode_to_vec(), ("a", "b")),
            (Name::Txn, txn(vec![compare], Request::RequestPut(put)).encode_to_vec(), ("c", "d")),
            (Name::Txn, txn(vec![], Request::RequestTxn(inner)).encode_to_vec(), ("k", "")),
            (Name::Authenticate, range.encode_to_vec(), ("", "")),
            (Name::Range, vec![0xff; 30], ("", "")),
        ] {
            let mut subject = Subject::default();
            subject.set_request(method, &request);
            assert_eq!(subject.keys(method), (keys.0.as_bytes(), keys.1.as_bytes()));
        }
    }
}
