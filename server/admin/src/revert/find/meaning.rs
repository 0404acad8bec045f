//! Tells the puts that a user made from those that a healthy cluster makes all the time.

use crate::revert::kubernetes::Registry;
use crate::revert::object::Writer;
use crate::revert::parsed::Parsed;
use crate::revert::policy::is_lock;

/// The names under which Kubernetes' own programs write.
const COMPONENTS: [&[u8]; 4] =
    [b"kube-apiserver", b"kube-controller-manager", b"kube-scheduler", b"kubelet"];

/// Why a key was put.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Nothing shows that the put is routine.
    User,
    /// A controller has written an event, an object that it manages, or the status of another.
    Controller,
    /// A client has renewed a lease, taken a lock, or put the value that the key already had.
    Renewal,
}

/// What kind of value a put has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Anything but an object that a user of Kubernetes may write.
    Plain,
    Object,
    /// An object that is encrypted or in an unknown encoding.
    Unreadable,
}

/// What a put tells about itself.
pub struct Meaning {
    pub origin: Origin,
    pub form: Form,
    pub writer: Option<Writer>,
}

/// Classifies a put by who made it. `None` if the put is a step in the deletion of an object.
pub fn meaning(registry: &Registry, old: Option<&Parsed<'_>>, new: &Parsed<'_>) -> Option<Meaning> {
    let plain = |origin| Some(Meaning { origin, form: Form::Plain, writer: None });
    let is_unchanged =
        old.is_some_and(|old| (&old.kv.value, old.kv.lease) == (&new.kv.value, new.kv.lease));
    match new.resource {
        // The apiserver records allocated addresses and ports in `ranges`. That is never listed as
        // a user's edit, because putting an old value back would free them.
        Some(b"events" | b"ranges") => return plain(Origin::Controller),
        Some(b"leases" | b"masterleases" | b"peerserverleases") => return plain(Origin::Renewal),
        _ if is_unchanged || is_lock(new.kv) => return plain(Origin::Renewal),
        _ => {}
    }
    if !new.is_object() {
        return plain(Origin::User);
    }
    if new.is_terminating() {
        return None;
    }
    let writer = new.writer(old);
    let is_by_controller = match &writer {
        _ if old.is_some_and(|old| new.changes_content(old) == Some(false)) => true,
        Some(writer) if writer.is_kubectl() => false,
        Some(writer) if COMPONENTS.contains(&&writer.name[..]) => true,
        _ => registry.is_managed(&new.kv.key, new.metadata()),
    };
    let origin = if is_by_controller { Origin::Controller } else { Origin::User };
    let form = if new.metadata().is_some() { Form::Object } else { Form::Unreadable };
    Some(Meaning { origin, form, writer })
}
