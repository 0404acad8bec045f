//! Groups keys into resources. Any part of a key may be someone's name, so a resource gets a name
//! only from the list here, and only where kube-apiserver puts it.

const BUILT_IN: &str = "certificatesigningrequests clusterrolebindings clusterroles configmaps \
    controllerrevisions cronjobs csinodes daemonsets deployments endpointslices events \
    horizontalpodautoscalers ingress jobs leases masterleases minions namespaces networkpolicies \
    persistentvolumeclaims persistentvolumes poddisruptionbudgets pods replicasets resourceclaims \
    resourcequotas resourceslices rolebindings roles secrets serviceaccounts services \
    statefulsets volumeattachments";

/// Returns the prefix that `key` shares with the other keys of its resource. `root` is the
/// apiserver's prefix, with a slash at its end. Keys outside it go by their first directory.
pub fn prefix_of<'a>(key: &'a [u8], root: &[u8]) -> &'a [u8] {
    let after_slash =
        |from: usize| Some(from + key.get(from..)?.iter().position(|byte| *byte == b'/')? + 1);
    let end = if key.starts_with(root) {
        // The group of a custom resource has a dot, and is followed by the plural.
        let first = after_slash(root.len());
        first.filter(|end| key[root.len()..*end].contains(&b'.')).and_then(after_slash).or(first)
    } else {
        after_slash(1)
    };
    &key[..end.unwrap_or(0)]
}

/// Returns the name of the resource with this prefix, if the file may have it.
pub fn name_of(prefix: &[u8], root: &[u8]) -> Option<&'static str> {
    let name = prefix.strip_prefix(root)?.strip_suffix(b"/")?;
    BUILT_IN.split(' ').find(|known| known.as_bytes() == name)
}

/// Returns true if the key may be a Secret's, whatever the apiserver's prefix is.
pub fn is_secret(key: &[u8]) -> bool {
    key.split(|byte| *byte == b'/').any(|part| part == b"secrets")
}
