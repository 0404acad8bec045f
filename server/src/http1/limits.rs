//! Limits of HTTP/1 connections.

/// Bytes of a request line and its fields.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Fields of a request.
pub const FIELDS_MAX: usize = 128;
/// Bytes of a body. No path reads one: they are dropped as they come.
pub const BODY_BYTES_MAX: usize = 128 * 1024;
/// Bytes of one chunk of a chunked answer.
pub const CHUNK_BYTES: usize = 32 * 1024;

const _: () = assert!(HEAD_BYTES_MAX < BODY_BYTES_MAX);
