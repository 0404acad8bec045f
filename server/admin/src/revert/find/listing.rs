//! The bursts as text or JSON, each with the command that reverts it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::HumanDuration;
use serde_json::{Value, json};

use super::Found;
use super::bursts::Burst;
use super::changes::{Change, Kind, Moment};
use crate::backup::archive::{now_ns, timestamp};
use crate::revert::limits::{BURSTS_NEAR_MAX, BURSTS_SHOWN};
use crate::revert::{Options, command};
use crate::text::{KeySample, key_text};

impl Found {
    /// The listing; empty without a burst.
    pub fn text(&self, options: &Options) -> String {
        let shown = self.shown(options);
        if shown.is_empty() {
            return String::new();
        }
        let mut text = format!("Bursts of deletions in {}, the newest last:\n\n", self.extent());
        for number in &shown {
            text += &self.burst_text(options, &self.bursts[*number]);
        }
        if let more @ 1.. = self.bursts.len() - shown.len() {
            text += &format!(
                "--list shows {more} more: older, or only of keys with a lease or controller.\n"
            );
        }
        text + "Without --apply, a command only shows its plan.\n"
    }

    /// The same for programs.
    pub fn json(&self, options: &Options) -> Value {
        let describe = |number: usize| {
            let burst = &self.bursts[number];
            let companions = burst.companions(&self.companions);
            json!({
                "first_revision": burst.first.revision,
                "last_revision": (!is_open_ended(burst)).then_some(burst.last.revision),
                "time": burst.first.time_ns.map(|it| format!("{:.0}", timestamp(it))),
                "keys": burst.count(),
                "resources": resources(options, burst),
                "notes": self.notes(burst),
                "to_revision": self.revision_before(burst, &[]),
                "command": self.command(options, burst, &[]),
                "cluster_objects": Vec::from_iter(companions.iter().map(|it| key_text(&it.key))),
                "command_with_cluster_objects": self.command(options, burst, &companions),
            })
        };
        self.shown(options).into_iter().map(describe).collect()
    }

    /// What to do next, as the error of a command without a revision.
    pub fn conclusion(&self) -> String {
        let (extent, advice) = (self.extent(), self.advice);
        let has_command = self.bursts.iter().any(|it| self.revision_before(it, &[]).is_some());
        let choose = "no revision was given, so nothing was changed; run one of these commands";
        match (has_command, self.oldest.revision) {
            (true, 1) => choose.to_owned(),
            (true, oldest) => format!("{choose}. The search began at revision {oldest}; {advice}"),
            (false, 1) => format!(
                "no deletion matches in {extent}, where nothing is compacted; check the names, \
                 --etcd-prefix and --endpoints, or give another source with --from"
            ),
            (false, _) => format!("no deletion of these keys began in {extent}; {advice}"),
        }
    }

    /// How to revert a deletion. The text continues a clause such as "To restore the keys".
    pub fn advice_for(&self, options: &Options, deletion: &Change) -> String {
        let has_it = |burst: &&Burst| burst.deletions.iter().any(|it| std::ptr::eq(it, deletion));
        match self.bursts.iter().find(has_it).and_then(|it| self.command(options, it, &[])) {
            Some(command) => format!(", run:\n  {command}"),
            None => format!(
                ", you need revision {} or lower; {}",
                self.oldest.revision - 1,
                self.advice
            ),
        }
    }

    fn extent(&self) -> String {
        match self.oldest.revision {
            1 => self.place.to_owned(),
            revision => format!("{} since revision {revision}{}", self.place, time(self.oldest)),
        }
    }

    /// The numbers of the newest bursts and of the largest.
    fn shown(&self, options: &Options) -> BTreeSet<usize> {
        let has_primary = self.has_primary();
        let counts = |at: &usize| options.list || self.bursts[*at].is_primary() == has_primary;
        let newest = Vec::from_iter((0..self.bursts.len()).rev().filter(counts));
        let mut largest = newest.clone();
        largest.sort_by_cached_key(|at| Reverse(self.bursts[*at].count()));
        let limit = if options.list { usize::MAX } else { BURSTS_SHOWN };
        [newest, largest].into_iter().flat_map(|it| it.into_iter().take(limit)).collect()
    }

