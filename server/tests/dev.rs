//! Tests `ringbolt dev`: what it prints, how it ends, what its command inherits, and that it leaves
//! nothing behind. Each test has its own directory as `TMPDIR`.

mod reset;

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Output, Stdio};

use prost::Message;
use ringbolt_proto::etcdserverpb::{PutRequest, PutResponse};
use ringbolt_proto::method::Name;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::support::terminal::{self, Terminal, await_end, eventually, pid_in};
use crate::support::{Call, Harness, server_path};

/// A shell command that waits for signals. Its traps run at once, because `wait` is interruptible.
const IDLE: &str = "echo $ETCDCTL_ENDPOINTS; while :; do sleep 0.05 & wait; done";

/// A running `ringbolt dev` that has printed its endpoint, or whose command has.
struct Dev {
    child: Child,
    stdout: BufReader<ChildStdout>,
    endpoint: String,
}

/// No signal is ignored in it, whatever the test's own process has inherited.
fn shell(dir: &Harness, line: &str) -> Command {
    let mut command = Command::new("env");
    command.args(["--default-signal", "sh", "-c", line, server_path()]).current_dir(&dir.path);
    command.env_clear().env("PATH", "/usr/bin:/bin").env("TMPDIR", &dir.path);
    command
}

fn command(dir: &Harness, arguments: &[&str]) -> Command {
    let mut command = shell(dir, r#"exec "$0" dev "$@""#);
    command.args(arguments).process_group(0);
    command
}

fn run(dir: &Harness, arguments: &[&str]) -> Output {
    command(dir, arguments).output().expect("the program starts")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("text")
}

fn stores_in(dir: &Harness) -> Vec<PathBuf> {
    let paths = fs::read_dir(&dir.path).expect("a directory").flatten().map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).collect()
}

impl Dev {
    fn spawn(mut command: Command) -> Dev {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
        Dev { child, stdout, endpoint: String::new() }
    }

    fn ready(mut self) -> Dev {
        self.endpoint = self.line().trim_start_matches("export ETCDCTL_ENDPOINTS=").to_owned();
        assert!(self.endpoint.contains("://"), "{:?}", self.end());
        self
    }

    fn start(dir: &Harness, arguments: &[&str]) -> Dev {
        Dev::spawn(command(dir, arguments)).ready()
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("the output can be read");
        line.trim_end().to_owned()
    }

    fn socket(&self) -> &Path {
        Path::new(self.endpoint.strip_prefix("unix://").expect("a socket"))
    }

