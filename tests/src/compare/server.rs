//! The process, addresses and data directory of a server under comparison.

use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::script::Endpoint;
use crate::rig::process::{Launcher, Process, free_address};

/// Default arguments: flags that etcd and its replacements share. Both servers advertise the same
/// peer URL, on which neither listens, so that both derive the same ids. The default of `--cors`
/// differs, so both get etcd's.
pub const ARGS: &str = "--name default --data-dir {data} --listen-client-urls {tcp},{unix} \
    --advertise-client-urls {tcp} --listen-peer-urls {peer} \
    --initial-advertise-peer-urls http://localhost:2380 \
    --initial-cluster default=http://localhost:2380 --unsafe-no-fsync --bcrypt-cost 4 --cors=*";

/// Timeout for both startup and shutdown.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A server process. It is killed on drop.
#[derive(Debug)]
pub struct Server {
    /// Name used in reports.
    pub name: String,
    /// The server's process.
    pub process: Process,
    launcher: Launcher,
    directory: PathBuf,
    address: String,
}

impl Server {
    /// Starts a server in an empty directory below `directory`.
    ///
    /// *Errors*: the server did not start accepting connections; includes the end of its log.
    pub fn start(
        name: &str,
        binary: &Path,
        args: &str,
        directory: &Path,
    ) -> Result<Server, String> {
        let directory = directory.join(name);
        std::fs::create_dir_all(&directory).map_err(|error| error.to_string())?;
        let (address, peer) = (free_address()?, free_address()?);
        let fill = |word: &str| {
            word.replace("{data}", &directory.join("data").to_string_lossy())
                .replace("{tcp}", &format!("http://{address}"))
                .replace("{unix}", &format!("unix://{}", directory.join("sock").display()))
                .replace("{peer}", &format!("http://{peer}"))
        };
        let args = args.split_whitespace().map(fill).collect();
        let launcher = Launcher { binary: binary.to_owned(), args, log: directory.join("log") };
        let process = launcher.start()?;
        let mut server = Server { name: name.to_owned(), process, launcher, directory, address };
        server.await_listeners()?;
        Ok(server)
    }

    /// The endpoint in the form that etcdctl expects.
    #[must_use]
    pub fn endpoint(&self, endpoint: Endpoint) -> String {
        match endpoint {
            Endpoint::Tcp => self.address.clone(),
            Endpoint::Unix => format!("unix://{}", self.socket().display()),
        }
    }

    /// Path of the Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.join("sock")
    }

    /// The server's working directory, also used for the temporary files of commands.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Stops the server with SIGTERM and restarts it on the same data, with `flags` added.
    ///
    /// *Errors*: the server did not stop cleanly, or as [`Server::start`].
    pub fn restart(&mut self, flags: Vec<String>) -> Result<(), String> {
        self.launcher.args.extend(flags);
        self.process.stop(TIMEOUT).map_err(|error| format!("{}: {error}", self.name))?;
        self.process = self.launcher.start()?;
        self.await_listeners()
    }

    /// Waits until both listeners accept connections. The log is no guide: `args` may silence it.
    fn await_listeners(&mut self) -> Result<(), String> {
        let (address, socket) = (&self.address, self.socket());
        let accepts = |_: &Process| {
            TcpStream::connect(address).is_ok() && UnixStream::connect(&socket).is_ok()
        };
        self.process.ready_when(TIMEOUT, accepts).map_err(|error| format!("{}: {error}", self.name))
    }
}
