//! Runs a script against one server.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use rustix::process::Signal;

use super::normalize::Normalizer;
use super::script::{Action, Ctl, Endpoint, Step};
use super::server::Server;
use super::{Outcome, gateway, http, raw};
use crate::rig::process::signal;

/// A command is killed after this long. `etcdctl check` runs for a minute and has its own limit.
const COMMAND_SECONDS: u64 = 20;
const CHECK_SECONDS: u64 = 300;
/// Time given to a background command to connect before the script continues.
const SETTLE: Duration = Duration::from_millis(300);
/// How long to wait for the server's watcher count to rise. It never does for a rejected watch.
const WATCH_MAX: Duration = Duration::from_secs(3);

/// The state of a script while it runs against one server.
#[derive(Debug)]
pub struct Runner<'a> {
    server: &'a mut Server,
    etcdctl: PathBuf,
    endpoint: Endpoint,
    normalizer: Normalizer,
    /// The saved lease ids and tokens, by `$NAME`.
    variables: Vec<(String, String)>,
    metadata: Vec<String>,
    background: HashMap<String, Background>,
    background_calls: HashMap<String, (raw::Call, Child)>,
}

#[derive(Debug)]
struct Background {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: Stream,
    stderr: Stream,
    line: String,
}

/// A command's output, collected while the command runs.
#[derive(Debug)]
struct Stream {
    bytes: Arc<Mutex<Vec<u8>>>,
    thread: JoinHandle<()>,
}

