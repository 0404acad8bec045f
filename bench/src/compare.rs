//! The `compare` command: runs the same workloads on etcd and Ringbolt in interleaved rounds.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::bulk::{fill, preload};
use crate::client::{Connection, header_block};
use crate::idle_connections;
use crate::interference::{self, Figure, Note};
use crate::limits::SETTLE_S;
use crate::matrix::CompareArguments;
use crate::measures::{Measure, SAFE, VOLATILE, megabytes};
use crate::on_request;
use crate::probe;
use crate::restart;
use crate::rows::{self, Row};
use crate::server::Server;
use crate::slow_lists;
use crate::workload::LIST_KEYS;

/// Ringbolt's port is etcd's port plus this offset.
pub const PORT_OFFSET: u16 = 100;
/// Duration of the idle measurement.
const IDLE_S: u64 = 30;
/// Repetitions of each list request, of which the median is reported.
const LIST_REPEATS: usize = 21;

/// Runs the selected measures and prints the report.
pub fn run(arguments: &CompareArguments) -> io::Result<()> {
    let mut run = Run {
        arguments,
        rows: Vec::new(),
        notes: Vec::new(),
        probes: Probes::default(),
        bar: progress(arguments),
    };
    run.interleaved(&run.selected(SAFE), ("", ""))?;
    run.add_unix_tcp_ratios();
    run.interleaved(&run.selected(VOLATILE), ("--unsafe-no-fsync", "--fsync=memory"))?;
    if arguments.keys > 0 && run.is_selected("large store, restart") {
        run.large_store()?;
    }
    run.interference()?;
    run.bar.finish_and_clear();
    let requested = on_request::measure(arguments, &mut run.rows);
    if requested.is_ok() && run.rows.is_empty() && run.notes.is_empty() {
        let text = "nothing was measured: check --only and --rounds (see --help)";
        return Err(io::Error::other(text));
    }
    if !run.rows.is_empty() {
        println!("{}", rows::table(&run.rows));
    }
    if !run.notes.is_empty() {
        println!("{}", rows::notes_table(&run.notes));
    }
    if !run.probes.ping.is_empty() {
        println!("{}", run.probes.text());
    }
    requested?;
    conclude(arguments, &run.rows, slow_lists::missed(&run.notes))
}

/// Writes the plot, prints the number of targets met, and applies `--strict`. `missed_in_notes` is
/// the number of missed targets that have no row.
pub fn conclude(
    arguments: &CompareArguments,
    rows: &[Row],
    missed_in_notes: usize,
) -> io::Result<()> {
    let is_compared = rows.iter().any(|row| !row.etcd.is_empty());
    if let (Some(path), true) = (&arguments.plot, is_compared) {
        rows::plot(rows, path).map_err(|error| io::Error::other(error.to_string()))?;
        println!("plot: {}", path.display());
    }
    let (target_count, missed) = rows::count_targets(rows);
    if target_count > 0 {
        println!("{} of {target_count} targets are met", target_count - missed);
    }
    match missed_in_notes + missed {
        missed if missed > 0 && arguments.strict => {
            Err(io::Error::other(format!("{missed} targets were missed or could not be measured")))
        }
        _ => Ok(()),
    }
}

fn progress(arguments: &CompareArguments) -> ProgressBar {
    let measures = SAFE.len() + VOLATILE.len();
    let steps = arguments.rounds * (1 + 2 * (measures + usize::from(arguments.keys > 0)));
    let bar = ProgressBar::new(u64::try_from(steps).unwrap_or(0));
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar
}

/// Raw disk and socket latencies, measured before and after each round.
#[derive(Default)]
struct Probes {
    durable: Vec<Histogram<u64>>,
    ping: Vec<Histogram<u64>>,
    /// A durable write within a round trip. It exposes a host that throttles CPU and disk when both
    /// are used together.
    durable_ping: Vec<Histogram<u64>>,
}

impl Probes {
    fn measure(&mut self, arguments: &CompareArguments) -> io::Result<()> {
        self.durable.push(probe::durable_writes(&arguments.directory)?);
        self.ping.push(probe::ping_pong()?);
        self.durable_ping.push(probe::durable_ping_pong(&arguments.directory)?);
        Ok(())
    }

