//! Decides the exit status of a revert, which is 0 only if the user has what they asked for.
//!
//! A dry run asks only for a plan. So it succeeds, and tells what `--apply` would leave undone.

use ringbolt_engine::mvcc::{End, KeyRange};
use ringbolt_server::cli::progress;

use super::Options;
use super::apply::{Tally, lacks_keys};
use super::cluster::{Cluster, Failure};
use super::find::{Change, Found};
use super::kubernetes::NAMESPACES;
use super::limits::LEVEL_PAUSE;
use super::object::Metadata;
use super::plan::{Plan, Views};
use super::report::{self, say};
use super::view::View;
use crate::backup::warn;
use crate::text::{KeySample, key_text};

/// What a revert leaves undone.
pub struct Verdict {
    /// One message for each failure. Those that the plan shows are known before the first write.
    pub failures: Vec<String>,
    /// The plan must not be applied.
    pub is_refused: bool,
    /// Names a deletion that the plan leaves, although it restores others.
    older_deletion: Option<String>,
}

impl Verdict {
    /// Finds the failures that are certain even if every write succeeds. `doubt` says why the
    /// source may be another cluster's.
    pub fn of_plan(
        options: &Options,
        plan: &Plan,
        doubt: Option<String>,
        mut older_deletion: Option<String>,
    ) -> Verdict {
        let mut failures = Vec::from_iter(doubt.filter(|_| plan.spool.count() > 0));
        if let Some(text) = plan.unused_exceptions.after("an --except matches no selected key") {
            failures.push(format!(
                "nothing is written, because {text}. Give a whole key or a prefix that ends with \
                 a slash, or remove the flag"
            ));
        }
        if !plan.risks.is_empty() && !options.force {
            let text = "nothing is written, because of a risk; follow the advice above, or accept \
                        the risk with --force";
            failures.push(text.to_owned());
        }
        let is_refused = !failures.is_empty();
        failures.extend(plan.certain_loss());
        failures.extend(plan.named.kept(options.undo.is_some()));
        if !plan.restores_deleted_key {
            let describe = |text| format!("the plan restores none of the deleted keys: {text}");
            failures.extend(older_deletion.take().map(describe));
        }
        Verdict { failures, is_refused, older_deletion }
    }

    /// Checks the cluster after the writes, prints the last lines, and gives the command's result.
    pub fn conclude(
        mut self,
        options: &Options,
        cluster: &Cluster,
        plan: &Plan,
        tally: Option<Tally>,
    ) -> Result<(), String> {
        if let Some(tally) = tally {
            self.check_writes(cluster, plan, tally)?;
        }
        self.older_deletion.inspect(|text| warn(text));
        say(options, report::summary(options, plan, tally, self.is_refused))?;
        if self.failures.is_empty() {
            Ok(())
        } else if options.apply {
            Err(self.failures.join("\n"))
        } else {
            let lines =
                self.failures.iter().map(|it| format!("With --apply it would fail: {it}\n"));
            say(options, String::from_iter(lines))
        }
    }

    fn check_writes(&mut self, cluster: &Cluster, plan: &Plan, tally: Tally) -> Result<(), String> {
        if tally.failed > 0 {
            self.failures.push(format!(
                "the warnings name the keys that were left as they are, {} in all; to see how they \
                 differ now, give --list in place of --apply",
                tally.failed
            ));
        }
        // Kubernetes needs some time to act on the writes.
        if plan.spool.object_writes().next().is_some() {
            std::thread::sleep(LEVEL_PAUSE);
        }
        let live = View::live(cluster)?;
        // After another failure, an object may be missing because it was never written.
        if tally.failed == 0 && plan.certain_loss().is_none() {
            self.failures.extend(undone_writes(plan, live)?);
        }
        if plan.stops_deletion && lacks_keys(cluster, plan)? {
            self.failures.push("Kubernetes was still deleting; repeat the command".to_owned());
        }
        self.failures.extend(plan.named.check(&plan.registry, live)?);
        Ok(())
    }
}

