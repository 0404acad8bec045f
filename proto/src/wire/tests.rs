//! Tests `sanitize` on example encodings.

use prost::Message;

use super::*;
use crate::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};
use crate::schema::Described;

fn put(bytes: &[u8]) -> Result<PutRequest, WireError> {
    let sanitized = sanitize(Bytes::copy_from_slice(bytes), PutRequest::SCHEMA, 100)?;
    Ok(PutRequest::decode(sanitized).expect("sanitized bytes decode"))
}

/// Encodes a transaction that is nested `levels` deep.
fn nested(levels: usize) -> Bytes {
    let mut bytes = vec![];
    for _ in 1..levels {
        for tag in [0x22, 0x12] {
            let mut outer = vec![tag];
            prost::encoding::encode_varint(bytes.len() as u64, &mut outer);
            outer.append(&mut bytes);
            bytes = outer;
        }
    }
    bytes.into()
}

/// Returns the nesting depth of a decoded transaction, without recursion.
fn levels(txn: &TxnRequest) -> usize {
    let (mut count, mut at) = (1, txn);
    while let Some(RequestOp { request: Some(Request::RequestTxn(inner)) }) = at.success.first() {
        count += 1;
        at = inner;
    }
    count
}

/// A valid request is returned in its original buffer.
#[test]
fn valid_bytes_are_not_copied() {
    let bytes = Bytes::from_static(b"\x0a\x01k\x12\x01v\x18\x07\xf8\x7f\x01");
    let sanitized = sanitize(bytes.clone(), PutRequest::SCHEMA, 100).expect("valid");
    assert_eq!(sanitized.as_ptr(), bytes.as_ptr());
}

/// As in etcd, a known field with the wrong wire type is ignored like an unknown field.
#[test]
fn wrong_wire_type_is_unknown() {
    let key = PutRequest { key: "k".into(), ..PutRequest::default() };
    assert_eq!(put(b"\x08\x01\x0a\x01k"), Ok(key.clone()));
    assert_eq!(put(b"\x0a\x01k\x1d\x01\x02\x03\x04"), Ok(key.clone()));
    assert_eq!(put(b"\x0a\x01k\x19\x01\x02\x03\x04\x05\x06\x07\x08"), Ok(key.clone()));
    assert_eq!(put(b"\x0a\x01k\x1a\x01v"), Ok(key));
    // The field must still be well-formed.
    assert_eq!(put(b"\x0a\x01k\x1d\x01\x02\x03"), Err(WireError::Invalid));
    assert_eq!(put(b"\x0a\x01k\x1e"), Err(WireError::Invalid));
}

/// Stripping a nested field updates the length of every enclosing message.
#[test]
fn enclosing_lengths_shrink_when_a_field_is_stripped() {
    let beyond = Bytes::from_static(b"\x12\x07\x12\x06\x0a\x01k\x10\x01");
    assert_eq!(sanitize(beyond, TxnRequest::SCHEMA, 100), Err(WireError::Invalid));
    let bytes = Bytes::from_static(b"\x12\x07\x12\x05\x0a\x01k\x10\x01");
    let sanitized = sanitize(bytes, TxnRequest::SCHEMA, 100).expect("valid");
    assert_eq!(&sanitized[..], b"\x12\x05\x12\x03\x0a\x01k");
}

/// A length of two bytes stays valid when its message shrinks below 128 bytes.
#[test]
fn a_shorter_length_is_padded() {
    let put = [&b"\x0a\x01k"[..], &b"\x10\x01".repeat(100)].concat();
    let bytes = [&b"\x12\xce\x01\x12\xcb\x01"[..], &put].concat();
    let sanitized = sanitize_and_count(bytes.into(), TxnRequest::SCHEMA, 100).expect("valid");
    assert_eq!(sanitized.fields_count, 3);
    assert_eq!(delimited_fields(&sanitized.bytes).map(|it| it.0).collect::<Vec<_>>(), [2]);
    let key = PutRequest { key: "k".into(), ..PutRequest::default() };
    let success = TxnRequest::decode(sanitized.bytes).expect("valid").success;
    assert_eq!(success, [RequestOp { request: Some(Request::RequestPut(key)) }]);
}

