//! The server under test: a child process with a Unix socket, and TCP listeners with and without
//! TLS.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use procfs::FromRead;
use procfs::process::StatM;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};

use crate::rig::process::{Launcher, Process, free_address};
use crate::rig::wire::Wire;

const READY_TIME_MAX: Duration = Duration::from_secs(20);

/// A running server. It is killed when dropped.
pub struct Server {
    /// The server's process.
    pub process: Process,
    socket: PathBuf,
    /// The TCP client address, as `host:port`.
    pub address: String,
    /// The address of the TLS client listener.
    pub tls_address: String,
    /// The address of the peer listener, which uses TLS.
    pub peer_address: String,
    /// The configuration of a TLS client that trusts both TLS listeners.
    pub tls_client: Arc<ClientConfig>,
}

impl Server {
    /// Starts `binary` in an empty directory and waits until it is ready.
    ///
    /// # Errors
    /// The server did not start. The error includes its log.
    pub fn start(binary: &Path, directory: &Path, flags: &[String]) -> Result<Server, String> {
        fs::create_dir_all(directory).map_err(|error| error.to_string())?;
        let [address, tls_address, peer_address] =
            [free_address()?, free_address()?, free_address()?];
        let tls_client = make_certificate(directory).map_err(|error| error.to_string())?;
        let tls_flags = ["cert", "key", "peer-cert", "peer-key"]
            .map(|name| format!("--{name}-file={}", directory.join("server.pem").display()));
        let [socket, data, log] = ["sock", "data", "log"].map(|name| directory.join(name));
        let urls = [
            format!("http://{address}"),
            format!("https://{tls_address}"),
            format!("unix://{}", socket.display()),
        ];
        let peer_url = format!("https://{peer_address}");
        let mut launcher = Launcher::single_member(binary, &data, &urls, &peer_url, log);
        launcher.args.extend(tls_flags);
        launcher.args.extend_from_slice(flags);
        let mut process = launcher.start()?;
        process.ready(READY_TIME_MAX)?;
        Ok(Server { process, socket, address, tls_address, peer_address, tls_client })
    }

    /// Path of the Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.socket.clone()
    }

    /// Connects to the Unix socket without sending anything.
    ///
    /// # Errors
    /// An I/O error.
    pub fn connect(&self) -> Result<Wire, String> {
        Wire::dial(&self.socket)
    }

    /// As `connect`, over TCP.
    ///
    /// # Errors
    /// An I/O error.
    pub fn connect_tcp(&self) -> Result<Wire, String> {
        Wire::dial_tcp(&self.address)
    }
}

/// How many files a process has open.
#[must_use]
pub fn open_files(process: u32) -> usize {
    fs::read_dir(format!("/proc/{process}/fd")).map_or(0, Iterator::count)
}

/// The current resident set size of a process.
#[must_use]
pub fn resident_bytes(process: u32) -> u64 {
    StatM::from_file(format!("/proc/{process}/statm"))
        .map_or(0, |pages| pages.resident * procfs::page_size())
}

/// Writes a self-signed certificate and its key into `server.pem`, and returns a client that trusts
/// it.
fn make_certificate(directory: &Path) -> Result<Arc<ClientConfig>, Box<dyn std::error::Error>> {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(directory.join("server.pem"), own.cert.pem() + &own.signing_key.serialize_pem())?;
    let mut roots = RootCertStore::empty();
    roots.add(own.cert.der().clone())?;
    let config = ClientConfig::builder_with_provider(default_provider().into());
    let config = config.with_safe_default_protocol_versions()?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}