/// Names the newest deletion that happened before the snapshot and still stands, with the command
/// that reverts it.
pub fn older_deletion(
    options: &Options,
    views: Views<'_>,
    found: &Found<'_>,
) -> Result<Option<String>, Failure> {
    for deletion in found.primary_deletions() {
        if deletion.at.revision <= views.source.revision && !is_undone(options, views, deletion)? {
            return Ok(Some(format!(
                "the snapshot is from after the deletion of {}. If you want only its newest \
                 state, add --to-revision {}. To restore the deleted keys{}",
                key_text(&deletion.key),
                views.source.revision,
                found.advice_for(deletion),
            )));
        }
    }
    Ok(None)
}

/// Whether the keys of a deletion have their old versions again.
fn is_undone(options: &Options, views: Views<'_>, deletion: &Change) -> Result<bool, Failure> {
    let [before, after] = [1, 0].map(|back| views.source.at(deletion.at.revision - back));
    if before.is_compacted()? {
        return Ok(false);
    }
    let rest = KeyRange { start: deletion.key.clone(), end: End::Unbounded };
    let (mut cursor, mut left) = (before.cursor(&rest), deletion.count);
    while left > 0
        && let Some(old) = cursor.next_version()?
    {
        // The deletion's first key always counts. A Kubernetes object still exists at the revision
        // at which its deletion begins. Keys with a lease are not among the counted ones.
        if old.key == deletion.key
            || (old.lease == 0
                && options.scope.contains(&old.key)
                && after.get(&old.key)?.is_none())
        {
            let live = views.live.get(&old.key)?;
            if !options.scope.registry.is_equivalent(Some(&old), live.as_ref()) {
                return Ok(false);
            }
            left -= 1;
        }
    }
    Ok(true)
}

/// Reads each written object again, and names those that did not stay or did not stay gone.
pub fn undone_writes(plan: &Plan, live: View<'_>) -> Result<Vec<String>, String> {
    let bar = progress::count("checking that the objects stay", None);
    let mut writes = bar.wrap_iter(plan.spool.object_writes()).peekable();
    let [mut lost, mut replaced, mut back, mut recreated]: [KeySample; 4] = Default::default();
    for range in &plan.written_ranges {
        let mut cursor = live.cursor(range);
        while let Some(write) = writes.next_if(|it| it.iter().all(|it| range.contains(&it.key))) {
            let write = write?;
            let (key, metadata) = (&write.key, write.metadata.as_ref());
            while let Some(other) = cursor.peek()?.filter(|other| other < key) {
                cursor.take(&other);
            }
            if write.puts_object {
                let stays = cursor.take(key).is_some_and(|kv| {
                    let both = Metadata::of(&kv.value).zip(metadata);
                    both.is_none_or(|(now, old)| now.uid == old.uid && !now.is_terminating)
                });
                if !stays {
                    if plan.is_replaceable(&write) { &mut replaced } else { &mut lost }.add(key);
                }
                continue;
            }
            // To stop the deletion of a namespace, the plan deletes it and then creates it.
            let is_put_too =
                plan.stops_deletion && plan.registry.resource_of(key) == Some(NAMESPACES);
            if !is_put_too && cursor.take(key).is_some() {
                let is_managed = plan.registry.is_managed(key, metadata);
                if is_managed { &mut recreated } else { &mut back }.add(key);
            }
        }
    }
    bar.finish_and_clear();
    let warnings = [
        replaced.after("controllers have replaced or removed these restored objects"),
        recreated.after("controllers have created these deleted objects again, for their owners"),
    ];
    warnings.iter().flatten().for_each(|text| warn(text));
    let lost = lost.after("Kubernetes deletes objects again").map(|text| {
        text + ". Repeat the command, unless they have expired or lost their owner or node"
    });
    let back = back
        .after("another client has created these deleted objects again")
        .map(|text| text + ". Pause that client, such as a GitOps tool, and repeat the command");
    Ok(lost.into_iter().chain(back).collect())
}
