//! Chooses the cluster and the state that a command reads from the backups.
//!
//! A command gets the state that the user meant, or it refuses. The refusal lists the states that
//! may be meant, each with flags that select it without a further refusal. There are four causes:
//!
//! * The location has the backups of several clusters.
//! * The newest backups are of a store that was emptied a short while ago.
//! * The newest backups have names that only a later release can read.
//! * The cluster has used the requested revision twice, before and after a recent reset.

use std::collections::BTreeSet;

use ringbolt_proto::ringboltpb::Position;

use super::archive::limits::{FUTURE_NS, LAST_STATES_NAMED_MAX};
use super::archive::{Cause, Chains, Identities, Resets, now_ns, timestamp};
use super::search::{Goal, Reached, Search};
use super::source::{ClusterChoice, Source, keys_text, seconds, table, warn};

/// A state that a refusal offers.
struct Choice {
    /// Only the cluster, the time, the revision and the number of keys count.
    state: Position,
    label: &'static str,
    flags: String,
}

/// Builds the state that a restore asks for, and returns it with the backups of its cluster.
///
/// # Errors
/// The state cannot be built, or the user may have meant another.
pub(super) fn state_to_restore<'a>(
    source: &'a Source,
    identities: &Identities,
    cluster: ClusterChoice,
    goal: Goal,
) -> Result<(&'a Chains, Reached), String> {
    if goal == Goal::Newest {
        require_clear_newest(source, cluster)?;
    }
    let chains = only_cluster(source, cluster)?;
    if let Goal::Revision(revision) = goal {
        require_single_use(source, identities, chains, revision)?;
    }
    Ok((chains, state_at(source, identities, chains, goal)?))
}

/// Builds the state of `goal`. Of two states with the same revision it takes the later one, which
/// belongs to the cluster's present history.
pub(super) fn state_at(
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
    match goal {
        Goal::Newest => warn_about_newest(chains, last),
        Goal::Revision(revision) => warn_about_revision(chains, last, revision),
        Goal::Time(_) | Goal::Entry { .. } => {}
    }
    Ok(reached)
}

/// The backups of the chosen cluster, or of the only one.
///
/// # Errors
/// The location has no such backups, or those of several clusters.
pub(crate) fn only_cluster(source: &Source, cluster: ClusterChoice) -> Result<&Chains, String> {
    let chosen = clusters(source, cluster)?;
    if let [chains] = chosen[..] {
        return Ok(chains);
    }
    let choices = chosen.into_iter().map(|chains| {
        let flags = format!("--cluster-id {:x}", chains.cluster_id());
        Choice { state: chains.objects()[newest(chains)].end, label: "newest", flags }
    });
    Err(refusal(&several_clusters(source), choices.collect()))
}

/// The backups of the chosen cluster, or of each cluster.
///
/// # Errors
/// The location has no such backups that this release can read.
pub(super) fn clusters(source: &Source, cluster: ClusterChoice) -> Result<Vec<&Chains>, String> {
    source.chosen(cluster).map_err(|error| unreadable_newest(source, cluster).unwrap_or(error))
}

/// Says so if a later release has written newer backups than this release can read.
pub(super) fn unreadable_newest(source: &Source, cluster: ClusterChoice) -> Option<String> {
    let is_chosen = |id| cluster.cluster_id.is_none_or(|chosen| chosen == id);
    let known = source.catalog.chains().filter(|chains| is_chosen(chains.cluster_id()));
    let known_ns = known.map(|chains| chains.objects()[newest(chains)].end.time_ns).max();
    let foreign = source.catalog.foreign().filter(|it| is_chosen(it.cluster_id));
    let last = foreign.max_by_key(|it| it.time_ns).filter(|it| Some(it.time_ns) > known_ns)?;
    Some(format!(
        "this release cannot read the newest backup in {}, which is of {} and has the name {:?}. \
         Use the release of ringbolt-admin that has written it",
        source.archive,
        seconds(last.time_ns),
        last.name
    ))
}

/// The refusal that a restore of the newest state would give because this cluster was emptied.
pub(super) fn emptied_refusal(chains: &Chains) -> Option<String> {
    let choices = choices_in(chains, "");
    let cause = "the store was emptied or started anew, so its newest backup may lack the data \
                 that you want";
    (choices.len() > 1).then(|| refusal(cause, choices))
}

/// The latest time in the name of any object, even one that cannot be restored.
pub(super) fn last_ns(chains: &Chains) -> u64 {
    chains.objects().iter().map(|object| object.end.time_ns).max().unwrap_or(0)
}

/// Refuses unless exactly one state can be meant by "the newest".
fn require_clear_newest(source: &Source, cluster: ClusterChoice) -> Result<(), String> {
    let chosen = clusters(source, cluster)?;
    let cause = match (unreadable_newest(source, cluster), &chosen[..]) {
        (Some(cause), _) => cause,
        (None, [chains]) => return emptied_refusal(chains).map_or(Ok(()), Err),
        (None, _) => several_clusters(source),
    };
    let choices = chosen.iter().flat_map(|chains| match chosen.len() {
        1 => choices_in(chains, ""),
        _ => choices_in(chains, &format!("--cluster-id {:x} ", chains.cluster_id())),
    });
    Err(refusal(&cause, choices.collect()))
}