/// The server's watcher count, from its metrics.
fn watchers(server: &Server) -> Option<u64> {
    let response = http::get(server, "/metrics").ok()?;
    let name = "etcd_debugging_mvcc_watcher_total ";
    response.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

impl<'a> Runner<'a> {
    /// Creates a runner for a server that has already started.
    ///
    /// *Errors*: the server does not report its cluster and member ids.
    pub fn new(
        server: &'a mut Server,
        etcdctl: &Path,
        shows_version: bool,
    ) -> Result<Runner<'a>, String> {
        let mut normalizer = Normalizer::default();
        let (cluster, member) = raw::ids(server, shows_version)?;
        normalizer.add_id(cluster, "cluster");
        normalizer.add_id(member, "member");
        normalizer.add(&server.endpoint(Endpoint::Tcp), "tcp");
        normalizer.add(&server.endpoint(Endpoint::Unix), "unix");
        normalizer.add(&server.directory().to_string_lossy(), "directory");
        Ok(Runner {
            server,
            etcdctl: etcdctl.to_owned(),
            endpoint: Endpoint::Tcp,
            normalizer,
            variables: Vec::new(),
            metadata: Vec::new(),
            background: HashMap::new(),
            background_calls: HashMap::new(),
        })
    }

    /// Runs every step and returns the outcomes in the same order.
    pub fn run(&mut self, steps: &[Step]) -> Vec<Outcome> {
        steps.iter().map(|step| self.step(step)).collect()
    }

    fn step(&mut self, step: &Step) -> Outcome {
        let outcome = match &step.action {
            Action::Over(endpoint) => {
                self.endpoint = *endpoint;
                Ok(Outcome::default())
            }
            Action::Ctl(ctl) => self.ctl(ctl, &step.text),
            Action::Raw(method, text) => self.call(method, text),
            Action::Login([name, user, password]) => self.login(name, user, password),
            Action::Metadata(fields) => {
                self.metadata = fields.iter().map(|field| self.fill(field)).collect();
                Ok(Outcome::default())
            }
            Action::Http(bytes) => http::exchange(self.server, bytes),
            Action::Json(words) => gateway::call(self.server, words, &mut self.variables),
            Action::Start(name, ctl) => self.start(name, ctl, &step.text),
            Action::StartRaw(name, method, text) => self.start_call(name, method, text),
            Action::Send(name, line) => self.send(name, line),
            Action::Stop(name, count) => self.stop(name, Some(*count)),
            Action::Wait(name) => self.stop(name, None),
            Action::Pause(milliseconds) => {
                std::thread::sleep(Duration::from_millis(*milliseconds));
                Ok(Outcome::default())
            }
            Action::File(name, text) => std::fs::write(self.server.directory().join(name), text)
                .map(|()| Outcome::default())
                .map_err(|error| error.to_string()),
            Action::Restart(flags) => {
                let flags = flags.iter().map(|flag| self.fill(flag)).collect();
                self.server.restart(flags).map(|()| Outcome::default())
            }
        };
        let mut outcome = outcome.unwrap_or_else(|error| Outcome {
            stderr: format!("not run: {error}"),
            ..Outcome::default()
        });
        outcome.stdout = self.normalizer.apply(&step.text, &outcome.stdout);
        outcome.stderr = self.normalizer.apply(&step.text, &outcome.stderr);
        outcome
    }

    fn ctl(&mut self, ctl: &Ctl, line: &str) -> Result<Outcome, String> {
        let mut running = self.spawn(ctl, line)?;
        running.stdin = None;
        let seconds = if line.contains(" check ") { CHECK_SECONDS } else { COMMAND_SECONDS };
        let mut outcome = running.finish(Duration::from_secs(seconds))?;
        if let Some(name) = &ctl.keep {
            let id = first_lease_id(&outcome.stdout).ok_or("no lease id was printed")?;
            self.variables.push((format!("${name}"), id));
        }
        if ctl.unordered {
            let mut lines: Vec<&str> = outcome.stdout.lines().collect();
            lines.sort_unstable();
            outcome.stdout = lines.join("\n");
        }
        Ok(outcome)
    }

    fn call(&self, method: &str, text: &str) -> Result<Outcome, String> {
        let mut call =
            raw::Call::new(self.server, self.endpoint, "call", (method, text), &self.metadata)?;
        let curl = call.start()?;
        call.finish(curl)
    }

    fn login(&mut self, name: &str, user: &str, password: &str) -> Result<Outcome, String> {
        let request = format!("name.1={user:?} password.2={password:?}");
        let outcome = self.call("Auth/Authenticate", &request)?;
        let token = outcome.stdout.split('"').nth(1).ok_or_else(|| outcome.stderr.clone())?;
        // The newest value of a name is found first.
        self.variables.insert(0, (format!("${name}"), token.to_owned()));
        Ok(outcome)
    }

    fn start_call(&mut self, name: &str, method: &str, text: &str) -> Result<Outcome, String> {
        // Wait first: etcd is late to remove the watcher of a finished call, and that would hide
        // the rise of the watcher count below.
        std::thread::sleep(SETTLE);
        let before = watchers(self.server);
        let mut call =
            raw::Call::new(self.server, self.endpoint, name, (method, text), &self.metadata)?;
        let curl = call.start()?;
        poll_until(WATCH_MAX, || watchers(self.server) > before);
        // Wait again: in etcd, a watcher that starts in the past catches up only every 100 ms.
        std::thread::sleep(SETTLE);
        self.background_calls.insert(name.to_owned(), (call, curl));
        Ok(Outcome::default())
    }

    fn start(&mut self, name: &str, ctl: &Ctl, line: &str) -> Result<Outcome, String> {
        let watches = ctl.args.iter().any(|word| word == "watch");
        let before = if watches { watchers(self.server) } else { None };
        let running = self.spawn(ctl, line)?;
        match before {
            Some(_) => poll_until(WATCH_MAX, || watchers(self.server) > before),
            None => std::thread::sleep(SETTLE),
        }
        self.background.insert(name.to_owned(), running);
        Ok(Outcome::default())
    }

    fn send(&mut self, name: &str, line: &str) -> Result<Outcome, String> {
        let running = self.background.get_mut(name).ok_or("no background command has this name")?;
        let stdin = running.stdin.as_mut().ok_or("its stdin is closed")?;
        writeln!(stdin, "{line}").map_err(|error| error.to_string())?;
        std::thread::sleep(SETTLE);
        Ok(Outcome::default())
    }

    fn stop(&mut self, name: &str, count: Option<usize>) -> Result<Outcome, String> {
        if let Some((mut call, mut curl)) = self.background_calls.remove(name) {
            if let Some(count) = count {
                wait_for_lines(count, || call.responses().lines().count());
                // The signal fails only if the call has ended, which its outcome shows.
                let _ = curl.kill();
            }
            return call.finish(curl);
        }
        let mut running =
            self.background.remove(name).ok_or("no background command has this name")?;
        let mut note = String::new();
        if let Some(count) = count {
            let received = wait_for_lines(count, || running.stdout.lines());
            note = if received < count {
                format!("only {received} lines arrived\n")
            } else {
                String::new()
            };
            // The signal fails only if the command has ended, which its outcome shows.
            let _ = signal(&running.child, Signal::INT);
        }
        let line = std::mem::take(&mut running.line);
        let mut outcome = running.finish(Duration::from_secs(COMMAND_SECONDS))?;
        outcome.stdout = self.normalizer.apply(&line, &outcome.stdout);
        outcome.stderr.insert_str(0, &note);
        Ok(outcome)
    }

    /// Replaces `$DIR` and the saved variables.
    fn fill(&self, word: &str) -> String {
        let word = word.replace("$DIR", &self.server.directory().to_string_lossy());
        self.variables.iter().fold(word, |word, (name, value)| word.replace(name, value))
    }

    fn spawn(&self, ctl: &Ctl, line: &str) -> Result<Background, String> {
        let fill = |word: &String| self.fill(word);
        let mut command = Command::new(&self.etcdctl);
        command.args(["--endpoints", &self.server.endpoint(self.endpoint)]);
        command.args(ctl.args.iter().map(fill)).env_clear().env("ETCDCTL_API", "3");
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        // Only etcdctl 3.4 knows the variable; later versions warn about it.
        if !self.etcdctl.to_string_lossy().contains("34") {
            command.env_remove("ETCDCTL_API");
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| format!("etcdctl: {error}"))?;
        let mut stdin = child.stdin.take();
        if let Some(stdin) = stdin.as_mut() {
            let text: String = ctl.stdin.iter().map(|line| format!("{line}\n")).collect();
            // The write fails if the command has already exited; its exit code is compared instead.
            let _ = stdin.write_all(text.as_bytes());
        }
        let stdout = Stream::collect(child.stdout.take().ok_or("no stdout")?);
        let stderr = Stream::collect(child.stderr.take().ok_or("no stderr")?);
        Ok(Background { child, stdin, stdout, stderr, line: line.to_owned() })
    }
}

