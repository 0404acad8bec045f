//! The write load of three kube-apiservers: large updates, watchers with `prev_kv`, compactions.

use std::io;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::{FAILED, MISSING, Subject, latencies};
use crate::driver::float;
use crate::load::kubernetes::{self, Background, Report};
use crate::load::workload::Workload;
use crate::load::{Load, Shape};
use crate::measures::POD_BYTES;
use crate::measures::results::{cost, plain, rate};
use crate::report::model::{BUSIEST, Figure};
use crate::values::Kind;

/// Three apiservers that update pods.
pub const PODS: Shape = Shape { connections: 3, streams: 32, value_bytes: POD_BYTES };
const BACKGROUND: Background =
    Background { watchers: 3, compact_every: Some(Duration::from_secs(4)) };

/// Measures updates of 10 KB.
pub fn pods(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    measure(subject, PODS, chosen_values(subject))
}

/// Measures updates of 10 KB that share nothing.
pub fn random_pods(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    measure(subject, PODS, Kind::Random)
}

/// Measures updates of 100 KB.
pub fn large_objects(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    measure(
        subject,
        Shape { connections: 3, streams: 8, value_bytes: 10 * POD_BYTES },
        chosen_values(subject),
    )
}

fn chosen_values(subject: Subject<'_>) -> Kind {
    subject.setup.options.values.unwrap_or(Kind::Similar)
}

/// All clients connect to the leader.
fn measure(subject: Subject<'_>, shape: Shape, values: Kind) -> io::Result<Vec<Figure>> {
    let time = Duration::from_secs(subject.setup.options.kubernetes_seconds);
    subject.with_cluster(&[], |cluster| {
        let leader = cluster.wait_for_leader()?;
        let endpoint = cluster.members[leader.index].tcp();
        let (stopwatch, client_before) = (cluster.stopwatch()?, own_cpu()?);
        let mut load = Load { values, ..Load::new(Workload::Update, shape) };
        let report = kubernetes::run(&endpoint, &mut load, BACKGROUND, |ran| ran < time)?;
        let (servers, client) = (stopwatch.read()?, own_cpu()? - client_before);
        subject.warn(report.failure());
        let Report { load, delivery, compactions } = report;
        let elections = cluster.wait_for_leader()?.term - leader.term;
        let mut figures = vec![rate(load.per_second())];
        figures.extend(latencies(&load));
        figures.extend([
            plain(FAILED, float(load.failed + compactions.failed)),
            plain(MISSING, float(delivery.missing)),
            plain("events without prev_kv", float(delivery.without_previous)),
            plain("ms from the last call to the last event", delivery.lag.as_secs_f64() * 1e3),
            plain("compactions", float(compactions.accepted)),
            plain("elections", float(elections)),
            cost("server CPU", "µs/call", load.us_per_call(servers.all)),
            cost(BUSIEST, "µs/call", load.us_per_call(servers.busiest())),
            cost("client CPU", "µs/call", load.us_per_call(client)),
        ]);
        Ok(figures)
    })
}

fn own_cpu() -> io::Result<Duration> {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).map_err(io::Error::other)
}
