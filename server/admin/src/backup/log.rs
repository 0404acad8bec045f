//! `backup log`: the changes of keys that the backups hold, with their revisions, times and users.
//!
//! An entry does not say what it has changed: a transaction may have failed, and a range or a lease
//! stands for many keys. So the log is replayed, as in a restore.

use std::fmt::Write;
use std::ops::ControlFlow;

use ringbolt_connect::quantity::time;
use ringbolt_engine::Revision;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::{EventRef, Kind};
use ringbolt_engine::state::{Command, Envelope};
use serde_json::json;

use super::archive::{Chains, Decryption, Link, Object, Order, ReadError, timestamp};
use super::choice::{last_ns, only_cluster, unreadable_newest};
use super::coverage::Coverage;
use super::list::{Status, stretches};
use super::replay::{Applied, Failure, Stop, events_after, replay};
use super::source::{ClusterChoice, Source, SourceOptions, age, seconds, warn};
use crate::cli::print_or_stop;
use crate::text::{key_text, printable};

/// The output is written in pieces of about this size.
const OUTPUT_BYTES: usize = 64 * 1024;

/// The flags of `backup log`.
#[derive(clap::Args)]
pub struct Options {
    /// Only the keys that begin with this; can be repeated
    #[arg(long, value_name = "PREFIX")]
    prefix: Vec<std::ffi::OsString>,
    /// Only the changes from this time on, such as 2027-01-15T08:00:00Z, or 30m for that long ago
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<u64>,
    /// Only the changes up to this time [default: the end of the backups]
    #[arg(long, value_name = "TIME", value_parser = time)]
    until: Option<u64>,
    /// Print each change as one line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterChoice,
    #[command(flatten)]
    decryption: Decryption,
    #[command(flatten)]
    source: SourceOptions,
}

/// Turns applied entries into lines.
struct Listing<'a> {
    options: &'a Options,
    /// The index and the time of the last entry that was seen. Successive replays can overlap, and
    /// an entry must be listed only once.
    seen: (u64, u64),
    /// The value of `seen` when the current replay began.
    seen_before: (u64, u64),
    text: String,
    first_revision: Option<Revision>,
    /// Set when nothing more can be printed.
    ended: Option<Result<(), String>>,
}

/// Runs the command.
///
/// # Errors
/// The store failed, a part of the log could not be read, or the backups do not reach all of the
/// times that were asked for. The changes that they do hold are listed first.
pub fn run(options: &Options) -> Result<(), String> {
    let (since, until) = (options.since.unwrap_or(0), options.until.unwrap_or(u64::MAX));
    if since > until {
        return Err("--since is after --until; swap them".into());
    }
    let identities = options.decryption.identities()?;
    let source = Source::open(options.source.archive()?)?;
    let chains = only_cluster(&source, options.cluster)?;
    let objects = chains.objects();
    warn_of_gaps(chains, options);
    let is_wanted = |it: &Object| {
        it.after.is_some_and(|start| start.time_ns <= until) && it.end.time_ns >= since
    };
    let mut wanted = Vec::from_iter(objects.iter().map(is_wanted));
    let mut usable = vec![true; objects.len()];
    let (seen, text) = ((0, 0), String::new());
    let mut listing =
        Listing { options, seen, seen_before: seen, text, first_revision: None, ended: None };
    while listing.ended.is_none()
        && let Some(first) =
            (0..objects.len()).filter(|at| wanted[*at]).min_by_key(|at| chains.order(*at))
    {
        let Some(route) = route_from(chains, first, &wanted, &usable) else {
            wanted[first] = false;
            continue;
        };
        let steps = Vec::from_iter(route.iter().map(|number| &objects[*number]));
        listing.seen_before = listing.seen;
        let replayed = replay(
            &source,
            &identities,
            &steps,
            Stop::End,
            &mut |applied| listing.add(applied),
            true,
        );
        listing.flush();
        match replayed {
            Ok(_) => {
                let (start, end) = (chains.order(first), chains.order(route[route.len() - 1]));
                let is_inside =
                    |it: Order| (start.index..=end.index).contains(&it.index) && it <= end;
                (0..objects.len())
                    .filter(|at| is_inside(chains.order(*at)))
                    .chain(route)
                    .for_each(|at| wanted[at] = false);
            }
            Err(Failure { error: ReadError::Fatal(text), .. }) => return Err(text),
            Err(Failure { step, error: ReadError::Key(text), .. }) => {
                return Err(format!("{} {text}", steps[step].name));
            }
            Err(Failure { step, error, .. }) => {
                let cause = if let ReadError::Object(text) = error {
                    text
                } else {
                    "was deleted meanwhile".into()
                };
                warn(&format!(
                    "{} {cause}; the changes that depend on it may be missing",
                    steps[step].name
                ));
                usable[route[step]] = false;
            }
        }
    }
    listing.finish(chains, usable.iter().all(|it| *it))?;
    check_newest(&source, options)
}

