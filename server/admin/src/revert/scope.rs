//! The keys that `--key`, `--prefix` and `--namespace` select.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;

use bytes::Bytes;
use ringbolt_connect::flags::ConnectionOptions;
use ringbolt_engine::mvcc::{End, KeyRange};

use super::cluster::Failure;
use super::kubernetes::{NAMESPACES, Registry};
use super::view::{View, key_after};

/// The cluster-scoped resources whose objects the cluster creates and deletes by itself, so that
/// they never belong to a namespace's manifests.
const UNRELATED: [&str; 7] = [
    "certificatesigningrequests",
    "csinodes",
    "ipaddresses",
    "minions",
    "ranges",
    "resourceslices",
    "volumeattachments",
];

/// The flags that select keys.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("keys").required(true).multiple(true))]
pub struct Scope {
    /// Select exactly this key; can be repeated. With --cert, a value that names a file is taken as
    /// --cert-key
    #[arg(long = "key", value_name = "KEY", group = "keys")]
    single_keys: Vec<OsString>,
    /// Select the keys that begin with this; can be repeated
    #[arg(long = "prefix", value_name = "PREFIX", group = "keys")]
    prefixes: Vec<OsString>,
    /// Select a Kubernetes namespace with all its objects; can be repeated
    #[arg(long = "namespace", short = 'n', value_name = "NAME", group = "keys")]
    pub namespaces: Vec<String>,
    /// Leave out this key or, if it ends with a slash, the keys below it; can be repeated
    #[arg(long = "except", value_name = "KEY")]
    exceptions: Vec<OsString>,
    /// The --etcd-prefix of kube-apiserver
    #[arg(long = "etcd-prefix", value_name = "PREFIX", default_value = "/registry")]
    pub registry: Registry,
}

impl Scope {
    /// `--key` is also etcdctl's flag for the private key of a certificate, which scripts may leave
    /// empty. If a certificate lacks its key, this moves the `--key` value that looks most like a
    /// key file to `connection`. It does so even if no such file exists, so that the error names
    /// it, unless `ETCDCTL_KEY` is set.
    pub fn move_certificate_key(&mut self, connection: &mut ConnectionOptions) {
        let is_exported = |name| std::env::var_os(name).is_some_and(|it| !it.is_empty());
        let has_cert = connection.cert.as_ref().is_some_and(|it| !it.as_os_str().is_empty());
        self.single_keys.retain(|key| !key.is_empty());
        if connection.key.is_some() || !(has_cert || is_exported("ETCDCTL_CERT")) {
            return;
        }
        let rank = |path: &Path| {
            let has_suffix = path.extension().is_some_and(|it| it == "key" || it == "pem");
            (path.exists() && !path.is_dir(), has_suffix)
        };
        let best = self.single_keys.iter().map(|it| rank(it.as_ref())).zip(0..).max();
        let best = best.filter(|((is_file, _), _)| *is_file || !is_exported("ETCDCTL_KEY"));
        connection.key = best.map(|(_, at)| self.single_keys.remove(at).into());
    }

