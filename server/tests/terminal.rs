//! Tests the server on a terminal: which log it writes, what a person reads, and what SIGHUP means.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{fs, thread};

use prost::Message;
use ringbolt_proto::etcdserverpb::PutRequest;
use ringbolt_proto::method::Name;
use ringbolt_server::limits::HANG_UP_WINDOW;
use ringbolt_test_support::skip;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::terminal::{self, Terminal, await_end, eventually, pid_in};
use crate::support::{Call, Harness, READY, cluster, server_path};

/// The listeners of a test's server, as flags and as variables.
const FLAGS: &str = "--listen-peer-urls=unix://p.sock --listen-client-urls=unix://c.sock \
                     --advertise-client-urls=unix://c.sock";
const VARIABLES: &str = "RINGBOLT_LISTEN_PEER_URLS=unix://p.sock \
                         RINGBOLT_LISTEN_CLIENT_URLS=http://127.0.0.1:0 \
                         RINGBOLT_ADVERTISE_CLIENT_URLS=http://127.0.0.1:0";
const CTRL_C: &str = "\x03";

fn get(address: &str, path: &str) -> String {
    let (mut stream, mut text) = (TcpStream::connect(address).expect(address), String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).expect("a request");
    stream.read_to_string(&mut text).expect("a response");
    text
}

/// The lines of a screen, without the warnings about the machine that runs the test.
fn lines(screen: &str) -> Vec<&str> {
    let is_environmental =
        ["file_system: ", "control group", "s so far)", "slow fdatasync", "took too long"];
    screen.lines().filter(|line| !is_environmental.iter().any(|it| line.contains(it))).collect()
}

