//! The bursts of deletions, each with the command that reverts it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Entry, revisions, time};
use crate::backup::seconds;
use crate::revert::command;
use crate::revert::find::bursts::Burst;
use crate::revert::find::changes::{Change, Kind};
use crate::revert::find::{Detail, Found};
use crate::revert::limits::{BURSTS_NEAR_MAX, BURSTS_SHOWN};
use crate::revert::report::keys;
use crate::text::{KeySample, key_text};

impl Found<'_> {
    /// How to revert a deletion. The text continues a clause such as "To restore the keys".
    pub fn advice_for(&self, deletion: &Change) -> String {
        let has_it = |burst: &&Burst| burst.deletions.iter().any(|it| std::ptr::eq(it, deletion));
        match self.bursts.iter().find(has_it).and_then(|it| self.command(it, &[])) {
            Some(command) => format!(", run:\n  {command}"),
            None => format!(
                ", you need revision {} or lower; {}",
                self.oldest.revision - 1,
                self.advice
            ),
        }
    }

    /// The newest bursts and the largest, oldest first.
    pub(super) fn shown_bursts(&self) -> Vec<&Burst> {
        if self.query.detail != Detail::Newest {
            return self.bursts.iter().collect();
        }
        let shows_managed = !self.has_primary();
        let counts = |at: &usize| shows_managed || self.bursts[*at].is_primary();
        let newest = Vec::from_iter((0..self.bursts.len()).rev().filter(counts));
        let mut largest = newest.clone();
        largest.sort_by_cached_key(|at| Reverse(self.bursts[*at].count()));
        let shown = [newest, largest].into_iter().flat_map(|it| it.into_iter().take(BURSTS_SHOWN));
        BTreeSet::from_iter(shown).into_iter().map(|at| &self.bursts[at]).collect()
    }

    pub(super) fn burst_json(&self, burst: &Burst) -> Value {
        let companions = burst.companions(&self.companions);
        json!({
            "first_revision": burst.first.revision,
            "last_revision": (!is_open_ended(burst)).then_some(burst.last.revision),
            "time": burst.first.time_ns.map(seconds),
            "keys": burst.count(),
            "resources": self.resources(burst),
            "notes": self.notes(burst),
            "to_revision": self.revision_before(burst, &[]),
            "command": self.command(burst, &[]),
            "cluster_objects": Vec::from_iter(companions.iter().map(|it| key_text(&it.key))),
            "command_with_cluster_objects": self.command(burst, &companions),
        })
    }

    pub(super) fn burst_entry(&self, burst: &Burst) -> Entry {
        let (first, last, count) = (burst.first.revision, burst.last.revision, burst.count());
        let when = match self.revision_before(burst, &[]) {
            None => format!("Begun before revision {}", first + 1),
            Some(before) if is_open_ended(burst) => format!("Some time after revision {before}"),
            Some(_) => revisions(first, last),
        };
        let rows = self.resources(burst).into_iter().map(|(row, count)| format!("{row} ({count})"));
        let mut lines = vec![
            format!("{when}{}: {} deleted", time(burst.first), keys(count)),
            Vec::from_iter(rows).join(", "),
        ];
        if self.query.detail != Detail::Newest {
            lines.extend(burst.deletions.iter().map(|it| {
                let more = (it.count > 1).then(|| format!(" and {} more", it.count - 1));
                format!("{}  {}{}", it.at.revision, key_text(&it.key), more.unwrap_or_default())
            }));
        } else {
            lines.push(format!("The first was {}.", key_text(&burst.deletions[0].key)));
        }
        lines.extend(self.notes(burst));
        lines.extend(self.command(burst, &[]));
        let (companions, mut sample) = (burst.companions(&self.companions), KeySample::default());
        companions.iter().for_each(|it| sample.add(&it.key));
        let also = sample.after("Also deleted then, outside of namespaces");
        if let Some((also, command)) = also.zip(self.command(burst, &companions)) {
            lines.extend([also + ". With those:", command]);
        }
        (first, lines)
    }

    /// Why the command of a burst may not undo the whole accident.
    fn notes(&self, burst: &Burst) -> Vec<String> {
        let mut notes = Vec::new();
        let earlier = &self.bursts
            [..self.bursts.partition_point(|it| it.first.revision < burst.first.revision)];
        let mut near =
            earlier.iter().rev().take(BURSTS_NEAR_MAX).filter(|it| it.last.is_near(burst.first));
        if let Some(previous) =
            near.find(|it| it.is_primary() && it.first.revision > self.oldest.revision)
        {
            notes.push(format!(
                "If the burst at revision {} was the same accident, run its command afterwards.",
                previous.first.revision
            ));
        }
        if is_open_ended(burst) {
            notes.push(format!(
                "The deletion is not in {}, and the last writes before it may be missing too. \
                 Prefer a search without --from, if that finds it.",
                self.place
            ));
        } else if burst.written > 1
            && burst.written == self.oldest.revision
            && self.oldest.is_near(burst.first)
        {
            notes.push(format!("It may have begun earlier; {}.", self.advice));
        }
        if burst.deletions.iter().all(|it| it.kind == Kind::Hidden) {
            notes
                .push("These are updates of encrypted objects, which may begin a deletion.".into());
        }
        if burst.deletions.iter().any(|it| it.needs_consent) {
            notes.push(
                "Keys with a lease come back only with --include-leased or --key, which can give a \
                 lock back to its old holder."
                    .into(),
            );
        }
        let mut others = KeySample::default();
        burst.companions(&self.namespaces).iter().for_each(|it| others.add(&it.key));
        notes.extend(
            others.after("To include these namespaces, search again with their --namespace too"),
        );
        notes
    }

    pub(in crate::revert::find) fn revision_before(
        &self,
        burst: &Burst,
        companions: &[&Change],
    ) -> Option<i64> {
        let first = companions.iter().map(|it| it.at.revision).fold(burst.first.revision, i64::min);
        (first > self.oldest.revision).then_some(first - 1)
    }

    /// The command that reverts a burst. If it can reset or delete keys, it lacks `--apply`, so
    /// that the user sees the plan first.
    fn command(&self, burst: &Burst, companions: &[&Change]) -> Option<String> {
        let line = command::after_search(&[]);
        let keys = companions.iter().map(|it| format!(" --key={}", command::word(&it.key)));
        let defined =
            companions.iter().filter_map(|it| self.query.scope.registry.defined_by(&it.key));
        let prefixes = defined.map(|range| format!(" --prefix={}", command::word(&range.start)));
        let flags = String::from_iter(BTreeSet::from_iter(keys.chain(prefixes)));
        let apply = if self.query.overwrites { "" } else { " --apply" };
        Some(format!(
            "{line}{flags} --to-revision {}{apply}",
            self.revision_before(burst, companions)?
        ))
    }

    fn resources(&self, burst: &Burst) -> BTreeMap<String, u64> {
        let mut rows = BTreeMap::new();
        for Change { key, count, .. } in &burst.deletions {
            *rows.entry(key_text(self.query.scope.row_of(key))).or_default() += count;
        }
        rows
    }
}

fn is_open_ended(burst: &Burst) -> bool {
    burst.deletions.iter().any(|it| it.kind == Kind::Missing)
}
