//! How kube-apiserver names its keys.
//!
//! ```text
//! /registry/RESOURCE/NAME              an object of the cluster, such as a namespace
//! /registry/RESOURCE/NAMESPACE/NAME    an object in a namespace
//! ```
//!
//! `RESOURCE` is one part, such as `pods`. It is two for `services/specs` and `services/endpoints`,
//! and for `GROUP/PLURAL`, where the group always has a dot. No name has a slash.

use bytes::Bytes;
use ringbolt_engine::mvcc::KeyRange;

use super::object::{self, Metadata};
use super::parsed::Parsed;
use super::policy::Version;

/// The resource of the namespaces themselves.
pub const NAMESPACES: &[u8] = b"namespaces";
/// The resource of Events.
pub const EVENTS: &[u8] = b"events";
/// The resource of Lease objects, which have nothing to do with etcd's leases.
pub const LEASES: &[u8] = b"leases";
/// The resource of PersistentVolumes.
pub const VOLUMES: &[u8] = b"persistentvolumes";
/// The resource of PersistentVolumeClaims.
pub const CLAIMS: &str = "persistentvolumeclaims";
/// The resource of CustomResourceDefinitions.
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// The prefix of an apiserver's keys. It begins and ends with a slash.
#[derive(Clone, Default)]
pub struct Registry(String);

impl From<&str> for Registry {
    /// Adds and removes slashes as the apiserver does.
    fn from(prefix: &str) -> Registry {
        let parts = prefix.split('/').filter(|part| !part.is_empty());
        Registry(parts.fold("/".to_owned(), |path, part| path + part + "/"))
    }
}

impl Registry {
    /// The key of an object, by its resource, its namespace if it has one, and its name.
    pub fn key(&self, parts: &[&[u8]]) -> Bytes {
        [self.0.as_bytes(), &parts.join(&b'/')].concat().into()
    }

    /// The key of the Namespace object.
    pub fn namespace_key(&self, name: impl AsRef<[u8]>) -> Bytes {
        self.key(&[NAMESPACES, name.as_ref()])
    }

    /// The key of the CustomResourceDefinition of `resource`, if that is a custom resource.
    pub fn definition_key(&self, resource: &[u8]) -> Option<Bytes> {
        let (group, plural) = str::from_utf8(resource).ok()?.split_once('/')?;
        group.contains('.').then(|| format!("{}{DEFINITIONS}/{plural}.{group}", self.0).into())
    }

    /// If `key` is that of a CustomResourceDefinition, the key range of its custom objects.
    pub fn defined_by(&self, key: &[u8]) -> Option<KeyRange> {
        let name = key.strip_prefix(&self.below(&[DEFINITIONS.as_bytes()]).start[..])?;
        let (plural, group) = str::from_utf8(name).ok()?.split_once('.')?;
        Some(self.below(&[group, plural].map(str::as_bytes)))
    }

    /// The key and the UID's hash of the PersistentVolumeClaim without which Kubernetes erases this
    /// volume.
    pub fn claim_of(&self, volume: &[u8]) -> Option<(Bytes, u64)> {
        let (path, uid) = object::claim_of(volume)?;
        Some((self.key(&[CLAIMS.as_bytes(), &path]), uid))
    }

    /// Whether a controller creates and deletes this object by itself, and loses no data that way.
    pub fn is_managed(&self, key: &[u8], metadata: Option<&Metadata>) -> bool {
        let resource = str::from_utf8(self.resource_of(key).unwrap_or_default());
        match (resource.unwrap_or_default(), metadata) {
            ("events" | "leases" | "services/endpoints", _) => true,
            ("configmaps", _) => key.ends_with(b"/kube-root-ca.crt"),
            ("namespaces" | "secrets" | CLAIMS | "persistentvolumes" | DEFINITIONS, _) => false,
            ("serviceaccounts", _) if key.ends_with(b"/default") => true,
            (_, Some(it)) => it.owners.iter().any(|it| it.is_controller || it.kind == b"pod"),
            (resource, None) => matches!(resource, "pods" | "replicasets" | "endpointslices"),
        }
    }

    /// Whether `live` equals `wanted`, apart from what controllers maintain in an object.
    pub fn is_equivalent(&self, wanted: Version<'_>, live: Version<'_>) -> bool {
        let (Some(wanted), Some(live)) = (wanted, live) else { return wanted == live };
        let has_same_content = || {
            let [wanted, live] = [wanted, live].map(|kv| Parsed::new(self, kv));
            live.changes_content(&wanted) == Some(false)
                && live.is_same_object(&wanted) == Some(true)
                && !live.is_terminating()
        };
        wanted.lease == live.lease && (wanted.value == live.value || has_same_content())
    }

    /// The keys below these parts.
    pub fn below(&self, parts: &[&[u8]]) -> KeyRange {
        let start = self.0.as_bytes().to_vec();
        KeyRange::prefix(&parts.iter().fold(start, |path, part| [&path, *part, b"/"].concat()))
    }

    /// The resource that a key belongs to. `None` if the key is not that of an object.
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

/// The resource of one of Kubernetes' own kinds, which is given in lower case.
pub fn built_in_resource(kind: &[u8]) -> Vec<u8> {
    match kind {
        b"endpoints" => b"services/endpoints".into(),
        b"ingress" => b"ingress".into(),
        b"node" => b"minions".into(),
        b"replicationcontroller" => b"controllers".into(),
        b"service" => b"services/specs".into(),
        [stem @ .., b'y'] => [stem, b"ies"].concat(),
        [.., b's'] => [kind, b"es"].concat(),
        _ => [kind, b"s"].concat(),
    }
}

/// Whether the objects of this built-in resource consist of metadata, a spec and a status. If a
/// resource is missing here, an update of its status passes for an edit, and so no edit is missed.
pub fn has_status(resource: &[u8]) -> bool {
    matches!(
        resource,
        b"apiregistration.k8s.io/apiservices"
            | b"certificatesigningrequests"
            | b"controllers"
            | b"cronjobs"
            | b"daemonsets"
            | b"deployments"
            | b"flowschemas"
            | b"horizontalpodautoscalers"
            | b"ingress"
            | b"jobs"
            | b"minions"
            | b"persistentvolumeclaims"
            | b"persistentvolumes"
            | b"poddisruptionbudgets"
            | b"pods"
            | b"prioritylevelconfigurations"
            | b"replicasets"
            | b"resourceclaims"
            | b"resourcequotas"
            | b"servicecidrs"
            | b"services/specs"
            | b"statefulsets"
            | b"validatingadmissionpolicies"
            | b"volumeattachments"
    )
}

/// Whether the owned objects of this resource hold no data, and lose their owners all the time.
pub fn is_transient(resource: &[u8]) -> bool {
    matches!(
        resource,
        b"controllerrevisions"
            | b"endpointslices"
            | b"events"
            | b"jobs"
            | b"leases"
            | b"pods"
            | b"replicasets"
    )
}