/// A start and a restart print the summary and nothing else, and its address is the real one.
#[test]
fn a_bare_start_prints_a_summary() {
    if terminal::is_missing() {
        return;
    }
    let dir = Harness::new("summary");
    for _ in 0..2 {
        let mut terminal = Terminal::run(&dir, &format!("{VARIABLES} exec ringbolt"));
        let screen = terminal.expect("\n\n");
        let rows = lines(&screen);
        assert!(rows[0].starts_with(concat!("Ringbolt ", env!("CARGO_PKG_VERSION"))), "{screen}");
        let address = rows[1].strip_prefix("  Clients  http://").expect(&screen);
        assert!(get(address, "/health").contains(r#""health":"true""#));
        assert_eq!(rows[2], "  Data     default.ringbolt (no keys yet)");
        assert!(rows[3].starts_with("  Fsync    safe: no acknowledged write is lost"), "{screen}");
        assert_eq!(rows[4], format!("  Status   http://{address}/ui"));
        assert!(rows[5].starts_with("  Try ") && rows[5].contains(address), "{screen}");
        assert!(rows.iter().all(|row| row.len() <= 80), "{screen}");
        terminal.press(CTRL_C);
        let rest = terminal.expect("stopped\n");
        assert!(matches!(lines(&rest)[..], [first, _] if first.ends_with("interrupt")), "{rest}");
    }
}

/// Harnesses run etcd on a pseudo-terminal and parse its log, so only a person's start changes it.
#[test]
fn the_log_format_depends_on_the_start() {
    if terminal::is_missing() {
        return;
    }
    let (json, console, human) = (format!(r#""msg":"{READY}""#), format!("\t{READY}"), "  Try ");
    let file = "listen-peer-urls: unix://p.sock\nlisten-client-urls: unix://c.sock\n";
    for (line, expected) in [
        (format!("ringbolt {FLAGS}"), &*json),
        (format!("{VARIABLES} ETCD_NAME=a ringbolt"), &json),
        (format!("{VARIABLES} ringbolt 2>&1 | cat"), &json),
        (format!("{VARIABLES} RINGBOLT_INTERACTIVE=true ./etcd"), &json),
        (format!("./etcd {FLAGS} --log-format=human"), human),
        (format!("RINGBOLT_INTERACTIVE=true ringbolt {FLAGS}"), human),
        ("RINGBOLT_INTERACTIVE=true ringbolt --config-file=file".to_owned(), human),
        (format!("RINGBOLT_INTERACTIVE=true ringbolt {FLAGS} --log-outputs=stdout"), &json),
        (format!("RINGBOLT_INTERACTIVE=true ETCD_LOG_FORMAT=console ringbolt {FLAGS}"), &console),
    ] {
        let dir = Harness::new("format");
        std::os::unix::fs::symlink(server_path(), dir.path.join("etcd")).unwrap();
        fs::write(dir.path.join("file"), file).unwrap();
        let mut terminal = Terminal::run(&dir, &format!("trap : INT; {line}; echo ended"));
        let mut screen = terminal.expect(expected);
        terminal.press(CTRL_C);
        screen += &terminal.expect("ended\n");
        assert_eq!(screen.contains("Ringbolt 0"), expected == human, "{line}: {screen}");
        assert_eq!(screen.contains(READY), expected != human, "{line}: {screen}");
        assert!(!screen.contains("RINGBOLT_INTERACTIVE"), "{line}: {screen}");
    }
}

#[test]
fn a_fatal_error_is_its_cause_and_its_next_step() {
    let dir = Harness::new("human-error");
    for (flag, cause, next) in [
        ("--listen-peer-urls=unix://no/p.sock", "no such file", "ls -ld no"),
        ("--heartbeat-interval=0", "must be >0", "ringbolt --help"),
        ("--log-level=\x1b[2J", "unrecognized level", "ringbolt --help"),
    ] {
        let arguments = FLAGS.split(' ').chain(["--log-format=human", flag]);
        let output = dir.program().args(arguments).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        let rows = lines(&text);
        assert!(rows[0].starts_with("error: ") && !output.status.success(), "{text}");
        assert!(rows[1].starts_with("  Cause  ") && rows[1].contains(cause), "{text}");
        assert!(rows[2].starts_with("  Next   ") && rows[2].contains(next), "{text}");
        assert!(!text.contains(['\x1b']) && !text.contains("stacktrace"), "{text}");
    }
}

#[test]
fn colour_needs_a_terminal_and_no_objection() {
    if terminal::is_missing() {
        return;
    }
    let dir = Harness::new("colour");
    for (before, after, has_colour) in
        [("NO_COLOR=", "", true), ("NO_COLOR=1", "", false), ("NO_COLOR=", "2>&1 | cat", false)]
    {
        let line = format!("{before} ringbolt --log-format=human --shards=999 {after}");
        let screen = Terminal::run(&dir, &line).expect("ringbolt --help");
        assert_eq!(screen.contains('\x1b'), has_colour, "{line}: {screen}");
    }
}

/// A member says what it waits for, and later what happens to its peers, by their names.
#[test]
fn a_member_reports_its_wait_and_its_peers() {
    if terminal::is_missing() {
        return;
    }
    let all = cluster::harnesses("events");
    let flags = cluster::flags(&all, 0).join(" ");
    let line = format!("exec ringbolt --log-format=human --data-dir=data {FLAGS} {flags}");
    let mut terminal = Terminal::run(&all[0], &line);
    terminal.expect("waiting for a quorum: 1 of 3 members are up");
    let second = cluster::start(&all, 1);
    terminal.expect("  Cluster   m0 is one of 3 members, and the leader is m");
    terminal.expect("  Keyspace  events at unix:///");
    terminal.expect("  Status    needs a TCP port");
    drop(second);
    terminal.expect("warning: peer became inactive (peer: m1)");
    terminal.expect("there is no leader");
    let _second = cluster::start(&all, 1);
    terminal.expect("m1 is connected");
    terminal.expect(" is the leader\n");
}

/// An outage makes every request slow, and those lines must not bury the one that gives the cause.
#[test]
fn a_repeated_warning_is_left_out() {
    if terminal::is_missing() {
        return;
    }
    let dir = Harness::new("repeats");
    let flags = "--log-format=human --warning-unary-request-duration=1ns";
    let mut terminal = Terminal::run(&dir, &format!("echo $$ >pid; exec ringbolt {FLAGS} {flags}"));
    terminal.expect("  Try ");
    let put = || {
        let socket = UnixStream::connect(dir.path.join("c.sock")).unwrap();
        let put = PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
        Call::start(socket, Name::Put, None, &put).response().unwrap();
    };
    (0..100).for_each(|_| put());
    kill_process(pid_in(&dir, "pid"), Signal::HUP).unwrap();
    let screen = terminal.expect("received SIGHUP");
    // The limit on repeated warnings applies per period, and the calls may fall into two.
    let count = screen.matches("warning: a request was slow (").count();
    assert!((10..=11).contains(&count) && screen.contains("were left out"), "{screen}");
    // The event has ended the limit. A call is logged after its response, so wait for the line.
    put();
    terminal.expect("warning: a request was slow (");
    terminal.press(CTRL_C);
    terminal.expect("stopped\n");
}

/// Parallel jobs listen on port 0, and read the ports from the log.
#[test]
fn port_zero_is_logged_as_the_real_port() {
    let dir = Harness::new("port-zero");
    let flags = [("client", 1), ("client-http", 2), ("peer", 3), ("metrics", 4)]
        .map(|(kind, host)| format!("--listen-{kind}-urls=http://127.0.0.{host}:0"));
    let server = dir.start(&flags.each_ref().map(String::as_str));
    let client = "serving client traffic insecurely; this is strongly discouraged!";
    let logged = [client, "serving peer traffic", "serving metrics"].map(|it| server.lines(it));
    let mut hosts = Vec::new();
    for line in logged.into_iter().flatten() {
        let address = line["address"].as_str().unwrap().trim_start_matches("http://");
        TcpStream::connect(address).expect(address);
        hosts.push(address.split_once(':').unwrap().0);
    }
    assert_eq!(hosts, ["127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.0.4"]);
}

/// A shell script that writes its process id, and becomes a server that logs to a file.
fn write_launcher(dir: &Harness) {
    let script = format!("echo $$ >pid; exec ringbolt {FLAGS} </dev/null >log 2>&1");
    fs::write(dir.path.join("server"), script).expect("a file");
}

fn await_log(dir: &Harness, message: &str) {
    let log = || fs::read_to_string(dir.path.join("log")).unwrap_or_default();
    eventually(message, || log().contains(message));
}

/// The server gets the SIGHUP from the kernel, or from a shell that forwards it to its jobs.
#[test]
fn a_closed_terminal_stops_the_server_cleanly() {
    if terminal::is_missing() {
        return;
    }
    let shell = "exec bash --norc -i";
    for (line, keys) in [("exec sh server", ""), (shell, "sh server\n"), (shell, "sh server &\n")] {
        let dir = Harness::new("hang-up");
        write_launcher(&dir);
        let mut terminal = Terminal::run(&dir, line);
        terminal.press(keys);
        await_log(&dir, READY);
        drop(terminal);
        await_end(pid_in(&dir, "pid"));
        let log = dir.read("log");
        assert!(log.contains(r#"shutting down","signal":"hangup""#), "{keys}: {log}");
        assert!(log.contains("closed etcd server"), "{keys}: {log}");
    }
}

/// A terminal emulator may signal the shell first, which then signals its jobs before it exits.
#[test]
fn a_hang_up_may_come_before_the_terminal_closes() {
    if terminal::is_missing() {
        return;
    }
    let dir = Harness::new("hang-up-early");
    write_launcher(&dir);
    let mut terminal = Terminal::run(&dir, "echo $$ >shell; exec bash --norc -i");
    terminal.press("sh server\n");
    await_log(&dir, READY);
    kill_process(pid_in(&dir, "shell"), Signal::HUP).unwrap();
    await_log(&dir, "closed etcd server");
}

/// An operator renews a certificate, reloads with SIGHUP, and logs out at once. The server must not
/// take that SIGHUP for the closing of its terminal.
#[test]
fn a_server_in_the_background_survives_a_reload_before_the_logout() {
    if terminal::is_missing() {
        return;
    }
    let dir = Harness::new("reload-logout");
    write_launcher(&dir);
    let mut terminal = Terminal::run(&dir, "exec bash --norc -i");
    terminal.press("sh server & disown\n");
    await_log(&dir, READY);
    let server = pid_in(&dir, "pid");
    kill_process(server, Signal::HUP).unwrap();
    await_log(&dir, "reloading files");
    drop(terminal);
    thread::sleep(HANG_UP_WINDOW);
    let log = dir.read("log");
    let _may_have_ended = kill_process(server, Signal::KILL);
    assert!(!log.contains("shutting down"), "{log}");
}

/// SIGHUP reloads with a live terminal, under `nohup`, without a terminal, and long after its loss.
#[test]
fn any_other_hang_up_signal_reloads() {
    if terminal::is_missing() {
        return;
    }
    let check = |line: &str, closes: bool, pause: Duration| {
        let dir = Harness::new("reload");
        write_launcher(&dir);
        let terminal = Terminal::run(&dir, line);
        await_log(&dir, READY);
        let _open = (!closes).then_some(terminal);
        thread::sleep(pause);
        let server = pid_in(&dir, "pid");
        kill_process(server, Signal::HUP).unwrap();
        await_log(&dir, "received signal; ");
        thread::sleep(HANG_UP_WINDOW / 4);
        let log = dir.read("log");
        let _may_have_ended = kill_process(server, Signal::KILL);
        assert!(log.contains("reloading files") && !log.contains("shutting down"), "{line}: {log}");
    };
    check("exec sh server", false, Duration::ZERO);
    check("exec nohup sh server", true, Duration::ZERO);
    check("setsid sh server & wait", true, Duration::ZERO);
    check("set -m; sh server & wait", true, 3 * HANG_UP_WINDOW);
}

/// The script behind `./x run --members 3` has fixed ports, so it gets a network of its own.
#[test]
fn a_local_cluster_survives_its_leader_and_ends_with_its_terminal() {
    if terminal::is_missing() || skip::cannot_run("unshare -rn ip link set lo up") {
        return;
    }
    let dir = Harness::new("local-cluster");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/local-cluster.sh");
    let line = format!("exec unshare -rn sh -c 'ip link set lo up; exec bash {script} ringbolt 3'");
    let mut first = Terminal::run(&dir, &format!("BASE_PORT=3379 {line}"));
    first.expect("\n\n");
    first.press(CTRL_C);
    first.expect("stopped; the data stays");
    // Other ports are refused, because the members would look for each other at their old ports for
    // ever.
    Terminal::run(&dir, &format!("BASE_PORT=4379 {line}")).expect("must keep its ports");
    let mut terminal = Terminal::run(&dir, &line);
    let screen = terminal.expect("\n\n");
    let pids_after = |text: &str, word: &str| -> Vec<Pid> {
        let number = |rest: &str| rest.split([' ', '\n', ')']).next()?.parse().ok();
        text.split(word).skip(1).filter_map(|rest| Pid::from_raw(number(rest)?)).collect()
    };
    let mut members = pids_after(&screen, "pid ");
    assert!(members.len() == 3 && screen.contains("http://127.0.0.1:3399/ui"), "{screen}");
    kill_process(pids_after(&screen, "kill -9 ")[0], Signal::KILL).unwrap();
    terminal.expect("has ended");
    terminal.expect("is the leader");
    terminal.press("\n");
    terminal.expect("is starting");
    members.extend(pids_after(&terminal.expect("\n"), "pid "));
    assert_eq!(members.len(), 4);
    drop(terminal);
    members.into_iter().for_each(await_end);
}
