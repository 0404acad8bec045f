//! The `soak` command: runs Ringbolt under a steady load for hours, and checks errors, completed
//! calls, memory and disk usage.
//!
//! ```text
//!   start ──► fill ──► capacity: closed loop ──► PERCENT of it: open loop, in windows ──► verdict
//!                          └ with compactions          │ at the end of a window: a sample,
//!                                                      └ and a compaction when one is due
//! ```

mod clients;
mod mix;
mod plot;
mod speed;
mod verdict;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use prost::Message;
use ringbolt_bench::{
    Cluster, Connection, Estimate, Kind, Layout, Loop, Members, Pacing, Pool, Product, Profile,
    Scratch, Server, Tag, WhenBehind, catch_interrupts, check_plot, float, header_block,
    interrupted, latency, method, notes_table, parse_time_in, program, progress_bar, whole, wrap,
    write_plot,
};
use ringbolt_proto::etcdserverpb::{CompactionRequest, StatusRequest, StatusResponse};

use crate::fill::fill;
use crate::interrupt::killing_servers_on_interrupt;
use crate::limits::{
    SOAK_CATCH_UP, SOAK_CLOSED_IN_FLIGHT, SOAK_CONNECTIONS, SOAK_ERRORS_SHOWN_MAX,
    SOAK_OPEN_IN_FLIGHT, SOAK_SLEEP_MIN, SOAK_WARM_UP, SOAK_WINDOW_S_MIN,
};
use clients::{Clients, Stats};
use speed::SpeedProbe;
use verdict::{Check, Sample, completed_share, feasible, format_percent};

/// The title and the width of each column of a window's line.
const COLUMNS: [(&str, usize); 10] = [
    ("seconds", 7),
    ("calls/s", 9),
    ("put p50", 9),
    ("put p99", 9),
    ("resident", 10),
    ("on disk", 10),
    ("state", 10),
    ("CPU speed", 11),
    ("skipped", 9),
    ("errors", 8),
];

/// The options of `soak`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The Ringbolt program. Default: target/server/ringbolt, the one beside this program, or the
    /// one on PATH.
    #[arg(long, value_name = "PATH")]
    ringbolt: Option<PathBuf>,
    /// Directory on the disk to test. The members' data directories are created in it.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Number of members. The clients call the first leader, and the checks of memory and disk
    /// apply to the member that uses the most.
    #[arg(long, value_enum, default_value_t = Members::One)]
    members: Members,
    /// Duration of the steady load, in minutes.
    #[arg(long, default_value_t = 90, value_parser = parse_time_in(60, 1..=10_000))]
    minutes: u64,
    /// Request rate, as a percentage of the measured capacity.
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u64).range(1..=100))]
    percent: u64,
    /// Duration of the initial capacity measurement, in seconds. It includes checkpoints and
    /// compactions.
    #[arg(long, default_value_t = 180, value_parser = parse_time_in(1, 1..=600))]
    capacity_seconds: u64,
    /// Reporting interval, in seconds. One line is printed per interval.
    #[arg(
        long,
        default_value_t = 10,
        value_parser = parse_time_in(1, SOAK_WINDOW_S_MIN..=600)
    )]
    window_seconds: u64,
    /// Compaction interval, in seconds. Each compaction keeps the history of the last interval.
    #[arg(long, default_value_t = 60, value_parser = parse_time_in(1, 1..=3600))]
    compact_seconds: u64,
    /// Client port of the first member. Each member uses two consecutive ports.
    #[arg(long, default_value_t = 26894, value_parser = clap::value_parser!(u16).range(1..65_000))]
    port: u16,
    /// What the values have in common.
    #[arg(long, value_enum, default_value_t = Kind::Random)]
    values: Kind,
    /// Extra flag for the server, such as --flag=--fsync=memory; can be repeated.
    #[arg(long, allow_hyphen_values = true)]
    flag: Vec<String>,
    /// Writes an SVG plot of memory, disk use and latency to this file.
    #[arg(long)]
    plot: Option<PathBuf>,
}

/// Runs the soak test and prints the verdict.
///
/// # Errors
/// The run was aborted, or a check failed.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    arguments.plot.as_deref().map_or(Ok(()), check_plot)?;
    let measuring = Estimate::seconds(arguments.capacity_seconds + 60 * arguments.minutes);
    (Estimate::exactly(SOAK_WARM_UP) + measuring).announce("The soak test");
    catch_interrupts()?;
    let scratch = Scratch::create(&arguments.directory)?;
    let outcome = killing_servers_on_interrupt(|| run_in(scratch.path(), arguments));
    if interrupted() { Err(io::Error::other("interrupted")) } else { outcome }
}

