//! Runs the built binary in a temporary directory and talks gRPC to it over a Unix socket.

pub mod cluster;
pub mod etcd;
mod grpc;
pub mod refusal;
pub mod site;
pub mod stores;
pub mod terminal;
pub mod tls;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use ringbolt_proto::method::Name;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitOptions, getrlimit, kill_process, setrlimit, waitpid,
};
use serde_json::Value;
use tempfile::TempDir;

pub use self::grpc::Call;

/// The message of the last log line of a start.
pub const READY: &str = "successfully notified init daemon";
/// After this time, a server that only repeats its warnings or errors has failed the test.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A working directory that is removed with the test.
pub struct Harness {
    /// The path of the test's working directory.
    pub path: PathBuf,
    /// A command with its arguments, such as `nsenter`, that runs each program and shell.
    pub wrapper: Vec<String>,
    _directory: TempDir,
}

/// A server process, killed with SIGKILL when dropped.
pub struct Server {
    child: Child,
    stderr: BufReader<ChildStderr>,
    log: Vec<Value>,
    socket: PathBuf,
}

impl Harness {
    /// An empty directory with `name` in its path.
    pub fn new(name: &str) -> Harness {
        // mimalloc has turned huge pages off in this process too, and a server would inherit that.
        let _best_effort = rustix::thread::disable_transparent_huge_pages(false);
        let _directory = TempDir::with_prefix(format!("ringbolt-{name}-")).expect("a directory");
        Harness { path: _directory.path().into(), wrapper: Vec::new(), _directory }
    }

    /// The program without arguments, in the directory and with an empty environment.
    pub fn program(&self) -> Command {
        let mut command = self.wrapped(server_path());
        let path = std::env::var_os("PATH").filter(|_| !self.wrapper.is_empty());
        command.env_clear().envs(path.map(|path| ("PATH", path)));
        command
    }

    fn wrapped(&self, program: &str) -> Command {
        let words: Vec<_> = self.wrapper.iter().map(String::as_str).chain([program]).collect();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).current_dir(&self.path);
        command
    }

    /// Starts a server on `data`, without waiting for it.
    pub fn spawn(&self, flags: &[&str]) -> Server {
        self.spawn_with(self.program(), flags)
    }

    /// As `spawn`, through a `launcher` that passes its arguments on to the program.
    pub fn spawn_with(&self, mut launcher: Command, flags: &[&str]) -> Server {
        let mut child = launcher
            .args(["--data-dir=data", "--listen-peer-urls=unix://p.sock"])
            .args(["--listen-client-urls=unix://c.sock", "--advertise-client-urls=unix://c.sock"])
            .args(flags)
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program starts");
        let stderr = BufReader::new(child.stderr.take().expect("a pipe"));
        Server { child, stderr, log: vec![], socket: self.path.join("c.sock") }
    }

    /// A server that is ready.
    pub fn start(&self, flags: &[&str]) -> Server {
        let mut server = self.spawn(flags);
        assert!(server.read_until(READY), "{flags:?}: {:?}", server.log.last());
        server
    }

    /// The fatal log line of a start that ends with exit code 1.
    pub fn fail(&self, flags: &[&str]) -> Value {
        self.spawn(flags).failure().unwrap_or_else(|| panic!("{flags:?} starts"))
    }

    /// The exit code and the output of `ringbolt recover`.
    pub fn recover(&self, directory: &str) -> (i32, String) {
        self.recover_with("--accept-loss", directory)
    }

    /// Like `recover`, with `flag` in place of `--accept-loss`.
    pub fn recover_with(&self, flag: &str, directory: &str) -> (i32, String) {
        let arguments = ["recover", flag, &format!("--directory={directory}")];
        let output = self.program().args(arguments).output().expect("the program starts");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        (output.status.code().expect("an exit code"), text)
    }

    /// Runs a shell command that must succeed. `sync` is skipped: it waits for the whole machine.
    pub fn shell(&self, command: &str) {
        let program = server_path();
        let script = format!("sync() {{ :; }}; ringbolt() {{ '{program}' \"$@\"; }}; {command}");
        let output = self.wrapped("sh").args(["-c", &script]).output().expect("a shell");
        assert!(output.status.success(), "{command}: {output:?}");
    }

    /// The text of a file.
    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path.join(file)).expect("a text file")
    }

    /// Every path below the directory, with the content of the small files.
    pub fn tree(&self) -> Vec<(PathBuf, Option<String>)> {
        let mut all = Vec::new();
        walk(&self.path, &mut all);
        all.sort();
        all
    }
}

/// The absolute path of the server under test.
pub fn server_path() -> &'static str {
    env!("CARGO_BIN_EXE_ringbolt")
}

