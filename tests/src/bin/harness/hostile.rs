//! `hostile`: starts a server and attacks it while a well-behaved probe client writes. Reports the
//! server's responses, its memory growth and the probe's latency.
//!
//! ```text
//!   cargo run -r -p tests -- hostile --server target/server/ringbolt --directory /var/tmp
//!   cargo run -r -p tests -- hostile --server … --directory … rapid-reset hpack-bomb
//! ```
//! Exit codes: 0 the server withstood every attack and served every probe put in time, 1 it did
//! not, 2 the test could not be run.

use std::path::PathBuf;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Parser;
use comfy_table::Table;
use tests::hostile::checker::{check_attack, check_latency, check_responses};
use tests::hostile::probe::{Probe, ProbeStats};
use tests::hostile::server::{Server, open_files, resident_bytes};
use tests::hostile::{Attack, attacks};

/// How long the probe runs without an attack to measure the baseline.
const BASELINE_TIME: Duration = Duration::from_secs(2);
/// How long the probe keeps running after an attack.
const AFTER_TIME: Duration = Duration::from_millis(300);
/// How long the server may take to close the connections of a finished attack.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Extra open files allowed after an attack, because the store opens files too.
const EXTRA_FILES_MAX: usize = 32;
/// Attempts per attack until the probe meets its latency limits. A brief stall of the machine's
/// disk also slows the probe.
const TRIES: usize = 3;

#[derive(Debug, Parser)]
#[command(about = "Attacks a server while a probe client measures its latency")]
pub(crate) struct Options {
    /// Binary of the server.
    #[arg(long)]
    server: PathBuf,
    /// Extra flags for the server.
    #[arg(long, allow_hyphen_values = true, default_value = "--io-engine=auto")]
    flags: String,
    /// Directory for the server's data.
    #[arg(long)]
    directory: PathBuf,
    /// Check only responses and memory, not the probe's latency.
    #[arg(long)]
    untimed: bool,
    /// Attacks to run; defaults to all.
    attacks: Vec<String>,
}

pub(crate) fn main(options: Options) -> ExitCode {
    match run(&options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn run(options: &Options) -> Result<bool, String> {
    let attacks = chosen(&options.attacks)?;
    ringbolt_io::process::raise_open_files_limit();
    let flags: Vec<String> = options.flags.split_whitespace().map(str::to_owned).collect();
    let mut server = Server::start(&options.server, &options.directory, &flags)?;
    let mut table = Table::new();
    table.set_header([
        "attack",
        "limit",
        "result",
        "grew MiB",
        "puts",
        "rejected",
        "reconnects",
        "p50 µs",
        "p99 µs",
        "slowest",
    ]);
    let baseline = measure_baseline(&server)?;
    table.add_row(row("(none)", "", "", 0, &baseline));
    let mut failures = check_responses("(none)", &baseline);
    if baseline.times_us.is_empty() {
        return Err("the probe completed no put in the baseline".to_owned());
    }
    let files = open_files(server.process.id());
    for attack in &attacks {
        let Measurement { outcome, grown, stats } = run_attack(attack, &server)?;
        let result = outcome.as_ref().unwrap_or_else(|error| error);
        table.add_row(row(attack.name, attack.limit, result, grown, &stats));
        println!("{}: {result}", attack.name);
        failures.extend(check_attack(attack, &outcome, grown));
        failures.extend(check_responses(attack.name, &stats));
        let mut late =
            if options.untimed { Vec::new() } else { check_latency(attack, &baseline, &stats) };
        for _ in 1..TRIES {
            if late.is_empty() || server.process.ended().is_some() {
                break;
            }
            println!("{}: retrying, because only latency failed: {}", attack.name, late.join("; "));
            let _counted_below = await_connections_closed(&server, files + EXTRA_FILES_MAX);
            late = try_again(attack, &server, &mut failures)?;
        }
        failures.extend(late);
        if let Err(left) = await_connections_closed(&server, files + EXTRA_FILES_MAX) {
            failures.push(format!("{}: {left} files stay open after it", attack.name));
        }
        if server.process.ended().is_some() {
            failures.push(format!(
                "{}: the server has exited:\n{}",
                attack.name,
                server.process.log()
            ));
            break;
        }
    }
    println!("{table}");
    for failure in &failures {
        println!("FAILED {failure}");
    }
    Ok(failures.is_empty())
}

/// The named attacks in execution order, or all attacks if `names` is empty.
fn chosen(names: &[String]) -> Result<Vec<Attack>, String> {
    let mut all = attacks();
    if let Some(name) = names.iter().find(|name| all.iter().all(|attack| attack.name != **name)) {
        let known: Vec<&str> = all.iter().map(|attack| attack.name).collect();
        return Err(format!("there is no attack {name:?}; there are: {}", known.join(" ")));
    }
    all.retain(|attack| names.is_empty() || names.iter().any(|name| name == attack.name));
    Ok(all)
}

/// Waits until an attack's connections are closed, so that they do not affect the next attack.
fn await_connections_closed(server: &Server, files_max: usize) -> Result<(), usize> {
    let until = Instant::now() + CLOSE_TIMEOUT;
    loop {
        let open = open_files(server.process.id());
        if open <= files_max {
            return Ok(());
        }
        if Instant::now() > until {
            return Err(open);
        }
        sleep(Duration::from_millis(20));
    }
}

fn measure_baseline(server: &Server) -> Result<ProbeStats, String> {
    let probe = Probe::start(server)?;
    sleep(BASELINE_TIME);
    probe.stop()
}

struct Measurement {
    outcome: Result<String, String>,
    /// Growth of the server's resident memory, in bytes.
    grown: u64,
    stats: ProbeStats,
}

fn run_attack(attack: &Attack, server: &Server) -> Result<Measurement, String> {
    let before = resident_bytes(server.process.id());
    let probe = Probe::start(server)?;
    let outcome = (attack.run)(server);
    // Cleanup after an attack can slow the probe too.
    sleep(AFTER_TIME);
    let stats = probe.stop()?;
    let grown = stats.resident_bytes_max.saturating_sub(before);
    Ok(Measurement { outcome, grown, stats })
}

/// Repeats an attack with a fresh baseline, since machine noise may have caused the latency
/// failure. Returns the latency failures; all other failures are added to `failures`.
fn try_again(
    attack: &Attack,
    server: &Server,
    failures: &mut Vec<String>,
) -> Result<Vec<String>, String> {
    let baseline = measure_baseline(server)?;
    let Measurement { outcome, grown, stats } = run_attack(attack, server)?;
    failures.extend(check_responses("(none)", &baseline));
    failures.extend(check_attack(attack, &outcome, grown));
    failures.extend(check_responses(attack.name, &stats));
    Ok(check_latency(attack, &baseline, &stats))
}

fn row(name: &str, limit: &str, result: &str, grown: u64, stats: &ProbeStats) -> Vec<String> {
    let slowest = stats.times_us.last().copied().unwrap_or(0);
    vec![
        name.to_owned(),
        limit.to_owned(),
        result.chars().take(90).collect(),
        (grown >> 20).to_string(),
        stats.times_us.len().to_string(),
        stats.rejected.to_string(),
        stats.reconnects.to_string(),
        stats.percentile(0.5).to_string(),
        stats.percentile(0.99).to_string(),
        slowest.to_string(),
    ]
}
