//! Encodes sampled calls as OTLP spans. The name, kind, status and `rpc.*` attributes of a call's
//! span are those of etcd 3.7.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, SpanFlags, Status};
use prost::Message;
use ringbolt_io::MonoTime;
use ringbolt_proto::code::Code;

use super::parent::SAMPLED;
use super::record::Record;

/// The codes that OpenTelemetry's conventions count as errors of a server.
const ERRORS: [Code; 6] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::Unimplemented,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];

/// Returns the export request for `batch`.
pub(super) fn encode(resource: &BTreeMap<String, String>, batch: &[Record]) -> Vec<u8> {
    let scope = InstrumentationScope {
        name: "ringbolt".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Default::default()
    };
    let mut spans = Vec::new();
    batch.iter().for_each(|record| add_spans(record, &mut spans));
    let attributes = resource.iter().map(|(key, value)| text(key, value)).collect();
    let resource_spans = vec![ResourceSpans {
        resource: Some(Resource { attributes, ..Default::default() }),
        scope_spans: vec![ScopeSpans { scope: Some(scope), spans, ..Default::default() }],
        ..Default::default()
    }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec()
}

fn add_spans(record: &Record, spans: &mut Vec<Span>) {
    let Record { context, outcome } = record;
    let (parent, (mono, wall)) = (context.parent, context.clocks);
    let unix_ns = |time: MonoTime| wall.0.saturating_add(time.0).saturating_sub(mono.0);
    let trace_id = match parent {
        Some(parent) => parent.trace_id.to_be_bytes().to_vec(),
        None => [random_id(), random_id()].concat(),
    };
    let flags = parent.map_or(SAMPLED, |parent| parent.flags);
    let span = |name: &str, kind: SpanKind, start, end| Span {
        trace_id: trace_id.clone(),
        span_id: random_id().to_vec(),
        trace_state: context.state.clone(),
        flags: u32::from(flags) | SpanFlags::ContextHasIsRemoteMask as u32,
        name: name.to_owned(),
        kind: kind.into(),
        start_time_unix_nano: unix_ns(start),
        end_time_unix_nano: unix_ns(end),
        ..Default::default()
    };
    let name = outcome.method.path.trim_start_matches('/');
    let mut call = span(name, SpanKind::Server, outcome.start, outcome.end);
    call.attributes = attributes(name, record);
    if let Some(parent) = parent {
        call.parent_span_id = parent.span_id.to_be_bytes().to_vec();
        call.flags |= SpanFlags::ContextIsRemoteMask as u32;
    }
    if ERRORS.contains(&outcome.code) {
        let message = outcome.message.clone();
        call.status = Some(Status { code: StatusCode::Error.into(), message });
    }
    spans.extend(outcome.stages.iter().map(|&(name, start, end)| Span {
        parent_span_id: call.span_id.clone(),
        ..span(name, SpanKind::Internal, start, end)
    }));
    spans.push(call);
}

/// A random span or trace id, from the secret key that each `RandomState` has. A shard's generator
/// is not used, because exported ids would reveal its state.
fn random_id() -> [u8; 8] {
    RandomState::new().hash_one(0).max(1).to_be_bytes()
}

fn attributes(name: &str, Record { context, outcome }: &Record) -> Vec<KeyValue> {
    let texts = [
        ("rpc.system.name", "grpc"),
        ("rpc.method", name),
        ("rpc.response.status_code", &code_name(outcome.code)),
        ("client.address", &outcome.client),
        ("user.name", &outcome.user),
        ("key", &outcome.keys.0.escape_ascii().to_string()),
        ("range_end", &outcome.keys.1.escape_ascii().to_string()),
        ("ringbolt.keyspace", &context.keyspace),
    ];
    let known = texts.into_iter().filter(|(_, value)| !value.is_empty());
    let mut all = Vec::from_iter(known.map(|(key, value)| text(key, value)));
    if let Some((request, response)) = outcome.sizes {
        let size = |bytes| Value::IntValue(i64::try_from(bytes).unwrap_or(i64::MAX));
        all.push(attribute("ringbolt.request_bytes", size(request)));
        all.push(attribute("ringbolt.response_bytes", size(response)));
    }
    if outcome.is_abandoned {
        all.push(attribute("ringbolt.abandoned", Value::BoolValue(true)));
    }
    all
}

/// The name in gRPC's specification, such as `OUT_OF_RANGE`.
fn code_name(code: Code) -> String {
    let words = match code {
        Code::Ok => "Ok",
        Code::Canceled => "Cancelled",
        _ => code.name(),
    };
    let mut name = String::new();
    for letter in words.chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    let value = Some(AnyValue { value: Some(value) });
    KeyValue { key: key.to_owned(), value, ..Default::default() }
}
