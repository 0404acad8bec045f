//! Holds the server's ports while the start does something long, before the shards exist.
//!
//! Probes and peers meanwhile get the responses of a member that is still loading its data.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringbolt_io::{Engine, Executor, Io, make_driver, process};

use super::bind::{Binder, BoundListener};
use super::early_probes::EarlyProbes;
use super::listen::accept_peers;
use super::sockets::bind_all;
use crate::cluster::peers::{Networks, PeerPort};
use crate::config::Config;
use crate::net::handshake::Handshakes;
use crate::process::fatal::{Kind, Refusal};

/// Binds every port, and then runs `work` to its end. The ports are free again on return.
///
/// # Errors
/// A port cannot be bound.
pub fn during<T: 'static, F: Future<Output = T> + 'static>(
    config: &Config,
    binder: &Binder,
    handshakes: &Arc<Handshakes>,
    work: impl FnOnce(Io) -> F,
) -> Result<T, Refusal> {
    // Use epoll, because there a listener is closed as soon as it is dropped, which frees its port.
    let (driver, _) = make_driver(Engine::Epoll, process::seed()).map_err(|error| {
        Kind::Resources.refuse(error.to_string(), "see the limits with: ulimit -a")
    })?;
    let executor = Executor::new(driver);
    let (io, config, binder) = (executor.io(), config.clone(), binder.clone());
    let (handshakes, work) = (handshakes.clone(), work(io.clone()));
    executor.run(async move {
        let _held = hold_ports(&io, &config, &binder, &handshakes).await?;
        Ok(work.await)
    })
}

/// Binds every port, and serves those for probes and peers until the executor is dropped. Returns
/// the other listeners.
async fn hold_ports(
    io: &Io,
    config: &Config,
    binder: &Binder,
    handshakes: &Arc<Handshakes>,
) -> Result<(Vec<BoundListener>, Vec<EarlyProbes>), Refusal> {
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