    fn burst_text(&self, options: &Options, burst: &Burst) -> String {
        let (first, last, count) = (burst.first.revision, burst.last.revision, burst.count());
        let revisions = match self.revision_before(burst, &[]) {
            None => format!("Begun before revision {}", first + 1),
            Some(before) if is_open_ended(burst) => format!("Some time after revision {before}"),
            Some(_) if first == last => format!("Revision {first}"),
            Some(_) => format!("Revisions {first} to {last}"),
        };
        let keys = if count == 1 { "key" } else { "keys" };
        let rows =
            resources(options, burst).into_iter().map(|(row, count)| format!("{row} ({count})"));
        let mut lines = vec![
            format!("{revisions}{}: {count} {keys}", time(burst.first)),
            Vec::from_iter(rows).join(", "),
        ];
        if options.list {
            lines.extend(burst.deletions.iter().map(|it| {
                let more = (it.count > 1).then(|| format!(" and {} more", it.count - 1));
                format!("{}  {}{}", it.at.revision, key_text(&it.key), more.unwrap_or_default())
            }));
        } else {
            lines.push(format!("The first was {}.", key_text(&burst.deletions[0].key)));
        }
        lines.extend(self.notes(burst));
        lines.extend(self.command(options, burst, &[]));
        let (companions, mut sample) = (burst.companions(&self.companions), KeySample::default());
        companions.iter().for_each(|it| sample.add(&it.key));
        let also = sample.after("Also deleted then, outside of namespaces");
        if let Some((also, command)) = also.zip(self.command(options, burst, &companions)) {
            lines.extend([also + ". With those:", command]);
        }
        lines.join("\n  ") + "\n\n"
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
        let mut others = KeySample::default();
        burst.companions(&self.namespaces).iter().for_each(|it| others.add(&it.key));
        notes.extend(
            others.after("To include these namespaces, search again with their --namespace too"),
        );
        notes
    }

    pub(super) fn revision_before(&self, burst: &Burst, companions: &[&Change]) -> Option<i64> {
        let first = companions.iter().map(|it| it.at.revision).fold(burst.first.revision, i64::min);
        (first > self.oldest.revision).then_some(first - 1)
    }

    /// One that can reset or delete keys shows its plan first.
    fn command(&self, options: &Options, burst: &Burst, companions: &[&Change]) -> Option<String> {
        let line = command::without(&["--apply", "--force", "--json", "--list", "--since"]);
        let keys = companions.iter().map(|it| format!(" --key={}", command::word(&it.key)));
        let defined = companions.iter().filter_map(|it| options.scope.registry.defined_by(&it.key));
        let prefixes = defined.map(|range| format!(" --prefix={}", command::word(&range.start)));
        let flags = String::from_iter(BTreeSet::from_iter(keys.chain(prefixes)));
        let apply =
            if options.policy.overwrite || options.policy.delete_new { "" } else { " --apply" };
        Some(format!(
            "{line}{flags} --to-revision {}{apply}",
            self.revision_before(burst, companions)?
        ))
    }
}

fn is_open_ended(burst: &Burst) -> bool {
    burst.deletions.iter().any(|it| it.kind == Kind::Missing)
}

fn resources(options: &Options, burst: &Burst) -> BTreeMap<String, u64> {
    let mut rows = BTreeMap::new();
    for deletion in &burst.deletions {
        *rows.entry(key_text(options.scope.row_of(&deletion.key))).or_default() += deletion.count;
    }
    rows
}

/// Follows a revision; empty if its time is not known.
fn time(at: Moment) -> String {
    at.time_ns.map_or_else(String::new, |time_ns| {
        let age = HumanDuration(Duration::from_nanos(now_ns().saturating_sub(time_ns)));
        format!(" (about {:.0}, {age} ago)", timestamp(time_ns))
    })
}
