//! The process that runs the throw-away store.
//!
//! Its standard input is a socket to the supervisor. The store writes its reports to that socket,
//! and ends when the other side closes, which the kernel also does if the supervisor is killed.

use std::io::{self, IsTerminal, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Child, ExitCode};

use ringbolt_io::{error_text, process, profile};
use serde::{Deserialize, Serialize};

use super::directories::Directories;
use crate::cli::dev::Options;
use crate::cli::early_exit;
use crate::config::log_format::LogFormat;
use crate::config::{self, Config, Input, Outcome, secret};
use crate::disk::data_dir::migration;
use crate::start::summary::Serving;
use crate::{log, start};

/// The first argument of this process.
pub const ROLE: &str = "dev-store";

/// What the store tells the supervisor, as one line of JSON each.
#[derive(Debug, Deserialize, Serialize)]
pub enum Report {
    /// The supervisor removes these directories if the store cannot.
    Created(Directories),
    /// The store serves clients at these URLs.
    Ready { socket: String, tcp: Option<String> },
}

/// Starts the process, and returns it with the supervisor's side of its socket.
pub fn spawn(options: &Options) -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut store = super::child(ROLE);
    store.args(options.port.map(|port| format!("--port={port}")));
    // Beside a command, the store is quiet unless something is wrong.
    store.args((!options.command.is_empty()).then_some("--log-level=warn")).args(&options.flags);
    // The store must not inherit systemd's variables, which are meant for the unit in which the
    // supervisor may run.
    store.env_remove("NOTIFY_SOCKET").env_remove("LISTEN_FDS");
    Ok((store.stdin(OwnedFd::from(theirs)).spawn()?, ours))
}

/// The body of the process.
pub fn run(options: &Options) -> ExitCode {
    let supervisor = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from);
    let Some(supervisor) = supervisor.ok().filter(|socket| socket.peer_addr().is_ok()) else {
        super::complain("dev-store is a part of another command; run: ringbolt dev");
        return ExitCode::from(2);
    };
    let _fails_only_for_a_group_leader = rustix::process::setsid();
    start::ignore_like_go();
    let directories = match check_port(options).and_then(|()| Directories::create()) {
        Ok(directories) => directories,
        Err(error) => {
            super::complain(&error);
            return ExitCode::FAILURE;
        }
    };
    report(&supervisor, &Report::Created(directories.clone()));
    let code = serve(options, &directories, &supervisor);
    let _the_supervisor_reports_it = directories.remove();
    code
}

/// The server would notice a taken port too, but it would advise a flag that `dev` refuses.
fn check_port(options: &Options) -> Result<(), String> {
    let Some(port) = options.port else { return Ok(()) };
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(drop).map_err(|error| {
        let step = "give another --port, or --port 0 for any free one";
        format!("cannot listen on port {port}: {}; {step}", error_text(&error))
    })
}

fn serve(options: &Options, directories: &Directories, supervisor: &UnixStream) -> ExitCode {
    let default_format =
        if io::stderr().is_terminal() { LogFormat::Human } else { LogFormat::Json };
    let arguments = command_line(options, directories);
    // No ETCD_* or RINGBOLT_* variable may point this store at real data or ports.
    let environment = std::env::vars_os().filter_map(|(key, text)| {
        let key = key.into_string().ok().filter(|key| key.starts_with("OTEL_"))?;
        Some((key, text.to_string_lossy().into_owned()))
    });
    let input = Input {
        arguments: &arguments,
        environment: &Vec::from_iter(environment),
        read_file: &|_| Err("ringbolt dev reads no configuration file".to_owned()),
        default_host: &|| None,
        translate_path: migration::paths::configured,
    };
    let (mut config, notices) = match config::load(&input) {
        Outcome::Run(config, notices) => (*config, notices),
        Outcome::Exit(exit) => return early_exit::finish(exit, default_format),
    };
    // Listen for no peers. No flag can say this, because an empty list of URLs means the default.
    config.listen_peer_urls.clear();
    // One of the routine warnings says that writes can be lost, which is intended in this store.
    config.log.hides_routine_warnings = true;
    let format = *config.log.format.get_or_insert(default_format);
    process::reserve_file_table();
    if let Err(error) = log::open(&config.log) {
        return early_exit::invalid_setting(&error, format);
    }
    let on_ready = |_: &Config, keyspaces: &[Serving]| {
        let mut urls = keyspaces.iter().flat_map(|keyspace| &keyspace.endpoints.client);
        let tcp = urls.find(|url| !url.is_unix()).map(ToString::to_string);
        report(supervisor, &Report::Ready { socket: directories.socket_url(), tcp });
        // Watch the supervisor only from now on: a start in progress would create the directories
        // again after their removal.
        end_with_supervisor(directories.clone());
    };
    start::run(config, &notices, secret::of_arguments(&arguments), &on_ready)
}

/// The server's arguments. The user's flags come last, so that they replace the defaults.
fn command_line(options: &Options, directories: &Directories) -> Vec<String> {
    let urls = |port: Option<u16>| match port {
        Some(port) => format!("{},http://127.0.0.1:{port}", directories.socket_url()),
        None => directories.socket_url(),
    };
    let own = [
        "ringbolt".to_owned(),
        "--name=dev".to_owned(),
        "--fsync=memory".to_owned(),
        format!("--data-dir={}", directories.data().display()),
        format!("--listen-client-urls={}", urls(options.port)),
        format!("--advertise-client-urls={}", urls(options.port.filter(|port| *port != 0))),
        // A member needs a peer URL. This one can never be that of a real member.
        "--initial-advertise-peer-urls=http://localhost:0".to_owned(),
        // Many stores run side by side, and each io_uring counts against the user's locked memory.
        "--shards=1".to_owned(),
        "--io-engine=epoll".to_owned(),
    ];
    [&own[..], &options.flags].concat()
}

fn report(mut supervisor: &UnixStream, report: &Report) {
    let line = serde_json::to_string(report).expect("the paths are ASCII") + "\n";
    let _the_supervisor_may_be_gone = supervisor.write_all(line.as_bytes());
}

/// Spawns the thread that ends the process when the supervisor's socket closes. A graceful stop
/// would only take time, because there is neither data to save nor a peer to take over.
fn end_with_supervisor(directories: Directories) {
    let end = move |code| {
        let _the_supervisor_reports_it = directories.remove();
        log::flush();
        profile::write_counters();
        std::process::exit(code)
    };
    let end_now = end.clone();
    let wait = move || {
        let _closed_either_way = io::copy(&mut io::stdin(), &mut io::sink());
        end(0)
    };
    if std::thread::Builder::new().name("supervisor".to_owned()).spawn(wait).is_err() {
        super::complain("cannot start a thread; see the limits with: ulimit -a");
        end_now(1);
    }
}
