//! The batches of edits, each with the command that undoes it.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Entry, revisions, time};
use crate::backup::seconds;
use crate::revert::command;
use crate::revert::find::edits::{Batch, Edit};
use crate::revert::find::meaning::Origin;
use crate::revert::find::{Detail, Found};
use crate::revert::limits::{
    BATCH_KEYS_NAMED_MAX, BATCH_KEYS_SHOWN, BATCHES_SHOWN, CREATIONS_SHOWN,
};
use crate::revert::report::keys;
use crate::text::{KeySample, key_text};

/// The flags that select keys and writes. The command of a batch has its own.
const SELECTION: [&str; 6] = ["--key", "--prefix", "--namespace", "-n", "--except", "--cert-key"];
const POLICY: [&str; 4] = ["--overwrite", "--delete-new", "--include-leased", "--skip-leased"];

const GUESSED: &str =
    "It is a guess that these objects belong here, because their writer is unknown";
const LEASED: &str = "These keys have a lease, so they may be locks that a client holds";

impl Found<'_> {
    /// Whether the listing has an edit that a user made.
    pub fn has_edits(&self) -> bool {
        self.listed_batches().any(Batch::is_by_user)
    }

    /// The batches that `--list` shows.
    pub(super) fn listed_batches(&self) -> impl DoubleEndedIterator<Item = &Batch> {
        self.batches.iter().filter(|it| self.query.shows_creations || it.has_update())
    }

    /// The batches that the listing shows, oldest first. Batches that only create keys have their
    /// own limit, so that they do not push out any edits.
    pub(super) fn shown_batches(&self) -> Vec<&Batch> {
        if self.query.detail != Detail::Newest {
            return self.listed_batches().collect();
        }
        let (updates, creations): (Vec<_>, Vec<_>) =
            self.listed_batches().rev().partition(|batch| batch.has_update());
        let mut newer = HashMap::<&Bytes, usize>::new();
        let mut ranked = Vec::from_iter(updates.into_iter().map(|batch| {
            let count = newer.entry(&batch.first().key).or_default();
            *count += 1;
            (*count > 2, batch)
        }));
        // A key that changes all the time gets only the room that the other keys leave.
        ranked.sort_by_key(|(is_repeated, _)| *is_repeated);
        let updates = ranked.into_iter().map(|(_, batch)| batch).take(BATCHES_SHOWN);
        let mut shown = Vec::from_iter(updates.chain(creations.into_iter().take(CREATIONS_SHOWN)));
        shown.sort_by_key(|batch| batch.first().at.revision);
        shown
    }

    pub(super) fn batch_entry(&self, batch: &Batch) -> Entry {
        let at = &batch.first().at;
        let by = batch.writer().map(|writer| format!(" by {}", key_text(&writer.name)));
        let mut lines = vec![format!(
            "{}{}: {} written{}",
            revisions(at.revision, batch.last_revision()),
            time(*at),
            keys(batch.0.len() as u64),
            by.unwrap_or_default()
        )];
        let limit = if self.query.detail == Detail::Newest { BATCH_KEYS_SHOWN } else { usize::MAX };
        let named = batch.0.iter().take(limit);
        lines.extend(named.map(|edit| format!("{:<8} {}", verb(edit), key_text(&edit.key))));
        if batch.0.len() > limit {
            lines.push(format!("and {} more, which --list shows", batch.0.len() - limit));
        }
        lines.extend(self.batch_notes(batch));
        lines.extend(self.batch_command(batch));
        (at.revision, lines)
    }

    pub(super) fn batch_json(&self, batch: &Batch) -> Value {
        let at = &batch.first().at;
        let describe = |edit: &Edit| {
            let (key, revision) = (key_text(&edit.key), edit.at.revision);
            let is_guess = batch.is_guess(edit);
            json!({"key": key, "revision": revision, "change": verb(edit), "guess": is_guess})
        };
        json!({
            "first_revision": at.revision,
            "last_revision": batch.last_revision(),
            "time": at.time_ns.map(seconds),
            "writer": batch.writer().map(|writer| key_text(&writer.name)),
            "routine": !batch.is_by_user(),
            "keys": Vec::from_iter(batch.0.iter().map(describe)),
            "notes": self.batch_notes(batch),
            "to_revision": at.revision - 1,
            "command": self.batch_command(batch),
        })
    }

    /// The start of the command that puts every selected key back. It lacks `--apply`, so that the
    /// user sees the plan first.
    pub(super) fn command_for_scope(&self) -> String {
        command::after_search(&["--overwrite", "--delete-new"]) + " --overwrite --delete-new"
    }

    /// What the command of a batch does beyond undoing it, or leaves undone.
    fn batch_notes(&self, batch: &Batch) -> Vec<String> {
        if !batch.is_by_user() {
            return Vec::new();
        }
        let mut notes = Vec::from_iter(self.new_namespaces(batch).into_iter().map(|name| {
            let name = command::word(name);
            format!("To remove the new namespace with its objects: kubectl delete namespace {name}")
        }));
        let undone = self.undone_edits(batch);
        let note = |text: &str, applies: &dyn Fn(&Edit) -> bool| {
            let mut keys = KeySample::default();
            undone.iter().filter(|edit| applies(edit)).for_each(|edit| keys.add(&edit.key));
            keys.after(text)
        };
        notes.extend(note(GUESSED, &|edit| batch.is_guess(edit)));
        notes.extend(note(LEASED, &|edit| edit.is_leased));
        let newest = undone.iter().filter_map(|edit| self.newest.get(&edit.key)).max();
        if !can_name(&undone) {
            notes.push("The command also undoes all later changes of the selected keys.".into());
        } else if let Some(end) = self.end.filter(|_| !undone.is_empty()) {
            notes
                .push(format!("The command also undoes later changes, even after revision {end}."));
        } else if let Some(newest) = newest.filter(|it| **it > batch.last_revision()) {
            notes.push(format!("The command also undoes later changes, up to revision {newest}."));
        }
        notes
    }

    fn batch_command(&self, batch: &Batch) -> Option<String> {
        let (undone, before) = (self.undone_edits(batch), batch.first().at.revision - 1);
        if undone.is_empty() || !batch.is_by_user() {
            return None;
        } else if !can_name(&undone) {
            return Some(format!("{} --to-revision {before}", self.command_for_scope()));
        }
        let mut words = vec![command::after_search(&[&SELECTION[..], &POLICY].concat())];
        let certificate_key =
            self.query.certificate_key.map(|it| it.as_os_str().as_encoded_bytes());
        words.extend(certificate_key.map(|path| format!("--cert-key={}", command::word(path))));
        words.extend(undone.iter().map(|edit| format!("--key={}", command::word(&edit.key))));
        words.extend(undone.iter().any(|it| !it.is_creation).then(|| "--overwrite".to_owned()));
        words.extend(undone.iter().any(|it| it.is_creation).then(|| "--delete-new".to_owned()));
        // Omit `--apply`, so that the user sees the plan first, if the command only deletes, if it
        // may overwrite writes from after the searched backup or snapshot, or if it may name a key
        // that the user has not meant.
        let is_doubtful = batch.is_doubtful(&self.query.scope.registry)
            || undone.iter().any(|edit| edit.is_leased);
        let is_safe = batch.has_update() && self.end.is_none() && !is_doubtful;
        let apply = if is_safe { " --apply" } else { "" };
        Some(format!("{} --to-revision {before}{apply}", words.join(" ")))
    }

    /// The edits of a batch that its suggested command undoes. A new namespace and its objects are
    /// left out, because deleting the namespace's key would leave its other objects behind.
    fn undone_edits<'a>(&self, batch: &'a Batch) -> Vec<&'a Edit> {
        let (registry, new) = (&self.query.scope.registry, self.new_namespaces(batch));
        let is_inside =
            |edit: &Edit| registry.namespace_of(&edit.key).is_some_and(|it| new.contains(it));
        batch.0.iter().filter(|edit| !is_inside(edit)).collect()
    }

    fn new_namespaces<'a>(&self, batch: &'a Batch) -> BTreeSet<&'a [u8]> {
        let registry = &self.query.scope.registry;
        let created = batch.0.iter().filter(|edit| edit.is_creation);
        let name = |edit: &'a Edit| {
            registry.namespace_of(&edit.key).filter(|it| registry.namespace_key(it) == edit.key)
        };
        created.filter_map(name).collect()
    }
}

/// Whether a command line can name these keys. No argument can hold a NUL byte.
fn can_name(edits: &[&Edit]) -> bool {
    edits.len() <= BATCH_KEYS_NAMED_MAX && edits.iter().all(|edit| !edit.key.contains(&0))
}

fn verb(edit: &Edit) -> &'static str {
    match edit.origin {
        _ if edit.is_creation => "created",
        Origin::User => "edited",
        Origin::Controller => "updated",
        Origin::Renewal => "renewed",
    }
}
