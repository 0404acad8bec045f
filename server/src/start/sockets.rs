//! Binds all listeners of a keyspace.

use ringbolt_io::Io;

use super::bind::{Binder, BoundListener};
use crate::config::Config;
use crate::config::keyspace::DEFAULT_NAME;
use crate::config::url::{Scheme, Url, client_listeners};
use crate::log;
use crate::net::unix_access::SocketUse;

/// The listeners of one keyspace, by kind of port.
pub struct Sockets {
    /// `--listen-client-urls`, or those of `--keyspace`.
    pub client: Vec<BoundListener>,
    /// `--listen-client-http-urls`.
    pub http: Vec<BoundListener>,
    /// `--listen-metrics-urls`.
    pub metrics: Vec<BoundListener>,
    /// `--listen-peer-urls`.
    pub peer: Vec<BoundListener>,
    /// The addresses of all these.
    pub endpoints: Endpoints,
}

/// The URLs at which a keyspace's listeners can be reached, with their real ports.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields are named as those of `Sockets`")]
pub struct Endpoints {
    pub client: Vec<Url>,
    pub http: Vec<Url>,
    pub metrics: Vec<Url>,
    pub peer: Vec<Url>,
}

/// Binds the listeners of the keyspace at `index`. An error has the cause and the next step.
pub async fn bind_all(
    io: &Io,
    binder: &Binder,
    config: &Config,
    index: usize,
) -> Result<Sockets, String> {
    let keyspace = &config.keyspaces[index];
    let is_default = keyspace.name == DEFAULT_NAME;
    // The peer, metrics and client HTTP ports exist once per process, on the default keyspace.
    let shared = |urls: &[Url]| if is_default { urls.to_vec() } else { Vec::new() };
    let client_flag = match is_default {
        true => "--listen-client-urls".to_owned(),
        false => format!("--keyspace {},listen-client-urls=", keyspace.name),
    };
    let peer = shared(&config.listen_peer_urls);
    let peer = bind_each(io, binder, peer.iter(), SocketUse::Peers, "--listen-peer-urls").await;
    let peer = peer.inspect_err(|error| {
        log::error_before_fatal("creating peer listener failed", error.clone());
    })?;
    let http = shared(&config.listen_client_http_urls);
    let metrics = shared(&config.listen_metrics_urls);
    let optional = keyspace.optional_url.as_slice();
    let required: Vec<Url> =
        keyspace.listen_client_urls.iter().filter(|url| !optional.contains(url)).cloned().collect();
    let mut client = bind_clients(io, binder, &required, &client_flag).await?;
    match bind_clients(io, binder, optional, &client_flag).await {
        Ok(optional) => client.extend(optional),
        Err(error) => log::warn("there is no Unix socket", vec![("error", error.into())]),
    }
    let http = bind_clients(io, binder, &http, "--listen-client-http-urls").await?;
    let metrics = bind_clients(io, binder, &metrics, "--listen-metrics-urls").await?;
    let endpoints = Endpoints {
        client: urls_of(&client),
        http: urls_of(&http),
        metrics: urls_of(&metrics),
        peer: urls_of(&peer),
    };
    Ok(Sockets { client, http, metrics, peer, endpoints })
}

/// The URLs of the listeners. One that serves its address with and without TLS has two.
fn urls_of(listeners: &[BoundListener]) -> Vec<Url> {
    let mut urls = Vec::new();
    for BoundListener { url, admits_plaintext, .. } in listeners {
        let scheme = if url.is_unix() { Scheme::Unix } else { Scheme::Http };
        urls.extend(admits_plaintext.then(|| Url { scheme, ..url.clone() }));
        urls.push(url.clone());
    }
    urls
}

/// Binds an address that is listed with and without TLS once, for both.
async fn bind_clients(
    io: &Io,
    binder: &Binder,
    urls: &[Url],
    flag: &str,
) -> Result<Vec<BoundListener>, String> {
    let mut listeners =
        bind_each(io, binder, client_listeners(urls), SocketUse::Clients, flag).await?;
    for (bound, url) in listeners.iter_mut().zip(client_listeners(urls)) {
        bound.admits_plaintext = url.is_dual_in(urls);
    }
    Ok(listeners)
}

async fn bind_each(
    io: &Io,
    binder: &Binder,
    urls: impl Iterator<Item = &Url>,
    socket_use: SocketUse,
    flag: &str,
) -> Result<Vec<BoundListener>, String> {
    let mut bound = Vec::new();
    for url in urls {
        bound.push(binder.bind(io, url, socket_use, flag).await?);
    }
    Ok(bound)
}