fn run_in(directory: &Path, arguments: &Arguments) -> io::Result<()> {
    let mut cluster = Cluster::spawn(Layout {
        disks: Vec::new(),
        binary: program(Product::Ringbolt, arguments.ringbolt.as_deref())?,
        directory: directory.join("m"),
        port: arguments.port,
        members: arguments.members.count(),
        has_tls: false,
        profile: Profile::DEFAULT,
        flags: arguments.flag.clone(),
    })?;
    let result = cluster.wait_for_leader().and_then(|leader| {
        cluster.members.rotate_left(leader.index);
        soak(&cluster.members, arguments)
    });
    let checks = result.map_err(|error| {
        io::Error::other(format!("the soak test was aborted: {}", cluster.explain(&error)))
    })?;
    cluster.members.iter_mut().rev().try_for_each(Server::stop)?;
    if checks.iter().any(|check| check.met == Some(false)) {
        return Err(io::Error::other("the soak test failed"));
    }
    Ok(())
}

/// Runs the test on servers that have been started. The first of `members` must be the leader.
fn soak(members: &[Server], arguments: &Arguments) -> io::Result<Vec<Check>> {
    let server = &members[0];
    fill(server, mix::OBJECTS, mix::OBJECT_COUNT as u64)?;
    let (mut pool, mut clients) = Clients::open(&[server.tcp(), server.unix()], arguments.values)?;
    let mut admin = Admin { connection: Connection::open(&server.unix())?, revision: 0 };
    let wait = Duration::from_secs(arguments.capacity_seconds);
    let compact_every = Duration::from_secs(arguments.compact_seconds);
    let probe = SpeedProbe::start();
    let capacity = capacity(&mut pool, &mut clients, &mut admin, wait, compact_every)?;
    let speed = Speed { work_ns: probe.take().unwrap_or(0), probe };
    let rate = (capacity * float(arguments.percent) / 100.0).round().max(1.0);
    println!(
        "The capacity is {capacity:.0} calls/s. The load is {} % of that, with {} values.",
        arguments.percent, arguments.values
    );
    println!("{}", row(COLUMNS.map(|(title, _)| title.to_owned())));
    let mut run = Run::begin(members, arguments, admin, speed, rate);
    run.all_windows(&mut pool, &mut clients, rate)?;
    run.bar.finish_and_clear();
    let checks = verdict::evaluate(&run.samples, run.compactions_early);
    println!("{}", notes_table(&run.summary(rate)));
    for check in &checks {
        print!("{}", wrap(&check.line(), "  "));
    }
    if let Some(path) = &arguments.plot {
        write_plot(path, plot::draw(&run.samples))?;
        println!("plot: {}", path.display());
    }
    print!("\n{}", wrap(&verdict::conclusion(&checks, rate, arguments.minutes), ""));
    Ok(checks)
}

/// Measures the closed-loop throughput in calls per second. The measurement includes checkpoints
/// and compactions, because a rate that holds for seconds may not be sustainable for hours.
fn capacity(
    pool: &mut Pool<Tag>,
    clients: &mut Clients,
    admin: &mut Admin,
    wait: Duration,
    compact_every: Duration,
) -> io::Result<f64> {
    let mut load =
        Loop::begin(pool, clients, Pacing::closed(SOAK_CONNECTIONS, SOAK_CLOSED_IN_FLIGHT));
    let bar = progress_bar("measuring the capacity", (SOAK_WARM_UP + wait).as_secs());
    let completed_in = |load: &mut Loop<Clients>, time: Duration| {
        let end = load.elapsed() + time;
        while load.elapsed() < end {
            let pause = end.min(load.elapsed() + Duration::from_secs(1));
            load.run_while(|ran, _| ran < pause)?;
            bar.set_position(pause.as_secs());
        }
        let stats = load.requests().take_stats();
        match stats.errors.first() {
            Some(error) => Err(io::Error::other(format!("at full load: {error}"))),
            None => Ok(stats.completed),
        }
    };
    completed_in(&mut load, SOAK_WARM_UP)?;
    let (begin, mut completed) = (load.elapsed(), 0);
    while load.elapsed() < begin + wait {
        let left = (begin + wait).saturating_sub(load.elapsed());
        completed += completed_in(&mut load, left.min(compact_every))?;
        let status = admin.status()?;
        admin.compact(&status)?;
    }
    let took = load.elapsed() - begin;
    // The calls in flight count neither here nor in the first window.
    load.drain(Duration::MAX)?;
    load.requests().take_stats();
    Ok(float(completed) / took.as_secs_f64())
}

