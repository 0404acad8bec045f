//! `snapshot`: the cost of saving a snapshot, beside etcd, and of converting its data directory.
//!
//! The client discards what it receives. Writing it to the servers' disk would measure that disk.

use std::io;
use std::path::PathBuf;
use std::thread::scope;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::client::{Connection, Endpoint};
use crate::driver::messages::put;
use crate::driver::{Estimate, catch_interrupts, float, killing_servers_on_interrupt, progress};
use crate::flags;
use crate::kube::replica_set;
use crate::limits::{MEMBER_POLL_INTERVAL, SNAPSHOT_MEGABYTES_MAX};
use crate::load::disturbance::save_snapshot;
use crate::load::fill::{numbered_key, pipeline};
use crate::load::result_of;
use crate::measures::POD_BYTES;
use crate::measures::interference::{BASELINE_S, baseline_latency, foreground_while, slowdown};
use crate::measures::results::{Results, check_targets, cost, median, plain};
use crate::report;
use crate::report::model::Figure;
use crate::server::Server;
use crate::server::scratch::Scratch;
use crate::values::{self, Kind};

const SAVE: &str = "save:";
const SAVE_MEMORY: &str = "save: extra resident";
const BUSY_SAVE: &str = "save beside puts:";
const SLOWDOWN: &str = "save beside puts: put p99 ÷ quiet";
const CONVERSION: &str = "conversion: s to the first read";

const PREFIX: &str = "/snapshot";
/// The speed of a fast and of a slow save, for the estimate of the time.
const SAVE_MB_PER_S: [f64; 2] = [2000.0, 200.0];

/// The options of `snapshot`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Path of the etcd binary.
    #[arg(long)]
    etcd: PathBuf,
    /// Path of the Ringbolt binary.
    #[arg(long, default_value = "target/server/ringbolt")]
    ours: PathBuf,
    /// Directory on the disk to measure. The servers' data directories are created in it.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Sizes of the stores, each with its unit. They are filled with values of 10 KB.
    #[arg(long, value_delimiter = ',', default_value = "200MB,2GB", value_parser = store_size)]
    sizes: Vec<u64>,
    /// What the stored values have in common. Similar ones are the pods of ReplicaSets.
    #[arg(long, value_enum, default_value_t = Kind::Random)]
    values: Kind,
    /// Number of times that each save is measured. A directory is converted once.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Exits with an error if a target is missed.
    #[arg(long)]
    strict: bool,
    /// Client port of the servers, which run one after the other. The next port is for peers.
    #[arg(long, default_value_t = 26790, value_parser = clap::value_parser!(u16).range(1..65_000))]
    port: u16,
    #[command(flatten)]
    report: report::Options,
}

fn store_size(text: &str) -> Result<u64, String> {
    if text.parse::<f64>().is_ok() {
        return Err(format!("which unit? Write {text}MB or {text}GB"));
    }
    let size = flags::megabytes(text).ok().map(u64::from);
    size.filter(|size| (1..=SNAPSHOT_MEGABYTES_MAX).contains(size))
        .ok_or(format!("expected a size from 1MB to {SNAPSHOT_MEGABYTES_MAX}MB, such as 2GB"))
}

/// Measures every size and prints the report. What was measured is printed also after an error.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    arguments.report.check()?;
    arguments
        .sizes
        .iter()
        .map(|size| estimate(*size, arguments.rounds))
        .sum::<Estimate>()
        .announce("This comparison");
    let steps = arguments.sizes.len() as u64 * 2 * u64::from(arguments.rounds);
    let (bar, mut results) = (progress::bar("snapshot", steps), Results::default());
    let measure = |size: &u64| measure_size(arguments, *size, &bar, &mut results);
    catch_interrupts()?;
    let result = killing_servers_on_interrupt(|| arguments.sizes.iter().try_for_each(measure));
    drop(bar);
    let mut report = results.into_report("etcd", "Ringbolt");
    for run in &mut report.runs {
        run.parameters.insert(values::PARAMETER.to_owned(), arguments.values.to_string());
        "snapshot".clone_into(&mut run.workload);
    }
    report.error = result.as_ref().err().map(ToString::to_string);
    arguments.report.publish(&report)?;
    result?;
    check_targets(&report, arguments.strict)
}

/// A round has a wait for the disk, two quiet baselines, and saves for as long as one baseline.
fn estimate(megabytes: u64, rounds: u16) -> Estimate {
    let [fast, slow] = SAVE_MB_PER_S.map(|rate| Duration::from_secs_f64(float(megabytes) / rate));
    let round = Estimate::seconds(3 * BASELINE_S + 1) + Estimate::between(fast, slow).times(2);
    let fill = Estimate::of_fill(megabytes * 1_000_000 / POD_BYTES as u64);
    (fill + round.times(rounds.into())).times(2)
}

