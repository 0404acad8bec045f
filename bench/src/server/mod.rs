//! Starts, stops and inspects the server processes under test.

pub mod cluster;
pub mod cpu;
pub mod launcher;
pub mod product;
mod relay;
pub mod scratch;
pub mod shortage;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use procfs::ProcResult;
use procfs::net::TcpState;
use procfs::process::{FDTarget, Process};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::{Pid, Signal, kill_process};

use crate::certificates::Certificates;
use crate::client::{Connection, Endpoint, Target, method};
use crate::limits::{LOG_TAIL_BYTES_MAX, READY_S_MAX};
use product::{Fsync, Product};
use relay::Relay;

/// A quota of 64 GiB, which no measure reaches.
pub const LARGE_QUOTA: &str = "--quota-backend-bytes=68719476736";

/// A separate HTTP port is this far above the client port, and so beyond the ports of all members.
pub const HTTP_PORT_OFFSET: u16 = 8;

/// How a server is run.
#[derive(Clone, Copy)]
pub struct Profile {
    /// Decides on the flags. etcd and Ringbolt take the same.
    pub product: Product,
    /// The server's fsync mode, which decides how durable its writes are.
    pub fsync: Fsync,
    /// Whether the server listens on a Unix socket. kine then has no TCP port.
    pub has_unix_socket: bool,
    /// Whether `/metrics` and `/health` have a port of their own, by `--listen-client-http-urls`.
    pub has_http_port: bool,
    /// What a relay at its peer URL adds to each round trip.
    pub peer_delay: Option<Duration>,
}

impl Profile {
    /// The profile of a new [`Server`].
    pub const DEFAULT: Profile = Profile {
        product: Product::Etcd,
        fsync: Fsync::Safe,
        has_unix_socket: true,
        has_http_port: false,
        peer_delay: None,
    };
}

/// A server process. Dropping it kills the process and deletes its directory.
pub struct Server {
    binary: PathBuf,
    directory: PathBuf,
    port: u16,
    profile: Profile,
    name: String,
    /// The name and the client port of each initial member.
    initial_cluster: Vec<(String, u16)>,
    /// With these, the TCP ports demand mutual TLS.
    certificates: Option<Arc<Certificates>>,
    /// Flags in addition to the common ones in [`Server::spawn`].
    flags: Vec<String>,
    child: Option<Child>,
    relay: Option<Relay>,
}

impl Server {
    /// Prepares a server without starting it. `directory` is deleted and recreated, so it must lie
    /// in a [`scratch::Scratch`].
    pub fn new(binary: &Path, directory: &Path, port: u16) -> io::Result<Server> {
        let binary = locate(binary)?;
        let _ = std::fs::remove_dir_all(directory);
        std::fs::create_dir_all(directory)?;
        let directory = directory.canonicalize()?;
        Ok(Server {
            binary,
            directory,
            port,
            profile: Profile::DEFAULT,
            name: "m".to_owned(),
            initial_cluster: vec![("m".to_owned(), port)],
            certificates: None,
            flags: Vec::new(),
            child: None,
            relay: None,
        })
    }

    /// Makes the server the member `name` of a cluster, instead of its only member.
    /// `initial_cluster` has the name and the client port of each member.
    fn in_cluster(mut self, name: String, initial_cluster: Vec<(String, u16)>) -> Server {
        (self.name, self.initial_cluster) = (name, initial_cluster);
        self
    }

