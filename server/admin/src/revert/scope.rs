//! The keys that `--prefix` and `--namespace` select.

use std::collections::BTreeSet;
use std::ffi::OsString;

use bytes::Bytes;
use ringbolt_engine::mvcc::{End, KeyRange};

use super::cluster::Failure;
use super::kubernetes::Registry;
use super::view::{View, key_after};

/// The flags that select keys.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("keys").required(true).multiple(true))]
pub struct Scope {
    /// The keys that begin with this; can be repeated
    #[arg(long = "prefix", value_name = "PREFIX", group = "keys")]
    prefixes: Vec<OsString>,
    /// A Kubernetes namespace with all its objects; can be repeated
    #[arg(long = "namespace", short = 'n', value_name = "NAME", group = "keys")]
    pub namespaces: Vec<String>,
    /// The --etcd-prefix of kube-apiserver
    #[arg(long = "etcd-prefix", value_name = "PREFIX", default_value = "/registry")]
    pub registry: Registry,
}

impl Scope {
    /// Refuses what an unset variable in a script gives, and a name that would select other keys.
    pub fn check(&self) -> Result<(), String> {
        if self.prefixes.iter().any(|prefix| prefix.is_empty()) {
            return Err("--prefix is empty, which would select every key; name the keys, or roll \
                        the whole store back with `backup restore`"
                .into());
        }
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        match self.namespaces.iter().find(|name| name.is_empty() || !name.bytes().all(is_allowed)) {
            None => Ok(()),
            Some(name) => Err(format!(
                "--namespace {name:?} is not the name of a namespace; give one name of a-z, 0-9 \
                 and - with each flag"
            )),
        }
    }

    /// A key that is selected, whether or not it exists.
    pub fn first_key(&self) -> Bytes {
        self.named_ranges().next().map(|range| range.start).unwrap_or_default()
    }

    /// The ranges of the selected keys in any of the views. They ascend and do not overlap.
    pub fn ranges(&self, views: &[View<'_>]) -> Result<Vec<KeyRange>, Failure> {
        let mut resources = BTreeSet::new();
        for view in views.iter().filter(|_| !self.namespaces.is_empty()) {
            self.find_resources(*view, &mut resources)?;
        }
        let mut ranges = Vec::from_iter(self.named_ranges());
        for resource in &resources {
            let objects = |name: &String| self.registry.below(&[resource, name.as_bytes()]);
            ranges.extend(self.namespaces.iter().map(objects));
        }
        // Two prefixes overlap only if one holds the other, and that one sorts first.
        ranges.sort_by_key(|range| (range.start.clone(), range.end == End::Single));
        ranges.dedup_by(|next, kept| kept.contains(&next.start));
        Ok(ranges)
    }

    /// The prefixes, and the keys of the namespaces themselves.
    pub fn named_ranges(&self) -> impl Iterator<Item = KeyRange> {
        let prefixes = self.prefixes.iter().map(|it| KeyRange::prefix(it.as_encoded_bytes()));
        let namespaces = self.namespaces.iter().map(|name| self.registry.namespace_key(name));
        prefixes.chain(namespaces.map(KeyRange::single))
    }

    /// Reads one key of each resource, and skips the others.
    fn find_resources(&self, view: View<'_>, found: &mut BTreeSet<Vec<u8>>) -> Result<(), Failure> {
        let mut rest = self.registry.below(&[]);
        while let Some(kv) = view.first(&rest)? {
            let resource = self.registry.resource_of(&kv.key);
            found.extend(resource.map(<[u8]>::to_vec));
            rest.start = match resource.map(|resource| self.registry.below(&[resource]).end) {
                Some(End::Before(end)) => end,
                _ => key_after(&kv.key),
            };
        }
        Ok(())
    }
}
