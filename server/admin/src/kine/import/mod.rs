//! `import kine`: makes a data directory from kine's table.
//!
//! It scans the table twice in one transaction: without values, to find the revision from which
//! the history is complete, and then with them.

mod history;

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

use bytes::Bytes;
use ringbolt_engine::limits::LEASE_TTL_S_MAX;
use ringbolt_engine::mvcc::{Builder, Change, Mvcc};
use ringbolt_engine::state::{ForeignState, State};
use ringbolt_engine::{LeaseId, Revision};
use ringbolt_server::cli::progress;
use ringbolt_server::cli::restore_target::RestoreTarget;

use super::database::{self, Access, Database, Fetch};
use super::endpoint::{Endpoint, TlsFlags};
use super::limits::{QUIET_POLL_INTERVAL, QUIET_TIME, SPINNER_INTERVAL};
use super::report::Report;
use super::row::{COMPACT_KEY, Row, shown};
use history::NewestRows;

/// The flags of `import kine`.
#[derive(clap::Args)]
pub struct Options {
    /// The database as kine's --endpoint or k3s's --datastore-endpoint names it, or the path of an
    /// SQLite file [env: KINE_ENDPOINT, K3S_DATASTORE_ENDPOINT]
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    #[command(flatten)]
    target: RestoreTarget,
    #[command(flatten)]
    tls: TlsFlags,
}

/// What the first scan finds.
#[derive(Default)]
struct Survey {
    folds_names: bool,
    rows: u64,
    /// Rows that change no key.
    unused_rows: u64,
    last_id: i64,
    /// kine's compacted revision, and whether the row with that id is still there.
    compacted: i64,
    has_compacted_row: bool,
    /// The rows above `compacted` that contradict the earlier rows: their number, and the last
    /// one's id and name.
    inconsistent_rows: u64,
    last_inconsistent: Option<(i64, Bytes)>,
    /// The key names that a later row has spelled differently, which MySQL treats as the same key,
    /// each with the id of that row.
    former_names: HashMap<Bytes, i64>,
    key_at_first_revision: Option<Bytes>,
    ttls_s: BTreeSet<i64>,
}

/// Imports the table, and prints the report.
///
/// # Errors
/// The database cannot be read or is in use, or the directory cannot be made. None is left then.
pub fn run(options: Options) -> Result<(), String> {
    let endpoint = Endpoint::resolve("--from", options.from.as_deref(), &options.tls)?;
    let restore = options.target.begin()?;
    let (state, report) = read(&endpoint).map_err(|error| format!("{endpoint}: {error}"))?;
    let restored = restore.finish(state)?;
    crate::cli::print(format!("{}\n\n{restored}\n{}", report.table(), report.notes()))
}

/// Reads the table of a kine that has stopped.
pub(super) fn read(endpoint: &Endpoint) -> Result<(State, Report), String> {
    let mut database = database::open(endpoint, Access::Read)?;
    let bar = progress::count("checking the database", None);
    bar.enable_steady_tick(SPINNER_INTERVAL);
    database.begin_read()?;
    bar.finish_and_clear();
    let survey = survey(&mut *database)?;
    let mvcc = build(&mut *database, &survey)?;
    database.end_read()?;
    let sessions = require_stopped(&mut *database, survey.last_id)?;

    // Create a lease for each TTL, with the TTL as its id: kine grants such ids, and a running
    // apiserver goes on using them. TTLs that occur only in old rows count too, because the last
    // key with that lease may have been deleted.
    let leases = survey.ttls_s.iter().map(|&ttl_s| (LeaseId(ttl_s), ttl_s.min(LEASE_TTL_S_MAX)));
    let foreign = ForeignState { mvcc, leases: leases.collect(), ..ForeignState::default() };
    let (state, warnings) = foreign.into_state()?;
    let mut report = survey.report(endpoint);
    report.notes.extend(warnings.into_iter().chain(database.warning()));
    if sessions > 0 {
        report.notes.push(format!(
            "the database has other sessions ({sessions}), which wrote nothing to the table. If \
             one is a kine, stop it: what it writes from now on is not in this import"
        ));
    }
    Ok((state, report))
}

fn survey(database: &mut dyn Database) -> Result<Survey, String> {
    let compacted = format!("SELECT MAX(prev_revision) FROM kine WHERE name = '{COMPACT_KEY}'");
    let mut survey = Survey {
        compacted: database.number(&compacted)?.max(0),
        folds_names: database.folds_names()?,
        ..Survey::default()
    };
    let mut history = NewestRows::new(survey.folds_names);
    let bar = progress::count("checking the rows", None);
    database.scan(Fetch::Metadata, &mut |row| {
        bar.inc(1);
        survey.add(&row, &mut history)
    })?;
    if survey.rows == 0 {
        return Err("the table kine is empty; give the URL that kine or k3s runs with".into());
    }
    survey.key_at_first_revision = history.key_at_first_revision().cloned();
    Ok(survey)
}

