//! Tests the built binary as a process: its log, HTTP responses, signals and exit codes.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ringbolt_io::{Engine, make_driver};
use ringbolt_test_support::skip;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::{Harness, server_path};

fn program(dir: &Path, called: &str) -> Command {
    let mut command = Command::new(server_path());
    command.arg0(called).current_dir(dir).env_clear();
    command
}

fn run(dir: &Harness, called: &str, arguments: &[&str]) -> Output {
    program(&dir.path, called).args(arguments).output().expect("the program starts")
}

/// Parses each line of a log as JSON.
fn lines(text: &[u8]) -> Vec<Value> {
    let text = String::from_utf8_lossy(text);
    text.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
}

/// A running server in memory mode on Unix sockets, and its log.
struct Server {
    child: Child,
    log: BufReader<ChildStderr>,
    seen: Vec<String>,
}

impl Server {
    fn start(dir: &Harness) -> Server {
        Server::start_with(dir, &[])
    }

    fn start_with(dir: &Harness, flags: &[&str]) -> Server {
        Server::start_command(program(&dir.path, "etcd"), flags)
    }

    fn start_command(mut command: Command, flags: &[&str]) -> Server {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let metrics = format!("unix://@ringbolt-test-{}-{number}", std::process::id());
        let mut child = command
            .args(["--name=m1", "--data-dir=data", "--fsync=memory"])
            .args(["--listen-client-urls=unix://c.sock", "--listen-peer-urls=unix://p.sock"])
            .args(["--advertise-client-urls=unix://c.sock"])
            .arg(format!("--listen-metrics-urls={metrics}"))
            .args(flags)
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program starts");
        let log = BufReader::new(child.stderr.take().expect("a pipe"));
        Server { child, log, seen: Vec::new() }
    }

    /// Reads the log up to the first line with this message.
    fn wait_for(&mut self, message: &str) {
        loop {
            let mut line = String::new();
            let size = self.log.read_line(&mut line).expect("the log can be read");
            assert!(size > 0, "the log ended before {message:?}: {:#?}", self.seen);
            let line: Value = serde_json::from_str(&line).expect("a line is JSON");
            let found = line["msg"].as_str().expect("a message").to_owned();
            self.seen.push(found.clone());
            if found == message {
                return;
            }
        }
    }
}

fn get(dir: &Harness, path: &str) -> String {
    http_request(dir, "GET", path)
}

fn http_request(dir: &Harness, method: &str, path: &str) -> String {
    let mut stream = UnixStream::connect(dir.path.join("c.sock")).expect("the server listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("the timeout is not zero");
    let request = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("the server reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the server responds");
    response
}

/// If the reader of standard error stalls, the server must keep responding and stop on SIGTERM.
#[test]
fn an_unread_log_pipe_does_not_block_the_server() {
    let dir = Harness::new("unread");
    let mut server = Server::start(&dir);
    server.wait_for("successfully notified init daemon");
    rustix::pipe::fcntl_setpipe_size(server.log.get_ref(), 4096).expect("a pipe of one page");
    for _ in 0..80 {
        // Each rejected request writes a log line.
        assert!(http_request(&dir, "POST", "/health").starts_with("HTTP/1.1 405"));
    }
    assert!(get(&dir, "/health").contains("true"));
    kill_process(Pid::from_child(&server.child), Signal::TERM).expect("the child is signaled");
    let status = server.child.wait().expect("the process exits");
    assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));
}