/// Groups are stripped up to the depth that Go skips, and must be closed in the right order.
#[test]
fn groups() {
    let key = PutRequest { key: "k".into(), ..PutRequest::default() };
    assert_eq!(put(b"\x0b\x08\x01\x1b\x1c\x0c\x0a\x01k"), Ok(key.clone()));
    assert_eq!(put(b"\x0b\x1b\x0c\x1c\x0a\x01k"), Err(WireError::Invalid));
    assert_eq!(put(b"\x0b\x0a\x01k"), Err(WireError::Invalid));
    assert_eq!(put(b"\x0c\x0a\x01k"), Err(WireError::Invalid));
    let deep =
        |count: usize| [vec![0x0b; count], vec![0x0c; count], b"\x0a\x01k".to_vec()].concat();
    assert_eq!(put(&deep(GROUP_DEPTH_MAX)), Ok(key));
    assert_eq!(put(&deep(GROUP_DEPTH_MAX + 1)), Err(WireError::Invalid));
    assert_eq!(put(&vec![0x0b; 2 << 20]), Err(WireError::Invalid));
}

/// Nesting is accepted up to Go's limit, but only `depth_max` levels reach prost. Nesting beyond
/// Go's limit fails with `TooDeep`.
#[test]
fn depth() {
    let sanitized = sanitize(nested(60), TxnRequest::SCHEMA, 1000).expect("not deep");
    assert_eq!(levels(&TxnRequest::decode(sanitized).expect("valid")), 60);
    let sanitized = sanitize(nested(60), TxnRequest::SCHEMA, 100).expect("not deep");
    assert_eq!(levels(&TxnRequest::decode(sanitized).expect("valid")), 50);
    let sanitized = sanitize(nested(5000), TxnRequest::SCHEMA, 100).expect("9999 messages");
    assert_eq!(levels(&TxnRequest::decode(sanitized).expect("valid")), 50);
    assert_eq!(sanitize(nested(5001), TxnRequest::SCHEMA, 100), Err(WireError::TooDeep));
    assert_eq!(sanitize(nested(20_000), TxnRequest::SCHEMA, 100), Err(WireError::TooDeep));
}

/// If there are several errors, the first in byte order is reported.
#[test]
fn the_first_error_is_reported() {
    let schema = crate::etcdserverpb::MemberAddRequest::SCHEMA;
    let sanitize_static =
        |bytes: &'static [u8]| super::sanitize(Bytes::from_static(bytes), schema, 100);
    assert_eq!(sanitize_static(b"\x0a\x01\xff\x00"), Err(WireError::InvalidUtf8));
    assert_eq!(sanitize_static(b"\x00\x0a\x01\xff"), Err(WireError::Invalid));
    assert_eq!(
        sanitize_static(b"\x80\x80\x80\x80\x10\x00"),
        Err(WireError::Invalid),
        "a number of 30 bits"
    );
    assert_eq!(
        sanitize_static(b"\x12\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02"),
        Err(WireError::Invalid)
    );
}

/// A repeated integer field may be packed or unpacked; malformed packing is an error.
#[test]
fn packed_numbers() {
    let schema = crate::etcdserverpb::WatchCreateRequest::SCHEMA;
    let sanitize_static =
        |bytes: &'static [u8]| super::sanitize(Bytes::from_static(bytes), schema, 100);
    assert!(sanitize_static(b"\x2a\x02\x00\x01\x28\x01").is_ok());
    assert_eq!(sanitize_static(b"\x2a\x01\x80\x28\x01"), Err(WireError::Invalid));
    assert_eq!(sanitize_static(b"\x2d\x01\x02\x03\x04").as_deref(), Ok(&b""[..]));
}
