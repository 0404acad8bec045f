//! `hostile`: attacks a server from outside while a quiet client puts, and tells what came back,
//! what the server grew by, and what the quiet client noticed.
//!
//! ```text
//!   cargo run --release --bin hostile -- --server target/server/ringbolt --directory /var/tmp
//!   cargo run --release --bin hostile -- --server … --directory … rapid-reset hpack-bomb
//! ```
//! Exit code 0: every attack was held off and every quiet put answered in time; 1: not; 2: it could
//! not be tried.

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

/// How long the quiet client is alone first.
const BASELINE_TIME: Duration = Duration::from_secs(2);
/// How long the quiet client goes on after an attack.
const AFTER_TIME: Duration = Duration::from_millis(300);
/// How long the server may take to let go of the connections of an attack that is over.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Files it may have open by then beside those from before: of its own store.
const EXTRA_FILES_MAX: usize = 32;
/// How often an attack is made until the quiet client was fast enough: a disk that hangs for a
/// moment is felt by it too.
const TRIES: usize = 3;

#[derive(Debug, Parser)]
#[command(about = "Attacks a server from outside while a quiet client puts")]
struct Options {
    /// The server.
    #[arg(long)]
    server: PathBuf,
    /// Flags for it.
    #[arg(long, allow_hyphen_values = true, default_value = "--io-engine=auto")]
    flags: String,
    /// Where it may put its data.
    #[arg(long)]
    directory: PathBuf,
    /// Judges responses and memory only, not the latency of the quiet client.
    #[arg(long)]
    untimed: bool,
    /// The attacks; all of them if none is named.
    attacks: Vec<String>,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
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
        "attack", "limit", "answer", "grew MiB", "puts", "refused", "anew", "p50 µs", "p99 µs",
        "slowest",
    ]);
    let baseline = measure_baseline(&server)?;
    table.add_row(row("(none)", "", "", 0, &baseline));
    let mut failures = check_responses("(none)", &baseline);
    if baseline.times_us.is_empty() {
        return Err("the quiet client did no put alone".to_owned());
    }
    let files = open_files(server.id());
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
            if late.is_empty() || !server.is_alive() {
                break;
            }
            println!("{}: once more, for the times alone: {}", attack.name, late.join("; "));
            let _counted_below = await_connections_closed(&server, files + EXTRA_FILES_MAX);
            late = try_again(attack, &server, &mut failures)?;
        }
        failures.extend(late);
        if let Err(left) = await_connections_closed(&server, files + EXTRA_FILES_MAX) {
            failures.push(format!("{}: {left} files stay open after it", attack.name));
        }
        if !server.is_alive() {
            failures.push(format!("{}: the server has ended:\n{}", attack.name, server.log()));
            break;
        }
    }
    println!("{table}");
    for failure in &failures {
        println!("FAILED {failure}");
    }
    Ok(failures.is_empty())
}

/// The named attacks in the order they are made; all of them if none is named.
fn chosen(names: &[String]) -> Result<Vec<Attack>, String> {
    let mut all = attacks();
    if let Some(name) = names.iter().find(|name| all.iter().all(|attack| attack.name != **name)) {
        let known: Vec<&str> = all.iter().map(|attack| attack.name).collect();
        return Err(format!("there is no attack {name:?}; there are: {}", known.join(" ")));
    }
    all.retain(|attack| names.is_empty() || names.iter().any(|name| name == attack.name));
    Ok(all)
}

/// Waits until the connections of an attack are gone: they would count against the next one.
fn await_connections_closed(server: &Server, files_max: usize) -> Result<(), usize> {
    let until = Instant::now() + CLOSE_TIMEOUT;
    loop {
        let open = open_files(server.id());
        if open <= files_max {
            return Ok(());
        }
        if Instant::now() > until {
            return Err(open);
        }
        sleep(Duration::from_millis(20));
    }
}

/// The quiet client without an attack.
fn measure_baseline(server: &Server) -> Result<ProbeStats, String> {
    let probe = Probe::start(server)?;
    sleep(BASELINE_TIME);
    probe.stop()
}

/// What was seen of an attack.
struct Measurement {
    outcome: Result<String, String>,
    /// Bytes of memory that the server took for it.
    grown: u64,
    stats: ProbeStats,
}

fn run_attack(attack: &Attack, server: &Server) -> Result<Measurement, String> {
    let before = resident_bytes(server.id());
    let probe = Probe::start(server)?;
    let outcome = (attack.run)(server);
    // What an attack leaves behind may be felt after it.
    sleep(AFTER_TIME);
    let stats = probe.stop()?;
    let grown = stats.resident_bytes_max.saturating_sub(before);
    Ok(Measurement { outcome, grown, stats })
}

/// The same attack against the machine as it is now: another moment of it may have been to blame
/// for the times of the quiet client. Gives what is wrong with these; everything else counts as in
/// the first try.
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
