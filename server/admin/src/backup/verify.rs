//! `backup verify`: restores into memory, which checks every checksum and rolling hash on the way.

use std::time::Duration;

use comfy_table::Table;
use ringbolt_connect::number::GoDuration;
use ringbolt_connect::quantity;
use ringbolt_engine::state::State;
use ringbolt_proto::ringboltpb::Position;

use super::archive::limits::FUTURE_NS;
use super::archive::{Chains, Decryption, Link, Resets, now_ns};
use super::choice::{clusters, emptied_refusal, last_ns, unreadable_newest};
use super::coverage::Coverage;
use super::replay::Stop;
use super::search::{Goal, Search};
use super::source::{ClusterChoice, Source, SourceOptions, age, seconds, table, warn};
use crate::cli::print;

const HEADER: [&str; 8] =
    ["cluster", "full backup", "segments", "until", "revision", "keys", "leases", "hashkv"];

/// The flags of `backup verify`.
#[derive(clap::Args)]
pub struct Options {
    /// Restore every full backup and all of the log, not only the newest state
    #[arg(long)]
    all: bool,
    /// Fail if the newest state that can be restored is older than this, such as 15m
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    max_age: Option<Duration>,
    #[command(flatten)]
    cluster: ClusterChoice,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    source: SourceOptions,
}

/// Runs the command.
///
/// # Errors
/// One line for each object that is missing or unusable; the backups are too old; or the store
/// failed.
pub fn run(options: &Options) -> Result<(), String> {
    let (archive, identities) = (options.source.archive()?, options.decryption.identities()?);
    let source = Source::open(archive)?;
    let (mut report, mut problems, mut ends) = (table(&HEADER), Vec::new(), Vec::new());
    problems.extend(unreadable_newest(&source, options.cluster));
    for chains in clusters(&source, options.cluster)? {
        // A restore with a new token has answered the question, under another cluster id.
        let is_replaced = source.catalog.chains().any(|other| last_ns(other) > last_ns(chains));
        if let Some(refusal) = emptied_refusal(chains).filter(|_| !is_replaced) {
            warn(&format!("a restore will ask for a choice: {refusal}\n"));
        }
        let mut search = Search::new(&source, &identities, chains);
        if options.all {
            ends.extend(verify_all(&mut search, chains, &mut report)?);
            problems.append(&mut search.problems);
            continue;
        }
        match search.reach(Goal::Newest) {
            Ok(reached) => {
                add_row(&mut report, chains, &reached.route, &reached.state);
                let note = |text| format!("{text}; other objects still reach the newest state");
                problems.extend(search.problems.iter().map(note));
                ends.extend(Coverage::of(chains).end());
            }
            Err(problem) => problems.push(problem),
        }
        if !search.lacks_key() {
            let search = Search::new(&source, &identities, chains);
            problems.extend(verify_emptied(search, chains, &mut report)?);
        }
    }
    if !report.is_empty() {
        print(format!("{}\n", report.trim_fmt()))?;
    }
    // The backups of a former cluster stay at the location, and must not make it look stale.
    match ends.iter().max_by_key(|end| end.time_ns) {
        Some(Position { revision, time_ns, .. }) => {
            let (time, age) = (seconds(*time_ns), age(*time_ns));
            eprintln!("The newest restorable state is revision {revision} of {time}, {age}.");
            problems.extend(options.max_age.and_then(|limit| check_age(*time_ns, limit).err()));
        }
        None if problems.is_empty() => {
            problems.push("the backups were deleted while they were verified; try again".into());
        }
        None => {}
    }
    if problems.is_empty() { Ok(()) } else { Err(problems.join("\n")) }
}

pub(super) fn check_age(time_ns: u64, max_age: Duration) -> Result<(), String> {
    let now_ns = now_ns();
    if time_ns > now_ns.saturating_add(FUTURE_NS) {
        return Err("the newest state is dated in the future, so its age is unknown; check the \
                    clocks of the members and of this machine"
            .into());
    }
    if Duration::from_nanos(now_ns.saturating_sub(time_ns)) <= max_age {
        return Ok(());
    }
    Err(format!(
        "the newest state is older than --max-age {}; check that `backup run` is running. If the \
         cluster is only idle, `backup run --once` stores a backup with the current time",
        GoDuration::from_std(max_age)
    ))
}

/// Verifies every object that can be restored, by replaying routes (a full backup and the log after
/// it), newest first. A route starts at the last full backup before its end. Where the logs of
/// several runners meet, it prefers segments that are not verified yet. So each object is read
/// about once for each runner. Returns the newest state that was restored.
pub(super) fn verify_all(
    search: &mut Search<'_>,
    chains: &Chains,
    report: &mut Table,
) -> Result<Option<Position>, String> {
    let count = chains.objects().len();
    let mut is_verified = vec![false; count];
    let mut routes = search.routes(Goal::Newest);
    for number in (0..count).rev() {
        while !is_verified[number]
            && let Some(route) = routes.to_over(number, |other| !is_verified[other])
        {
            let deleted_before = search.deleted_count;
            let Some(state) = search.attempt(&route, Stop::End)? else {
                // An object that was deleted since the listing is only a warning, because a runner
                // may prune at any time.
                if let Some(text) =
                    search.problems.pop_if(|_| search.deleted_count > deleted_before)
                {
                    warn(&text);
                }
                routes = search.routes(Goal::Newest);
                continue;
            };
            add_row(report, chains, &route, &state);
            route.iter().for_each(|number| is_verified[*number] = true);
        }
        // With the wrong key, every further object would only repeat the message.
        if search.lacks_key() && !is_verified.contains(&true) {
            return Ok(None);
        }
    }
    for number in (0..count).filter(|number| !is_verified[*number]) {
        let is_first = chains.predecessors(number).all(|(_, link)| link == Link::Doubtful);
        if is_first && !search.is_unusable(number) {
            search.problems.push(search.missing_before(number));
        }
    }
    Ok(chains.newest(|number| is_verified[number]).map(|number| chains.objects()[number].end))
}

/// Verifies the states from before the store was emptied, which a restore offers beside the newest.
/// Returns the problems.
fn verify_emptied(
    mut search: Search<'_>,
    chains: &Chains,
    report: &mut Table,
) -> Result<Vec<String>, String> {
    let routes = search.routes(Goal::Newest);
    for route in Resets::of(chains).emptied().iter().filter_map(|it| routes.to(it.number)) {
        if let Some(state) = search.attempt(&route, Stop::End)? {
            add_row(report, chains, &route, &state);
        }
    }
    Ok(search.problems)
}

fn add_row(report: &mut Table, chains: &Chains, route: &[usize], state: &State) {
    let time = |number: usize| seconds(chains.objects()[number].end.time_ns);
    report.add_row([
        format!("{:x}", chains.cluster_id()),
        time(route[0]),
        (route.len() - 1).to_string(),
        time(route[route.len() - 1]),
        state.mvcc.revision().to_string(),
        state.mvcc.keys_count().to_string(),
        state.leases.len().to_string(),
        state.mvcc.hash_now().hash.to_string(),
    ]);
}
