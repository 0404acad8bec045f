//! Whether the apiserver can read the objects of a plan. One that it cannot read breaks every list
//! of its resource. Its configuration is not in the store, so the objects that are there now serve
//! as proof.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Options;
use super::cluster::{Failure, unless_denied};
use super::kubernetes::{DEFINITIONS, NAMESPACES};
use super::limits::ROWS_MAX;
use super::object::{Metadata, defined_versions, encryption_key};
use super::plan::Views;
use crate::text::key_text;

/// How the objects of a plan are stored.
#[derive(Default)]
pub struct Formats {
    /// Each format, with its first key.
    found: BTreeMap<Format, Bytes>,
    /// The first CustomResourceDefinition that the plan resets to a state which lacks an API
    /// version in which objects are stored.
    outdated_definition: Option<Bytes>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Format {
    resource: Vec<u8>,
    encryption_key: Vec<u8>,
    /// The `apiVersion`. Empty if it cannot be read.
    version: Vec<u8>,
}

impl Formats {
    /// Notes the put of an object. `live` is the value that it replaces, or empty.
    pub fn add(&mut self, resource: &[u8], key: &[u8], [value, live]: [&[u8]; 2], version: &[u8]) {
        if resource == DEFINITIONS.as_bytes() && lacks_version(value, live) {
            self.outdated_definition.get_or_insert_with(|| Bytes::copy_from_slice(key));
        }
        let (resource, version) = (resource.to_vec(), version.to_vec());
        let format = Format { resource, encryption_key: encryption_key(value), version };
        if self.found.len() < ROWS_MAX {
            self.found.entry(format).or_insert_with(|| Bytes::copy_from_slice(key));
        }
    }

    /// One text for each format that may be unreadable.
    pub fn risks(&self, options: &Options, views: Views<'_>) -> Result<Vec<String>, Failure> {
        let mut risks = Vec::from_iter(self.outdated_definition.iter().map(|key| {
            format!(
                "{}: its old form lacks a version in which objects may be stored now, which would \
                 break their lists; leave it out with --except",
                key_text(key)
            )
        }));
        for (format, key) in &self.found {
            let cause = if !format.has_key_in_use(options, views)? {
                match &format.encryption_key[..] {
                    [] => "it is not encrypted, unlike all others now; check that the apiserver's \
                           --encryption-provider-config has the provider identity"
                        .to_owned(),
                    name => format!(
                        "no object shows that its encryption key {} is still in use; check that \
                         the apiserver's --encryption-provider-config has it",
                        key_text(name)
                    ),
                }
            } else if !format.has_version_in_use(options, views)? {
                let version = format!("its version {}", format.version.escape_ascii());
                format!(
                    "{} may have been removed; check that the apiserver still knows it",
                    version.trim_end()
                )
            } else {
                continue;
            };
            let (key, resource) = (key_text(key), key_text(&format.resource));
            risks.push(format!(
                "{key}: {cause}. If not, every list of {resource} fails, so leave it out with \
                 --except"
            ));
        }
        Ok(risks)
    }
}

impl Format {
    fn has_key_in_use(&self, options: &Options, views: Views<'_>) -> Result<bool, Failure> {
        let shares_key = |value: &[u8]| encryption_key(value) == self.encryption_key;
        let search = |resource| any_object(options, views, resource, shares_key);
        if let Some(is_found) = search(&self.resource)? {
            return Ok(is_found);
        }
        // No object of this resource is left to compare with. Use the namespaces instead, which are
        // encrypted if the apiserver encrypts all resources.
        Ok(search(NAMESPACES)?.unwrap_or(self.encryption_key.is_empty()))
    }

    fn has_version_in_use(&self, options: &Options, views: Views<'_>) -> Result<bool, Failure> {
        let name = self.version.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        if let Some(key) = options.scope.registry.definition_key(&self.resource) {
            let both =
                views.source.get(&key).and_then(|old| Ok(old.zip(views.after(options, &key)?)));
            let Some((old, new)) = unless_denied(both)? else { return Ok(true) };
            return Ok(match defined_versions(&new.value) {
                Some([defined, _]) if !name.is_empty() => defined.iter().any(|it| it == name),
                _ => !lacks_version(&new.value, &old.value),
            });
        }
        // Of its built-in API versions, Kubernetes removes only the alphas and betas, so a stable
        // version is always readable.
        let is_stable = name.iter().skip(1).all(u8::is_ascii_digit);
        let shares =
            |value: &[u8]| Metadata::of(value).is_some_and(|it| it.version == self.version);
        Ok(is_stable || any_object(options, views, &self.resource, shares)? == Some(true))
    }
}

/// Whether the CustomResourceDefinition `definition` lacks an API version that `other`, another
/// state of it, lists as used by stored objects.
fn lacks_version(definition: &[u8], other: &[u8]) -> bool {
    let both = defined_versions(definition).zip(defined_versions(other));
    both.is_some_and(|([defined, _], [_, stored])| stored.iter().any(|it| !defined.contains(it)))
}

/// Whether an object of the cluster `matches`; `None` if the resource has none to read.
fn any_object(
    options: &Options,
    views: Views<'_>,
    resource: &[u8],
    matches: impl Fn(&[u8]) -> bool,
) -> Result<Option<bool>, Failure> {
    let (mut cursor, mut found) =
        (views.live.cursor(&options.scope.registry.below(&[resource])), None);
    while found != Some(true)
        && let Some(kv) = unless_denied(cursor.next_version())?
    {
        found = Some(matches(&kv.value));
    }
    Ok(found)
}