/// The server responds as soon as it logs that it is ready. On a signal it shuts down cleanly,
/// removes its sockets, and ends by that signal.
#[test]
fn starts_serves_and_stops_on_a_signal() {
    let dir = Harness::new("signals");
    for (signal, word) in [(Signal::TERM, "terminated"), (Signal::INT, "interrupt")] {
        let mut server = Server::start(&dir);
        server.wait_for("ready to serve client requests");
        assert!(get(&dir, "/health").ends_with("{\"health\":\"true\",\"reason\":\"\"}"));
        assert!(get(&dir, "/metrics").contains("\netcd_server_has_leader 1\n"));
        server.wait_for("successfully notified init daemon");
        let id = Pid::from_child(&server.child);
        kill_process(id, signal).expect("the child is signaled");
        server.wait_for("received signal; shutting down");
        server.wait_for("closing etcd server");
        server.wait_for("closed etcd server");
        let status = server.child.wait().expect("the process exits");
        assert_eq!(status.signal(), Some(signal.as_raw()), "{word}");
        assert!(!dir.path.join("c.sock").exists() && !dir.path.join("p.sock").exists());
        let order = [
            "Running: ",
            "configuring client listeners",
            "starting an etcd server",
            "starting local member",
            "starting etcd server",
            "now serving peer/client/metrics",
            "enabled capabilities for version",
            "published local member to cluster through raft",
            "ready to serve client requests",
            "notifying init daemon",
        ];
        let mut seen = server.seen.iter();
        for message in order {
            assert!(seen.any(|line| line == message), "{message:?} in {:#?}", server.seen);
        }
    }
}

/// systemd is notified of readiness and shutdown, at a socket path or an abstract address.
#[test]
fn notify_sockets() {
    let dir = Harness::new("notify");
    let path = dir.path.join("notify");
    let abstract_name = format!("ringbolt-notify-{}", std::process::id());
    let addresses = [
        (SocketAddr::from_pathname(&path), path.display().to_string()),
        (SocketAddr::from_abstract_name(&abstract_name), format!("@{abstract_name}")),
    ];
    for (address, name) in addresses {
        let address = address.expect("a short name");
        let manager = UnixDatagram::bind_addr(&address).expect("the name is free");
        let mut command = program(&dir.path, "etcd");
        command.env("NOTIFY_SOCKET", &name);
        let mut server = Server::start_command(command, &[]);
        server.wait_for("successfully notified init daemon");
        let mut datagram = [0u8; 64];
        let size = manager.recv(&mut datagram).expect("a datagram");
        assert_eq!(&datagram[..size], b"READY=1\n", "{name}");
        kill_process(Pid::from_child(&server.child), Signal::TERM).expect("the child is signaled");
        server.wait_for("closed etcd server");
        let size = manager.recv(&mut datagram).expect("a datagram");
        assert_eq!(&datagram[..size], b"STOPPING=1\n", "{name}");
        server.child.wait().expect("the process exits");
    }
}

/// Connections after the first live on other shards. The home shard serves their concurrent
/// requests, and shutdown closes them.
#[test]
fn connections_on_every_shard() {
    let dir = Harness::new("shards");
    let uring = make_driver(Engine::Uring, 0).map(|_| "uring").map_err(skip::report);
    for engine in uring.into_iter().chain(["epoll"]) {
        let engine = format!("--io-engine={engine}");
        let flags = ["--shards=3", "--home-connections=1", &engine];
        let mut server = Server::start_with(&dir, &flags);
        server.wait_for("ready to serve client requests");
        let socket = dir.path.join("c.sock");
        let mut clients: Vec<UnixStream> =
            (0..9).map(|_| UnixStream::connect(&socket).expect("the server listens")).collect();
        for _ in 0..3 {
            for client in &mut clients {
                client
                    .write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
                    .expect("the server reads");
            }
            for client in &mut clients {
                let mut response = [0; 1024];
                let size = client.read(&mut response).expect("the server responds");
                let response = String::from_utf8_lossy(&response[..size]);
                assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
            }
        }
        let metrics = get(&dir, "/metrics");
        assert!(metrics.contains("\netcd_server_health_success 27\n"), "{metrics}");
        let home = "\nringbolt_connections{place=\"home\"} ";
        let remote = "\nringbolt_connections{place=\"other shards\"} ";
        let count = |line: &str| {
            let rest = metrics.split(line).nth(1).expect("the gauge is there");
            rest.lines().next().expect("a number").parse::<u32>().expect("a number")
        };
        // The tenth is the scrape itself.
        assert_eq!(count(home) + count(remote), 10, "{metrics}");
        assert!(count(remote) >= 6, "{metrics}");
        kill_process(Pid::from_child(&server.child), Signal::TERM).expect("the child is signaled");
        server.wait_for("closed etcd server");
        let status = server.child.wait().expect("the process exits");
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));
        for mut client in clients {
            assert_eq!(client.read(&mut [0; 16]).expect("a clean end"), 0);
        }
    }
}

