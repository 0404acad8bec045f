//! Generates extreme requests for any method, from the descriptor of its request type.

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use ringbolt_proto::method::{Method, Name};

/// The size of the one large field in a generated request. It is below `--max-request-bytes`, so
/// that a write of this size is still proposed.
const LARGE_BYTES: usize = 1_400_000;
/// Just below the largest message that the server receives.
pub const SWOLLEN_BYTES: usize = 2_000_000;

/// Encodes a length-delimited field.
pub fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut out);
    encode_varint(content.len() as u64, &mut out);
    out.extend_from_slice(content);
    out
}

/// For each field of bytes or text, a request in which it is as large as it may be.
pub fn largest(method: &Method) -> Vec<Vec<u8>> {
    fill(&request_type(method), 3, &|it| {
        matches!(it.kind(), Kind::Bytes | Kind::String)
            .then(|| field(it.number(), &vec![b'x'; LARGE_BYTES]))
    })
}

/// For each list, a request in which it has as many empty elements as fit.
pub fn longest(method: &Method) -> Vec<Vec<u8>> {
    fill(&request_type(method), 2, &|it| {
        it.is_list().then(|| match it.kind() {
            Kind::Message(_) | Kind::Bytes | Kind::String => {
                field(it.number(), &[]).repeat(SWOLLEN_BYTES / 2)
            }
            _ => field(it.number(), &vec![0; SWOLLEN_BYTES]),
        })
    })
}

/// One message for each field, down to `depth` levels, for which `encode` has an encoding.
fn fill(
    message: &MessageDescriptor,
    depth: usize,
    encode: &dyn Fn(&FieldDescriptor) -> Option<Vec<u8>>,
) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for it in message.fields() {
        all.extend(encode(&it));
        if let (Kind::Message(nested), 2..) = (it.kind(), depth) {
            all.extend(fill(&nested, depth - 1, encode).iter().map(|one| field(it.number(), one)));
        }
    }
    all
}

/// The request message of `method`. The descriptors have no services, so it is found by name.
fn request_type(method: &Method) -> MessageDescriptor {
    let pool = DescriptorPool::decode(ringbolt_proto::DESCRIPTORS).expect("valid descriptors");
    let (package, service) = method.service.rsplit_once('.').expect("a package");
    let name = match method.name {
        Name::RangeStream => "Range",
        Name::Compact => "Compaction",
        Name::ElectionObserve => "Leader",
        Name::HealthWatch => "Check",
        _ => method.method,
    };
    let find = |prefix| pool.get_message_by_name(&format!("{package}.{prefix}{name}Request"));
    find("").or_else(|| find(service)).unwrap_or_else(|| panic!("{} has no request", method.path))
}
