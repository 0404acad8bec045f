//! Protobuf by field number, for the messages of etcd that are not part of its API.

mod builder;
pub(crate) mod fields;
mod message;

pub(crate) use builder::Builder;
pub(crate) use message::Message;