/// Each case has etcd's exit code and writes to the same stream as etcd.
#[test]
fn version_and_flag_errors_exit_before_the_start() {
    let dir = Harness::new("ends");
    let output = run(&dir, "etcd", &["--version"]);
    assert_eq!(output.status.code(), Some(0));
    assert!(output.stdout.starts_with(b"etcd Version: 3.7.3\n"));

    for (flag, hint) in [("nope", "all flags are listed by: "), ("nane", "did you mean --name?")] {
        let output = run(&dir, "etcd", &[&format!("--{flag}")]);
        assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0));
        let lines = format!("flag provided but not defined: -{flag}\n{hint}");
        assert!(output.stderr.starts_with(lines.as_bytes()), "{output:?}");
    }

    for word in ["version", "help"] {
        let (by_word, by_flag) =
            (run(&dir, "ringbolt", &[word]), run(&dir, "ringbolt", &[&format!("--{word}")]));
        assert_eq!(by_word, by_flag);
    }
    let output = run(&dir, "etcd", &["version"]);
    assert_eq!(output.status.code(), Some(1));
    let log = lines(&output.stderr);
    assert_eq!(log[0]["msg"], "Running: ");
    assert_eq!(log[0]["args"][1], "version");
    assert_eq!(log[1]["msg"], "failed to verify flags");
    assert_eq!(log[1]["error"], "\"version\" is not a valid flag");
}

/// An etcd directory or a regular file is refused before any listener is bound.
#[test]
fn foreign_data_directories_are_refused() {
    let dir = Harness::new("directories");
    std::fs::create_dir_all(dir.path.join("old/member/snap")).expect("a temporary directory");
    std::fs::write(dir.path.join("old/member/snap/db"), "").expect("a temporary file");
    let output = run(&dir, "etcd", &["--data-dir=old"]);
    assert_eq!(output.status.code(), Some(1));
    let log = lines(&output.stderr);
    let last = log.last().expect("a line");
    assert_eq!(
        (&last["level"], &last["msg"]),
        (&"fatal".into(), &"cannot convert etcd's data directory".into())
    );
    assert_eq!(last["etcd-msg"], "discovery failed");
    assert!(last["error"].as_str().expect("a text").contains("old belongs to etcd"));
    assert!(last["stacktrace"].is_string());

    std::fs::write(dir.path.join("file"), "").expect("a temporary file");
    let output = run(&dir, "etcd", &["--data-dir=file"]);
    assert_eq!(output.status.code(), Some(1));
    let log = lines(&output.stderr);
    let last = log.last().expect("a line");
    assert_eq!(last["msg"], "failed to list data directory");
    assert_eq!(last["dir"], "file");
}

/// One flipped bit can make the marker look like a later release's. The error must give a command
/// that repairs it.
#[test]
fn the_suggested_command_repairs_a_damaged_marker() {
    let dir = Harness::new("marker");
    let start_and_stop = || {
        let mut server = Server::start(&dir);
        server.wait_for("ready to serve client requests");
        kill_process(Pid::from_child(&server.child), Signal::TERM).expect("the child is signaled");
        server.wait_for("closed etcd server");
        server.child.wait().expect("the process exits");
    };
    start_and_stop();
    for damaged in ["ringbolt data 9\n", "ringbolt dcta 3\n"] {
        std::fs::write(dir.path.join("data/member/ringbolt"), damaged)
            .expect("the marker is writable");
        let error = fatal(&dir, &["--data-dir=data"]);
        let (_, command) = error.rsplit_once("with: ").expect("a repair command");
        let mut shell = Command::new("sh");
        let status = shell.args(["-c", command]).current_dir(&dir.path).status();
        assert!(status.expect("a shell").success(), "{error}");
        start_and_stop();
    }
}

