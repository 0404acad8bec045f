//! The requests and responses that simulated clients exchange with a store.

use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_engine::auth::AuthChange;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, HashKvResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    TxnRequest, TxnResponse,
};

/// A request of a client.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A linearizable read.
    Range(RangeRequest),
    /// Writes a key.
    Put(PutRequest),
    /// Deletes keys.
    Delete(DeleteRangeRequest),
    /// A transaction.
    Txn(TxnRequest),
    /// Compacts history.
    Compact(CompactionRequest),
    /// Grants a lease.
    Grant(LeaseGrantRequest),
    /// Revokes a lease.
    Revoke(LeaseRevokeRequest),
    /// Renews the lease with this id.
    Renew(i64),
    /// Queries the remaining TTL and the keys of the lease with this id.
    TimeToLive(i64),
    /// Queries the hash of the history up to a revision; 0 means the current one.
    HashKv(i64),
    /// Changes users, roles or permissions, or enables or disables auth.
    Auth(AuthChange),
}

/// The response to a successful request. Headers hold only the revision.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Response to `Range`.
    Range(RangeResponse),
    /// Response to `Put`.
    Put(PutResponse),
    /// Response to `Delete`.
    Delete(DeleteRangeResponse),
    /// Response to `Txn`.
    Txn(TxnResponse),
    /// Response to `Compact`.
    Compact(CompactionResponse),
    /// Response to `Grant`.
    Grant(LeaseGrantResponse),
    /// Response to `Revoke`.
    Revoke(LeaseRevokeResponse),
    /// Response to `Renew`: the new TTL in seconds, or 0 if the lease is gone.
    Renew(i64),
    /// Response to `TimeToLive`.
    TimeToLive(LeaseTimeToLiveResponse),
    /// Response to `HashKv`.
    HashKv(HashKvResponse),
    /// Response to `Auth`: the index of its entry.
    Auth(u64),
}

/// Why a request returned no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The request was rejected and had no effect.
    Refused(Reason),
    /// The request may or may not take effect.
    Unknown,
    /// The store has stopped, and the request's outcome is unknown.
    Stopped,
}

/// How a request ended.
pub type Outcome = Result<Response, Failure>;

impl Request {
    /// Whether the request is written to the WAL regardless of the state.
    #[must_use]
    pub fn always_writes(&self) -> bool {
        matches!(self, Request::Put(_) | Request::Delete(_) | Request::Grant(_))
    }

    /// The size of the protobuf message, or 0 for requests that have none here.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        match self {
            Request::Range(request) => request.encoded_len(),
            Request::Put(request) => request.encoded_len(),
            Request::Delete(request) => request.encoded_len(),
            Request::Txn(request) => request.encoded_len(),
            Request::Compact(request) => request.encoded_len(),
            Request::Grant(request) => request.encoded_len(),
            Request::Revoke(request) => request.encoded_len(),
            Request::Renew(_) | Request::TimeToLive(_) | Request::HashKv(_) | Request::Auth(_) => 0,
        }
    }
}

impl Response {
    /// The revision in the header; `None` if the response has no header.
    #[must_use]
    pub fn revision(&self) -> Option<i64> {
        let header = match self {
            Response::Range(response) => response.header.as_ref(),
            Response::Put(response) => response.header.as_ref(),
            Response::Delete(response) => response.header.as_ref(),
            Response::Txn(response) => response.header.as_ref(),
            Response::Compact(response) => response.header.as_ref(),
            Response::Grant(response) => response.header.as_ref(),
            Response::Revoke(response) => response.header.as_ref(),
            Response::TimeToLive(response) => response.header.as_ref(),
            Response::HashKv(response) => response.header.as_ref(),
            Response::Renew(_) | Response::Auth(_) => None,
        };
        header.map(|header| header.revision)
    }
}

/// A response header that holds only a revision.
#[must_use]
pub fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}