    /// Refuses what an unset variable in a script gives, and a name that would select other keys.
    pub fn check(&self) -> Result<(), String> {
        if self.prefixes.iter().any(|prefix| prefix.is_empty()) {
            return Err("--prefix is empty, which would select every key; name the keys, or roll \
                        the whole store back with `backup restore`"
                .into());
        }
        if self.named_ranges().next().is_none() {
            return Err(
                "no key is selected; give --namespace, --prefix, or a --key that is neither \
                        empty nor the file for --cert"
                    .into(),
            );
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
            resources.extend(self.resources(*view, &[])?.into_keys());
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

    /// The prefixes, the single keys, and the keys of the namespaces themselves.
    pub fn named_ranges(&self) -> impl Iterator<Item = KeyRange> {
        let keys = self.single_keys.iter().map(|it| Bytes::copy_from_slice(it.as_encoded_bytes()));
        let namespaces = self.namespaces.iter().map(|name| self.registry.namespace_key(name));
        self.prefixes().map(KeyRange::prefix).chain(keys.chain(namespaces).map(KeyRange::single))
    }

    /// Whether the key is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        !self.excepts(key) && (self.names(key) || self.prefixes().any(|it| key.starts_with(it)))
    }

    /// Whether `--except` takes the key out of its range.
    pub fn excepts(&self, key: &[u8]) -> bool {
        self.exceptions().any(|exception| is_excepted_by(exception, key))
    }

    /// The values of `--except`.
    pub fn exceptions(&self) -> impl Iterator<Item = &[u8]> {
        self.exceptions.iter().map(|it| it.as_encoded_bytes())
    }

    /// Whether `--key` names the key.
    pub fn has_single_key(&self, key: &[u8]) -> bool {
        self.single_keys.iter().any(|it| it.as_encoded_bytes() == key)
    }

    /// Whether the key is a *companion*: a cluster-scoped object that may come from the same
    /// manifests as a selected namespace, and so may have been deleted with it.
    pub fn is_companion(&self, key: &[u8]) -> bool {
        self.registry.resource_of(key).is_some_and(|resource| {
            let is_outside = resource == NAMESPACES || self.registry.namespace_of(key).is_none();
            !self.namespaces.is_empty()
                && is_outside
                && !UNRELATED.map(str::as_bytes).contains(&resource)
        })
    }

    /// What a selected key is counted under: its resource, its shortest prefix, or itself.
    pub fn row_of<'a>(&'a self, key: &'a [u8]) -> &'a [u8] {
        let prefix = || self.prefixes().filter(|prefix| key.starts_with(prefix)).min();
        self.registry.resource_of(key).or_else(prefix).unwrap_or(key)
    }

    /// The values of `--prefix` that are also a complete name in one of the views: either a key, or
    /// the part of a key before a slash.
    pub fn whole_names(&self, views: &[View<'_>]) -> Result<BTreeSet<&[u8]>, Failure> {
        let mut names = BTreeSet::new();
        for name in self.prefixes().filter(|it| !it.last().is_some_and(u8::is_ascii_punctuation)) {
            let below = KeyRange::prefix(&[name, b"/"].concat());
            for view in views {
                if view.get(&name.to_vec().into())?.is_some() || view.first(&below)?.is_some() {
                    names.insert(name);
                }
            }
        }
        Ok(names)
    }

    /// Whether the key is selected only because its name begins with one of `whole_names`, as
    /// `web-api` does with `--prefix web`. The user has probably not meant it.
    pub fn is_neighbour(&self, key: &[u8], whole_names: &BTreeSet<&[u8]>) -> bool {
        let means_key = |prefix: &[u8]| {
            let rest = key.strip_prefix(prefix);
            rest.is_some_and(|it| matches!(it, [] | [b'/', ..]) || !whole_names.contains(prefix))
        };
        !self.names(key) && !self.prefixes().any(means_key)
    }

    /// Whether `--key` or `--namespace` selects the key.
    fn names(&self, key: &[u8]) -> bool {
        let namespace = self.registry.namespace_of(key);
        self.has_single_key(key)
            || self.namespaces.iter().any(|it| Some(it.as_bytes()) == namespace)
    }

    fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.prefixes.iter().map(|it| it.as_encoded_bytes())
    }

    /// The resources below these parts, each with its first key. It reads no other key.
    pub fn resources(
        &self,
        view: View<'_>,
        parts: &[&[u8]],
    ) -> Result<BTreeMap<Vec<u8>, Bytes>, Failure> {
        let (mut rest, mut found) = (self.registry.below(parts), BTreeMap::new());
        while let Some(kv) = view.first(&rest)? {
            let resource = self.registry.resource_of(&kv.key);
            found.extend(resource.map(|it| (it.to_vec(), Bytes::copy_from_slice(&kv.key))));
            rest.start = match resource.map(|resource| self.registry.below(&[resource]).end) {
                Some(End::Before(end)) => end,
                _ => key_after(&kv.key),
            };
        }
        Ok(found)
    }
}

/// Whether one value of `--except` covers the key.
pub fn is_excepted_by(exception: &[u8], key: &[u8]) -> bool {
    key == exception || (exception.ends_with(b"/") && key.starts_with(exception))
}
