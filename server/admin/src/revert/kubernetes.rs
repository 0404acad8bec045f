//! How kube-apiserver names its keys and encodes its objects.
//!
//! ```text
//! /registry/RESOURCE/NAME              an object of the cluster, such as a namespace
//! /registry/RESOURCE/NAMESPACE/NAME    an object in a namespace
//! ```
//!
//! `RESOURCE` is one part, such as `pods`. It is two for `services/specs` and `services/endpoints`,
//! and for `GROUP/PLURAL`, where the group always has a dot. No name has a slash.

use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use ringbolt_engine::mvcc::KeyRange;
use ringbolt_engine::protobuf::Message;
use serde_json::Value;

/// The resource of the namespaces themselves.
pub const NAMESPACES: &[u8] = b"namespaces";

/// The prefix of an apiserver's keys. It begins and ends with a slash.
#[derive(Clone)]
pub struct Registry(String);

/// What a revert needs to know of an object.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Metadata {
    /// The hash of its UID.
    #[prost(fixed64, tag = 1)]
    pub uid: u64,
    #[prost(message, repeated, tag = 2)]
    pub owners: Vec<Owner>,
    /// It has a `deletionTimestamp`.
    #[prost(bool, tag = 3)]
    pub is_terminating: bool,
}

/// One of an object's `ownerReferences`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Owner {
    /// The hash of the owner's UID.
    #[prost(fixed64, tag = 1)]
    pub uid: u64,
    /// The owner's kind, in lower case.
    #[prost(bytes = "vec", tag = 2)]
    pub kind: Vec<u8>,
}

impl From<&str> for Registry {
    /// Adds and removes slashes as the apiserver does.
    fn from(prefix: &str) -> Registry {
        let parts = prefix.split('/').filter(|part| !part.is_empty());
        Registry(parts.fold("/".to_owned(), |path, part| path + part + "/"))
    }
}

impl Registry {
    /// The key of the Namespace object.
    pub fn namespace_key(&self, name: &str) -> Bytes {
        format!("{}namespaces/{name}", self.0).into()
    }

    /// The key of the definition that `resource` needs, if that is a custom one.
    pub fn definition_key(&self, resource: &str) -> Option<Bytes> {
        let (group, plural) = resource.split_once('/')?;
        let definitions = "apiextensions.k8s.io/customresourcedefinitions";
        Some(format!("{}{definitions}/{plural}.{group}", self.0).into())
    }

    /// The keys below these parts.
    pub fn below(&self, parts: &[&[u8]]) -> KeyRange {
        let start = self.0.as_bytes().to_vec();
        KeyRange::prefix(&parts.iter().fold(start, |path, part| [&path, *part, b"/"].concat()))
    }

    /// `None` if the key is not that of an object.
    pub fn resource_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let path = key.strip_prefix(self.0.as_bytes())?;
        let mut slashes = (0..path.len()).filter(|at| path[*at] == b'/');
        let first = &path[..slashes.next()?];
        let has_two_parts = first == b"services" || first.contains(&b'.');
        Some(if has_two_parts { &path[..slashes.next()?] } else { first })
    }

    /// The namespace that the key is, or is in.
    pub fn namespace_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let resource = self.resource_of(key)?;
        let rest = &key[self.0.len() + resource.len() + 1..];
        let end = rest.iter().position(|byte| *byte == b'/');
        if resource == NAMESPACES { Some(rest) } else { Some(&rest[..end?]) }
    }
}

impl Metadata {
    /// `None` if the value is neither protobuf nor JSON, as when it is encrypted.
    pub fn of(value: &[u8]) -> Option<Metadata> {
        match value.strip_prefix(b"k8s\0") {
            Some(envelope) => Metadata::of_protobuf(envelope).ok(),
            None => Metadata::of_json(value),
        }
    }

    /// The numbers are those of `runtime.Unknown`, `ObjectMeta` and `OwnerReference`.
    fn of_protobuf(envelope: &[u8]) -> Result<Metadata, String> {
        let metadata = Message::parse(envelope)?.message(2)?.message(1)?;
        let owner = |bytes| Message::parse(bytes).map(|it| Owner::new(it.bytes(4), it.bytes(1)));
        Ok(Metadata {
            uid: hash(metadata.bytes(5)),
            owners: metadata.all_bytes(13).map(owner).collect::<Result<_, _>>()?,
            is_terminating: !metadata.bytes(9).is_empty(),
        })
    }

    fn of_json(value: &[u8]) -> Option<Metadata> {
        fn text(value: &Value) -> &[u8] {
            value.as_str().unwrap_or_default().as_bytes()
        }
        let object: Value = serde_json::from_slice(value).ok()?;
        let metadata = object.get("metadata")?;
        let owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        Some(Metadata {
            uid: hash(text(&metadata["uid"])),
            owners: owners.map(|it| Owner::new(text(&it["uid"]), text(&it["kind"]))).collect(),
            is_terminating: metadata["deletionTimestamp"].is_string(),
        })
    }
}

impl Owner {
    fn new(uid: &[u8], kind: &[u8]) -> Owner {
        Owner { uid: hash(uid), kind: kind.to_ascii_lowercase() }
    }
}

/// A collision only makes an object wait for one that does not own it.
fn hash(uid: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(uid);
    hasher.finish()
}
