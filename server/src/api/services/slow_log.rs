//! The slow-request log: slow reads are logged and counted in etcd's format.

use std::fmt::Write;

use prost::Message;
use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, TxnResponse};

use super::Keyspace;
use crate::codec::grpc::Status;
use crate::limits::LOGGED_REQUEST_BYTES_MAX;
use crate::log::{self, SlowCall};
use crate::rpc::Call;

/// Logs and counts a read that has taken longer than `--warning-apply-duration` since `started`.
/// `describe` returns the log fields `prefix`, `request` and `response`.
pub(super) fn warn_if_slow<T>(
    keyspace: &Keyspace,
    call: &Call,
    started: MonoTime,
    result: &Result<T, Status>,
    describe: impl FnOnce(Option<&T>) -> (&'static str, String, String),
) {
    let took = keyspace.io.now().since(started);
    let expected = keyspace.settings.slow_read;
    if took <= expected {
        return;
    }
    keyspace.counts.slow_reads.increment();
    let slow = SlowCall { method: call.method.method, took, has_failed: result.is_err() };
    log::warn_of_call("apply request took too long", slow, || {
        let (prefix, request, response) = describe(result.as_ref().ok());
        let mut fields = log::slow_fields(took, expected);
        fields.extend([
            ("prefix", prefix.into()),
            ("request", request.into()),
            ("response", response.into()),
        ]);
        if let Err(status) = result {
            fields.push(("error", (&*status.message).into()));
        }
        fields
    });
}

/// The `request` field for a range. Long keys are truncated.
pub(super) fn range(range: &RangeRequest) -> String {
    let mut text = String::new();
    write_range(&mut text, range);
    text
}

/// The `request` field for a read-only transaction. Only its top-level ranges are listed.
pub(super) fn txn(txn: &TxnRequest) -> String {
    let mut text = String::new();
    for (name, branch) in [("success", &txn.success), ("failure", &txn.failure)] {
        for RequestOp { request } in branch {
            if text.len() > LOGGED_REQUEST_BYTES_MAX {
                return text + "…";
            }
            if let Some(Request::RequestRange(range)) = request {
                let _ = write!(text, "{name}:<request_range:<");
                write_range(&mut text, range);
                text.push_str("> > ");
            }
        }
    }
    text
}

/// The `response` field for a range with `count` key-values.
pub(super) fn range_response((count, bytes): (usize, usize)) -> String {
    format!("range_response_count:{count} size:{bytes}")
}

/// The `response` field for a read-only transaction.
pub(super) fn txn_response(response: &TxnResponse) -> String {
    let mut counts = Vec::new();
    for op in &response.responses {
        if let Some(Response::ResponseRange(range)) = &op.response {
            counts.push(format!("range_response_count:{}", range.kvs.len()));
        }
    }
    format!("responses:<{}> size:{}", counts.join(" "), response.encoded_len())
}

fn write_range(text: &mut String, range: &RangeRequest) {
    let names = [("key", &range.key), (" range_end", &range.range_end)];
    for (name, key) in names.into_iter().filter(|(_, key)| !key.is_empty()) {
        let shown = &key[..key.len().min(LOGGED_REQUEST_BYTES_MAX)];
        let _ = write!(text, "{name}:\"{}\"", shown.escape_ascii());
    }
    let numbers = [("limit", range.limit), ("revision", range.revision)];
    for (name, number) in numbers.into_iter().filter(|(_, number)| *number != 0) {
        let _ = write!(text, " {name}:{number}");
    }
    let switches = [
        ("serializable", range.serializable),
        ("keys_only", range.keys_only),
        ("count_only", range.count_only),
    ];
    for (name, _) in switches.into_iter().filter(|(_, is_on)| *is_on) {
        let _ = write!(text, " {name}:true");
    }
}
