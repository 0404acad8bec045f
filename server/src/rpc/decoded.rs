//! Requests and responses that cross shards as structs instead of bytes.
//!
//! A keyspace's home shard limits its throughput. So the connection's shard decodes these requests
//! and encodes these responses, and the home shard is spared the protobuf work.

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::mvcc::Payload;
use ringbolt_engine::state::Command;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, TxnResponse,
};

/// A request that the connection's shard has decoded and validated.
pub enum DecodedRequest {
    /// A `KV/Range` request.
    Range(RangeRequest),
    /// A `KV/Put`, `KV/DeleteRange` or `KV/Txn` request.
    Write(Command),
}

/// A response that the connection's shard encodes. It shares its keys and values with the store.
pub enum DecodedResponse {
    /// A `KV/Range` response.
    Range(RangeResponse),
    /// A `KV/Put` response.
    Put(PutResponse),
    /// A `KV/DeleteRange` response.
    DeleteRange(DeleteRangeResponse),
    /// A `KV/Txn` response.
    Txn(TxnResponse),
    /// A `KV/Range` response, already encoded except for its large values, which still refer to the
    /// store.
    Payload(Payload),
}

impl DecodedResponse {
    /// The message, without the gRPC prefix.
    #[must_use]
    pub fn encode(self) -> Bytes {
        Bytes::from(match self {
            DecodedResponse::Payload(payload) => return payload.expand(),
            DecodedResponse::Range(response) => response.encode_to_vec(),
            DecodedResponse::Put(response) => response.encode_to_vec(),
            DecodedResponse::DeleteRange(response) => response.encode_to_vec(),
            DecodedResponse::Txn(response) => response.encode_to_vec(),
        })
    }
}
