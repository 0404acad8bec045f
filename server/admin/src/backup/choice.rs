//! Chooses the cluster and the state that a command reads from the backups.

use super::archive::limits::{FUTURE_NS, LAST_STATES_NAMED_MAX};
use super::archive::{Chains, Identities, Resets, now_ns, timestamp};
use super::search::{Goal, Reached, Search};
use super::source::{ClusterChoice, Source, seconds, warn};

/// Builds the state that a restore asks for, and returns it with the backups of its cluster.
pub(super) fn state_to_restore<'a>(
    source: &'a Source,
    identities: &Identities,
    cluster: ClusterChoice,
    goal: Goal,
) -> Result<(&'a Chains, Reached), String> {
    let chains = only_cluster(source, cluster)?;
    Ok((chains, state_at(source, identities, chains, goal)?))
}

/// Builds the state of `goal`, and warns if it may not be the state that the user expects.
pub(crate) fn state_at(
    source: &Source,
    identities: &Identities,
    chains: &Chains,
    goal: Goal,
) -> Result<Reached, String> {
    let mut search = Search::new(source, identities, chains);
    let reached = search.reach(goal)?;
    for problem in &search.problems {
        warn(&format!("{problem}; other objects were used instead"));
    }
    let last = reached.route[reached.route.len() - 1];
    warn_about_goal(chains, last, goal);
    warn_about_resets(chains, last, goal);
    Ok(reached)
}

pub(crate) fn only_cluster(source: &Source, choice: ClusterChoice) -> Result<&Chains, String> {
    let chosen = source.chosen(choice)?;
    if let [chains] = chosen[..] {
        return Ok(chains);
    }
    let describe =
        |chains: &Chains| format!("{:x} (until {})", chains.cluster_id(), seconds(last_ns(chains)));
    let clusters: Vec<String> = chosen.into_iter().map(describe).collect();
    Err(format!(
        "{} has backups of the clusters {}; choose one with --cluster-id",
        source.archive,
        clusters.join(", ")
    ))
}

/// Warns if the restored revision is of a history that has been replaced, or if the newest backup
/// is dated in the future.
fn warn_about_goal(chains: &Chains, last: usize, goal: Goal) {
    let object = &chains.objects()[last];
    match goal {
        Goal::Revision(_) if chains.is_superseded(last) => warn(&format!(
            "this revision is from about {}; the cluster was restored or started anew after that",
            seconds(object.end.time_ns)
        )),
        Goal::Newest if object.end.time_ns > now_ns().saturating_add(FUTURE_NS) => warn(&format!(
            "the newest backup is dated {}, in the future; if a member's clock was wrong then, \
             choose a later state from `backup list` with --to-revision",
            seconds(object.end.time_ns)
        )),
        _ => {}
    }
}

/// Names the states from before new histories and losses that the user may have meant.
fn warn_about_resets(chains: &Chains, restored: usize, goal: Goal) {
    let (objects, resets) = (chains.objects(), Resets::of(chains));
    let count = resets.count_before(restored);
    let is_earlier = |number: usize| resets.count_before(number) < count;
    if let Goal::Revision(revision) = goal
        && (0..objects.len()).any(|other| objects[other].holds(revision) && is_earlier(other))
    {
        warn(&format!(
            "the cluster used revision {revision} twice, and this is the later state; for the one \
             before the new history or loss, give --to-time as `backup list` shows it"
        ));
    }
    if goal != Goal::Newest {
        return;
    }
    for state in resets.states().iter().rev().take(LAST_STATES_NAMED_MAX) {
        let (end, flag) = (&objects[state.number].end, resets.restore_flag(state.number));
        let by_time = format!("--to-time {}", timestamp(end.time_ns));
        let exact = format!(" ({by_time} adds the leases and users from after that write)");
        warn(&format!(
            "a {} came after revision {} of {}{}; if the cluster lost its data then, restore with \
             {flag} instead{}",
            state.cause.text(),
            end.revision,
            seconds(end.time_ns),
            end.keys.map(|keys| format!(" ({keys} keys)")).unwrap_or_default(),
            if flag == by_time { "" } else { &exact }
        ));
    }
    if let Some(more @ 1..) = resets.states().len().checked_sub(LAST_STATES_NAMED_MAX) {
        warn(&format!("`backup list` shows {more} older states of this kind"));
    }
}

/// The latest time in the name of any object, even one that cannot be restored.
pub(super) fn last_ns(chains: &Chains) -> u64 {
    chains.objects().iter().map(|object| object.end.time_ns).max().unwrap_or(0)
}
