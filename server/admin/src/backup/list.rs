//! `backup list`: the full backups, the stretches of history that can be restored, and the last
//! state before each reset. It reads no object, so it shows what the names promise; `backup verify`
//! checks that.

use std::collections::BTreeMap;

use ringbolt_connect::quantity::size_text;
use ringbolt_proto::ringboltpb::Position;
use serde_json::{Value, json};

use super::archive::{Cause, Chains, Link, Object, Order, Resets, is_same_state, timestamp};
use super::source::{ClusterChoice, Source, SourceOptions, keys_text, seconds, table};
use crate::cli::print;

/// The flags of `backup list`.
#[derive(clap::Args)]
pub struct Options {
    /// Print JSON in place of the tables
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterChoice,
    #[command(flatten)]
    source: SourceOptions,
}

/// A stretch of one cluster's history.
#[derive(Clone, Copy, Debug)]
pub struct Stretch {
    /// Whether the backups can restore this stretch of history.
    pub status: Status,
    /// The start of the stretch of history. Only cluster, index, revision and time are set.
    pub first: Position,
    /// The end of the stretch of history. Only cluster, index, revision and time are set.
    pub last: Position,
    segments: usize,
    log_bytes: u64,
}

/// What the backups hold of a stretch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Every revision and time in the stretch can be restored.
    Restorable,
    /// The backups hold the log of the stretch, but not the state before the stretch.
    Unrooted,
    /// The backups hold nothing of the stretch.
    Gap,
}

/// The last state with keys before a reset.
struct Kept {
    end: Position,
    cause: Cause,
    restore_flag: String,
}

/// Runs the command.
///
/// # Errors
/// The store failed, or has no backups of the chosen cluster.
pub fn run(options: &Options) -> Result<(), String> {
    let source = Source::open(options.source.archive()?)?;
    let is_empty = source.catalog.chains().next().is_none();
    let chosen = if is_empty { Vec::new() } else { source.chosen(options.cluster)? };
    let fulls: Vec<&Object> = chosen.iter().copied().flat_map(fulls).collect();
    let kept: Vec<Kept> = chosen.iter().copied().flat_map(kept).collect();
    let stretches: Vec<Stretch> = chosen.into_iter().flat_map(stretches).collect();
    match options.json {
        true => print(format!("{:#}\n", as_json(&fulls, &stretches, &kept))),
        false if is_empty => print(format!("{} has no backups.\n", source.archive)),
        false => print(as_tables(&fulls, &stretches) + &kept_table(&kept)),
    }
}

/// The full backups, oldest first.
fn fulls(chains: &Chains) -> Vec<&Object> {
    let mut fulls = Vec::from_iter(chains.objects().iter().enumerate().filter(|it| it.1.is_full()));
    fulls.sort_by_key(|(number, _)| chains.order(*number));
    fulls.into_iter().map(|(_, full)| full).collect()
}

fn kept(chains: &Chains) -> Vec<Kept> {
    let resets = Resets::of(chains);
    let kept = resets.states().iter().map(|state| Kept {
        end: chains.objects()[state.number].end,
        cause: state.cause,
        restore_flag: resets.restore_flag(state.number),
    });
    kept.collect()
}

/// Divides a cluster's history into stretches, oldest first.
#[must_use]
pub fn stretches(chains: &Chains) -> Vec<Stretch> {
    let routes = chains.routes(|_, _| true);
    let groups = groups(chains, |number| routes.is_certain(number));
    let mut by_group = BTreeMap::new();
    for (number, object) in chains.objects().iter().enumerate() {
        let (status, first) = match object.after {
            Some(start) if !routes.is_certain(number) => {
                let (index, revision, time_ns) = (start.index, start.revision, start.time_ns);
                (Status::Unrooted, Position { index, revision, time_ns, ..object.end })
            }
            _ => (Status::Restorable, object.end),
        };
        let new = Stretch { status, first, last: object.end, segments: 0, log_bytes: 0 };
        let order = chains.order(number);
        let (stretch, _, until) = by_group.entry(groups[number]).or_insert((new, order, order));
        (stretch.last, *until) = (object.end, order);
        if !object.is_full() {
            stretch.segments += 1;
            stretch.log_bytes += object.bytes;
        }
    }
    let mut found = Vec::from_iter(by_group.into_values());
    found.sort_by_key(|(_, from, _)| *from);
    let (mut all, mut reached) = (Vec::new(), None::<(Position, Order)>);
    for (stretch, _, until) in found {
        // A gap ends just before the next stretch. If that stretch is log without a full backup,
        // its starting revision cannot be restored either, and so belongs to the gap.
        let (next, is_rooted) = (stretch.first, stretch.status == Status::Restorable);
        let last = Position { revision: next.revision - i64::from(is_rooted), ..next };
        if let Some((end, _)) =
            reached.filter(|(end, _)| end.index < next.index && end.revision < last.revision)
        {
            let first = Position { revision: end.revision + 1, ..end };
            all.push(Stretch { status: Status::Gap, first, last, segments: 0, log_bytes: 0 });
        }
        reached = reached.filter(|(_, order)| *order > until).or(Some((stretch.last, until)));
        all.push(stretch);
    }
    all
}

