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
use crate::revert::limits::BURSTS_SHOWN;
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
        if shown.len() > 1 {
            text += "If an accident spans several bursts, take the first of them.\n";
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
                "may_be_partial": self.may_be_partial(burst),
                "to_revision": self.revision_before(burst, &[]),
                "command": self.command(burst, &[]),
                "cluster_objects": Vec::from_iter(companions.iter().map(|it| key_text(&it.key))),
                "command_with_cluster_objects": self.command(burst, &companions),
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
        if self.may_be_partial(burst) {
            lines.push(format!("It may have begun earlier; {}.", self.advice));
        }
        lines.extend(self.command(burst, &[]));
        let (companions, mut sample) = (burst.companions(&self.companions), KeySample::default());
        companions.iter().for_each(|it| sample.add(&it.key));
        let also = sample.after("Deleted at that time too, outside of namespaces");
        if let Some((also, command)) = also.zip(self.command(burst, &companions)) {
            lines.extend([also + ". With those:", command]);
        }
        lines.join("\n  ") + "\n\n"
    }

    fn may_be_partial(&self, burst: &Burst) -> bool {
        self.oldest.revision > 1
            && burst.written == self.oldest.revision
            && self.oldest.is_near(burst.first)
            && !is_open_ended(burst)
    }

    pub(super) fn revision_before(&self, burst: &Burst, companions: &[&Change]) -> Option<i64> {
        let first = companions.iter().map(|it| it.at.revision).fold(burst.first.revision, i64::min);
        (first > self.oldest.revision).then_some(first - 1)
    }

    fn command(&self, burst: &Burst, companions: &[&Change]) -> Option<String> {
        let line = command::without(&["--apply", "--force", "--json", "--list", "--since"]);
        let keys = companions.iter().map(|it| format!(" --key={}", command::word(&it.key)));
        let keys = String::from_iter(BTreeSet::from_iter(keys));
        Some(format!(
            "{line}{keys} --to-revision {} --apply",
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
