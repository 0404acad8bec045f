//! Starts, stops and inspects the server processes under test.

pub mod cluster;

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::{Pid, Signal, kill_process};

use crate::certificates::Certificates;
use crate::client::{Connection, Endpoint};
use crate::limits::{CHECKPOINT_POLL_INTERVAL, READY_S_MAX, SETTLE_S};

/// An etcd or Ringbolt process. Dropping it kills the process and deletes its directory.
pub struct Server {
    binary: PathBuf,
    directory: PathBuf,
    port: u16,
    name: String,
    /// The name and the client port of each initial member.
    initial_cluster: Vec<(String, u16)>,
    /// With these, the TCP ports demand mutual TLS.
    certificates: Option<Arc<Certificates>>,
    /// Flags in addition to the common ones in [`Server::spawn`].
    flags: Vec<String>,
    child: Option<Child>,
}

impl Server {
    /// Prepares a server without starting it. `directory` is deleted and recreated.
    pub fn new(binary: &Path, directory: &Path, port: u16) -> io::Result<Server> {
        let binary = locate(binary)?;
        let _ = std::fs::remove_dir_all(directory);
        std::fs::create_dir_all(directory)?;
        let directory = directory.canonicalize()?;
        Ok(Server {
            binary,
            directory,
            port,
            name: "m".to_owned(),
            initial_cluster: vec![("m".to_owned(), port)],
            certificates: None,
            flags: Vec::new(),
            child: None,
        })
    }

    /// Makes the server the member `name` of a cluster, instead of its only member.
    /// `initial_cluster` has the name and the client port of each member.
    pub fn in_cluster(mut self, name: String, initial_cluster: Vec<(String, u16)>) -> Server {
        (self.name, self.initial_cluster) = (name, initial_cluster);
        self
    }