/// Lets this process open as many files as its hard limit allows, and returns that.
pub fn raise_file_limit() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the hard limit");
    maximum.unwrap_or(u64::MAX)
}

fn walk(directory: &Path, all: &mut Vec<(PathBuf, Option<String>)>) {
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let is_small = path.metadata().is_ok_and(|file| file.is_file() && file.len() < 4096);
        if path.is_dir() {
            walk(&path, all);
        }
        all.push((path.clone(), is_small.then(|| fs::read_to_string(&path).unwrap_or_default())));
    }
}

impl Server {
    /// The fatal log line, if the start ends with exit code 1; `None` if the server gets ready.
    pub fn failure(&mut self) -> Option<Value> {
        if self.read_until(READY) {
            return None;
        }
        assert_eq!(self.child.wait().expect("the process exits").code(), Some(1), "{:?}", self.log);
        let line = self.log.pop().expect("a line");
        assert_eq!(line["level"], "fatal", "{line}");
        Some(line)
    }

    /// Reads the log until it has this message. Returns false if the process ends first.
    pub fn read_until(&mut self, message: &str) -> bool {
        self.read_while(message, |server| server.line(message).is_none())
    }

    /// Like `read_until`, for any condition.
    pub fn read_while(&mut self, message: &str, is_missing: impl Fn(&Server) -> bool) -> bool {
        let start = Instant::now();
        while is_missing(self) {
            assert!(start.elapsed() < PATIENCE, "no {message:?} in {:?}", self.log);
            let mut line = String::new();
            if self.stderr.read_line(&mut line).expect("the log can be read") == 0 {
                return false;
            }
            self.log.push(serde_json::from_str(&line).expect("a line is JSON"));
        }
        true
    }

    /// Sends SIGTERM, reads the rest of the log and waits for the exit.
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
        self.read_until("closed etcd server");
        self.child.wait().expect("the process exits");
    }

    /// Reads the log to its end and waits for the exit.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.read_while("end", |_| true);
        self.child.wait().expect("the process exits").code()
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal. For `STOP` it also waits until the process has stopped, because the signal
    /// reaches the threads with a delay.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
        if signal == Signal::STOP {
            waitpid(Some(Pid::from_child(&self.child)), WaitOptions::UNTRACED).expect("it stops");
        }
    }

    /// The most memory that the process has had so far, in bytes.
    pub fn peak_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    /// A size in the process's `status` file.
    pub fn status_bytes(&self, label: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()));
        let status = status.expect("the process exists");
        let size = status.split_whitespace().skip_while(|word| *word != label).nth(1);
        1024 * size.and_then(|it| it.parse::<u64>().ok()).expect("a number of kB")
    }

    /// Sends later calls to another socket of the working directory.
    pub fn select_socket(&mut self, name: &str) {
        self.socket.set_file_name(name);
    }

    /// The number of lines read so far that have this message.
    pub fn count(&self, message: &str) -> usize {
        self.lines(message).count()
    }

    /// The lines read so far that have this message.
    pub fn lines(&self, message: &str) -> impl Iterator<Item = &Value> {
        self.log.iter().filter(move |line| line["msg"] == message)
    }

    /// The first line read so far that has this message.
    pub fn line(&self, message: &str) -> Option<Value> {
        self.lines(message).next().cloned()
    }

    /// The last line read so far.
    pub fn last_line(&self) -> Option<&Value> {
        self.log.last()
    }

    /// Writes a key and waits for the acknowledgement.
    pub fn put(&self, key: &'static str, value: &'static str) {
        let request = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        let response: PutResponse = self.call(Name::Put, &request);
        assert!(response.header.is_some());
    }

    /// Whether the key has this value.
    pub fn holds(&self, key: &'static str, value: &str) -> bool {
        let request = RangeRequest { key: key.into(), ..Default::default() };
        let response: RangeResponse = self.call(Name::Range, &request);
        response.kvs.first().is_some_and(|found| found.value == value.as_bytes())
    }

    /// A new connection to the selected socket.
    pub fn connect(&self) -> UnixStream {
        let socket = UnixStream::connect(&self.socket).expect("the server listens");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        socket
    }

    /// The response to `GET /metrics`.
    pub fn metrics(&self) -> String {
        let (mut socket, mut text) = (self.connect(), String::new());
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("the server reads");
        socket.read_to_string(&mut text).expect("the server responds");
        text
    }

    /// One unary call that must succeed.
    pub fn call<R: Message + Default>(&self, method: Name, request: &impl Message) -> R {
        let response =
            Call::start(self.connect(), method, None, &request.encode_to_vec()).response();
        let message = response.unwrap_or_else(|text| panic!("{method:?} failed: {text}"));
        R::decode(message).expect("a response")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