/// A separate connection for status and compaction requests.
struct Admin {
    connection: Connection,
    /// The store's revision at the previous compaction, which the next one compacts to.
    revision: i64,
}

impl Admin {
    fn status(&mut self) -> io::Result<StatusResponse> {
        let request = StatusRequest::default().encode_to_vec();
        let response = self.connection.unary(&header_block(method::STATUS), &request)?;
        StatusResponse::decode(&response[..]).map_err(io::Error::other)
    }

    /// Compacts to the revision recorded by the previous call. Returns whether the request was
    /// rejected, or `None` if there was nothing to compact.
    fn compact(&mut self, status: &StatusResponse) -> io::Result<Option<bool>> {
        let newest = status.header.as_ref().map_or(0, |header| header.revision);
        let revision = std::mem::replace(&mut self.revision, newest);
        if revision == 0 || revision == newest {
            return Ok(None);
        }
        let request = CompactionRequest { revision, physical: false }.encode_to_vec();
        let response = self.connection.exchange(&header_block(method::COMPACT), &request)?;
        Ok(Some(response.message.is_empty()))
    }
}

/// The machine's current speed relative to its speed during the capacity measurement.
struct Speed {
    probe: SpeedProbe,
    /// The probe's run time during the capacity measurement.
    work_ns: u64,
}

impl Speed {
    /// Returns the relative speed since the previous call.
    fn percent(&self) -> u64 {
        self.probe.take().map_or(100, |now_ns| self.work_ns * 100 / now_ns)
    }
}

/// The timing and the pacer's counts of a finished window.
#[derive(Clone, Copy)]
struct Window {
    /// The window's end, relative to the start of the load.
    at: Duration,
    took: Duration,
    due: u64,
    skipped: u64,
}

/// The state of the open-loop phase.
struct Run<'a> {
    members: &'a [Server],
    window: Duration,
    windows: u64,
    compact_every: Duration,
    admin: Admin,
    speed: Speed,
    load_percent: u64,
    compact_at: Duration,
    compactions_early: u64,
    samples: Vec<Sample>,
    bar: ProgressBar,
    errors_shown: usize,
}