    /// Demands mutual TLS from peers and TCP clients, if there are certificates. The Unix socket
    /// stays plaintext.
    fn with_certificates(mut self, certificates: Option<Arc<Certificates>>) -> Server {
        self.certificates = certificates;
        self
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Returns the URL that other members connect to.
    fn peer_url(&self) -> String {
        self.url(self.port + 1)
    }

    /// The port on which the process listens for peers. If a relay has taken the usual one, it is
    /// the port after the separate HTTP port.
    fn peer_listen_port(&self) -> u16 {
        self.port + 1 + self.profile.peer_delay.map_or(0, |_| HTTP_PORT_OFFSET)
    }

    /// Replaces the default profile.
    fn with_profile(mut self, profile: Profile) -> Server {
        self.profile = profile;
        self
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

    /// Returns the directory that holds its log, its socket and its data directory `data`.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the TCP client endpoint.
    pub fn tcp(&self) -> Endpoint {
        self.endpoint(self.port)
    }

    /// Returns the endpoint that has `/metrics` and `/health`.
    pub fn http(&self) -> Endpoint {
        self.endpoint(self.http_port().unwrap_or(self.port))
    }

    fn http_port(&self) -> Option<u16> {
        self.profile.has_http_port.then(|| self.port + HTTP_PORT_OFFSET)
    }

    fn endpoint(&self, port: u16) -> Endpoint {
        let address = format!("127.0.0.1:{port}");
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
        let Profile { product, fsync, peer_delay, .. } = self.profile;
        if let (Some(delay), None) = (peer_delay, &self.relay) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, self.port + 1))?;
            self.relay = Some(Relay::start(listener, self.peer_listen_port(), delay)?);
        }
        let data = self.directory.join("data");
        let network = if product == Product::Kine {
            std::fs::create_dir_all(&data)?;
            self.kine_flags()
        } else {
            self.etcd_flags()
        };
        let mut command = launcher::command(&self.binary);
        command.args(network).args(product.storage_flags(&data, fsync)).args(&self.flags);
        let log = File::create(self.directory.join("log"))?;
        self.child = Some(command.stdout(Stdio::null()).stderr(log).spawn()?);
        Ok(())
    }

    fn socket_url(&self) -> Option<String> {
        let path = self.directory.join("sock");
        self.profile.has_unix_socket.then(|| format!("unix://{}", path.display()))
    }

    fn etcd_flags(&self) -> Vec<String> {
        let (client, peer) = (self.url(self.port), self.peer_url());
        let member = |(name, port): &(String, u16)| format!("{name}={}", self.url(port + 1));
        let members: Vec<String> = self.initial_cluster.iter().map(member).collect();
        let socket = self.socket_url().map_or(String::new(), |url| format!(",{url}"));
        let mut flags = vec![
            format!("--name={}", self.name),
            format!("--listen-client-urls={client}{socket}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={}", self.url(self.peer_listen_port())),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", members.join(",")),
            "--quota-backend-bytes=8589934592".to_owned(),
        ];
        let http = self.http_port().map(|port| self.url(port));
        flags.extend(http.map(|url| format!("--listen-client-http-urls={url}")));
        flags.extend(self.certificates.iter().flat_map(|certificates| certificates.server_flags()));
        flags
    }

    fn kine_flags(&self) -> Vec<String> {
        let address = self.socket_url().unwrap_or_else(|| format!("127.0.0.1:{}", self.port));
        let mut flags =
            vec![format!("--listen-address={address}"), "--metrics-bind-address=0".to_owned()];
        flags.extend(self.certificates.iter().flat_map(|certificates| certificates.kine_flags()));
        flags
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

    /// Returns the version that the running server reports.
    pub fn version(&self) -> Option<String> {
        crate::driver::version(&Target::plain(vec![self.unix()]))
    }

    fn read(&self, key: &str) -> io::Result<RangeResponse> {
        let request =
            RangeRequest { key: key.as_bytes().to_vec().into(), ..RangeRequest::default() };
        self.connect()?.request(method::RANGE, &request)
    }

    /// Connects to this process, and never to another server that has its TCP port.
    pub fn connect(&self) -> io::Result<Connection> {
        if self.profile.has_unix_socket {
            Connection::open(&self.unix())
        } else if inspect(self.id(), |process| is_listening(process, self.port))? {
            Connection::open(&self.tcp())
        } else {
            Err(io::Error::other(format!("the process does not listen on port {}", self.port)))
        }
    }

    /// Returns the process id. Without a process it returns 0, for which `/proc` has no entry.
    pub fn id(&self) -> u32 {
        self.child.as_ref().map_or(0, Child::id)
    }

    /// Returns true if the process was started and has not exited.
    fn is_running(&mut self) -> bool {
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
        Ok(inspect(self.id(), Process::statm)?.resident * procfs::page_size())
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

    /// Returns the file name of the newest checkpoint, and whether another is being written.
    pub fn checkpoints(&self) -> io::Result<(Option<OsString>, bool)> {
        let (mut newest, mut is_writing) = (None, false);
        for entry in std::fs::read_dir(self.directory.join("data/member/keyspaces/default"))? {
            let name = entry?.file_name();
            if Path::new(&name).extension().is_some_and(|ending| ending == "checkpoint") {
                newest = newest.max(Some(name));
            } else {
                is_writing |= name.to_string_lossy().ends_with(".checkpoint.partial");
            }
        }
        Ok((newest, is_writing))
    }

    /// Describes the process status and the end of its log, for an error message.
    fn status_and_log_tail(&mut self) -> String {
        let ended = self.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
        let mut text = ended.map_or("the server is running".to_owned(), |status| {
            format!("the server exited: {status}")
        });
        // After a usage error, the cause is in the first line and the help follows it.
        if ended.is_some_and(|status| status.code() == Some(2))
            && let Ok(log) = File::open(self.directory.join("log"))
            && let Some(Ok(line)) = BufReader::new(log.take(LOG_TAIL_BYTES_MAX)).lines().next()
        {
            text += &format!("; its log begins: {line}");
        }
        format!("{text}; {}", self.log_tail())
    }

    /// Returns the last ten log lines, for an error message.
    fn log_tail(&self) -> String {
        let mut log = Vec::new();
        let read = File::open(self.directory.join("log")).and_then(|mut file| {
            file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES_MAX)))?;
            file.take(LOG_TAIL_BYTES_MAX).read_to_end(&mut log)
        });
        if read.is_err() || log.is_empty() {
            return "it has logged nothing".to_owned();
        }
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        format!("its log ends:\n{}", lines[lines.len().saturating_sub(10)..].join("\n"))
    }

    /// Returns the bytes written to storage so far: `write_bytes` in `/proc/PID/io`.
    pub fn written_bytes(&self) -> io::Result<u64> {
        Ok(inspect(self.id(), Process::io)?.write_bytes)
    }

    /// Like [`Server::written_bytes`], without cached pages that were deleted before writeback.
    pub fn stored_bytes(&self) -> io::Result<u64> {
        let io = inspect(self.id(), Process::io)?;
        Ok(io.write_bytes.saturating_sub(io.cancelled_write_bytes))
    }
}

