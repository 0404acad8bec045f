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
/// The resource of PersistentVolumes.
pub const VOLUMES: &[u8] = b"persistentvolumes";
/// The resource of PersistentVolumeClaims.
pub const CLAIMS: &str = "persistentvolumeclaims";
/// The resource of CustomResourceDefinitions.
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
/// The annotation with which a token's Secret names its ServiceAccount.
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const PROTOBUF: &[u8] = b"k8s\0";

/// The prefix of an apiserver's keys. It begins and ends with a slash.
#[derive(Clone, Default)]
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

/// An object without which Kubernetes deletes another: an owner, or the account of a token.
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
        Some(format!("{}{DEFINITIONS}/{plural}.{group}", self.0).into())
    }

    /// The key and the UID's hash of the claim without which Kubernetes erases this volume.
    pub fn claim_of(&self, volume: &[u8]) -> Option<(Bytes, u64)> {
        let claim = |policy: &[u8], [namespace, name, uid]: [&[u8]; 3]| {
            let key = [&self.below(&[CLAIMS.as_bytes(), namespace]).start[..], name].concat();
            (policy != b"Retain" && !uid.is_empty()).then(|| (key.into(), hash(uid)))
        };
        if let Some(envelope) = volume.strip_prefix(PROTOBUF) {
            // The numbers are those of `PersistentVolumeSpec` and `ObjectReference`.
            let spec = Message::parse(envelope).ok()?.message(2).ok()?.message(2).ok()?;
            let reference = spec.message(4).ok()?;
            return claim(spec.bytes(5), [2, 3, 4].map(|number| reference.bytes(number)));
        }
        let spec = &serde_json::from_slice::<Value>(volume).ok()?["spec"];
        let reference = ["namespace", "name", "uid"].map(|name| text(&spec["claimRef"][name]));
        claim(text(&spec["persistentVolumeReclaimPolicy"]), reference)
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
        match value.strip_prefix(PROTOBUF) {
            Some(envelope) => Metadata::of_protobuf(envelope).ok(),
            None => Metadata::of_json(value),
        }
    }

    /// The numbers are those of `runtime.Unknown`, `ObjectMeta` and `OwnerReference`.
    fn of_protobuf(envelope: &[u8]) -> Result<Metadata, String> {
        let metadata = Message::parse(envelope)?.message(2)?.message(1)?;
        let messages = |number| metadata.all_bytes(number).flat_map(Message::parse);
        let owners = messages(13).map(|it| Owner::new(it.bytes(4), it.bytes(1)));
        let account = messages(12).find(|it| it.bytes(1) == ACCOUNT_UID.as_bytes());
        Ok(Metadata {
            uid: hash(metadata.bytes(5)),
            owners: owners.chain(account.map(|it| Owner::account(it.bytes(2)))).collect(),
            is_terminating: !metadata.bytes(9).is_empty(),
        })
    }

    fn of_json(value: &[u8]) -> Option<Metadata> {
        let object: Value = serde_json::from_slice(value).ok()?;
        let metadata = object.get("metadata")?;
        let owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        let owners = owners.map(|it| Owner::new(text(&it["uid"]), text(&it["kind"])));
        let account = metadata["annotations"].get(ACCOUNT_UID);
        Some(Metadata {
            uid: hash(text(&metadata["uid"])),
            owners: owners.chain(account.map(|uid| Owner::account(text(uid)))).collect(),
            is_terminating: metadata["deletionTimestamp"].is_string(),
        })
    }
}

impl Owner {
    fn new(uid: &[u8], kind: &[u8]) -> Owner {
        Owner { uid: hash(uid), kind: kind.to_ascii_lowercase() }
    }

    fn account(uid: &[u8]) -> Owner {
        Owner::new(uid, b"ServiceAccount")
    }
}

/// Whether an apiserver has encoded or encrypted this value. JSON does not tell.
pub fn is_object(value: &[u8]) -> bool {
    value.starts_with(PROTOBUF) || value.starts_with(b"k8s:enc:")
}

/// Whether two values are versions of one object; `None` if a UID cannot be read.
pub fn is_same_object(one: &[u8], other: &[u8]) -> Option<bool> {
    let uid = |value| Metadata::of(value).map(|it| it.uid).filter(|uid| *uid != hash(b""));
    Some(uid(one)? == uid(other)?)
}

fn text(value: &Value) -> &[u8] {
    value.as_str().unwrap_or_default().as_bytes()
}

fn hash(uid: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(uid);
    hasher.finish()
}
