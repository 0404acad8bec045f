//! How kube-apiserver encodes its objects.

use std::hash::{DefaultHasher, Hash, Hasher};

use ringbolt_engine::protobuf::Message;
use serde_json::Value;

use super::json::{self, Keep};

/// The annotations with which a token's Secret names its ServiceAccount.
const ACCOUNT: [&str; 2] =
    ["kubernetes.io/service-account.uid", "kubernetes.io/service-account.name"];
/// The prefixes of the annotations that Kubernetes' own controllers maintain.
const CONTROLLER_ANNOTATIONS: [&str; 5] = [
    "deployment.kubernetes.io/",
    "deprecated.daemonset.",
    "endpoints.kubernetes.io/",
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
];
/// No built-in object has a field with a higher number.
const FIELDS_MAX: u32 = 16;
const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";
const COMPRESSED: &[u8] = b"\0k8s";
/// The parts of a JSON object that a [`Head`] needs.
const HEAD: Keep = Keep::Members(|name| match name {
    "apiVersion" => Keep::All,
    "metadata" => Keep::Members(|name| match name {
        "annotations" | "deletionTimestamp" | "ownerReferences" | "uid" => Keep::All,
        "managedFields" => Keep::Members(|name| match name {
            "manager" | "time" => Keep::All,
            _ => Keep::Nothing,
        }),
        _ => Keep::Nothing,
    }),
    _ => Keep::Nothing,
});
/// The parts of a JSON object that [`content`] needs.
const CONTENT: Keep = Keep::Members(|name| match name {
    "metadata" => Keep::Members(|name| match name {
        "annotations" | "finalizers" | "labels" => Keep::All,
        _ => Keep::Nothing,
    }),
    "status" => Keep::Nothing,
    _ => Keep::All,
});

/// The type and the metadata of an object, as it is encoded.
pub enum Head<'a> {
    /// The messages `runtime.Unknown` and `ObjectMeta`.
    Protobuf {
        envelope: Message<'a>,
        metadata: Message<'a>,
    },
    Json(Value),
}

/// What a revert needs to know of an object.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Metadata {
    /// The hash of the object's UID.
    #[prost(fixed64, tag = 1)]
    pub uid: u64,
    #[prost(message, repeated, tag = 2)]
    pub owners: Vec<Owner>,
    /// Whether the object has a `deletionTimestamp`.
    #[prost(bool, tag = 3)]
    pub is_terminating: bool,
    /// The `apiVersion` in which the object is stored.
    #[prost(bytes = "vec", tag = 4)]
    pub version: Vec<u8>,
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
    #[prost(bytes = "vec", tag = 3)]
    pub name: Vec<u8>,
    /// The owner's API group: the part of its `apiVersion` before the slash.
    #[prost(bytes = "vec", tag = 4)]
    pub group: Vec<u8>,
    #[prost(bool, tag = 5)]
    pub is_controller: bool,
}

/// The program that wrote a version of an object, as its `managedFields` record it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    pub name: Vec<u8>,
    /// Unit: nanoseconds since the Unix epoch. It is a whole second.
    pub time_ns: u64,
}

impl Head<'_> {
    /// `None` if the value is neither protobuf nor JSON, as when it is encrypted.
    pub fn of(value: &[u8]) -> Option<Head<'_>> {
        let Some(envelope) = value.strip_prefix(PROTOBUF) else {
            return json::parse(value, HEAD).map(Head::Json);
        };
        let envelope = Message::parse(envelope).ok()?;
        Some(Head::Protobuf { envelope, metadata: envelope.message(2).ok()?.message(1).ok()? })
    }

    /// `None` if it is JSON without metadata, or malformed.
    pub fn metadata(&self) -> Option<Metadata> {
        match self {
            Head::Protobuf { envelope, metadata } => Metadata::of_protobuf(*envelope, *metadata),
            Head::Json(object) => Metadata::of_json(object),
        }
    }

    /// All writers in `managedFields`. The field numbers are those of `ObjectMeta`,
    /// `ManagedFieldsEntry` and `Time`.
    pub fn writers(&self) -> Vec<Writer> {
        let writer = |name: &[u8], seconds: Option<u64>| Writer {
            name: name.to_vec(),
            time_ns: seconds.and_then(|it| it.checked_mul(1_000_000_000)).unwrap_or(0),
        };
        match self {
            Head::Protobuf { metadata, .. } => {
                let entries = metadata.all_bytes(17).flat_map(Message::parse);
                let seconds = |entry: Message<'_>| Some(entry.message(4).ok()?.number(1));
                entries.map(|it| writer(it.bytes(1), seconds(it))).collect()
            }
            Head::Json(object) => {
                let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
                let seconds = |entry: &Value| {
                    let time: jiff::Timestamp = entry["time"].as_str()?.parse().ok()?;
                    time.as_second().try_into().ok()
                };
                entries.map(|it| writer(text(&it["manager"]), seconds(it))).collect()
            }
        }
    }
}

