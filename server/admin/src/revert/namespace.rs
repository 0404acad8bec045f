//! Whether a namespace can come back from a revision.

use bytes::Bytes;

use super::Options;
use super::cluster::Failure;
use super::object::{Metadata, is_same_object};
use super::plan::Views;
use super::scope::Scope;
use super::view::View;

/// A namespace at one revision.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Missing,
    Active,
    Terminating,
    /// The namespace exists, but its phase cannot be read: it may be active or terminating.
    Unreadable,
}

/// Refuses a namespace that cannot come back. Returns the warnings about the others.
pub fn check(options: &Options, views: Views<'_>) -> Result<Vec<String>, String> {
    let (mut warnings, revision) = (Vec::new(), views.source.revision);
    let advice = if options.source.goal().is_some() {
        "check the name and --etcd-prefix, or give no revision or time to find its deletion"
    } else {
        "run the command for its deletion if one is listed, or else check the name and --from"
    };
    for name in &options.scope.namespaces {
        let key = options.scope.registry.namespace_key(name);
        match phase(views.source, &key)? {
            Phase::Active => {}
            Phase::Missing => {
                return Err(format!(
                    "there is no namespace {name} at revision {revision}; {advice}"
                ));
            }
            Phase::Terminating => warnings.push(format!(
                "the deletion of namespace {name} had already begun at revision {revision}; \
                 {advice}"
            )),
            Phase::Unreadable => warnings.push(format!(
                "namespace {name} is encrypted or in an unknown encoding, so check that its \
                 deletion had not begun at revision {revision} and has ended by now"
            )),
        }
        if is_replaced(views, &key)? {
            warnings.push(format!(
                "namespace {name} was created anew, so its new objects stand in the way of old \
                 ones with their names, and its controllers may act during the revert"
            ));
        }
    }
    if !options.policy.overwrite {
        let unfinished = unfinished(&options.scope, views.live)?;
        if let Some(text) = unfinished.first().filter(|_| options.apply) {
            return Err(text.clone());
        }
        warnings.extend(unfinished);
    }
    Ok(warnings)
}

/// The warnings about the namespaces that cannot come back yet.
pub fn unfinished(scope: &Scope, live: View<'_>) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for name in &scope.namespaces {
        let phase = phase(live, &scope.registry.namespace_key(name))?;
        warnings.extend((phase == Phase::Terminating).then(|| {
            format!(
                "namespace {name} is still being deleted, and Kubernetes would delete its objects \
                 again; keep the history with `etcdctl snapshot save` on one endpoint and wait \
                 until the namespace is gone, or stop the deletion with --overwrite"
            )
        }));
    }
    Ok(warnings)
}

/// The namespaces that the revert creates. For an undo, those that it has created.
pub fn created<'a>(scope: &'a Scope, views: Views<'_>) -> Result<Vec<&'a [u8]>, Failure> {
    let mut names = Vec::new();
    for name in &scope.namespaces {
        let key = scope.registry.namespace_key(name);
        let is_created = match views.before {
            None => matches!(phase(views.live, &key)?, Phase::Missing | Phase::Terminating),
            Some(before) => {
                before.get(&key)?.is_none()
                    && views.source.get(&key)?.is_some()
                    && !is_replaced(views, &key)?
            }
        };
        names.extend(is_created.then_some(name.as_bytes()));
    }
    Ok(names)
}

/// Whether the cluster and the source have different namespaces of one name.
fn is_replaced(views: Views<'_>, key: &Bytes) -> Result<bool, Failure> {
    let both = views.source.get(key)?.zip(views.live.get(key)?);
    Ok(both.and_then(|(old, live)| is_same_object(&old.value, &live.value)) == Some(false))
}

fn phase(view: View<'_>, key: &Bytes) -> Result<Phase, Failure> {
    Ok(match view.get(key)?.map(|kv| Metadata::of(&kv.value)) {
        None => Phase::Missing,
        Some(None) => Phase::Unreadable,
        Some(Some(metadata)) if metadata.is_terminating => Phase::Terminating,
        Some(Some(_)) => Phase::Active,
    })
}
