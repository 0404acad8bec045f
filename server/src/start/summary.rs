//! The summary that the human log format shows when the server is ready.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ringbolt_connect::file::quoted;
use ringbolt_connect::text::shell_word;
use ringbolt_io::Address;

use super::events::Cluster;
use super::sockets::Endpoints;
use crate::config::Config;
use crate::config::keyspace::Fsync;
use crate::config::number::GoDuration;
use crate::config::url::{BindAddress, Url};
use crate::log::human::Summary;
use crate::version::{RELEASE, SERVER_VERSION};

/// A keyspace at the moment when it begins to serve clients.
pub struct Serving {
    /// The keyspace's index in the configuration.
    pub index: usize,
    /// The addresses of the keyspace's listeners.
    pub endpoints: Endpoints,
    pub(super) keys_count: u64,
    pub(super) has_auth: bool,
    pub(super) cluster: Cluster,
}

/// The first line of a summary.
#[must_use]
pub fn headline() -> String {
    format!("Ringbolt {RELEASE} is ready, and serves the API of etcd {SERVER_VERSION}.")
}

/// The summary of a server. `keyspaces` are in the order of the configuration.
pub(super) fn of(config: &Config, keyspaces: &[Serving]) -> Summary {
    let mut summary = Summary { headline: headline(), rows: Vec::new() };
    let Some((default, others)) = keyspaces.split_first() else { return summary };
    summary.add("Clients", default.endpoints.client.iter().map(listener));
    summary.add("Cluster", default.cluster.description(&config.name));
    let contents = match default.keys_count {
        0 => "no keys yet".to_owned(),
        1 => "1 key".to_owned(),
        count => format!("{count} keys"),
    };
    summary.add("Data", [format!("{} ({contents})", config.data_dir.display())]);
    summary.add("Fsync", [durability(config, config.default_keyspace().fsync)]);
    for other in others {
        let keyspace = &config.keyspaces[other.index];
        let urls = Vec::from_iter(other.endpoints.client.iter().map(listener));
        let fsync = Some(keyspace.fsync).filter(|it| *it != config.default_keyspace().fsync);
        summary.add("Keyspace", [format!("{} at {}", keyspace.name, urls.join(", "))]);
        summary.add("", fsync.map(|fsync| durability(config, fsync)));
    }
    summary.add("Status", status_page(config, &default.endpoints));
    summary.add("Try", command(config, default));
    summary
}

fn durability(config: &Config, fsync: Fsync) -> String {
    let loss = match fsync {
        Fsync::Safe => "no acknowledged write is lost, even if the power fails".to_owned(),
        Fsync::NoFsync => {
            let interval = GoDuration::from_std(config.flush_interval);
            format!("a power loss can drop the last {interval} of writes")
        }
        Fsync::Memory => "all data is lost when this process ends".to_owned(),
    };
    format!("{}: {loss}", fsync.as_str())
}

/// A listener as a client on this machine reaches it.
fn listener(url: &Url) -> String {
    let others = if is_wildcard(url) { " (and every other address of this machine)" } else { "" };
    format!("{}{others}", local(url))
}

fn is_wildcard(url: &Url) -> bool {
    matches!(url.listen_address(), Ok(Address::Tcp(address)) if address.ip().is_unspecified())
}

/// The URL of a listener that works from any directory on this machine.
fn local(url: &Url) -> Url {
    match url.listen_address() {
        Ok(Address::Tcp(mut address)) => {
            if address.ip().is_unspecified() {
                address = SocketAddr::from((Ipv4Addr::LOCALHOST, address.port()));
            }
            Url { host: address.to_string(), ..url.clone() }
        }
        Ok(Address::Unix(path)) => {
            Url { host: String::new(), path: absolute(&path).display().to_string(), ..url.clone() }
        }
        _ => url.clone(),
    }
}

