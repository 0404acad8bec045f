//! Both directions agree with `prost-reflect`'s conversion of whole messages, however the bytes are
//! cut, and bad requests get etcd's texts.

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions, Value};
use ringbolt_proto::etcdserverpb::{RangeRequest, TxnRequest};

use super::*;
use crate::api::gateway::limits::DEPTH_MAX;
use crate::api::gateway::routes::{ROUTES, Route};

fn route(path: &str) -> &'static Route {
    Route::find(path.as_bytes()).expect("a route")
}

fn decode(descriptor: &MessageDescriptor, text: &str) -> Result<Vec<u8>, String> {
    let decoded = || {
        let mut splitter = Splitter::new(1 << 20);
        let text = splitter.take(&mut text.as_bytes())?.or_else(|| splitter.finish());
        let text = text.expect("a value");
        let mut decoder = Decoder::new(descriptor, &text)?;
        loop {
            if let Some(message) = decoder.run(3)? {
                return Ok(message);
            }
        }
    };
    decoded().map_err(|status: Status| {
        assert_eq!(status.code, Code::InvalidArgument);
        status.message.into_owned()
    })
}

/// Converts `message` from chunks of `chunk_bytes` to slices of `slice_bytes`.
fn encode(descriptor: &MessageDescriptor, message: &[u8], sizes: (usize, usize)) -> String {
    let (chunk_bytes, slice_bytes) = sizes;
    let (mut encoder, mut text) = (Encoder::new(descriptor, message.len()), Vec::new());
    let mut chunks = message.chunks(chunk_bytes);
    loop {
        let limit = text.len() + slice_bytes;
        match encoder.run(&mut text, limit).expect("a valid message") {
            Progress::Done => return String::from_utf8(text).expect("UTF-8"),
            Progress::Full => {}
            Progress::NeedsInput => encoder.feed(Bytes::copy_from_slice(chunks.next().unwrap())),
        }
    }
}

/// A message whose fields are chosen by `numbers`. It is empty once they run out.
fn arbitrary(descriptor: &MessageDescriptor, numbers: &mut Vec<u64>) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        let count = numbers.pop().unwrap_or(0) % if field.is_list() { 4 } else { 2 };
        let value = |_| {
            let random = numbers.pop().unwrap_or(0);
            let number = random.checked_shr((random % 80).try_into().unwrap()).unwrap_or(0);
            let small = u8::try_from(number % 23).unwrap();
            match field.kind() {
                Kind::Message(inner) => Value::Message(arbitrary(&inner, numbers)),
                Kind::Int64 => Value::I64(number.cast_signed().wrapping_neg()),
                Kind::Uint64 => Value::U64(number),
                Kind::Uint32 => Value::U32(u32::try_from(number >> 32).unwrap()),
                Kind::Bool => Value::Bool(small > 0),
                Kind::Enum(_) => Value::EnumNumber(i32::from(small % 5) - 1),
                Kind::Bytes => Value::Bytes(vec![255 - small; small.into()].into()),
                Kind::String => Value::String("\"\\é\n}".repeat(small.into())),
                other => panic!("{other:?} has no conversion"),
            }
        };
        let mut values: Vec<Value> = (0..count).map(value).collect();
        if field.is_list() {
            message.set_field(&field, Value::List(values));
        } else if let Some(value) = values.pop() {
            message.set_field(&field, value);
        }
    }
    message
}

fn reference(message: &DynamicMessage, has_protobuf_names: bool) -> String {
    let options = SerializeOptions::new().use_proto_field_name(has_protobuf_names);
    let mut serializer = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut serializer, &options).expect("a valid message");
    String::from_utf8(serializer.into_inner()).expect("UTF-8")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Covers the request and the response of every route, with both kinds of field names.
    #[test]
    fn conversions_agree_with_the_library(
        numbers in proptest::collection::vec(any::<u64>(), 0..60),
        sizes in (1..40usize, 1..40usize),
        has_protobuf_names: bool,
    ) {
        for route in ROUTES {
            let response = arbitrary(&route.response(), &mut numbers.clone());
            let text = encode(&route.response(), &response.encode_to_vec(), sizes);
            prop_assert_eq!(text, reference(&response, true));
            let request = arbitrary(&route.request(), &mut numbers.clone());
            let bytes = decode(&route.request(), &reference(&request, has_protobuf_names)).unwrap();
            let decoded = DynamicMessage::decode(route.request(), &bytes[..]).unwrap();
            prop_assert_eq!(decoded.encode_to_vec(), request.encode_to_vec());
        }
    }
}

