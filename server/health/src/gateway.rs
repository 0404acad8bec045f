//! Calls through the JSON gateway, for a listener without gRPC (`--listen-client-http-urls`).

use std::io::{self, ErrorKind, Read};
use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor};
use ringbolt_client::{Code, Endpoint, Status, http_post};
use ringbolt_proto::method::{METHODS, Name};
use serde_json::Value;

use super::call::{Call, OnMessage};

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(ringbolt_proto::DESCRIPTORS).expect("the build has made them")
});

/// Like [`Call::over_grpc`].
pub fn exchange(
    endpoint: &Endpoint,
    token: &str,
    call: &Call,
    on_message: OnMessage<'_>,
) -> io::Result<()> {
    let (input, output) = (descriptor(call.method, "Request"), descriptor(call.method, "Response"));
    let request = DynamicMessage::decode(input, &call.request[..])?;
    let json = serde_json::to_string(&request)?;
    let (status, body) = http_post(endpoint, route(call.method), token, &json, call.time_max)?;
    let mut body = body.take(call.bytes_max);
    let mut values = serde_json::Deserializer::from_reader(&mut body).into_iter::<Value>();
    let outcome = values.try_for_each(|value| {
        let value = value?;
        let error = if status == 200 { &value["error"] } else { &value };
        if let Some(text) = error["message"].as_str() {
            let code = error["code"].as_u64().and_then(|code| u8::try_from(code).ok());
            let code = code.map_or(Code::Unknown, Code::from_number);
            return Err(io::Error::other(Status::new(code, text)));
        }
        if status != 200 {
            return Err(io::Error::other(format!("the JSON gateway gives HTTP {status}")));
        }
        let value = if call.method == Name::Watch { &value["result"] } else { &value };
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let response = DynamicMessage::deserialize_with_options(output.clone(), value, &options)?;
        on_message(response.encode_to_vec())
    });
    if body.limit() == 0 { Err(ErrorKind::FileTooLarge.into()) } else { outcome }
}

/// The descriptor of the `Request` or `Response` (`kind`) of `method`. The message must be named
/// after the method, as `RangeRequest` is after `Range`.
fn descriptor(method: Name, kind: &str) -> MessageDescriptor {
    let name = format!("etcdserverpb.{}{kind}", METHODS[method as usize].method);
    POOL.get_message_by_name(&name).expect("a message of etcd's API")
}

/// The gateway's HTTP path for a method. Source: the `google.api.http` options in etcd's rpc.proto.
fn route(name: Name) -> &'static str {
    match name {
        Name::Authenticate => "/v3/auth/authenticate",
        Name::Status => "/v3/maintenance/status",
        Name::MemberList => "/v3/cluster/member/list",
        Name::Range => "/v3/kv/range",
        Name::Txn => "/v3/kv/txn",
        Name::Watch => "/v3/watch",
        other => unreachable!("no tool calls {other:?} through this client"),
    }
}
