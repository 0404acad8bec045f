//! The server under test: a child process with a Unix socket, and TCP listeners with and without
//! TLS.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};

const READY_TIME_MAX: Duration = Duration::from_secs(20);
const PAGE_BYTES: u64 = 4096;

/// A running server. It is killed when dropped.
pub struct Server {
    child: Child,
    directory: PathBuf,
    /// The TCP client address, as `host:port`.
    pub address: String,
    /// The address of the TLS client listener.
    pub tls_address: String,
    /// The address of the peer listener, which uses TLS.
    pub peer_address: String,
    /// The configuration of a client that trusts both.
    pub tls_client: Arc<ClientConfig>,
}

impl Server {
    /// Starts `binary` in an empty directory and waits until it is ready.
    ///
    /// # Errors
    /// The server did not start. The error includes its log.
    pub fn start(binary: &Path, directory: &Path, flags: &[String]) -> Result<Server, String> {
        let text = |error: std::io::Error| error.to_string();
        fs::create_dir_all(directory).map_err(text)?;
        let [address, tls_address, peer_address] = free_addresses().map_err(text)?;
        let tls_client = make_certificate(directory).map_err(|error| error.to_string())?;
        let tls_flags = ["cert", "key", "peer-cert", "peer-key"]
            .map(|name| format!("--{name}-file={}", directory.join("server.pem").display()));
        let socket = directory.join("sock");
        let log = fs::File::create(directory.join("log")).map_err(text)?;
        let urls = format!("http://{address},https://{tls_address},unix://{}", socket.display());
        let peers = format!("https://{peer_address}");
        let child = Command::new(binary)
            .arg(format!("--data-dir={}", directory.join("data").display()))
            .arg(format!("--listen-client-urls={urls}"))
            .arg(format!("--advertise-client-urls=http://{address}"))
            .arg(format!("--listen-peer-urls={peers}"))
            .arg(format!("--initial-advertise-peer-urls={peers}"))
            .arg(format!("--initial-cluster=default={peers}"))
            .args(tls_flags)
            .args(flags)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(|error| format!("{}: {error}", binary.display()))?;
        let directory = directory.to_path_buf();
        let mut server =
            Server { child, directory, address, tls_address, peer_address, tls_client };
        let until = Instant::now() + READY_TIME_MAX;
        while !server.log().contains("ready to serve client requests") {
            if Instant::now() > until || !server.is_alive() {
                return Err(format!("the server did not start:\n{}", server.log()));
            }
            sleep(Duration::from_millis(20));
        }
        Ok(server)
    }

    /// Path of the Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.join("sock")
    }

    /// The server's complete log so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Whether the process still runs.
    pub fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// The process id, for reading `/proc`.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _gone_already = self.child.kill();
        let _gone_already = self.child.wait();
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
    let text = fs::read_to_string(format!("/proc/{process}/statm")).unwrap_or_default();
    let pages: u64 =
        text.split_whitespace().nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * PAGE_BYTES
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

/// Three different loopback addresses without a listener.
fn free_addresses() -> std::io::Result<[String; 3]> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let listeners = [bind()?, bind()?, bind()?];
    let [first, second, third] = listeners.each_ref().map(TcpListener::local_addr);
    Ok([first?, second?, third?].map(|address| address.to_string()))
}
