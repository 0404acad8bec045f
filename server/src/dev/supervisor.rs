//! The first process of `ringbolt dev`: it starts the store, announces it or runs the command,
//! passes signals on, and ends only when the store is gone.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, ExitCode, ExitStatus};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;

use ringbolt_connect::text::printable;
use ringbolt_io::error_text;
use rustix::process::{self, DumpableBehavior, Pid, Signal};
use signal_hook::consts::{SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::directories::Directories;
use super::limits::{END_TIME_MAX, EVENTS_MAX, PARENT_POLL_INTERVAL};
use super::store::{self, Report};
use super::{command, complain};
use crate::cli::dev::Options;
use crate::log::human::{Style, Summary};
use crate::process::terminal::{self, Terminal};
use crate::start::{self, summary};

/// The signals that are passed on to a command.
const PASSED_ON: [i32; 7] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];
/// The `si_code` of a signal from a terminal. Source: `sigaction(2)`.
const SI_KERNEL: i32 = 0x80;

enum Event {
    Signal {
        number: i32,
        is_from_terminal: bool,
    },
    Report(Report),
    /// The store's socket has closed, so its process is ending.
    StoreEnded,
    /// Sent only with `--end-with-parent`.
    ParentEnded,
}

/// How the supervisor ends.
enum Ending {
    Code(u8),
    Signal(i32),
}

struct Supervisor {
    events: Receiver<Event>,
    terminal: Option<Terminal>,
    store: Child,
    /// Closing this socket ends the store.
    socket: UnixStream,
    /// Whether `Event::StoreEnded` has arrived.
    has_store_ended: bool,
    directories: Option<Directories>,
}

/// Runs the store until a signal stops it or the command has ended.
pub fn run(options: &Options) -> ExitCode {
    let mut supervisor = match Supervisor::start(options) {
        Ok(supervisor) => supervisor,
        Err(error) => {
            let error = error_text(&error);
            complain(&format!("cannot start the store: {error}; see the limits with: ulimit -a"));
            return ExitCode::FAILURE;
        }
    };
    let ending = supervisor.supervise(options);
    supervisor.remove_store();
    match ending {
        Ending::Code(code) => ExitCode::from(code),
        Ending::Signal(signal) => {
            // A core dump of the supervisor could overwrite that of the command.
            let _best_effort = process::set_dumpable_behavior(DumpableBehavior::NotDumpable);
            start::reraise(signal);
            ExitCode::from(u8::try_from(128 + signal).unwrap_or(u8::MAX))
        }
    }
}

impl Supervisor {
    fn start(options: &Options) -> io::Result<Supervisor> {
        let (sender, events) = sync_channel(EVENTS_MAX);
        if options.ends_with_parent {
            report_end_of_parent(sender.clone())?;
        }
        let terminal = Terminal::watch();
        // Leave an ignored signal without a handler, so that the command inherits the disposition
        // "ignore", as `nohup` sets it.
        let is_handled = |signal: &i32| {
            options.command.is_empty() || terminal::is_ignored(*signal) != Some(true)
        };
        report_signals(PASSED_ON.into_iter().filter(is_handled).chain([SIGCHLD]), sender.clone())?;
        let (store, socket) = store::spawn(options)?;
        let reports = BufReader::new(socket.try_clone()?).lines().map_while(Result::ok);
        let reports =
            reports.filter_map(|line| serde_json::from_str(&line).ok().map(Event::Report));
        forward("store", reports.chain([Event::StoreEnded]), sender)?;
        Ok(Supervisor {
            events,
            terminal,
            store,
            socket,
            has_store_ended: false,
            directories: None,
        })
    }

