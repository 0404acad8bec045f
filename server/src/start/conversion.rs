//! Runs the conversion of etcd's data directory on a thread of its own, and meanwhile holds the
//! server's ports.
//!
//! Binding first refuses a wrong address before any file is changed, and keeps out an etcd with the
//! same flags. Probes and peers get the responses of a member that is still loading its data.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringbolt_io::{Engine, Executor, Io, error_text, make_driver, process};

use super::bind::{Binder, BoundListener};
use super::early_probes::EarlyProbes;
use super::limits::{CONVERSION_LOG_INTERVAL, CONVERSION_POLL_INTERVAL, START_EXTENSION};
use super::listen::accept_peers;
use super::signals;
use super::sockets::bind_all;
use crate::cluster::peers::{Networks, PeerPort};
use crate::config::Config;
use crate::disk::convert::{Conversion, Progress};
use crate::log;
use crate::net::handshake::Handshakes;
use crate::net::tls::Tls;
use crate::process::fatal::{FatalError, Kind};

/// Converts the directory. The ports are free again on return.
///
/// # Errors
/// A port cannot be bound, or the conversion was refused or failed.
pub fn run(
    conversion: Conversion,
    config: &Config,
    binder: &Binder,
    tls: &Arc<Tls>,
    handshakes: &Arc<Handshakes>,
) -> Result<(), FatalError> {
    // With epoll, a listener is closed as soon as it is dropped.
    let (driver, _) = make_driver(Engine::Epoll, process::seed()).map_err(|error| {
        Kind::Resources.refuse(error.to_string(), "see the limits with: ulimit -a")
    })?;
    let executor = Executor::new(driver);
    let (io, config, binder) = (executor.io(), config.clone(), binder.clone());
    let (tls, handshakes) = (tls.clone(), handshakes.clone());
    executor.run(async move {
        let _held = hold_ports(&io, &config, &binder, &handshakes).await?;
        let progress = Progress::default();
        let reported = progress.clone();
        let worker = std::thread::Builder::new()
            .name("convert".to_owned())
            .spawn(move || conversion.run(&config, &tls, &reported))
            .map_err(|error| Kind::Resources.failed(format!("convert: {}", error_text(&error))))?;
        let mut logged = io.now();
        signals::extend_start(START_EXTENSION);
        while !worker.is_finished() {
            io.sleep(CONVERSION_POLL_INTERVAL).await;
            if io.now().since(logged) >= CONVERSION_LOG_INTERVAL {
                logged = io.now();
                log::info("converting etcd's data directory", progress.fields());
                signals::extend_start(START_EXTENSION);
            }
        }
        // The converted store has yet to be loaded.
        signals::extend_start(START_EXTENSION);
        let outcome = worker.join().map_err(|_| FatalError::Panic)?;
        outcome.map_err(|error| Kind::Convert.failed(error).into())
    })
}

/// Binds every port, and serves those for probes and peers until the executor is dropped. Returns
/// the other listeners.
async fn hold_ports(
    io: &Io,
    config: &Config,
    binder: &Binder,
    handshakes: &Arc<Handshakes>,
) -> Result<(Vec<BoundListener>, Vec<EarlyProbes>), FatalError> {
    let names = config.keyspaces.iter().map(|keyspace| keyspace.name.clone()).collect();
    let port = PeerPort::new(io, Networks::new(io, handshakes.clone(), names, BTreeMap::new()));
    let (mut idle, mut probes) = (Vec::new(), Vec::new());
    for index in 0..config.keyspaces.len() {
        let sockets = bind_all(io, binder, config, index).await;
        let sockets = sockets.map_err(|error| Kind::Listen.failed(error))?;
        for listener in sockets.peer {
            let accepting = accept_peers(io.clone(), listener, port.clone(), handshakes.clone());
            io.spawn("peer-listener", accepting);
        }
        let metrics: Vec<_> = sockets.metrics.into_iter().map(Rc::new).collect();
        probes.push(EarlyProbes::serve(io, config, handshakes, index, &metrics));
        idle.extend(sockets.client.into_iter().chain(sockets.http));
    }
    Ok((idle, probes))
}