/// The values of a body are found wherever its parts end, also with brackets inside strings.
#[test]
fn a_body_is_split_into_values() {
    let values = [r#"{"a":"}\"\\"}"#, "{}", r#"{"b":[{},"{"]}"#];
    let body = format!(" {}{}\r\n{}\n", values[0], values[1], values[2]);
    for size in 1..=body.len() {
        let (mut splitter, mut found) = (Splitter::new(20), Vec::new());
        for mut part in body.as_bytes().chunks(size) {
            found.extend(std::iter::from_fn(|| splitter.take(&mut part).unwrap()));
        }
        assert_eq!(found, values.map(str::as_bytes));
        assert_eq!((splitter.memory_bytes(), splitter.finish()), (0, None));
    }
}

/// The spellings that etcd accepts besides the canonical one.
#[test]
fn lenient_requests() {
    let expected = RangeRequest { key: vec![0xfb, 0xff].into(), limit: 100, ..Default::default() };
    for text in [
        r#"{"key":"+/8=","limit":100}"#,
        r#"{ "key" : "-_8" , "limit" : "100" }"#,
        r#"{"k\u0065y":"+\/\r\n8=","limit":"1e2"}"#,
        r#"{"key":"+/8=","limit":100.0,"revision":null,"sortOrder":"x","x":[{"key":1}]}"#,
    ] {
        let bytes = decode(&route("kv/range").request(), text).expect(text);
        assert_eq!(RangeRequest::decode(&bytes[..]).as_ref(), Ok(&expected), "{text}");
    }
}

/// An integer has its exact value in any notation, as a number or a string. Nothing is rounded.
#[test]
fn integers_are_exact() {
    let rows = [
        ("1e18", Some(1_000_000_000_000_000_000)),
        ("0.01E+20", Some(1_000_000_000_000_000_000)),
        ("9007199254740993.0", Some(9_007_199_254_740_993)),
        ("9.223372036854775807e18", Some(i64::MAX)),
        ("-9.223372036854775808e18", Some(i64::MIN)),
        ("1200e-2", Some(12)),
        ("-0.0e99999999999999999999", Some(0)),
        ("9.223372036854775808e18", None),
        ("-9223372036854775809", None),
        ("1.0000000000000000001", None),
        ("15e-1", None),
        ("1e-400", None),
        ("1e400", None),
    ];
    let limit = |text: &str| {
        let bytes = decode(&route("kv/range").request(), &format!("{{\"limit\":{text}}}")).ok()?;
        Some(RangeRequest::decode(&bytes[..]).unwrap().limit)
    };
    for (text, expected) in rows {
        assert_eq!([limit(text), limit(&format!("{text:?}"))], [expected; 2], "{text}");
    }
    for text in ["", " 1", "1 ", "+1", "01", "1.", ".1e1", "1e", "1e+-1", "0x1", "--1"] {
        assert_eq!(limit(&format!("{text:?}")), None, "{text}");
    }
    let id =
        |text| decode(&route("cluster/member/remove").request(), &format!("{{\"ID\":{text}}}"));
    assert_eq!(id("1.8446744073709551615e19").unwrap(), [&[8][..], &[0xff; 9], &[1]].concat());
    assert!(id("1.8446744073709551616e19").is_err() && id("-1e0").is_err());
}

/// Source of the texts: responses of etcd 3.7.3.
#[test]
fn invalid_requests() {
    let rows = [
        (r#"{"compare""#, "unexpected EOF"),
        ("null", "proto: syntax error (line 1:1): unexpected token null"),
        (r#"{"success":{}}"#, "proto: syntax error (line 1:12): unexpected token {"),
        (r#"{"success":[null]}"#, "proto: syntax error (line 1:13): unexpected token null"),
        (r#"{"success":[],"success":[]}"#, r#"proto: (line 1:15): duplicate field "success""#),
        (
            "{\"compare\":\n[{\"modRevision\":1.5}]}",
            "proto: (line 2:17): invalid value for int64 field modRevision: 1.5",
        ),
        (
            r#"{"compare":[{"version":0,"lease":0}]}"#,
            "proto: (line 1:26): error parsing \"lease\", oneof \
             etcdserverpb.Compare.target_union is already set",
        ),
    ];
    for (text, expected) in rows {
        assert_eq!(decode(&route("kv/txn").request(), text), Err(expected.to_owned()));
    }
}

/// Nesting up to etcd's limit converts without recursion, on a stack as small as a shard's.
#[test]
fn deep_nesting() {
    let txn = route("kv/txn");
    let nested = |depth| {
        format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(depth), "}]}".repeat(depth))
    };
    let bytes = decode(&txn.request(), &nested(DEPTH_MAX / 3)).expect("within the limit");
    assert!(crate::codec::grpc::unmarshal::<TxnRequest>(bytes.into(), txn.method().mode).is_ok());
    let too_deep = decode(&txn.request(), &nested(DEPTH_MAX / 3 + 1));
    assert_eq!(too_deep, Err("exceeded max depth".to_owned()));
    let text = nested(DEPTH_MAX / 3).replace("success", "responses").replace("request", "response");
    let response = decode(&txn.response(), &text).expect("within the limit");
    assert_eq!(encode(&txn.response(), &response, (1000, 1000)), text);
}
