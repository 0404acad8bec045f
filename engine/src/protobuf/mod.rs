//! Protobuf by field number, for messages that are not part of etcd's API.

mod builder;
pub(crate) mod fields;
mod message;

pub(crate) use builder::Builder;
pub use message::Message;
