//! Measures how a fourth voting member joins a large Ringbolt cluster that is serving puts.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, RangeRequest, RangeResponse,
};

use crate::client::Connection;
use crate::driver::Estimate;
use crate::driver::float;
use crate::driver::messages::put;
use crate::limits::{JOIN_FILL_CONNECTIONS, MEMBER_POLL_INTERVAL, READY_S_MAX, STABLE_S_MAX};
use crate::load::fill::{numbered_key, pipeline};
use crate::load::workload::Workload;
use crate::load::{self, Shape, VALUE_BYTES, result_of};
use crate::measures::results::{Results, cost, plain};
use crate::measures::setup::Setup;
use crate::measures::{POD_BYTES, megabytes};
use crate::report::model::Figure;
use crate::server::Server;
use crate::server::cluster::{Cluster, connect_if_caught_up};
use crate::values::random;

const NAME: &str = "a member joins under load";
/// The load is moderate, because the history that it writes counts as the leader's extra memory.
const LOAD: Shape = Shape { connections: 16, streams: 1, value_bytes: VALUE_BYTES };
const MIB_PER_MB: f64 = 1e6 / (1024.0 * 1024.0);

/// The fill takes most of the time.
pub fn estimate(setup: &Setup) -> Estimate {
    let keys = u64::from(setup.options.join_megabytes) * 1_000_000 / POD_BYTES as u64;
    Estimate::of_fill(keys).times(setup.is_selected(NAME).into())
}

/// Fills a new cluster and adds a member to it, once.
pub fn measure(setup: &Setup, results: &mut Results) -> io::Result<()> {
    if setup.options.join_megabytes == 0 || !setup.is_selected(NAME) {
        return Ok(());
    }
    let keys = u64::from(setup.options.join_megabytes) * 1_000_000 / POD_BYTES as u64;
    let mut cluster = setup.spawn_cluster(true)?;
    let figures = take(&mut cluster, keys).map_err(|error| cluster.explain(&error))?;
    results.add_all(NAME, true, figures);
    Ok(())
}

fn take(cluster: &mut Cluster, keys: u64) -> io::Result<Vec<Figure>> {
    let leader = cluster.wait_for_leader()?;
    fill(&cluster.members[leader.index], keys)?;
    let leader = cluster.wait_for_leader()?;
    let mut joiner = cluster.prepare_joiner()?;
    let server = &cluster.members[leader.index];

    let resident_before = server.resident_bytes()?;
    add_member(server, &joiner)?;
    let is_joining = AtomicBool::new(true);
    let should_continue = || is_joining.load(Ordering::Relaxed);
    let (took, outcome, resident_peak) = scope(|scope| {
        let load = scope
            .spawn(|| load::run_while(&server.tcp(), Workload::Put, LOAD, |_| should_continue()));
        let peak = scope.spawn(|| resident_peak(server, should_continue));
        let took = catch_up(&mut joiner);
        is_joining.store(false, Ordering::Relaxed);
        (took, result_of(load), result_of(peak))
    });
    let (took, outcome) = (took?, outcome?);
    let extra_bytes = resident_peak?.saturating_sub(resident_before);

    check_keys(&joiner, keys)?;
    if cluster.wait_for_leader()? != leader {
        return Err(io::Error::other("the leader changed while the member joined"));
    }
    Ok(vec![
        plain("s until caught up", took.as_secs_f64()),
        cost("leader's extra resident", "MiB", megabytes(extra_bytes) * MIB_PER_MB),
        plain("puts/s meanwhile", outcome.per_second()),
        cost("slowest put,", "ms", float(outcome.latency_us.max()) / 1e3),
        plain("failed puts", float(outcome.failed)),
    ])
}

/// Writes `keys` pod-sized values over several connections.
fn fill(leader: &Server, keys: u64) -> io::Result<()> {
    let fill_share = |share: u64| {
        let count = keys.saturating_sub(share).div_ceil(JOIN_FILL_CONNECTIONS);
        pipeline(&leader.tcp(), "/etcdserverpb.KV/Put", count, POD_BYTES + 100, |number| {
            let key = numbered_key("/join", number * JOIN_FILL_CONNECTIONS + share);
            put(key, &random(POD_BYTES)).encode_to_vec()
        })
    };
    scope(|scope| {
        let threads: Vec<_> = (0..JOIN_FILL_CONNECTIONS)
            .map(|share| scope.spawn(move || fill_share(share)))
            .collect();
        threads.into_iter().try_for_each(result_of)
    })
}

/// Adds `joiner` to the cluster. It retries, because a cluster refuses new members until its
/// existing ones have been connected for a while.
fn add_member(leader: &Server, joiner: &Server) -> io::Result<()> {
    let request = MemberAddRequest { peer_ur_ls: vec![joiner.peer_url()], is_learner: false };
    let mut connection = Connection::open(&leader.tcp())?;
    let begin = Instant::now();
    loop {
        match connection.request::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &request) {
            Ok(_) => return Ok(()),
            Err(error) if begin.elapsed().as_secs() >= STABLE_S_MAX => return Err(error),
            Err(_) => sleep(10 * MEMBER_POLL_INTERVAL),
        }
    }
}

/// Starts the member and returns the time until it answers a linearizable read promptly.
fn catch_up(joiner: &mut Server) -> io::Result<Duration> {
    let begin = Instant::now();
    joiner.spawn()?;
    while connect_if_caught_up(joiner).is_err() {
        if !joiner.is_running() || begin.elapsed().as_secs() >= READY_S_MAX {
            let status = joiner.status_and_log_tail();
            return Err(io::Error::other(format!("the new member did not catch up: {status}")));
        }
        sleep(MEMBER_POLL_INTERVAL);
    }
    Ok(begin.elapsed())
}

fn resident_peak(server: &Server, should_continue: impl Fn() -> bool) -> io::Result<u64> {
    let mut peak = 0;
    while should_continue() {
        peak = peak.max(server.resident_bytes()?);
        sleep(MEMBER_POLL_INTERVAL);
    }
    Ok(peak)
}

/// Checks that the member's own store holds all keys that [`fill`] wrote.
fn check_keys(member: &Server, keys: u64) -> io::Result<()> {
    let request = RangeRequest {
        key: "/join/".into(),
        range_end: "/join0".into(),
        count_only: true,
        serializable: true,
        ..RangeRequest::default()
    };
    let RangeResponse { count, .. } =
        Connection::open(&member.unix())?.request("/etcdserverpb.KV/Range", &request)?;
    if u64::try_from(count) != Ok(keys) {
        return Err(io::Error::other(format!("the new member has {count} of {keys} keys")));
    }
    Ok(())
}