    fn text(&self) -> String {
        let each = |samples: &[Histogram<u64>], quantiles: &[f64]| {
            let at = |histogram: &Histogram<u64>| {
                let values = quantiles.iter().map(|at| histogram.value_at_quantile(*at));
                values.map(|us| us.to_string()).collect::<Vec<_>>().join("/")
            };
            samples.iter().map(at).collect::<Vec<_>>().join(", ")
        };
        format!(
            "raw durable 4 KiB write, p50/p99/p99.9 µs before and after each round: {}\n\
             raw ping-pong over a Unix socket, p50 µs: {}\n\
             raw round trip with a durable write, p50/p99/p99.9 µs: {}",
            each(&self.durable, &[0.5, 0.99, 0.999]),
            each(&self.ping, &[0.5]),
            each(&self.durable_ping, &[0.5, 0.99, 0.999])
        )
    }
}

struct Run<'a> {
    arguments: &'a CompareArguments,
    rows: Vec<Row>,
    notes: Vec<Note>,
    probes: Probes,
    bar: ProgressBar,
}

impl Run<'_> {
    fn is_selected(&self, name: &str) -> bool {
        self.arguments.is_selected(name)
    }

    fn selected(&self, measures: &'static [Measure]) -> Vec<&'static Measure> {
        measures.iter().filter(|measure| self.is_selected(measure.name)).collect()
    }

    fn servers(&self) -> io::Result<(Server, Server)> {
        let (directory, port) = (&self.arguments.directory, self.arguments.port);
        Ok((
            Server::new(&self.arguments.etcd, &directory.join("bench-etcd"), port)?,
            Server::new(&self.arguments.ours, &directory.join("bench-ours"), port + PORT_OFFSET)?,
        ))
    }

    /// Runs the measures on both servers alternately. `flags` has an extra flag for etcd and one
    /// for Ringbolt, or two empty strings.
    fn interleaved(&mut self, measures: &[&Measure], flags: (&str, &str)) -> io::Result<()> {
        if measures.is_empty() {
            return Ok(());
        }
        let (mut etcd, mut ours) = self.servers()?;
        if !flags.0.is_empty() {
            (etcd, ours) = (etcd.with_flag(flags.0), ours.with_flag(flags.1));
        }
        etcd.start()?;
        ours.start()?;
        preload(&etcd)?;
        preload(&ours)?;
        self.probes.measure(self.arguments)?;
        for round in 0..self.arguments.rounds {
            for measure in measures {
                // Alternate which server goes first.
                let order = if round % 2 == 0 { [&etcd, &ours] } else { [&ours, &etcd] };
                for server in order {
                    self.bar.set_message(measure.name);
                    let is_ours = std::ptr::eq(server, &raw const ours);

                    let samples =
                        measure.take(server, self.arguments.seconds, &self.arguments.directory);
                    let samples = samples.map_err(|error| {
                        let (binary, log) = (server.binary().display(), server.log_tail());
                        io::Error::other(format!("{binary}: {error}; {log}"))
                    });
                    for (figure, value) in samples? {
                        self.add(&format!("{}: {figure}", measure.name), is_ours, value);
                    }
                    self.bar.inc(1);
                }
            }
            self.probes.measure(self.arguments)?;
        }
        etcd.stop()?;
        ours.stop()
    }

    fn add(&mut self, name: &str, ours: bool, value: f64) {
        rows::add(&mut self.rows, name, ours, value);
    }

    fn add_ours(&mut self, figures: Vec<Figure>) {
        for (name, value) in figures {
            self.add(name, true, value);
        }
    }

    /// Adds the ratio of Unix socket to TCP throughput for workloads that were measured on both.
    fn add_unix_tcp_ratios(&mut self) {
        for load in ["put, 64 × 1", "get, 64 × 1"] {
            let find = |kind: &str| {
                let name = format!("{load}, {kind}: calls/s");
                self.rows.iter().find(|row| row.measure == name)
            };
            let (Some(tcp), Some(unix)) = (find("TCP"), find("Unix")) else { continue };
            let over = |unix: &[f64], tcp: &[f64]| -> Vec<f64> {
                unix.iter().zip(tcp).map(|(unix, tcp)| unix / tcp).collect()
            };
            let (etcd, ours) = (over(&unix.etcd, &tcp.etcd), over(&unix.ours, &tcp.ours));
            let measure = format!("{load}: Unix ÷ TCP");
            self.rows.push(Row { measure, etcd, ours });
        }
    }

    fn large_store(&mut self) -> io::Result<()> {
        for round in 0..self.arguments.rounds {
            let (mut etcd, mut ours) = self.servers()?;
            // Alternate which server goes first.
            for is_ours in [round % 2 == 1, round % 2 == 0] {
                self.one_large_store(if is_ours { &mut ours } else { &mut etcd }, is_ours)?;
                self.bar.inc(1);
            }
            let restarts = restart::restarts(&mut ours, "/large", self.arguments.keys)?;
            self.add_ours(restarts);
        }
        Ok(())
    }

    fn one_large_store(&mut self, server: &mut Server, is_ours: bool) -> io::Result<()> {
        self.bar.set_message(format!("{} keys", self.arguments.keys));
        server.start()?;
        fill(server, "/few", usize::try_from(LIST_KEYS).expect("few"))?;
        fill(server, "/large", self.arguments.keys)?;
        // Let background work triggered by the load, such as a checkpoint, finish.
        std::thread::sleep(Duration::from_secs(SETTLE_S));
        let resident = megabytes(server.resident_bytes()?);
        self.add("large store: resident MB", is_ours, resident);
        let (few, many) = median_lists(server)?;
        self.add("large store: list of a 10 000-key prefix, ms", is_ours, ms(few));
        let ratio = many.as_secs_f64() / few.as_secs_f64();
        self.add("large store: first 10 000 of all keys ÷ that list", is_ours, ratio);
        server.stop()?;
        let ready = server.start()?;
        self.add("large store: restart to the first read, ms", is_ours, ms(ready));
        server.stop()
    }

    /// Runs the Ringbolt-only measures, which have absolute targets instead of ratios to etcd.
    fn interference(&mut self) -> io::Result<()> {
        let arguments = self.arguments;
        for round in 0..arguments.rounds {
            self.bar.set_message("Ringbolt-only measures");
            self.bar.inc(1);
            if self.is_selected("idle") {
                let mut server = self.servers()?.1;
                server.start()?;
                self.add_ours(interference::idle(&server, IDLE_S)?);
            }
            if arguments.leases > 0 && self.is_selected("leases that expire together") {
                let mut server = self.servers()?.1;
                server.start()?;
                self.add_ours(interference::leases(&mut server, arguments.leases)?);
            }
            if arguments.revisions > 0 && self.is_selected("compaction") {
                let mut server = self.servers()?.1;
                server.start()?;
                self.add_ours(interference::compaction(&server, arguments.revisions)?);
            }
            if arguments.connections > 0 && self.is_selected("idle connections") {
                let mut server = self.servers()?.1;
                match idle_connections::measure(&mut server, arguments.connections)? {
                    Ok(figures) => self.add_ours(figures),
                    Err(reason) if round == 0 => self.notes.push(reason),
                    Err(_) => {}
                }
            }
        }
        if arguments.keys > 0 && arguments.is_selected_explicitly("slow lists") {
            for method in slow_lists::METHODS {
                let mut server = self.servers()?.1;
                server.start()?;
                self.notes.extend(slow_lists::measure(&server, arguments.keys, method)?);
            }
        }
        Ok(())
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the median time to list the first keys of the small prefix and of the large prefix.
fn median_lists(server: &Server) -> io::Result<(Duration, Duration)> {
    let mut connection = Connection::open(&server.tcp())?;
    for prefix in ["/few", "/large"] {
        check_list(&mut connection, prefix)?;
    }
    // Buffering a whole response takes the client longer than the server needs to send it.
    connection.truncate_responses();
    let (mut few, mut many) = (Vec::new(), Vec::new());
    for _ in 0..LIST_REPEATS {
        few.push(time_list(&mut connection, "/few")?);
        many.push(time_list(&mut connection, "/large")?);
    }
    few.sort();
    many.sort();
    Ok((few[LIST_REPEATS / 2], many[LIST_REPEATS / 2]))
}

/// Requests the first `LIST_KEYS` keys of a prefix.
fn request_list(connection: &mut Connection, prefix: &str) -> io::Result<Vec<u8>> {
    let request = RangeRequest {
        key: Bytes::from(format!("{prefix}/")),
        range_end: Bytes::from(format!("{prefix}0")),
        limit: LIST_KEYS,
        ..RangeRequest::default()
    };
    connection.unary(&header_block("/etcdserverpb.KV/Range"), &request.encode_to_vec())
}

/// Checks that a list returns the expected number of keys.
fn check_list(connection: &mut Connection, prefix: &str) -> io::Result<()> {
    let message = request_list(connection, prefix)?;
    let response = RangeResponse::decode(&message[..]).map_err(io::Error::other)?;
    let keys = i64::try_from(response.kvs.len()).unwrap_or(0);
    if keys != LIST_KEYS.min(response.count) {
        return Err(io::Error::other(format!("a list returned {keys} keys")));
    }
    Ok(())
}

fn time_list(connection: &mut Connection, prefix: &str) -> io::Result<Duration> {
    let start = Instant::now();
    request_list(connection, prefix)?;
    Ok(start.elapsed())
}