    /// Waits for the store and announces it. Until a command runs, signals are for the supervisor.
    fn supervise(&mut self, options: &Options) -> Ending {
        let mut is_ready = false;
        loop {
            match self.next_event(None) {
                Some(Event::Report(Report::Ready { socket, tcp })) => {
                    if !options.command.is_empty() {
                        return self.run_command(&options.command, &tcp.unwrap_or(socket));
                    }
                    // If the parent ended before this process began to watch it, the only sign is
                    // that printing the endpoint fails on the closed pipe.
                    let announced = announce(&socket, tcp.as_deref(), options);
                    if options.ends_with_parent && announced.is_err() {
                        return Ending::Code(0);
                    }
                    is_ready = true;
                }
                Some(Event::Signal { number: SIGHUP, .. })
                    if options.command.is_empty()
                        && !self.terminal.as_ref().is_some_and(Terminal::has_hung_up) =>
                {
                    // Before it is ready, the store may have no handler for SIGHUP yet.
                    if is_ready {
                        send(&self.store, SIGHUP);
                    }
                }
                Some(Event::Signal {
                    number: number @ (SIGHUP | SIGINT | SIGQUIT | SIGTERM),
                    ..
                }) => {
                    return Ending::Signal(number);
                }
                Some(Event::ParentEnded) => return Ending::Code(0),
                Some(Event::StoreEnded) | None => return self.store_failure(""),
                Some(_) => {}
            }
        }
    }

    fn run_command(&mut self, words: &[OsString], endpoint: &str) -> Ending {
        let mut command = match command::spawn(words, endpoint) {
            Ok(command) => command,
            Err(error) => {
                complain(&format!("cannot start the command: {}", error_text(&error)));
                return Ending::Code(126);
            }
        };
        let (mut failure, mut deadline) = (None, None);
        loop {
            if let Ok(Some(status)) = command.try_wait() {
                return failure.unwrap_or(Ending::of(status));
            }
            match self.next_event(deadline) {
                Some(Event::Signal { number: SIGCHLD, .. } | Event::Report(_)) => {}
                Some(Event::Signal { number, is_from_terminal }) => {
                    if !(is_from_terminal && shares_terminal_signal(&command, number)) {
                        send(&command, number);
                    }
                }
                Some(ended @ (Event::StoreEnded | Event::ParentEnded)) => {
                    if matches!(ended, Event::StoreEnded) {
                        failure = Some(self.store_failure(", so the command gets SIGTERM"));
                    }
                    send(&command, SIGTERM);
                    deadline = Some(Instant::now() + END_TIME_MAX);
                }
                None => {
                    let _has_ended = command.kill();
                    deadline = None;
                }
            }
        }
    }

    /// Reports the end of the store, unless the store has refused to start and said why.
    fn store_failure(&mut self, consequence: &str) -> Ending {
        let (cause, code) = match self.store.wait().map_or(Ending::Code(1), Ending::of) {
            Ending::Code(code @ (1 | 2)) if consequence.is_empty() => return Ending::Code(code),
            Ending::Code(code) => (format!("has ended with status {code}"), 1),
            Ending::Signal(signal) => (format!("was ended by signal {signal}"), 1),
        };
        complain(&format!("the store {cause}{consequence}"));
        Ending::Code(code)
    }

    /// Ends the store, and removes what it has not removed itself.
    fn remove_store(&mut self) {
        let _already_closed = self.socket.shutdown(Shutdown::Write);
        let deadline = Instant::now() + END_TIME_MAX;
        while !self.has_store_ended && self.next_event(Some(deadline)).is_some() {}
        let _has_ended = self.store.kill().and_then(|()| self.store.wait());
        if let Some(Err(error)) = self.directories.as_ref().map(Directories::remove) {
            complain(&error);
        }
    }

    /// Returns the next event, or `None` at the deadline.
    fn next_event(&mut self, deadline: Option<Instant>) -> Option<Event> {
        let event = match deadline {
            Some(at) => self.events.recv_timeout(at.saturating_duration_since(Instant::now())).ok(),
            None => self.events.recv().ok(),
        };
        match &event {
            Some(Event::Report(Report::Created(directories))) => {
                self.directories = Some(directories.clone());
            }
            Some(Event::StoreEnded) => self.has_store_ended = true,
            _ => {}
        }
        event
    }
}