/// Refuses a revision that stands for different keys before and after a recent reset.
fn require_single_use(
    source: &Source,
    identities: &Identities,
    chains: &Chains,
    revision: i64,
) -> Result<(), String> {
    let (objects, resets) = (chains.objects(), Resets::of(chains));
    let is_in_doubt = !resets.emptied().is_empty();
    let holders = (0..objects.len()).filter(|number| {
        objects[*number].holds(revision) && (is_in_doubt || resets.is_recent(*number))
    });
    let holders = Vec::from_iter(holders);
    let uses = BTreeSet::from_iter(holders.iter().map(|number| resets.count_before(*number)));
    // Only a time tells the uses apart. After a clock has gone back there may be no flag to offer.
    if uses.len() < 2 || !holders.iter().all(|number| chains.has_unique_time(*number)) {
        return Ok(());
    }
    let (mut choices, mut hashes) = (Vec::new(), BTreeSet::new());
    for count in uses.into_iter().rev().take(LAST_STATES_NAMED_MAX) {
        let mut search = Search::new(source, identities, chains).after_at_most(count);
        let Ok(Reached { state, time_ns, .. }) = search.reach(Goal::Revision(revision)) else {
            continue;
        };
        if hashes.insert(state.mvcc.hash_now().hash) {
            let (cluster_id, keys) = (chains.cluster_id(), Some(state.mvcc.keys_count()));
            choices.push(Choice {
                state: Position { cluster_id, time_ns, revision, keys, ..Position::default() },
                label: if choices.is_empty() { "latest use" } else { "earlier use" },
                flags: format!("--to-time {}", timestamp(time_ns)),
            });
        }
    }
    if choices.len() < 2 {
        return Ok(());
    }
    let cause = format!(
        "--to-revision {revision} is ambiguous, because the store was reset and used it again"
    );
    Err(refusal(&cause, choices))
}

/// The newest state of a cluster, and the states from before it was emptied.
fn choices_in(chains: &Chains, cluster_flag: &str) -> Vec<Choice> {
    let resets = Resets::of(chains);
    let choice = |number: usize, label| Choice {
        state: chains.objects()[number].end,
        label,
        flags: format!("{cluster_flag}{}", resets.restore_flag(number)),
    };
    let earlier = resets.emptied().into_iter().map(|it| choice(it.number, "before a reset"));
    std::iter::once(choice(newest(chains), "newest")).chain(earlier).collect()
}

/// The newest object that can be restored, or else the newest of all.
fn newest(chains: &Chains) -> usize {
    let routes = chains.routes(|_, _| true);
    let restorable = chains.newest(|number| routes.is_certain(number));
    restorable.or_else(|| chains.newest(|_| true)).expect("a cluster has at least one object")
}

fn several_clusters(source: &Source) -> String {
    format!("{} has the backups of several clusters", source.archive)
}

fn refusal(cause: &str, choices: Vec<Choice>) -> String {
    let mut rows = table(&["cluster", "state", "time", "revision", "keys", "choose with"]);
    for Choice { state, label, flags } in choices {
        rows.add_row([
            format!("{:x}", state.cluster_id),
            label.to_owned(),
            seconds(state.time_ns),
            state.revision.to_string(),
            keys_text(&state),
            flags,
        ]);
    }
    format!("{cause}. These states can be chosen:\n\n{}", rows.trim_fmt())
}

/// Warns if the newest state is dated in the future, or follows a recent loss of some writes.
fn warn_about_newest(chains: &Chains, restored: usize) {
    let (objects, resets) = (chains.objects(), Resets::of(chains));
    let time_ns = objects[restored].end.time_ns;
    if time_ns > now_ns().saturating_add(FUTURE_NS) {
        warn(&format!(
            "the newest backup is dated {}, in the future; if a member's clock was wrong then, \
             choose a later state from `backup list` with --to-revision",
            seconds(time_ns)
        ));
    }
    let last = resets.states().last();
    if let Some(state) = last.filter(|it| it.cause == Cause::Loss && resets.is_recent(it.number)) {
        let end = &objects[state.number].end;
        warn(&format!(
            "the cluster may have lost writes after {}; {} restores revision {} from before that",
            seconds(end.time_ns),
            resets.restore_flag(state.number),
            end.revision
        ));
    }
}

/// Warns if the revision is of a history that has been replaced, or was used before as well.
fn warn_about_revision(chains: &Chains, restored: usize, revision: i64) {
    let (objects, resets) = (chains.objects(), Resets::of(chains));
    if chains.is_superseded(restored) {
        warn(&format!(
            "this revision is from about {}; the cluster was restored or started anew after that",
            seconds(objects[restored].end.time_ns)
        ));
    }
    let is_earlier = |number: usize| resets.count_before(number) < resets.count_before(restored);
    if (0..objects.len()).any(|other| objects[other].holds(revision) && is_earlier(other)) {
        warn(&format!(
            "the cluster used revision {revision} twice, and this is the later state; for the one \
             before the new history or loss, give --to-time as `backup list` shows it"
        ));
    }
}
