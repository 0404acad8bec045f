//! What a shard hands to the exporter for each sampled call. It has no field for a key's value, so
//! values are never exported.

use std::sync::Arc;

use ringbolt_io::{MonoTime, WallTime};
use ringbolt_proto::code::Code;
use ringbolt_proto::method::Method;

use super::limits::TEXT_BYTES_MAX;
use super::parent::Parent;

/// A sampled call that has ended.
pub(super) struct Record {
    pub context: Context,
    pub outcome: Outcome,
}

/// The place of a call in its trace.
#[derive(Clone, Debug)]
pub(super) struct Context {
    /// `None` if the call begins a trace.
    pub parent: Option<Parent>,
    pub state: String,
    pub keyspace: Arc<str>,
    /// One moment on both clocks.
    pub clocks: (MonoTime, WallTime),
}

/// What a call has done.
pub struct Outcome {
    /// The method called.
    pub method: &'static Method,
    /// The final status code.
    pub code: Code,
    /// The message of that status.
    pub message: String,
    /// When the request headers arrived.
    pub start: MonoTime,
    /// When the response had left the server, or the call closed without one.
    pub end: MonoTime,
    /// The name, start and end of each stage.
    pub stages: Vec<(&'static str, MonoTime, MonoTime)>,
    /// The client's host, or its process.
    pub client: String,
    /// Empty if the client is anonymous.
    pub user: String,
    /// The first key and range end of the request. Either may be empty, or cut off.
    pub keys: (Vec<u8>, Vec<u8>),
    /// The sizes of the request and the response of a unary call.
    pub sizes: Option<(usize, usize)>,
    /// The call timed out or closed before its response was written.
    pub is_abandoned: bool,
}

impl Record {
    pub(super) fn span_count(&self) -> u64 {
        1 + self.outcome.stages.len() as u64
    }
}

/// As much of a name or a message as a span keeps.
#[must_use]
pub fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
