//! The process that runs the throw-away store.
//!
//! Its standard input is a socket to the supervisor. The store writes its reports to that socket,
//! and ends when the other side closes, which the kernel also does if the supervisor is killed.

use std::cell::Cell;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, ExitCode};
use std::sync::{Arc, Mutex, PoisonError};

use ringbolt_engine::state::quota::effective_quota_bytes;
use ringbolt_engine::store::InitialContents;
use ringbolt_io::{error_text, process, profile};
use serde::{Deserialize, Serialize};

use super::baseline::Baseline;
use super::directories::Directories;
use super::reset::Control;
use crate::cli::dev::Options;
use crate::cli::{early_exit, snapshot};
use crate::config::log_format::LogFormat;
use crate::config::{self, Config, Input, Outcome, secret};
use crate::disk::data_dir::migration;
use crate::start::ThrowAway;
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

/// The directories, once they exist. The start holds the lock until the store is ready, because it
/// would create them again if they were removed before.
type Files = Mutex<Option<Directories>>;

/// What the store starts with.
#[derive(Default)]
struct Origin {
    contents: Option<InitialContents>,
    baseline: Baseline,
    size_bytes: u64,
}

/// Starts the process, and returns it with the supervisor's side of its socket.
pub fn spawn(options: &Options) -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut store = super::child(ROLE);
    store.args(options.port.map(|port| format!("--port={port}")));
    // The store's standard input is taken, so it inherits a copy of ours under another number.
    let is_piped = options.from.as_ref().is_some_and(|it| it == "-" || it == "/dev/stdin");
    let input = is_piped.then(|| rustix::io::dup(io::stdin())).transpose()?;
    let copy = input.as_ref().map(|input| OsString::from(format!("/dev/fd/{}", input.as_raw_fd())));
    if let Some(file) = copy.or(options.from.clone().map(OsString::from)) {
        store.arg("--from").arg(file);
    }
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
    let files = Arc::new(Files::default());
    let prepared = end_with_supervisor(files.clone()).and_then(|()| {
        check_port(options)?;
        let origin = Origin::load(options.from.as_deref())?;
        let mut starting = files.lock().unwrap_or_else(PoisonError::into_inner);
        let directories = starting.insert(Directories::create()?).clone();
        Ok((origin, directories, starting))
    });
    let Ok((origin, directories, starting)) = prepared.inspect_err(|it| super::complain(it)) else {
        return ExitCode::FAILURE;
    };
    report(&supervisor, &Report::Created(directories.clone()));
    let starting = Cell::new(Some(starting));
    let on_ready = |tcp| {
        report(&supervisor, &Report::Ready { socket: directories.socket_url(), tcp });
        starting.take();
    };
    let code = serve(options, origin, &directories, &on_ready);
    let _the_supervisor_reports_it = directories.remove();
    code
}

impl Origin {
    fn load(snapshot: Option<&Path>) -> Result<Origin, String> {
        let Some(snapshot) = snapshot else { return Ok(Origin::default()) };
        let (mut state, warnings) = snapshot::load_in_memory(snapshot)?;
        for warning in warnings {
            super::complain(&format!("warning: {warning}"));
        }
        Ok(Origin {
            baseline: Baseline::freeze(&mut state),
            size_bytes: state.db_size_bytes(),
            contents: Some(InitialContents::of(state)),
        })
    }
}

/// The server would notice a taken port too, but it would advise a flag that `dev` refuses.
fn check_port(options: &Options) -> Result<(), String> {
    let Some(port) = options.port else { return Ok(()) };
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(drop).map_err(|error| {
        let step = "give another --port, or --port 0 for any free one";
        format!("cannot listen on port {port}: {}; {step}", error_text(&error))
    })
}

/// Runs the server. `on_ready` gets the URL of its port.
fn serve(
    options: &Options,
    origin: Origin,
    directories: &Directories,
    on_ready: &dyn Fn(Option<String>),
) -> ExitCode {
    let default_format =
        if io::stderr().is_terminal() { LogFormat::Human } else { LogFormat::Json };
    let arguments = command_line(options, directories, origin.size_bytes);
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
    let control = Control::new(origin.baseline);
    let on_ready = |_: &Config, keyspaces: &[Serving]| {
        let mut urls = keyspaces.iter().flat_map(|keyspace| &keyspace.endpoints.client);
        let tcp = urls.find(|url| !url.is_unix()).map(ToString::to_string);
        for endpoint in tcp.iter().chain([&directories.socket_url()]) {
            if let Err(error) = control.listen(endpoint) {
                super::complain(&format!("{endpoint} cannot be reset: {}", error_text(&error)));
            }
        }
        on_ready(tcp);
    };
    let for_task = control.clone();
    let throw_away = ThrowAway {
        contents: origin.contents,
        spawn_task: Arc::new(move |io, replica| for_task.spawn_task(io, replica)),
    };
    start::run(config, &notices, secret::of_arguments(&arguments), Some(throw_away), &on_ready)
}

/// The server's arguments. The user's flags come last, so that they replace the defaults.
fn command_line(options: &Options, directories: &Directories, size_bytes: u64) -> Vec<String> {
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
        // kube-apiserver's caches of idle resources learn the revision from these notifications.
        "--watch-progress-notify-interval=5s".to_owned(),
    ];
    // The tests get the whole default quota, however large the snapshot is.
    let quota = effective_quota_bytes(0).filter(|_| size_bytes > 0);
    let quota = quota.map(|bytes| format!("--quota-backend-bytes={}", bytes + size_bytes));
    [&own[..], quota.as_slice(), &options.flags].concat()
}

fn report(mut supervisor: &UnixStream, report: &Report) {
    let line = serde_json::to_string(report).expect("the paths are ASCII") + "\n";
    let _the_supervisor_may_be_gone = supervisor.write_all(line.as_bytes());
}

/// Spawns the thread that ends the process when the supervisor's socket closes. A graceful stop
/// would only take time, because there is neither data to save nor a peer to take over.
fn end_with_supervisor(files: Arc<Files>) -> Result<(), String> {
    let wait = move || {
        let _closed_either_way = io::copy(&mut io::stdin(), &mut io::sink());
        let files = files.lock().unwrap_or_else(PoisonError::into_inner);
        let _the_supervisor_reports_it = files.as_ref().map(Directories::remove);
        log::flush();
        profile::write_counters();
        std::process::exit(0)
    };
    let spawned = std::thread::Builder::new().name("supervisor".to_owned()).spawn(wait);
    spawned.map(drop).map_err(|_| "cannot start a thread; see the limits with: ulimit -a".into())
}
