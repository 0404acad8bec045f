//! The etcd v3 API as prost types, and the table of its gRPC methods.
//!
//! Every `bytes` field is a [`bytes::Bytes`], so decoding from a `Bytes` buffer copies nothing. A
//! decoded key or value keeps the whole receive buffer alive until it is copied or dropped.

pub mod code;
pub mod limits;
pub mod method;
pub mod schema;
pub mod wire;

/// The encoded `google.protobuf.FileDescriptorSet` of all messages, which has their field names.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Generated message types, one module per protobuf package.
#[allow(missing_docs, clippy::doc_markdown, clippy::large_enum_variant, clippy::enum_variant_names)]
mod generated {
    /// `mvccpb`: key-values and events.
    pub mod mvccpb {
        include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
    }
    /// `authpb`: users, roles, permissions.
    pub mod authpb {
        include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
    }
    /// `etcdserverpb`: requests and responses.
    pub mod etcdserverpb {
        include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
    }
    /// `v3lockpb`: the Lock service.
    pub mod v3lockpb {
        include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
    }
    /// `v3electionpb`: the Election service.
    pub mod v3electionpb {
        include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
    }
    /// `leasepb`: leases as stored in an etcd snapshot file.
    pub mod leasepb {
        include!(concat!(env!("OUT_DIR"), "/leasepb.rs"));
    }
    /// `ringboltpb`: Ringbolt's own services, Backup, Activity and Mixed.
    pub mod ringboltpb {
        include!(concat!(env!("OUT_DIR"), "/ringboltpb.rs"));
    }
    /// `grpc.health.v1`: the health service.
    pub mod health {
        include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
    }
}

pub use generated::{
    authpb, etcdserverpb, health, leasepb, mvccpb, ringboltpb, v3electionpb, v3lockpb,
};

impl ringboltpb::TopRequest {
    /// The `depth` with which each key counts for itself.
    pub const WHOLE_KEYS: u32 = u32::MAX;
}
