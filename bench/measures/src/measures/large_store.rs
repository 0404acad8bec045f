//! The fixed measures of one member: the same loads on etcd and Ringbolt, in interleaved rounds.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use indicatif::ProgressBar;
use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::client::{Connection, header_block};
use crate::driver::{Estimate, progress};
use crate::limits::SETTLE_S;
use crate::load::fill::{fill, preload};
use crate::load::workload::LIST_KEYS;
use crate::measures::idle_connections;
use crate::measures::interference::{self, BASELINE_S, LEASE_TTL};
use crate::measures::on_request;
use crate::measures::restart;
use crate::measures::results::{Results, cost, plain};
use crate::measures::setup::{Options, Setup};
use crate::measures::slow_lists;
use crate::measures::{Measure, SAFE, VOLATILE, megabytes};
use crate::probe;
use crate::report::model::Figure;
use crate::server::Server;

/// Duration of the idle measurement.
const IDLE_S: u64 = 30;
/// Repetitions of each list request, of which the median is reported.
const LIST_REPEATS: usize = 21;

/// Returns the expected time of the selected measures.
pub fn estimate(setup: &Setup) -> Estimate {
    let Options { seconds, keys, leases, revisions, connections, .. } = setup.options;
    let (settle, baseline) = (Estimate::seconds(SETTLE_S), Estimate::seconds(BASELINE_S));
    // A key costs much less in a transaction of many than in a put of its own.
    let large_store = (Estimate::of_fill(keys as u64 / 10) + settle).times(2);
    let expiry = Estimate::of_fill(leases) + Estimate::exactly(LEASE_TTL) + baseline.times(3);
    // Only Ringbolt gets these writes, so the slower rate of a fill does not apply.
    let compaction = Estimate::of_fill(revisions / 5) + baseline.times(3);
    let others = [
        ("large store, restart", keys > 0, large_store),
        ("idle", true, settle + Estimate::seconds(IDLE_S)),
        ("leases that expire together", leases > 0, expiry),
        ("compaction", revisions > 0, compaction),
        ("idle connections", connections > 0, settle + baseline.times(3)),
    ];
    let others = others.into_iter().filter(|(name, runs, _)| *runs && setup.is_selected(name));
    let loads = SAFE.iter().chain(VOLATILE).filter(|it| setup.is_selected(it.name)).count();
    let round = Estimate::seconds(seconds).times(2 * loads)
        + probe::estimate(true).times(loads.min(2))
        + others.map(|(.., time)| time).sum();
    let slow_lists = Estimate::UNKNOWN.times(setup.is_selected_explicitly("slow lists").into());
    round.times(setup.rounds) + slow_lists + on_request::estimate(setup)
}

/// Runs the selected measures.
pub fn run(setup: &Setup, results: &mut Results) -> io::Result<()> {
    let measures = SAFE.len() + VOLATILE.len();
    let steps = setup.rounds * (1 + 2 * (measures + usize::from(setup.options.keys > 0)));
    let measured = Run { setup, results, bar: progress::bar("compare", steps as u64) }.by_default();
    let measured = measured.and_then(|()| on_request::measure(setup, results));
    if measured.is_ok() && results.row_count() == 0 && results.notes.is_empty() {
        let text = "nothing was measured: check --only and --rounds (see --help)";
        return Err(io::Error::other(text));
    }
    measured
}

struct Run<'a> {
    setup: &'a Setup,
    results: &'a mut Results,
    bar: ProgressBar,
}

