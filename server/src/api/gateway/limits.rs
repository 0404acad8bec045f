//! The limits of the JSON gateway.

use std::time::Duration;

/// The JSON text of a request may be this many times the gRPC receive limit. Base64 takes 4/3, and
/// some encoders write each of its slashes as two characters.
pub const TEXT_EXPANSION_MAX: usize = 3;
/// Once more than this of a JSON value has arrived, the rest is read only after memory has been
/// reserved for the whole value.
pub const UNRESERVED_BYTES_MAX: usize = 32 * 1024;
/// Deepest nesting of JSON objects and arrays. Source: Go's `encoding/json`.
pub const DEPTH_MAX: usize = 10_000;
/// Time allowed for each read from the client, once a request message has begun to arrive.
pub const READ_TIME_MAX: Duration = Duration::from_secs(30);
/// JSON members and elements that are decoded before the task yields.
pub const DECODE_STEPS_MAX: usize = 512;
/// A response is converted and sent in slices of about this size. The task yields between them.
pub const SLICE_BYTES: usize = 64 * 1024;
/// A stream message up to this protobuf size is sent as one HTTP/1 chunk, for clients that parse
/// each chunk on its own. That needs the whole message in memory, so a larger one is split.
pub const SINGLE_CHUNK_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Stream messages that are passed on, in one direction, before the task yields.
pub const MESSAGES_PER_YIELD: usize = 32;