/// Waits until `is_done` holds, for at most `limit`.
fn poll_until(limit: Duration, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + limit;
    while !is_done() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Waits for `count` lines of output and returns how many arrived.
fn wait_for_lines(count: usize, lines: impl Fn() -> usize) -> usize {
    poll_until(Duration::from_secs(5), || lines() >= count);
    // Give unexpected extra lines time to arrive.
    std::thread::sleep(Duration::from_millis(100));
    lines()
}

impl Background {
    /// Waits for the command to exit and returns its output. Kills it after `limit`.
    fn finish(mut self, limit: Duration) -> Result<Outcome, String> {
        let deadline = Instant::now() + limit;
        let status = loop {
            if let Some(status) = self.child.try_wait().map_err(|error| error.to_string())? {
                break Some(status);
            }
            if Instant::now() > deadline {
                let _ = self.child.kill();
                let _ = self.child.wait();
                break None;
            }
            std::thread::sleep(Duration::from_millis(3));
        };
        drop(self.stdin);
        let exit = match status {
            None => "killed: it took too long".to_owned(),
            Some(status) => status.to_string(),
        };
        Ok(Outcome { stdout: self.stdout.take(), stderr: self.stderr.take(), exit })
    }
}

impl Stream {
    fn collect(mut from: impl Read + Send + 'static) -> Stream {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&bytes);
        let thread = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(size @ 1..) = from.read(&mut buffer) {
                shared.lock().expect("the lock is not poisoned").extend_from_slice(&buffer[..size]);
            }
        });
        Stream { bytes, thread }
    }

    fn lines(&self) -> usize {
        let bytes = self.bytes.lock().expect("the lock is not poisoned");
        bytes.iter().filter(|byte| **byte == b'\n').count()
    }

    fn take(self) -> String {
        let _ = self.thread.join();
        escape_bytes(&self.bytes.lock().expect("the lock is not poisoned"))
    }
}

/// Returns printable text unchanged; otherwise escapes each non-printable byte.
fn escape_bytes(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b'\n' | b'\r' | b'\t' | b' '..=b'~' => char::from(*byte).to_string(),
        byte => format!("\\x{byte:02x}"),
    };
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(|c: char| c.is_control() && !"\n\r\t".contains(c)) => {
            text.to_owned()
        }
        _ => bytes.iter().map(escape).collect(),
    }
}

/// The lease id printed by a grant, converted to hexadecimal. Accepts `lease 2be7547fbc6a5afa
/// granted ...` and the decimal `ID` of the JSON and fields formats.
fn first_lease_id(text: &str) -> Option<String> {
    if let Some((_, tail)) = text.split_once("\"ID\"") {
        let digits = tail.trim_start_matches([':', ' ']);
        let digits = digits.split(|c: char| !c.is_ascii_digit()).next()?;
        return digits.parse::<u64>().ok().map(|id| format!("{id:x}"));
    }
    let mut words = text.split(|c: char| !c.is_ascii_hexdigit());
    words.find(|word| word.len() >= 15).map(str::to_owned)
}
