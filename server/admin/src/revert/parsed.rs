//! A version of a key, with what its value means to Kubernetes.
//!
//! A plan and a search ask many questions about each version, and parsing is most of their work. So
//! each part is parsed at most once, when it is first needed.

use std::cell::OnceCell;

use ringbolt_proto::mvccpb::KeyValue;

use super::kubernetes::{Registry, has_status};
use super::object::{self, Head, Metadata, Writer};

/// A version. If its key is not that of an object, its value is never parsed.
pub struct Parsed<'a> {
    pub kv: &'a KeyValue,
    /// See [`Registry::resource_of`].
    pub resource: Option<&'a [u8]>,
    head: OnceCell<Option<Head<'a>>>,
    metadata: OnceCell<Option<Metadata>>,
    writers: OnceCell<Vec<Writer>>,
    content: OnceCell<Option<u64>>,
}

impl<'a> Parsed<'a> {
    /// Parses nothing yet.
    pub fn new(registry: &Registry, kv: &'a KeyValue) -> Parsed<'a> {
        let (head, metadata, writers, content) = Default::default();
        Parsed { kv, resource: registry.resource_of(&kv.key), head, metadata, writers, content }
    }

    /// `None` if the value is neither protobuf nor JSON, as when it is encrypted.
    pub fn metadata(&self) -> Option<&Metadata> {
        self.metadata.get_or_init(|| self.head()?.metadata()).as_ref()
    }

    /// Whether both the key and the value are those of an object, which may be unreadable.
    pub fn is_object(&self) -> bool {
        self.resource.is_some() && object::is_object(&self.kv.value, self.metadata())
    }

    /// Whether the value shows that its deletion has begun.
    pub fn is_terminating(&self) -> bool {
        self.metadata().is_some_and(|it| it.is_terminating)
    }

    /// Whether the two are versions of one object; `None` if a UID cannot be read.
    pub fn is_same_object(&self, other: &Parsed<'_>) -> Option<bool> {
        self.metadata()?.has_same_uid(other.metadata()?)
    }

    /// The hash of what users write in an object; `None` if the version is no readable object.
    pub fn content(&self) -> Option<u64> {
        let resource = self.resource.filter(|_| self.metadata().is_some() && self.is_object())?;
        *self.content.get_or_init(|| object::content(&self.kv.value, has_status(resource)))
    }

    /// Whether the update from `old` changes more than what controllers maintain; `None` if that is
    /// unknown.
    pub fn changes_content(&self, old: &Parsed<'_>) -> Option<bool> {
        // The content hash ignores the owners and the status, but a user can edit those too. So any
        // write by kubectl counts.
        let is_by_hand = || self.writers_since(Some(old)).any(Writer::is_kubectl);
        Some(old.content()? != self.content()? || is_by_hand())
    }

    /// The program that wrote this version, if exactly one of its `managedFields` records is newer
    /// than those of `old`. A write that only removes fields, or a second write within a second,
    /// leaves no such record.
    pub fn writer(&self, old: Option<&Parsed<'_>>) -> Option<Writer> {
        let mut added = self.writers_since(old);
        added.next().filter(|_| added.next().is_none()).cloned()
    }

    /// The writers whose records are newer than all those in `old`.
    fn writers_since(&self, old: Option<&Parsed<'_>>) -> impl Iterator<Item = &Writer> {
        let earlier = old.map_or(&[][..], Parsed::writers);
        let latest_ns = earlier.iter().map(|it| it.time_ns).max().unwrap_or(0);
        self.writers().iter().filter(move |it| it.time_ns >= latest_ns && !earlier.contains(it))
    }

    fn writers(&self) -> &[Writer] {
        self.writers.get_or_init(|| self.head().map(Head::writers).unwrap_or_default())
    }

    fn head(&self) -> Option<&Head<'a>> {
        self.head.get_or_init(|| self.resource.and_then(|_| Head::of(&self.kv.value))).as_ref()
    }
}