impl Metadata {
    /// `None` if the value is neither protobuf nor JSON, as when it is encrypted.
    pub fn of(value: &[u8]) -> Option<Metadata> {
        Head::of(value)?.metadata()
    }

    /// Whether both belong to one object; `None` if a UID is missing.
    pub fn has_same_uid(&self, other: &Metadata) -> Option<bool> {
        (![self.uid, other.uid].contains(&hash(b""))).then_some(self.uid == other.uid)
    }

    /// Reads the metadata of a protobuf object. The field numbers are those of `runtime.Unknown`,
    /// `ObjectMeta` and `OwnerReference`.
    fn of_protobuf(envelope: Message<'_>, metadata: Message<'_>) -> Option<Metadata> {
        let messages = |number| metadata.all_bytes(number).flat_map(Message::parse);
        let owners =
            messages(13).map(|it| Owner::new([4, 3, 1, 5].map(|n| it.bytes(n)), it.number(6) != 0));
        let annotation = |name: &str| messages(12).find(|it| it.bytes(1) == name.as_bytes());
        let account = ACCOUNT.map(|name| annotation(name).map_or(&[][..], |it| it.bytes(2)));
        Some(Metadata {
            uid: hash(metadata.bytes(5)),
            owners: owners.chain(Owner::account(account)).collect(),
            is_terminating: !metadata.bytes(9).is_empty(),
            version: envelope.message(1).ok()?.bytes(1).to_vec(),
        })
    }

    fn of_json(object: &Value) -> Option<Metadata> {
        let metadata = object.get("metadata")?;
        let owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        let owners = owners.map(|it| {
            let fields = ["uid", "name", "kind", "apiVersion"].map(|name| text(&it[name]));
            Owner::new(fields, it["controller"] == true)
        });
        let account = ACCOUNT.map(|name| text(&metadata["annotations"][name]));
        Some(Metadata {
            uid: hash(text(&metadata["uid"])),
            owners: owners.chain(Owner::account(account)).collect(),
            is_terminating: metadata["deletionTimestamp"].is_string(),
            version: text(&object["apiVersion"]).to_vec(),
        })
    }
}

impl Owner {
    fn new([uid, name, kind, version]: [&[u8]; 4], is_controller: bool) -> Owner {
        let group = version.split(|byte| *byte == b'/').next().unwrap_or_default().to_vec();
        let (kind, name) = (kind.to_ascii_lowercase(), name.to_vec());
        Owner { uid: hash(uid), kind, name, group, is_controller }
    }

    fn account([uid, name]: [&[u8]; 2]) -> Option<Owner> {
        (!uid.is_empty()).then(|| Owner::new([uid, name, b"ServiceAccount", b"v1"], false))
    }
}

impl Writer {
    /// Whether it is one of kubectl's commands.
    pub fn is_kubectl(&self) -> bool {
        self.name.starts_with(b"kubectl")
    }
}

/// Whether the value begins in a way that only an apiserver's values do.
pub fn has_signature(value: &[u8]) -> bool {
    [PROTOBUF, ENCRYPTED, COMPRESSED].iter().any(|signature| value.starts_with(signature))
}

/// Whether a value below the apiserver's prefix is an object. Other programs use that prefix too,
/// so JSON needs a UID and YAML needs `metadata`. Any binary value counts, because it may be an
/// object in an encoding that is unknown here, such as CBOR.
pub fn is_object(value: &[u8], metadata: Option<&Metadata>) -> bool {
    let is_plain_text = |text: &str| !text.lines().any(|line| line.starts_with("metadata:"));
    has_signature(value)
        || match metadata {
            Some(metadata) => metadata.uid != hash(b""),
            None => !str::from_utf8(value).is_ok_and(is_plain_text),
        }
}

/// Whether the value shows that its deletion has begun.
pub fn is_terminating(value: &[u8]) -> bool {
    Metadata::of(value).is_some_and(|it| it.is_terminating)
}