fn build(database: &mut dyn Database, survey: &Survey) -> Result<Mvcc, String> {
    let invalid =
        |error| format!("the table cannot be imported: {error}; repair or delete that row");
    let (revision, compacted) = survey.revisions();
    let mut builder = Builder::new(revision, compacted).map_err(invalid)?;
    let (mut history, mut first) = (NewestRows::new(survey.folds_names), None);
    let bar = progress::count("reading the rows", Some(survey.rows));
    database.scan(Fetch::Values, &mut |row| {
        bar.inc(1);
        let is_replaced = survey.former_names.get(&row.name).is_some_and(|&by| row.id < by);
        match history.next(&row).change {
            Some(change) if change.main == Revision::FIRST => first = Some(row.clone()),
            Some(change) if !is_replaced => builder.push(change).map_err(invalid)?,
            _ => {}
        }
        Ok(())
    })?;
    if let Some(row) = first.filter(|_| survey.key_at_first_revision.is_some()) {
        let change = NewestRows::new(false).next(&row).change.expect("the row is a put");
        builder.push(Change { main: revision, ..change }).map_err(invalid)?;
    }
    Ok(builder.finish())
}

/// Fails if the table has grown beyond `last_id`. While the database has other sessions, one of
/// which may be an idle kine, it watches for a while. Returns their number.
fn require_stopped(database: &mut dyn Database, last_id: i64) -> Result<i64, String> {
    let start = Instant::now();
    let bar = progress::count("watching for writes by other sessions", None);
    loop {
        let sessions = database.other_sessions();
        let now = database.last_id()?;
        if now != last_id {
            return Err(format!(
                "kine is still writing: its revision went from {last_id} to {now}, and those \
                 writes would be lost; stop every kine or k3s of this database, then run this again"
            ));
        }
        if sessions == 0 || start.elapsed() >= QUIET_TIME {
            return Ok(sessions);
        }
        bar.set_position(start.elapsed().as_secs());
        std::thread::sleep(QUIET_POLL_INTERVAL);
    }
}

impl Survey {
    fn add(&mut self, row: &Row, history: &mut NewestRows) -> Result<(), String> {
        if row.id <= self.last_id {
            return Err(format!("the id {} is repeated or below 1; delete that row", row.id));
        }
        (self.rows, self.last_id) = (self.rows + 1, row.id);
        self.has_compacted_row |= row.id == self.compacted;
        let meaning = history.next(row);
        match meaning.change {
            None => self.unused_rows += 1,
            Some(change) if change.key.is_empty() => {
                return Err(format!(
                    "row {} has no name, which no key can have; delete it",
                    row.id
                ));
            }
            Some(change) => self.ttls_s.extend(Some(change.lease.0).filter(|&ttl_s| ttl_s > 0)),
        }
        if !meaning.follows && row.id > self.compacted {
            self.inconsistent_rows += 1;
            self.last_inconsistent = Some((row.id, row.name.clone()));
        }
        self.former_names.extend(meaning.former_name.map(|name| (name, row.id)));
        Ok(())
    }

    /// Whether kine has removed a tombstone at its compacted revision. A watch may start at that
    /// revision here, though not in kine, and would miss the delete (KI2).
    fn lacks_compacted_row(&self) -> bool {
        self.compacted > Revision::FIRST.0 && !self.has_compacted_row
    }

    /// The store's revision and its compacted revision.
    fn revisions(&self) -> (Revision, Revision) {
        let complete_from = self.compacted.saturating_add(self.lacks_compacted_row().into());
        let compacted = complete_from.max(self.last_inconsistent.as_ref().map_or(0, |it| it.0));
        // Compaction may have removed the newest rows, but the revision must not fall (KI1).
        let revision = Revision(self.last_id.max(compacted));
        if self.key_at_first_revision.is_some() {
            let rewritten = Revision(revision.0.saturating_add(1));
            return (rewritten, rewritten);
        }
        (revision, if compacted > 0 { Revision(compacted) } else { Revision::NEVER })
    }

    fn report(&self, endpoint: &Endpoint) -> Report {
        let mut report = Report::default();
        report.figure("source", endpoint);
        report.figure("rows", format!("{} ({} change no key)", self.rows, self.unused_rows));
        report.figure("kine's revision", self.last_id);
        report.figure("kine's compaction", self.compacted);
        let notes = &mut report.notes;
        if let Some((id, name)) = &self.last_inconsistent {
            notes.push(format!(
                "rows that do not follow from earlier ones: {}; the last is {id}, of {}. Every key \
                 has its newest value, but history starts at {id}, and older watchers list again",
                self.inconsistent_rows,
                shown(name)
            ));
        } else if self.lacks_compacted_row() {
            let id = self.compacted;
            notes.push(format!("kine has removed its row {id}, so history starts after it"));
        }
        if let Some(name) = &self.key_at_first_revision {
            notes.push(format!(
                "{} had the revision 1, which no key can have here. It is rewritten at revision \
                 {}, where history starts",
                shown(name),
                self.revisions().0
            ));
        }
        if !self.ttls_s.is_empty() {
            let note = "keys with the same TTL share a lease, whose id is that TTL. It counts from \
                        the server's start, as it would after a restart of kine";
            notes.push(note.into());
        }
        if self.ttls_s.last().is_some_and(|&ttl_s| ttl_s > LEASE_TTL_S_MAX) {
            notes.push(format!("TTLs above {LEASE_TTL_S_MAX} s are lowered to that maximum"));
        }
        report
    }
}
