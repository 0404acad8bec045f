//! Whether a namespace can come back from a revision, and from which one if not.

use bytes::Bytes;

use super::Options;
use super::cluster::Failure;
use super::kubernetes::Metadata;
use super::plan::Views;
use super::scope::Scope;
use super::view::View;

/// A namespace at one revision.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Compacted,
    Missing,
    Active,
    Terminating,
    /// It exists, and may be active or terminating.
    Encrypted,
}

/// Refuses a namespace that cannot come back. Returns the warnings about the others.
pub fn check(options: &Options, views: Views<'_>) -> Result<Vec<String>, String> {
    let (mut warnings, revision) = (Vec::new(), views.source.revision);
    for name in &options.scope.namespaces {
        let key = options.scope.registry.namespace_key(name);
        let advice = |otherwise: &str| {
            let last = last_active(views.source, &key)?;
            Ok::<_, Failure>(last.map_or(otherwise.to_owned(), |last| {
                format!("for the state before the deletion, give --to-revision {last}")
            }))
        };
        match phase(views.source, &key)? {
            Phase::Active => {}
            Phase::Missing | Phase::Compacted => {
                let advice = advice("check the name, the revision and --etcd-prefix")?;
                return Err(format!(
                    "there is no namespace {name} at revision {revision}; {advice}"
                ));
            }
            Phase::Terminating => warnings.push(format!(
                "the deletion of namespace {name} had already begun at revision {revision}, so \
                 Kubernetes will delete it again; {}",
                advice("give an earlier revision, from a backup")?
            )),
            Phase::Encrypted => warnings.push(format!(
                "namespace {name} is encrypted, so check that its deletion had not begun at \
                 revision {revision} and has ended by now"
            )),
        }
        if phase(views.live, &key)? == Phase::Terminating {
            if options.policy.overwrite {
                warnings.push(format!(
                    "namespace {name} is still being deleted, and Kubernetes may go on for a \
                     moment; afterwards, check that a new plan has nothing to create"
                ));
                continue;
            }
            let text = format!(
                "namespace {name} is still being deleted, and Kubernetes would delete its objects \
                 again; keep the history with `etcdctl snapshot save` and wait until the namespace \
                 is gone, or stop the deletion with --overwrite"
            );
            if options.apply {
                return Err(text);
            }
            warnings.push(text);
        }
    }
    Ok(warnings)
}

/// For the end of a message: the revision to give for each namespace that is deleted in `newest`.
pub fn hints(scope: &Scope, newest: View<'_>) -> Result<String, Failure> {
    let mut text = String::new();
    for name in &scope.namespaces {
        text += &match last_active(newest, &scope.registry.namespace_key(name))? {
            Some(last) if last == newest.revision => continue,
            Some(last) => {
                format!(". For namespace {name} before its deletion, give --to-revision {last}")
            }
            None => format!(". No revision was found at which namespace {name} was active"),
        };
    }
    Ok(text)
}

/// The last revision up to that of `view` before the deletion began. The steps back grow by a
/// sixteenth, so a namespace that lived for only a moment, long ago, can be missed.
pub fn last_active(view: View<'_>, key: &Bytes) -> Result<Option<i64>, Failure> {
    let phase_at = |revision| phase(view.at(revision), key);
    let is_deleted = |at| phase_at(at).map(|it| matches!(it, Phase::Missing | Phase::Terminating));
    let (mut low, mut high) = (view.revision, view.revision);
    while is_deleted(low)? {
        (low, high) = (low - 1 - (view.revision - low) / 16, low);
    }
    while high - low > 1 {
        let middle = low.midpoint(high);
        if is_deleted(middle)? { high = middle } else { low = middle }
    }
    Ok((phase_at(low)? == Phase::Active).then_some(low))
}

fn phase(view: View<'_>, key: &Bytes) -> Result<Phase, Failure> {
    if view.revision < 1 || view.is_compacted()? {
        return Ok(Phase::Compacted);
    }
    Ok(match view.get(key)?.map(|kv| Metadata::of(&kv.value)) {
        None => Phase::Missing,
        Some(None) => Phase::Encrypted,
        Some(Some(metadata)) if metadata.is_terminating => Phase::Terminating,
        Some(Some(_)) => Phase::Active,
    })
}