/// `NAMESPACE/NAME` and the UID's hash of a volume's claim, unless the volume is retained.
pub fn claim_of(volume: &[u8]) -> Option<(Vec<u8>, u64)> {
    let claim = |policy: &[u8], [namespace, name, uid]: [&[u8]; 3]| {
        (policy != b"Retain" && !uid.is_empty()).then(|| ([namespace, name].join(&b'/'), hash(uid)))
    };
    if let Some(envelope) = volume.strip_prefix(PROTOBUF) {
        // The field numbers are those of `PersistentVolumeSpec` and `ObjectReference`.
        let spec = Message::parse(envelope).ok()?.message(2).ok()?.message(2).ok()?;
        let reference = spec.message(4).ok()?;
        return claim(spec.bytes(5), [2, 3, 4].map(|number| reference.bytes(number)));
    }
    let spec = &serde_json::from_slice::<Value>(volume).ok()?["spec"];
    let reference = ["namespace", "name", "uid"].map(|name| text(&spec["claimRef"][name]));
    claim(text(&spec["persistentVolumeReclaimPolicy"]), reference)
}

/// The provider and the key that have encrypted a value, as in `aesgcm:v1:NAME`; empty for none.
pub fn encryption_key(value: &[u8]) -> Vec<u8> {
    let rest = value.strip_prefix(ENCRYPTED).unwrap_or_default();
    let mut parts = Vec::from_iter(rest.splitn(4, |byte| *byte == b':'));
    let data = parts.pop().filter(|_| rest.starts_with(b"kms:v2:"));
    // With KMS v2, the name in the prefix is that of the plugin. The key's id is in the
    // `EncryptedObject` that follows.
    parts.extend(data.and_then(|data| Some(Message::parse(data).ok()?.bytes(2))));
    parts.join(&b':')
}

/// Whether the objects of a definition have no namespace.
pub fn is_cluster_scoped(definition: &[u8]) -> bool {
    serde_json::from_slice::<Value>(definition).is_ok_and(|it| it["spec"]["scope"] == "Cluster")
}

/// The versions that a definition has, and those in which its objects may be stored.
pub fn defined_versions(definition: &[u8]) -> Option<[Vec<Vec<u8>>; 2]> {
    let object: Value = serde_json::from_slice(definition).ok()?;
    let defined = object["spec"]["versions"].as_array()?.iter().map(|it| text(&it["name"]).into());
    let stored = object["status"]["storedVersions"].as_array().into_iter().flatten();
    Some([defined.collect(), stored.map(|it| text(it).into()).collect()])
}

/// The hash of what users write: all of an object but its status, the apiserver's metadata and the
/// annotations of controllers.
pub fn content(value: &[u8], has_status: bool) -> Option<u64> {
    let is_users =
        |name: &[u8]| !CONTROLLER_ANNOTATIONS.iter().any(|it| name.starts_with(it.as_bytes()));
    let mut hasher = DefaultHasher::new();
    let Some(envelope) = value.strip_prefix(PROTOBUF) else {
        let Value::Object(mut object) = json::parse(value, CONTENT)? else { return None };
        let metadata = object.remove("metadata")?;
        let annotations = metadata["annotations"].as_object().into_iter().flatten();
        let annotations = Vec::from_iter(annotations.filter(|(name, _)| is_users(name.as_bytes())));
        (object, &metadata["labels"], &metadata["finalizers"], annotations).hash(&mut hasher);
        return Some(hasher.finish());
    };
    let object = Message::parse(envelope).ok()?.message(2).ok()?;
    let metadata = object.message(1).ok()?;
    let annotations = metadata
        .all_bytes(12)
        .filter(|it| Message::parse(it).is_ok_and(|it| is_users(it.bytes(1))));
    let [labels, finalizers] = [11, 14].map(|number| Vec::from_iter(metadata.all_bytes(number)));
    [labels, finalizers, annotations.collect()].hash(&mut hasher);
    // If there is a status, it is field 3, so only the spec in field 2 is hashed. A field's type is
    // unknown, so it is hashed both as a number and as bytes.
    for number in 2..=if has_status { 2 } else { FIELDS_MAX } {
        (object.number(number), Vec::from_iter(object.all_bytes(number))).hash(&mut hasher);
    }
    Some(hasher.finish())
}

/// When a Lease object was renewed. Unit: nanoseconds since the Unix epoch.
pub fn renewal_ns(lease: &[u8]) -> Option<u64> {
    let spec =
        Message::parse(lease.strip_prefix(PROTOBUF)?).ok()?.message(2).ok()?.message(2).ok()?;
    spec.message(4).ok()?.number(1).checked_mul(1_000_000_000).filter(|time| *time > 0)
}

/// Whether two values are versions of one object; `None` if a UID cannot be read.
pub fn is_same_object(one: &[u8], other: &[u8]) -> Option<bool> {
    Metadata::of(one)?.has_same_uid(&Metadata::of(other)?)
}

fn text(value: &Value) -> &[u8] {
    value.as_str().unwrap_or_default().as_bytes()
}

fn hash(uid: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(uid);
    hasher.finish()
}