/// For each object, the lowest number among those that it is connected to, by links or by ending in
/// the same state. Objects with and without a route stay apart.
fn groups(chains: &Chains, has_route: impl Fn(usize) -> bool) -> Vec<usize> {
    fn root(parents: &mut [usize], mut number: usize) -> usize {
        while parents[number] != number {
            parents[number] = parents[parents[number]];
            number = parents[number];
        }
        number
    }
    let objects = chains.objects();
    let mut parents: Vec<usize> = (0..objects.len()).collect();
    for (number, object) in objects.iter().enumerate() {
        let links = chains.predecessors(number).filter(|(_, link)| *link != Link::Doubtful);
        let at_index =
            (0..number).rev().take_while(|at| objects[*at].end.index == object.end.index);
        let twins = at_index.filter(|at| is_same_state(&objects[*at].end, &object.end));
        for other in links.map(|(previous, _)| previous).chain(twins) {
            if has_route(other) == has_route(number) {
                let (a, b) = (root(&mut parents, other), root(&mut parents, number));
                parents[a.max(b)] = a.min(b);
            }
        }
    }
    (0..objects.len()).map(|number| root(&mut parents, number)).collect()
}

fn as_tables(fulls: &[&Object], stretches: &[Stretch]) -> String {
    let mut upper =
        table(&["cluster", "full backup", "revision", "size", "encrypted", "keys", "history"]);
    for full in fulls {
        upper.add_row([
            format!("{:x}", full.end.cluster_id),
            seconds(full.end.time_ns),
            full.end.revision.to_string(),
            size_text(full.bytes),
            if full.is_encrypted() { "yes" } else { "no" }.to_owned(),
            keys_text(&full.end),
            history_id(&full.end).unwrap_or_else(|| "-".into()),
        ]);
    }
    let mut lower = table(&["cluster", "from", "until", "revisions", "log", "restorable"]);
    for Stretch { status, first, last, segments, log_bytes } in stretches {
        let status = match status {
            Status::Restorable => "yes",
            Status::Unrooted => "no: its start is missing",
            Status::Gap => "no: a gap",
        };
        lower.add_row([
            format!("{:x}", first.cluster_id),
            seconds(first.time_ns),
            seconds(last.time_ns),
            format!("{} to {}", first.revision, last.revision),
            match segments {
                0 => "-".to_owned(),
                _ => format!("{segments} segments, {}", size_text(*log_bytes)),
            },
            status.to_owned(),
        ]);
    }
    format!("{}\n\n{}\n", upper.trim_fmt(), lower.trim_fmt())
}

fn kept_table(kept: &[Kept]) -> String {
    let header = ["cluster", "last state before a", "time", "revision", "keys", "restore with"];
    let mut rows = table(&header);
    for Kept { end, cause, restore_flag } in kept {
        rows.add_row([
            format!("{:x}", end.cluster_id),
            cause.text().to_owned(),
            seconds(end.time_ns),
            end.revision.to_string(),
            keys_text(end),
            restore_flag.clone(),
        ]);
    }
    if kept.is_empty() { String::new() } else { format!("\n{}\n", rows.trim_fmt()) }
}

fn history_id(position: &Position) -> Option<String> {
    (position.history_id != 0).then(|| format!("{:x}", position.history_id))
}

fn as_json(fulls: &[&Object], stretches: &[Stretch], kept: &[Kept]) -> Value {
    let fulls = fulls.iter().map(|full| {
        json!({
            "name": full.name,
            "cluster_id": format!("{:x}", full.end.cluster_id),
            "revision": full.end.revision,
            "index": full.end.index,
            "time": timestamp(full.end.time_ns).to_string(),
            "bytes": full.bytes,
            "encrypted": full.is_encrypted(),
            "keys": full.end.keys,
            "history_id": history_id(&full.end),
        })
    });
    let ranges = stretches.iter().map(|Stretch { status, first, last, segments, log_bytes }| {
        json!({
            "cluster_id": format!("{:x}", first.cluster_id),
            "first_revision": first.revision,
            "last_revision": last.revision,
            "first_time": timestamp(first.time_ns).to_string(),
            "last_time": timestamp(last.time_ns).to_string(),
            "segments": segments,
            "log_bytes": log_bytes,
            "restorable": *status == Status::Restorable,
        })
    });
    let resets = kept.iter().map(|Kept { end, cause, restore_flag }| {
        json!({
            "cluster_id": format!("{:x}", end.cluster_id),
            "cause": cause.text(),
            "history_id": history_id(end),
            "last_revision": end.revision,
            "last_time": timestamp(end.time_ns).to_string(),
            "keys": end.keys,
            "restore_with": restore_flag,
        })
    });
    json!({
        "fulls": fulls.collect::<Value>(),
        "ranges": ranges.collect::<Value>(),
        "resets": resets.collect::<Value>(),
    })
}
