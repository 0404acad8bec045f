//! `export kine`: fills kine's table from the directory of a stopped member, or from a snapshot.

mod plan;

use std::path::{Path, PathBuf};

use ringbolt_engine::state::State;
use ringbolt_server::cli::{progress, snapshot};
use ringbolt_server::disk::data_dir::offline;

use super::database::{self, Access, Database, Fetch};
use super::endpoint::{Endpoint, TlsFlags};
use super::limits::TTL_S_MAX;
use super::report::Report;
use plan::Plan;

/// The flags of `export kine`.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct Options {
    /// The database as kine's --endpoint or k3s's --datastore-endpoint names it, or the path of an
    /// SQLite file. It is created if it is missing [env: KINE_ENDPOINT, K3S_DATASTORE_ENDPOINT]
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// The data directory of a stopped member
    #[arg(long, value_name = "DIR", group = "source")]
    data_dir: Option<PathBuf>,
    /// The server's --wal-dir, if the WAL has moved since the server last ran
    #[arg(long, value_name = "DIR", conflicts_with = "snapshot")]
    wal_dir: Option<PathBuf>,
    /// A file from `etcdctl snapshot save`, of Ringbolt or of etcd. A compressed one is unpacked in
    /// $TMPDIR
    #[arg(long, value_name = "FILE", group = "source")]
    snapshot: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsFlags,
}

/// Exports the store, and prints the report.
///
/// # Errors
/// The store cannot be read, or the table has rows or cannot be written. It gets no row then.
pub fn run(options: Options) -> Result<(), String> {
    let endpoint = Endpoint::resolve("--to", options.to.as_deref(), &options.tls)?;
    if let Endpoint::Sqlite(path) = &endpoint {
        offline::check_output(options.data_dir.as_deref(), path)?;
    }
    let (state, notes) = match (&options.data_dir, &options.snapshot) {
        (Some(directory), _) => read_directory(directory, options.wal_dir.as_deref())?,
        (None, Some(file)) => read_snapshot(file)?,
        (None, None) => return Err("give --data-dir or --snapshot".into()),
    };
    let mut report = write(&state, &endpoint).map_err(|error| format!("{endpoint}: {error}"))?;
    report.notes.extend(notes);
    crate::cli::print(format!("{}\n{}", report.table(), report.notes()))
}

fn read_directory(
    directory: &Path,
    wal_dir: Option<&Path>,
) -> Result<(State, Vec<String>), String> {
    let store = offline::read_store(directory, wal_dir)?;
    let is_undecided = store.entries.iter().any(|it| !it.data.is_empty());
    if is_undecided || store.may_have_lost {
        return Err(format!(
            "{}: the member stopped before it knew which of its last writes count; start it with \
             its cluster, stop the clients and then the member, and run this again",
            directory.display()
        ));
    }
    let note = "the member was one of a cluster. Writes that the others took without it are not in \
                this export, so the clients must have stopped before it did";
    let notes = Vec::from_iter((store.state.members.len() > 1).then(|| note.to_owned()));
    Ok((store.state, notes))
}

fn read_snapshot(file: &Path) -> Result<(State, Vec<String>), String> {
    let (state, mut notes) = snapshot::load(file, &std::env::temp_dir())?;
    let note = "writes after the snapshot are not in this export. If there were any, kine gives \
                out their revisions again, so restart every apiserver";
    notes.push(note.into());
    Ok((state, notes))
}

/// Writes the rows in one transaction, which it commits once they have been read back.
pub(super) fn write(state: &State, endpoint: &Endpoint) -> Result<Report, String> {
    let plan = Plan::new(state, endpoint)?;
    let rows = plan.rows_count;
    let mut database = database::open(endpoint, Access::Write)?;
    database.begin_write()?;
    let bar = progress::count("writing the rows", Some(rows));
    database.insert(&mut bar.wrap_iter(plan.rows()))?;
    drop(bar);
    compare(&mut *database, &plan, rows)?;
    database.commit(plan.last_id)?;

    let mut report = Report::default();
    report.figure("target", endpoint);
    report.figure("rows", rows);
    report.figure("revision", plan.last_id);
    report.figure("compacted revision", plan.start);
    report.figure("keys", state.mvcc.keys_count());
    report.figure("keys with a TTL", state.leases.attached_count());
    report.notes.extend(history_note(state, &plan));
    report.notes.extend(lease_notes(state));
    report.notes.extend(other_notes(state));
    Ok(report)
}

fn compare(database: &mut dyn Database, plan: &Plan<'_>, rows: u64) -> Result<(), String> {
    let differs = |id| {
        format!(
            "row {id} reads back differently, so nothing is committed; stop whatever else writes \
             to the table, or drop a table kine that has other column types"
        )
    };
    let (mut expected, bar) = (plan.rows(), progress::count("reading them back", Some(rows)));
    database.scan(Fetch::Everything, &mut |row| {
        bar.inc(1);
        if expected.next().as_ref() == Some(&row) { Ok(()) } else { Err(differs(row.id)) }
    })?;
    expected.next().map_or(Ok(()), |row| Err(differs(row.id)))
}

fn history_note(state: &State, plan: &Plan<'_>) -> Option<String> {
    let (revision, Plan { start, renumbered, .. }) = (state.mvcc.revision(), plan);
    if *renumbered > 0 {
        return Some(format!(
            "kine has one write per revision. Keys that shared theirs with another key \
             ({renumbered}) have the new revisions {} to {start}. No history is exported, and \
             every watcher lists again",
            revision.next()
        ));
    }
    (start.0 > state.mvcc.compacted().0.max(0)).then(|| {
        format!(
            "history is exported only after revision {start}: up to there it has several writes in \
             one revision, or keys that this database cannot hold. Older watchers list again"
        )
    })
}

fn lease_notes(state: &State) -> Vec<String> {
    let mut notes = Vec::new();
    if state.leases.attached_count() > 0 {
        let note = "kine has no leases. A key gets the full TTL of its lease, which counts from \
                    kine's start and cannot be kept alive";
        notes.push(note.into());
    }
    let leases = || state.leases.iter();
    if leases().any(|(_, lease)| lease.ttl_s() > TTL_S_MAX && !lease.keys().is_empty()) {
        notes.push(format!("keys with a TTL above {TTL_S_MAX} s have none in kine"));
    }
    if leases().any(|(id, lease)| id.0 != lease.ttl_s()) {
        let note = "an apiserver reuses a lease id for up to 60 s, and kine would take it for a \
                    TTL. Restart the apiserver, or start kine no sooner than 60 s after the store \
                    was stopped";
        notes.push(note.into());
    }
    notes
}

fn other_notes(state: &State) -> Vec<String> {
    let mut notes = Vec::new();
    let (users, roles) = (state.auth.user_names().count(), state.auth.role_names().count());
    if users + roles > 0 {
        notes.push(format!(
            "users ({users}) and roles ({roles}) are not exported. kine has none: any client that \
             reaches it can read and write all keys"
        ));
    }
    if state.alarms.corrupt() {
        notes
            .push("the store has the alarm CORRUPT, so its members may hold different keys".into());
    }
    notes
}
