//! Size limits of the HTTP/1 codec.

/// Largest request head: the request line and the header fields.
pub const HEAD_BYTES_MAX: usize = ringbolt_engine::limits::HTTP_HEAD_BYTES_MAX;
/// Most header fields in a request.
pub const FIELDS_MAX: usize = 128;
/// Largest request body outside the gateway. No such route reads a body, so it is discarded.
pub const BODY_BYTES_MAX: usize = 128 * 1024;
/// Chunk size of a response with chunked transfer encoding.
pub const CHUNK_BYTES: usize = 32 * 1024;

const _: () = assert!(HEAD_BYTES_MAX < BODY_BYTES_MAX);
