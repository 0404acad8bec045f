//! `backup restore`: makes the data directory of one member from the backups.

use std::fmt;
use std::str::FromStr;

use ringbolt_engine::Revision;
use ringbolt_engine::state::State;
use ringbolt_server::cli::restore_revision::NewRevision;
use ringbolt_server::cli::restore_target::RestoreTarget;

use super::archive::limits::FENCE_REVISIONS_MAX;
use super::archive::{Chains, Decryption};
use super::choice::state_to_restore;
use super::search::{Goal, Reached, fingerprint};
use super::source::{ClusterChoice, Source, SourceOptions, age, seconds, warn};
use crate::cli::print;

/// The flags of `backup restore`.
#[derive(clap::Args)]
pub struct Options {
    /// Restore the store as it was right after the write that made this revision
    #[arg(long, value_name = "N", group = "goal")]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// Restore the store as it was at this time, such as 2027-01-15T08:00:00Z, or 10m for that long
    /// ago. A time that the backups do not reach is refused
    #[arg(long, value_name = "TIME", group = "goal", value_parser = super::parse_time)]
    to_time: Option<u64>,
    /// Restore exactly the same state as on another member. Give the value that its restore has
    /// printed
    #[arg(long, value_name = "POINT", group = "goal")]
    to_point: Option<Point>,
    /// Begin exactly this far above the newest revision in the backups; 0 keeps the revision and
    /// the history [default: above all that clients have seen]
    #[arg(long, value_name = "N", conflicts_with = "to_point")]
    #[arg(value_parser = clap::value_parser!(i64).range(0..=FENCE_REVISIONS_MAX))]
    bump_revision: Option<i64>,
    #[command(flatten)]
    cluster: ClusterChoice,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    target: RestoreTarget,
    #[command(flatten)]
    source: SourceOptions,
}

/// All that decides the result of a restore, as `--to-point` takes it. While a runner is at work,
/// both the newest state and the newest revision move, but all members of the new cluster must be
/// restored with the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Point {
    index: u64,
    hash: u64,
    revision: NewRevision,
}

/// Runs the command.
///
/// # Errors
/// The state cannot be restored, or the directory cannot be written. Nothing is left behind.
pub fn run(options: &Options) -> Result<(), String> {
    let (archive, identities) = (options.source.archive()?, options.decryption.identities()?);
    let directory = options.target.begin()?;
    let source = Source::open(archive)?;
    let goal = match (options.to_revision, options.to_time, options.to_point) {
        (Some(revision), ..) => Goal::Revision(revision),
        (_, Some(time_ns), _) => Goal::Time(time_ns),
        (.., Some(Point { index, hash, .. })) => Goal::Entry { index, hash },
        _ => Goal::Newest,
    };
    let (chains, Reached { mut state, route, time_ns }) =
        state_to_restore(&source, &identities, options.cluster, goal)?;
    let last = &chains.objects()[route[route.len() - 1]];
    if matches!(goal, Goal::Revision(_)) && last.is_full() {
        warn(&format!(
            "only a full backup holds this revision; leases and users are as they were at {}",
            seconds(last.end.time_ns)
        ));
    }
    clear_alarms(&mut state);

    // Clients may have seen the revisions of any cluster at this location.
    let objects = source.catalog.chains().flat_map(Chains::objects);
    let newest = Revision(objects.map(|object| object.end.revision).max().unwrap_or(0));
    let point = options.to_point.unwrap_or_else(|| Point {
        index: state.applied().0,
        hash: fingerprint(&state),
        revision: NewRevision::of(options.bump_revision, newest),
    });
    let (revision, hash) = (state.mvcc.revision(), state.mvcc.hash_now().hash);
    let restored = directory.finish_at(state, point.revision)?;
    restored.warning.iter().for_each(|warning| warn(warning));

    let full = &chains.objects()[route[0]].end;
    print(format!(
        "Restored revision {revision} (hashkv {hash}) from the full backup of {} and {} log \
         segments.\nThis is the state of {}, {}.\n\n\
         {restored}\n\nRestore the other members of a cluster with --to-point {point}\n",
        seconds(full.time_ns),
        route.len() - 1,
        seconds(time_ns),
        age(time_ns),
    ))
}

/// An alarm is about a member of the old cluster, and would make the new one refuse writes. A
/// member that is still short of space raises `NOSPACE` again.
fn clear_alarms(state: &mut State) {
    let alarms = std::mem::take(&mut state.alarms);
    if alarms.no_space() {
        warn("the alarm NOSPACE was active, and is cleared; check --quota-backend-bytes");
    }
    if alarms.corrupt() {
        warn("the alarm CORRUPT was active, and is cleared; members had different data then");
    }
}

impl FromStr for Point {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Point, Self::Err> {
        let parse = || {
            let [index, hash, fence] = text.split(':').collect::<Vec<_>>().try_into().ok()?;
            let hash = u64::from_str_radix(hash, 16).ok()?;
            let revision = match fence.strip_prefix('a') {
                Some(known) => NewRevision::Above(Revision(known.parse().ok()?)),
                None if fence == "0" => NewRevision::Unchanged,
                None => NewRevision::Exactly(Revision(fence.parse().ok()?)),
            };
            Some(Point { index: index.parse().ok()?, hash, revision })
        };
        parse().ok_or("expected INDEX:HASH:REVISION, as `backup restore` prints it")
    }
}

impl fmt::Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{:016x}:", self.index, self.hash)?;
        match self.revision {
            NewRevision::Above(known) => write!(out, "a{known}"),
            NewRevision::Exactly(revision) => write!(out, "{revision}"),
            NewRevision::Unchanged => write!(out, "0"),
        }
    }
}