/// A shard must report a failure before it closes its keyspaces. Otherwise it waits 8.5 s for the
/// other shards, which keep their channels open until they are told to stop.
#[test]
fn a_start_that_fails_stops_all_shards_at_once() {
    let dir = Harness::new("fails");
    std::fs::write(dir.path.join("file"), "").expect("a temporary file");
    let own = ["--shards=2", "--fsync=memory", "--listen-peer-urls=unix://p.sock"];
    let urls = ["--listen-client-urls=unix://c.sock", "--advertise-client-urls=unix://c.sock"];
    let more = [
        "--keyspace=a,listen-client-urls=unix://a.sock",
        "--keyspace=b,listen-client-urls=unix://b.sock,fsync=safe,data-dir=file",
    ];
    let output = run(&dir, "ringbolt", &[&own[..], &urls, &more].concat());
    assert_eq!(output.status.code(), Some(1));
    let log = lines(&output.stderr);
    let at = |message: &str| log.iter().position(|line| line["msg"] == message);
    let (stopping, closed) = (at("closing etcd server"), at("closed keyspace"));
    // The failure does not wait for the other keyspaces, so they may never have started.
    assert!(stopping.is_some() && (closed.is_none() || stopping < closed), "{log:#?}");
}

/// Runs a start that must fail, and returns the `error` field of its last log line.
fn fatal(dir: &Harness, flags: &[&str]) -> String {
    let output = run(dir, "etcd", flags);
    assert_eq!(output.status.code(), Some(1), "{flags:?}");
    let log = lines(&output.stderr);
    let last = log.last().expect("a line");
    assert_eq!(last["level"], "fatal", "{last}");
    last["error"].as_str().expect("a text").to_owned()
}

/// "address already in use" is followed by a command that shows the owner and by the flag to
/// change.
#[test]
fn an_address_in_use_names_a_command_and_the_flag() {
    let dir = Harness::new("held");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("a bound address").port();
    let url = format!("http://127.0.0.1:{port}");
    let common = ["--fsync=memory", "--listen-peer-urls=unix://p.sock"];
    let own = "--listen-client-urls=unix://own.sock";
    let advertised = "--advertise-client-urls=unix://own.sock";
    let hint = format!("see who holds it with: ss -ltnp 'sport = :{port}'; or choose another");
    let refused = format!("listen tcp 127.0.0.1:{port}: bind: address already in use; {hint}");
    for (flag, more) in [("--listen-client-urls", advertised), ("--listen-metrics-urls", own)] {
        let listen = format!("{flag}={url}");
        let flags = [&common[..], &[&listen, more, advertised]].concat();
        assert_eq!(fatal(&dir, &flags), format!("{refused} address with {flag}"));
    }
    let keyspace = format!("--keyspace=two,listen-client-urls={url}");
    let flags = [&common[..], &[own, advertised, &keyspace]].concat();
    let flag = "--keyspace two,listen-client-urls=";
    assert_eq!(fatal(&dir, &flags), format!("{refused} address with {flag}"));

    let path = dir.path.join("held.sock");
    let path = path.to_str().expect("a temporary path");
    let _socket = std::os::unix::net::UnixListener::bind(path).expect("a free path");
    let listen = format!("--listen-client-urls=unix://{path}");
    let error = fatal(&dir, &[&common[..], &[&listen, advertised]].concat());
    assert!(error.contains(&format!("with: ss -lxp src {path} (")), "{error}");
    assert!(error.ends_with("or choose another address with --listen-client-urls"), "{error}");
}