impl Ending {
    fn of(status: ExitStatus) -> Ending {
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        status.signal().map_or(Ending::Code(code.unwrap_or(1)), Ending::Signal)
    }
}

fn report_signals(numbers: impl Iterator<Item = i32>, events: SyncSender<Event>) -> io::Result<()> {
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(numbers)?;
    let wait = move || {
        Vec::from_iter(signals.wait().map(|info| Event::Signal {
            number: info.si_signo,
            is_from_terminal: info.si_code == SI_KERNEL,
        }))
    };
    forward("signals", std::iter::repeat_with(wait).flatten(), events)
}

/// An orphan gets a new parent, and asking for it works on every kernel. `PR_SET_PDEATHSIG` would
/// fire as soon as the thread that has started this process ends, which Go's and Python's do.
fn report_end_of_parent(events: SyncSender<Event>) -> io::Result<()> {
    let parent = process::getppid();
    let wait = move || {
        while process::getppid() == parent {
            std::thread::sleep(PARENT_POLL_INTERVAL);
        }
        Event::ParentEnded
    };
    forward("parent", std::iter::once_with(wait), events)
}

/// Spawns a thread that waits for the events of `source`.
fn forward(
    name: &str,
    mut source: impl Iterator<Item = Event> + Send + 'static,
    events: SyncSender<Event>,
) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || source.try_for_each(|event| events.send(event)).is_ok()).map(drop)
}

/// Whether the terminal has sent `signal` to the command too. It signals a whole process group,
/// except that a hang-up goes only to the leader of the session.
fn shares_terminal_signal(command: &Child, signal: i32) -> bool {
    let is_for_group = match signal {
        SIGINT | SIGQUIT => true,
        SIGHUP => process::getsid(None) != Ok(process::getpid()),
        _ => false,
    };
    is_for_group && process::getpgid(Some(Pid::from_child(command))) == Ok(process::getpgrp())
}

/// Sends `signal` to `child`. The child has not been reaped, so its process id cannot belong to
/// another process.
fn send(child: &Child, signal: i32) {
    if let Some(signal) = Signal::from_named_raw(signal) {
        let _has_ended = process::kill_process(Pid::from_child(child), signal);
    }
}

/// Prints the lines to paste. Without a terminal, they are a script for a shell.
fn announce(socket: &str, tcp: Option<&str>, options: &Options) -> io::Result<()> {
    let endpoint = tcp.unwrap_or(socket);
    let export = format!("export ETCDCTL_ENDPOINTS={endpoint}");
    let flag = format!("--etcd-servers={endpoint}");
    let conflicting = command::conflicting_variables();
    let unset = (!conflicting.is_empty()).then(|| format!("unset {}\n", conflicting.join(" ")));
    let text = if io::stdout().is_terminal() {
        let mut summary = Summary { headline: summary::headline(), rows: Vec::new() };
        summary.add("Clients", tcp.into_iter().chain([socket]).map(str::to_owned));
        summary.add("Data", ["in memory; Ctrl-C stops the store and discards all of it".into()]);
        let source = |file: &PathBuf| format!("from {}", printable(&file.to_string_lossy()));
        summary.add("", options.from.as_ref().map(source));
        let hint = "needs a TCP port: add --port 0";
        summary.add("Status", [tcp.map_or(hint.to_owned(), |url| format!("{url}/ui"))]);
        let summary = Style::new(true).summary(&summary);
        let unset = unset.map(|line| format!("  {line}")).unwrap_or_default();
        format!(
            "{summary}For etcdctl, in another terminal:\n  {export}\n{unset}  \
             etcdctl put greeting hello\n\nFor kube-apiserver:\n  {flag}\n\n"
        )
    } else {
        format!("{export}\n# kube-apiserver {flag}\n{}", unset.unwrap_or_default())
    };
    io::stdout().write_all(text.as_bytes())
}