impl Run<'_> {
    /// Runs the measures that do not have to be named by `--only`.
    fn by_default(&mut self) -> io::Result<()> {
        self.interleaved(&self.selected(SAFE), ("", ""))?;
        self.add_unix_tcp_ratios();
        self.interleaved(&self.selected(VOLATILE), ("--unsafe-no-fsync", "--fsync=memory"))?;
        if self.setup.options.keys > 0 && self.is_selected("large store, restart") {
            self.large_store()?;
        }
        self.interference()
    }

    fn is_selected(&self, name: &str) -> bool {
        self.setup.is_selected(name)
    }

    fn selected(&self, measures: &'static [Measure]) -> Vec<&'static Measure> {
        measures.iter().filter(|measure| self.is_selected(measure.name)).collect()
    }

    fn servers(&self) -> io::Result<(Server, Server)> {
        Ok((self.setup.server(false)?, self.setup.server(true)?))
    }

    fn probe(&mut self) -> io::Result<()> {
        probe::measure_all(Some(&self.setup.directory), &mut self.results.probes)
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
        self.probe()?;
        for round in 0..self.setup.rounds {
            for measure in measures {
                // Alternate which server goes first.
                let order = if round % 2 == 0 { [&etcd, &ours] } else { [&ours, &etcd] };
                for server in order {
                    self.bar.set_message(measure.name);
                    let is_ours = std::ptr::eq(server, &raw const ours);

                    let samples =
                        measure.take(server, self.setup.options.seconds, &self.setup.directory);
                    let samples = samples.map_err(|error| {
                        let (binary, log) = (server.binary().display(), server.log_tail());
                        io::Error::other(format!("{binary}: {error}; {log}"))
                    });
                    self.results.add_all(measure.name, is_ours, samples?);
                    self.bar.inc(1);
                }
            }
            self.probe()?;
        }
        etcd.stop()?;
        ours.stop()
    }

    fn add_ours(&mut self, figures: Vec<Figure>) {
        figures.into_iter().for_each(|figure| self.results.add(true, figure));
    }

    /// Adds the ratio of Unix socket to TCP throughput for workloads that were measured on both.
    fn add_unix_tcp_ratios(&mut self) {
        for load in ["put, 64 × 1", "get, 64 × 1"] {
            for is_ours in [false, true] {
                let rates =
                    |kind| self.results.values(is_ours, &format!("{load}, {kind}: calls/s"));
                let ratios = rates("Unix").into_iter().zip(rates("TCP"));
                let ratios = ratios.map(|(unix, tcp)| plain("Unix ÷ TCP", unix / tcp));
                self.results.add_all(load, is_ours, ratios);
            }
        }
    }

    fn large_store(&mut self) -> io::Result<()> {
        for round in 0..self.setup.rounds {
            let (mut etcd, mut ours) = self.servers()?;
            // Alternate which server goes first.
            for is_ours in [round % 2 == 1, round % 2 == 0] {
                self.one_large_store(if is_ours { &mut ours } else { &mut etcd }, is_ours)?;
                self.bar.inc(1);
            }
            let restarts = restart::restarts(&mut ours, "/large", self.setup.options.keys)?;
            self.add_ours(restarts);
        }
        Ok(())
    }

    fn one_large_store(&mut self, server: &mut Server, is_ours: bool) -> io::Result<()> {
        self.bar.set_message(format!("{} keys", self.setup.options.keys));
        server.start()?;
        fill(server, "/few", usize::try_from(LIST_KEYS).expect("few"))?;
        fill(server, "/large", self.setup.options.keys)?;
        // Let background work triggered by the load, such as a checkpoint, finish.
        std::thread::sleep(Duration::from_secs(SETTLE_S));
        let mut add = |figure| self.results.add_all("large store", is_ours, [figure]);
        let resident = megabytes(server.resident_bytes()?);
        add(cost("resident", "MB", resident));
        let (few, many) = median_lists(server)?;
        add(cost("list of a 10 000-key prefix,", "ms", ms(few)));
        let ratio = many.as_secs_f64() / few.as_secs_f64();
        add(plain("first 10 000 of all keys ÷ that list", ratio));
        server.stop()?;
        let ready = server.start()?;
        add(cost("restart to the first read,", "ms", ms(ready)));
        server.stop()
    }

    /// Runs the Ringbolt-only measures, which have absolute targets instead of ratios to etcd.
    fn interference(&mut self) -> io::Result<()> {
        let setup = self.setup;
        for round in 0..setup.rounds {
            self.bar.set_message("Ringbolt-only measures");
            self.bar.inc(1);
            if self.is_selected("idle") {
                let mut server = setup.server(true)?;
                server.start()?;
                self.add_ours(interference::idle(&server, IDLE_S)?);
            }
            if setup.options.leases > 0 && self.is_selected("leases that expire together") {
                let mut server = setup.server(true)?;
                server.start()?;
                self.add_ours(interference::leases(&mut server, setup.options.leases)?);
            }
            if setup.options.revisions > 0 && self.is_selected("compaction") {
                let mut server = setup.server(true)?;
                server.start()?;
                self.add_ours(interference::compaction(&server, setup.options.revisions)?);
            }
            if setup.options.connections > 0 && self.is_selected("idle connections") {
                let mut server = setup.server(true)?;
                match idle_connections::measure(&mut server, setup.options.connections)? {
                    Ok(figures) => self.add_ours(figures),
                    Err(reason) if round == 0 => self.results.notes.push(reason),
                    Err(_) => {}
                }
            }
        }
        if setup.options.keys > 0 && setup.is_selected_explicitly("slow lists") {
            for method in slow_lists::METHODS {
                let mut server = setup.server(true)?;
                server.start()?;
                self.results.notes.extend(slow_lists::measure(
                    &server,
                    setup.options.keys,
                    method,
                )?);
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