/// Checks that a list without `--until` has reached the newest backup.
fn check_newest(source: &Source, options: &Options) -> Result<(), String> {
    match unreadable_newest(source, options.cluster) {
        Some(cause) if options.until.is_none() => {
            Err(format!("the newest changes are missing from this list, because {cause}"))
        }
        _ => Ok(()),
    }
}

/// Chooses the objects to replay: a full backup, from before the segment `first` if possible so
/// that none of its entries is skipped, the log through `first`, and then the `wanted` segments
/// that continue it.
fn route_from(
    chains: &Chains,
    first: usize,
    wanted: &[bool],
    usable: &[bool],
) -> Option<Vec<usize>> {
    let objects = chains.objects();
    let skips_entries = |previous: usize| {
        objects[previous].is_full()
            && Link::of(&objects[previous].end, &objects[first]) != Some(Link::Exact)
    };
    let whole = chains.routes(|previous, number| {
        usable[number] && (number != first || !previous.is_some_and(skips_entries))
    });
    let mut route =
        whole.to(first).or_else(|| chains.routes(|_, number| usable[number]).to(first))?;
    let mut next = vec![None; objects.len()];
    for number in (0..objects.len()).filter(|number| wanted[*number] && usable[*number]) {
        for (previous, _) in chains.predecessors(number).filter(|(_, link)| *link != Link::Doubtful)
        {
            next[previous].get_or_insert(number);
        }
    }
    while let Some(number) = next[route[route.len() - 1]].take() {
        route.push(number);
    }
    Some(route)
}

/// Names the times that were asked for, but that no log covers.
fn warn_of_gaps(chains: &Chains, options: &Options) {
    let (since, until) = (options.since.unwrap_or(0), options.until.unwrap_or(u64::MAX));
    for it in stretches(chains).iter().filter(|it| it.status != Status::Restorable) {
        if it.first.time_ns <= until && it.last.time_ns >= since {
            let (from, to) = (seconds(it.first.time_ns), seconds(it.last.time_ns));
            warn(&format!("the changes from {from} to {to} cannot be listed; see `backup list`"));
        }
    }
}

/// Checks that the backups cover the period that was asked for. Without `--until`, the period ends
/// with the backups. Without `--since`, earlier gaps are accepted, because pruning leaves them.
pub(super) fn check_times(chains: &Chains, options: &Options) -> Result<(), String> {
    let Some(first_ns) = options.since.or(options.until) else {
        return match stretches(chains).iter().any(|it| it.status == Status::Unrooted) {
            true => Err("a part of the log cannot be replayed; run `backup verify --all`".into()),
            false => Ok(()),
        };
    };
    let last_ns = options.until.unwrap_or(last_ns(chains).max(first_ns));
    Coverage::of(chains).require(first_ns..=last_ns).map_err(|unreached| {
        format!(
            "changes may be missing from this list: {unreached}. `backup list` shows the times \
             that --since and --until can cover"
        )
    })
}

