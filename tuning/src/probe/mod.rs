//! `probe`: measures the machine and judges its disk.

mod latency;
mod machine;
pub mod model;
pub mod storage;
pub mod verdict;

use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::select::{Engine, driver};
use ringbolt_io::{Executor, Io};
use serde::Serialize;

use crate::output::{self, Report, file_error};
use crate::text::{self, wrap};
use model::{Machine, Probe, Series};
use verdict::Verdict;

/// The options of `probe`.
#[derive(clap::Args)]
pub struct Options {
    /// Directory on the disk to measure. It gets a temporary file of 4 MiB, which is overwritten
    /// with up to 200 MB.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// I/O engine: auto, uring or epoll.
    #[arg(long, default_value = "auto")]
    io_engine: String,
    #[command(flatten)]
    report: Report,
}

#[derive(Serialize)]
struct Judged {
    #[serde(flatten)]
    probe: Probe,
    verdict: Verdict,
}

/// Probes, and reports the result.
pub fn run(options: &Options) -> Result<(), String> {
    let announce = |why: &str| options.report.print(&format!("{why}\n"));
    let probe = measure(&options.directory, options.io_engine.parse()?, announce)?;
    let verdict = verdict::judge(&probe);
    let text = format!("{}\n{}\n{}", latencies(&probe), facts(&probe), judgement(&verdict));
    options.report.publish(&text, &Judged { probe, verdict })
}

/// Probes `directory`. `announce` gets the reason for the I/O engine before the measurements begin.
pub fn measure(
    directory: &Path,
    engine: Engine,
    announce: impl FnOnce(&str) -> Result<(), String>,
) -> Result<Probe, String> {
    let (_, automatic) = driver(Engine::Auto, 1).map_err(|error| error.to_string())?;
    let (driver, why) = driver(engine, 1).map_err(|error| error.to_string())?;
    announce(&why)?;
    let executor = Executor::new(driver);
    let work = measure_on(executor.io(), directory.to_owned(), machine::inspect(automatic));
    executor.run(work).map_err(|error| {
        // Dropping the executor would wait for a stalled write.
        std::mem::forget(executor);
        let next = match error.kind() {
            io::ErrorKind::TimedOut => "the disk has stalled, so look at the kernel's log",
            _ => "--directory must name a writable directory with 4 MiB of free space",
        };
        format!("{}; {next}", file_error("cannot probe", directory, &error))
    })
}

async fn measure_on(io: Io, directory: PathBuf, machine: Machine) -> io::Result<Probe> {
    let directory = directory.canonicalize()?;
    let progress = output::progress("probing", latency::WRITE_SERIES.len() as u64 + 2);
    progress.tick();
    let file = latency::scratch_file(&io, &directory).await?;
    let mut writes = Vec::new();
    for (bytes, depth) in latency::WRITE_SERIES {
        progress.inc(1);
        writes.push(latency::durable_writes(&io, &file, bytes, depth).await?);
    }
    progress.inc(1);
    let copies_on_write = io.disk().file_system(&directory).await?.copies_on_write;
    let disk = storage::inspect(&directory, file.is_direct(), copies_on_write);
    let round_trips = latency::round_trips(&io).await;
    Ok(Probe { format: model::FORMAT, machine, disk, writes, round_trips })
}

fn latencies(probe: &Probe) -> String {
    let mut table = text::table(&["probe", "p50 µs", "p99 µs", "slowest µs", "per second", "MB/s"]);
    let mut add = |name: String, series: &Series, bytes: Option<u64>| {
        let (latency, rate) = (series.latency_us, series.per_second);
        let [p50, p99, max] = [latency.p50, latency.p99, latency.max].map(|us| us.to_string());
        let throughput = bytes.map(|bytes| format!("{:.1}", bytes as f64 * rate / 1e6));
        table.add_row([name, p50, p99, max, format!("{rate:.0}"), throughput.unwrap_or_default()]);
    };
    let kind = if probe.disk.direct_io { "direct" } else { "buffered" };
    for writes in &probe.writes {
        let (kib, depth) = (writes.bytes / 1024, writes.depth);
        let name = format!("durable {kib} KiB write, {kind}, depth {depth}");
        add(name, &writes.series, Some(writes.bytes));
    }
    for trips in &probe.round_trips {
        let socket = if trips.socket == "unix" { "a Unix socket" } else { "TCP loopback" };
        add(format!("ping-pong over {socket}, one core"), &trips.series, None);
    }
    table.to_string()
}

fn facts(probe: &Probe) -> String {
    let Probe { machine, disk, .. } = probe;
    let or_none = |limit: Option<String>| limit.unwrap_or_else(|| "none".to_owned());
    let size = |bytes: Option<u64>| or_none(bytes.map(text::bytes));
    let cgroup = machine.cgroup.as_ref().map(|cgroup| {
        let quota = or_none(cgroup.cpu_quota_cores.map(|cores| format!("{cores:.1} cores")));
        let memory = size(cgroup.memory_bytes_max);
        format!("v{}; memory limit: {memory}; CPU quota: {quota}", cgroup.version)
    });
    let free = disk.free_bytes.map(|bytes| format!(", {} free", text::bytes(bytes)));
    let device = disk.device.as_ref().map(|device| format!(" ({device})"));
    let (free, device) = (free.unwrap_or_default(), device.unwrap_or_default());
    let files = or_none(machine.open_files_max.map(|files| files.to_string()));
    let (ram, locked) = (text::bytes(machine.memory_bytes), size(machine.locked_memory_bytes_max));
    let lines = [
        ("directory", disk.directory.clone()),
        ("storage", format!("{} on {}{device}{free}", disk.file_system, disk.storage.describe())),
        ("machine", format!("cores: {}; RAM: {ram}; Linux {}", machine.cores, machine.kernel)),
        ("control group", or_none(cgroup)),
        ("limits", format!("open files: {files}; locked memory: {locked}")),
        ("default engine", machine.io_engine.clone()),
    ];
    lines.map(|(name, fact)| wrap(&fact, &format!("{name:16}"), &" ".repeat(16))).concat()
}

fn judgement(verdict: &Verdict) -> String {
    let mut out = wrap(&format!("The disk is {}. {}", verdict.grade, verdict.text), "", "");
    for warning in verdict.disk_warnings.iter().chain(&verdict.machine_warnings) {
        out += &wrap(warning, "warning: ", "         ");
    }
    for note in &verdict.notes {
        out += &wrap(note, "note: ", "      ");
    }
    out
}
