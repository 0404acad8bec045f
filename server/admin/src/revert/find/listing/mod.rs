//! The result of a search as text or JSON. Each change has the command that undoes it.

mod deletions;
mod edits;

use std::time::Duration;

use indicatif::HumanDuration;
use serde_json::{Map, Value};

use super::changes::Moment;
use super::{Detail, Found};
use crate::backup::archive::now_ns;
use crate::backup::seconds;

/// The lines about one change, and its first revision.
type Entry = (i64, Vec<String>);

impl Found<'_> {
    /// The listing; empty without a change to show.
    pub fn text(&self) -> String {
        let (mut bursts, batches) = (self.shown_bursts(), self.shown_batches());
        if self.query.detail == Detail::Newest && self.has_edits() {
            // The pods that a rollout has replaced must not look like the accident.
            let is_object = |key| self.query.scope.registry.resource_of(key).is_some();
            bursts.retain(|it| it.is_primary() || !is_object(&it.deletions[0].key));
        }
        let mut entries = Vec::from_iter(bursts.iter().map(|it| self.burst_entry(it)));
        entries.extend(batches.iter().map(|it| self.batch_entry(it)));
        if entries.is_empty() {
            return String::new();
        }
        entries.sort_by_key(|(revision, _)| *revision);
        let mut text = format!("Changes in {}, the newest last:\n\n", self.extent());
        for (_, lines) in &entries {
            text += &(lines.join("\n  ") + "\n\n");
        }
        let more = self.bursts.len() + self.listed_batches().count() - entries.len();
        if more > 0 {
            text += &format!(
                "--list shows {more} more: older ones, and deletions of keys with a lease or a \
                 controller.\n"
            );
        }
        let mut edited = batches.iter().filter(|it| it.is_by_user()).map(|it| &it.first().key);
        // For all of Kubernetes' keys, this command would rewind the whole cluster.
        let is_whole_cluster = self.query.scope.contains(&self.query.scope.registry.key(&[]));
        if !is_whole_cluster && edited.next().is_some_and(|one| edited.any(|other| other != one)) {
            text += &format!(
                "To undo several changes at once, go back to the revision before the first:\n  {} \
                 --to-revision N\n",
                self.command_for_scope()
            );
        }
        if let Some(end) = self.end {
            text += &format!(
                "Edits after revision {end} are not in {}. To list those, leave out --from.\n",
                self.place
            );
        }
        text + "Without --apply, a command only shows its plan.\n"
    }

    /// The listing as JSON.
    pub fn json(&self) -> Map<String, Value> {
        let bursts = self.shown_bursts().into_iter().map(|it| self.burst_json(it));
        let edits = self.shown_batches().into_iter().map(|it| self.batch_json(it));
        Map::from_iter([
            ("bursts".to_owned(), bursts.collect()),
            ("edits".to_owned(), edits.collect()),
            ("oldest_revision".to_owned(), self.oldest.revision.into()),
        ])
    }

    /// What to do next, as the error of a revert without a revision.
    pub fn conclusion(&self) -> String {
        let (extent, advice) = (self.extent(), self.advice);
        let has_command = self.has_edits()
            || self.bursts.iter().any(|it| self.revision_before(it, &[]).is_some());
        let choose = "no revision was given, so nothing was changed; run one of these commands";
        match (has_command, self.oldest.revision) {
            (true, 1) => choose.to_owned(),
            (true, oldest) => format!("{choose}. The search began at revision {oldest}; {advice}"),
            (false, 1) => format!(
                "no deletion matches in {extent}, where nothing is compacted, and no edit does \
                 either; check the names, --etcd-prefix and --endpoints, or give another source \
                 with --from"
            ),
            (false, _) => format!(
                "no deletion of these keys began in {extent}, and none of them was edited; {advice}"
            ),
        }
    }

    /// What was searched, and from which revision on.
    pub fn extent(&self) -> String {
        match self.oldest.revision {
            1 => self.place.to_owned(),
            revision => format!("{} since revision {revision}{}", self.place, time(self.oldest)),
        }
    }
}

fn revisions(first: i64, last: i64) -> String {
    if first == last { format!("Revision {first}") } else { format!("Revisions {first} to {last}") }
}

/// The time of a change, as text to print after its revision. Empty if the time is not known.
fn time(at: Moment) -> String {
    at.time_ns.map_or_else(String::new, |time_ns| {
        let age = HumanDuration(Duration::from_nanos(now_ns().saturating_sub(time_ns)));
        format!(" (about {}, {age} ago)", seconds(time_ns))
    })
}