fn measure_size(
    arguments: &Arguments,
    megabytes: u64,
    bar: &ProgressBar,
    results: &mut Results,
) -> io::Result<()> {
    let scratch = Scratch::create(&arguments.directory)?;
    let directory = scratch.path().join("m");
    let keys = megabytes * 1_000_000 / POD_BYTES as u64;
    for (binary, is_ours) in [(&arguments.ours, true), (&arguments.etcd, false)] {
        let mut server = Server::new(binary, &directory, arguments.port)?;
        server.start()?;
        results.versions[usize::from(is_ours)] = server.version();
        let mut add = |is_ours, figure| results.add(is_ours, of_size(megabytes, figure));
        fill(&server, keys, arguments.values)?;
        for _ in 0..arguments.rounds {
            let figures = round(&server, keys).map_err(|error| {
                io::Error::other(format!("{error}; {}", server.status_and_log_tail()))
            })?;
            figures.into_iter().for_each(|figure| add(is_ours, figure));
            bar.inc(1);
        }
        if !is_ours {
            let took = convert(&mut server, arguments, keys)?.as_secs_f64();
            add(true, plain(CONVERSION, took));
            add(true, plain("conversion: s per GB", took * 1000.0 / float(megabytes)));
        }
    }
    Ok(())
}

fn of_size(megabytes: u64, figure: Figure) -> Figure {
    Figure { name: format!("{megabytes} MB, {}", figure.name), ..figure }
}

fn fill(server: &Server, keys: u64, kind: Kind) -> io::Result<()> {
    pipeline(&server.tcp(), "/etcdserverpb.KV/Put", keys, POD_BYTES + 100, |number| {
        let value = match kind {
            Kind::Random => values::random(POD_BYTES),
            Kind::Similar => values::POD.value(replica_set(number), number, POD_BYTES),
        };
        put(numbered_key(PREFIX, number), &value).encode_to_vec()
    })
}

/// Saves once on an idle server, then repeatedly beside one client's puts. The memory is taken
/// from the first, because the puts need some too.
fn round(server: &Server, keys: u64) -> io::Result<[Figure; 7]> {
    let (client, writer) = (server.tcp(), server.unix());
    server.settle()?;
    let before = server.resident_bytes()?;
    let (took, peak) = scope(|scope| {
        let (saving, mut peak) = (scope.spawn(|| save(&client, keys)), before);
        while !saving.is_finished() {
            std::thread::sleep(MEMBER_POLL_INTERVAL);
            peak = peak.max(server.resident_bytes()?);
        }
        io::Result::Ok((result_of(saving)?, peak))
    })?;
    let mut quiet = baseline_latency(&writer, BASELINE_S)?;
    let (busy_times, during) = scope(|scope| {
        let saving = scope.spawn(|| {
            let (begin, mut times) = (Instant::now(), Vec::new());
            while begin.elapsed() < Duration::from_secs(BASELINE_S) {
                times.push(save(&client, keys)?.as_secs_f64());
            }
            Ok(times)
        });
        let during = foreground_while(&writer, |_| !saving.is_finished())?;
        io::Result::Ok((result_of(saving)?, during))
    })?;
    quiet += baseline_latency(&writer, BASELINE_S)?;
    Ok([
        cost(SAVE, "s", took.as_secs_f64()),
        plain("save: s per GB", took.as_secs_f64() * 1e9 / POD_BYTES as f64 / float(keys)),
        cost(SAVE_MEMORY, "MiB", float((peak - before) / 1024) / 1024.0),
        cost(BUSY_SAVE, "s", median(&busy_times)),
        cost("quiet: put p99", "µs", float(quiet.value_at_quantile(0.99))),
        cost("save beside puts: put p99", "µs", float(during.value_at_quantile(0.99))),
        plain(SLOWDOWN, slowdown(0.99, &quiet, &during)),
    ])
}

/// Receives one snapshot, which must be large enough for `keys` values and end with a digest.
fn save(endpoint: &Endpoint, keys: u64) -> io::Result<Duration> {
    save_snapshot(Connection::open(endpoint)?, keys * POD_BYTES as u64)
}

/// Stops etcd, starts Ringbolt on its directory and returns the time until that serves the keys.
fn convert(server: &mut Server, arguments: &Arguments, keys: u64) -> io::Result<Duration> {
    server.stop()?;
    server.set_binary(&arguments.ours)?;
    let took = server.start()?;
    let (key, range_end) = (format!("{PREFIX}/").into(), format!("{PREFIX}0").into());
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let RangeResponse { count, .. } =
        Connection::open(&server.unix())?.request("/etcdserverpb.KV/Range", &request)?;
    if count.cast_unsigned() != keys {
        return Err(io::Error::other(format!("{count} of {keys} keys exist after the conversion")));
    }
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_need_a_unit_and_must_fit_the_quota() {
        assert_eq!(["20MB", "2GB"].map(store_size), [Ok(20), Ok(2000)]);
        for text in ["", "20", "0MB", "-1MB", "9GB", "99999999999999999GB"] {
            assert!(store_size(text).is_err(), "{text}");
        }
    }

    /// The two default sizes have nine targets and not ten, because the conversion has a time limit
    /// for only one size.
    #[test]
    fn the_default_sizes_have_nine_targets() {
        let mut results = Results::default();
        for size in [200, 2000] {
            for (is_ours, value) in [(false, 100.0), (true, 31.0)] {
                let saves = [SAVE, BUSY_SAVE].map(|name| cost(name, "s", value));
                let others = [SLOWDOWN, CONVERSION].map(|name| plain(name, value));
                let memory = [cost(SAVE_MEMORY, "MiB", value)];
                for figure in saves.into_iter().chain(others).chain(memory) {
                    results.add(is_ours, of_size(size, figure));
                }
            }
        }
        assert_eq!(results.count_targets(), (9, 3));
    }
}