/// Reads something about a process from `/proc`.
fn inspect<T>(id: u32, read: impl FnOnce(&Process) -> ProcResult<T>) -> io::Result<T> {
    Process::new(id.cast_signed()).and_then(|process| read(&process)).map_err(io::Error::other)
}

/// Returns true if the process itself holds a socket that listens on `port`.
fn is_listening(process: &Process, port: u16) -> ProcResult<bool> {
    let mut sockets = process.tcp()?;
    sockets.retain(|it| it.state == TcpState::Listen && it.local_address.port() == port);
    let mut open = process.fd()?.flatten();
    Ok(open.any(|file| sockets.iter().any(|it| file.target == FDTarget::Socket(it.inode))))
}

/// Returns the absolute path of a program. A bare name that is no file here is looked up on PATH.
pub fn locate(binary: &Path) -> io::Result<PathBuf> {
    let missing = |cause: String| io::Error::other(format!("{}: {cause}", binary.display()));
    let is_bare = binary.parent().is_some_and(|parent| parent.as_os_str().is_empty());
    let found = if is_bare && !is_program(binary) {
        on_path(binary).ok_or_else(|| missing("not on PATH".to_owned()))?
    } else {
        binary.to_owned()
    };
    let found = found.canonicalize().map_err(|error| missing(error.to_string()))?;
    if is_program(&found) { Ok(found) } else { Err(missing("not an executable file".to_owned())) }
}

/// Returns the absolute path of the first program with this name on PATH.
pub fn on_path(name: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut places = std::env::split_paths(&path).map(|directory| directory.join(name));
    places.find(|place| is_program(place))?.canonicalize().ok()
}

fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|data| data.is_file() && data.mode() & 0o111 != 0)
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

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_listener_is_found_by_its_port_and_a_connection_is_not() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
        let address = listener.local_addr().expect("an address");
        let connection = TcpStream::connect(address).expect("connected");
        let ports = [address.port(), connection.local_addr().expect("an address").port()];
        let process = Process::myself().expect("readable");
        assert_eq!(ports.map(|port| is_listening(&process, port).expect("read")), [true, false]);
    }

    #[test]
    fn only_a_bare_name_is_looked_up_on_path() {
        assert!(locate(Path::new("sh")).expect("a shell").is_absolute());
        for path in ["./sh", "/", ""] {
            assert!(locate(Path::new(path)).is_err(), "{path}");
        }
    }
}