    /// Writes a key, and returns the store's revision.
    fn put(&self) -> i64 {
        let socket = UnixStream::connect(self.socket()).expect("the store listens");
        let request = PutRequest { key: "a".into(), ..Default::default() }.encode_to_vec();
        let response = Call::start(socket, Name::Put, None, &request).response().expect("a put");
        PutResponse::decode(response).expect("a response").header.expect("a header").revision
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    /// The process that runs the store.
    fn store(&self) -> Pid {
        let socket = UnixStream::connect(self.socket()).expect("the store listens");
        rustix::net::sockopt::socket_peercred(socket).expect("credentials").pid
    }

    /// Waits for the end, and returns the status and standard error.
    fn end(&mut self) -> (ExitStatus, String) {
        let (mut stderr, mut errors) = (self.child.stderr.take().expect("a pipe"), String::new());
        stderr.read_to_string(&mut errors).expect("the errors can be read");
        if let Some(name) =
            self.endpoint.strip_prefix("unix://").and_then(|it| it.rsplit('/').nth(1))
        {
            assert!(!Path::new("/dev/shm").join(name).exists(), "the store's files stay: {errors}");
        }
        (self.child.wait().expect("the process exits"), errors)
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The store serves only on its private socket, and leaves no files after a signal. It ignores the
/// variables set here, which would point an ordinary server at other data and at ports.
#[test]
fn it_serves_on_a_private_socket_until_a_signal() {
    let dir = Harness::new("dev");
    for signal in [Signal::TERM, Signal::INT] {
        let mut launcher = command(&dir, &[]);
        launcher.envs([("ETCD_DATA_DIR", "real"), ("RINGBOLT_CONFIG_FILE", "missing")]);
        launcher.env("ETCD_LISTEN_METRICS_URLS", "http://127.0.0.1:0");
        let mut dev = Dev::spawn(launcher).ready();
        assert_eq!(dev.line(), format!("# kube-apiserver --etcd-servers={}", dev.endpoint));
        let [store] = &stores_in(&dir)[..] else { panic!("{:?}", stores_in(&dir)) };
        assert_eq!(dev.socket().parent(), Some(&**store));
        assert_eq!(store.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(listeners(dev.store()), 2, "one for clients, and one for resets");
        dev.signal(Signal::HUP);
        assert_eq!(dev.put(), 2);
        dev.signal(signal);
        let (status, log) = dev.end();
        assert_eq!((status.signal(), dir.tree()), (Some(signal.as_raw()), vec![]), "{log}");
    }
}

/// The number of TCP sockets and of listening Unix sockets that a process has.
fn listeners(pid: Pid) -> usize {
    let process = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
    let files = fs::read_dir(process.join("fd")).expect("the process exists").flatten();
    let files = Vec::from_iter(files.filter_map(|file| fs::read_link(file.path()).ok()));
    let is_own = |inode: &str| files.contains(&format!("socket:[{inode}]").into());
    let count = |table: &str, is_listener: &dyn Fn(&[&str]) -> bool| {
        let rows = fs::read_to_string(process.join("net").join(table)).unwrap_or_default();
        let rows = rows.lines().filter(|row| is_listener(&Vec::from_iter(row.split_whitespace())));
        // A table that changes while it is read may repeat a row.
        std::collections::BTreeSet::from_iter(rows.map(|row| row.split_once(": ").map(|it| it.1)))
            .len()
    };
    let tcp = ["tcp", "tcp6"].map(|table| count(table, &|row| is_own(row[9])));
    tcp[0] + tcp[1] + count("unix", &|row| row[3] == "00010000" && is_own(row[6]))
}

#[test]
fn fifty_run_side_by_side() {
    let dir = Harness::new("dev-fifty");
    let all = Vec::from_iter((0..50).map(|_| Dev::spawn(command(&dir, &["--log-level=error"]))));
    let mut all = Vec::from_iter(all.into_iter().map(Dev::ready));
    assert_eq!(stores_in(&dir).len(), 50);
    assert!(all.iter().all(|dev| dev.put() == 2), "two of them share a store");
    all.iter().for_each(|dev| dev.signal(Signal::TERM));
    assert!(all.iter_mut().all(|dev| dev.end().1.is_empty()));
    assert_eq!(dir.tree(), []);
}

#[test]
fn a_port_becomes_the_endpoint() {
    let dir = Harness::new("dev-port");
    let dev = Dev::start(&dir, &["--port", "0", "--", "sh", "-c", IDLE]);
    let port = dev.endpoint.strip_prefix("http://127.0.0.1:").unwrap();
    let request = |request: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", port.parse().unwrap())).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    assert!(request("GET /health HTTP/1.0\r\n\r\n").contains(r#""health":"true""#));
    let members = request("POST /v3/cluster/member/list HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}");
    assert!(members.contains(&format!(r#""clientURLs":["{}"]"#, dev.endpoint)), "{members}");
}

/// With these variables, etcdctl would use TLS on the socket, or look up another cluster.
#[test]
fn the_variables_of_a_real_cluster_are_dropped() {
    let dir = Harness::new("dev-variables");
    let variables = ["CACERT", "DISCOVERY_SRV", "USER"].map(|it| (format!("ETCDCTL_{it}"), "x"));
    let mut launcher = command(&dir, &["--", "sh", "-c", "env | grep =x$"]);
    let output = launcher.envs(variables.clone()).output().unwrap();
    assert_eq!(text(&output.stdout), "ETCDCTL_USER=x\n");
    let mut launcher = command(&dir, &[]);
    launcher.envs(variables);
    let mut dev = Dev::spawn(launcher).ready();
    assert_eq!([dev.line(), dev.line()][1], "unset ETCDCTL_CACERT ETCDCTL_DISCOVERY_SRV");
}

/// The parent is a shell, which is killed. Standard error closes when all its descendants are gone.
#[test]
fn it_can_end_with_its_parent() {
    let dir = Harness::new("dev-parent");
    for command in ["", r#"-- sh -c "trap 'echo TERM; exit' TERM; $1""#] {
        let mut parent = shell(&dir, &format!(r#""$0" dev --end-with-parent {command}; :"#));
        parent.arg(IDLE);
        let mut dev = Dev::spawn(parent).ready();
        dev.signal(Signal::KILL);
        assert_eq!(dev.line() == "TERM", !command.is_empty());
        dev.end();
        assert_eq!(dir.tree(), []);
    }
}

/// Go and Python start processes from threads that may end long before the test does.
#[test]
fn the_end_of_a_thread_is_not_that_of_the_parent() {
    let dir = Harness::new("dev-thread");
    let start = || Dev::start(&dir, &["--end-with-parent"]);
    let mut dev = std::thread::scope(|scope| scope.spawn(start).join().unwrap());
    std::thread::sleep(std::time::Duration::from_millis(200));
    assert_eq!((dev.put(), dev.child.try_wait().unwrap()), (2, None));
}

#[test]
fn a_failed_start_runs_no_command_and_leaves_nothing() {
    let (dir, taken) = (Harness::new("dev-fails"), TcpListener::bind("127.0.0.1:0").unwrap());
    let port = format!("--port={}", taken.local_addr().unwrap().port());
    for (flag, code, cause) in [
        (&*port, 1, "address already in use; give another --port"),
        ("--auto-compaction-retention=soon", 1, "give --auto-compaction-retention as"),
        ("--quota-backend-bytes=much", 2, "invalid value"),
        ("--data-dir=real", 2, "to keep data, start ringbolt without dev"),
    ] {
        let output = run(&dir, &[flag, "--", "touch", "ran"]);
        assert!(text(&output.stderr).contains(cause), "{output:?}");
        assert_eq!((output.status.code(), dir.tree()), (Some(code), vec![]), "{output:?}");
    }
}

/// Clients cannot connect to a socket with a long path, and a comma would split the endpoint.
#[test]
fn an_unsuitable_temporary_directory_is_avoided() {
    let dir = Harness::new("dev-tmpdir");
    for name in ["x".repeat(100), "a,b".to_owned()] {
        fs::create_dir(dir.path.join(&name)).unwrap();
        let mut launcher = command(&dir, &[]);
        launcher.env("TMPDIR", dir.path.join(name));
        let mut dev = Dev::spawn(launcher).ready();
        assert!(dev.endpoint.starts_with("unix:///tmp/ringbolt-") && dev.put() == 2);
        dev.signal(Signal::TERM);
        dev.end();
        assert!(!dev.socket().parent().unwrap().exists());
    }
}

#[test]
fn files_of_others_stay() {
    let dir = Harness::new("dev-foreign");
    let script = r#"cd "$(dirname "${ETCDCTL_ENDPOINTS#unix://}")" && echo mine >notes"#;
    let output = run(&dir, &["--", "sh", "-c", script]);
    assert!(output.status.success() && text(&output.stderr).contains(" stays: "), "{output:?}");
    let contents = Vec::from_iter(dir.tree().into_iter().map(|(_, content)| content));
    assert_eq!(contents, [None, Some("mine\n".to_owned())]);
}

#[test]
fn it_ends_as_its_command_does() {
    let dir = Harness::new("dev-status");
    for (words, code, signal) in [
        (&["true"][..], Some(0), None),
        (&["sh", "-c", "exit 42"], Some(42), None),
        (&["sh", "-c", "kill -9 $$"], None, Some(9)),
        (&["sh", "-c", "kill -PIPE $$"], None, Some(13)),
        (&["no-such-program"], Some(127), None),
        (&["/etc/passwd"], Some(126), None),
    ] {
        let output = run(&dir, &[&["--"], words].concat());
        assert_eq!((output.status.code(), output.status.signal()), (code, signal), "{output:?}");
        let is_explained = text(&output.stderr).starts_with("ringbolt dev: cannot run ");
        assert_eq!(is_explained, matches!(code, Some(126 | 127)), "{output:?}");
        assert_eq!((&output.stdout[..], dir.tree()), (&[][..], vec![]));
    }
}

#[test]
fn the_command_gets_its_input_and_its_bytes_unchanged() {
    let (dir, odd) = (Harness::new("dev-bytes"), OsStr::from_bytes(b"\xff\xfe"));
    let mut launcher = command(&dir, &["--", "sh", "-c", r#"printf %s "$0$ETCD_ODD"; cat"#]);
    launcher.arg(odd).env("ETCD_ODD", odd);
    let mut dev = Dev::spawn(launcher);
    dev.child.stdin.take().unwrap().write_all(b"input").unwrap();
    let mut output = Vec::new();
    dev.stdout.read_to_end(&mut output).unwrap();
    assert_eq!(output, b"\xff\xfe\xff\xfeinput");
    // Only a slow machine may cause a warning.
    let (status, errors) = dev.end();
    assert!(status.success() && errors.lines().all(|line| line.contains("took")), "{errors}");
}

/// The server handles SIGHUP and SIGUSR1, raises its limit on files and turns huge pages off. The
/// command must inherit none of that.
#[test]
fn the_command_inherits_what_it_would_without_the_store() {
    let dir = Harness::new("dev-inherits");
    // The C library keeps the signals 32 and 33 for itself, so only the last 28 bits are compared.
    let report = "sed -nE 's/^(SigIgn:).*(.{7})$/\\1\\2/p; /^(SigBlk|Cpus_allowed|THP)/p' \
                  /proc/self/status; ulimit -n; ls /proc/self/fd; env | grep -v ^ETCDCTL | sort";
    let cpu = ringbolt_io::threads::allowed_cpus().unwrap()[0];
    let [direct, through_dev] = [String::new(), format!("\"$0\" dev --cpus={cpu} --")].map(|dev| {
        let line = format!("trap '' HUP USR1; ulimit -Sn 512; {dev} sh -c \"$1\"");
        String::from_utf8(shell(&dir, &line).arg(report).output().unwrap().stdout).unwrap()
    });
    assert!(direct.contains("SigIgn:0000201\n"), "{direct}");
    assert_eq!(direct, through_dev);
}

/// The store still serves while the command cleans up, even if the whole group gets the signal.
#[test]
fn signals_reach_the_command_and_not_the_store() {
    let dir = Harness::new("dev-signals");
    let signals = [("HUP", Signal::HUP), ("INT", Signal::INT), ("USR1", Signal::USR1)];
    let traps = signals.map(|(name, _)| format!("trap 'echo {name}' {name}; ")).concat();
    let script = format!("{traps} trap 'trap \"\" TERM; echo TERM; read x; exit 7' TERM; {IDLE}");
    let mut dev = Dev::start(&dir, &["--", "sh", "-c", &script]);
    for (name, signal) in signals {
        dev.signal(signal);
        assert_eq!(dev.line(), name);
    }
    kill_process_group(Pid::from_child(&dev.child), Signal::TERM).unwrap();
    assert_eq!((dev.line(), dev.put()), ("TERM".to_owned(), 2));
    dev.child.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert_eq!((dev.end().0.code(), dir.tree()), (Some(7), vec![]));
}

/// The command would exit with 0 on SIGTERM, which must not hide the failure of the store.
#[test]
fn the_command_learns_when_the_store_or_the_supervisor_is_killed() {
    let dir = Harness::new("dev-killed");
    let script = format!("trap 'echo TERM; exit 0' TERM; {IDLE}");
    for kills_store in [true, false] {
        let mut dev = Dev::start(&dir, &["--", "sh", "-c", &script]);
        let store = dev.store();
        let victim = if kills_store { store } else { Pid::from_child(&dev.child) };
        kill_process(victim, Signal::KILL).unwrap();
        assert_eq!(dev.line(), "TERM");
        let (status, errors) = dev.end();
        assert_eq!(status.code(), kills_store.then_some(1), "{errors}");
        assert_eq!(errors.contains("the store was ended by signal 9"), kills_store, "{errors}");
        await_end(store);
        assert_eq!(dir.tree(), []);
    }
}

#[test]
fn on_a_terminal_it_prints_the_lines_to_paste_and_ends_with_the_terminal() {
    if terminal::is_missing() {
        return;
    }
    let dir = Harness::new("dev-tty");
    for command in ["", "-- sh -c 'echo --etcd-servers=; exec sleep 200'"] {
        let line = format!("echo $$ >pid; TMPDIR=$PWD exec ringbolt dev {command}");
        let mut terminal = Terminal::run(&dir, &line);
        let screen = terminal.expect("--etcd-servers=");
        let export = format!("export ETCDCTL_ENDPOINTS=unix://{}/", stores_in(&dir)[0].display());
        assert_eq!(screen.contains(&export), command.is_empty(), "{screen}");
        assert!(!screen.contains('{'), "{screen}");
        drop(terminal);
        await_end(pid_in(&dir, "pid"));
        eventually("the store is removed", || stores_in(&dir).is_empty());
    }
}

/// The terminal sends SIGINT to the command, and the supervisor must not pass on a second one. The
/// supervisor is stopped meanwhile, so that a second one could not merge with the first.
#[test]
fn ctrl_c_reaches_the_command_once() {
    if terminal::is_missing() {
        return;
    }
    let dir = Harness::new("dev-ctrl-c");
    let traps = "trap 'echo got INT' INT; trap 'echo got TERM; exit' TERM";
    fs::write(dir.path.join("command"), format!("echo $PPID >pid; {traps}; {IDLE}")).unwrap();
    let mut terminal = Terminal::run(&dir, "trap : INT; TMPDIR=$PWD ringbolt dev -- sh command; :");
    terminal.expect("unix://");
    let supervisor = pid_in(&dir, "pid");
    kill_process(supervisor, Signal::STOP).unwrap();
    terminal.press("\x03");
    terminal.expect("got INT");
    for signal in [Signal::CONT, Signal::TERM] {
        kill_process(supervisor, signal).unwrap();
    }
    let rest = terminal.expect("got TERM");
    assert!(!rest.contains("got INT"), "{rest}");
}

#[test]
fn the_help_describes_it() {
    let dir = Harness::new("dev-help");
    for words in [&["--help"][..], &["help", "dev"], &["dev", "-h"]] {
        let output = dir.program().args(words).output().unwrap();
        let all = [text(&output.stdout), text(&output.stderr)].concat();
        assert!(output.status.success() && all.contains("ringbolt dev -- "), "{words:?}");
    }
}
