//! A server as a child process: its command line, its start and its end.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// How often to poll the process's status and log.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// The command line of a server.
#[derive(Debug)]
pub struct Launcher {
    /// The program to run.
    pub binary: PathBuf,
    /// The program's command-line arguments.
    pub args: Vec<String>,
    /// File that receives the output. Each start empties it.
    pub log: PathBuf,
}

/// A running server. It is killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Launcher {
    /// The only member of a cluster. It advertises the first of its `client_urls`.
    #[must_use]
    pub fn single_member(
        binary: &Path,
        data: &Path,
        client_urls: &[String],
        peer_url: &str,
        log: PathBuf,
    ) -> Launcher {
        let args = vec![
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={}", client_urls.join(",")),
            format!("--advertise-client-urls={}", client_urls[0]),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster=default={peer_url}"),
        ];
        Launcher { binary: binary.to_owned(), args, log }
    }

    /// Makes the kernel kill the server when the thread that has started it ends, even by a signal.
    pub fn tie_to_thread(&mut self) {
        let binary = std::mem::replace(&mut self.binary, "setpriv".into());
        let prefix = ["--pdeathsig", "KILL", "--", &binary.to_string_lossy()].map(str::to_owned);
        self.args.splice(..0, prefix);
    }

    /// Spawns the server without waiting until it is ready.
    ///
    /// # Errors
    /// An I/O error.
    pub fn start(&self) -> Result<Process, String> {
        let text = |error: std::io::Error| format!("starting {}: {error}", self.binary.display());
        let log = fs::File::create(&self.log).map_err(text)?;
        let child = Command::new(&self.binary)
            .args(&self.args)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(text)?)
            .stderr(log)
            .spawn()
            .map_err(text)?;
        Ok(Process { child, log: self.log.clone() })
    }
}

impl Process {
    /// Waits until the server logs that it is ready.
    ///
    /// # Errors
    /// The server exited or `time` passed. The error includes the end of its log.
    pub fn ready(&mut self, time: Duration) -> Result<(), String> {
        self.ready_when(time, |process| process.log().contains("ready to serve client requests"))
    }

    /// Waits until `is_ready` holds.
    ///
    /// # Errors
    /// As [`Process::ready`].
    pub fn ready_when(
        &mut self,
        time: Duration,
        is_ready: impl Fn(&Process) -> bool,
    ) -> Result<(), String> {
        let until = Instant::now() + time;
        while !is_ready(self) {
            if let Some(code) = self.ended() {
                return Err(format!("the server ended ({code}) at its start:\n{}", self.tail()));
            }
            if Instant::now() > until {
                let (threads, tail) = (self.threads(), self.tail());
                return Err(format!("the server is not ready in {time:?}:\n{threads}\n{tail}"));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<String> {
        self.child.try_wait().ok().flatten().map(|status| status.to_string())
    }

    /// Waits for the process to exit and returns its exit status.
    ///
    /// # Errors
    /// The process is still running after `time`.
    pub fn end(&mut self, time: Duration) -> Result<String, String> {
        let until = Instant::now() + time;
        loop {
            if let Some(status) = self.ended() {
                return Ok(status);
            }
            if Instant::now() > until {
                let (threads, tail) = (self.threads(), self.tail());
                return Err(format!("the server has not ended in {time:?}:\n{threads}\n{tail}"));
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// The process is still running after `time`.
    pub fn kill(&mut self, time: Duration) -> Result<(), String> {
        let _ended_already = self.child.kill();
        self.end(time).map(drop)
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// The process is still running after `time`, or its exit status is not that of SIGTERM.
    pub fn stop(&mut self, time: Duration) -> Result<(), String> {
        signal(&self.child, Signal::TERM)?;
        let status = self.end(time)?;
        let ordered = status.contains("signal: 15") || status.contains("exit status: 143");
        if ordered { Ok(()) } else { Err(format!("a stop ended with {status}:\n{}", self.tail())) }
    }

    /// The state and kernel wait channel of each thread, for diagnosing a hang.
    fn threads(&self) -> String {
        let tasks = PathBuf::from(format!("/proc/{}/task", self.child.id()));
        let tasks = fs::read_dir(tasks).into_iter().flatten().flatten();
        let line = |task: fs::DirEntry| {
            let of = |name: &str| read(&task.path().join(name)).trim().to_owned();
            let state = of("stat").rsplit(") ").next().map(|rest| rest.chars().take(1).collect());
            let state: String = state.unwrap_or_default();
            format!("thread {} {state} in {}", of("comm"), of("wchan"))
        };
        tasks.map(line).collect::<Vec<_>>().join("\n")
    }

    /// The process id, for reading `/proc`.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The server's complete log so far.
    #[must_use]
    pub fn log(&self) -> String {
        read(&self.log)
    }

    /// The last lines of the server's log.
    #[must_use]
    pub fn tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ended_already = self.child.kill();
        let _ended_already = self.child.wait();
    }
}

/// Sends a signal to a child that has not been waited for.
///
/// # Errors
/// An I/O error.
pub fn signal(child: &Child, signal: Signal) -> Result<(), String> {
    kill_process(Pid::from_child(child), signal).map_err(|error| error.to_string())
}

/// A loopback address, as `host:port`, that has no listener and has not been returned before.
///
/// # Errors
/// An I/O error.
pub fn free_address() -> Result<String, String> {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    loop {
        let bound = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let address = bound.map_err(|error| error.to_string())?;
        if GIVEN.lock().expect("the lock is not poisoned").insert(address.port()) {
            return Ok(address.to_string());
        }
    }
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