    /// Demands mutual TLS from peers and TCP clients, if there are certificates. The Unix socket
    /// stays plaintext.
    pub fn with_certificates(mut self, certificates: Option<Arc<Certificates>>) -> Server {
        self.certificates = certificates;
        self
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Returns the URL that other members connect to.
    pub fn peer_url(&self) -> String {
        self.url(self.port + 1)
    }

    /// Adds a command-line flag.
    pub fn with_flag(mut self, flag: &str) -> Server {
        self.flags.push(flag.to_owned());
        self
    }

    /// Makes the next start run another binary on the same directory.
    pub fn set_binary(&mut self, binary: &Path) -> io::Result<()> {
        self.binary = locate(binary)?;
        Ok(())
    }

    /// Returns the absolute path of the binary.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Returns the TCP client endpoint.
    pub fn tcp(&self) -> Endpoint {
        let address = format!("127.0.0.1:{}", self.port);
        match &self.certificates {
            Some(certificates) => Endpoint::Tls(address, certificates.client.clone()),
            None => Endpoint::Tcp(address),
        }
    }

    /// Returns the Unix socket client endpoint.
    pub fn unix(&self) -> Endpoint {
        Endpoint::Unix(self.directory.join("sock"))
    }

    /// Starts the process without waiting for it to become ready.
    pub fn spawn(&mut self) -> io::Result<()> {
        let (client, peer) = (self.url(self.port), self.peer_url());
        let member = |(name, port): &(String, u16)| format!("{name}={}", self.url(port + 1));
        let members: Vec<String> = self.initial_cluster.iter().map(member).collect();
        let log = std::fs::File::create(self.directory.join("log"))?;
        let child = Command::new(&self.binary)
            .arg(format!("--name={}", self.name))
            .arg(format!("--data-dir={}", self.directory.join("data").display()))
            .arg(format!(
                "--listen-client-urls={client},unix://{}",
                self.directory.join("sock").display()
            ))
            .arg(format!("--advertise-client-urls={client}"))
            .arg(format!("--listen-peer-urls={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"))
            .arg(format!("--initial-cluster={}", members.join(",")))
            .arg("--quota-backend-bytes=8589934592")
            .args(self.certificates.iter().flat_map(|certificates| certificates.server_flags()))
            .args(&self.flags)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()?;
        self.child = Some(child);
        Ok(())
    }

    /// Starts the process and returns the time until its first successful linearizable read.
    pub fn start(&mut self) -> io::Result<Duration> {
        let begin = Instant::now();
        self.spawn()?;
        while begin.elapsed() < Duration::from_secs(READY_S_MAX) {
            if self.read("ready").is_ok() {
                return Ok(begin.elapsed());
            }
            if !self.is_running() {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let status = self.status_and_log_tail();
        Err(io::Error::other(format!("{} did not become ready: {status}", self.binary.display())))
    }

    fn read(&self, key: &str) -> io::Result<RangeResponse> {
        let request =
            RangeRequest { key: key.as_bytes().to_vec().into(), ..RangeRequest::default() };
        // Use the Unix socket, because the TCP port might belong to another server.
        Connection::open(&self.unix())?.request("/etcdserverpb.KV/Range", &request)
    }

    /// Returns true if the process was started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends a signal to the process, if it is running.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if let (true, Some(child)) = (self.is_running(), &self.child) {
            kill_process(Pid::from_child(child), signal)?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn stop(&mut self) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        self.child.take().map_or(Ok(()), |mut child| child.wait().map(|_| ()))
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Returns the resident set size.
    pub fn resident_bytes(&self) -> io::Result<u64> {
        let id = self.child.as_ref().map_or(0, Child::id);
        let text = std::fs::read_to_string(format!("/proc/{id}/statm"))?;
        let pages: u64 = text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
        Ok(pages * 4096)
    }

    /// Returns the disk space allocated to the data directory and to deleted files that are still
    /// open.
    pub fn disk_bytes(&self) -> io::Result<u64> {
        let mut bytes = disk_bytes(&self.directory.join("data"))?;
        let Some(child) = &self.child else { return Ok(bytes) };
        for open in std::fs::read_dir(format!("/proc/{}/fd", child.id()))? {
            // A deleted file occupies space for as long as it is open.
            let data = std::fs::metadata(open?.path()).ok().filter(|data| data.nlink() == 0);
            bytes += data.map_or(0, |data| data.blocks() * 512);
        }
        Ok(bytes)
    }

    /// Waits until the server's disk usage stops shrinking.
    pub fn settle(&self) -> io::Result<()> {
        loop {
            let before = self.disk_bytes()?;
            std::thread::sleep(Duration::from_secs(1));
            if self.disk_bytes()? >= before {
                return Ok(());
            }
        }
    }

    /// Returns the file name of the newest checkpoint, and whether another is being written.
    pub fn checkpoints(&self) -> io::Result<(Option<OsString>, bool)> {
        let (mut newest, mut is_writing) = (None, false);
        for entry in std::fs::read_dir(self.directory.join("data/keyspaces/default"))? {
            let name = entry?.file_name();
            if Path::new(&name).extension().is_some_and(|ending| ending == "checkpoint") {
                newest = newest.max(Some(name));
            } else {
                is_writing |= name.to_string_lossy().ends_with(".checkpoint.partial");
            }
        }
        Ok((newest, is_writing))
    }

    /// Waits until no checkpoint is being written, and returns the file name of the newest.
    pub fn wait_for_checkpoint(&self) -> io::Result<Option<OsString>> {
        loop {
            if let (newest, false) = self.checkpoints()? {
                return Ok(newest);
            }
            std::thread::sleep(CHECKPOINT_POLL_INTERVAL);
        }
    }

    /// Returns the number of WAL syncs that `/metrics` reports.
    pub fn wal_syncs(&self) -> io::Result<f64> {
        self.metric("etcd_disk_wal_fsync_duration_seconds_count")
    }

    /// Returns a value from `/metrics`. `series` is the metric's name with its labels.
    pub fn metric(&self, series: &str) -> io::Result<f64> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: bench\r\nconnection: close\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        number_after(&text, series)
            .ok_or_else(|| io::Error::other(format!("/metrics has no {series}")))
    }

    /// Describes the process status and the end of its log, for an error message.
    pub fn status_and_log_tail(&mut self) -> String {
        let ended = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
        let ended = ended.map_or("the server is running".to_owned(), |status| {
            format!("the server exited: {status}")
        });
        format!("{ended}; {}", self.log_tail())
    }

    /// Returns the last ten log lines, for an error message.
    pub fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(self.directory.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!("its log ends:\n{}", lines[lines.len().saturating_sub(10)..].join("\n"))
    }

    /// Returns the bytes written to storage so far: `write_bytes` in `/proc/PID/io`.
    pub fn written_bytes(&self) -> io::Result<u64> {
        self.io_counter("write_bytes:")
    }

    /// Like [`Server::written_bytes`], without cached pages that were deleted before writeback.
    pub fn stored_bytes(&self) -> io::Result<u64> {
        Ok(self.written_bytes()?.saturating_sub(self.io_counter("cancelled_write_bytes:")?))
    }

    fn io_counter(&self, name: &str) -> io::Result<u64> {
        let id = self.child.as_ref().map_or(0, Child::id);
        let text = std::fs::read_to_string(format!("/proc/{id}/io"))?;
        number_after(&text, name)
            .ok_or_else(|| io::Error::other(format!("/proc/{id}/io has no {name}")))
    }

    /// Waits until the server has written nothing for a second, but at most `SETTLE_S`.
    pub fn wait_until_writes_stop(&self) -> io::Result<()> {
        for _ in 0..SETTLE_S {
            let before = self.written_bytes()?;
            std::thread::sleep(Duration::from_secs(1));
            if self.written_bytes()? == before {
                break;
            }
        }
        Ok(())
    }

    /// Returns the user and system CPU time so far of the thread called `name`.
    pub fn thread_cpu(&self, name: &str) -> io::Result<Duration> {
        let id = self.child.as_ref().map_or(0, Child::id);
        for task in std::fs::read_dir(format!("/proc/{id}/task"))? {
            let task = task?.path();
            // Other threads may end meanwhile.
            if std::fs::read_to_string(task.join("comm")).is_ok_and(|comm| comm.trim() == name) {
                let text = std::fs::read_to_string(task.join("schedstat"))?;
                let ns = text.split(' ').next().unwrap_or_default().parse();
                return ns.map(Duration::from_nanos).map_err(io::Error::other);
            }
        }
        Err(io::Error::other(format!("the server has no thread called {name}")))
    }

    /// Returns the user and system CPU time so far.
    pub fn cpu(&self) -> io::Result<Duration> {
        let id = self.child.as_ref().map_or(0, Child::id);
        let text = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
        let after = text.rsplit(')').next().unwrap_or_default();
        let fields: Vec<&str> = after.split_whitespace().collect();
        let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
        Ok(Duration::from_millis((ticks(11).unwrap_or(0) + ticks(12).unwrap_or(0)) * 10))
    }
}

/// Returns the number of the line that consists of `name` and that number.
fn number_after<T: FromStr>(text: &str, name: &str) -> Option<T> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

fn locate(binary: &Path) -> io::Result<PathBuf> {
    let missing = |error| io::Error::other(format!("{}: {error}", binary.display()));
    binary.canonicalize().map_err(missing)
}

/// Returns the space allocated to all files under a directory. Files deleted meanwhile are skipped.
fn disk_bytes(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(data) if data.is_dir() => bytes += disk_bytes(&entry.path())?,
            Ok(data) => bytes += data.blocks() * 512,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}