/// As [`local`], but prefers the advertised URL of a TLS port, which its certificate names.
fn dialed(config: &Config, url: &Url) -> Url {
    let port = |url: &Url| match url.bind_address() {
        BindAddress::Tcp(_, port) if url.is_tls() => Some(port),
        _ => None,
    };
    let advertised = &config.default_keyspace().advertise_client_urls;
    let mut advertised = advertised.iter().filter(|url| !is_wildcard(url));
    let same_port = advertised.find(|it| port(it).is_some() && port(it) == port(url));
    same_port.cloned().unwrap_or_else(|| local(url))
}

/// The address of the status page for a browser, or a hint if only Unix sockets serve it.
fn status_page(config: &Config, endpoints: &Endpoints) -> Vec<String> {
    let hint = "needs a TCP port: add --listen-metrics-urls=http://127.0.0.1:2381";
    let web = if endpoints.http.is_empty() { &endpoints.client } else { &endpoints.http };
    let tcp = web.iter().chain(&endpoints.metrics).filter(|url| !url.is_unix());
    let Some(url) = tcp.min_by_key(|url| url.is_tls()) else { return vec![hint.to_owned()] };
    let mut lines = vec![format!("{}/ui", dialed(config, url))];
    if url.is_tls() && needs_certificate(config) {
        lines.push("(the browser needs a client certificate)".to_owned());
    }
    lines
}

fn needs_certificate(config: &Config) -> bool {
    config.security.client.client_cert_auth || config.security.client.trusted_ca_file.is_some()
}

/// A command to paste. It uses curl on a machine without etcdctl, where that is as simple.
fn command(config: &Config, serving: &Serving) -> Vec<String> {
    let Endpoints { client, http, .. } = &serving.endpoints;
    let Some(url) = client.iter().min_by_key(|url| (url.is_tls(), url.is_unix())) else {
        return Vec::new();
    };
    let is_plain = !url.is_tls() && !url.is_unix() && http.is_empty();
    if is_plain && !is_installed("etcdctl") && is_installed("curl") {
        let hint = "(to put and get keys, install etcdctl, which is etcd's client)";
        return vec![
            format!("curl {}", shell_word(&format!("{}/health", local(url)))),
            hint.into(),
        ];
    }
    let mut words = vec!["etcdctl".to_owned()];
    if url.is_tls() {
        words.extend(tls_flags(config));
    }
    words.extend(serving.has_auth.then(|| "--user=root".to_owned()));
    words.extend(["put", "greeting", "hello"].map(str::to_owned));
    let command = words.join(" ");
    // Pass the endpoint in the variable, because etcdctl refuses --endpoints in a shell that has
    // that variable set.
    let endpoint = dialed(config, url).to_string();
    let mut lines = vec![format!("ETCDCTL_ENDPOINTS={} {command}", shell_word(&endpoint))];
    if url.is_tls() && needs_certificate(config) {
        lines.push("(if this certificate is only for servers, give a client's)".to_owned());
    }
    lines
}

/// etcdctl's flags for a TLS port. The server knows no client's certificate, so the flags name the
/// server's own.
fn tls_flags(config: &Config) -> Vec<String> {
    let tls = &config.security.client;
    let flag = |name: &str, file: &Option<PathBuf>| {
        file.as_ref().map(|file| format!("--{name}={}", quoted(&absolute(file))))
    };
    // Trusting the certificate itself works whichever CA has signed it.
    let mut flags = match flag("cacert", &tls.cert_file) {
        Some(trust) => vec![trust],
        None => vec!["--insecure-transport=false".into(), "--insecure-skip-tls-verify".into()],
    };
    if needs_certificate(config) {
        let (certificate, key) = match tls.client_cert_file {
            Some(_) => (&tls.client_cert_file, &tls.client_key_file),
            None => (&tls.cert_file, &tls.key_file),
        };
        flags.extend(flag("cert", certificate).into_iter().chain(flag("key", key)));
    }
    flags
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
