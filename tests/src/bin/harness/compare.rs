//! `compare`: runs the case files in `tests/suites/compare` against a real etcd and another server,
//! and reports every difference that a client can see.
//!
//! ```text
//!   cargo run -r -p tests -- compare --ours target/server/ringbolt
//!   cargo run -r -p tests -- compare --ours ETCD      etcd against itself
//! ```
//!
//! Exit codes: 0 no differences, 1 differences, 2 the comparison could not be run.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use clap::Parser;
use comfy_table::{ContentArrangement, Table};
use tests::compare::Outcome;
use tests::compare::runner::Runner;
use tests::compare::script::{self, Action, Step};
use tests::compare::server::{ARGS, Server};

/// Output longer than this is truncated in the table.
const SHOWN_CHARS_MAX: usize = 1200;
/// How many cases run in parallel. Each spends more than half of its time waiting.
const CASES_AT_ONCE: usize = 3;

#[derive(Debug, Parser)]
#[command(about = "Runs the same commands against a real etcd and another server")]
pub(crate) struct Options {
    /// Binary of the server to compare with etcd.
    #[arg(long)]
    ours: PathBuf,
    /// Its arguments, if etcd's flags do not fit; {data}, {tcp}, {unix} and {peer} are substituted.
    #[arg(long, default_value = ARGS)]
    ours_args: String,
    /// Directory that holds the real etcd and etcdctl.
    #[arg(long, default_value_os_t = peers())]
    peers: PathBuf,
    /// Path of an etcdctl 3.4; all cases are run a second time with it.
    #[arg(long)]
    etcdctl34: Option<PathBuf>,
    /// Case files to run; defaults to all files in `tests/suites/compare`.
    cases: Vec<PathBuf>,
    /// Also run the slow cases.
    #[arg(long)]
    long: bool,
    /// Print every step and its outcome.
    #[arg(long)]
    verbose: bool,
}

pub(crate) fn main(options: Options) -> ExitCode {
    match run(&options) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(1),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Runs all cases and returns the number of differences.
fn run(options: &Options) -> Result<usize, String> {
    let start = Instant::now();
    let mut clients = vec![options.peers.join("etcdctl")];
    clients.extend(options.etcdctl34.clone());
    let mut differences = 0;
    let read = |case: PathBuf| script::read(&case).map(|steps| (case, steps));
    let cases: Vec<_> = cases(options)?.into_iter().map(read).collect::<Result<_, _>>()?;
    for (index, client) in clients.iter().enumerate() {
        differences += compare_all(options, &cases, client, index > 0)?;
    }
    let steps_count = clients.len() * cases.iter().map(|(_, steps)| steps.len()).sum::<usize>();
    let seconds = start.elapsed().as_secs_f64();
    println!("{steps_count} steps, {differences} differences, {seconds:.1} s");
    Ok(differences)
}

fn cases(options: &Options) -> Result<Vec<PathBuf>, String> {
    if !options.cases.is_empty() {
        return Ok(options.cases.clone());
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/compare");
    let entries = std::fs::read_dir(&directory).map_err(|error| error.to_string())?;
    let mut cases: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    cases.retain(|path| {
        path.extension().is_some_and(|e| e == "txt") && (options.long || !is_long(path))
    });
    cases.sort();
    Ok(cases)
}

fn is_long(case: &Path) -> bool {
    case.file_name().is_some_and(|name| name.to_string_lossy().contains("long"))
}

/// Runs the cases with one etcdctl and returns the number of differences.
fn compare_all(
    options: &Options,
    cases: &[(PathBuf, Vec<Step>)],
    client: &Path,
    is_old: bool,
) -> Result<usize, String> {
    let next = AtomicUsize::new(0);
    let work = || -> Result<usize, String> {
        let taken = std::iter::from_fn(|| cases.get(next.fetch_add(1, Ordering::Relaxed)));
        taken.map(|(case, steps)| compare(options, case, steps, client, is_old)).sum()
    };
    // The slow cases depend on the server's speed, so nothing runs beside them.
    let at_once = if cases.iter().any(|(case, _)| is_long(case)) { 1 } else { CASES_AT_ONCE };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().expect("a case does not panic")).sum()
    })
}