impl<'a> Run<'a> {
    fn begin(
        members: &'a [Server],
        arguments: &Arguments,
        admin: Admin,
        speed: Speed,
        rate: f64,
    ) -> Run<'a> {
        let windows = (arguments.minutes * 60).div_ceil(arguments.window_seconds);
        let bar = progress_bar("soak", windows);
        bar.set_message(format!("{rate:.0} calls/s"));
        let compact_every = Duration::from_secs(arguments.compact_seconds);
        Run {
            members,
            window: Duration::from_secs(arguments.window_seconds),
            windows,
            compact_every,
            admin,
            speed,
            load_percent: arguments.percent,
            compact_at: compact_every,
            compactions_early: 0,
            samples: Vec::new(),
            bar,
            errors_shown: 0,
        }
    }

    fn all_windows(
        &mut self,
        pool: &mut Pool<Tag>,
        clients: &mut Clients,
        rate: f64,
    ) -> io::Result<()> {
        let pacing = Pacing {
            rate: Some(u32::try_from(whole(rate)).map_err(io::Error::other)?),
            when_behind: WhenBehind::Skip(SOAK_CATCH_UP),
            sleep_min: SOAK_SLEEP_MIN,
            ..Pacing::closed(SOAK_CONNECTIONS, SOAK_OPEN_IN_FLIGHT)
        };
        let mut load = Loop::begin(pool, clients, pacing);
        let (mut end, mut before) = (Duration::ZERO, (0, 0));
        for _ in 0..self.windows {
            let from = end;
            end += self.window;
            load.run_while(|ran, _| ran < end)?;
            let (at, pacer) = (load.elapsed(), load.pacer().expect("the loop is open"));
            let all = (pacer.due(at), pacer.skipped());
            let window =
                Window { at, took: at - from, due: all.0 - before.0, skipped: all.1 - before.1 };
            self.close_window(load.requests().take_stats(), window)?;
            before = all;
        }
        load.drain(Duration::MAX)?;
        let remaining = load.requests().take_stats();
        self.show_errors(&remaining);
        if let Some(last) = self.samples.last_mut() {
            last.errors += remaining.failed;
            last.completed += remaining.completed;
        }
        Ok(())
    }

    fn close_window(&mut self, stats: Stats, window: Window) -> io::Result<()> {
        let Window { at, took, due, skipped } = window;
        self.show_errors(&stats);
        let status = self.admin.status()?;
        let speed_percent = self.speed.percent();
        let mut sample = Sample {
            at_s: at.as_secs_f64(),
            due,
            feasible: feasible(due, speed_percent, self.load_percent),
            speed_percent,
            completed: stats.completed,
            per_second: float(stats.completed) / took.as_secs_f64(),
            put_us: (stats.put_us.value_at_quantile(0.5), stats.put_us.value_at_quantile(0.99)),
            resident_bytes: self.largest(Server::resident_bytes)?,
            disk_bytes: self.largest(Server::disk_bytes)?,
            state_bytes: u64::try_from(status.db_size).unwrap_or(0),
            errors: stats.failed,
            skipped,
            events: stats.events,
        };
        if at >= self.compact_at {
            self.compact_at += self.compact_every;
            sample.errors += self.compact(&status)?;
        }
        let line = sample.line();
        self.samples.push(sample);
        self.bar.suspend(|| println!("{line}"));
        self.bar.inc(1);
        Ok(())
    }

    fn largest(&self, bytes: fn(&Server) -> io::Result<u64>) -> io::Result<u64> {
        self.members.iter().try_fold(0, |largest, member| Ok(bytes(member)?.max(largest)))
    }

    /// Runs a compaction and returns the number of errors, 0 or 1.
    fn compact(&mut self, status: &StatusResponse) -> io::Result<u64> {
        let Some(is_rejected) = self.admin.compact(status)? else { return Ok(0) };
        if self.samples.len() < usize::try_from(self.windows / 3).unwrap_or(usize::MAX) {
            self.compactions_early += 1;
        }
        if is_rejected {
            self.bar.suspend(|| println!("error: a compaction failed"));
        }
        Ok(u64::from(is_rejected))
    }

    fn show_errors(&mut self, stats: &Stats) {
        for error in &stats.errors {
            if self.errors_shown < SOAK_ERRORS_SHOWN_MAX {
                self.errors_shown += 1;
                self.bar.suspend(|| println!("error: {error}"));
            }
        }
    }

    fn summary(&self, rate: f64) -> Vec<(String, String)> {
        let samples = &self.samples;
        let sum = |count: fn(&Sample) -> u64| samples.iter().map(count).sum::<u64>();
        let median = |value: fn(&Sample) -> u64| {
            let mut values: Vec<u64> = samples.iter().map(value).collect();
            values.sort_unstable();
            (values.get(values.len() / 2).copied().unwrap_or(0), values.last().copied())
        };
        let driven: f64 = samples.iter().map(|sample| sample.per_second).sum();
        let driven = driven / float(self.windows).max(1.0);
        let rate_line = format!(
            "{driven:.0} of {rate:.0} requested ({}), {} skipped",
            format_percent(completed_share(samples).unwrap_or(0)),
            sum(|sample| sample.skipped)
        );
        let put = |(median, worst): (u64, Option<u64>)| {
            let [median, worst] = [median, worst.unwrap_or(0)].map(|us| latency(float(us)));
            format!("{median} in the median window, {worst} in the worst")
        };
        let slowest = samples.iter().map(|sample| sample.speed_percent).min().unwrap_or(0);
        let speed = format!(
            "{} % of its initial speed in the median window, {slowest} % in the slowest",
            median(|sample| sample.speed_percent).0
        );
        vec![
            ("calls/s".to_owned(), rate_line),
            ("speed of the machine".to_owned(), speed),
            ("put p50 since due".to_owned(), put(median(|sample| sample.put_us.0))),
            ("put p99 since due".to_owned(), put(median(|sample| sample.put_us.1))),
            ("events read by watchers".to_owned(), sum(|sample| sample.events).to_string()),
        ]
    }
}

impl Sample {
    fn line(&self) -> String {
        let megabytes = |bytes: u64| format!("{} MB", bytes / 1_000_000);
        row([
            format!("{:.0}", self.at_s),
            format!("{:.0}", self.per_second),
            latency(float(self.put_us.0)),
            latency(float(self.put_us.1)),
            megabytes(self.resident_bytes),
            megabytes(self.disk_bytes),
            megabytes(self.state_bytes),
            format!("{} %", self.speed_percent),
            self.skipped.to_string(),
            self.errors.to_string(),
        ])
    }
}

fn row(cells: [String; COLUMNS.len()]) -> String {
    let aligned = cells.iter().zip(COLUMNS).map(|(cell, (_, width))| format!("{cell:>width$}"));
    aligned.collect()
}

impl Check {
    fn line(&self) -> String {
        let word = match self.met {
            Some(true) => "passed",
            Some(false) => "FAILED",
            None => "skipped",
        };
        format!("{word}: {}", self.text)
    }
}