impl Listing<'_> {
    fn add(
        &mut self,
        Applied { state, revision_before, envelope, command }: Applied<'_>,
    ) -> ControlFlow<()> {
        let Some(Envelope { time_ns, principal, .. }) = envelope else {
            return ControlFlow::Continue(());
        };
        let (index, Options { since, until, prefix, .. }) = (state.applied().0, self.options);
        if index <= self.seen_before.0 && *time_ns <= self.seen_before.1 {
            return ControlFlow::Continue(());
        }
        self.seen = (index, self.seen.1.max(*time_ns));
        if since.is_none_or(|since| since <= *time_ns)
            && until.is_none_or(|until| *time_ns <= until)
        {
            let is_chosen = |key: &[u8]| {
                prefix.is_empty() || prefix.iter().any(|it| key.starts_with(it.as_encoded_bytes()))
            };
            for event in
                events_after(&state.mvcc, revision_before).filter(|event| is_chosen(event.key))
            {
                self.add_line(&event, *time_ns, principal, operation(&event, command, principal));
            }
        }
        if self.ended.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn add_line(
        &mut self,
        event: &EventRef<'_>,
        time_ns: u64,
        principal: &Principal,
        operation: &str,
    ) {
        let (revision, key, time) =
            (event.main.0, key_text(event.key), format!("{:.3}", timestamp(time_ns)));
        let (user, is_first) =
            (principal.name().map(|name| &**name), self.first_revision.is_none());
        self.first_revision.get_or_insert(event.main);
        let _infallible = if self.options.json {
            let change = json!({
                "revision": revision,
                "time": time,
                "user": user,
                "operation": operation,
                "key": key,
            });
            writeln!(self.text, "{change}")
        } else {
            let mut line = |cells: [&str; 5]| {
                let [revision, time, user, operation, key] = cells;
                writeln!(self.text, "{revision:<12}  {time:<24}  {user:<12}  {operation:<9}  {key}")
            };
            let header = if is_first {
                line(["REVISION", "TIME", "USER", "OPERATION", "KEY"])
            } else {
                Ok(())
            };
            header.and(line([
                &revision.to_string(),
                &time,
                &printable(user.unwrap_or("-")),
                operation,
                &key,
            ]))
        };
        if self.text.len() >= OUTPUT_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let text = std::mem::take(&mut self.text);
        if self.ended.is_none() {
            self.ended = print_or_stop(text).map(ControlFlow::break_value).transpose();
        }
    }

    fn finish(self, chains: &Chains, is_intact: bool) -> Result<(), String> {
        if let Some(ended) = self.ended {
            return ended;
        }
        match self.first_revision {
            None => eprintln!("No change in the log matches."),
            Some(Revision(first)) => eprintln!(
                "For the state before a change, restore to its revision less one. Before the \
                 first one here: backup restore --to-revision {}",
                first - 1
            ),
        }
        if !is_intact {
            return Err("some backups could not be read; run `backup verify`".into());
        }
        check_times(chains, self.options)?;
        if let (None, Some(end)) = (self.options.until, Coverage::of(chains).end()) {
            let (time, age) = (seconds(end.time_ns), age(end.time_ns));
            eprintln!("The backups end at {time}, {age}. Any later change is not listed.");
        }
        Ok(())
    }
}

fn operation(event: &EventRef<'_>, command: &Command, principal: &Principal) -> &'static str {
    match (event.kind, command, principal) {
        (Kind::Put, ..) if event.is_creation() => "create",
        (Kind::Put, ..) => "update",
        (Kind::Delete, Command::LeaseRevoke(_), Principal::Server) => "expire",
        (Kind::Delete, Command::LeaseRevoke(_), _) => "revoke",
        (Kind::Delete, ..) => "delete",
    }
}