/// Runs one case file on two fresh servers concurrently and prints the differences.
fn compare(
    options: &Options,
    case: &Path,
    steps: &[Step],
    client: &Path,
    is_old: bool,
) -> Result<usize, String> {
    let start = Instant::now();
    let name = case.file_stem().unwrap_or_default().to_string_lossy();
    let temporary = tempfile::TempDir::with_prefix("compare-").map_err(|it| it.to_string())?;
    let directory = temporary.path();
    let etcd = options.peers.join("etcd");
    let (theirs, ours) = std::thread::scope(|scope| {
        let theirs = scope.spawn(|| run_case("etcd", &etcd, ARGS, directory, client, steps));
        let ours = run_case("ours", &options.ours, &options.ours_args, directory, client, steps);
        (theirs.join().expect("the runner does not panic"), ours)
    });
    let (theirs, ours) = (theirs?, ours?);
    // Hold the lock, so that the report of this case is printed in one piece.
    let _stdout = std::io::stdout().lock();
    let mut table = Table::new();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["location", "step", "output", "etcd", "ours"]);
    let mut differences = 0;
    for ((step, theirs), ours) in steps.iter().zip(&theirs).zip(&ours) {
        if options.verbose {
            println!("{}:{} {}\n{theirs:#?}", name, step.line, step.text);
        }
        let rows = differing(theirs, ours);
        differences += usize::from(!rows.is_empty());
        for (what, theirs, ours) in rows {
            let location = format!("{name}:{}\n{}", step.line, step.section);
            table.add_row([
                location,
                step.text.clone(),
                what.to_owned(),
                truncate(theirs),
                truncate(ours),
            ]);
        }
    }
    if differences > 0 {
        println!("{table}");
    }
    let old = if is_old { " (etcdctl 3.4)" } else { "" };
    let executed =
        steps.iter().filter(|step| !matches!(step.action, Action::Pause(_) | Action::Over(_)));
    println!(
        "{name}{old}: {} steps, {differences} differences, {:.1} s",
        executed.count(),
        start.elapsed().as_secs_f64(),
    );
    Ok(differences)
}

fn run_case(
    name: &str,
    binary: &Path,
    args: &str,
    directory: &Path,
    client: &Path,
    steps: &[Step],
) -> Result<Vec<Outcome>, String> {
    let mut server = Server::start(name, binary, args, directory)?;
    // etcd sets its storage version a few seconds after startup. Wait only if a step prints it.
    let calls = ["endpoint status", "/Status", "maintenance/snapshot", "GET /version"];
    let shows = |step: &Step| calls.iter().any(|call| step.text.contains(call));
    let shows_version = steps.iter().any(shows);
    let outcomes = Runner::new(&mut server, client, shows_version)?.run(steps);
    // A step that cannot run against etcd would fail alike on both sides and hide a broken case.
    let has_run = |outcome: &Outcome| {
        !outcome.stderr.starts_with("not run") && !outcome.stderr.starts_with("only ")
    };
    match steps.iter().zip(&outcomes).find(|(_, outcome)| name == "etcd" && !has_run(outcome)) {
        Some((step, outcome)) => Err(format!("{}: {}", step.text, outcome.stderr)),
        None => Ok(outcomes),
    }
}

fn differing<'a>(theirs: &'a Outcome, ours: &'a Outcome) -> Vec<(&'static str, &'a str, &'a str)> {
    let all = [
        ("stdout", &theirs.stdout, &ours.stdout),
        ("stderr", &theirs.stderr, &ours.stderr),
        ("exit", &theirs.exit, &ours.exit),
    ];
    let differs = |(what, theirs, ours): (&'static str, &'a String, &'a String)| {
        (theirs != ours).then_some((what, theirs.as_str(), ours.as_str()))
    };
    all.into_iter().filter_map(differs).collect()
}

fn truncate(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).collect()
}

fn peers() -> PathBuf {
    if let Some(directory) = std::env::var_os("PEERS_DIR") {
        return Path::new(&directory).join("bin");
    }
    let home = std::env::var_os("HOME").unwrap_or_default();
    Path::new(&home).join(".cache/ringbolt-peers/bin")
}
