//! The CPU time that a put takes on the keyspace's home shard when another shard has the
//! connections. It bounds the rate that more cores can give.

use std::io;
use std::time::Duration;

use super::{FAILED, Subject};
use crate::client::Connection;
use crate::driver::float;
use crate::driver::messages::current_revision;
use crate::load::fill::preload;
use crate::load::workload::Workload;
use crate::load::{Load, Shape, VALUE_BYTES};
use crate::measures::results::{cost, plain};
use crate::report::model::Figure;
use crate::server::Server;

const SHAPE: Shape = Shape { connections: 8, streams: 125, value_bytes: VALUE_BYTES };
const FLAGS: &[&str] = &["--shards=2", "--home-connections=0", "--dedicated-home-shard"];
/// The figure for each of Ringbolt's serving threads, and the thread's name.
const THREADS: [(&str, &str); 2] = [("CPU", "shard-0"), ("other shard's CPU", "shard-1")];

/// Measures puts at 8 × 125. For etcd there is only the CPU time of the whole process.
pub fn measure(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let time = Duration::from_secs(subject.setup.options.seconds);
    let (flags, threads) = if subject.is_ours { (FLAGS, &THREADS[..]) } else { (&[][..], &[][..]) };
    subject.with_cluster(flags, |cluster| {
        let server = &cluster.members[0];
        preload(server)?;
        server.wait_until_writes_stop()?;
        let open = (0..SHAPE.connections).map(|_| connect(server, subject.is_ours));
        let mut open = open.collect::<io::Result<Vec<_>>>()?;
        let stopwatch = cluster.stopwatch()?;
        let take = || Ok(open.pop().expect("one is open for each client"));
        let outcome =
            Load::new(Workload::Put, SHAPE).run_on(&server.tcp(), take, |ran| ran < time)?;
        let used = stopwatch.read()?;
        subject.warn(outcome.failure());
        let per_put = |name, time| cost(name, "µs/put", outcome.us_per_call(time));
        let each = threads.iter().map(|(figure, name)| Ok(per_put(*figure, used.thread(name)?)));
        let mut figures = each.collect::<io::Result<Vec<_>>>()?;
        figures.extend([
            per_put("server CPU", used.all),
            plain("puts/s", outcome.per_second()),
            plain(FAILED, float(outcome.failed)),
        ]);
        Ok(figures)
    })
}

/// Connects, and checks that Ringbolt does not serve the connection on the home shard.
fn connect(server: &Server, is_ours: bool) -> io::Result<Connection> {
    let mut connection = Connection::open(&server.tcp())?;
    current_revision(&mut connection)?;
    if is_ours && server.metric("ringbolt_connections{place=\"home\"}")? > 0.0 {
        return Err(io::Error::other("the home shard serves a connection"));
    }
    Ok(connection)
}
