//! Whether a namespace can come back from a revision, and from which one if not.

use bytes::Bytes;

use super::Options;
use super::cluster::Failure;
use super::limits::{DELETIONS_NAMED_MAX, UPDATES_NAMED_MAX};
use super::object::{Metadata, is_object, is_same_object};
use super::plan::Views;
use super::scope::Scope;
use super::view::View;
use crate::text::key_text;

/// A namespace or another key at one revision.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Compacted,
    Missing,
    Active,
    Terminating,
    /// It exists, and may be active or terminating.
    Unreadable,
}

/// Refuses a namespace that cannot come back. Returns the warnings about the others.
pub fn check(options: &Options, views: Views<'_>) -> Result<Vec<String>, String> {
    let (mut warnings, revision) = (Vec::new(), views.source.revision);
    for name in &options.scope.namespaces {
        let key = options.scope.registry.namespace_key(name);
        let advice = |otherwise: &str| {
            let last = last_active(views.source, &key)?;
            last.map_or(Ok(otherwise.to_owned()), |last| {
                let advice = revision_advice(views.source.at(last), &key);
                advice.map(|it| format!("for the state before the deletion, {it}"))
            })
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
            Phase::Unreadable => warnings.push(format!(
                "namespace {name} is encrypted, so check that its deletion had not begun at \
                 revision {revision} and has ended by now"
            )),
        }
        if is_replaced(views, &key)? {
            warnings.push(format!(
                "namespace {name} was created anew, so its new objects stand in the way of old \
                 ones with their names, and its controllers may act during the revert"
            ));
        }
        if !options.policy.overwrite && phase(views.live, &key)? == Phase::Terminating {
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

/// For the end of a message: the revisions before the deletions of each namespace, and of each
/// prefix that is a whole key.
pub fn hints(scope: &Scope, newest: View<'_>) -> Result<String, Failure> {
    let mut text = String::new();
    for key in scope.named_ranges().map(|range| range.start) {
        let (mut view, mut which, name) = (newest, "its deletion", key_text(&key));
        for _ in 0..DELETIONS_NAMED_MAX {
            let Some(last) = last_active(view, &key)? else { break };
            if last < newest.revision {
                let advice = revision_advice(view.at(last), &key)?;
                text += &format!(".\nFor {name} before {which}, {advice}");
                which = "an earlier deletion";
            }
            view = view.at(view.at(last).get(&key)?.map_or(0, |kv| kv.create_revision - 1));
        }
    }
    Ok(text)
}

/// What to give for a key in the view that [`last_active`] has found.
pub fn revision_advice(mut view: View<'_>, key: &Bytes) -> Result<String, Failure> {
    let mut updates = Vec::new();
    while updates.len() < UPDATES_NAMED_MAX
        && phase(view, key)? == Phase::Unreadable
        && let Some(kv) = view.get(key)?.filter(|kv| is_object(&kv.value, None) && kv.version > 1)
    {
        updates.insert(0, kv.mod_revision.to_string());
        view = view.at(kv.mod_revision - 1);
    }
    Ok(match updates.join(", ").as_str() {
        "" => format!("give --to-revision {}", view.revision),
        updates => format!(
            "give a --to-revision below the update that began it, if there was one. The value is \
             encrypted, and was last updated at the revisions {updates}"
        ),
    })
}

/// The last revision up to that of `view` before the deletion began. The steps back grow by a
/// sixteenth, so a namespace that lived for only a moment, long ago, can be missed. For an
/// encrypted object it is the last revision before the deletion ended.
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
    Ok((phase_at(low)? != Phase::Compacted).then_some(low))
}

fn phase(view: View<'_>, key: &Bytes) -> Result<Phase, Failure> {
    if view.revision < 1 || view.is_compacted()? {
        return Ok(Phase::Compacted);
    }
    Ok(match view.get(key)?.map(|kv| Metadata::of(&kv.value)) {
        None => Phase::Missing,
        Some(None) => Phase::Unreadable,
        Some(Some(metadata)) if metadata.is_terminating => Phase::Terminating,
        Some(Some(_)) => Phase::Active,
    })
}
